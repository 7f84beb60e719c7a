//! The over-admission check: in any interval of true length t, the cluster admits at most B + r·(1 + ε)·t per
//! bucket.
//!
//! All admissions of a bucket are charged, in true-time order, to one ideal token bucket, which must never
//! fall below zero. The bucket is derived from the client and the gateway configuration, so a bug that gives
//! a client a second bucket also shows as over-admission. The time of an admission is the node's clock
//! reading, converted to true time. It travels with the request to the upstream, so admissions with a lost
//! response count too. Local shares have their own bound, [`local_share`](super::local_share). Source:
//! `docs/internals/quota-algorithm.md`, the bound.
//!
//! The bucket follows [`limit_changes`](super::limit_changes): a raise adds the difference between the
//! bursts, a lowering takes it, and a restored quota continues as if it had never been removed. Tokens leased
//! before a lowering may be spent until their leases expire.
//!
//! ε is 1/1000 for clocks within their bound. [`excessive_drift`](super::excessive_drift) covers other
//! clocks.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use state::perfect_bucket::refill;

use super::limit_changes::LimitChanges;
use super::payments::Payments;
use super::reference_bucket::{Change, Effect, Level, MILLION, levels};
use super::{Invariant, Verdict};
use crate::history::event::Event;
use crate::history::recorder::Counts;
use crate::history::request::RequestNumber;
use crate::invariant::clock_drift::Slack;
use crate::machine::clock::TrueNs;
use crate::plan::Plan;
use crate::revision::bucket::Bucket;

pub struct OverAdmission {
    slack: Slack,
    payments: Payments,
    admissions: BTreeMap<Bucket, Admissions>,
    limits: LimitChanges,
    broken_at: Option<TrueNs>,
}

/// True time, request and cost of each admission. A request that was sent to an upstream twice was admitted
/// once.
type Admissions = BTreeSet<(TrueNs, RequestNumber, u64)>;

/// The level of one bucket over time, for the HTML report.
pub struct BucketLevels {
    pub bucket: Bucket,
    /// The largest burst that was active.
    pub burst: u64,
    /// True time and tokens left, before and after each admission.
    pub levels: Vec<(TrueNs, f64)>,
    pub admitted: usize,
}

impl OverAdmission {
    /// For plans whose clocks keep their bound.
    pub fn new(plan: &Plan) -> Self {
        Self::with_slack(plan, Slack::NONE)
    }

    pub fn with_slack(plan: &Plan, slack: Slack) -> Self {
        Self {
            slack,
            payments: Payments::new(plan),
            admissions: BTreeMap::new(),
            limits: LimitChanges::new(plan, slack),
            broken_at: None,
        }
    }

    /// The tokens admitted within `time`, and those that the quota allowed: the buckets' initial levels plus
    /// their refill. Covers one tenant, or all buckets that admitted anything. `None` if there is no such
    /// quota.
    pub fn used(
        &self,
        quota: &str,
        tenant: Option<&str>,
        time: RangeInclusive<TrueNs>,
    ) -> Option<(f64, f64)> {
        let selected = self
            .admissions
            .iter()
            .filter(|(bucket, _)| bucket.quota == quota && (tenant.is_none() || bucket.tenant() == tenant));
        let of_bucket = |(bucket, admissions): (&Bucket, &Admissions)| {
            let within = admissions.iter().filter(|(at, ..)| time.contains(at));
            let used = within.map(|(.., cost)| *cost as f64).sum();
            (used, allowed(&self.limits.of(bucket), &instants(admissions), &time))
        };

        let sum = selected.map(of_bucket).reduce(|sum, next| (sum.0 + next.0, sum.1 + next.1));
        if sum.is_some() {
            return sum;
        }

        // A tenant without any admission has no bucket yet, but might have had all of it.
        let tenant = tenant?;
        let parts = &self.limits.gateway().iter().find_map(|revision| revision.quota(quota))?.key;
        let key = parts.iter().map(|part| (part.clone(), tenant.to_owned())).collect();
        let bucket = Bucket { quota: quota.to_owned(), key };
        Some((0.0, allowed(&self.limits.of(&bucket), &[], &time)))
    }

    /// The levels of all buckets, for clocks within their bound.
    pub fn bucket_levels(&self) -> Vec<BucketLevels> {
        let series = |(bucket, admissions): (&Bucket, &Admissions)| {
            let changes = self.limits.of(bucket);
            let levels = levels(&changes, self.slack.fast_ppm, &instants(admissions));
            BucketLevels {
                bucket: bucket.clone(),
                burst: changes.iter().map(|change| change.limit.burst).max().unwrap_or(0),
                admitted: levels.len(),
                levels: levels
                    .iter()
                    .flat_map(|level| [level.before, level.after].map(|left| (level.at, tokens(left))))
                    .collect(),
            }
        };
        self.admissions.iter().map(series).collect()
    }
}

/// True time and cost, in order.
fn instants(admissions: &Admissions) -> Vec<(TrueNs, u64)> {
    admissions.iter().map(|(at, _, cost)| (*at, *cost)).collect()
}

impl Invariant for OverAdmission {
    fn name(&self) -> &'static str {
        "exact"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        self.limits.observe(at, event);
        // [`charging`](super::charging) reports payments that cannot be right.
        let payments = self.payments.observe(at, event).unwrap_or_default();
        if let Event::Arrived { number, .. } = event {
            for payment in payments.into_iter().filter(|payment| !payment.shared) {
                let admissions = self.admissions.entry(payment.bucket).or_default();
                admissions.insert((payment.at, *number, payment.cost));
            }
        }
        Ok(())
    }

    fn end(&mut self) -> Verdict {
        for (bucket, admissions) in &self.admissions {
            if let Some((at, how)) =
                overdraw(&self.limits.of(bucket), self.slack.fast_ppm, &instants(admissions))
            {
                self.broken_at = Some(at);
                return Err(format!("{bucket}: {how}"));
            }
        }
        Ok(())
    }

    fn broken_at(&self) -> Option<TrueNs> {
        self.broken_at
    }

    fn counts(&self) -> Counts {
        let admitted = self.admissions.values().map(|admissions| admissions.len() as u64).sum();
        let buckets = self.admissions.len() as u64;
        Counts::from([("admissions checked".to_owned(), admitted), ("buckets checked".to_owned(), buckets)])
    }
}

/// The tokens that an ideal bucket has at the start of `time`, and those that the refill and raises add until
/// its end.
fn allowed(changes: &[Change], admissions: &[(TrueNs, u64)], time: &RangeInclusive<TrueNs>) -> f64 {
    let from = *time.start();
    let until = *time.end();
    let before = admissions.iter().copied().take_while(|(at, _)| *at < from);
    let look: Vec<(TrueNs, u64)> = before.chain([(from, 0)]).collect();
    let mut allowed = levels(changes, 0, &look).last().map_or(0, |level| level.after.max(0));

    for (index, change) in changes.iter().enumerate().filter(|(_, change)| change.effect != Effect::Remove) {
        let ends = changes.get(index + 1).map_or(TrueNs::MAX, |next| next.at);
        allowed += refill(change.limit, 0, ends.min(until).saturating_sub(change.at.max(from)));
        if let Effect::Add(added) = change.effect
            && from < change.at
            && change.at <= until
        {
            allowed += i128::from(added) * MILLION;
        }
    }
    tokens(allowed)
}

fn tokens(millionths: i128) -> f64 {
    millionths as f64 / 1e6
}

/// When and how a perfect bucket is overdrawn.
fn overdraw(changes: &[Change], fast_ppm: u32, admissions: &[(TrueNs, u64)]) -> Option<(TrueNs, String)> {
    below_zero(&levels(changes, fast_ppm, admissions))
}

/// When and how levels fall below zero.
pub fn below_zero(levels: &[Level]) -> Option<(TrueNs, String)> {
    // Converted clock readings are some nanoseconds off, so a millionth of a token is tolerated.
    let Level { at, after, .. } = levels.iter().find(|level| level.after < -1)?;
    let how = format!(
        "overdrawn by {:.3} tokens at {:.3} s of true time, with {} admissions until then",
        tokens(-after),
        *at as f64 / 1e9,
        levels.iter().filter(|level| level.at <= *at).count()
    );
    Some((*at, how))
}

#[cfg(test)]
mod tests {
    use config::quota::{KeyPart, Limit};
    use state::perfect_bucket::CLOCK_ERROR_PPM;

    use super::super::limit_changes::testing::{S, apply, plan_with};
    use super::super::testing::{ORDERS, limit_second, paid, sent};
    use super::*;
    use crate::history::request::Token;

    #[test]
    fn one_token_too_many_in_any_interval_is_detected() {
        let amounts =
            [Change { at: 0, limit: Limit { tokens: 10, per_ns: S, burst: 5 }, effect: Effect::Fill }];
        let all_at_once = |count| vec![(S, 1); count];
        assert_eq!(overdraw(&amounts, 0, &all_at_once(5)), None);
        assert!(overdraw(&amounts, 0, &all_at_once(6)).is_some());
        let steady: Vec<(TrueNs, u64)> = (0..100).map(|number| (number * S / 10, 1)).collect();
        assert_eq!(overdraw(&amounts, 0, &steady), None);
        let faster: Vec<(TrueNs, u64)> = (0..100).map(|number| (number * S / 11, 1)).collect();
        assert!(overdraw(&amounts, 0, &faster).is_some());
        // and drift within the bound is tolerated
        let clock: Vec<(TrueNs, u64)> = (0..9_000).map(|number| (number * S * 1_000 / 10_010, 1)).collect();
        assert!(overdraw(&amounts, 0, &clock).is_some());
        assert_eq!(overdraw(&amounts, CLOCK_ERROR_PPM, &clock), None);
    }

    /// Revisions become active at 10 s, 20 s, …. After `earlier` admissions, each a time in seconds and a
    /// count, how many does the invariant accept at `at_s`?
    fn most(plan: &Plan, earlier: &[(u64, u64)], at_s: u64) -> u64 {
        let mut exact = OverAdmission::new(plan);
        (1..plan.setup.gateway.len()).for_each(|revision| apply(&mut exact, revision));
        let bucket = Bucket { quota: "q".to_owned(), key: vec![(KeyPart::Tenant, "acme".to_owned())] };
        let changes = exact.limits.of(&bucket);
        let is_accepted = |count: &u64| {
            let all = earlier.iter().copied().chain([(at_s, *count)]);
            overdraw(&changes, 0, &all.map(|(at_s, cost)| (at_s * S, cost)).collect::<Vec<_>>()).is_none()
        };
        (0..).take_while(is_accepted).last().expect("the earlier admissions are within the limit")
    }

    #[test]
    fn a_raise_adds_the_difference() {
        let plan = plan_with(&[Some("5/30d"), Some("100/30d")]);
        assert_eq!(most(&plan, &[(1, 3)], 11), 97);
    }

    #[test]
    fn a_lowering_keeps_what_was_spent_once_older_leases_have_expired() {
        let plan = plan_with(&[Some("50/30d"), Some("10/30d")]);
        assert_eq!(most(&plan, &[(1, 4)], 11), 46, "all of it may be in leases");
        assert_eq!(most(&plan, &[(1, 4)], 18), 6);
        assert_eq!(most(&plan, &[(1, 4), (11, 20)], 18), 0);
    }

    #[test]
    fn a_rollback_returns_no_more_than_the_lowering_took() {
        let plan = plan_with(&[Some("50/30d"), Some("10/30d"), Some("50/30d")]);
        assert_eq!(most(&plan, &[(1, 4)], 21), 46);
        assert_eq!(most(&plan, &[(1, 50)], 21), 40);
    }

    #[test]
    fn a_restored_quota_is_full_only_if_it_is_new() {
        let plan = plan_with(&[Some("50/30d"), None, Some("50/30d")]);
        assert_eq!(most(&plan, &[(1, 30)], 21), 20);
        assert_eq!(most(&plan_with(&[None, Some("50/30d")]), &[], 11), 50);
    }

    #[test]
    fn the_invariant_follows_requests_revisions_and_buckets() {
        let mut plan = Plan::draw(3, Some(3), 9_000, &[]);
        limit_second(&mut plan, "{rate: 1/s, burst: 2}");
        let check = |count: u64| {
            let mut exact = OverAdmission::new(&plan);
            for number in 0..count {
                let Event::RequestSent(request) = sent(number, Token::Good) else {
                    unreachable!("it was sent")
                };
                let request = crate::history::event::Request { tenant: "tenant-1".to_owned(), ..request };
                exact.observe(S, &Event::RequestSent(request)).expect("checked at the end");

                // The gateway's key for the bucket is irrelevant.
                let Event::Arrived { node, upstream, mut charges, .. } = paid(number, &ORDERS, S, false)
                else {
                    unreachable!("it was paid for")
                };
                charges[0].key = format!("bucket {number}");
                let reached = Event::Arrived { number, node, upstream, charges };
                exact.observe(S, &reached).expect("checked at the end");
            }
            (exact.end().is_ok(), exact.broken_at())
        };

        assert_eq!(check(2), (true, None));
        assert_eq!(check(3), (false, Some(S)), "when it happened, not when it was checked");
    }
}
