//! Finds what tenants lose by a change of their settings, and where the change does less than it seems to.
//!
//! Every kind of write is reduced to the settings before and after it, so that all of them report the same
//! effects. Usage is what the nodes have reported so far.

use std::collections::BTreeMap;

use api::tenants::{TenantImpact, TenantImpactKind as Kind, TenantsSet};
use config::amount::{Amount, Decimal};
use config::ids::TenantId;
use config::period::PeriodKind;
use config::quota::{KeyPart, LimitValue, Mode, Quota, QuotaKind};
use control::limit_change::on_account;
use state::accounts::{AccountId, Minute, UsageRow};
use state::ids::LimitId;
use state::key::limit_id;
use state::tenants::{PeriodClosure, TenantRecord};

use super::context::{TenantContext, timestamp};

/// Details for each tenant and kind of impact.
const DETAILS_MAX: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteKind<'a> {
    Immediate,
    /// The settings start with the periods that follow the closed ones.
    Closure(&'a PeriodClosure),
    Scheduled(Minute),
    /// The tenant falls back to its entry in the configuration.
    Removal,
}

/// The effects of giving tenants the settings in `records`.
pub(super) fn report(context: &TenantContext, records: &[TenantRecord], write: WriteKind<'_>) -> TenantsSet {
    let mut analysis = Analysis { context, write, found: BTreeMap::new(), composite: BTreeMap::new() };

    let mut changed = 0;
    for after in records {
        let before = context.settings(&after.id);
        analysis.check_schedule(after);
        analysis.check_suspension(&after.id);
        if before == *after {
            continue;
        }

        changed += 1;
        analysis.check_removed_settings(&before, after);
        for quota in context.quotas() {
            analysis.check_anchor(quota, &before, after);
            analysis.check_plan(quota, &before, after);
            analysis.check_limit(quota, &before, after);
        }
    }

    for quota in context.quotas() {
        analysis.check_bursts(quota, records);
    }
    analysis.check_composite_keys();

    let impacts = analysis.finish();
    TenantsSet {
        changed,
        warnings: impacts.iter().map(ToString::to_string).collect(),
        impacts,
        ..TenantsSet::default()
    }
}

struct Analysis<'a> {
    context: &'a TenantContext,
    write: WriteKind<'a>,
    found: BTreeMap<Kind, BTreeMap<&'a TenantId, Vec<String>>>,
    /// The new limits in quotas whose key has further parts, by quota and tenant hash.
    composite: BTreeMap<(LimitId, u64), (&'a TenantId, Amount)>,
}

impl<'a> Analysis<'a> {
    fn add(&mut self, kind: Kind, id: &'a TenantId, detail: String) {
        let details = self.found.entry(kind).or_default().entry(id).or_default();
        if details.len() <= DETAILS_MAX {
            details.push(if details.len() < DETAILS_MAX { detail } else { "and more".to_owned() });
        }
    }

    /// When the change is applied. `None` without a calendar.
    fn minute(&self) -> Option<Minute> {
        match self.write {
            WriteKind::Scheduled(at) => Some(at),
            WriteKind::Immediate | WriteKind::Closure(_) | WriteKind::Removal => {
                self.context.accounts.calendar()
            }
        }
    }

    /// Whether the quota's period ends before the new settings apply.
    fn closes(&self, quota: &Quota) -> bool {
        matches!(self.write, WriteKind::Closure(closure) if closure.quotas.contains(&limit_id(quota)))
    }

    /// Reports a scheduled change that the write cancels or leaves pending.
    fn check_schedule(&mut self, after: &'a TenantRecord) {
        let id = &after.id;
        let Some(change) = self.context.view.tenants.scheduled(id) else { return };
        let mut described = self.context.describe(change);
        match self.write {
            // The new change includes the pending one.
            WriteKind::Scheduled(_) => return,
            WriteKind::Removal => {
                self.add(Kind::ScheduleCancelled, id, described.to_string());
                return;
            }
            WriteKind::Closure(closure) if closure.due_change(&self.context.view.tenants).is_some() => return,
            WriteKind::Immediate | WriteKind::Closure(_) => {}
        }

        // A new anchor moves the end of the period, and with it a change that is scheduled for that end.
        if after.billing_anchor != self.context.settings(id).billing_anchor
            && let Some(name) = &described.period_of
            && let Some(quota) = self.context.document.quota(name)
            && let Some(now) = self.minute()
            && let Some(period) = quota.period_at(now, after.billing_anchor)
        {
            described.at = timestamp(period.end);
        }
        self.add(Kind::SchedulePending, id, described.to_string());
    }

    fn check_suspension(&mut self, id: &'a TenantId) {
        let Some(suspension) = self.context.view.tenants.suspension(id) else { return };
        let reason = suspension.reason.as_deref().unwrap_or("no reason given");
        self.add(Kind::StillSuspended, id, reason.to_owned());
    }

    fn check_removed_settings(&mut self, before: &TenantRecord, after: &'a TenantRecord) {
        /// A value that the request replaces is not lost, but one that the configuration's entry replaces is.
        fn lost<T: PartialEq>(write: WriteKind<'_>, old: Option<T>, new: Option<T>) -> Option<T> {
            let is_lost = new.is_none() || (write == WriteKind::Removal && new != old);
            if is_lost { old } else { None }
        }

        if let Some(plan) = lost(self.write, before.plan.as_ref(), after.plan.as_ref()) {
            let plan = self.context.document.current_plan_name(plan);
            self.add(Kind::PlanRemoved, &after.id, format!("was {plan}"));
        }
        if let Some(anchor) = lost(self.write, before.billing_anchor, after.billing_anchor) {
            self.add(Kind::AnchorRemoved, &after.id, format!("was {anchor}"));
        }
        for (quota, limit) in before.all_limits() {
            if let Some(limit) = lost(self.write, Some(limit), after.limit(quota)) {
                self.add(Kind::LimitRemoved, &after.id, format!("{quota} was {limit}"));
            }
        }
    }

    /// Reports a period that a new billing anchor moves.
    fn check_anchor(&mut self, quota: &Quota, before: &TenantRecord, after: &'a TenantRecord) {
        let Some((kind, minute)) = quota.period.zip(self.minute()) else { return };
        let cycle = |record: &TenantRecord| record.billing_anchor.map_or_default(|anchor| anchor.cycle(kind));
        if cycle(before) == cycle(after) || self.closes(quota) {
            return;
        }

        let end = |record: &TenantRecord| kind.at(minute, &quota.time_zone, record.billing_anchor).end;
        let old_end = match self.context.period_end(&after.id, quota) {
            Some(current_end) if current_end > minute => current_end,
            // A scheduled change may fall in a later period than the current one.
            _ => end(before),
        };

        if end(after) != old_end {
            let detail =
                format!("{} ends at {} instead of {}", quota.name, timestamp(end(after)), timestamp(old_end));
            self.add(Kind::PeriodMoved, &after.id, detail);
        }
    }

    /// Reports a new plan's limit that has no effect, because the tenant keeps a limit of its own.
    fn check_plan(&mut self, quota: &Quota, before: &TenantRecord, after: &'a TenantRecord) {
        let of_plan = self.context.plan_limit(after, quota);
        let effective = self.context.limit(after, quota);
        let keeps_own_limit = before.limit(&quota.name) == after.limit(&quota.name);
        if keeps_own_limit && effective != of_plan && of_plan != self.context.plan_limit(before, quota) {
            self.add(
                Kind::PlanOverridden,
                &after.id,
                format!("{} stays {effective} instead of {of_plan}", quota.name),
            );
        }
    }

    /// Reports the effects of a new amount on usage and credit, and a limit of 0 that does not block.
    fn check_limit(&mut self, quota: &Quota, before: &TenantRecord, after: &'a TenantRecord) {
        let context = self.context;
        let Some(old) = context.limit(before, quota).amount() else { return };
        let Some(new) = context.limit(after, quota).amount() else { return };
        if old == new {
            return;
        }

        let id = &after.id;
        let is_zero = new.finite() == Some(Decimal::ZERO);
        let is_enforced = quota.mode != Mode::Shadow;
        if is_zero && !is_enforced {
            self.add(Kind::NotBlocked, id, format!("{} is in shadow mode", quota.name));
        }

        let Some(period) = quota.period else { return };
        let is_lowered = new.finite().is_some_and(|new| old.finite().is_none_or(|old| new < old));
        if period == PeriodKind::Never && is_lowered && is_enforced {
            self.add(
                Kind::CreditReduced,
                id,
                format!("the limit of {} falls from {old} to {new}", quota.name),
            );
        }
        if is_zero
            && is_enforced
            && let Some(credit) = &quota.overflow
        {
            self.add(Kind::NotBlocked, id, format!("{} overflows to any balance in {credit}", quota.name));
        }

        // With a composite key, the tenant can have many accounts. `check_composite_keys` finds them.
        let key = context.key(id, quota);
        if quota.key != [KeyPart::Tenant] {
            self.composite.insert((key.limit, key.tenant), (id, new));
        } else if let Some(row) = context.accounts.current_usage(key) {
            self.check_account(id, &row, new);
        }
    }

    /// Reports a tenant's burst that is too small for the costliest route.
    ///
    /// The configuration's own limits were compared with the costs of its routes when it was applied.
    fn check_bursts(&mut self, quota: &Quota, records: &'a [TenantRecord]) {
        if quota.kind() != QuotaKind::Rate || quota.mode == Mode::Shadow {
            return;
        }

        let costs = self.context.document.routes.iter().filter_map(|route| {
            let charge = route.charges.iter().find(|charge| charge.quota == quota.name)?;
            Some((charge.cost.reservation()?.to_whole()?, &route.name))
        });
        let Some((cost, route)) = costs.max() else { return };

        for record in records {
            let Some(limit) = record.limit(&quota.name).and_then(LimitValue::rate) else { continue };
            if limit.burst < cost {
                let detail =
                    format!("{} has a burst of {}, and route {route} costs {cost}", quota.name, limit.burst);
                self.add(Kind::BelowCost, &record.id, detail);
            }
        }
    }

    /// Accounts have no index by tenant, so one pass serves all tenants.
    fn check_composite_keys(&mut self) {
        let limits = std::mem::take(&mut self.composite);
        if limits.is_empty() {
            return;
        }

        let owner = |id: AccountId| (id.key.limit, id.key.tenant);
        for row in self.context.accounts.open_usage_where(None, |id| limits.contains_key(&owner(id))) {
            let (id, limit) = limits[&owner(row.id)];
            self.check_account(id, &row, limit);
        }
    }

    fn check_account(&mut self, id: &'a TenantId, row: &UsageRow, limit: Amount) {
        let Some(minute) = self.minute() else { return };
        if row.bounds.has_ended_by(minute)
            || self.context.accounts.is_closed(row.id)
            || self.closes(&row.quota)
        {
            return;
        }

        let starts_subscription = row.included.is_none() && limit.included().is_some();
        if starts_subscription && row.used > 0 && row.bounds.end().is_some() {
            let unit = row.quota.unit;
            self.add(
                Kind::UsageCarriedOver,
                id,
                format!("{}: {} {unit}", row.quota.name, unit.unscale(row.used)),
            );
        }

        for (kind, detail) in on_account(row, limit, row.quota.mode) {
            self.add(kind, id, format!("{}: {detail}", row.quota.name));
        }
    }

    fn finish(self) -> Vec<TenantImpact> {
        let impacts = self.found.into_iter().map(|(kind, tenants)| {
            let examples = tenants.iter().map(|(id, details)| format!("{id} ({})", details.join("; ")));
            TenantImpact {
                kind,
                tenants: tenants.len(),
                examples: examples.take(TenantImpact::EXAMPLES_MAX).collect(),
            }
        });
        impacts.collect()
    }
}
