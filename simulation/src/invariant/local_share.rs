//! During quorum loss, a node admits only its local share: for a quota with `on_quorum_loss: local-share`, at
//! most ⌊B/N⌋ + r/N·(1 + ε)·t in any interval of true length t, with a burst of one token if B < N.
//!
//! The interval covers the requests that were both sent and admitted in it. The share is empty at the first
//! start and after a crash. With `quorum_loss`, it may be full once the node has reached a majority.
//!
//! With `rate_limits: whole`, N is 1, and the bucket may be full in each process whose predecessor could not
//! save it.
//!
//! Otherwise N is the fewest members that the cluster can have had. A partitioned node does not learn of
//! new revisions, so the largest limit so far applies. [`charging`](super::charging) checks that only such
//! nodes use a share.

use std::collections::{BTreeMap, BTreeSet};

use config::quota::Limit;

use super::active_revisions::ActiveRevisions;
use super::clock_drift::slack;
use super::payments::{Payment, Payments};
use super::reference_bucket::{NOTHING, larger};
use super::{Invariant, Verdict};
use crate::history::event::Event;
use crate::history::recorder::Counts;
use crate::history::request::RequestNumber;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;
use crate::revision::Revision;
use crate::revision::bucket::Bucket;

/// The admission time and the cost, by the time of sending and the request.
type Admissions = BTreeMap<(TrueNs, RequestNumber), (TrueNs, u64)>;

pub struct LocalShare {
    gateway: Vec<Revision>,
    /// N.
    share_count: u64,
    is_whole: bool,
    has_disk_faults: bool,
    fast_ppm: u32,
    payments: Payments,
    revisions: ActiveRevisions,
    /// When each node's shares were last created, and whether they were full.
    began: BTreeMap<HostNumber, (TrueNs, bool)>,
    /// The nodes that reach no majority.
    alone: BTreeSet<HostNumber>,
    /// The nodes whose process has served a request, and so has taken over the shares of the previous one.
    serving: BTreeSet<HostNumber>,
    /// By node, the time in `began`, and bucket.
    admissions: BTreeMap<(HostNumber, TrueNs, Bucket), Admissions>,
}

impl LocalShare {
    pub fn new(plan: &Plan) -> Self {
        let is_whole = plan.setup.has_whole_limits();
        Self {
            gateway: plan.setup.gateway.clone(),
            share_count: if is_whole { 1 } else { plan.members_min() },
            is_whole,
            has_disk_faults: plan.has_disk_faults(),
            fast_ppm: slack(plan).fast_ppm,
            payments: Payments::new(plan),
            revisions: ActiveRevisions::new(0),
            began: BTreeMap::new(),
            alone: BTreeSet::new(),
            serving: BTreeSet::new(),
            admissions: BTreeMap::new(),
        }
    }

    fn fill_unless_alone(&mut self, node: HostNumber, at: TrueNs) {
        let has_setting = self.gateway.iter().any(|revision| !revision.document.serve_for().is_zero());
        if has_setting && !self.alone.contains(&node) {
            self.began.insert(node, (at, true));
        }
    }

    /// The largest share of a bucket until `at`.
    fn share(&self, bucket: &Bucket, at: TrueNs) -> Limit {
        let limits = self.revisions.ordered(at).filter_map(|number| bucket.limit(&self.gateway[number]));
        let shares = limits.map(|limit| Limit {
            per_ns: limit.per_ns.saturating_mul(self.share_count),
            burst: (limit.burst / self.share_count).max(1),
            ..limit
        });
        shares.reduce(larger).unwrap_or(NOTHING)
    }

    /// Checks the intervals that end with this payment.
    fn check(&mut self, node: HostNumber, number: RequestNumber, payment: Payment) -> Verdict {
        let Payment { bucket, cost, sent, at, .. } = payment;
        let (began, was_full) = self.began.get(&node).copied().unwrap_or_default();
        // The request was still on its way from a process that has crashed.
        if at < began {
            return Ok(());
        }

        let share = self.share(&bucket, at);
        let speed_ppm = 1_000_000 + u128::from(self.fast_ppm);
        let refill = |from: TrueNs| {
            let elapsed_ns = u128::from((at + MS_NS).saturating_sub(from)) * speed_ppm / 1_000_000;
            elapsed_ns * u128::from(share.tokens) / u128::from(share.per_ns)
        };

        let admissions = self.admissions.entry((node, began, bucket.clone())).or_default();
        admissions.insert((sent, number), (at, cost));
        let mut total = 0;
        for ((from, _), (_, cost)) in admissions.iter().rev().filter(|(_, (admitted, _))| *admitted <= at) {
            total += u128::from(*cost);
            let if_full = u128::from(share.burst) + refill(*from);
            let bound = if was_full { if_full } else { if_full.min(refill(began)) };
            if total > bound {
                return Err(format!(
                    "the local share of node {node} in {bucket} has paid {total} since {:.3} s, expected at \
                     most {bound}",
                    *from as f64 / 1e9
                ));
            }
        }
        Ok(())
    }
}

impl Invariant for LocalShare {
    fn name(&self) -> &'static str {
        "shares"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        self.revisions.observe(at, event);
        let payments = self.payments.observe(at, event).unwrap_or_default();

        match event {
            Event::ProcessStarted { host, .. } => {
                self.began.entry(*host).or_insert((at, self.is_whole));
                self.serving.remove(host);
                self.fill_unless_alone(*host, at);
            }
            Event::Majority { host, reached: false } => {
                self.alone.insert(*host);
            }
            Event::Majority { host, reached: true } => {
                self.alone.remove(host);
                self.fill_unless_alone(*host, at);
            }
            Event::ProcessKilled { host } if self.is_whole || self.serving.contains(host) => {
                // It may have admitted a request in the millisecond of its crash.
                self.began.insert(*host, (at + MS_NS, self.is_whole));
            }
            Event::ProcessEnded { host, why, .. }
                if self.is_whole && (self.has_disk_faults || why != Event::GRACEFUL_EXIT) =>
            {
                self.began.insert(*host, (at + MS_NS, true));
            }
            Event::Arrived { number, node, .. } => {
                self.serving.insert(*node);
                for payment in payments.into_iter().filter(|payment| payment.shared) {
                    self.check(*node, *number, payment)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        let admitted = self.admissions.values().map(|admissions| admissions.len() as u64).sum();
        let what =
            if self.is_whole { "admissions from whole limits" } else { "admissions from local shares" };
        Counts::from([(what.to_owned(), admitted)])
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{open_quota, paid, sent_openly, whole_plan};
    use super::*;

    const S: TrueNs = 1_000 * MS_NS;

    /// A node of three that starts at the first second admits at these instants from its local share of 3/s,
    /// 6 at once.
    fn check(instants: &[TrueNs]) -> Verdict {
        check_raised(None, instants)
    }

    /// The same, if a revision raises the limit to 6/s at some time.
    fn check_raised(raised: Option<TrueNs>, instants: &[TrueNs]) -> Verdict {
        let mut plan = Plan::draw(3, Some(3), 30_000, &[]);
        plan.setup.gateway.truncate(1);
        open_quota(&mut plan, "limit: {rate: 6/s, burst: 6}, on_quorum_loss: local-share");
        let higher = plan.setup.gateway.clone();
        open_quota(&mut plan, "limit: {rate: 3/s, burst: 6}, on_quorum_loss: local-share");
        plan.setup.gateway.extend(higher);
        let mut shares = LocalShare::new(&plan);
        shares.observe(S, &Event::ProcessStarted { host: 1, process: 1 })?;
        if let Some(raised) = raised {
            shares.observe(raised, &Event::RevisionSent { revision: 1 })?;
        }
        for (number, at) in (1..).zip(instants) {
            shares.observe(*at, &sent_openly(number))?;
            shares.observe(*at, &paid(number, &["per-address"], *at, true))?;
        }
        shares.end()
    }

    #[test]
    fn a_share_begins_empty_with_its_process_and_holds_its_part_of_a_burst() {
        assert_eq!(check(&[2 * S + 2 * MS_NS]), Ok(()), "one has come in a second");
        assert!(check(&[S + S / 2]).is_err(), "and none in half of one");
        assert_eq!(check(&[9 * S, 9 * S]), Ok(()), "two are all that it holds");
        assert!(check(&[9 * S, 9 * S, 9 * S]).is_err());
        assert!(check(&[9 * S, 9 * S, 9 * S + S / 2]).is_err(), "nothing fills it but time");
    }

    #[test]
    fn a_whole_limit_pays_one_burst_and_another_only_after_a_crash() {
        let admitted_around = |exit: Event| {
            let mut shares = LocalShare::new(&whole_plan("limit: {rate: 6/h, burst: 6}"));
            shares.observe(0, &Event::ProcessStarted { host: 1, process: 1 }).expect("no payment");
            let is_valid = |&number: &u64| {
                let at = number * S;
                if number == 7 {
                    shares.observe(at - S / 2, &exit).expect("no payment");
                }
                shares.observe(at, &sent_openly(number)).expect("no payment");
                shares.observe(at, &paid(number, &["per-address"], at, true)).is_ok()
            };
            (1..20).take_while(is_valid).count()
        };

        let why = Event::GRACEFUL_EXIT.to_owned();
        assert_eq!(admitted_around(Event::ProcessEnded { host: 1, why, bug: false }), 6);
        assert_eq!(admitted_around(Event::ProcessKilled { host: 1 }), 12);
    }

    #[test]
    fn a_higher_rate_counts_since_the_last_payment() {
        let two_at = |at| [9 * S, 9 * S, at];
        assert_eq!(check_raised(Some(9 * S + S / 2), &two_at(9 * S + S * 6 / 10)), Ok(()));
        assert!(check_raised(Some(9 * S + S / 2), &two_at(9 * S + S * 4 / 10)).is_err());
        assert!(
            check_raised(Some(9 * S + S * 9 / 10), &two_at(9 * S + S * 6 / 10)).is_err(),
            "and not before"
        );
    }
}
