//! The states and events of the model check for draws and approvals.

use config::quota::Limit;

use super::holder::{Holder, Request};
use super::ideal::IdealBucket;
use super::leader::Leader;
use super::log::{Entry, Log};
use super::node::{Approval, Node, ReplicaReading, ReportKind};
use super::{KEY, OverAdmission, TICK_NS, hash};
use crate::approvals::approval_cap;
use crate::command::Register;
use crate::draws::{DrawReport, draw_size};
use crate::ids::{ClusterTime, RaftId, Revision, SessionId, Tokens};
use crate::ledger::Ledger;
use crate::limits::EffectiveLimits;
use crate::migration::allowances::allowance;

/// The cluster at the start, and how often each event may still occur.
#[derive(Clone, Copy, Debug, Hash)]
pub struct Bounds {
    pub limit: Limit,
    /// The limits that follow, in this order. `None` removes the quota.
    pub later_limits: &'static [Option<Limit>],
    pub nodes: usize,
    /// The nodes that start with a permit. The others join by their first report.
    pub permits: usize,
    pub starts_with_allowances: bool,
    pub has_partial_and_last_reports: bool,
    pub ticks: u8,
    /// Of all nodes together.
    pub reports: u8,
    pub duplicates: u8,
    pub delayed_replicas: u8,
    pub constraints: u8,
    pub drains: u8,
    pub lease_requests: u8,
    pub share_requests: u8,
    pub stalls: u8,
    /// Otherwise they begin with the first election.
    pub starts_with_approvals: bool,
    pub approvals: u8,
    pub cancellations: u8,
    pub elections: u8,
    pub leader_lags: u8,
    pub proposals: u8,
    pub toggles: u8,
}

/// A `usize` is the index of a node.
#[derive(Clone, Copy, Debug)]
pub enum Event {
    /// A tick that ends with an empty entry.
    Tick,
    /// A tick without an entry.
    Stall,
    /// A new leader has only just applied the last stamp, so cluster time loses the preceding stalls.
    ChangeLeader,
    Draw(usize, Tokens),
    CloseReport(usize, ReportKind),
    /// Can be repeated until the node has seen the result.
    CommitReport(usize),
    /// The network keeps a copy of the report, and can deliver it at any later time.
    Duplicate(usize),
    CommitDuplicate,
    /// The node's replica catches up with the ledger.
    Sync(usize),
    /// The same in two steps, between which the ledger can move on.
    SendReplica(usize),
    ReceiveReplica(usize),
    Constrain,
    /// A rival leases all that the ledger grants, spends it and reports it.
    Drain,
    Lease(Request),
    Share(Request),
    SpendHeld,
    ChangeLimit,
    SpendAllowances,
    EnableDraws,
    /// The leader with this index approves a cost. The reply can take any time.
    Approve {
        leader: usize,
        node: usize,
        cost: Tokens,
    },
    /// The second index is the approval's position at the node.
    SpendApproval(usize, usize),
    /// The node voids its oldest approval, and the leader learns of that.
    CancelApproval(usize),
    /// As `ChangeLeader`, with a handover. The old leader never learns of it.
    Elect,
    /// The leader ends the approvals, or begins them again.
    ToggleApprovals,
    /// The leader stops applying its entries, until `LeaderCatchesUp`.
    LeaderLags,
    LeaderCatchesUp,
    /// `Drain` in two steps, between which other entries can commit.
    ProposeDrain,
    CommitDrain,
}

/// Everything but the ledger.
#[derive(Clone, Debug, Hash)]
struct Environment {
    left: Bounds,
    leader_time_ns: u64,
    ideal: IdealBucket,
    nodes: Vec<Node>,
    holder: Holder,
    rival: SessionId,
    /// The last one leads.
    leaders: Vec<Leader>,
    duplicate: Option<DrawReport>,
    in_allowances: Tokens,
    /// The table of the last lowering, and the largest draw or cap of approvals before it.
    lowering: Option<(Revision, Tokens)>,
}

#[derive(Clone)]
pub struct Model {
    log: Log,
    env: Environment,
    /// The events that led here. Not part of the state.
    trace: Vec<Event>,
}

impl Model {
    pub fn new(bounds: &Bounds) -> Self {
        let mut ledger = Ledger::with_bounds(1, 64);
        ledger.keep_spent();
        ledger.set_limits(EffectiveLimits::of(KEY.limit, bounds.limit));
        let mut register =
            || ledger.register(&Register { node: RaftId(ledger.sessions().count()), nonce: 0 });
        let mut env = Environment {
            left: *bounds,
            leader_time_ns: 0,
            ideal: IdealBucket::full(bounds.limit),
            nodes: (0..bounds.nodes).map(|_| Node::new(register())).collect(),
            holder: Holder::new(register()),
            rival: register(),
            leaders: vec![Leader::default()],
            duplicate: None,
            in_allowances: 0,
            lowering: None,
        };
        if bounds.starts_with_allowances {
            ledger.count_nodes();
            env.in_allowances =
                ledger.sessions().nodes() * allowance(&bounds.limit).map_or(0, |part| part.burst);
        } else {
            ledger.enable_draws();
        }

        let mut model = Self { log: Log::new(ledger), env, trace: Vec::new() };
        if bounds.starts_with_approvals {
            model.begin_handover(true);
        }
        // The first round begins the permits, and the second syncs the resulting table.
        for index in (0..bounds.permits).chain(0..bounds.permits) {
            model.sync(index);
            model.env.nodes[index].close_report(ReportKind::Complete);
            model.commit_report(model.env.nodes[index].in_flight.clone());
            model.sync(index);
        }
        model
    }

    /// The events that can occur next.
    pub fn events(&self) -> Vec<Event> {
        let Environment { left, holder, .. } = &self.env;
        let has_draws = self.log.ledger.has_draws();
        let leader = self.leader();
        let has_approvals = self.log.ledger.handover().is_some();
        let candidates = [
            (Event::Elect, left.elections > 0 && has_draws),
            (Event::LeaderLags, left.leader_lags > 0 && has_approvals && leader.stale_view.is_none()),
            (Event::ToggleApprovals, left.toggles > 0 && has_draws && leader.stale_view.is_none()),
            (Event::LeaderCatchesUp, leader.stale_view.is_some()),
            (Event::ProposeDrain, left.proposals > 0 && has_approvals && leader.proposed.is_none()),
            (Event::CommitDrain, leader.proposed.is_some()),
            (Event::Tick, left.ticks > 0),
            (Event::Stall, left.stalls > 0),
            (Event::ChangeLeader, !has_approvals && self.now() > self.log.ledger.cluster_time()),
            (Event::CommitDuplicate, self.env.duplicate.is_some()),
            (Event::Constrain, left.constraints > 0 && has_draws && !self.is_constrained()),
            (Event::Drain, left.drains > 0 && self.grantable() > 0),
            (Event::Lease(Request::Acquire), left.lease_requests > 0),
            (Event::Lease(Request::Renew), left.lease_requests > 0 && holder.has_lease()),
            (Event::Lease(Request::Return), left.lease_requests > 0 && holder.has_lease()),
            (Event::Share(Request::Acquire), left.share_requests > 0),
            (Event::Share(Request::Renew), left.share_requests > 0 && holder.has_share()),
            (Event::Share(Request::Return), left.share_requests > 0 && holder.has_share()),
            (Event::SpendHeld, holder.spendable() > 0),
            (Event::ChangeLimit, !left.later_limits.is_empty() && has_draws),
            (Event::SpendAllowances, self.env.in_allowances > 0),
            (Event::EnableDraws, !has_draws),
        ];

        let mut events: Vec<Event> = possible(candidates).collect();
        if has_draws {
            events.extend((0..left.nodes).flat_map(|index| self.node_events(index)));
        }
        if has_approvals {
            events.extend((0..left.nodes).flat_map(|index| self.approval_events(index)));
        }
        events
    }

    fn approval_events(&self, node: usize) -> Vec<Event> {
        let Environment { left, leaders, nodes, .. } = &self.env;
        let approvals = 0..nodes[node].approvals.len();

        let spendable = approvals.clone().filter(|position| nodes[node].can_spend(*position));
        let mut events: Vec<Event> = spendable.map(|position| Event::SpendApproval(node, position)).collect();
        if left.cancellations > 0 && !approvals.is_empty() {
            events.push(Event::CancelApproval(node));
        }
        if left.approvals == 0 {
            return events;
        }

        // A request that is not approved changes nothing.
        for (index, leader) in leaders.iter().enumerate() {
            for cost in 1..=leader.view(&self.log).ledger.tables.newest().approval_cap(KEY) {
                let request = nodes[node].clone().request_approval(cost);
                if leader.clone().approve(&self.log, self.now(), request).is_some() {
                    events.push(Event::Approve { leader: index, node, cost });
                }
            }
        }
        events
    }

    fn node_events(&self, index: usize) -> impl Iterator<Item = Event> {
        let left = &self.env.left;
        let node = &self.env.nodes[index];
        let can_report = left.reports > 0 && node.in_flight.is_none();
        let can_vary = can_report && left.has_partial_and_last_reports;
        let candidates = [
            (Event::CloseReport(index, ReportKind::Complete), can_report),
            (Event::CloseReport(index, ReportKind::Partial), can_vary && node.unreported > 0),
            (Event::CloseReport(index, ReportKind::Last), can_vary && node.replica.has_permit),
            (Event::CommitReport(index), node.in_flight.is_some()),
            (Event::Duplicate(index), left.duplicates > 0 && node.in_flight.is_some()),
            (Event::Sync(index), node.incoming.is_none()),
            (Event::SendReplica(index), left.delayed_replicas > 0 && node.incoming.is_none()),
            (Event::ReceiveReplica(index), node.incoming.is_some()),
        ];
        possible(candidates).chain((1..=node.drawable()).map(move |cost| Event::Draw(index, cost)))
    }

    /// The state after an event. Prints the trace if the event exceeds the bound.
    pub fn after(&self, event: Event) -> Result<Self, OverAdmission> {
        let mut next = self.clone();
        next.trace.push(event);
        let admitted = next.apply(event);
        next.forget_settled_approvals();
        next.env.ideal.spend(admitted).inspect_err(|_| next.print_trace())?;

        let outstanding =
            next.env.lowering.map_or(0, |_| next.env.holder.capacity(&next.log.ledger) + next.old_draws());
        next.env.ideal.cap(outstanding);

        let can_report = next.env.left.reports > 0;
        next.env.nodes.iter_mut().for_each(|node| node.normalize(can_report));
        Ok(next)
    }

    /// Checks that the bound holds if every node spends all that it can, and the ledger grants all that it
    /// can.
    pub fn check(&self) -> Result<(), OverAdmission> {
        let env = &self.env;
        let drawable: Tokens = env.nodes.iter().map(Node::drawable).sum();
        let spendable = drawable + env.holder.spendable() + env.in_allowances + self.grantable();
        env.ideal.clone().spend(spendable).inspect_err(|_| self.print_trace())
    }

    pub fn fingerprint(&self) -> u64 {
        hash((self.log.fingerprint, &self.env))
    }

    fn print_trace(&self) {
        println!("over the bound after {:?}", self.trace);
    }

    /// Returns the tokens that the event admits.
    fn apply(&mut self, event: Event) -> Tokens {
        let env = &mut self.env;
        env.left.count(event);

        match event {
            Event::Draw(index, cost) => {
                env.nodes[index].draw(cost);
                return cost;
            }
            Event::Drain => return self.commit_grant(Entry::Drain(self.env.rival, self.leader().approved())),
            Event::CommitDrain => {
                let approved = env.leader_mut().proposed.take().expect("a grant is in flight");
                return self.commit_grant(Entry::Drain(self.env.rival, approved));
            }
            Event::SpendApproval(index, position) => return env.nodes[index].spend_approval(position),
            Event::SpendHeld => return env.holder.spend_all(),
            Event::SpendAllowances => return std::mem::take(&mut env.in_allowances),
            Event::Tick => {
                env.tick();
                self.commit(Entry::Empty);
            }
            Event::Stall => env.tick(),
            Event::ChangeLeader => env.leader_time_ns = self.log.ledger.cluster_time().0,
            Event::CloseReport(index, kind) => env.nodes[index].close_report(kind),
            Event::CommitReport(index) => self.commit_report(self.env.nodes[index].in_flight.clone()),
            Event::Duplicate(index) => env.duplicate = env.nodes[index].in_flight.clone(),
            Event::CommitDuplicate => self.commit_report(self.env.duplicate.clone()),
            Event::Sync(index) => self.sync(index),
            Event::SendReplica(index) => self.env.nodes[index].incoming = Some(self.read_replica(index)),
            Event::ReceiveReplica(index) => {
                let node = &mut env.nodes[index];
                node.set_replica(node.incoming.expect("a replica was sent"));
            }
            Event::Constrain => self.commit(Entry::Constrain),
            Event::Lease(request) => {
                return self.commit_grant(Entry::Lease(
                    self.env.holder.clone(),
                    request,
                    self.leader().approved(),
                ));
            }
            Event::Share(request) => {
                return self.commit_grant(Entry::Share(
                    self.env.holder.clone(),
                    request,
                    self.leader().approved(),
                ));
            }
            Event::ProposeDrain => {
                let leader = env.leader_mut();
                leader.proposed = Some(leader.approved());
            }
            Event::Approve { leader, node, cost } => self.approve(leader, node, cost),
            Event::CancelApproval(index) => {
                let node = &mut env.nodes[index];
                let id = node.approvals.remove(0).id;
                env.leaders.iter_mut().for_each(|leader| leader.approvals.cancel(node.session, id));
            }
            Event::LeaderLags => self.stop_applying(),
            Event::LeaderCatchesUp => env.leader_mut().catch_up(),
            Event::Elect => {
                self.stop_applying();
                self.env.leaders.push(Leader::default());
                self.env.leader_time_ns = self.log.ledger.cluster_time().0;
                self.begin_handover(true);
            }
            Event::ToggleApprovals => self.begin_handover(!self.log.ledger.has_approvals()),
            Event::ChangeLimit => self.change_limit(),
            Event::EnableDraws => {
                env.in_allowances = 0;
                self.commit(Entry::EnableDraws);
            }
        }
        0
    }

    fn commit(&mut self, entry: Entry) {
        self.log.commit(self.now(), entry);
    }

    /// Returns the tokens that the rival has spent.
    fn commit_grant(&mut self, entry: Entry) -> Tokens {
        let outcome = self.log.commit(self.now(), entry);
        if let Some(holder) = outcome.holder {
            self.env.holder = holder;
        }
        self.env.leader_mut().on_grant_committed();
        outcome.drained
    }

    fn commit_report(&mut self, report: Option<DrawReport>) {
        let mut report = report.expect("a report was sent");
        let ledger = self.leader().view(&self.log).ledger.clone();
        if report.seq > ledger.permits().last_report(report.session) {
            self.env.leader_mut().approvals.on_report(&ledger, &mut report);
        }
        self.commit(Entry::Report(report));
    }

    fn leader(&self) -> &Leader {
        self.env.leaders.last().expect("there is a leader")
    }

    fn begin_handover(&mut self, has_approvals: bool) {
        self.commit(Entry::Handover(has_approvals));
        let handover = self.log.ledger.handover().expect("it has just begun");
        self.env.leader_mut().approvals.on_handover_begun(handover.table);
    }

    fn stop_applying(&mut self) {
        let now = self.now();
        self.env.leader_mut().stop_applying(&self.log, now);
    }

    fn approve(&mut self, leader: usize, node: usize, cost: Tokens) {
        let now = self.now();
        let node = &mut self.env.nodes[node];
        let request = node.request_approval(cost);
        let id = request.id;
        let table = self.env.leaders[leader].approve(&self.log, now, request).expect("the event is possible");
        node.approvals.push(Approval { id, cost, table });
    }

    /// The leader forgets approvals as early as it can, which leaves the least for them.
    fn forget_settled_approvals(&mut self) {
        let ledger = self.leader().view(&self.log).ledger.clone();
        self.env.leader_mut().approvals.forget_settled(&ledger);
    }

    fn change_limit(&mut self) {
        let next = *self.env.left.later_limits.split_off_first().expect("another limit follows");
        self.commit(Entry::SetLimit(next));

        // The ideal bucket of a removed quota continues under its last limit.
        let Some(new) = next else { return };
        let old = self.env.ideal.limit;
        if new.burst < old.burst || new.tokens < old.tokens {
            let earlier_draw = self.env.lowering.map_or(0, |(_, draw)| draw);
            let cap = if self.log.ledger.handover().is_some() { approval_cap(&old) } else { 0 };
            let draw = draw_size(&old, 1).max(cap).max(earlier_draw);
            self.env.lowering = Some((self.log.ledger.draw_version().table, draw));
        }
        self.env.ideal.change(new, self.old_draws());
    }

    /// One old draw for each node that has a permit, and whose replica lacks the last lowering.
    fn old_draws(&self) -> Tokens {
        let Some((table, draw)) = self.env.lowering else { return 0 };
        let is_lagging =
            |node: &&Node| node.is_behind(table) && self.log.ledger.permits().is_held_by(node.session);
        draw * self.env.nodes.iter().filter(is_lagging).count() as u64
    }

    fn sync(&mut self, index: usize) {
        let replica = self.read_replica(index);
        self.env.nodes[index].set_replica(replica);
    }

    fn read_replica(&self, index: usize) -> ReplicaReading {
        self.log.read_replica(self.env.nodes[index].session, self.now())
    }

    fn now(&self) -> ClusterTime {
        ClusterTime(self.env.leader_time_ns)
    }

    fn grantable(&self) -> Tokens {
        let ledger = &self.log.ledger;
        let for_approvals = ledger.left_for_approvals(KEY, &self.leader().approved());
        ledger.shadow(KEY, self.now()).map_or(0, |view| view.bucket.grantable(view.set_aside + for_approvals))
    }

    fn is_constrained(&self) -> bool {
        self.log.ledger.pages.get(&KEY).is_some_and(|bucket| bucket.constraint.is_some())
    }
}

fn possible<const N: usize>(candidates: [(Event, bool); N]) -> impl Iterator<Item = Event> {
    candidates.into_iter().filter_map(|(event, is_possible)| is_possible.then_some(event))
}

impl Environment {
    fn tick(&mut self) {
        self.leader_time_ns += TICK_NS;
        self.ideal.tick();
        self.holder.tick();
        self.nodes.iter_mut().for_each(Node::tick);
        self.leaders.iter_mut().for_each(Leader::tick);
    }

    fn leader_mut(&mut self) -> &mut Leader {
        self.leaders.last_mut().expect("there is a leader")
    }
}

impl Bounds {
    fn count(&mut self, event: Event) {
        match event {
            Event::Tick => self.ticks -= 1,
            Event::Stall => self.stalls -= 1,
            Event::CloseReport(..) => self.reports -= 1,
            Event::Duplicate(_) => self.duplicates -= 1,
            Event::SendReplica(_) => self.delayed_replicas -= 1,
            Event::Constrain => self.constraints -= 1,
            Event::Drain => self.drains -= 1,
            Event::Lease(_) => self.lease_requests -= 1,
            Event::Share(_) => self.share_requests -= 1,
            Event::Approve { .. } => self.approvals -= 1,
            Event::CancelApproval(_) => self.cancellations -= 1,
            Event::Elect => self.elections -= 1,
            Event::ToggleApprovals => self.toggles -= 1,
            Event::LeaderLags => self.leader_lags -= 1,
            Event::ProposeDrain => self.proposals -= 1,
            _ => {}
        }
    }
}
