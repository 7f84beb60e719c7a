//! The books of keys whose periods are closed, or whose credit pays before overage.
//!
//! The other checks find a request's row by the calendar, and expect the whole cost there. Neither holds for
//! these keys, so `closed-periods` and `credit-order` compare sums of their rows instead.

use std::collections::{BTreeMap, BTreeSet};

use api::usage::UsageRow;
use config::amount::Decimal;
use config::quota::Quota;

use super::books::{Books, Entry, Key};
use super::disruptions::{Interval, NEVER};
use super::history::AdjustmentTrace;
use super::tenants::ChangeTrace;
use super::{Finding, overflow, period};
use crate::faults::TenantChange;
use crate::machine::clock::TrueNs;
use crate::revision::bucket::Bucket;
use crate::revision::costs::{Bounds, scaled};

pub struct Subscription<'h> {
    pub key: Key<'h>,
    /// The readings of each row, by the start of its period.
    pub readings: BTreeMap<i64, Vec<&'h (TrueNs, UsageRow)>>,
}

/// Moves such keys into [`Books::subscriptions`], together with their credit and the other keys that use it.
pub fn separate(books: &mut Books<'_>) {
    let mut buckets = BTreeSet::new();
    for key in books.keys.values() {
        // A closure can apply a scheduled plan, which changes the limits of all quotas.
        let is_closed =
            key.closures().next().is_some() && (period::has_anchor(key.quota) || key.has_schedule());
        let is_paid_before_overage =
            key.definitions().any(Quota::spends_credit_before_overage) && key.may_have_soft_limit();
        if is_closed || is_paid_before_overage {
            buckets.insert(key.bucket.clone());
            buckets.extend(key.credits());
        }
    }
    let sharing = books.keys.values().filter(|key| !key.credits().is_disjoint(&buckets));
    let sharing: Vec<_> = sharing.map(|key| key.bucket.clone()).collect();

    for bucket in buckets.into_iter().chain(sharing) {
        let Some(key) = books.keys.remove(&bucket) else { continue };
        let rows = books.rows.iter().filter(|((owner, _), _)| *owner == bucket);
        let readings = rows.map(|((_, start), rows)| (*start, rows.clone())).collect();
        books.rows.retain(|(owner, _), _| *owner != bucket);
        books.subscriptions.insert(bucket, Subscription { key, readings });
    }
}

impl Key<'_> {
    pub fn closures(&self) -> impl Iterator<Item = &ChangeTrace> {
        self.history
            .changes_of(self.tenant())
            .iter()
            .filter(|it| matches!(it.change, TenantChange::ClosePeriod(_)))
    }

    pub fn has_schedule(&self) -> bool {
        self.history.changes_of(self.tenant()).iter().any(|it| matches!(it.change, TenantChange::Schedule(_)))
    }

    /// Under a hard limit, `overflow_after` has no effect.
    fn may_have_soft_limit(&self) -> bool {
        let always = Interval { from: 0, until: NEVER };
        self.has_schedule() || self.terms(always, always).iter().any(|terms| terms.included.is_some())
    }

    /// Its quota in each revision.
    pub fn definitions(&self) -> impl Iterator<Item = &Quota> {
        self.history.setup.gateway.iter().filter_map(|revision| revision.quota(&self.bucket.quota))
    }

    pub fn credits(&self) -> BTreeSet<Bucket> {
        self.definitions().filter_map(|quota| overflow::credit_of(quota, &self.bucket)).collect()
    }

    pub fn adjustments(&self) -> impl Iterator<Item = &AdjustmentTrace> {
        let all = self.history.adjustments.iter();
        all.filter(|it| it.adjustment.quota == self.bucket.quota && it.adjustment.tenant == self.tenant())
    }
}

impl Subscription<'_> {
    /// The last reading of each row, oldest period first.
    pub fn rows(&self) -> impl Iterator<Item = &UsageRow> {
        self.readings.values().filter_map(|readings| Some(&readings.last()?.1))
    }

    pub fn billed(&self, row: &UsageRow) -> u128 {
        self.key.parse(&row.used) + self.key.parse(&row.overage)
    }

    pub fn paid_by_credit(&self, row: &UsageRow) -> u128 {
        row.paid_by_credit.as_ref().map_or(0, |paid| self.key.parse(paid))
    }

    /// What its credit was billed, apart from what its own rows show as `paid_by_credit`.
    pub fn other_use_of_credit(&self, books: &Books<'_>) -> u128 {
        let credits = self.key.credits();
        let credits = credits.iter().filter_map(|credit| books.subscriptions.get(credit));
        let billed: u128 = credits.flat_map(Subscription::rows).map(|row| self.billed(row)).sum();
        billed.saturating_sub(self.rows().map(|row| self.paid_by_credit(row)).sum())
    }

    /// Compares the rows that end by `end` with the requests before `closure`, or with all requests.
    pub fn check_sum(
        &self,
        books: &Books<'_>,
        end: i64,
        closure: Option<&ChangeTrace>,
    ) -> Result<Bounds, Finding> {
        let key = &self.key;
        let history = key.history;
        let rows = self.rows().filter(|row| period::parse(row.period_end.as_deref()) <= end);
        let found: u128 = rows.map(|row| self.billed(row) + self.paid_by_credit(row)).sum();

        let has_all_rows = key.accounts().all(|account| account.is_kept());
        let read_until = match history.audited {
            Some(audited) if has_all_rows => audited.saturating_sub(history.disruptions.report_ns),
            _ => 0,
        };
        let is_certain = |entry: &&Entry<'_>| {
            let is_before = closure.is_none_or(|closure| history.decided(entry.trace) < closure.sent);
            is_before && entry.is_reported && !entry.may_be_local && entry.finished < read_until
        };
        let is_possible = |entry: &&Entry<'_>| {
            entry.may_be_local
                || closure.is_none_or(|closure| history.known_until(entry.trace) <= closure.accepted)
        };
        let certain: u128 = key.entries.iter().filter(is_certain).map(|entry| entry.booking.used.min).sum();
        let expected = Bounds {
            min: certain.saturating_sub(self.other_use_of_credit(books)),
            max: key.entries.iter().filter(is_possible).map(|entry| entry.booking.used.max).sum(),
        };

        if (expected.min..=expected.max).contains(&found) {
            return Ok(expected);
        }
        let scope =
            if closure.is_some() { format!("until {}", period::timestamp(end)) } else { "in all".to_owned() };
        let [found, min, max] = [found, expected.min, expected.max].map(|amount| key.show(amount));
        Err((history.now, format!("{} has billed {found} {scope}, expected {min} to {max}", key.bucket)))
    }

    /// No final row changes, and no row bills more than its limit and grants allow.
    pub fn check_rows(&self, books: &Books<'_>) -> Result<(), Finding> {
        let key = &self.key;
        for readings in self.readings.values() {
            let mut from_final = readings.iter().skip_while(|(_, row)| !row.is_final);
            if let Some((_, first)) = from_final.next()
                && let Some((at, later)) = from_final.find(|(_, row)| row != first)
            {
                return Err((*at, format!("a final row changed from {first:?} to {later:?}")));
            }
        }

        let may_forgive = key.forgives_crashes() || !key.credits().is_empty();
        let may_spend_twice = may_forgive && key.history.possible_absences().next().is_some();
        if !key.is_enforced() || key.has_schedule() || may_spend_twice {
            return Ok(());
        }

        let keys = books.subscriptions.values().map(|other| &other.key);
        let payers = keys.filter(|other| other.bucket == key.bucket || other.credits().contains(&key.bucket));
        let bookings: Vec<_> = payers.flat_map(|other| &other.entries).map(|entry| entry.booking).collect();
        let overruns: u128 = bookings.iter().map(|booking| booking.overrun_max).sum();
        let has_overdraft = key.definitions().any(Quota::has_overdraft);
        let overdraft = if has_overdraft {
            bookings.iter().map(|booking| booking.reserved).max().unwrap_or(0)
        } else {
            0
        };
        let voided = key.adjustments().filter(|it| it.void_sent < NEVER).filter_map(|it| it.adjustment.grant);
        let voided = scaled(key.quota.unit, Decimal::whole(voided.sum())).max;

        let bound = key.limit(0, NEVER).max + overruns + overdraft + voided;
        match self.rows().find(|row| self.billed(row) > bound + key.parse(&row.granted)) {
            Some(row) => Err((key.history.now, format!("{} has exceeded its limit: {row:?}", key.bucket))),
            None => Ok(()),
        }
    }
}
