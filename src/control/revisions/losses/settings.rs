//! Plans, limits and billing anchors of single tenants that would stop applying.

use std::collections::{BTreeMap, BTreeSet};

use config::ids::{QuotaName, TenantId};
use config::quota::{KeyPart, LimitValue, Quota, Tenant};
use state::key::limit_id;
use state::tenants::Tenants;

use super::{Affected, Comparison, keeps_limits};

/// Each active quota by name, with the quota that takes over the limits that tenants have for it.
type Successors<'a> = BTreeMap<&'a QuotaName, (&'a Quota, Option<&'a Quota>)>;

pub(super) fn check(change: &Comparison<'_>, warnings: &mut Vec<String>) {
    let mut successors = Successors::new();
    for (id, old) in &change.old_quotas {
        let namesake = || {
            change
                .after
                .quota(old.name.as_str())
                .filter(|new| !change.old_quotas.contains_key(&limit_id(new)))
        };
        successors.insert(&old.name, (*old, change.new_quotas.get(id).copied().or_else(namesake)));
    }

    check_own_limits(change, &successors, warnings);
    if change.before.plans != change.after.plans {
        check_removed_plans(change, warnings);
    }
    if change.before.tenants != change.after.tenants {
        check_entries(change, &successors, warnings);
        check_anchors(change, warnings);
    }
}

fn applies(limit: LimitValue, quota: &Quota) -> bool {
    quota.key.contains(&KeyPart::Tenant) && (quota.accepts(limit) || quota.is_lifted_by(limit))
}

/// The limits for a quota in records and in scheduled changes.
fn own_limits<'a>(
    tenants: &'a Tenants,
    quota: &'a QuotaName,
) -> impl Iterator<Item = (&'a TenantId, LimitValue)> {
    let scheduled = tenants.scheduled_references().by_quota.ids(quota);
    let scheduled = scheduled.filter_map(|id| Some((id, tenants.scheduled(id)?.update.set.limit(quota)?)));
    tenants.own_limits(quota).chain(scheduled)
}

fn check_own_limits(change: &Comparison<'_>, successors: &Successors<'_>, warnings: &mut Vec<String>) {
    let mut limits = BTreeMap::<_, Affected>::new();
    for (&name, &(old, new)) in successors {
        if new.is_some_and(|new| keeps_limits(old, new)) {
            continue;
        }

        for (tenant, limit) in own_limits(change.tenants, name).filter(|(_, limit)| applies(*limit, old)) {
            let effect = match new.filter(|new| applies(limit, new)) {
                None => "stop applying",
                Some(new) if new.unit != old.unit || new.period != old.period => {
                    "now apply to another unit or period"
                }
                Some(_) => continue,
            };
            limits.entry((name, effect)).or_default().add_tenant(tenant.as_str());
        }
    }

    warnings.extend(limits.iter().map(|((name, effect), tenants)| {
        let rename = match change.after.quota(name.as_str()).or(successors[*name].1) {
            Some(_) => String::new(),
            None => format!(", or add `renamed_from: {name}` if the quota only has a new name"),
        };
        format!(
            "The limits for quota \"{name}\" in the records or scheduled changes of {tenants} {effect}. Set \
             them again with `quorumgate tenant set`{rename}."
        )
    }));
}

/// Only an automatic rollback can remove a plan that is in use.
fn check_removed_plans(change: &Comparison<'_>, warnings: &mut Vec<String>) {
    let mut removed_plans = BTreeMap::<_, Affected>::new();
    for references in [change.tenants.record_references(), change.tenants.scheduled_references()] {
        let plans = references.by_plan.counts().map(|(plan, _)| plan);
        for plan in plans.filter(|plan| change.after.plan_by_original_name(plan).is_none()) {
            let affected = removed_plans.entry(change.before.current_plan_name(plan)).or_default();
            references.by_plan.ids(plan).for_each(|id| affected.add_tenant(id.as_str()));
        }
    }

    warnings.extend(removed_plans.iter().map(|(plan, tenants)| {
        format!(
            "Plan \"{plan}\" is removed, so the default limits apply to {tenants}. Add the plan again, or \
             assign another."
        )
    }));
}

/// The entries that apply, because no record overrides them.
fn effective<'a>(change: &Comparison<'_>, entries: &'a [Tenant]) -> impl Iterator<Item = &'a Tenant> {
    entries.iter().filter(|entry| change.tenants.get(&entry.id).is_none())
}

fn check_entries(change: &Comparison<'_>, successors: &Successors<'_>, warnings: &mut Vec<String>) {
    let mut removed = BTreeMap::<&str, Affected>::new();
    for old in effective(change, &change.before.tenants) {
        let new = change.after.tenant(&old.id);
        let keeps_limit = |name| {
            let successor = successors.get(name).and_then(|(_, new)| *new);
            new.zip(successor).is_some_and(|(new, quota)| new.limits.contains_key(&quota.name))
        };
        let loses_plan = old.plan.is_some() && new.is_none_or(|new| new.plan.is_none());
        let loses_limits = !old.limits.keys().all(keeps_limit);
        let loses_anchor = old.billing_anchor.is_some() && new.is_none_or(|new| new.billing_anchor.is_none());

        let settings =
            [("the plan", loses_plan), ("limits", loses_limits), ("the billing anchor", loses_anchor)];
        for (setting, is_removed) in settings {
            if is_removed {
                removed.entry(setting).or_default().add_tenant(old.id.as_str());
            }
        }
    }

    for (setting, tenants) in &removed {
        warnings.push(format!("The change removes {setting} of {tenants} from `tenants`."));
    }
}

fn check_anchors(change: &Comparison<'_>, warnings: &mut Vec<String>) {
    let kept = change.old_quotas.iter().filter(|(id, _)| change.new_quotas.contains_key(id));
    let by_tenant = kept.filter(|(_, quota)| quota.key.contains(&KeyPart::Tenant));
    let kinds: BTreeSet<_> = by_tenant.filter_map(|(_, quota)| quota.period).collect();

    let mut moved = Affected::default();
    let mut first_anchors = BTreeSet::new();
    for entry in effective(change, &change.before.tenants).chain(effective(change, &change.after.tenants)) {
        let [old, new] = [change.before, change.after].map(|config| config.tenant(&entry.id)?.billing_anchor);
        let changes_cycle = kinds.iter().any(|kind| {
            let old_cycle = old.map_or_default(|anchor| anchor.cycle(*kind));
            let new_cycle = new.map_or_default(|anchor| anchor.cycle(*kind));
            old_cycle != new_cycle
        });
        if !changes_cycle {
            continue;
        }

        if old.is_some() {
            moved.add_tenant(entry.id.as_str());
        } else {
            first_anchors.insert(entry.id.as_str());
        }
    }

    // A first anchor matters only to a tenant that already has usage.
    if !first_anchors.is_empty() {
        let with_usage = change.accounts.labels().filter_map(|label| label.tenant());
        for tenant in with_usage.filter(|tenant| first_anchors.contains(tenant)) {
            moved.add_tenant(tenant);
        }
    }

    if !moved.is_empty() {
        warnings.push(format!(
            "The billing periods of {moved} move, because `billing_anchor` changes. Usage and grants are \
             renewed at another time."
        ));
    }
}
