//! A small exhaustive model check of the real ledger: every interleaving of the events that can affect one
//! key (docs/internals/quota-proof.md).
//!
//! Clocks are perfect and time moves in ticks. A lost message is never delivered, and a late one is delivered
//! after others. A gateway may void its batch at any time by closing another. At a leader change, the entries
//! in flight are lost or kept, and the new leader's clock starts from the last stamp, which it applied either
//! at once or late. The burst may change between any two entries.

mod draws;
mod rate_shares;

use std::collections::{BTreeSet, VecDeque};

use config::quota::Limit;

use crate::command::{Batch, BatchOutcome, Item, ItemOutcome, Register};
use crate::digest::Digester;
use crate::ids::{ClusterTime, Key, LeaseId, LimitId, RaftId, SessionId};
use crate::ledger::Ledger;
use crate::ledger::bucket::signed;
use crate::ledger::limits::EffectiveLimits;
use crate::ledger::rules::{Rule, without};

const KEY: Key = Key { limit: LimitId(1), tenant: 0, value: 1 };
const TTL: u64 = 2;
/// A larger search would be too slow for every test run.
const STATES_MAX: usize = 250_000;

#[derive(Clone, Copy, Debug)]
struct Bounds {
    gateways: usize,
    batches: u8,
    entries_in_flight: usize,
    duplicates: u8,
    leader_changes: u8,
    burst: u64,
    /// The bursts that follow, in this order.
    later_bursts: &'static [u64],
    ticks: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Ask {
    gateway: usize,
    seq: u64,
    lid: Option<LeaseId>,
    held: u64,
    spent: u64,
}

#[derive(Clone, Debug)]
enum Message {
    Ask(Ask),
    Reply { gateway: usize, seq: u64, outcome: ItemOutcome },
}

#[derive(Clone, Debug, Default)]
struct Gateway {
    session: SessionId,
    seq: u64,
    /// The batch that is not void, and when it was sent.
    outstanding: Option<(u64, u64)>,
    lid: Option<LeaseId>,
    held: u64,
    spent: u64,
    deadline: u64,
    /// Tokens that were leased before the burst was lowered. Only they may overdraw the perfect bucket.
    lent_before: u64,
}

/// One state of the model.
#[derive(Clone, Debug)]
struct Model {
    now: u64,
    ledger: Ledger,
    /// How far the leader's cluster clock lags behind true time.
    lag: u64,
    /// When the last entry was committed.
    committed: u64,
    in_flight: VecDeque<(ClusterTime, Ask)>,
    net: Vec<Message>,
    gateways: Vec<Gateway>,
    duplicates: u8,
    leader_changes: u8,
    /// Level and time of the perfect bucket that all admissions are charged to. It gains one token per tick.
    perfect: (i64, u64),
    burst: u64,
    later_bursts: &'static [u64],
}

/// More was admitted than a perfect bucket holds.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct OverAdmission;

fn limits(burst: u64) -> EffectiveLimits {
    EffectiveLimits::of(KEY.limit, Limit { tokens: 1, per_ns: 1, burst })
}

impl Model {
    fn new(bounds: &Bounds) -> Self {
        let mut ledger = Ledger::with_bounds(1, 64);
        ledger.enable_draws();
        ledger.set_limits(limits(bounds.burst));
        let sessions = 0..bounds.gateways as u64;
        let registers = sessions.map(|node| Register { node: RaftId(node), nonce: 0 });
        let sessions: Vec<SessionId> = registers.map(|register| ledger.register(&register)).collect();
        let gateway = |session| Gateway { session, ..Gateway::default() };
        Self {
            now: 0,
            ledger,
            lag: 0,
            committed: 0,
            in_flight: VecDeque::new(),
            net: Vec::new(),
            gateways: sessions.into_iter().map(gateway).collect(),
            duplicates: bounds.duplicates,
            leader_changes: bounds.leader_changes,
            perfect: (signed(bounds.burst), 0),
            burst: bounds.burst,
            later_bursts: bounds.later_bursts,
        }
    }

    /// All successor states.
    fn next(&self, bounds: &Bounds) -> Result<Vec<Self>, OverAdmission> {
        let mut all = Vec::new();
        let mut add = |change: &dyn Fn(&mut Self)| {
            let mut next = self.clone();
            change(&mut next);
            all.push(next);
        };

        if self.now < bounds.ticks {
            add(&|it| it.now += 1);
        }
        for (number, gateway) in self.gateways.iter().enumerate() {
            if gateway.seq < bounds.batches.into() {
                add(&|it| it.close(number, false));
                if gateway.held > 0 && self.now < gateway.deadline {
                    add(&|it| it.close(number, true));
                }
            }
        }

        for (place, message) in self.net.iter().enumerate() {
            match message {
                Message::Ask(ask) if self.in_flight.len() < bounds.entries_in_flight => {
                    add(&|it| {
                        it.net.remove(place);
                        it.propose(*ask);
                    });
                    if self.duplicates > 0 {
                        add(&|it| {
                            it.duplicates -= 1;
                            it.propose(*ask);
                        });
                    }
                }
                Message::Ask(_) => {}
                Message::Reply { gateway, seq, outcome } => {
                    add(&|it| {
                        it.net.remove(place);
                        it.take(*gateway, *seq, outcome);
                    });
                }
            }
        }

        if !self.in_flight.is_empty() {
            add(&|it| it.commit(true));
        } else if !self.later_bursts.is_empty() {
            add(&Self::change_burst);
        }

        if self.leader_changes > 0 {
            // The tail is lost, and the new leader applied the last entry at once or just now.
            add(&|it| it.lead(it.committed));
            add(&|it| it.lead(it.now));
            for kept in 1..=self.in_flight.len() {
                add(&|it| {
                    (0..kept).for_each(|_| it.commit(false));
                    it.lead(it.now);
                });
            }
        }

        for (number, gateway) in self.gateways.iter().enumerate() {
            if gateway.held > 0 && self.now < gateway.deadline {
                let mut next = self.clone();
                next.spend(number)?;
                all.push(next);
            }
        }
        Ok(all)
    }

    fn perfect_level(&self) -> i64 {
        let (level, at) = self.perfect;
        signed(self.burst).min(level + signed(self.now - at))
    }

    fn spend(&mut self, number: usize) -> Result<(), OverAdmission> {
        let level = self.perfect_level() - 1;
        let gateway = &mut self.gateways[number];
        if level < 0 && gateway.lent_before == 0 {
            return Err(OverAdmission);
        }
        gateway.held -= 1;
        gateway.spent += 1;
        gateway.lent_before = gateway.lent_before.saturating_sub(1);
        self.perfect = (level, self.now);
        Ok(())
    }

    fn change_burst(&mut self) {
        let (burst, later) = self.later_bursts.split_first().expect("the caller saw another burst");
        let level = self.perfect_level();
        self.perfect = ((level + signed(*burst) - signed(self.burst)).max(level.min(0)), self.now);
        self.ledger.advance_time(ClusterTime(self.now - self.lag));
        if *burst < self.burst {
            let bucket = self.ledger.shadow(KEY, self.ledger.cluster_time()).expect("the quota exists");
            for gateway in &mut self.gateways {
                gateway.lent_before = bucket.lease(gateway.session).map_or(0, |lease| lease.out);
            }
        }
        self.ledger.set_limits(limits(*burst));
        self.ledger.check_all();
        self.committed = self.now;
        self.burst = *burst;
        self.later_bursts = later;
    }

    fn close(&mut self, number: usize, give_back: bool) {
        let gateway = &mut self.gateways[number];
        if give_back || self.now >= gateway.deadline {
            gateway.held = 0;
        }
        gateway.lent_before = gateway.lent_before.min(gateway.held);
        gateway.seq += 1;
        gateway.outstanding = Some((gateway.seq, self.now));
        let Gateway { seq, lid, held, spent, .. } = *gateway;
        // Replies to earlier batches are ignored, so dropping them removes only equivalent states.
        self.net.retain(|it| !matches!(it, Message::Reply { gateway, .. } if *gateway == number));
        self.net.push(Message::Ask(Ask { gateway: number, seq, lid, held, spent }));
    }

    fn propose(&mut self, ask: Ask) {
        let stamp = ClusterTime(self.now - self.lag).max(self.ledger.cluster_time());
        self.in_flight.push_back((stamp, ask));
    }

    fn commit(&mut self, answer: bool) {
        let (stamp, ask) = self.in_flight.pop_front().expect("the caller saw an entry in flight");
        let Ask { gateway, seq, lid, held, spent } = ask;
        let item = Item { key: KEY, lid, held, spent, min: 0, max: u64::MAX, ttl_ns: TTL };
        self.ledger.advance_time(stamp);
        let session = self.gateways[gateway].session;
        let outcome =
            self.ledger.batch(&Batch { session, seq, items: vec![item], shares: None }, &Default::default());
        self.ledger.sweep(1);
        self.ledger.check_all();
        self.committed = self.now;
        if let (true, BatchOutcome::Applied(mut outcomes, _)) = (answer, outcome) {
            self.net.push(Message::Reply { gateway, seq, outcome: outcomes.remove(0) });
        }
    }

    fn lead(&mut self, applied: u64) {
        self.leader_changes -= 1;
        self.in_flight.clear();
        self.lag = applied - self.ledger.cluster_time().0;
    }

    fn take(&mut self, number: usize, seq: u64, outcome: &ItemOutcome) {
        let gateway = &mut self.gateways[number];
        let Some((_, sent)) = gateway.outstanding.filter(|(outstanding, _)| *outstanding == seq) else {
            return;
        };
        gateway.outstanding = None;
        if !outcome.keep {
            gateway.held = 0;
        }
        if outcome.ttl_ns > 0 {
            if outcome.lid != gateway.lid {
                (gateway.lid, gateway.spent) = (outcome.lid, 0);
            }
            gateway.deadline = sent + TTL;
        }
        gateway.held += outcome.grant;
    }

    fn fingerprint(&self) -> u64 {
        let mut digester = Digester::new();
        digester.number(self.now).number(self.lag).number(self.committed);
        digester.number(self.duplicates.into()).number(self.leader_changes.into());
        digester.number(self.perfect.0.cast_unsigned()).number(self.perfect.1);
        digester.number(self.later_bursts.len() as u64);

        let ask = |digester: &mut Digester, ask: &Ask| {
            digester.number(ask.gateway as u64).number(ask.seq).number(ask.lid.map_or(0, |lid| lid.0));
            digester.number(ask.held).number(ask.spent);
        };
        for (stamp, asked) in &self.in_flight {
            digester.number(1).number(stamp.0);
            ask(&mut digester, asked);
        }

        // The order of messages is irrelevant.
        let messages: BTreeSet<u64> = self
            .net
            .iter()
            .map(|message| {
                let mut digester = Digester::new();
                match message {
                    Message::Ask(asked) => ask(&mut digester, asked),
                    Message::Reply { gateway, seq, outcome } => {
                        digester.number(9).number(*gateway as u64).number(*seq).number(outcome.grant);
                        digester.number(outcome.keep.into()).number(outcome.lid.map_or(0, |lid| lid.0));
                        digester.number(outcome.ttl_ns);
                    }
                }
                digester.finish()
            })
            .collect();
        digester.number(messages.len() as u64);
        for message in messages {
            digester.number(message);
        }

        for it in &self.gateways {
            let (seq, sent) = it.outstanding.unwrap_or_default();
            digester.number(it.seq).number(seq).number(sent).number(it.lid.map_or(0, |lid| lid.0));
            digester.number(it.held).number(it.spent).number(it.deadline).number(it.lent_before);
        }
        self.ledger.digest(&mut digester);
        digester.finish()
    }
}

/// Explores all states, breadth first or depth first, and counts them.
pub(crate) fn explore<M>(
    start: M,
    successors: impl Fn(&M) -> Result<Vec<M>, OverAdmission>,
    fingerprint: impl Fn(&M) -> u64,
    breadth_first: bool,
) -> Result<usize, OverAdmission> {
    let mut seen = BTreeSet::from([fingerprint(&start)]);
    let mut open = VecDeque::from([start]);
    while let Some(state) = if breadth_first { open.pop_front() } else { open.pop_back() } {
        for next in successors(&state)? {
            if seen.insert(fingerprint(&next)) {
                open.push_back(next);
            }
        }
        assert!(seen.len() <= STATES_MAX, "too large for every run of the tests");
    }
    Ok(seen.len())
}

fn search(bounds: &Bounds, breadth_first: bool) -> Result<usize, OverAdmission> {
    explore(Model::new(bounds), |state| state.next(bounds), Model::fingerprint, breadth_first)
}

const ONE_GATEWAY: Bounds = Bounds {
    gateways: 1,
    batches: 2,
    entries_in_flight: 1,
    duplicates: 1,
    leader_changes: 1,
    burst: 2,
    later_bursts: &[],
    ticks: 4,
};
const CHANGING: Bounds =
    Bounds { batches: 3, duplicates: 0, leader_changes: 0, later_bursts: &[1, 2], ticks: 0, ..ONE_GATEWAY };

// A different state count means that the model or the ledger has changed. Check that this is intended before
// updating it.

#[test]
fn one_gateway_with_lost_and_late_batches_and_a_leader_change_never_admits_too_much() {
    let bounds = Bounds { duplicates: 0, ..ONE_GATEWAY };
    assert_eq!(search(&bounds, true), Ok(35_318));
    // The search order makes no difference.
    assert_eq!(search(&bounds, false), Ok(35_318));
}

#[test]
fn one_gateway_with_lost_late_and_duplicated_batches_never_admits_too_much() {
    assert_eq!(search(&Bounds { leader_changes: 0, ..ONE_GATEWAY }, true), Ok(51_994));
}

#[test]
fn all_faults_combined_never_admit_too_much() {
    assert_eq!(search(&Bounds { ticks: 3, ..ONE_GATEWAY }, true), Ok(100_354));
}

#[test]
fn two_gateways_and_a_leader_change_never_admit_too_much() {
    let bounds = Bounds { gateways: 2, batches: 1, duplicates: 0, burst: 1, ..ONE_GATEWAY };
    assert_eq!(search(&bounds, true), Ok(47_476));
}

/// The leader keeps such entries apart to size its grants, but the bound must not depend on that.
#[test]
fn two_entries_in_flight_for_one_key_never_admit_too_much() {
    let one = Bounds { entries_in_flight: 2, duplicates: 0, ..ONE_GATEWAY };
    let two = Bounds { gateways: 2, batches: 1, burst: 1, ..one };
    assert_eq!([search(&one, true), search(&two, true)], [Ok(36_858), Ok(52_675)]);
}

#[test]
fn a_lowering_and_a_raise_admit_no_more_than_the_difference_and_what_was_lent() {
    let over_time = Bounds { batches: 2, ticks: 3, ..CHANGING };
    assert_eq!([search(&CHANGING, true), search(&over_time, true)], [Ok(5_619), Ok(51_178)]);
}

#[test]
fn the_search_detects_each_disabled_rule() {
    let three = Bounds { batches: 3, duplicates: 0, leader_changes: 0, ..ONE_GATEWAY };
    for (rule, bounds) in [
        (Rule::RefillBeforeReport, ONE_GATEWAY),
        (Rule::CapCountsOut, ONE_GATEWAY),
        (Rule::ExpiredIsSpent, ONE_GATEWAY),
        (Rule::SeqRises, three),
        (Rule::RaiseAddsDifference, CHANGING),
        (Rule::LoweringKeepsSpent, CHANGING),
    ] {
        assert_eq!(without(rule, || search(&bounds, true)), Err(OverAdmission), "without {rule:?}");
    }
}
