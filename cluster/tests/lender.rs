//! The responses of a [`Lender`] to single requests, over the real replicated state. The gateway's
//! closed-loop tests cover many concurrent gateways.

use std::assert_matches;

use config::gateway::GatewayConfiguration;
use config::ids::{NodeName, QuotaName};
use config::quota::{Limit, Quota};
use state::State;
use state::clock::ClusterClock;
use state::command::{Command, ConfigChange, Member, Outcome, Register, Stamped, StampedOutcome};
use state::ids::{ClusterTime, Key, LeaseId, RaftId, SessionId};
use state::key::limit_id;
use state::leader::{ChangeError, Lender, LenderOutput, NextClose, Reply, Ticket, TicketReply};
use state::lease::{LeaseError, LeaseRequest, LeaseRequestItem, LeaseResponse, Push};
use world::MonoNs;

const MS: u64 = 1_000_000;
const TERM: u64 = 4;

/// A leader with a limit of 10 per second and a burst of 10, and one session each on nodes 1 and 2.
struct Leader {
    ledger: Ledger,
    clock: ClusterClock,
    lender: Lender,
    index: u64,
    now: u64,
}

impl Leader {
    fn new() -> Self {
        let limit = Limit { tokens: 10, per_ns: 1_000 * MS, burst: 10 };
        let mut clock = ClusterClock::restarted(ClusterTime(0), 0, MonoNs(0));
        clock.lead(TERM, 1);
        clock.applied(1, TERM, None, MonoNs(0));
        let mut leader =
            Self { ledger: Ledger::new(limit), clock, lender: Lender::new(TERM), index: 1, now: MS };
        for node in [1, 2] {
            let register = Register { node: RaftId(node), nonce: 0 };
            assert_eq!(leader.lender.register(Ticket(100 + node), register), None);
        }
        let answers = leader.round().replies;
        let session = |id| Reply::Session(Ok(SessionId(id)));
        assert_eq!(answers, [(Ticket(101), session(1)), (Ticket(102), session(2))]);
        leader
    }

    fn ask(&mut self, ticket: u64, node: u64, seq: u64, items: Vec<LeaseRequestItem>) -> Option<TicketReply> {
        let ask = LeaseRequest { session: SessionId(node), seq, items, shares: None };
        self.lender.submit_batch(RaftId(node), Ticket(ticket), ask, MonoNs(self.now))
    }

    fn close(&mut self) -> LenderOutput {
        let now = self.now;
        self.lender.close(&self.ledger.state, &mut self.clock, || MonoNs(now))
    }

    /// Closes, commits and applies an entry, and returns its responses and pushes.
    fn round(&mut self) -> LenderOutput {
        let mut closed = self.close();
        if let Some(entry) = closed.entry.take() {
            self.index += 1;
            let outcome = self.ledger.apply(&entry);
            self.clock.applied(self.index, TERM, Some(entry.stamp), MonoNs(self.now));
            let landed = self.lender.applied(&outcome, &self.ledger.state);
            closed.replies.extend(landed.replies);
            closed.pushes.extend(landed.pushes);
        }
        closed
    }
}

/// The replicated state of a bootstrapped cluster with one quota.
struct Ledger {
    state: State,
    index: u64,
}

impl Ledger {
    fn new(limit: Limit) -> Self {
        let mut ledger = Self { state: State::default(), index: 0 };
        let name = NodeName::parse("founder").expect("a valid name");
        let founder = Member { name, address: "founder:1".to_owned() };
        ledger.command(
            1,
            &Command::Bootstrap { cluster_id: 1, secret: state::secret::SecretKey::new([1; 16]), founder },
        );
        ledger.command(1, &Command::SetProtocol(state::PROTOCOL_MAX));
        let change = document(limit);
        let entry = Stamped {
            term: 1,
            stamp: ClusterTime(0),
            document: Some(change),
            tenants: None,
            accounts: None,
            registers: vec![],
            batches: vec![],
            draws: Default::default(),
            approvals: Default::default(),
        };
        let outcome = ledger.apply(&entry);
        assert_matches!(outcome.document, Some(Ok(_)), "the document is accepted: {outcome:?}");
        ledger
    }

    fn apply(&mut self, entry: &Stamped) -> StampedOutcome {
        match self.command(entry.term, &Command::Stamped(entry.clone())) {
            Outcome::Stamped(outcome) => outcome,
            other => panic!("a stamped entry has a stamped outcome, found {other:?}"),
        }
    }

    fn command(&mut self, term: u64, command: &Command) -> Outcome {
        self.index += 1;
        self.state.apply(self.index, term, command)
    }
}

/// A configuration with one quota of this limit.
fn document(limit: Limit) -> ConfigChange {
    let document = GatewayConfiguration { quotas: vec![quota(limit)], ..GatewayConfiguration::default() };
    let json = serde_json::to_string(&document).expect("a document can be written");
    ConfigChange {
        json: json.into(),
        expected: None,
        request_id: u128::from(limit.burst) << 64 | u128::from(limit.tokens),
        note: None,
    }
}

/// A bucket of the quota.
fn key(value: u64) -> Key {
    let any = Limit { tokens: 1, per_ns: 1, burst: 1 };
    Key { limit: limit_id(&quota(any)), tenant: 0, value }
}

fn quota(limit: Limit) -> Quota {
    let name = QuotaName::parse("only").expect("a valid name");
    Quota::new(name, Vec::new(), limit)
}

/// A gateway that holds nothing and has `need` waiters of cost 1.
fn waiting(value: u64, need: u64) -> LeaseRequestItem {
    let min = need.min(1);
    let demand_per_ks = 10_000;
    LeaseRequestItem {
        key: key(value),
        lid: None,
        held: 0,
        spent: 0,
        need,
        min,
        want: need,
        demand_per_ks,
        hints: Default::default(),
    }
}

fn batch(answer: &TicketReply) -> &LeaseResponse {
    match &answer.1 {
        Reply::Batch(Ok(reply)) => reply,
        other => panic!("a reply to a batch was wanted, found {other:?}"),
    }
}

fn refused(ticket: u64, error: LeaseError) -> TicketReply {
    (Ticket(ticket), Reply::Batch(Err(error)))
}

#[test]
fn a_grant_waits_for_the_commit_and_a_denial_does_not() {
    // given a gateway that wants all of the bucket
    let mut leader = Leader::new();
    assert_eq!(leader.ask(1, 1, 1, vec![waiting(7, 10)]), None);
    // when the batch is closed, there is no response until the entry is applied
    let closed = leader.close();
    let entry = closed.entry.expect("a grant is logged");
    assert_eq!(closed.replies, []);
    let outcome = leader.ledger.apply(&entry);
    let answers = leader.lender.applied(&outcome, &leader.ledger.state).replies;
    assert_eq!((answers[0].0, batch(&answers[0]).items[0].grant), (Ticket(1), 10));
    // and another gateway is then denied at once
    assert_eq!(leader.ask(2, 2, 1, vec![waiting(7, 1)]), None);
    let closed = leader.close();
    let message = &batch(&closed.replies[0]).items[0];
    assert_eq!(closed.entry, None);
    assert!(message.grant == 0 && message.retry_after_ns > 0 && message.keep);
    assert!(!leader.lender.in_flight());
}

#[test]
fn a_batch_has_one_reply_even_if_only_one_of_its_items_needs_the_log() {
    // given a gateway that took all of key 7
    let mut leader = Leader::new();
    assert_eq!(leader.ask(1, 1, 1, vec![waiting(7, 10)]), None);
    leader.round();
    // when the other requests keys 7 and 8
    assert_eq!(leader.ask(2, 2, 1, vec![waiting(7, 1), waiting(8, 2)]), None);
    let closed = leader.round();
    // then there is one response, with the denial and the grant in request order
    let [answer] = &closed.replies[..] else { panic!("one answer") };
    let grants: Vec<(Key, u64)> = batch(answer).items.iter().map(|i| (i.key, i.grant)).collect();
    assert_eq!(grants, [(key(7), 0), (key(8), 2)]);
}

#[test]
fn a_newer_batch_voids_the_one_that_waits_and_a_delayed_one_is_void() {
    let mut leader = Leader::new();
    assert_eq!(leader.ask(1, 1, 2, vec![waiting(7, 1)]), None);
    assert_eq!(leader.ask(2, 1, 3, vec![waiting(7, 1)]), Some(refused(1, LeaseError::Overloaded)));
    assert_eq!(leader.ask(3, 1, 1, vec![waiting(7, 1)]), Some(refused(3, LeaseError::Overloaded)));
    let answers = leader.round().replies;
    assert_eq!((answers.len(), batch(&answers[0]).seq), (1, 3));
    // and one that comes when a later one is already applied
    assert_eq!(leader.ask(4, 1, 2, vec![waiting(7, 1)]), None);
    assert_eq!(leader.round().replies, [refused(4, LeaseError::NotLeader)]);
}

#[test]
fn a_batch_of_another_node_voids_nothing() {
    // given a queued batch
    let mut leader = Leader::new();
    assert_eq!(leader.ask(1, 1, 1, vec![waiting(1, 1)]), None);
    // when another node sends a later one under the same session
    let theirs =
        LeaseRequest { session: SessionId(1), seq: u64::MAX, items: vec![waiting(1, 9)], shares: None };
    assert_eq!(leader.lender.submit_batch(RaftId(2), Ticket(2), theirs, MonoNs(leader.now)), None);
    // then it is rejected, and the first batch and the next one get their tokens
    let mut answers = leader.round().replies;
    answers.sort_by_key(|(ticket, _)| *ticket);
    assert_eq!(batch(&answers[0]).items[0].grant, 1);
    assert_eq!(answers[1..], [refused(2, LeaseError::UnknownSession)]);
    assert_eq!(leader.ask(3, 1, 2, vec![waiting(1, 1)]), None);
}

#[test]
fn the_queue_is_bounded() {
    let mut leader = Leader::new();
    let most = u64::try_from(Lender::BATCHES_MAX).expect("small");
    for node in 0..most {
        assert_eq!(leader.ask(node, node, 1, vec![waiting(7, 1)]), None);
    }
    assert_eq!(leader.ask(999, 999, 1, vec![]), Some(refused(999, LeaseError::Overloaded)));
    let huge = vec![waiting(7, 1); LeaseRequest::ITEMS_MAX + 1];
    assert_eq!(leader.ask(998, 0, 9, huge), Some(refused(998, LeaseError::Overloaded)));
}

#[test]
fn a_session_that_the_ledger_does_not_know_registers_again() {
    let mut leader = Leader::new();
    assert_eq!(leader.ask(1, 3, 1, vec![waiting(7, 1)]), None);
    assert_eq!(leader.round().replies, [refused(1, LeaseError::UnknownSession)]);
}

#[test]
fn a_leader_holds_requests_until_its_blank_entry_is_applied() {
    // given a leader of term 9 with nothing applied yet
    let mut leader = Leader::new();
    leader.lender = Lender::new(9);
    leader.clock.lead(9, 50);
    assert_eq!(leader.ask(1, 1, 1, vec![waiting(7, 1)]), None);
    // then closing does nothing, and does not even read the clock
    let closed =
        leader.lender.close(&leader.ledger.state, &mut leader.clock, || panic!("the clock was read"));
    assert_eq!(closed, LenderOutput::default());
    assert_eq!(leader.lender.next_close(MonoNs(leader.now)), NextClose::Now);
}

#[test]
fn losing_leadership_resolves_every_ticket() {
    // given one batch in flight, and a queued batch, registration and configuration change
    let mut leader = Leader::new();
    assert_eq!(leader.ask(1, 1, 1, vec![waiting(7, 1)]), None);
    assert!(leader.close().entry.is_some());
    assert_eq!(leader.lender.next_close(MonoNs(leader.now)), NextClose::Idle);
    assert_eq!(leader.ask(2, 2, 1, vec![waiting(7, 1)]), None);
    assert_eq!(leader.lender.register(Ticket(3), Register { node: RaftId(3), nonce: 1 }), None);
    let change = ConfigChange { json: "{}".into(), expected: None, request_id: 1, note: None };
    assert_eq!(leader.lender.document(Ticket(4), change), None);
    // when the leadership ends
    let answers = leader.lender.end();
    // then each gets a response
    let expected = [
        refused(1, LeaseError::NotLeader),
        refused(2, LeaseError::NotLeader),
        (Ticket(3), Reply::Session(Err(LeaseError::NotLeader))),
        (Ticket(4), Reply::Document(Err(ChangeError::NotProposed))),
    ];
    assert_eq!(answers, expected);
}

#[test]
fn a_document_whose_proposal_failed_may_have_been_applied() {
    let mut leader = Leader::new();
    let change = ConfigChange { json: "{}".into(), expected: None, request_id: 1, note: None };
    assert_eq!(leader.lender.document(Ticket(1), change), None);
    assert!(leader.close().entry.is_some());
    assert_eq!(leader.lender.failed(), [(Ticket(1), Reply::Document(Err(ChangeError::Unknown)))]);
}

#[test]
fn entries_follow_at_once_while_there_are_few_and_every_ten_ms_when_there_are_many() {
    // given a leader that has been idle
    let mut leader = Leader::new();
    leader.now = 1_000 * MS;
    // when there is always something to log
    let mut entries = 0;
    let start = leader.now;
    for seq in 1.. {
        if leader.now >= start + 1_000 * MS {
            break;
        }
        assert_eq!(leader.ask(seq, 1, seq, vec![waiting(1_000 + seq, 1)]), None);
        if let NextClose::At(instant) = leader.lender.next_close(MonoNs(leader.now)) {
            assert!(instant.0 > leader.now && instant.0 <= leader.now + 10 * MS);
            leader.now = instant.0;
        }
        assert_eq!(leader.lender.next_close(MonoNs(leader.now)), NextClose::Now);
        leader.round();
        entries += 1;
    }
    // then there are 100 entries per second, plus a short burst
    assert!((125..=127).contains(&entries), "{entries}");
}

#[test]
fn a_gateway_with_tokens_to_spare_is_recalled_but_not_more_than_every_20_ms() {
    // given a gateway that took the bucket and fell silent
    let mut leader = Leader::new();
    assert_eq!(leader.ask(1, 1, 1, vec![waiting(7, 10)]), None);
    leader.round();
    // when the other requests tokens every 5 ms
    let mut recalls = Vec::new();
    for i in 0..6 {
        leader.now += 5 * MS;
        assert_eq!(leader.ask(10 + i, 2, 1 + i, vec![waiting(7, 1)]), None);
        let closed = leader.round();
        let message = &batch(&closed.replies[0]).items[0];
        assert!(
            message.hold && message.retry_after_ns <= 4 * MS,
            "what comes back is worth waiting for: {message:?}"
        );
        recalls.extend(closed.pushes);
    }
    // then the first is recalled twice in 30 ms
    assert_eq!(recalls, [(RaftId(1), Push::Recall(key(7))), (RaftId(1), Push::Recall(key(7)))]);
}

#[test]
fn a_void_lease_is_reported_through_the_log() {
    // given a gateway that claims a lease that the ledger does not have
    let mut leader = Leader::new();
    let item = LeaseRequestItem { lid: Some(LeaseId(77)), held: 3, spent: 1, ..waiting(7, 0) };
    assert_eq!(leader.ask(1, 1, 1, vec![item]), None);
    // then its report is logged, and its tokens are dropped
    let closed = leader.close();
    let entry = closed.entry.expect("a void lease is logged");
    let outcome = leader.ledger.apply(&entry);
    let answers = leader.lender.applied(&outcome, &leader.ledger.state).replies;
    assert!(!batch(&answers[0]).items[0].keep);
}

#[test]
fn a_lease_is_renewed_in_the_log_only_when_a_quarter_of_it_is_over() {
    let mut leader = Leader::new();
    assert_eq!(leader.ask(1, 1, 1, vec![waiting(7, 4)]), None);
    let first = leader.round().replies;
    let lid = batch(&first[0]).items[0].lid;
    let held = LeaseRequestItem { lid, held: 4, ..waiting(7, 0) };
    // when it is reported unchanged after a second: no entry
    leader.now += 1_000 * MS;
    assert_eq!(leader.ask(2, 1, 2, vec![held.clone()]), None);
    let closed = leader.close();
    assert!(closed.entry.is_none() && batch(&closed.replies[0]).items[0].ttl_ns == 0);
    // and after two seconds: renewed for its full TTL
    leader.now += 1_000 * MS;
    assert_eq!(leader.ask(3, 1, 3, vec![held]), None);
    let renewed = leader.round().replies;
    assert_eq!(batch(&renewed[0]).items[0].ttl_ns, 6_250 * MS);
}

#[test]
fn a_limit_change_is_pushed_to_every_node_with_a_session() {
    // given a configuration that raises the limit, and a queued batch
    let mut leader = Leader::new();
    let raised = document(Limit { tokens: 20, per_ns: 1_000 * MS, burst: 20 });
    assert_eq!(leader.lender.document(Ticket(1), raised), None);
    assert_eq!(leader.ask(2, 1, 1, vec![waiting(7, 1)]), None);
    // when it is applied
    let closed = leader.round();
    // then it gets its revision, both nodes are notified, and the next entry sizes the batch by the new limit
    let [(Ticket(1), Reply::Document(Ok(_)))] = closed.replies[..] else { panic!("{:?}", closed.replies) };
    let changed = Push::Changed(key(7).limit);
    assert_eq!(closed.pushes, [(RaftId(1), changed.clone()), (RaftId(2), changed)]);
    let next = leader.round().replies;
    assert_eq!(batch(&next[0]).items[0].limit.burst, 20);
}

#[test]
fn an_expired_lease_is_reported_through_the_log() {
    // given a gateway that spent its whole lease and reported nothing until it expired
    let mut leader = Leader::new();
    assert_eq!(leader.ask(1, 1, 1, vec![waiting(7, 1)]), None);
    let granted = leader.round();
    let lid = batch(&granted.replies[0]).items[0].lid;
    assert!(lid.is_some());
    leader.now += 20_000 * MS;
    // when it reports, as it does repeatedly during shutdown while it assumes that it holds tokens
    let report = LeaseRequestItem { lid, spent: 1, need: 0, min: 0, want: 0, ..waiting(7, 0) };
    assert_eq!(leader.ask(2, 1, 2, vec![report]), None);
    let closed = leader.close();
    // then the lease is closed through the log before the gateway gets its response
    let entry = closed.entry.expect("the end of a lease is logged");
    let outcome = leader.ledger.apply(&entry);
    let answers = leader.lender.applied(&outcome, &leader.ledger.state).replies;
    let message = &batch(&answers[0]).items[0];
    assert_eq!((message.lid, message.keep, message.grant), (None, true, 0));
}

#[test]
fn only_batches_with_a_key_in_flight_wait_for_its_entry() {
    // given an entry in flight that grants all of key 7
    let mut leader = Leader::new();
    assert_eq!(leader.ask(1, 1, 1, vec![waiting(7, 10)]), None);
    let first = leader.close().entry.expect("a grant is logged");
    // when another gateway requests keys 7 and 9, and then the first requests key 8
    assert_eq!(leader.ask(2, 2, 1, vec![waiting(7, 1)]), None);
    assert_eq!(leader.ask(3, 2, 2, vec![waiting(9, 1)]), None);
    assert_eq!(leader.ask(4, 1, 2, vec![waiting(8, 1)]), None);
    // then key 8 follows after a gap
    assert_eq!(leader.lender.next_close(MonoNs(leader.now)), NextClose::At(MonoNs(leader.now + 9 * MS)));
    leader.now += 9 * MS;
    let second = leader.close().entry.expect("a grant is logged");
    for (entry, ticket) in [(first, 1), (second, 4)] {
        let outcome = leader.ledger.apply(&entry);
        let replies = leader.lender.applied(&outcome, &leader.ledger.state).replies;
        assert_eq!((replies.len(), replies[0].0), (1, Ticket(ticket)));
    }
    // and the other gateway's batches are decided afterwards, in order
    let grants: Vec<_> =
        leader.round().replies.iter().map(|reply| (reply.0, batch(reply).items[0].grant)).collect();
    assert_eq!(grants, [(Ticket(2), 0), (Ticket(3), 1)]);
}

#[test]
fn entries_in_flight_are_bounded() {
    let mut leader = Leader::new();
    let most = state::pipeline::IN_FLIGHT_MAX;
    for seq in 1..=most as u64 {
        assert_eq!(leader.ask(seq, 1, seq, vec![waiting(seq, 1)]), None);
        assert!(leader.close().entry.is_some());
    }
    assert_eq!(leader.ask(0, 2, 1, vec![waiting(0, 1)]), None);
    assert_eq!(leader.lender.next_close(MonoNs(leader.now)), NextClose::Idle);
    assert_eq!(leader.lender.end().len(), most + 1);
}

#[test]
fn no_entry_follows_a_configuration_change_in_flight() {
    let mut leader = Leader::new();
    let raised = document(Limit { tokens: 20, per_ns: 1_000 * MS, burst: 20 });
    assert_eq!(leader.lender.document(Ticket(1), raised), None);
    assert!(leader.close().entry.is_some());
    assert_eq!(leader.ask(2, 1, 1, vec![waiting(7, 1)]), None);
    assert_eq!(leader.lender.next_close(MonoNs(leader.now)), NextClose::Idle);
}

#[test]
fn a_retry_gets_the_tokens_of_its_void_batch() {
    // given a void batch for all of key 7, an express batch, and the retry
    let mut leader = Leader::new();
    for (seq, key) in [(1, 7), (2, 8), (3, 7)] {
        assert_eq!(leader.ask(seq, 1, seq, vec![waiting(key, 10)]), None);
    }
    // when the first two are committed
    assert_eq!(leader.round().replies.len(), 2);
    // then the retry is not rejected
    assert_eq!(batch(&leader.round().replies[0]).items[0].grant, 10);
}
