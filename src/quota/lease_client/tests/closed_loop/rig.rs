//! The simulation: gateways with real lease clients, voters with real lenders, and a network between them, in
//! one thread.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use config::ids::QuotaName;
use config::quota::{Limit, OnQuorumLoss, Quota};
use state::State;
use state::command::Stamped;
use state::draws::{DrawReport, ReportPace};
use state::ids::{Key, SessionId};
use state::key::limit_id;
use state::leader::Ticket;
use state::lease::{LeaseError, LeaseRequest, LeaseResponse, Push};
use state::limits::EffectiveLimits;
use state::replica::{LedgerReplica, OwnLease};
use world::BootNs;

use super::voters::{Requester, Voter};
use crate::draws::{Draw, Draws, SharedDraws};
use crate::entry::Entry;
use crate::late_cost::LateCost;
use crate::lease_client::{Bounds, LeaseClient, Output, Payment, Verdict, WaiterId};
use crate::reservation::Reservation;
use crate::rule::{Charge, QuotaRule};

pub const MS: u64 = 1_000_000;
pub const SECOND: u64 = 1_000 * MS;

/// Random numbers from a seed.
pub struct Dice(pub u64);

impl Dice {
    pub fn roll(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }
    /// In `low..=high`.
    pub fn within(&mut self, low: u64, high: u64) -> u64 {
        low + self.roll() % (high - low + 1)
    }
    pub fn chance(&mut self, permille: u64) -> bool {
        self.roll() % 1_000 < permille
    }
}

/// How long messages and commits take, and which faults there are.
#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    /// One way, for a message, in ns.
    delay: (u64, u64),
    /// From an entry's proposal to its commit, in ns.
    commit: (u64, u64),
    /// Thousandths of the messages that take up to `late_ns`, and of the commits that take up to an eighth of
    /// it.
    late_permille: u64,
    late_ns: u64,
    /// Thousandths of the messages that are lost.
    lost_permille: u64,
    /// Thousandths of the messages that arrive twice.
    twice_permille: u64,
    /// Clock rates are wrong by up to this many millionths.
    drift_ppm: u64,
    voters: usize,
}

impl Conditions {
    /// One rack without other load.
    pub const IDLE: Self = Self::of((150_000, 350_000), (450_000, 900_000));
    /// One rack.
    pub const NEAR: Self = Self::of((200_000, MS), (MS, 3 * MS));
    /// Several zones, and slow disks.
    pub const FAR: Self = Self::of((200_000, 5 * MS), (MS, 8 * MS));
    /// Overloaded machines.
    pub const SLOW: Self = Self::of((MS, 12 * MS), (5 * MS, 40 * MS));
    /// Machines that are short of CPU.
    pub const STARVED: Self = Self::of((MS, 50 * MS), (10 * MS, 150 * MS));
    /// Messages are late, lost and duplicated, clocks drift, and leaders may be deposed.
    pub const STORM: Self = Self {
        late_permille: 50,
        late_ns: 400 * MS,
        lost_permille: 50,
        twice_permille: 50,
        drift_ppm: 450,
        voters: 3,
        ..Self::IDLE
    };

    const fn of(delay: (u64, u64), commit: (u64, u64)) -> Self {
        let late_permille = 0;
        let late_ns = 0;
        let lost_permille = 0;
        let twice_permille = 0;
        let drift_ppm = 0;
        Self { delay, commit, late_permille, late_ns, lost_permille, twice_permille, drift_ppm, voters: 1 }
    }

    /// Nodes this many ms apart, one way. Disks take no time in comparison.
    pub fn apart(ms: u64) -> Self {
        Self::of((ms * MS, ms * MS + MS), (2 * ms * MS, 2 * ms * MS + 2 * MS))
    }

    /// Near, far and slow in turn.
    pub fn in_turn(seed: u64) -> Self {
        [Self::NEAR, Self::FAR, Self::SLOW][usize::try_from(seed % 3).expect("small")]
    }
}

/// The clock of one machine, with its own zero and its own rate.
#[derive(Clone, Copy)]
pub struct OwnClock {
    pub zero: u64,
    ppm: i64,
}

impl OwnClock {
    fn draw(drift_ppm: u64, dice: &mut Dice) -> Self {
        if drift_ppm == 0 {
            return Self { zero: 86_400 * SECOND, ppm: 0 };
        }
        let zero = dice.within(0, 1_000_000 * MS);
        let ppm = dice.within(0, 2 * drift_ppm);
        Self { zero, ppm: i64::try_from(ppm).expect("small") - i64::try_from(drift_ppm).expect("small") }
    }

    /// Its reading at a true time.
    pub fn read(self, now: u64) -> u64 {
        let gone = i128::from(now) * i128::from(1_000_000 + self.ppm) / 1_000_000;
        self.zero + u64::try_from(gone).expect("time is positive")
    }

    /// The first true time at which it reads `local_time`.
    pub fn when(self, local_time: u64) -> u64 {
        let gone = u128::from(local_time.saturating_sub(self.zero)) * 1_000_000;
        let rate = u128::try_from(1_000_000 + self.ppm).expect("no clock stands still");
        u64::try_from(gone.div_ceil(rate)).expect("a time within the run")
    }
}

/// The result of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    Admitted,
    Over,
    Undecided,
    Overloaded,
}

/// A response whose cost is known only when it ends.
#[derive(Clone, Copy, Debug)]
pub struct Stream {
    pub reserved: u32,
    pub cost: u64,
    pub duration_ns: u64,
}

/// One request: a stream, or one of cost 1.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    /// The value of its key.
    pub key: u64,
    pub stream: Option<Stream>,
    pub at: u64,
    pub node: usize,
    pub end: Option<End>,
    pub ended_at: u64,
    /// The remaining count in its response.
    pub remaining: u64,
    pub retry_after: Duration,
}

#[derive(Clone)]
pub enum Event {
    Request { node: usize, key: u64, stream: Option<Stream> },
    Settle { node: usize, number: usize },
    Wake { node: usize },
    Registers { voter: usize, node: usize, nonce: u128 },
    Registered { node: usize, nonce: u128, answer: Result<SessionId, LeaseError> },
    Asks { voter: usize, node: usize, ask: LeaseRequest },
    Answered { node: usize, session: SessionId, seq: u64, answer: Result<LeaseResponse, LeaseError> },
    Reports { voter: usize, node: usize, report: DrawReport, pace: ReportPace },
    Replicated { node: usize, state: Arc<State>, index: u64, received: u64 },
    Pushed { node: usize, push: Push },
    Pump { voter: usize },
    Committed { term: u64 },
    Apply { voter: usize },
    Noticed { voter: usize, term: u64 },
    Elect { voter: usize },
}

/// One gateway.
struct Node {
    clock: OwnClock,
    lease_client: LeaseClient,
    draws: SharedDraws,
    /// The log index of its replica.
    applied: u64,
    is_down: bool,
    entries: BTreeMap<Key, Arc<Entry>>,
    /// The reservations of open streams, by request number.
    streams: BTreeMap<usize, LateCost>,
    open: BTreeMap<WaiterId, usize>,
    wake: Option<u64>,
    /// The voter that it considers the leader.
    voter: usize,
    /// Its last batch has no reply yet.
    is_waiting: bool,
    last_batch_arrives_at: u64,
}

impl Node {
    fn new(clock: OwnClock, now: u64, nonce: u128, rule: &QuotaRule) -> Self {
        let bounds = Bounds { waiters_max: 10_000, keys_max: 10_000 };
        let now = BootNs(clock.read(now));
        let draws = Draws::shared(bounds.keys_max);
        let mut lease_client = LeaseClient::new(now, nonce, bounds, Arc::clone(&draws));
        lease_client.set_limits(now, Arc::new(EffectiveLimits::of(rule.limit_id, rule.limit)));
        lease_client.set_view_lease(BootNs(u64::MAX));
        Self {
            clock,
            lease_client,
            draws,
            applied: 0,
            is_down: false,
            entries: BTreeMap::new(),
            streams: BTreeMap::new(),
            open: BTreeMap::new(),
            wake: None,
            voter: 0,
            is_waiting: false,
            last_batch_arrives_at: 0,
        }
    }
}

pub struct Rig {
    pub now: u64,
    pub requests: Vec<Request>,
    /// Time and node of each admission.
    pub admissions: Vec<(u64, usize)>,
    pub entries: u64,
    pub messages: u64,
    /// Requests that the lease client decided on.
    pub waits: u64,
    /// Requests that drew their token. The others spent a rate share or a lease.
    pub drawn: u64,
    charge: Charge,
    pub(super) dice: Dice,
    pub conditions: Conditions,
    events: BTreeMap<(u64, u64), Event>,
    pub(super) count: u64,
    nodes: Vec<Node>,
    pub(super) voters: Vec<Voter>,
    pub(super) log: Vec<(u64, Option<Stamped>)>,
    pub(super) term: u64,
    pub(super) in_flight: VecDeque<Stamped>,
    pub(super) tickets: BTreeMap<Ticket, Requester>,
}

impl Rig {
    /// A bootstrapped cluster under its first leader, with one quota of this limit.
    pub fn new(seed: u64, conditions: Conditions, limit: Limit, nodes: u64) -> Self {
        let name = QuotaName::parse("only").expect("a valid name");
        let on_quorum_loss = OnQuorumLoss::Deny;
        let quota = Quota::new(name.clone(), Vec::new(), limit);
        let limit_id = limit_id(&quota);
        let rule =
            QuotaRule { name, limit_id, wait: None, on_quorum_loss, limit, counts: Default::default() };
        let key = Key { limit: limit_id, tenant: 0, value: 7 };

        let mut dice = Dice(seed);
        let mut clock = || OwnClock::draw(conditions.drift_ppm, &mut dice);
        let voters = (0..conditions.voters).map(|_| Voter::new(clock(), &quota)).collect();
        let fresh = |node: u64| Node::new(clock(), 0, u128::from(node), &rule);
        let nodes: Vec<Node> = (0..nodes).map(fresh).collect();

        let mut rig = Self {
            now: 0,
            requests: Vec::new(),
            admissions: Vec::new(),
            entries: 0,
            messages: 0,
            waits: 0,
            drawn: 0,
            charge: Charge { quota: Arc::new(rule), key, cost: 1, is_late: false },
            dice,
            conditions,
            events: BTreeMap::new(),
            count: 0,
            nodes,
            voters,
            log: Vec::new(),
            term: 1,
            in_flight: VecDeque::new(),
            tickets: BTreeMap::new(),
        };

        rig.elect(0);
        let gateways = rig.nodes.len();
        for node in 0..gateways {
            rig.at_node(node, |lease_client, now| lease_client.on_view(now, &[limit_id].into(), gateways));
        }
        rig
    }

    /// Kills a gateway's process and starts it again without its state.
    pub fn crash(&mut self, node: usize) {
        let nonce = u128::from(self.dice.roll()) << 64 | u128::from(self.dice.roll());
        self.nodes[node] = Node::new(self.nodes[node].clock, self.now, nonce, &self.charge.quota);
        self.process_outputs(node);
    }

    /// Kills a gateway's process. It stays down until [`Rig::crash`].
    pub fn kill(&mut self, node: usize) {
        self.nodes[node].is_down = true;
    }

    /// Begins a gateway's graceful stop.
    pub fn drain(&mut self, node: usize) {
        self.at_node(node, LeaseClient::drain);
    }

    /// Sends the state after a committed entry to the replicas of all gateways. The entry was stamped at
    /// `stamped`.
    pub(super) fn replicate(&mut self, state: State, index: u64, stamped: u64) {
        let state = Arc::new(state);
        for node in 0..self.nodes.len() {
            let delay = self.delay();
            self.at(
                self.now + delay,
                Event::Replicated { node, state: Arc::clone(&state), index, received: stamped + delay },
            );
        }
    }

    /// Sends a request to a node at this time.
    pub fn request(&mut self, at: u64, node: usize) {
        self.request_for(at, node, self.charge.key.value);
    }

    /// The same for the key with this value.
    pub fn request_for(&mut self, at: u64, node: usize, key: u64) {
        self.at(at, Event::Request { node, key, stream: None });
    }

    /// Sends a request with a late cost to a node at this time.
    pub fn stream(&mut self, at: u64, node: usize, stream: Stream) {
        self.at(at, Event::Request { node, key: self.charge.key.value, stream: Some(stream) });
    }

    /// The keys that the nodes hold.
    pub fn keys(&self) -> usize {
        self.nodes.iter().map(|node| node.entries.len()).sum()
    }

    /// The rate shares that the nodes hold.
    pub fn shares(&self) -> usize {
        self.nodes
            .iter()
            .flat_map(|node| node.entries.values())
            .filter(|entry| entry.rate_share.is_open())
            .count()
    }

    /// The remaining count that a node shows for the usual key.
    pub fn remaining(&self, node: usize) -> u64 {
        self.remaining_of(node, &self.charge)
    }

    fn remaining_of(&self, node: usize, charge: &Charge) -> u64 {
        let now = self.local_time(node);
        let Node { entries, draws, .. } = &self.nodes[node];
        match entries.get(&charge.key) {
            Some(entry) => entry.status(charge, draws, now).left,
            None => draws
                .lock(charge.key)
                .remaining(charge.key, OwnLease::default(), now)
                .map_or(0, |it| it.left()),
        }
    }

    /// Sends a request to a node now, and waits for the result.
    pub fn get(&mut self, node: usize) -> End {
        let number = self.arrive(node, self.charge.key.value, None);
        loop {
            if let Some(end) = self.requests[number].end {
                return end;
            }
            let next = *self.events.first_key_value().expect("every request completes").0;
            self.run_to(next.0);
        }
    }

    /// Runs until a time.
    pub fn run_to(&mut self, until: u64) {
        while let Some(first) = self.events.first_entry().filter(|first| first.key().0 <= until) {
            let ((at, _), event) = first.remove_entry();
            self.now = at;
            self.dispatch(event);
        }
        self.now = until;
    }

    pub fn at(&mut self, at: u64, event: Event) {
        self.count += 1;
        self.events.insert((at, self.count), event);
    }

    /// Delivers an event after a message's delay: mostly once, sometimes twice or never.
    pub fn send(&mut self, event: Event) {
        self.messages += 1;
        if self.chance(self.conditions.lost_permille) {
            return;
        }
        if self.chance(self.conditions.twice_permille) {
            let at = self.now + self.delay();
            self.at(at, event.clone());
        }
        let at = self.now + self.delay();
        self.at(at, event);
    }

    /// A node's batches share one connection, so only faults reorder them.
    fn send_batch(&mut self, node: usize, event: Event) {
        if self.conditions.late_permille > 0 {
            return self.send(event);
        }

        self.messages += 1;
        let at = (self.now + self.delay()).max(self.nodes[node].last_batch_arrives_at);
        self.nodes[node].last_batch_arrives_at = at;
        self.at(at, event);
    }

    pub fn delay(&mut self) -> u64 {
        let (low, high) = self.conditions.delay;
        let is_late = self.chance(self.conditions.late_permille);
        self.dice.within(low, if is_late { self.conditions.late_ns } else { high })
    }

    pub fn commit(&mut self) -> u64 {
        let (low, high) = self.conditions.commit;
        let is_late = self.chance(self.conditions.late_permille);
        self.dice.within(low, if is_late { self.conditions.late_ns / 8 } else { high })
    }

    fn chance(&mut self, permille: u64) -> bool {
        permille > 0 && self.dice.chance(permille)
    }

    fn local_time(&self, node: usize) -> BootNs {
        BootNs(self.nodes[node].clock.read(self.now))
    }

    fn dispatch(&mut self, event: Event) {
        match event {
            Event::Request { node, key, stream } => drop(self.arrive(node, key, stream)),
            Event::Settle { node, number } => self.settle(node, number),
            Event::Wake { node } => {
                if self.nodes[node].wake.take_if(|at| *at == self.now).is_some() {
                    self.at_node(node, |lease_client, now| lease_client.on_timer(now));
                }
            }
            Event::Registered { node, nonce, answer } => {
                self.on_response(node, answer.as_ref().err());
                self.at_node(node, |lease_client, now| lease_client.on_registered(now, nonce, answer));
            }
            Event::Answered { node, session, seq, answer } => {
                self.on_response(node, answer.as_ref().err());
                self.at_node(node, |lease_client, now| lease_client.on_reply(now, session, seq, answer));
            }
            Event::Pushed { node, push } => {
                self.at_node(node, |lease_client, now| lease_client.on_pushed(now, push))
            }
            Event::Registers { voter, node, nonce } => self.registers(voter, node, nonce),
            Event::Asks { voter, node, ask } => self.asked(voter, node, ask),
            Event::Reports { voter, node, report, pace } => self.reported(voter, node, report, pace),
            Event::Replicated { node, index, .. } if index <= self.nodes[node].applied => {}
            Event::Replicated { node, state, index, received } => {
                self.nodes[node].applied = index;
                let received = BootNs(self.nodes[node].clock.read(received));
                let replica = Arc::new(LedgerReplica::new(
                    state.ledger().clone(),
                    index,
                    state.cluster_time(),
                    received,
                ));
                self.nodes[node].lease_client.set_replica(&replica);
                self.at_node(node, LeaseClient::pump);
            }
            Event::Pump { voter } => self.pump(voter),
            Event::Committed { term } => self.committed(term),
            Event::Apply { voter } => self.apply(voter),
            Event::Noticed { voter, term } => self.step_down(voter, term),
            Event::Elect { voter } => self.elect(voter),
        }
    }

    fn at_node(&mut self, node: usize, action: impl FnOnce(&mut LeaseClient, BootNs)) {
        if self.nodes[node].is_down {
            return;
        }
        let now = self.local_time(node);
        action(&mut self.nodes[node].lease_client, now);
        self.process_outputs(node);
    }

    /// Handles a reply. If it was not from a leader, the next batch goes to the next voter.
    fn on_response(&mut self, node: usize, error: Option<&LeaseError>) {
        let next = (self.nodes[node].voter + 1) % self.voters.len();
        let node = &mut self.nodes[node];
        node.is_waiting = false;
        if matches!(error, Some(LeaseError::NotLeader | LeaseError::Unreachable)) {
            node.voter = next;
        }
    }

    /// The voter that a node sends to, which changes after a batch without a reply. `None` if its replica
    /// knows that there is no leader.
    fn leader_of(&mut self, node: usize) -> Option<usize> {
        if std::mem::replace(&mut self.nodes[node].is_waiting, true) {
            self.nodes[node].voter = (self.nodes[node].voter + 1) % self.voters.len();
        }
        (self.voters.len() > 1 || self.is_led()).then_some(self.nodes[node].voter)
    }

    /// Handles a request as the quota manager's handle does. Returns the request's number.
    fn arrive(&mut self, at: usize, key: u64, stream: Option<Stream>) -> usize {
        let number = self.requests.len();
        self.requests.push(Request {
            key,
            stream,
            at: self.now,
            node: at,
            end: None,
            ended_at: 0,
            remaining: 0,
            retry_after: Duration::ZERO,
        });
        let charge = self.charge_of(number);
        let key = charge.key;
        let now = self.local_time(at);
        let entry = self.nodes[at].entries.get(&key).cloned();
        if let Some(entry) = &entry {
            if entry.may_pay_unleased(&charge) && entry.rate_share.take_with(1, now, &mut || true) {
                self.end(number, End::Admitted);
                return number;
            }
            let mut hold: Reservation<&Entry> = Reservation::default();
            let mut low = false;
            let reserved = !entry.has_waiters()
                && if charge.is_late {
                    hold.reserve_late(0, entry, &charge)
                } else {
                    hold.reserve(0, entry, 1)
                };
            if reserved && let Some(late) = hold.commit(now, |_| low = true) {
                self.admitted(number, late);
                if low {
                    self.at_node(at, |lease_client, now| lease_client.on_low(now, key));
                }
                return number;
            }
            if let Some(retry_after) = entry.cached_retry_after(charge.cost, now) {
                self.reject(number, entry, retry_after);
                return number;
            }
        }
        let must_wait = charge.is_late || entry.as_ref().is_some_and(|entry| entry.has_waiters());
        if !must_wait && self.draw(at, number) {
            return number;
        }

        let draws = &self.nodes[at].draws;
        let retry_after =
            entry.as_ref().and_then(|it| it.replica_retry_after(&charge, 0, &draws.lock(charge.key), now));
        match entry.zip(retry_after) {
            Some((entry, retry_after)) => self.reject(number, &entry, retry_after),
            None => self.wait(at, number),
        }
        number
    }

    /// Rejects a request without the lease client.
    fn reject(&mut self, number: usize, entry: &Entry, retry_after: Duration) {
        let charge = self.charge_of(number);
        let node = self.requests[number].node;
        let must_wake = entry.record_rejection(&charge, self.local_time(node));
        self.requests[number].retry_after = retry_after;
        self.end(number, End::Over);
        if must_wake {
            self.at_node(node, |lease_client, now| lease_client.on_low(now, charge.key));
        }
    }

    /// Admits a request if its token can be drawn.
    fn draw(&mut self, at: usize, number: usize) -> bool {
        let charge = self.charge_of(number);
        let key = charge.key;
        let now = self.local_time(at);
        let entry = self.nodes[at].entries.get(&key).cloned();
        let lease = entry.as_ref().map_or_default(|entry| entry.count.lease(false));
        let Some(drawn) =
            self.nodes[at].draws.lock_for(&[Draw { key, cost: 1, lease, approval: None }]).take_each(now)
        else {
            return false;
        };

        let is_low = entry.as_ref().is_some_and(|entry| entry.record_draw(1, drawn[0].remaining, now));
        self.drawn += 1;
        self.end(number, End::Admitted);
        if is_low {
            self.at_node(at, |lease_client, now| lease_client.on_low(now, key));
        } else if entry.is_none() && drawn[0].is_busy {
            self.at_node(at, |lease_client, now| {
                lease_client.track_busy(now, &[charge].into_iter().collect())
            });
        } else if drawn[0].hastens_report {
            self.at_node(at, LeaseClient::pump);
        }
        true
    }

    fn charge_of(&self, number: usize) -> Charge {
        let Request { key, stream, .. } = self.requests[number];
        Charge {
            quota: Arc::clone(&self.charge.quota),
            key: Key { value: key, ..self.charge.key },
            cost: stream.map_or(1, |stream| stream.reserved),
            is_late: stream.is_some(),
        }
    }

    fn admitted(&mut self, number: usize, mut late: Vec<LateCost>) {
        self.end(number, End::Admitted);
        let Request { node, stream, .. } = self.requests[number];
        if let Some((stream, late)) = stream.zip(late.pop()) {
            self.nodes[node].streams.insert(number, late);
            self.at(self.now + stream.duration_ns, Event::Settle { node, number });
        }
    }

    /// Ends a stream, unless its node has crashed.
    fn settle(&mut self, node: usize, number: usize) {
        let Some(late) = self.nodes[node].streams.remove(&number) else { return };
        let key = late.key;
        if late.settle(self.requests[number].stream.map(|stream| stream.cost)) {
            self.at_node(node, |lease_client, now| lease_client.on_low(now, key));
        }
    }

    fn wait(&mut self, at: usize, number: usize) {
        self.waits += 1;
        let charges = [self.charge_of(number)].into_iter().collect();
        let now = self.local_time(at);
        let id = self.nodes[at].lease_client.admit(now, charges, Payment::Any, now);
        self.nodes[at].open.insert(id, number);
        self.process_outputs(at);
    }

    fn end(&mut self, number: usize, end: End) {
        let remaining = self.remaining_of(self.requests[number].node, &self.charge_of(number));
        let request = &mut self.requests[number];
        request.remaining = remaining;
        (request.end, request.ended_at) = (Some(end), self.now);
        if end == End::Admitted {
            self.admissions.push((self.now, request.node));
        }
    }

    fn process_outputs(&mut self, at: usize) {
        while let Some(output) = self.nodes[at].lease_client.poll_output() {
            match output {
                Output::Register { nonce, .. } => match self.leader_of(at) {
                    Some(voter) => self.send(Event::Registers { voter, node: at, nonce }),
                    None => {
                        let answer = Err(LeaseError::Unreachable);
                        self.at(self.now, Event::Registered { node: at, nonce, answer });
                    }
                },
                Output::Send { request: ask, .. } => match self.leader_of(at) {
                    Some(voter) => self.send_batch(at, Event::Asks { voter, node: at, ask }),
                    None => {
                        let session = ask.session;
                        let seq = ask.seq;
                        let answer = Err(LeaseError::Unreachable);
                        self.at(self.now, Event::Answered { node: at, session, seq, answer });
                    }
                },
                Output::Report(report, pace) => {
                    let voter = self.leader().unwrap_or(self.nodes[at].voter);
                    self.send(Event::Reports { voter, node: at, report, pace });
                }
                Output::WakeAt(instant) => {
                    let due = self.nodes[at].clock.when(instant.0).max(self.now);
                    self.nodes[at].wake = Some(due);
                    self.at(due, Event::Wake { node: at });
                }
                Output::Resolve(id, verdict) => {
                    let number = self.nodes[at].open.remove(&id).expect("it waits");
                    match verdict {
                        Verdict::Ready(_, to_draw) if !to_draw.is_empty() => {
                            if !self.draw(at, number) {
                                self.wait(at, number);
                            }
                        }
                        Verdict::Ready(hold, _) => {
                            if let Some(late) = hold.commit(self.local_time(at), |_| {}) {
                                self.admitted(number, late);
                            } else {
                                self.wait(at, number);
                            }
                        }
                        Verdict::Over(rejected) => {
                            self.requests[number].retry_after = rejected[0].1;
                            self.end(number, End::Over);
                        }
                        Verdict::Undecided { .. } => self.end(number, End::Undecided),
                        Verdict::Overloaded | Verdict::KeysFull(_) => self.end(number, End::Overloaded),
                    }
                }
                Output::Publish(key, entry) => drop(self.nodes[at].entries.insert(key, entry)),
                Output::Withdraw(key) => drop(self.nodes[at].entries.remove(&key)),
                Output::Drained => {}
            }
        }
    }
}
