//! The settings that a tenant may have had at a given time.
//!
//! The cluster applies a change between the operator's request and the response, so a setting can have
//! several possible values. A scheduled plan becomes a change that is sent when the calendar passes the end
//! of the tenant's period, and is accepted when a replica has no due change left.

use std::collections::BTreeSet;

use config::amount::Amount;
use config::ids::{PlanName, QuotaName};
use config::period::{BillingAnchor, PeriodKind};
use config::quota::{KeyPart, LimitValue, Quota, Tenant};

use super::disruptions::{Interval, NEVER};
use super::history::History;
use super::period;
use crate::faults::TenantChange;
use crate::history::event::Event;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::TrueNs;

pub struct ChangeTrace {
    /// `None` if the calendar triggered it.
    pub id: Option<u64>,
    pub change: TenantChange,
    pub sent: TrueNs,
    /// It was applied by this time. [`NEVER`] if it may not have been.
    pub accepted: TrueNs,
    /// It is not applied after this time.
    pub last_chance: TrueNs,
}

/// The scheduled plans that the cluster is applying in parts.
#[derive(Default)]
pub struct Backlog {
    /// Nodes whose replica has due changes left.
    hosts: BTreeSet<HostNumber>,
    plans: Vec<DuePlan>,
}

struct DuePlan {
    tenant: String,
    /// Its position among the tenant's changes.
    position: usize,
    minute: i64,
    is_certain: bool,
}

impl History {
    /// Must see each event before the calendar does.
    pub(super) fn observe_tenants(&mut self, at: TrueNs, event: &Event) {
        match event {
            Event::TenantChangeSent { id, tenant, change } => {
                let trace = ChangeTrace {
                    id: Some(*id),
                    change: change.clone(),
                    sent: at,
                    accepted: NEVER,
                    last_chance: NEVER,
                };
                self.tenant_changes.entry(tenant.clone()).or_default().push(trace);
            }
            Event::TenantChangeAccepted { id, may_recur } => {
                for trace in self.tenant_changes.values_mut().flatten().filter(|trace| trace.id == Some(*id))
                {
                    trace.accepted = at;
                    trace.last_chance = if *may_recur { NEVER } else { at };
                }
            }
            Event::CalendarApplied { host, minute } => {
                self.send_due_changes(at, *minute);
                if !self.backlog.hosts.contains(host) {
                    self.accept_due_plans(at, *minute);
                }
            }
            Event::ScheduleBacklog { host, remains: true, .. } => {
                self.backlog.hosts.insert(*host);
            }
            Event::ScheduleBacklog { host, minute, remains: false } => {
                self.backlog.hosts.remove(host);
                self.accept_due_plans(at, *minute);
            }
            _ => {}
        }
    }

    fn send_due_changes(&mut self, at: TrueNs, minute: i64) {
        let Some(&(_, before)) = self.calendar.steps.last() else { return };
        if minute <= before {
            return;
        }

        for tenant in Vec::from_iter(self.tenant_changes.keys().cloned()) {
            let due = self.due_changes(&tenant, at, before, minute);
            let changes = self.tenant_changes.entry(tenant.clone()).or_default();
            for mut trace in due {
                if matches!(trace.change, TenantChange::Plan(_)) {
                    let is_certain = trace.accepted != NEVER;
                    self.backlog.plans.push(DuePlan {
                        tenant: tenant.clone(),
                        position: changes.len(),
                        minute,
                        is_certain,
                    });
                    trace.accepted = NEVER;
                    trace.last_chance = NEVER;
                }
                changes.push(trace);
            }
        }
    }

    /// A replica whose calendar is at `minute` has no due change left.
    fn accept_due_plans(&mut self, at: TrueNs, minute: i64) {
        for plan in self.backlog.plans.extract_if(.., |plan| plan.minute <= minute) {
            let trace =
                &mut self.tenant_changes.get_mut(&plan.tenant).expect("it has changes")[plan.position];
            trace.last_chance = at;
            if plan.is_certain {
                trace.accepted = at;
            }
        }
    }

    /// What may happen to a tenant when the calendar advances from `before` to `minute`.
    fn due_changes(&self, tenant: &str, at: TrueNs, before: i64, minute: i64) -> Vec<ChangeTrace> {
        let now = Interval::at(at);
        let mut has_ended = Vec::new();
        for quota in self.billing_quotas() {
            for anchor in self.anchors(tenant, now) {
                has_ended.push(period::start(quota, anchor, minute) > before);
            }
        }
        if !has_ended.contains(&true) {
            return Vec::new();
        }

        let scheduled = self.values(tenant, now, vec![None], |change| match change {
            TenantChange::Schedule(plan) => Some(Some(plan)),
            TenantChange::Unschedule => Some(None),
            _ => None,
        });
        // The change is certain only if the schedule is, and the period has ended by every possible anchor.
        let accepted = if scheduled.len() == 1 && !has_ended.contains(&false) { at } else { NEVER };

        let plans = scheduled.into_iter().flatten();
        let changes = plans.flat_map(|plan| [TenantChange::Plan(plan.clone()), TenantChange::Unschedule]);
        changes.map(|change| ChangeTrace { id: None, change, sent: at, accepted, last_chance: at }).collect()
    }

    /// The quotas whose period `period-end` may mean.
    fn billing_quotas(&self) -> Vec<&Quota> {
        let quotas = self.setup.gateway.iter().flat_map(|revision| &revision.document.quotas);
        let (anchored, others): (Vec<_>, Vec<_>) = quotas
            .filter(|quota| {
                quota.key.contains(&KeyPart::Tenant) && quota.period.is_some_and(|it| it != PeriodKind::Never)
            })
            .partition(|quota| period::has_anchor(quota));
        if anchored.is_empty() { others } else { anchored }
    }

    pub fn changes_of(&self, tenant: &str) -> &[ChangeTrace] {
        self.tenant_changes.get(tenant).map_or(&[], Vec::as_slice)
    }

    /// The possible values of one setting. `written` returns the value that a change gives it.
    fn values<'h, T: Ord>(
        &'h self,
        tenant: &str,
        during: Interval,
        initial: Vec<T>,
        written: impl Fn(&'h TenantChange) -> Option<T>,
    ) -> Vec<T> {
        let writes = || self.changes_of(tenant).iter().filter(|it| written(&it.change).is_some());
        let replaced_until = writes().filter(|it| it.accepted <= during.from).map(|it| it.sent).max();
        let possible =
            writes().filter(|it| it.sent <= during.until && Some(it.last_chance) >= replaced_until);
        let mut values = if replaced_until.is_none() { initial } else { Vec::new() };
        values.extend(possible.filter_map(|it| written(&it.change)));
        values.sort();
        values.dedup();
        values
    }

    /// A setting of the tenant's entry in the configuration. A record keeps the entry of the time at which it
    /// was created.
    fn configured<'h, T>(
        &'h self,
        tenant: &str,
        during: Interval,
        setting: impl Fn(&'h Tenant) -> Option<T>,
    ) -> Vec<Option<T>> {
        let writes = self
            .changes_of(tenant)
            .iter()
            .filter(|it| it.change.writes_record() && !matches!(it.change, TenantChange::Schedule(_)));
        let from = writes.clone().map(|it| it.sent).fold(during.from, TrueNs::min);
        let until = writes.map(|it| it.accepted).fold(during.until, TrueNs::min);
        self.revisions()
            .between(from, until)
            .map(|number| setting(self.setup.gateway[number].tenant(tenant)?))
            .collect()
    }

    pub fn anchors(&self, tenant: &str, during: Interval) -> Vec<Option<BillingAnchor>> {
        let configured = self.configured(tenant, during, |entry| entry.billing_anchor);
        self.values(tenant, during, configured, |change| match change {
            TenantChange::Anchor(anchor) => Some(Some(*anchor)),
            _ => None,
        })
    }

    pub fn plans(&self, tenant: &str, during: Interval) -> Vec<Option<&PlanName>> {
        let configured = self.configured(tenant, during, |entry| entry.plan.as_ref());
        self.values(tenant, during, configured, |change| match change {
            TenantChange::Plan(plan) | TenantChange::ClosePeriod(Some(plan)) => Some(Some(plan)),
            _ => None,
        })
    }

    pub fn own_limits(&self, tenant: &str, quota: &QuotaName, during: Interval) -> Vec<Option<Amount>> {
        let configured = self.configured(tenant, during, |entry| {
            entry.limits.get(quota).copied().and_then(LimitValue::amount)
        });
        self.values(tenant, during, configured, |change| match change {
            TenantChange::Limit(name, amount) if name == quota => Some(Some(Amount::whole(*amount))),
            _ => None,
        })
    }

    pub fn suspensions(&self, tenant: &str, during: Interval) -> Vec<bool> {
        self.values(tenant, during, vec![false], |change| match change {
            TenantChange::Suspend => Some(true),
            TenantChange::Resume => Some(false),
            _ => None,
        })
    }
}
