//! Follows the renames of quotas, plans and issuers through the revisions of a run.
//!
//! A rename must change nothing but the name. Invariants therefore see each quota and plan under its first
//! name, and hold across a rename as if there were none. Only the nodes get the new names. An issuer is known by its `iss`.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::{IssuerName, PlanName, QuotaName};
use config::route::QuotaChoice;

use super::{Revision, plain_quotas};

/// The first name of each renamed quota or plan, by a later name.
pub type FirstNames<N = QuotaName> = BTreeMap<String, N>;

/// Gives the quotas and plans of freshly parsed revisions their first names.
pub fn follow(revisions: &mut [Revision]) {
    let mut quotas = FirstNames::new();
    let mut plans = FirstNames::new();
    for revision in revisions {
        let source = Arc::clone(&revision.source);
        revision.renames =
            renamed(source.quotas.iter().map(|it| (&it.name, it.renamed_from.as_ref())), &mut quotas);
        revision.plan_renames =
            renamed(source.plans.iter().map(|it| (&it.name, it.renamed_from.as_ref())), &mut plans);

        restore_names(revision);
        restore_plan_names(&mut revision.document, &revision.plan_renames);
    }
}

/// The first names of those `items`, each a name and its `renamed_from`, that have another name now.
///
/// - `known`: the names in all earlier revisions, including those that were kept. It gets those of `items`.
fn renamed<'a, N: Clone + PartialEq + ToString + 'a>(
    items: impl Iterator<Item = (&'a N, Option<&'a N>)>,
    known: &mut FirstNames<N>,
) -> FirstNames<N> {
    let mut renames = FirstNames::new();
    for (name, previous) in items {
        let names = || previous.into_iter().chain([name]);
        let first = names().find_map(|name| known.get(&name.to_string())).unwrap_or(name).clone();
        known.extend(names().map(|name| (name.to_string(), first.clone())));
        if first != *name {
            renames.insert(name.to_string(), first);
        }
    }
    renames
}

/// Makes `document` a configuration in which no plan was ever renamed.
pub fn restore_plan_names(document: &mut GatewayConfiguration, renames: &FirstNames<PlanName>) {
    let first = |name: &PlanName| renames.get(name.as_str()).unwrap_or(name).clone();
    for plan in &mut document.plans {
        plan.name = first(&plan.name);
        plan.renamed_from = None;
    }
    document.plans.sort_by(|a, b| a.name.cmp(&b.name));

    for tenant in &mut document.tenants {
        tenant.plan = tenant.plan.as_ref().map(first);
    }
}

fn restore_names(revision: &mut Revision) {
    let Revision { document, renames, plain, .. } = revision;
    let first = |name: &QuotaName| renames.get(name.as_str()).unwrap_or(name).clone();
    for quota in &mut document.quotas {
        quota.name = first(&quota.name);
        quota.overflow = quota.overflow.as_ref().map(first);
    }
    for charge in document.routes.iter_mut().flat_map(|route| &mut route.charges) {
        charge.quota = first(&charge.quota);
        if let Some(QuotaChoice { quotas, default, .. }) = charge.choice.as_mut().map(Arc::make_mut) {
            quotas.values_mut().chain(default).for_each(|quota| *quota = first(quota));
        }
    }
    let of_plans = document.plans.iter_mut().map(|plan| &mut plan.limits);
    for limits in of_plans.chain(document.tenants.iter_mut().map(|tenant| &mut tenant.limits)) {
        *limits = limits.iter().map(|(name, limit)| (first(name), *limit)).collect();
    }
    *plain = Arc::new(plain_quotas(document));
}

/// The renamed quotas of all revisions.
pub fn all(revisions: &[Revision]) -> FirstNames {
    revisions.iter().flat_map(|revision| revision.renames.clone()).collect()
}

/// The renamed plans of all revisions.
pub fn all_plans(revisions: &[Revision]) -> FirstNames<PlanName> {
    revisions.iter().flat_map(|revision| revision.plan_renames.clone()).collect()
}

/// All names that a quota or a plan has during the run.
pub fn names_of<'a, N: ToString>(renames: &'a FirstNames<N>, first_name: &'a str) -> Vec<&'a str> {
    let later = renames.iter().filter(|(_, first)| first.to_string() == first_name);
    std::iter::once(first_name).chain(later.map(|(name, _)| name.as_str())).collect()
}

/// The `iss` of an issuer of signed tokens that a later revision renames.
pub fn renamed_iss(revisions: &[Revision]) -> Option<&str> {
    let (first, later) = revisions.split_first()?;
    let issuers = first.document.issuers.iter();
    let mut signing = issuers.filter(|issuer| !first.verifies_sessions(issuer.name.as_str()));
    let renamed = signing.find(|issuer| {
        later.iter().filter_map(|it| it.issuer_name(&issuer.issuer)).any(|name| *name != issuer.name)
    });
    renamed.map(|issuer| issuer.issuer.as_str())
}

impl Revision {
    /// What this revision calls the issuer with this `iss`.
    pub fn issuer_name(&self, iss: &str) -> Option<&IssuerName> {
        self.document.issuers.iter().find(|issuer| issuer.issuer == iss).map(|issuer| &issuer.name)
    }
}

#[cfg(test)]
mod tests {
    use crate::revision::runnable::Trial;
    use crate::setup::Workload;

    #[test]
    fn only_the_nodes_see_a_new_name() {
        let setup = Workload::Billing.setup(0, None);
        let renamed_twice = &setup.gateway[2];
        let mut limited = renamed_twice.document.plans.iter().flat_map(|plan| plan.limits.keys());
        assert!(limited.all(|quota| ["calls", "bundle"].contains(&quota.as_str())));
        assert_eq!(renamed_twice.quota("bundle"), setup.gateway[0].quota("bundle"));
        let applied = renamed_twice.runnable(&setup.upstreams(), 2, Trial::default());
        let names: Vec<&str> = applied.quotas.iter().map(|quota| quota.name.as_str()).collect();
        assert_eq!(names, ["api-usage", "bundle", "output", "wallet"]);

        let plans = |document: &super::GatewayConfiguration| {
            Vec::from_iter(document.plans.iter().map(|plan| plan.name.to_string()))
        };
        assert_eq!(plans(&renamed_twice.document), plans(&setup.gateway[0].document));
        assert_eq!(plans(&applied), ["basic", "free", "gold", "team"]);
    }
}
