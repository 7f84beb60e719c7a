//! A flood of new keys through a real lease client, a real leader and a real ledger.

use config::gateway::GatewayConfiguration;
use config::ids::NodeName;
use config::quota::{KeyPart, Quota};
use state::State;
use state::clock::ClusterClock;
use state::command::{Command, ConfigChange, Member, Outcome, Register, Stamped};
use state::ids::{ClusterTime, RaftId};
use state::key::limit_id;
use state::leader::{Lender, Reply, Ticket};
use world::MonoNs;

use super::*;

const TERM: u64 = 1;
const KEYS_MAX: usize = 50_000;

/// One gateway and its leader, in steps of a millisecond, without network delay.
struct Harness {
    lease_client: LeaseClient,
    lender: Lender,
    clock: ClusterClock,
    state: State,
    quota: Arc<QuotaRule>,
    now: BootNs,
    index: u64,
    tickets: u64,
    asked: std::collections::BTreeMap<Ticket, (SessionId, u64)>,
    wake: Option<BootNs>,
    /// Keys that requests find.
    published: usize,
    published_most: usize,
    buckets_most: u64,
    verdicts: std::collections::BTreeMap<WaiterId, &'static str>,
}

impl Harness {
    fn new() -> Self {
        let quota = Quota::new(
            QuotaName::parse("q").expect("a valid name"),
            vec![KeyPart::Tenant, KeyPart::Client],
            limit(100, 100),
        );
        let rule = QuotaRule {
            name: quota.name.clone(),
            limit_id: limit_id(&quota),
            wait: None,
            on_quorum_loss: OnQuorumLoss::Deny,
            limit: limit(100, 100),
            counts: Default::default(),
        };

        let document = GatewayConfiguration { quotas: vec![quota], ..GatewayConfiguration::default() };
        let json = document.to_canonical_json().into();
        let founder = Member { name: NodeName::parse("n1").expect("a valid name"), address: "n1:1".into() };
        let mut state = State::default();
        state.apply(
            1,
            TERM,
            &Command::Bootstrap { cluster_id: 1, secret: state::secret::SecretKey::new([7; 16]), founder },
        );
        state.apply(1, TERM, &Command::SetProtocol(state::PROTOCOL_MAX));

        let change = ConfigChange { json, expected: None, request_id: 1, note: None };
        let registers = Vec::new();
        let batches = Vec::new();
        let first = Stamped {
            term: TERM,
            stamp: ClusterTime(0),
            document: Some(change),
            tenants: None,
            accounts: None,
            registers,
            batches,
            draws: Default::default(),
            approvals: Default::default(),
        };
        state.apply(2, TERM, &Command::Stamped(first));

        let mut clock = ClusterClock::restarted(ClusterTime(0), 1, MonoNs(0));
        clock.lead(TERM, 2);
        clock.applied(2, TERM, None, MonoNs(0));

        let now = BootNs(SECOND);
        let bounds = Bounds { waiters_max: 10_000, keys_max: KEYS_MAX };
        let mut harness = Self {
            lease_client: LeaseClient::new(now, 7, bounds, crate::draws::Draws::shared(bounds.keys_max)),
            lender: Lender::new(TERM),
            clock,
            state,
            quota: Arc::new(rule),
            now,
            index: 2,
            tickets: 0,
            asked: Default::default(),
            wake: None,
            published: 0,
            published_most: 0,
            buckets_most: 0,
            verdicts: Default::default(),
        };
        harness.step();
        harness
    }

    fn admit(&mut self, tenant: u64, value: u64) -> WaiterId {
        let key = Key { limit: self.quota.limit_id, tenant, value };
        let charge = Charge { quota: Arc::clone(&self.quota), key, cost: 1, is_late: false };
        let id = self.lease_client.admit(self.now, [charge].into_iter().collect(), Payment::Any, self.now);
        self.collect();
        id
    }

    /// Advances the time by a millisecond, and replies to all pending requests.
    fn step(&mut self) {
        self.now = self.now.plus(Duration::from_millis(1));
        if self.wake.is_some_and(|at| at <= self.now) {
            self.wake = None;
            self.lease_client.on_timer(self.now);
        }
        self.collect();

        let mono = MonoNs(self.now.0);
        let mut closed = self.lender.close(&self.state, &mut self.clock, || mono);
        if let Some(entry) = closed.entry.take() {
            self.index += 1;
            let stamp = entry.stamp;
            let outcome = self.state.apply(self.index, TERM, &Command::Stamped(entry));
            let Outcome::Stamped(outcome) = outcome else { panic!("unexpected {outcome:?}") };
            self.clock.applied(self.index, TERM, Some(stamp), mono);
            closed.replies.extend(self.lender.applied(&outcome, &self.state).replies);
        }

        for (ticket, reply) in closed.replies {
            match reply {
                Reply::Session(answer) => self.lease_client.on_registered(self.now, 7, answer),
                Reply::Batch(answer) => {
                    let (session, seq) = self.asked.remove(&ticket).expect("it was asked");
                    self.lease_client.on_reply(self.now, session, seq, answer);
                }
                Reply::Document(_) | Reply::Tenants(_) | Reply::Accounts(_) => {
                    panic!("only leases are requested here")
                }
            }
        }
        self.collect();

        self.published_most = self.published_most.max(self.published);
        self.buckets_most = self.buckets_most.max(self.state.ledger().buckets());
    }

    fn collect(&mut self) {
        while let Some(output) = self.lease_client.poll_output() {
            self.tickets += 1;
            let ticket = Ticket(self.tickets);

            match output {
                Output::Register { nonce, .. } => {
                    assert_eq!(self.lender.register(ticket, Register { node: RaftId(1), nonce }), None);
                }
                Output::Send { request: ask, .. } => {
                    self.asked.insert(ticket, (ask.session, ask.seq));
                    assert_eq!(self.lender.submit_batch(RaftId(1), ticket, ask, MonoNs(self.now.0)), None);
                }
                Output::Report(..) => {
                    unreachable!("a lease client without limits requests no permit to draw")
                }
                Output::WakeAt(at) => self.wake = Some(at),
                Output::Resolve(id, verdict) => {
                    let label = match verdict {
                        Verdict::Ready(hold, _) => {
                            if hold.commit(self.now, |_| {}).is_some() {
                                "admitted"
                            } else {
                                "late"
                            }
                        }
                        Verdict::Over(_) => "over",
                        Verdict::Undecided { .. } => "undecided",
                        Verdict::KeysFull(_) => "keys full",
                        Verdict::Overloaded => "overloaded",
                    };
                    self.verdicts.insert(id, label);
                }
                Output::Publish(..) => self.published += 1,
                Output::Withdraw(_) => self.published -= 1,
                Output::Drained => panic!("this test never drains"),
            }
        }
    }
}

#[test]
fn a_flood_of_100_000_keys_is_bounded_isolated_and_cleaned_up() {
    // given a tenant with steady traffic on one key
    let mut harness = Harness::new();
    let mut normal = Vec::new();
    let mut flood = Vec::new();

    // when another one sends 20 new keys per millisecond for five seconds
    for ms in 0..5_000_u64 {
        if ms % 20 == 0 {
            normal.push(harness.admit(1, 1));
        }
        flood.extend((0..20).map(|n| harness.admit(2, ms * 20 + n)));
        harness.step();
    }

    let outcomes = |harness: &Harness, ids: &[WaiterId]| {
        let mut counts = std::collections::BTreeMap::new();
        for id in ids {
            *counts.entry(harness.verdicts.get(id).copied().unwrap_or("waits")).or_insert(0) += 1;
        }
        counts
    };
    println!("flood {:?}, normal {:?}", outcomes(&harness, &flood), outcomes(&harness, &normal));
    println!("at most {} keys here, {} in the ledger", harness.published_most, harness.buckets_most);

    // then this node holds no more keys than allowed, the ledger only those that are not full again, and the
    // tenant is not affected
    assert!(harness.published_most <= KEYS_MAX);
    assert!(harness.buckets_most <= 25_000, "{}", harness.buckets_most);
    assert_eq!(outcomes(&harness, &normal).into_keys().collect::<Vec<_>>(), ["admitted"]);
    assert!(outcomes(&harness, &flood)["overloaded"] > 0, "the bound of keys was met");

    // and afterwards, only the first tenant's key remains
    let most = harness.published_most as u64 * 3;
    let mut passed = 0;
    while harness.published > 1 || harness.state.ledger().buckets() > 1 {
        if passed % 20 == 0 {
            harness.admit(1, 1);
        }
        harness.step();
        passed += 1;
        assert!(
            passed < most,
            "{} keys here, {} in the ledger",
            harness.published,
            harness.state.ledger().buckets()
        );
    }
    println!("forgotten after {passed} ms");
    harness.state.check_all();
}
