//! The model check for rate shares. One gateway requests, renews, spends and returns a share of half the
//! limit. Its batches and their replies may be late, lost, reordered or duplicated. A rival leases and spends
//! all that the ledger has, at any moment.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use config::quota::Limit;

use super::{KEY, OverAdmission, TTL, explore};
use crate::command::{Batch, BatchOutcome, Register};
use crate::digest::Digester;
use crate::ids::{ClusterTime, RaftId, SessionId};
use crate::ledger::Ledger;
use crate::ledger::rules::{Rule, without};
use crate::limits::EffectiveLimits;
use crate::rate_shares::{SHARED_PARTS_MAX, ShareBatch, ShareItem, share_limit};
use crate::tests::fixture::item;

const HOLDER: SessionId = SessionId(1);
const RIVAL: SessionId = SessionId(2);
const LIMIT: Limit = Limit { tokens: 32, per_ns: 1, burst: 64 };

#[derive(Clone, Copy)]
struct Bounds {
    batches: u64,
    ticks: u64,
    leader_changes: u8,
    raise: Option<Limit>,
}

#[derive(Clone, Copy, Hash)]
struct LocalBucket {
    limit: Limit,
    level: u64,
}

impl LocalBucket {
    fn full(limit: Limit) -> Self {
        Self { limit, level: limit.burst }
    }

    fn tick(&mut self) {
        self.level = self.limit.burst.min(self.level + self.limit.tokens / self.limit.per_ns);
    }
}

/// A batch's sequence number and, unless it only renews, its item's `spent` and `parts`.
type Request = (u64, Option<(u64, u8)>);

/// Everything but the ledger.
#[derive(Clone, Hash)]
struct Nodes {
    now: u64,
    /// How far the leader's cluster clock lags behind true time.
    lag: u64,
    leader_changes: u8,
    raise: Option<Limit>,
    perfect: LocalBucket,
    /// Every batch can arrive any number of times.
    sent: BTreeSet<Request>,
    /// The reply to the newest batch: the start of the group, and the granted share.
    reply: Option<(ClusterTime, Option<Limit>)>,
    seq: u64,
    sent_at: u64,
    group: Option<ClusterTime>,
    deadline: u64,
    share: Option<LocalBucket>,
    /// What a closed share lacked, until the ledger has confirmed its return.
    spent: u64,
}

#[derive(Clone)]
struct Model {
    ledger: Ledger,
    nodes: Nodes,
}

impl Model {
    fn new(bounds: &Bounds) -> Self {
        let mut ledger = Ledger::with_bounds(1, 64);
        ledger.enable_draws();
        ledger.set_limits(EffectiveLimits::of(KEY.limit, LIMIT));
        for session in [HOLDER, RIVAL] {
            assert_eq!(ledger.register(&Register { node: RaftId(session.0), nonce: 0 }), session);
        }
        let nodes = Nodes {
            now: 0,
            lag: 0,
            leader_changes: bounds.leader_changes,
            raise: bounds.raise,
            perfect: LocalBucket::full(LIMIT),
            sent: BTreeSet::new(),
            reply: None,
            seq: 0,
            sent_at: 0,
            group: None,
            deadline: 0,
            share: None,
            spent: 0,
        };
        Self { ledger, nodes }
    }

    fn next(&self, bounds: &Bounds) -> Result<Vec<Self>, OverAdmission> {
        let after = |change: &dyn Fn(&mut Self)| {
            let mut next = self.clone();
            change(&mut next);
            next
        };

        let nodes = &self.nodes;
        let mut all: Vec<Self> = nodes.sent.iter().map(|request| after(&|it| it.commit(*request))).collect();
        all.extend(nodes.reply.map(|reply| after(&|it| it.nodes.receive(reply))));
        all.extend(nodes.raise.map(|limit| after(&|it| it.raise(limit))));
        if nodes.now < bounds.ticks {
            all.push(after(&|it| it.nodes.tick()));
        }
        if nodes.leader_changes > 0 {
            all.push(after(&Self::change_leader));
        }
        if nodes.seq < bounds.batches {
            all.push(after(&|it| it.nodes.request(SHARED_PARTS_MAX)));
            if nodes.share.is_some() {
                all.push(after(&|it| it.nodes.request(0)));
                all.push(after(&|it| it.nodes.send(None)));
            }
        }

        for spend in [Self::spend_share, Self::spend_ledger] {
            let mut next = self.clone();
            let tokens = spend(&mut next);
            next.nodes.perfect.level = nodes.perfect.level.checked_sub(tokens).ok_or(OverAdmission)?;
            if tokens > 0 {
                all.push(next);
            }
        }
        Ok(all)
    }

    fn apply(&mut self, batch: &Batch) -> BatchOutcome {
        self.ledger.advance_time(ClusterTime(self.nodes.now - self.nodes.lag));
        let outcome = self.ledger.batch(batch, &Default::default());
        self.ledger.sweep(1);
        self.ledger.check_all();
        outcome
    }

    fn commit(&mut self, (seq, item): Request) {
        let items = item.into_iter().map(|(spent, parts)| ShareItem { key: KEY, spent, parts }).collect();
        let batch =
            Batch { session: HOLDER, seq, items: vec![], shares: Some(ShareBatch { ttl_ns: TTL, items }) };
        if let BatchOutcome::Applied(_, Some(outcome)) = self.apply(&batch)
            && seq == self.nodes.seq
        {
            let share = outcome.grants.iter().flatten().find_map(|grant| share_limit(&grant.of, grant.parts));
            self.nodes.reply = Some((outcome.group.since, share));
        }
    }

    fn spend_share(&mut self) -> u64 {
        if self.nodes.now >= self.nodes.deadline {
            return 0;
        }
        self.nodes.share.as_mut().map_or(0, |share| std::mem::take(&mut share.level))
    }

    /// The lease expires at once, so its tokens are booked as spent as early as possible.
    fn spend_ledger(&mut self) -> u64 {
        let items = vec![item(KEY, None, 0, 0, u64::MAX, 0)];
        let rival = self.ledger.sessions.by_id[&RIVAL];
        let outcome = self.apply(&Batch { session: RIVAL, seq: 1, items, shares: None });
        // States that differ only in the rival's counters are equivalent.
        self.ledger.sessions.by_id.insert(RIVAL, rival);
        self.ledger.next_lid = 0;
        let BatchOutcome::Applied(items, _) = outcome else { panic!("unexpected {outcome:?}") };
        items[0].grant
    }

    /// The new leader has only just applied the last stamp.
    fn change_leader(&mut self) {
        self.nodes.leader_changes -= 1;
        self.nodes.lag = self.nodes.now - self.ledger.cluster_time().0;
    }

    /// The gateway may keep its old share for any time.
    fn raise(&mut self, limit: Limit) {
        self.ledger.advance_time(ClusterTime(self.nodes.now - self.nodes.lag));
        self.ledger.set_limits(EffectiveLimits::of(KEY.limit, limit));
        self.nodes.perfect =
            LocalBucket { limit, level: self.nodes.perfect.level + limit.burst - LIMIT.burst };
        self.nodes.raise = None;
    }

    fn fingerprint(&self) -> u64 {
        let mut ledger = self.ledger.clone();
        ledger.sessions.cursor = SessionId(0);
        let mut digester = Digester::new();
        ledger.digest(&mut digester);
        let mut hasher = DefaultHasher::new();
        (digester.finish(), &self.nodes).hash(&mut hasher);
        hasher.finish()
    }
}

impl Nodes {
    fn tick(&mut self) {
        self.now += 1;
        self.perfect.tick();
        self.share.iter_mut().for_each(LocalBucket::tick);
    }

    fn request(&mut self, parts: u8) {
        if let Some(share) = self.share.take() {
            self.spent = share.limit.burst - share.level;
        }
        self.send(Some((self.spent, parts)));
    }

    fn send(&mut self, item: Option<(u64, u8)>) {
        self.seq += 1;
        self.sent_at = self.now;
        self.reply = None;
        self.sent.insert((self.seq, item));
    }

    fn receive(&mut self, (group, share): (ClusterTime, Option<Limit>)) {
        if self.group.replace(group) != Some(group) {
            self.share = None;
        }
        self.share = share.map(LocalBucket::full).or(self.share);
        self.deadline = self.sent_at + TTL;
        self.spent = 0;
        self.reply = None;
    }
}

fn search(bounds: &Bounds) -> Result<usize, OverAdmission> {
    explore(Model::new(bounds), |state| state.next(bounds), Model::fingerprint, true)
}

const THREE_BATCHES: Bounds = Bounds { batches: 3, ticks: 3, leader_changes: 0, raise: None };

#[test]
fn a_share_with_lost_late_and_duplicated_batches_never_admits_too_much() {
    assert_eq!(search(&THREE_BATCHES), Ok(75_631));
}

#[test]
fn a_share_across_a_leader_change_never_admits_too_much() {
    assert_eq!(search(&Bounds { batches: 2, ticks: 4, leader_changes: 1, raise: None }), Ok(86_642));
}

#[test]
fn a_share_of_an_older_limit_never_admits_too_much() {
    let raise = Some(Limit { tokens: 192, per_ns: 3, burst: 128 });
    assert_eq!(search(&Bounds { batches: 2, raise, ..THREE_BATCHES }), Ok(113_088));
}

#[test]
fn the_search_detects_each_disabled_rule() {
    for rule in [
        Rule::ShareNeedsTokens,
        Rule::ShareTakesRate,
        Rule::ShareReturnsUnspent,
        Rule::ExpiredGroupEnds,
        Rule::SeqRises,
    ] {
        assert_eq!(without(rule, || search(&THREE_BATCHES)), Err(OverAdmission), "without {rule:?}");
    }
}
