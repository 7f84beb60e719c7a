//! The usage and the credit that keys had when the log began, as far as its lines show them.
//!
//! A tenant has 1,000 per month. The log bills 300 requests to that quota, and later ones to its `overflow`.
//! So the tenant had used 700 before, and its credit covered at least those later requests. A 429
//! `quota-exhausted` shows the same. Without such a line, a key starts unused.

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
    keys: BTreeMap<Bucket, Evidence>,
    is_full: bool,
}

/// What the lines show of one key, in the period in which the log begins. Amounts are scaled.
struct Evidence {
    period: Period,
    limit: Option<u64>,
    billed: u64,
    is_exhausted: bool,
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
    pub(super) fn infer(log: &AccessLog, first: &Router<'r>) -> Result<Self, LogError> {
        let mut opening = Self {
            first: first.revision,
            start_ms: log.span_ms.start,
            keys: BTreeMap::new(),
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

    /// `None` if the entry belongs to a later period, which starts unused.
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
        if self.keys.len() >= KEYS_MAX && !self.keys.contains_key(&bucket) {
            self.is_full = true;
            return None;
        }

        let evidence = self.keys.entry(bucket).or_insert_with_key(|bucket| Evidence {
            period: period_at(self.first, quota, bucket, self.start_ms),
            limit: amount_limit(self.first, quota, bucket),
            billed: 0,
            is_exhausted: false,
        });
        (entry.arrived_ms < i64::from(evidence.period.end) * 60_000).then_some(evidence)
    }

    /// The balance with which a key of any configuration begins a period.
    pub(super) fn balance(&self, quota: &Quota, bucket: &Bucket, period: Period) -> Balance {
        let evidence = self
            .predecessor(quota)
            .and_then(|old| self.keys.get(&Bucket { quota: old.name.to_string(), key: bucket.key.clone() }));
        match evidence {
            Some(evidence) if period.start < evidence.period.end => evidence.balance(),
            _ => Balance::default(),
        }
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
        if old.spends_credit_before_overage() && debit.quota.overflow != old.overflow {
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
        let granted = self.keys.iter().filter(|(_, evidence)| evidence.balance().used < 0);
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

impl Evidence {
    fn balance(&self) -> Balance {
        let Some(limit) = self.limit else { return Balance::default() };
        let unbilled = i128::from(limit) - i128::from(self.billed);

        // Elsewhere, a bill above the limit more likely means that the tenant's plan is missing.
        if self.period.kind == PeriodKind::Never && unbilled < 0 {
            return Balance { used: unbilled, may_have_more: !self.is_exhausted };
        }
        Balance { used: if self.is_exhausted { unbilled.max(0) } else { 0 }, may_have_more: false }
    }
}
