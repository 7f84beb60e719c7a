//! The changes to tenants that a restore undoes, with the commands that repeat them.

use std::collections::{BTreeMap, BTreeSet};

use api::usage::time_of;
use config::gateway::GatewayConfiguration;
use config::ids::{QuotaName, TenantId};
use state::State;
use state::key::limit_id;
use state::tenants::{TenantRecord, TenantUpdate, Tenants};

use super::command_line::{flags, quote};

/// The suspensions that are only in `after`.
pub fn new_suspensions(before: &Tenants, after: &Tenants) -> Vec<String> {
    let is_new = |id: &&TenantId| before.suspension(id).is_none() && after.suspension(id).is_some();
    let ids = with_status(before, after).into_iter().filter(is_new);
    ids.map(|id| format!("tenant {id} was suspended")).collect()
}

pub fn suspensions(before: &Tenants, after: &Tenants) -> Vec<String> {
    let line = |id| match after.suspension(id) {
        Some(suspension) => {
            let reason = flags("reason", &suspension.reason);
            format!("tenant {id} was suspended: quorumgate tenant suspend {}{reason}", quote(id))
        }
        None => format!("tenant {id} was resumed: quorumgate tenant resume {}", quote(id)),
    };
    with_status(before, after)
        .into_iter()
        .filter(|id| before.suspension(id) != after.suspension(id))
        .map(line)
        .collect()
}

/// The periods that the restore opens again. Their rows may already have been invoiced.
pub fn closed_periods(backup: &State, later: &State) -> BTreeSet<String> {
    let accounts = later.accounts();
    let reopened =
        accounts.usage_where(None, |id| accounts.is_closed(id) && !backup.accounts().is_closed(id));
    let lines = reopened.filter_map(|row| {
        let id = TenantId::parse(row.label.tenant()?).ok()?;
        let quota = &row.quota.name;
        Some(format!(
            "a period of tenant {id} was closed: quorumgate tenant close-period {} --quota {quota}",
            quote(&id)
        ))
    });
    lines.collect()
}

/// Changed records and scheduled changes. The commands assume that the later configuration has been applied
/// again.
pub fn settings(backup: &State, later: &State) -> Vec<String> {
    let Some(configuration) = later.configuration() else { return Vec::new() };
    let before = backup.tenants();
    let after = later.tenants();
    let names = later_quota_names(backup, later);
    let mut ids = with_status(before, after);
    ids.extend(after.all().map(|record| &record.id));

    let mut lines = Vec::new();
    for id in ids {
        let set = format!("quorumgate tenant set {}", quote(id));

        // The restored cluster applies a change that is due, even if it was cancelled after the backup.
        let due = before.scheduled(id).filter(|change| Some(change.at) <= later.accounts().calendar());
        let restored = match due {
            Some(change) => change.update.merge(before, configuration),
            None => before.settings(configuration, id),
        };
        let changed =
            update_flags(&difference(&restored, after.settings(configuration, id), &names), configuration);
        let is_removed = before.get(id).is_some() && after.get(id).is_none();
        if !changed.is_empty() && !is_removed {
            lines.push(format!("tenant {id} was changed: {set}{changed}"));
        }

        let pending = if due.is_some() { None } else { before.scheduled(id) };
        match after.scheduled(id) {
            scheduled if scheduled == pending => {}
            Some(change) => lines.push(format!(
                "a change of tenant {id} was scheduled: {set}{} --at {}",
                update_flags(&change.update, configuration),
                time_of(change.at)
            )),
            None => lines.push(format!(
                "the scheduled change of tenant {id} was cancelled: quorumgate tenant unschedule {}",
                quote(id)
            )),
        }
    }
    lines
}

fn with_status<'a>(before: &'a Tenants, after: &'a Tenants) -> BTreeSet<&'a TenantId> {
    before.statuses().chain(after.statuses()).map(|(id, _)| id).collect()
}

/// By the name in the backup. Records follow a rename, so it is not a change of theirs.
fn later_quota_names<'a>(backup: &'a State, later: &'a State) -> BTreeMap<&'a QuotaName, &'a QuotaName> {
    let quotas = |state: &'a State| state.configuration().into_iter().flat_map(|it| &it.quotas);
    let names: BTreeMap<_, _> = quotas(later).map(|quota| (limit_id(quota), &quota.name)).collect();
    quotas(backup).filter_map(|quota| Some((&quota.name, *names.get(&limit_id(quota))?))).collect()
}

/// The smallest update that turns `old` into `new`.
fn difference(
    old: &TenantRecord,
    mut new: TenantRecord,
    names: &BTreeMap<&QuotaName, &QuotaName>,
) -> TenantUpdate {
    let limits: BTreeMap<_, _> =
        old.all_limits().map(|(quota, limit)| (names.get(quota).copied().unwrap_or(quota), limit)).collect();
    let removed_limits = limits.keys().copied().filter(|quota| new.limit(quota).is_none()).cloned().collect();
    let removes_plan = old.plan.is_some() && new.plan.is_none();
    let removes_billing_anchor = old.billing_anchor.is_some() && new.billing_anchor.is_none();
    new.limits.retain(|(quota, limit)| limits.get(quota) != Some(&(*limit).into()));
    new.amounts.retain(|(quota, amount)| limits.get(quota) != Some(&(*amount).into()));
    new.plan = new.plan.filter(|plan| old.plan.as_ref() != Some(plan));
    new.billing_anchor = new.billing_anchor.filter(|anchor| old.billing_anchor != Some(*anchor));
    TenantUpdate { set: new, removes_plan, removes_billing_anchor, removed_limits, expected: None }
}

fn update_flags(update: &TenantUpdate, configuration: &GatewayConfiguration) -> String {
    let update = update.with_current_plan_name(configuration);
    [
        if update.removes_plan { " --clear-plan".to_owned() } else { flags("plan", &update.set.plan) },
        flags("limit", update.set.all_limits().map(|(quota, limit)| format!("{quota}={limit}"))),
        flags("clear-limit", &update.removed_limits),
        flags("billing-anchor", update.set.billing_anchor),
        flags("billing-anchor", update.removes_billing_anchor.then_some("none")),
    ]
    .concat()
}
