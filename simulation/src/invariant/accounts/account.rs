//! Bounds on the amounts of one account, from the simulator's books.

use std::fmt;
use std::ops::RangeInclusive;

use config::amount::Decimal;
use config::period::PeriodKind;
use config::quota::KeyPart;

use super::books::{Entry, Key};
use super::calendar::VIEW_LAG_NS;
use super::disruptions::{Crash, Interval, NEVER};
use super::history::AdjustmentTrace;
use super::period;
use crate::machine::addresses::NODES_MAX;
use crate::machine::clock::TrueNs;
use crate::revision::bucket::Bucket;
use crate::revision::costs::{Bounds, scaled};

const LARGE_DRAW_HOLDERS_MAX: u128 = 8;

/// The requests of one key in one period, or in two consecutive ones. Requests around the start of a period
/// may belong to either, so only the sum of both is exact.
pub struct Account<'b> {
    pub key: &'b Key<'b>,
    /// Indexes in the key's periods.
    pub periods: RangeInclusive<usize>,
}

impl<'b> Account<'b> {
    /// The start of each of its periods.
    pub fn starts(&self) -> impl Iterator<Item = i64> {
        self.key.periods[self.periods.clone()].iter().map(|(start, _)| *start)
    }

    pub fn is_single(&self) -> bool {
        self.periods.start() == self.periods.end()
    }

    pub fn steps(&self) -> RangeInclusive<usize> {
        *self.key.periods[*self.periods.start()].1.start()..=*self.key.periods[*self.periods.end()].1.end()
    }

    pub fn may_contain(&self, steps: &RangeInclusive<usize>) -> bool {
        let own = self.steps();
        steps.start() <= own.end() && own.start() <= steps.end()
    }

    pub fn contains(&self, steps: &RangeInclusive<usize>) -> bool {
        let own = self.steps();
        own.contains(steps.start()) && own.contains(steps.end())
    }

    pub fn began(&self) -> TrueNs {
        if *self.periods.start() == 0 { 0 } else { self.key.history.calendar.steps[*self.steps().start()].0 }
    }

    pub fn lifetime(&self) -> Interval {
        Interval { from: self.began(), until: self.ended() - 1 }
    }

    /// The time whose settings a row has that was read at `read`.
    pub fn last_moment(&self, read: TrueNs) -> Interval {
        let until = self.lifetime().until;
        Interval {
            from: until.min(read.saturating_sub(self.key.history.disruptions.report_ns)).max(self.began()),
            until: until.min(read),
        }
    }

    /// When the next period began, or [`NEVER`].
    pub fn ended(&self) -> TrueNs {
        self.key.history.calendar.steps.get(self.steps().end() + 1).map_or(NEVER, |(at, _)| *at)
    }

    /// Whether the cluster still has it at the end of the run.
    pub fn is_kept(&self) -> bool {
        let steps = self.key.history.calendar.steps.get(*self.steps().start()..).unwrap_or_default();
        // A jump of most clocks may skip a period.
        let has_jumped = steps.windows(2).any(|pair| pair[1].1 - pair[0].1 > 1);
        let later_periods = self.key.periods.len() - 1 - self.periods.start();
        later_periods <= usize::from(!has_jumped)
    }

    /// The requests that may belong to it.
    pub fn possible(&self) -> impl Iterator<Item = &'b Entry<'b>> {
        self.key.entries.iter().filter(|entry| self.may_contain(&entry.steps))
    }

    /// The requests that belong to it.
    pub fn certain(&self) -> impl Iterator<Item = &'b Entry<'b>> {
        self.key.entries.iter().filter(|entry| self.contains(&entry.steps))
    }

    /// The highest limit that was active, summed over its periods.
    pub fn limit_max(&self) -> u128 {
        let limit = |index: usize| {
            let single = Account { key: self.key, periods: index..=index };
            let revisions = Interval {
                from: single.began().saturating_sub(VIEW_LAG_NS),
                until: single.ended() + VIEW_LAG_NS,
            };
            self.key.terms(revisions, single.lifetime()).iter().map(|terms| terms.limit).max().unwrap_or(0)
        };
        self.periods.clone().map(limit).sum()
    }

    /// The most that was granted, and the highest limit.
    pub fn capacity_max(&self) -> u128 {
        let limit = self.limit_max();
        // A void does not know what nodes have drawn.
        let voided: u128 = self.grants().map(|trace| self.voided(trace).min).sum();
        let drawn = if self.key.quota.period == Some(PeriodKind::Never) {
            0
        } else {
            voided.min(limit / 100 + self.large_draws_max(LARGE_DRAW_HOLDERS_MAX))
        };
        limit + self.granted_max() + drawn
    }

    /// Whether local shares may have admitted more than the ledger could bill afterwards.
    pub fn may_exceed_limit(&self) -> bool {
        let reserved =
            || self.possible().map(|it| it.booking.reserved.max(it.booking.spent.max)).sum::<u128>();
        self.key.is_enforced()
            && self.possible().any(|entry| entry.may_be_local)
            && reserved() + self.crash_loss_max(NEVER) + self.spare_max() > self.key.limit(0, NEVER).min
    }

    /// The most that it has spent on the requests sent by then, and lost in crashes.
    pub fn spent_max(&self, until: TrueNs) -> u128 {
        let sent = self.possible().take_while(|entry| entry.trace.sent <= until);
        sent.map(|entry| entry.booking.spent.max).sum::<u128>() + self.crash_loss_max(until)
    }

    /// The most that crashes until then have cost: for each a draw, a spare lease, and the unreported
    /// reservations.
    pub fn crash_loss_max(&self, until: TrueNs) -> u128 {
        let crashes =
            self.key.history.disruptions.crashes.iter().filter(|crash| crash.unreported.from <= until);
        let loss = |crash: &Crash| {
            let limit = self.limit_max() + self.grants().filter_map(|it| self.grant_amount(it)).sum::<u128>();
            let unreported = self.possible().filter(|entry| entry.is_exposed_to(crash));
            let periods = self.periods.clone().count() as u128;
            (limit.div_ceil(4_096) + periods - 1).max(self.large_draws_max(1))
                + limit / 256
                + unreported.map(|entry| entry.booking.reserved).sum::<u128>()
        };
        crashes.map(loss).sum()
    }

    /// The most that is set aside for the large draws of `holders`. Only a minute and an hour have them.
    fn large_draws_max(&self, holders: u128) -> u128 {
        if !matches!(self.key.quota.period, Some(PeriodKind::Minute | PeriodKind::Hour)) {
            return 0;
        }
        let limits =
            self.periods.clone().map(|index| Account { key: self.key, periods: index..=index }.limit_max());
        limits.map(|limit| holders * limit.div_ceil(20).min(8)).sum()
    }

    /// The most that live nodes hold in draws and spare leases.
    pub fn spare_max(&self) -> u128 {
        let capacity = self.capacity_max() + self.grants().map(|trace| self.voided(trace).min).sum::<u128>();
        u128::from(NODES_MAX) * (capacity / 256)
            + capacity / 100
            + self.large_draws_max(LARGE_DRAW_HOLDERS_MAX)
    }

    /// The most that live nodes have leased or may draw during an interval.
    pub fn held_max(&self, during: Interval) -> u128 {
        let reported = self.key.history.disruptions.reported_until(during.from);
        let open = self.possible().filter(|it| it.trace.sent <= during.until && it.finished >= reported);
        self.spare_max() + open.map(|entry| entry.booking.reserved).sum::<u128>()
    }

    /// The least that the ledger had booked as used at this time.
    pub fn used_before(&self, at: TrueNs) -> u128 {
        let until = self.key.history.disruptions.reported_until(at);
        let reported =
            self.certain().filter(|entry| entry.is_reported && !entry.may_be_local && entry.finished < until);
        reported.map(|entry| entry.booking.used.min).sum()
    }

    /// The most by which one request in each period may exceed the limit.
    pub fn overdraft_max(&self) -> u128 {
        if !self.key.quota.has_overdraft() {
            return 0;
        }
        let largest = self.possible().map(|entry| entry.booking.reserved).max().unwrap_or(0);
        largest.saturating_sub(1) * self.periods.clone().count() as u128
    }

    /// The most that its requests may cost, apart from overruns and local shares.
    pub fn spendable_max(&self) -> u128 {
        self.capacity_max() + self.forgiven_max() + self.overdraft_max()
    }

    /// The most that `on_crash: forgive` lets it spend again.
    pub fn forgiven_max(&self) -> u128 {
        if !self.key.forgives_crashes() {
            return self.released_max();
        }
        let in_requests: u128 = self.possible().map(|it| it.booking.lost_max).sum();
        in_requests + self.crash_loss_max(NEVER) + self.released_max()
    }

    /// The most that it or its credit has released of what absent nodes held. They may still report its cost.
    pub fn released_max(&self) -> u128 {
        if !self.key.forgives_crashes() && self.key.credits().is_empty() {
            return 0;
        }
        self.key.history.possible_absences().map(|minute| self.held_max(Interval::at(minute.from))).sum()
    }

    /// The grants and resets that may belong to it.
    pub fn grants(&self) -> impl Iterator<Item = &'b AdjustmentTrace> {
        let Bucket { quota, key } = &self.key.bucket;
        self.key.history.adjustments.iter().filter(move |trace| {
            let is_for_key =
                matches!(&key[..], [(KeyPart::Tenant, tenant)] if *tenant == trace.adjustment.tenant);
            is_for_key && trace.adjustment.quota == *quota && self.may_contain(&self.steps_of(trace))
        })
    }

    fn steps_of(&self, trace: &AdjustmentTrace) -> RangeInclusive<usize> {
        let calendar = &self.key.history.calendar;
        calendar.step_at(trace.sent)..=calendar.step_at(trace.accepted)
    }

    /// `None` for a reset.
    pub fn grant_amount(&self, trace: &AdjustmentTrace) -> Option<u128> {
        Some(scaled(self.key.quota.unit, Decimal::whole(trace.adjustment.grant?)).max)
    }

    /// Whether a grant or a reset certainly belongs to it.
    pub fn has(&self, trace: &AdjustmentTrace) -> bool {
        self.contains(&self.steps_of(trace))
    }

    /// What a void removed from a grant.
    pub fn voided(&self, trace: &AdjustmentTrace) -> Bounds {
        let amount = self.grant_amount(trace).unwrap_or(0);
        match trace.voided.first() {
            Some((_, voided)) => Bounds::spanning(std::iter::once(self.key.parse(voided).min(amount))),
            None => Bounds::up_to(if trace.void_sent == NEVER { 0 } else { amount }),
        }
    }

    /// The most that was granted and not voided. A reset raises it to what was spent.
    pub fn granted_max(&self) -> u128 {
        let grants =
            self.grants().filter_map(|trace| Some(self.grant_amount(trace)? - self.voided(trace).min));
        grants.sum::<u128>() + self.restored_max()
    }

    /// The most that resets have granted.
    pub fn restored_max(&self) -> u128 {
        let resets = self.grants().filter(|trace| trace.adjustment.grant.is_none());
        let resets = resets.map(|trace| self.spent_max(trace.accepted));
        if self.is_single() { resets.max().unwrap_or(0) } else { resets.sum() }
    }

    /// The least that was granted between these instants.
    pub fn granted_min(&self, from: TrueNs, until: TrueNs) -> u128 {
        let certain = || self.grants().filter(|trace| trace.accepted < from && self.has(trace));
        let voided =
            |trace: &AdjustmentTrace| if trace.void_sent <= until { self.voided(trace).max } else { 0 };
        let grants = certain().filter_map(|trace| Some(self.grant_amount(trace)? - voided(trace))).sum();
        if !self.is_single() || !self.key.is_enforced() {
            return grants;
        }

        // A reset raises the grants to what was used.
        let resets = certain().filter(|trace| trace.adjustment.grant.is_none());
        resets.map(|trace| self.used_before(trace.sent)).fold(grants, u128::max)
    }
}

impl fmt::Display for Account<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let starts: Vec<String> = self.starts().map(|start| period::timestamp(start).to_string()).collect();
        write!(f, "{} in the period from {}", self.key.bucket, starts.join(" and the one from "))
    }
}
