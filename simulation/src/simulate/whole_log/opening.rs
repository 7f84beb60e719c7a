//! The usage and the credit that keys had when the log began, as far as its lines show them.
//!
//! A tenant has 1,000 per month. The log bills 300 requests to that quota, and later ones to its `overflow`.
//! So the tenant had used 700 before, and its credit covered at least those later requests. A 429
//! `quota-exhausted` shows the same. Without such a line, a key starts unused.
//!
//! A bill above the limit shows a grant, in any period of the log.

use std::collections::{BTreeMap, BTreeSet};

use config::period::{Period, PeriodKind};
use config::quota::{Mode, Quota};
use config::route::Route;
use message::rejection::ProblemType;

use super::ledger::{Debit, KEYS_MAX, amount_limit, period_at};
use super::request::LoggedCaller;
use crate::revision::Revision;
use crate::revision::bucket::Bucket;
use crate::simulate::access_log::{AccessLog, Entry, LogError};
use crate::simulate::routing::Router;

pub(super) struct Opening<'r> {
    first: &'r Revision,
    start_ms: i64,
    /// Without `--tenants`, a bill above the limit more likely means that the tenant's plan is missing.
    has_all_tenants: bool,
    /// In the period in which the log begins.
    keys: BTreeMap<Bucket, Evidence>,
    /// By the key and the start of a later period. Such a period starts unused, so only its grants matter.
    later: BTreeMap<(Bucket, u32), Evidence>,
    is_full: bool,
}

/// What the lines show of one key in one period. Amounts are scaled.
struct Evidence {
    period: Period,
    limit: Option<u64>,
    billed: u64,
    is_exhausted: bool,
    may_have_grants: bool,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Balance {
    /// Scaled, and negative after grants.
    pub used: i128,
    /// Whether the key has grants of which the log shows only a part.
    pub may_have_more: bool,
}

impl<'r> Opening<'r> {
    /// `first` is the configuration under which the log was written.
    pub(super) fn infer(
        log: &AccessLog,
        first: &Router<'r>,
        has_all_tenants: bool,
    ) -> Result<Self, LogError> {
        let mut opening = Self {
            first: first.revision,
            start_ms: log.span_ms.start,
            has_all_tenants,
            keys: BTreeMap::new(),
            later: BTreeMap::new(),
            is_full: false,
        };
        if log.has_usage && first.revision.written.quotas.iter().any(Quota::records_usage) {
            log.for_each(&mut |entry| {
                if entry.shows_usage()
                    && let Some(route) = entry.route.as_deref().and_then(|name| first.route(name))
                {
                    opening.add(entry, route);
                }
            })?;
        }
        Ok(opening)
    }

    fn add(&mut self, entry: &Entry, route: &Route) {
        let configuration = &*self.first.written;
        let caller = LoggedCaller::of(entry);
        for (name, amount) in &entry.billed {
            if let Some(quota) = configuration.quota(name)
                && let Some(evidence) = self.evidence(entry, &caller, route, quota)
            {
                evidence.billed = evidence.billed.saturating_add(quota.unit.scale(*amount).unwrap_or(0));
            }
        }

        let charged = route.charges.iter().filter_map(|charge| configuration.quota(charge.quota.as_str()));
        let charged =
            Vec::from_iter(charged.filter(|quota| quota.period.is_some() && quota.mode == Mode::Enforce));
        let credit_of = |quota: &Quota| configuration.quota(quota.overflow.as_ref()?.as_str());
        let is_billed = |quota: &Quota| entry.billed.iter().any(|(name, _)| name == quota.name.as_str());

        let mut exhausted = charged.clone();
        exhausted.retain(|quota| !is_billed(quota) && credit_of(quota).is_some_and(is_billed));
        // The line does not name the quota that has rejected it.
        if let [quota] = charged[..]
            && entry.has_problem(ProblemType::QuotaExhausted)
        {
            exhausted.push(quota);
            exhausted.extend(credit_of(quota));
        }
        for quota in exhausted {
            if let Some(evidence) = self.evidence(entry, &caller, route, quota) {
                evidence.is_exhausted = true;
            }
        }
    }

    /// `None` if nothing can be inferred for the entry's key and period.
    fn evidence(
        &mut self,
        entry: &Entry,
        caller: &LoggedCaller,
        route: &Route,
        quota: &Quota,
    ) -> Option<&mut Evidence> {
        if !quota.records_usage() {
            return None;
        }
        let bucket = caller.bucket(entry, &self.first.written, route, quota, &[]).ok()?;
        let period = period_at(self.first, quota, &bucket, entry.arrived_ms.max(self.start_ms));
        // The simulated cluster finds the limit of a minute on its own, without grants.
        let may_have_grants =
            period.kind == PeriodKind::Never || (self.has_all_tenants && period.kind != PeriodKind::Minute);
        let limit = amount_limit(self.first, quota, &bucket);
        let unused = Evidence { period, limit, billed: 0, is_exhausted: false, may_have_grants };

        let evidence = if i64::from(period.start) * 60_000 <= self.start_ms {
            insert_bounded(&mut self.keys, bucket, unused)
        } else if may_have_grants {
            insert_bounded(&mut self.later, (bucket, period.start), unused)
        } else {
            return None;
        };
        self.is_full |= evidence.is_none();
        evidence
    }

    /// The balance with which a key of any configuration begins a period.
    pub(super) fn balance(&self, quota: &Quota, bucket: &Bucket, period: Period) -> Balance {
        let Some(old) = self.predecessor(quota) else { return Balance::default() };
        let bucket = Bucket { quota: old.name.to_string(), key: bucket.key.clone() };
        if let Some(evidence) = self.keys.get(&bucket).filter(|evidence| period.start < evidence.period.end) {
            return evidence.balance();
        }

        let later = self.later.get(&(bucket, period.start)).map(Evidence::balance);
        later.filter(|balance| balance.used < 0).unwrap_or_default()
    }

    /// Whether a debit of `revision` may not fit, because of usage that fitted before the change and that the
    /// log does not show.
    pub(super) fn may_hide_usage(
        &self,
        revision: &Revision,
        debit: &Debit<'_>,
        has_same_cost: bool,
        at_ms: i64,
    ) -> bool {
        let Some(old) = self.predecessor(debit.quota).filter(|old| old.period.is_some()) else {
            return false;
        };
        let Some(limit) = amount_limit(revision, debit.quota, &debit.bucket) else { return false };
        let bucket = Bucket { quota: old.name.to_string(), key: debit.bucket.key.clone() };
        let period = period_at(self.first, old, &bucket, at_ms);
        if i64::from(period.start) * 60_000 >= self.start_ms {
            return false;
        }

        // A key may be far beyond a limit that was not enforced.
        if old.mode == Mode::Shadow {
            return true;
        }
        // Such credit is logged under the name of the quota, so no line shows who depends on it.
        if old.spends_credit_before_overage()
            && debit.quota.overflow != old.overflow
            && self.first.written.quotas_with_soft_limits().contains(&old.name)
        {
            return true;
        }
        if self.keys.get(&bucket).is_some_and(|evidence| evidence.is_exhausted) {
            return false;
        }

        let is_lower = amount_limit(self.first, old, &bucket).is_none_or(|old_limit| limit < old_limit);
        is_lower || !has_same_cost
    }

    /// The quota of the first configuration whose usage this one keeps.
    fn predecessor(&self, quota: &Quota) -> Option<&'r Quota> {
        let first = &*self.first.written;
        let old = first.quota(quota.name.as_str()).or_else(|| first.quota(quota.original_name().as_str()))?;
        (old.key == quota.key && old.unit == quota.unit && old.period == quota.period).then_some(old)
    }

    /// The names of the quotas of a configuration in which some key has grants.
    pub(super) fn credits(&self, revision: &Revision) -> BTreeSet<String> {
        let later = self.later.iter().map(|((bucket, _), evidence)| (bucket, evidence));
        let granted = self.keys.iter().chain(later).filter(|(_, evidence)| evidence.balance().used < 0);
        let granted = BTreeSet::from_iter(granted.map(|(bucket, _)| bucket.quota.as_str()));
        let has_grants =
            |quota: &&Quota| self.predecessor(quota).is_some_and(|old| granted.contains(old.name.as_str()));
        revision.written.quotas.iter().filter(has_grants).map(|quota| quota.name.to_string()).collect()
    }

    pub(super) fn bound_note(&self) -> Option<String> {
        self.is_full
            .then(|| format!("Earlier usage and credit are inferred for the first {KEYS_MAX} keys only"))
    }
}

/// The evidence under `key`, which is `unused` if the key is new. `None` if the table has no room for it.
fn insert_bounded<K: Ord>(
    table: &mut BTreeMap<K, Evidence>,
    key: K,
    unused: Evidence,
) -> Option<&mut Evidence> {
    if table.len() >= KEYS_MAX && !table.contains_key(&key) {
        return None;
    }
    Some(table.entry(key).or_insert(unused))
}

impl Evidence {
    fn balance(&self) -> Balance {
        let Some(limit) = self.limit else { return Balance::default() };
        let unbilled = i128::from(limit) - i128::from(self.billed);

        if self.may_have_grants && unbilled < 0 {
            return Balance { used: unbilled, may_have_more: !self.is_exhausted };
        }
        Balance { used: if self.is_exhausted { unbilled.max(0) } else { 0 }, may_have_more: false }
    }
}
