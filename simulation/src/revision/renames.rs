//! Follows `renamed_from` through the revisions of a run.
//!
//! A rename must change nothing but the name. Invariants therefore see each quota under its first name, and
//! hold across a rename as if there were none. Only the nodes get the new names.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::ids::QuotaName;
use config::route::QuotaChoice;

use super::{Revision, plain_quotas};

/// The first name of each renamed quota, by a later name.
pub type FirstNames = BTreeMap<String, QuotaName>;

/// Gives the quotas of freshly parsed revisions their first names.
pub fn follow(revisions: &mut [Revision]) {
    // Includes the quotas that have kept their names.
    let mut known = FirstNames::new();
    for revision in revisions {
        for quota in &revision.source.quotas {
            let names = || quota.renamed_from.iter().chain([&quota.name]);
            let first = names().find_map(|name| known.get(name.as_str())).unwrap_or(&quota.name).clone();
            known.extend(names().map(|name| (name.to_string(), first.clone())));
            if first != quota.name {
                revision.renames.insert(quota.name.to_string(), first);
            }
        }
        restore_names(revision);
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

/// The renames of all revisions.
pub fn all(revisions: &[Revision]) -> FirstNames {
    revisions.iter().flat_map(|revision| revision.renames.clone()).collect()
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
    }
}
