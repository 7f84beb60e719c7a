//! A node's memory and log are bounded by the requests that it receives, and are released when they complete.
//!
//! * Buckets: at most those that any request so far is charged to.
//! * Sessions: one per start of a node or of its quota manager, plus one per minute, since the ledger forgets a
//!   session after a minute of silence.
//! * After recovery, waiting requests: at most those recently sent to the node, since no wait exceeds 2.5 s.
//!   On a route with a queue, a request counts until it reaches an upstream or its client has given up.
//! * After recovery, cells: at most the recently charged buckets. An unused cell lingers for 5 s, or until
//!   its local share has refilled. With a rate share, it stays for up to 30 s.
//! * After recovery, log entries: those between two snapshots, those retained behind one, and those that
//!   arrive while one is written.
//!
//! Nodes report these numbers in their status. The `limits` of the node files are far higher, so they mask
//! nothing. Unread bytes are not checked: like a kernel, the simulated network buffers at most one window.
//! Source: `docs/internals/ledger.md`, forgetting idle state.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use config::quota::{Limit, OnQuorumLoss};
use config::route::Access;
use state::rate_shares::share_limit;

use super::request_completion::routes_with_queues;
use super::{Invariant, Verdict};
use crate::faults::panic_points::QUOTAS;
use crate::history::event::{Event, Holdings, Request};
use crate::history::recorder::Counts;
use crate::history::request::RequestNumber;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;
use crate::revision::Revision;
use crate::revision::bucket::{Bucket, Requester, charged_keys};

/// The longest wait for tokens on the slowest clock of a plan, plus the delay to the operator.
const WAITS_NS: TrueNs = 4_000 * MS_NS;
/// The time that an unused cell lingers on the slowest clock, and its last report.
const LINGERS_NS: TrueNs = 8_500 * MS_NS;
/// The longest time that a node keeps an unused rate share.
const SHARE_IDLE_NS: TrueNs = 30_000 * MS_NS;
/// A node notices the last use of a rate share up to 3 s late, and likewise that the share is idle.
const SHARE_REVIEWS_NS: TrueNs = 6_000 * MS_NS;
/// The longest scripted response, during which a reservation keeps its cell.
const RESPONSE_NS: TrueNs = 15_000 * MS_NS;
/// The ledger forgets a session after this silence, and its gateway registers again.
const SESSION_NS: TrueNs = 60_000 * MS_NS;
/// Log entries that come while a slow disk writes a snapshot.
const WHILE_WRITING: u64 = 600;

pub struct ResourceBounds {
    gateway: Vec<Revision>,
    snapshot_after: u64,
    starts: u64,
    /// The time of each bucket's first request.
    buckets: BTreeMap<Bucket, TrueNs>,
    /// The send times of recent requests to each node.
    sent: BTreeMap<HostNumber, VecDeque<TrueNs>>,
    /// Until when a node may have a cell for a bucket.
    cells: BTreeMap<HostNumber, BTreeMap<Bucket, TrueNs>>,
    routes_with_queues: BTreeSet<String>,
    /// The node and the buckets of each request that may be in a queue.
    queued: BTreeMap<RequestNumber, (HostNumber, Vec<Bucket>)>,
    recovered_at: Option<TrueNs>,
    polls: u64,
}

impl ResourceBounds {
    pub fn new(plan: &Plan) -> Self {
        Self {
            gateway: plan.setup.gateway.clone(),
            snapshot_after: plan.setup.snapshot_after,
            starts: 0,
            buckets: BTreeMap::new(),
            sent: BTreeMap::new(),
            cells: BTreeMap::new(),
            routes_with_queues: routes_with_queues(&plan.setup.gateway),
            queued: BTreeMap::new(),
            recovered_at: None,
            polls: 0,
        }
    }

    /// The buckets that may have to pay for a request, under any revision.
    fn requested(&self, request: &Request) -> Vec<Bucket> {
        let who = Requester::of(request, &self.gateway);
        let of_revision = |revision| {
            let route = Revision::takes(revision, &request.route)?;
            let known = route.access != Access::Public && request.token.is_genuine();
            let charges = charged_keys(revision, route, &who).into_iter();
            let charges = charges.filter(|(_, quota, _)| quota.limit.rate().is_some());
            // Without a valid token, only quotas that are charged before authentication can pay.
            Some(charges.filter(move |(_, quota, _)| known || quota.is_pre_auth()).map(|(bucket, ..)| bucket))
        };
        let mut all: Vec<Bucket> = self.gateway.iter().filter_map(of_revision).flatten().collect();
        all.sort_unstable();
        all.dedup();
        all
    }

    /// How long a bucket's cell may outlive its last request.
    fn lingers_ns(&self, bucket: &Bucket) -> TrueNs {
        let has_share = |revision: &&Revision| {
            let quota = revision.quota(&bucket.quota);
            quota.is_some_and(|quota| quota.on_quorum_loss == OnQuorumLoss::LocalShare)
        };
        let limits: Vec<Limit> =
            self.gateway.iter().filter(has_share).filter_map(|revision| bucket.limit(revision)).collect();
        let burst = limits.iter().map(|limit| limit.burst).max().unwrap_or(0);
        let token_ns =
            limits.iter().map(|limit| limit.per_ns.div_ceil(limit.tokens.max(1))).max().unwrap_or(0);
        let is_settled_later =
            self.gateway.iter().any(|it| bucket.limit(it).is_some() && !it.is_plain(&bucket.quota));
        LINGERS_NS + u64::from(is_settled_later) * RESPONSE_NS + burst.saturating_mul(token_ns)
    }

    /// How much longer a rate share may keep the cell of a bucket that has been in use for `in_use_ns`, on
    /// the slowest clock.
    fn rate_share_lingers_ns(&self, bucket: &Bucket, in_use_ns: TrueNs) -> TrueNs {
        let mut limits = self.gateway.iter().filter_map(|revision| bucket.limit(revision));
        let may_have_share = in_use_ns > 0 && limits.any(|limit| share_limit(&limit, 1).is_some());
        if may_have_share { SHARE_IDLE_NS * 3 / 2 + SHARE_REVIEWS_NS } else { 0 }
    }

    /// Records that a request may use these buckets from `at` on.
    fn charge(&mut self, at: TrueNs, node: HostNumber, requested: &[Bucket]) {
        self.sent.entry(node).or_default().push_back(at);
        for bucket in requested {
            let first_at = *self.buckets.entry(bucket.clone()).or_insert(at);
            let share_ns = self.rate_share_lingers_ns(bucket, at.saturating_sub(first_at));
            let until = at.saturating_add(self.lingers_ns(bucket)).saturating_add(share_ns);
            self.cells.entry(node).or_default().insert(bucket.clone(), until);
        }
    }

    fn check(&mut self, at: TrueNs, held: &Holdings) -> Verdict {
        let starts = self.starts + (self.starts + 1) * (at / SESSION_NS);
        below("buckets", held, held.buckets, self.buckets.len() as u64)?;
        below("sessions", held, held.sessions, starts)?;
        let Some(recovered) = self.recovered_at else { return Ok(()) };
        let sent = self.sent.entry(held.host).or_default();
        while sent.front().is_some_and(|then| then + WAITS_NS < at) {
            sent.pop_front();
        }
        if at > recovered + WAITS_NS {
            let queued = self.queued.values().filter(|(node, _)| *node == held.host).count();
            below("waiting requests", held, held.waiting, (sent.len() + queued) as u64)?;
            let kept = self.snapshot_after + self.snapshot_after / 4;
            below("entries in the log", held, held.log_entries, kept + WHILE_WRITING)?;
        }
        if at > recovered + LINGERS_NS {
            self.polls += 1;
            let cells = self.cells.entry(held.host).or_default();
            cells.retain(|_, until| *until >= at);
            below("cells", held, held.cells, cells.len() as u64)?;
        }
        Ok(())
    }
}

fn below(what: &str, held: &Holdings, found: u64, expected: u64) -> Verdict {
    if found <= expected {
        return Ok(());
    }
    Err(format!("node {} holds {found} {what}, expected at most {expected}: {held:?}", held.host))
}

impl Invariant for ResourceBounds {
    fn name(&self) -> &'static str {
        "bounded"
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        match event {
            Event::ProcessStarted { .. } => self.starts += 1,
            Event::Panicked { point: QUOTAS, .. } => self.starts += 1,
            Event::RequestSent(request) => {
                let requested = self.requested(request);
                self.charge(at, request.node, &requested);
                if self.routes_with_queues.contains(&request.route.route) {
                    self.queued.insert(request.number, (request.node, requested));
                }
            }
            Event::Arrived { number, .. } | Event::RequestEnded { number, .. } => {
                if let Some((node, requested)) = self.queued.remove(number) {
                    self.charge(at, node, &requested);
                }
            }
            Event::Converged { .. } => {
                self.recovered_at.get_or_insert(at);
            }
            Event::Holdings(held) => return self.check(at, held),
            _ => {}
        }
        Ok(())
    }

    fn counts(&self) -> Counts {
        Counts::from([("status polls after recovery".to_owned(), self.polls)])
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{open_quota, sent, sent_openly};
    use super::*;
    use crate::history::request::Token;

    const S: TrueNs = 1_000 * MS_NS;

    /// A running node in a recovered cluster receives one request at 30 s, and is polled a second later.
    fn check(change: impl FnOnce(&mut Holdings)) -> Verdict {
        let mut plan = Plan::draw(1, Some(3), 9_000, &[]);
        plan.setup.snapshot_after = 100;
        let mut bounded = ResourceBounds::new(&plan);
        bounded.observe(0, &Event::ProcessStarted { host: 1, process: 1 })?;
        bounded.observe(S, &Event::Converged { revision: 1, applied: 1 })?;
        bounded.observe(30 * S, &sent(1, Token::Good))?;
        let mut held = Holdings { host: 1, ..Holdings::default() };
        change(&mut held);
        bounded.observe(31 * S, &Event::Holdings(held))
    }

    #[test]
    fn usage_beyond_the_bounds_is_detected() {
        let fits = |held: &mut Holdings| {
            *held = Holdings {
                host: 1,
                cells: 2,
                waiting: 1,
                buckets: 2,
                sessions: 1,
                log_entries: 125,
                ..*held
            };
        };
        assert_eq!(check(fits), Ok(()));
        assert!(check(|held| held.cells = 3).is_err());
        assert!(check(|held| held.waiting = 2).is_err());
        assert!(check(|held| held.buckets = 3).is_err());
        assert!(check(|held| held.sessions = 2).is_err());
        assert!(check(|held| held.log_entries = 126 + WHILE_WRITING).is_err());
    }

    #[test]
    fn a_local_share_keeps_its_cell_until_it_is_full_and_no_other_does() {
        // given a bucket of 4 tokens that refills one every 5 s, and a request at 30 s
        let held_at = |on_quorum_loss: &str, at: TrueNs| {
            let mut plan = Plan::draw(1, Some(3), 9_000, &[]);
            open_quota(
                &mut plan,
                &format!("limit: {{rate: 12/min, burst: 4}}, on_quorum_loss: {on_quorum_loss}"),
            );
            let mut bounded = ResourceBounds::new(&plan);
            bounded.observe(0, &Event::ProcessStarted { host: 1, process: 1 })?;
            bounded.observe(S, &Event::Converged { revision: 1, applied: 1 })?;
            bounded.observe(30 * S, &sent_openly(1))?;
            bounded.observe(at, &Event::Holdings(Holdings { host: 1, cells: 1, ..Holdings::default() }))
        };
        // then its cell may stay for 20 s more, if it has a local share
        assert_eq!(held_at("deny", 38 * S), Ok(()));
        assert!(held_at("deny", 39 * S).is_err());
        assert_eq!(held_at("local-share", 58 * S), Ok(()));
        assert!(held_at("local-share", 59 * S).is_err());
    }

    #[test]
    fn faults_excuse_waiting_requests_but_not_leaked_buckets() {
        let plan = Plan::draw(1, Some(3), 9_000, &["pause"]);
        let mut bounded = ResourceBounds::new(&plan);
        let held =
            |waiting, buckets| Event::Holdings(Holdings { host: 1, waiting, buckets, ..Holdings::default() });
        assert_eq!(bounded.observe(S, &held(7, 0)), Ok(()));
        assert!(bounded.observe(S, &held(0, 1)).is_err());
    }
}
