//! Search for tenants. A tenant needs no record, so every place that names one is searched.

use std::collections::BTreeSet;

use api::monitoring::{TenantMatch, TenantMatches, TenantSearchQuery};
use config::ids::TenantId;

use super::Monitor;

impl Monitor {
    /// Linear in the number of tenants and accounts. That work is done in the first poll, which the admin API
    /// runs on a blocking thread.
    pub async fn search_tenants(&self, query: TenantSearchQuery) -> TenantMatches {
        let limit = query.limit.unwrap_or_default().get();
        let mut matches = Matches { prefix: query.prefix, len_max: limit + 1, ids: BTreeSet::new() };
        let view = self.node.replica.view();
        let configuration = view.configuration.clone().unwrap_or_default();
        view.tenants.all().for_each(|record| matches.offer(record.id.as_str()));
        view.tenants.statuses().for_each(|(id, _)| matches.offer(id.as_str()));
        configuration.tenants.iter().for_each(|tenant| matches.offer(tenant.id.as_str()));
        view.keyring.keys().filter_map(|key| key.tenant.as_ref()).for_each(|id| matches.offer(id.as_str()));
        self.accounts().labels().filter_map(|label| label.tenant()).for_each(|id| matches.offer(id));

        let (window, _) = self.cluster_window().await;
        let (busiest, _) = window.busiest.top();
        busiest.into_iter().filter_map(|(tenant, _)| tenant).for_each(|id| matches.offer(id.as_str()));

        let plan = |id: &str| {
            let id = TenantId::parse(id).ok()?;
            match view.tenants.get(&id) {
                Some(record) => record.plan.clone(),
                None => configuration.tenant(&id)?.plan.clone(),
            }
        };
        let is_more = matches.ids.len() > limit;
        let tenants = matches
            .ids
            .into_iter()
            .take(limit)
            .map(|tenant| TenantMatch { plan: plan(&tenant).map(|plan| plan.to_string()), tenant });
        TenantMatches { tenants: tenants.collect(), is_more }
    }
}

/// The lowest `len_max` IDs with a prefix.
struct Matches {
    prefix: String,
    len_max: usize,
    ids: BTreeSet<String>,
}

impl Matches {
    fn offer(&mut self, id: &str) {
        let has_prefix =
            id.get(..self.prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(&self.prefix));
        let is_low =
            || self.ids.len() < self.len_max || self.ids.last().is_some_and(|last| id < last.as_str());
        if has_prefix && is_low() && self.ids.insert(id.to_owned()) && self.ids.len() > self.len_max {
            self.ids.pop_last();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_ids_with_the_prefix_are_found_once_each() {
        let mut matches = Matches { prefix: "ac".to_owned(), len_max: 3, ids: BTreeSet::new() };
        for id in ["acz", "acme", "a", "bac", "ACME", "acme", "aü", "acb", "acy"] {
            matches.offer(id);
        }
        assert_eq!(Vec::from_iter(matches.ids), ["ACME", "acb", "acme"]);
    }
}
