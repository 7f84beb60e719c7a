//! The plan and the limit on a bill, and its division into `used` and `overage`.
//!
//! * `terms`: a row has the plan and the limit that its tenant had at the end of the period. A scheduled plan
//!   applies to the whole next period, and not before it. That row lists no other plan, even if the
//!   cluster has applied the due changes in parts.
//! * `overage`: under a soft limit or in shadow mode, overage is what exceeds the included amount and the
//!   grants. A downgrade turns no earlier usage into overage. A hard limit has none, but keeps that of a soft
//!   limit before it, even if that was not reported yet.

use api::usage::UsageRow;
use config::amount::Amount;
use config::ids::PlanName;
use config::quota::{KeyPart, LimitValue};

use super::account::Account;
use super::bill_history::READ_WITHIN_NS;
use super::books::{Books, Key, UNLIMITED};
use super::disruptions::{Interval, NEVER};
use super::tenants::ChangeTrace;
use super::{Coverage, Finding};
use crate::faults::TenantChange;
use crate::machine::clock::TrueNs;
use crate::revision::costs::{Bounds, scaled};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Terms<'h> {
    plan: Option<&'h str>,
    /// For a soft limit, `up_to`.
    pub limit: u128,
    pub included: Option<u128>,
}

impl<'h> Key<'h> {
    /// The terms that the revisions of one interval and the tenant's changes of another one allow.
    pub fn terms(&self, revisions: Interval, changes: Interval) -> Vec<Terms<'h>> {
        let history = self.history;
        let tenant = self.tenant();

        let mut all = Vec::new();
        for number in history.revisions().between(revisions.from, revisions.until) {
            let revision = &history.setup.gateway[number];
            let Some(quota) = revision.quota(&self.bucket.quota) else { continue };

            if history.changes_of(tenant).is_empty() {
                let plan = revision.tenant(tenant).and_then(|entry| entry.plan.as_ref());
                let limit = revision.limit_value(&self.bucket.quota, tenant).unwrap_or(quota.limit);
                all.extend(self.terms_with(plan, limit));
                if number > 0 {
                    // Around a revision, the operator gives these tenants a record without a plan.
                    all.extend(self.terms_with(None, limit));
                }
                continue;
            }

            for own in history.own_limits(tenant, &quota.name, changes) {
                for plan in history.plans(tenant, changes) {
                    let limit = revision.limit_under(quota, own.map(Into::into), plan);
                    all.extend(self.terms_with(plan, limit));
                }
            }
        }
        all
    }

    /// `None` if the limit is not an amount.
    fn terms_with(&self, plan: Option<&'h PlanName>, limit: LimitValue) -> Option<Terms<'h>> {
        let (limit, included) = match limit.amount()? {
            Amount::Finite(limit) => (Some(limit), None),
            Amount::Unlimited => (None, None),
            Amount::Soft(soft) => (soft.up_to, Some(soft.included)),
        };

        let scale = |amount| scaled(self.quota.unit, amount).max;
        Some(Terms {
            plan: plan.map(PlanName::as_str),
            limit: limit.map_or(UNLIMITED, scale),
            included: included.map(scale),
        })
    }

    /// What could be used without grants and without overage, at some time of an interval.
    pub fn included(&self, during: Interval) -> Bounds {
        included(&self.terms(during, during))
    }
}

fn included(terms: &[Terms<'_>]) -> Bounds {
    Bounds::spanning(terms.iter().map(|terms| terms.included.unwrap_or(terms.limit)))
}

pub(super) fn check_terms(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    let history = books.history;
    for (account, (at, row)) in books.billed_accounts() {
        let key = account.key;
        let last = account.last_moment(*at);
        // An account whose first report arrives after its period gets the quota's current default.
        let revisions = Interval { until: *at, ..last };
        let is_removed = history
            .revisions()
            .between(last.from, *at)
            .any(|number| history.setup.gateway[number].quota(&key.bucket.quota).is_none());
        if key.quota.key != [KeyPart::Tenant] || is_removed {
            continue;
        }

        let found = Terms {
            plan: row.plan.as_deref(),
            limit: key.parse(&row.limit),
            included: row.included.as_ref().map(|included| key.parse(included)),
        };
        let expected = key.terms(revisions, last);
        if !expected.contains(&found) {
            return Err((*at, format!("{account} has {found:?}, expected one of {expected:?}")));
        }

        if let Some(plan) = only_plan(&account) {
            let mut plans = row.earlier_terms.iter().map(|terms| &terms.plan).chain([&row.plan]);
            if let Some(other) = plans.find(|other| other.as_deref() != Some(plan.as_str())) {
                return Err((
                    *at,
                    format!("{account} began with the scheduled plan {plan}, but lists {other:?}"),
                ));
            }
        }
        count_schedules(&account, coverage);
    }
    Ok(())
}

/// The scheduled plan with which an account began, unless another change may have given it a second plan.
fn only_plan<'b>(account: &Account<'b>) -> Option<&'b PlanName> {
    let began = account.began();
    let may_affect_plans = |trace: &&ChangeTrace| match trace.change {
        TenantChange::Plan(_) => trace.last_chance >= began && trace.sent < account.ended(),
        // The account may be older than its period.
        TenantChange::Anchor(_) | TenantChange::ClosePeriod(_) => true,
        _ => false,
    };

    let changes = account.key.history.changes_of(account.key.tenant());
    let [trace] = Vec::from_iter(changes.iter().filter(may_affect_plans))[..] else { return None };
    let TenantChange::Plan(plan) = &trace.change else { return None };
    let is_scheduled_for_start = trace.id.is_none() && trace.sent == began;
    if is_scheduled_for_start && trace.accepted < account.ended() { Some(plan) } else { None }
}

fn count_schedules(account: &Account<'_>, coverage: &mut Coverage) {
    for trace in account.key.history.changes_of(account.key.tenant()) {
        let is_scheduled = trace.id.is_none() && matches!(trace.change, TenantChange::Plan(_));
        let began_with_it = is_scheduled && trace.sent == account.began() && trace.accepted != NEVER;
        coverage.count("periods that began with a scheduled plan", began_with_it);
        coverage.count("scheduled plans applied in parts", began_with_it && trace.accepted > trace.sent);

        let is_cancelled = trace.id.is_some() && trace.change == TenantChange::Unschedule;
        coverage.count(
            "periods that began after a cancelled schedule",
            is_cancelled && trace.accepted < account.began(),
        );
    }
}

pub(super) fn check_overage(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    for (account, (at, row)) in books.billed_accounts() {
        let key = account.key;
        let overage = key.parse(&row.overage);
        let billed = key.parse(&row.used) + overage;

        let expected = expected_overage(&account, *at, row, billed);
        if !(expected.min..=expected.max).contains(&overage) {
            let [billed, min, max] = [billed, expected.min, expected.max].map(|amount| key.show(amount));
            return Err((
                *at,
                format!("{account} bills {} of {billed} as overage, expected {min} to {max}", row.overage),
            ));
        }

        let is_soft = overage > 0 && key.is_enforced();
        coverage.count("accounts with overage", overage > 0);
        coverage.count("overage of soft limits checked to the unit", is_soft && expected.min == expected.max);
        coverage.count("soft limits used up", is_soft && billed == account.capacity_max());
    }
    Ok(())
}

/// How much of `billed` may be overage, in a row that was read at `at`.
fn expected_overage(account: &Account<'_>, at: TrueNs, row: &UsageRow, billed: u128) -> Bounds {
    let key = account.key;
    let terms = key.terms(Interval { from: account.began(), until: at }, account.lifetime());
    let allows_overage = |terms: &Terms<'_>| terms.included.is_some() || !key.is_enforced();

    // A void can follow usage that its grant has covered.
    let granted =
        key.parse(&row.granted) + account.grants().map(|grant| account.voided(grant).max).sum::<u128>();
    let may_be_overage =
        if terms.iter().all(allows_overage) { billed } else { billed_under_soft_limits_min(account, at) };

    let mut expected = Bounds { min: may_be_overage.saturating_sub(included(&terms).max + granted), max: 0 };
    if terms.iter().any(allows_overage) {
        expected.max = billed.saturating_sub(included(&terms).min.max(covered_min(account, row)));
    }
    expected
}

/// When the terms of a key may have changed.
fn changes_of(key: &Key<'_>) -> Vec<TrueNs> {
    let of_tenant = key.history.changes_of(key.tenant()).iter().map(|it| it.sent);
    of_tenant.chain(key.history.revisions().windows().map(|it| it.sent)).collect()
}

/// The least that a row, which was read at `at`, has billed before its account first had a hard limit.
fn billed_under_soft_limits_min(account: &Account<'_>, at: TrueNs) -> u128 {
    let key = account.key;
    let history = key.history;
    let is_soft_until = |change: &TrueNs| {
        let before = Interval { from: account.began(), until: change.saturating_sub(1) };
        *change > before.from && key.terms(before, before).iter().all(|terms| terms.included.is_some())
    };
    let Some(change) = changes_of(key).into_iter().filter(is_soft_until).max() else { return 0 };

    let reported = history.disruptions.reported_until(at.saturating_sub(READ_WITHIN_NS));
    let earlier =
        account.certain().filter(|entry| entry.finished < reported && entry.precedes(history, change));
    earlier.map(|entry| entry.booking.used.min).sum()
}

/// An amount that cannot be overage: what the row's own terms cover, or what was booked within earlier terms.
fn covered_min(account: &Account<'_>, row: &UsageRow) -> u128 {
    let key = account.key;
    // A reset keeps the overage before it.
    let has_reset = account.grants().any(|it| it.adjustment.grant.is_none());
    let now = if has_reset {
        0
    } else {
        key.parse(row.included.as_ref().unwrap_or(&row.limit)) + key.parse(&row.granted)
    };

    let before = |change: TrueNs| {
        let included = key.included(Interval { from: account.began(), until: change.saturating_sub(1) });
        account.used_before(change).min(included.min)
    };
    changes_of(key).into_iter().map(before).fold(now, u128::max)
}
