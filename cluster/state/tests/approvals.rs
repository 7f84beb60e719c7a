//! A real lender that approves tokens, with three nodes. The model check covers the bound; these tests cover
//! what requests get.

use std::assert_matches;

use config::quota::Limit;
use world::MonoNs;

use super::draws::rig::{EXPIRY, Rig};
use super::fixture::{MS, S, key_of, limit, through_snapshot};
use crate::approvals::{
    ApprovalId, ApprovalReply, ApprovalReport, ApprovalRequest, LeaderDistance, Shortage, TokensByKey,
};
use crate::clock::ClusterClock;
use crate::command::{Command, Outcome, Stamped};
use crate::draws::{DrawReport, ReportPace};
use crate::ids::{ClusterTime, Key, RaftId, Tokens};
use crate::leader::{Lender, Reply, Ticket, TicketReply};
use crate::lease::{Granted, ItemHints, LeaseError, LeaseRequest, LeaseRequestItem};

const TERM: u64 = 1;
/// It has no draws, and approvals of one token.
const FIVE_PER_MINUTE: Limit = Limit { tokens: 5, per_ns: 60 * S, burst: 5 };

struct Leader {
    rig: Rig,
    lender: Lender,
    clock: ClusterClock,
    last_id: u64,
    last_batch: u64,
    /// What the next reports say.
    distance: Option<LeaderDistance>,
    open: Vec<(ApprovalId, Key)>,
}

fn member(node: usize) -> RaftId {
    RaftId(node as u64 + 1)
}

impl Leader {
    /// A leader whose handover is complete.
    fn new(limit: Limit) -> Self {
        let mut clock = ClusterClock::restarted(ClusterTime(0), 0, MonoNs(0));
        clock.lead(TERM, 0);
        let mut leader = Self {
            rig: Rig::new(limit),
            lender: Lender::new(TERM),
            clock,
            last_id: 0,
            last_batch: 0,
            distance: Some(LeaderDistance::Near),
            open: Vec::new(),
        };
        // The first round begins the handover, and the second confirms it.
        leader.report_all();
        leader.report_all();
        leader
    }

    fn report_all(&mut self) {
        (0..3).for_each(|node| self.report(node, &[]));
    }

    /// Loses its memory, and begins a handover in the same term.
    fn restart(&mut self) {
        self.lender = Lender::new(TERM);
        self.report(0, &[]);
    }

    fn now(&self) -> MonoNs {
        MonoNs(self.rig.now)
    }

    fn close(&mut self) -> (Option<Stamped>, Vec<TicketReply>) {
        let now = self.now();
        let output = self.lender.close(&self.rig.cluster.state, &mut self.clock, || now);
        (output.entry, output.replies)
    }

    fn commit(&mut self, entry: Stamped) -> Vec<TicketReply> {
        let cluster = &mut self.rig.cluster;
        cluster.index += 1;
        let outcome = cluster.state.apply(cluster.index, TERM, &Command::Stamped(entry));
        let Outcome::Stamped(outcome) = outcome else { panic!("unexpected {outcome:?}") };
        self.lender.applied(&outcome, &cluster.state).replies
    }

    /// Commits a report that settles all approvals so far.
    fn report(&mut self, node: usize, draws: &[(Key, Tokens)]) {
        let approvals =
            ApprovalReport { last: ApprovalId(self.last_id), open: self.open.clone(), leader: self.distance };
        let report = DrawReport { approvals, ..self.rig.next_report(node, draws) };
        let now = self.now();
        let state = &self.rig.cluster.state;
        assert_eq!(
            self.lender.submit_draws(state, &self.clock, member(node), (report, ReportPace::Immediate), now),
            Ok(())
        );

        let entry = self.close().0.expect("the report is due");
        self.commit(entry);
    }

    fn request(&mut self, node: usize, costs: &[(&str, Tokens)]) -> ApprovalReply {
        self.last_id += 1;
        let costs = costs.iter().map(|(tenant, cost)| (key_of(tenant), *cost)).collect();
        let request = ApprovalRequest {
            session: self.rig.sessions[node],
            id: ApprovalId(self.last_id),
            costs,
            recently_rejected: Vec::new(),
        };
        let now = self.now();
        let reply = self.lender.approve(&self.rig.cluster.state, &self.clock, member(node), request, now);
        reply.expect("the session is the node's")
    }

    fn approves(&mut self, node: usize, tenant: &str) -> bool {
        matches!(self.request(node, &[(tenant, 1)]), ApprovalReply::Approved { .. })
    }

    /// Spends tokens of a tenant one by one, each with an approval and a report.
    fn spend(&mut self, tenant: &str, tokens: Tokens) {
        for _ in 0..tokens {
            assert!(self.approves(0, tenant));
            self.report(0, &[(key_of(tenant), 1)]);
        }
    }

    fn submit_lease(&mut self, node: usize, tenant: &str, tokens: Tokens) {
        self.last_batch += 1;
        let item = LeaseRequestItem {
            key: key_of(tenant),
            lid: None,
            held: 0,
            spent: 0,
            need: tokens,
            min: tokens,
            want: tokens,
            demand_per_ks: 0,
            hints: ItemHints::default(),
        };
        let request = LeaseRequest {
            session: self.rig.sessions[node],
            seq: self.last_batch,
            items: vec![item],
            shares: None,
        };
        assert_eq!(self.lender.submit_batch(member(node), Ticket(0), request, self.now()), None);
    }

    fn lease(&mut self, node: usize, tenant: &str, tokens: Tokens) -> Granted {
        self.submit_lease(node, tenant, tokens);
        let (entry, mut replies) = self.close();
        replies.extend(entry.into_iter().flat_map(|entry| self.commit(entry)));
        let [(_, Reply::Batch(Ok(response)))] = replies.as_slice() else { panic!("unexpected {replies:?}") };
        response.items[0].clone()
    }
}

#[test]
fn the_whole_burst_is_approved_and_then_the_time_of_the_next_token_is_returned() {
    let mut leader = Leader::new(FIVE_PER_MINUTE);
    leader.spend("a", 4);
    let last = TokensByKey::from([(key_of("a"), 0)]);
    assert_matches!(leader.request(1, &[("a", 1)]), ApprovalReply::Approved { left, .. } if left == last);

    leader.rig.now += 2 * S;

    let shortage = Shortage { available: 0, retry_after_ns: 10 * S, is_recently_rejected: false };
    assert_matches!(leader.request(2, &[("a", 1)]), ApprovalReply::Rejected { shortages, .. } if shortages[&key_of("a")] == shortage);
}

#[test]
fn a_report_or_a_cancellation_frees_the_cap() {
    let mut leader = Leader::new(FIVE_PER_MINUTE);
    assert!(leader.approves(1, "a"));
    assert_eq!(leader.request(2, &[("a", 1)]), ApprovalReply::NeedsLease);

    leader.report(1, &[(key_of("a"), 1)]);
    assert!(leader.approves(2, "a"));

    // Another member cannot cancel it.
    let session = leader.rig.sessions[2];
    let id = ApprovalId(leader.last_id);
    leader.lender.cancel_approval(&leader.rig.cluster.state, member(1), session, id);
    assert!(!leader.approves(0, "a"));
    leader.lender.cancel_approval(&leader.rig.cluster.state, member(2), session, id);
    assert!(leader.approves(0, "a"));
}

#[test]
fn a_request_gets_all_its_keys_or_none() {
    let mut leader = Leader::new(FIVE_PER_MINUTE);
    leader.spend("empty", 5);
    assert!(leader.approves(0, "capped"));

    assert_matches!(leader.request(1, &[("a", 1), ("empty", 1)]), ApprovalReply::Rejected { shortages, .. } if shortages.len() == 1);
    assert_eq!(leader.request(1, &[("a", 1), ("capped", 1)]), ApprovalReply::NeedsLease);
    assert_matches!(leader.request(1, &[("a", 1), ("b", 1)]), ApprovalReply::Approved { .. });
    assert!(!leader.approves(1, "b"));
}

#[test]
fn a_lease_gets_all_tokens_but_the_approved_ones() {
    let mut leader = Leader::new(FIVE_PER_MINUTE);
    assert!(leader.approves(1, "a"));

    assert_eq!([5, 4].map(|tokens| leader.lease(2, "a", tokens).grant), [0, 4]);
    assert_eq!(leader.lease(2, "b", 5).grant, 5);
}

#[test]
fn nothing_is_approved_beside_a_grant_in_flight_or_after_a_lost_entry() {
    let mut leader = Leader::new(FIVE_PER_MINUTE);
    leader.submit_lease(2, "a", 5);
    assert!(leader.close().0.is_some());
    assert_eq!(["a", "b"].map(|tenant| leader.approves(1, tenant)), [false, true]);

    // The entry may still be committed.
    assert_eq!(leader.lender.failed().len(), 1);
    assert!(!leader.approves(1, "a"));
}

#[test]
fn approvals_that_drain_a_key_constrain_it_without_hurrying_the_nodes() {
    // given draws of 1 token on three nodes, and approvals of 3
    let mut leader = Leader::new(limit(10, 10));

    leader.spend("a", 5);

    let ledger = leader.rig.cluster.state.ledger();
    assert_eq!((ledger.draw_version().constraint, ledger.awaited_constraint()), (1, 0));
    through_snapshot(&leader.rig.cluster.state);

    // A request that needs the set-aside does hurry them.
    assert!(leader.lease(1, "a", 5).hold);
    assert_eq!(leader.rig.cluster.state.ledger().awaited_constraint(), 1);
    leader.report_all();
    leader.spend("a", 5);

    // The next approval after the refill lets nodes draw again.
    leader.rig.now += 3 * S;
    leader.report_all();
    assert_eq!(leader.rig.draw_limit(key_of("a")), 0);
    leader.spend("a", 1);
    assert_eq!(leader.rig.draw_limit(key_of("a")), 1);
}

#[test]
fn a_restarted_leader_approves_once_every_node_has_reported() {
    let mut leader = Leader::new(FIVE_PER_MINUTE);
    leader.restart();

    for node in 0..3 {
        assert!(!leader.approves(0, "a"));
        leader.report(node, &[]);
    }

    // The handover has cost nothing.
    leader.spend("a", 5);
}

#[test]
fn the_last_token_is_awaited_for_a_moment_of_a_handover_and_then_presumed_spent() {
    let mut leader = Leader::new(FIVE_PER_MINUTE);
    leader.restart();
    leader.report(0, &[]);
    let early = leader.lease(0, "a", 5);
    assert_eq!((early.grant, early.hold, early.is_undecided), (0, true, true));

    leader.rig.now += 250 * MS;

    let late = leader.lease(0, "a", 5);
    assert_eq!((late.grant, late.hold, late.is_undecided), (0, false, false));
    assert_eq!(leader.lease(0, "a", 4).grant, 4);
}

#[test]
fn slow_commits_prolong_the_wait_for_a_handover() {
    let mut leader = Leader::new(FIVE_PER_MINUTE);
    leader.restart();
    leader.rig.now += 150 * MS;
    leader.report(0, &[]);

    leader.rig.now += 450 * MS;

    assert!(leader.lease(0, "a", 5).hold);
}

#[test]
fn a_distant_node_ends_the_approvals_until_all_nodes_are_near() {
    let mut leader = Leader::new(limit(10, 10));
    leader.spend("a", 3);
    leader.report(0, &[(key_of("a"), 2)]);
    assert_eq!(leader.rig.draw_limit(key_of("a")), 0);

    leader.distance = Some(LeaderDistance::Distant);
    leader.report(2, &[]);
    leader.report_all();
    assert!(!leader.approves(0, "b"));
    assert_eq!(leader.rig.draw_limit(key_of("a")), 1, "draws no longer leave the cap");
    through_snapshot(&leader.rig.cluster.state);

    leader.distance = Some(LeaderDistance::Near);
    leader.report_all();
    leader.report_all();
    assert!(leader.approves(0, "b"));
}

#[test]
fn a_report_can_settle_one_key_of_an_approval() {
    let mut leader = Leader::new(FIVE_PER_MINUTE);
    assert_matches!(leader.request(1, &[("a", 1), ("b", 1)]), ApprovalReply::Approved { .. });

    leader.open = vec![(ApprovalId(leader.last_id), key_of("b"))];
    leader.report(1, &[(key_of("a"), 1)]);

    assert_eq!(["a", "b"].map(|tenant| leader.approves(2, tenant)), [true, false]);
}

#[test]
fn a_crash_costs_every_key_the_cap_or_a_larger_draw() {
    for (limit, lost) in [(FIVE_PER_MINUTE, 1), (limit(10, 10), 3), (limit(1, 60), 5), (limit(100, 100), 8)] {
        let mut leader = Leader::new(limit);
        leader.rig.run_until(EXPIRY, &[0, 1]);

        assert_eq!(leader.rig.level(key_of("a")), limit.burst.cast_signed() - lost, "{limit:?}");
        assert!(!leader.approves(2, "a"), "the node has no permit");
    }
}

#[test]
fn a_member_cannot_request_approvals_for_another() {
    let mut leader = Leader::new(FIVE_PER_MINUTE);
    let costs = TokensByKey::from([(key_of("a"), 1)]);
    let request = ApprovalRequest {
        session: leader.rig.sessions[0],
        id: ApprovalId(1),
        costs,
        recently_rejected: Vec::new(),
    };

    let reply =
        leader.lender.approve(&leader.rig.cluster.state, &leader.clock, member(1), request, MonoNs(0));

    assert_eq!(reply, Err(LeaseError::UnknownSession));
}
