//! Search for tenants. A tenant needs no record, so every place that names one is searched.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::Bound::Unbounded;

use api::monitoring::{TenantMatch, TenantMatches, TenantSearchQuery};
use config::ids::TenantId;

use super::Monitor;

impl Monitor {
    /// Linear in the number of tenants and accounts. That work is done in the first poll, which the admin API
    /// runs on a blocking thread.
    pub async fn search_tenants(&self, query: TenantSearchQuery) -> TenantMatches {
        let limit = query.limit.unwrap_or_default().get();
        let mut matches = Matches::new(query, limit + 1);
        let view = self.node.replica.view();
        let configuration = view.configuration.clone().unwrap_or_default();
        view.tenants.ids_from(Unbounded).for_each(|id| matches.offer(id.as_str()));
        view.tenants.statuses().for_each(|(id, _)| matches.offer(id.as_str()));
        configuration.tenants.iter().for_each(|tenant| matches.offer(tenant.id.as_str()));
        view.keyring.tenants_from(Unbounded).for_each(|id| matches.offer(id.as_str()));
        self.accounts().labels().filter_map(|label| label.tenant()).for_each(|id| matches.offer(id));

        let (window, _) = self.cluster_window().await;
        let (busiest, _) = window.busiest.top();
        busiest.into_iter().filter_map(|(tenant, _)| tenant).for_each(|id| matches.offer(id.as_str()));

        let plan = |id: &str| {
            let id = TenantId::parse(id).ok()?;
            Some(view.tenants.effective(&configuration, &id).plan()?.name.clone())
        };
        let is_more = matches.ids.len() > limit;
        let tenants = matches
            .ids
            .into_iter()
            .take(limit)
            .map(|(_, tenant)| TenantMatch { plan: plan(&tenant).map(|plan| plan.to_string()), tenant });
        TenantMatches { tenants: tenants.collect(), is_more }
    }
}

/// The best `len_max` matches.
struct Matches {
    prefix: String,
    /// In lower case.
    part: String,
    len_max: usize,
    ids: BTreeSet<(Rank, String)>,
}

/// How an ID contains the searched part, best first. A tenant must be found by its whole ID, however many
/// other IDs contain that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Equal,
    Start,
    Inside,
}

impl Matches {
    fn new(query: TenantSearchQuery, len_max: usize) -> Self {
        Self { prefix: query.prefix, part: query.contains.to_lowercase(), len_max, ids: BTreeSet::new() }
    }

    fn offer(&mut self, id: &str) {
        if !id.get(..self.prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(&self.prefix)) {
            return;
        }
        let Some(rank) = self.rank(id) else { return };

        let is_better = |(last_rank, last): &(Rank, String)| (rank, id) < (*last_rank, last.as_str());
        if self.ids.len() < self.len_max || self.ids.last().is_some_and(is_better) {
            self.ids.insert((rank, id.to_owned()));
        }
        if self.ids.len() > self.len_max {
            self.ids.pop_last();
        }
    }

    fn rank(&self, id: &str) -> Option<Rank> {
        if self.part.is_empty() {
            return Some(Rank::Start);
        }

        // Most IDs are in lower case already, and need no copy.
        let is_lower_case = id.bytes().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase());
        let id = if is_lower_case { Cow::Borrowed(id) } else { Cow::Owned(id.to_lowercase()) };
        Some(match id.find(&self.part)? {
            0 if id.len() == self.part.len() => Rank::Equal,
            0 => Rank::Start,
            _ => Rank::Inside,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn search(prefix: &str, contains: &str, ids: &[&str]) -> Vec<String> {
        let query =
            TenantSearchQuery { prefix: prefix.to_owned(), contains: contains.to_owned(), limit: None };
        let mut matches = Matches::new(query, 3);
        ids.iter().for_each(|id| matches.offer(id));
        matches.ids.into_iter().map(|(_, id)| id).collect()
    }

    #[test]
    fn the_lowest_ids_with_the_prefix_are_found_once_each() {
        let ids = ["acz", "acme", "a", "bac", "ACME", "acme", "aü", "acb", "acy"];
        assert_eq!(search("ac", "", &ids), ["ACME", "acb", "acme"]);
    }

    #[test]
    fn a_part_matches_in_any_case_and_the_closest_ids_come_first() {
        let ids = ["Zoé GmbH", "A GmbH", "GmbH-Service", "gmbh", "Zoé AG"];
        assert_eq!(search("", "GmbH", &ids), ["gmbh", "GmbH-Service", "A GmbH"]);
        assert_eq!(search("", "ZOÉ g", &ids), ["Zoé GmbH"]);
    }
}
