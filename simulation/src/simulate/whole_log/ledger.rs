//! One ideal token bucket or counter for each key of a configuration's quotas.

use std::collections::BTreeMap;
use std::ops::Range;

use config::amount::Amount;
use config::period::{Period, PeriodKind};
use config::quota::{Limit, Quota};
use message::rejection::ProblemType;
use state::perfect_bucket::PerfectBucket;

use super::opening::{Balance, Opening};
use super::request::Gap;
use crate::machine::clock::MS_NS;
use crate::revision::Revision;
use crate::revision::bucket::Bucket;
use crate::simulate::access_log::{AccessLog, Entry};
use crate::simulate::demand::Demand;

/// Keys whose bucket is not full, or whose period has not ended.
pub(super) const KEYS_MAX: usize = 100_000;
/// A full table is searched for idle keys again after this many new keys.
const MISSES_PER_SWEEP: usize = KEYS_MAX / 10;
/// The share of its refill that a cluster admits for a key that is over its limit.
const SPENT_SHARE_MIN: f64 = 0.9;

/// What one request costs in one quota. Amounts are scaled.
pub(super) struct Debit<'r> {
    pub quota: &'r Quota,
    pub bucket: Bucket,
    /// What must be left to admit it.
    pub reservation: u64,
    pub cost: u64,
}

pub(super) enum Shortage {
    /// The index of the debit that does not fit.
    Exhausted(usize),
    Unknown(Gap),
}

pub(super) struct Ledger<'r> {
    revision: &'r Revision,
    opening: &'r Opening<'r>,
    span_ms: Range<i64>,
    busiest_ms: Range<i64>,
    keys: BTreeMap<Bucket, KeyState>,
    keys_max: usize,
    /// New keys that have found the table full.
    misses: usize,
}

struct KeyState {
    allowance: Allowance,
    demand: u64,
    peak_demand: u64,
    /// The cost of the requests that both this ledger and the log have admitted.
    served: u64,
}

enum Allowance {
    Unlimited,
    Tokens { limit: Limit, bucket: PerfectBucket },
    Account { limit: u64, period: Period, balance: Balance },
}

impl<'r> Ledger<'r> {
    pub(super) fn new(revision: &'r Revision, opening: &'r Opening<'r>, log: &AccessLog) -> Self {
        Self {
            revision,
            opening,
            span_ms: log.span_ms.clone(),
            busiest_ms: log.busiest_ms.clone(),
            keys: BTreeMap::new(),
            keys_max: KEYS_MAX,
            misses: 0,
        }
    }

    /// Checks that every debit fits. One that does not counts as demand.
    pub(super) fn check(&mut self, debits: &[Debit<'r>], at_ms: i64) -> Result<(), Shortage> {
        self.make_room(debits, at_ms).map_err(Shortage::Unknown)?;

        let mut gap = None;
        for (index, debit) in debits.iter().enumerate() {
            match self.fits(debit, at_ms) {
                Ok(true) => {}
                Ok(false) => {
                    self.add_demand(debit, at_ms);
                    return Err(Shortage::Exhausted(index));
                }
                Err(unknown) => gap = Some(unknown),
            }
        }
        gap.map_or(Ok(()), |gap| Err(Shortage::Unknown(gap)))
    }

    /// The debits must have passed [`Ledger::check`].
    pub(super) fn spend(&mut self, debits: &[Debit<'r>], at_ms: i64) {
        let at_ns = nanoseconds(at_ms);
        for debit in debits {
            self.add_demand(debit, at_ms);

            // The quota pays to its last unit, and its credit pays the rest.
            let mut own = debit.cost;
            if let Some((credit, bucket)) = self.credit_of(debit) {
                own = own.min(self.allowance(debit.quota, &debit.bucket, at_ms).left(at_ns));
                if own < debit.cost {
                    self.allowance(credit, &bucket, at_ms).spend(debit.cost - own, at_ns);
                }
            }
            self.allowance(debit.quota, &debit.bucket, at_ms).spend(own, at_ns);
        }
    }

    /// Compares debits that fit with their logged status. Returns whether the log has a 429 that usage from
    /// before its first line can explain.
    pub(super) fn compare_with_log(&mut self, debits: &[Debit<'r>], entry: &Entry) -> bool {
        let start_ms = self.span_ms.start;
        let elapsed_ns = nanoseconds(entry.arrived_ms - start_ms) as f64;
        let mut is_explained = false;
        for debit in debits {
            let Some(key) = self.keys.get_mut(&debit.bucket) else { continue };
            if !entry.is_over_limit() {
                key.served = key.served.saturating_add(debit.cost);
                continue;
            }

            is_explained |= match &key.allowance {
                Allowance::Unlimited => false,
                // Even a bucket that began empty has tokens unless its refill has been spent.
                Allowance::Tokens { limit, .. } => {
                    let refill = limit.tokens as f64 * elapsed_ns / limit.per_ns as f64;
                    entry.has_problem(ProblemType::OverQuota)
                        && key.served.saturating_add(debit.reservation) as f64 >= SPENT_SHARE_MIN * refill
                }
                Allowance::Account { period, .. } => {
                    entry.has_problem(ProblemType::QuotaExhausted)
                        && i64::from(period.start) * 60_000 < start_ms
                }
            };
        }
        is_explained
    }

    fn fits(&mut self, debit: &Debit<'r>, at_ms: i64) -> Result<bool, Gap> {
        let at_ns = nanoseconds(at_ms);
        let mut payer = debit.quota;
        let allowance = self.allowance(payer, &debit.bucket, at_ms);
        let left = allowance.left(at_ns);
        let mut may_have_more = allowance.may_have_more();
        if left >= payer.required_for(debit.reservation) {
            return Ok(true);
        }

        if let Some((credit, bucket)) = self.credit_of(debit) {
            payer = credit;
            let allowance = self.allowance(credit, &bucket, at_ms);
            if allowance.left(at_ns) >= credit.required_for(debit.reservation - left) {
                return Ok(true);
            }
            may_have_more |= allowance.may_have_more();
        }
        if may_have_more { Err(Gap::Balance(payer.name.to_string())) } else { Ok(false) }
    }

    fn credit_of(&self, debit: &Debit<'r>) -> Option<(&'r Quota, Bucket)> {
        let credit = self.revision.written.quota(debit.quota.overflow.as_ref()?.as_str())?;
        Some((credit, Bucket { quota: credit.name.to_string(), key: debit.bucket.key.clone() }))
    }

    /// Adds the key if it is new, and starts its next period if that is due.
    fn allowance(&mut self, quota: &Quota, bucket: &Bucket, at_ms: i64) -> &mut Allowance {
        let is_current = self.keys.get(bucket).is_some_and(|key| !key.allowance.has_ended(at_ms));
        if !is_current {
            let allowance = self.new_allowance(quota, bucket, at_ms);
            let unused = KeyState { allowance: Allowance::Unlimited, demand: 0, peak_demand: 0, served: 0 };
            self.keys.entry(bucket.clone()).or_insert(unused).allowance = allowance;
        }
        &mut self.keys.get_mut(bucket).expect("it was just added").allowance
    }

    fn new_allowance(&self, quota: &Quota, bucket: &Bucket, at_ms: i64) -> Allowance {
        if let Some(limit) = self.revision.limit(&bucket.quota, bucket.tenant().unwrap_or_default()) {
            return Allowance::Tokens { limit, bucket: PerfectBucket::full(limit, 0) };
        }
        let Some(limit) = amount_limit(self.revision, quota, bucket) else { return Allowance::Unlimited };
        let period = period_at(self.revision, quota, bucket, at_ms.max(self.span_ms.start));
        Allowance::Account { limit, period, balance: self.opening.balance(quota, bucket, period) }
    }

    fn add_demand(&mut self, debit: &Debit<'r>, at_ms: i64) {
        let Some(key) = self.keys.get_mut(&debit.bucket) else { return };
        key.demand = key.demand.saturating_add(debit.cost);
        if self.busiest_ms.contains(&at_ms) {
            key.peak_demand = key.peak_demand.saturating_add(debit.cost);
        }
    }

    /// An idle key is in the state of a new one, so removing it changes no decision.
    fn make_room(&mut self, debits: &[Debit<'r>], at_ms: i64) -> Result<(), Gap> {
        if self.keys.len() < self.keys_max || debits.iter().all(|debit| self.keys.contains_key(&debit.bucket))
        {
            return Ok(());
        }

        if self.misses.is_multiple_of(MISSES_PER_SWEEP) {
            let at_ns = nanoseconds(at_ms);
            self.keys.retain(|_, key| key.peak_demand > 0 || !key.allowance.is_idle(at_ms, at_ns));
            // The next sweep may follow at once only if this one was worth its time.
            if self.keys.len() + self.keys_max / 10 <= self.keys_max {
                self.misses += MISSES_PER_SWEEP;
                return Ok(());
            }
        }
        self.misses += 1;
        if self.keys.len() < self.keys_max { Ok(()) } else { Err(Gap::TooManyKeys) }
    }

    pub(super) fn bound_note(&self) -> Option<String> {
        let keys_max = self.keys_max;
        (self.misses > 0).then(|| {
            format!("The log has more than {keys_max} quota keys, so forecasts leave out the idle ones")
        })
    }

    pub(super) fn into_demand(self) -> Demand {
        let seconds = |span_ms: &Range<i64>| (span_ms.end - span_ms.start) as f64 / 1e3;
        let mut demand = Demand::default();
        for (bucket, key) in self.keys {
            let is_money = self.revision.written.quota(&bucket.quota).is_some_and(|it| it.unit.is_money());
            let scale = if is_money { 1e9 } else { 1.0 };
            if key.peak_demand > 0 {
                let per_s = key.peak_demand as f64 / scale / seconds(&self.busiest_ms);
                demand.peak_per_s.insert(bucket.clone(), per_s);
            }
            if key.demand > 0 {
                demand.mean_per_s.insert(bucket, key.demand as f64 / scale / seconds(&self.span_ms));
            }
        }
        demand
    }
}

impl Allowance {
    fn left(&mut self, at_ns: u64) -> u64 {
        let left = match self {
            Self::Unlimited => return u64::MAX,
            Self::Tokens { bucket, .. } => bucket.left(at_ns) / 1_000_000,
            Self::Account { limit, balance, .. } => i128::from(*limit) - balance.used,
        };
        u64::try_from(left.max(0)).unwrap_or(u64::MAX)
    }

    fn spend(&mut self, cost: u64, at_ns: u64) {
        match self {
            Self::Unlimited => {}
            Self::Tokens { bucket, .. } => {
                bucket.spend(at_ns, cost);
            }
            Self::Account { balance, .. } => balance.used += i128::from(cost),
        }
    }

    fn may_have_more(&self) -> bool {
        matches!(self, Self::Account { balance, .. } if balance.may_have_more)
    }

    fn has_ended(&self, at_ms: i64) -> bool {
        matches!(self, Self::Account { period, .. } if at_ms >= i64::from(period.end) * 60_000)
    }

    fn is_idle(&mut self, at_ms: i64, at_ns: u64) -> bool {
        match *self {
            Self::Unlimited => true,
            Self::Tokens { limit, .. } => self.left(at_ns) >= limit.burst,
            Self::Account { .. } => self.has_ended(at_ms),
        }
    }
}

fn nanoseconds(unix_ms: i64) -> u64 {
    u64::try_from(unix_ms).unwrap_or(0).saturating_mul(MS_NS)
}

/// The scaled amount beyond which a key of a calendar quota is rejected. `None` if there is none.
pub(super) fn amount_limit(revision: &Revision, quota: &Quota, bucket: &Bucket) -> Option<u64> {
    let limit = match revision.limit_value(&bucket.quota, bucket.tenant().unwrap_or_default())?.amount()? {
        Amount::Soft(soft) => soft.bound(),
        other => other,
    };
    quota.unit.scale(limit.finite()?).ok()
}

/// The period of a key of a calendar quota.
pub(super) fn period_at(revision: &Revision, quota: &Quota, bucket: &Bucket, unix_ms: i64) -> Period {
    let anchor = bucket.tenant().and_then(|tenant| revision.tenant(tenant)?.billing_anchor);
    let minute = u32::try_from(unix_ms.max(0) / 60_000).unwrap_or(u32::MAX);
    quota.period.unwrap_or(PeriodKind::Never).at(minute, &quota.time_zone, anchor)
}

#[cfg(test)]
mod tests {
    use config::quota::KeyPart;

    use super::*;
    use crate::simulate::routing::Router;

    #[test]
    fn a_full_table_forgets_idle_keys_and_decides_nothing_for_new_ones_while_all_are_busy() {
        let text = "quotas: {rate: {key: address, limit: 1/min}}
routes: [{name: a, match: {path: /}, respond: {status: 200}, access: public, quotas: [rate]}]";
        let revision = Revision::parse("text", text).unwrap_or_else(|why| panic!("{why}"));
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        std::fs::write(&file, "::1 - - [05/Jan/2027:12:00:01 +0000] \"GET / HTTP/1.1\" 200 5\n")
            .expect("room");
        let log = AccessLog::read(&[file.path().to_owned()], &mut Vec::new()).expect("a log");
        let opening = Opening::infer(&log, &Router::new(&revision), false).expect("a log");
        let mut ledger = Ledger { keys_max: 10, ..Ledger::new(&revision, &opening, &log) };
        let mut charge = |address: i64, at_s: i64| {
            let bucket =
                Bucket { quota: "rate".to_owned(), key: vec![(KeyPart::Address, address.to_string())] };
            let debits = [Debit { quota: &revision.written.quotas[0], bucket, reservation: 1, cost: 1 }];
            let at_ms = log.span_ms.end + at_s * 1_000;
            ledger.check(&debits, at_ms).map(|()| ledger.spend(&debits, at_ms))
        };

        assert!((0..100).all(|number| charge(number, number * 60).is_ok()));
        assert!((100..110).all(|number| charge(number, 9_000).is_ok()));
        assert!(matches!(charge(110, 9_000), Err(Shortage::Unknown(Gap::TooManyKeys))));
        assert!(matches!(charge(100, 9_000), Err(Shortage::Exhausted(0))));
        assert!(ledger.keys.len() == 10 && ledger.bound_note().is_some());
    }
}
