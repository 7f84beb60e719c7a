//! Why the result of a usage query is not a complete bill. Pure.
//!
//! The rows alone cannot show that: a row is missing if it has expired, if a restore lost it, or if only a
//! node that has not reported knows of it. So the selected periods are also derived from the calendar, and
//! checked whether or not they have rows.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use api::usage::{UsageRow, time_of};
use config::period::{Period, PeriodKind};
use config::quota::{KeyPart, Quota};
use state::accounts::{Accounts, Minute, PeriodId};
use state::ids::{Key, LimitId};
use state::view::View;

use super::Selection;
use super::selection::{DAY, Periods};
use crate::known_tenants::{KnownTenants, hash_of};

/// Only the first page visits all rows and tenants. Later pages check what may have changed since, such as an
/// expiry.
pub(super) fn warnings(
    selection: &Selection,
    view: &View,
    accounts: &Accounts,
    is_first_page: bool,
) -> Vec<String> {
    let tenant = selection.tenant.as_ref().map(|tenant| hash_of(view, tenant));
    let mut review = Review { selection, tenant, accounts, found: Obstacles::default() };
    let visits_all = is_first_page && !matches!(selection.periods, Periods::Current | Periods::Never);

    for (&limit, quota) in &selection.quotas {
        let has_tenants = quota.key.contains(&KeyPart::Tenant);
        if has_tenants || tenant.is_none() {
            review.check_calendar(quota, limit, tenant.unwrap_or(0));
        }

        // A tenant with a billing anchor has periods of its own.
        let has_anchored_periods = has_tenants && quota.period.is_some_and(PeriodKind::uses_anchor);
        if visits_all && tenant.is_none() && has_anchored_periods {
            for tenant in anchored_tenants(view) {
                review.check_calendar(quota, limit, tenant);
            }
        }

        // So does a tenant whose period was closed.
        if visits_all && tenant.is_none() {
            for tenant in accounts.tenants_with_closed_periods(limit) {
                review.check_calendar(quota, limit, tenant);
            }
        }
    }
    if visits_all {
        review.check_rows(view);
    }

    let mut warnings = Vec::new();
    let known = KnownTenants { view, accounts, recent: &[] };
    if is_first_page && let Some(tenant) = selection.tenant.as_ref().filter(|tenant| !known.contains(tenant))
    {
        warnings.push(known.unknown(tenant));
    }
    if is_first_page && selection.periods.can_be_complete() && !review.found.has_period {
        warnings.push(
            "No selected quota has such a period. A period is named after its first date, and `all` lists \
             those that are kept."
                .to_owned(),
        );
    }
    warnings.extend(review.describe(view));
    warnings
}

fn anchored_tenants(view: &View) -> impl Iterator<Item = u64> {
    let recorded = view.tenants.all().filter(|it| it.billing_anchor.is_some()).map(|it| &it.id);
    let configured = view.configuration.iter().flat_map(|it| &it.tenants);
    let configured = configured.filter(|it| it.billing_anchor.is_some()).map(|it| &it.id);
    recorded.chain(configured).map(|tenant| hash_of(view, tenant))
}

#[derive(Default)]
struct Obstacles {
    /// Whether the query selects any period at all.
    has_period: bool,
    /// The latest end among the selected periods that are over.
    last_end: Minute,
    /// Quotas with a selected period that is in progress or in the future.
    unfinished: BTreeSet<LimitId>,
    /// Quotas with a selected period that has expired, each with its [`Accounts::expired_until`].
    expired: BTreeMap<LimitId, Minute>,
    /// The same for [`Accounts::evicted_until`] of the selected tenants.
    evicted: BTreeMap<LimitId, Minute>,
    /// Quotas in which the selected tenant has no `previous` period, because its current one was extended.
    extended: BTreeSet<LimitId>,
    /// The start of a gap that overlaps a selected period.
    gap_from: Option<Minute>,
    /// The first row that waits for its key's own requests, and the number of such rows.
    with_requests: Option<(UsageRow, u64)>,
}

struct Review<'a> {
    selection: &'a Selection,
    /// The hash of the selected tenant.
    tenant: Option<u64>,
    accounts: &'a Accounts,
    found: Obstacles,
}

impl Review<'_> {
    /// Checks the selected periods of one tenant. Tenant 0 stands for all keys without a billing anchor.
    fn check_calendar(&mut self, quota: &Quota, limit: LimitId, tenant: u64) {
        let Self { selection, accounts, .. } = *self;
        let key = Key { limit, tenant, value: tenant };
        let Some(kind) = quota.period else { return };
        // The successor of a closed period is current before its recorded start.
        let last_closed_end = accounts.closed_ends(key).last();
        let Some(bounds) = accounts.bounds_at(key, selection.now.max(last_closed_end.unwrap_or(0))) else {
            return;
        };
        let current = bounds.to_period(kind);
        let until_current = |start| PeriodId::from(Period { start, end: current.start, ..current });

        match (&selection.periods, kind) {
            (Periods::Current, _) | (Periods::All | Periods::Never, PeriodKind::Never) => {
                self.check_period(limit, bounds)
            }
            (Periods::Never, _) | (_, PeriodKind::Never) => {}
            (Periods::All, _) => {
                self.check_period(limit, bounds);
                self.check_period(limit, until_current(accounts.expired_until(limit).unwrap_or(0)));
            }
            (Periods::Previous, _) => {
                // A period that is still current after its scheduled end was extended by a new anchor. The
                // exception is a new tenant's first period, which has another start than its ID.
                let is_extended = accounts.period_of(key, 0).is_some_and(|scheduled| {
                    scheduled.start() == current.start && scheduled.has_ended_by(selection.now)
                });
                if is_extended && last_closed_end != Some(current.start) {
                    self.found.has_period = true;
                    if selection.tenant.is_some() {
                        self.found.extended.insert(limit);
                    }
                } else if let Some(previous) = accounts.bounds_at(key, current.start.saturating_sub(1)) {
                    self.check_period(limit, until_current(previous.start()));
                }
            }
            (Periods::Named(names), _) => self.check_named(quota, key, current, names),
        }
    }

    /// Checks the periods whose [`Period::id`] is in `names`.
    fn check_named(&mut self, quota: &Quota, key: Key, current: Period, names: &Range<u32>) {
        let precision = if current.kind.uses_time_zone() { PeriodKind::Day } else { current.kind };
        let next = precision.at(current.end, &quota.time_zone, None);
        let selects_future_period = next.id < names.end;
        if names.contains(&current.id) || selects_future_period {
            self.found.has_period = true;
            self.found.unfinished.insert(key.limit);
        }

        // Visit the past periods. In any time zone, a period starts within a day of the date in its name.
        let mut minute = names.start.saturating_sub(DAY);
        let search_end = current.start.min(names.end.saturating_add(DAY));
        while minute < search_end
            && let Some(bounds) = self.accounts.bounds_at(key, minute)
        {
            let period = bounds.to_period(current.kind);
            if names.contains(&period.id) {
                // After a change of the time zone, the computed period could overlap the current one.
                self.check_period(key.limit, Period { end: period.end.min(current.start), ..period }.into());
            }
            minute = period.end.max(minute + 1);
        }
    }

    /// Records whether a selected period overlaps a gap, is unfinished, or has expired.
    fn check_period(&mut self, quota: LimitId, bounds: PeriodId) {
        let found = &mut self.found;
        found.has_period = true;

        let gap = self.accounts.gaps().iter().find(|gap| gap.overlaps(bounds));
        found.gap_from = found.gap_from.or(gap.map(|gap| gap.from));

        let past_end = bounds.end().filter(|end| *end <= self.selection.now);
        found.last_end = found.last_end.max(past_end.unwrap_or(0));

        if !self.selection.periods.can_be_complete() {
            return;
        }
        let Some(end) = past_end else {
            found.unfinished.insert(quota);
            return;
        };
        if let Some(until) = self.accounts.expired_until(quota)
            && end <= until
        {
            found.expired.insert(quota, until);
        } else if let Some(until) = self.accounts.evicted_until(quota, self.tenant)
            && end <= until
        {
            found.evicted.insert(quota, until);
        }
    }

    fn check_rows(&mut self, view: &View) {
        for row in self.selection.rows(view, self.accounts, None) {
            self.check_period(row.id.key.limit, row.bounds);

            // Once every node has reported a period, only open requests keep a row from becoming final.
            if !row.is_final && row.bounds.has_ended_by(self.accounts.settled_until()) {
                let (_, count) = self.found.with_requests.get_or_insert_with(|| ((&row).into(), 0));
                *count += 1;
            }
        }
    }

    fn describe(&self, view: &View) -> Vec<String> {
        let found = &self.found;
        let name = |quota: &LimitId| &self.selection.quotas[quota].name;
        let mut warnings = Vec::new();

        for quota in found.unfinished.iter().map(name) {
            warnings.push(format!(
                "A selected period of quota {quota} has not ended yet. Export it later, or select `previous` \
                 or another quota."
            ));
        }
        for (quota, until) in &found.expired {
            warnings.push(format!(
                "Periods of quota {} that ended by {} have expired, so their rows may be deleted. Raise \
                 `keep_periods` to keep more.",
                name(quota),
                time_of(*until)
            ));
        }
        for (quota, until) in &found.evicted {
            warnings.push(format!(
                "A selected tenant has filled its share of `usage_history`, so its rows of quota {} that ended \
                 by {} may be deleted. The rows of other tenants are kept, and can be exported by tenant.",
                name(quota),
                time_of(*until)
            ));
        }
        for quota in found.extended.iter().map(name) {
            warnings.push(format!(
                "A new billing anchor has extended the tenant's period of quota {quota}, so `previous` no \
                 longer selects the period before it. Select that period by name."
            ));
        }

        if found.last_end > self.accounts.settled_until() {
            let behind = self.accounts.settled_by_node().filter(|(_, until)| *until < found.last_end);
            let members = behind.filter_map(|(node, _)| view.members.iter().find(|it| it.raft_id == node));
            let nodes = Vec::from_iter(members.map(|member| member.name.as_str())).join(", ");
            warnings.push(format!(
                "Rows may be missing or too low, because these nodes have not reported a period that is \
                 over: {nodes}. Retry in a few seconds. If a node is down, start it or remove it from the \
                 cluster."
            ));
        }

        if let Some((UsageRow { quota, key, period, .. }, count)) = &found.with_requests {
            warnings.push(format!(
                "Requests in progress keep {count} of the rows from becoming final, such as that of {key} in \
                 quota {quota}, period {period}. Retry when they have completed."
            ));
        }

        if let Some(from) = found.gap_from.map(time_of) {
            warnings.push(format!(
                "The cluster was restored or recovered, so usage after {from} may be missing, even whole \
                 rows. Compare the bill with the access logs."
            ));
        }
        warnings
    }
}
