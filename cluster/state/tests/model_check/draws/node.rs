//! A node that draws from one key and spends approvals of it, by the rules of `Draws` and `DrawReports` in the crate `quota`.

use world::BootNs;

use super::{KEY, TICK_NS, VALID_TICKS};
use crate::approvals::{ApprovalId, ApprovalReport, ApprovalRequest, TokensByKey};
use crate::draws::{DrawReport, DrawVersion};
use crate::ids::{ClusterTime, Revision, SessionId, Tokens};
use crate::ledger::Ledger;
use crate::replica::LedgerReplica;

/// All that a node reads from a [`LedgerReplica`]. Replicas that agree in this are one state of the search.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub struct ReplicaReading {
    version: DrawVersion,
    pub has_permit: bool,
    last_report: u64,
    /// In this tick and the following ones. After those, the permit is valid only by a newer replica.
    draw_limits: [Tokens; VALID_TICKS],
    /// Both are 0 without approvals.
    approval_limit: Tokens,
    oldest_valid_table: Revision,
}

impl ReplicaReading {
    pub fn new(ledger: &Ledger, session: SessionId, time: ClusterTime) -> Self {
        let replica = LedgerReplica::new(ledger.clone(), 0, time, BootNs(0));
        let draw_limit = |ticks: usize| {
            let bucket = replica.bucket(KEY, BootNs(ticks as u64 * TICK_NS));
            bucket.map_or(0, |bucket| replica.draw_limit(KEY, &bucket))
        };
        let has_approvals = ledger.handover().is_some();
        Self {
            approval_limit: if has_approvals { replica.approval_limit(KEY) } else { 0 },
            oldest_valid_table: if has_approvals { replica.oldest_valid_table() } else { Revision(0) },
            version: ledger.draw_version(),
            has_permit: ledger.permits().is_held_by(session),
            last_report: ledger.permits().last_report(session),
            draw_limits: std::array::from_fn(draw_limit),
        }
    }

    fn tick(&mut self) {
        self.draw_limits[0] = 0;
        self.draw_limits.rotate_left(1);
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReportKind {
    Complete,
    /// Sent for other keys, and leaves the draws of this key for later.
    Partial,
    Last,
}

/// An approval on its way to the node.
#[derive(Clone, Copy, Debug, Hash)]
pub struct Approval {
    pub id: ApprovalId,
    pub cost: Tokens,
    pub table: Revision,
}

#[derive(Clone, Debug, Default, Hash)]
pub struct Node {
    pub session: SessionId,
    pub replica: ReplicaReading,
    /// A newer replica that is on its way to the node.
    pub incoming: Option<ReplicaReading>,
    pub unreported: Tokens,
    pub in_flight: Option<DrawReport>,
    reported: Tokens,
    /// The version by which the oldest unreported token was drawn.
    oldest: Option<DrawVersion>,
    seq: u64,
    /// Oldest first.
    pub approvals: Vec<Approval>,
    last_approval: ApprovalId,
    /// The approvals that have paid some of the unreported tokens.
    spent_approvals: Vec<ApprovalId>,
    /// The ticks for which the permit is still valid, including this one.
    permit_ticks: usize,
    /// The same for the permit that the report in flight obtains.
    renewed_ticks: usize,
}

impl Node {
    pub fn new(session: SessionId) -> Self {
        Self { session, ..Self::default() }
    }

    pub fn tick(&mut self) {
        self.permit_ticks = self.permit_ticks.saturating_sub(1);
        self.renewed_ticks = self.renewed_ticks.saturating_sub(1);
        self.replica.tick();
        self.incoming.iter_mut().for_each(ReplicaReading::tick);
    }

    /// Clears what can no longer affect the node, so that equivalent states are equal.
    pub fn normalize(&mut self, can_report: bool) {
        self.replica.draw_limits[self.permit_ticks..].fill(0);
        if can_report {
            return;
        }

        self.oldest = None;
        self.replica.version.constraint = 0;
        if self.permit_ticks == 0 && self.renewed_ticks == 0 {
            *self = Self { in_flight: self.in_flight.take(), ..Self::new(self.session) };
        }
    }

    /// Whether the node may draw, now or later, by a table before this one.
    pub fn is_behind(&self, table: Revision) -> bool {
        self.replica.version.table < table && (self.permit_ticks > 0 || self.renewed_ticks > 0)
    }

    /// The highest cost that the node admits now.
    pub fn drawable(&self) -> Tokens {
        if self.permit_ticks == 0 {
            return 0;
        }
        self.replica.draw_limits[0].saturating_sub(self.unreported + self.reported)
    }

    pub fn draw(&mut self, cost: Tokens) {
        self.oldest.get_or_insert(self.replica.version);
        self.unreported += cost;
    }

    pub fn request_approval(&mut self, cost: Tokens) -> ApprovalRequest {
        self.last_approval.0 += 1;
        ApprovalRequest {
            session: self.session,
            id: self.last_approval,
            costs: TokensByKey::from([(KEY, cost)]),
            recently_rejected: Vec::new(),
        }
    }

    /// Whether it can spend the approval at this position.
    pub fn can_spend(&self, position: usize) -> bool {
        let Approval { cost, table, .. } = self.approvals[position];
        self.permit_ticks > 0
            && table >= self.replica.oldest_valid_table
            && self.unreported + self.reported + cost <= self.replica.approval_limit
    }

    /// Returns the cost.
    pub fn spend_approval(&mut self, position: usize) -> Tokens {
        let Approval { id, cost, .. } = self.approvals.remove(position);
        self.spent_approvals.push(id);
        self.draw(cost);
        cost
    }

    pub fn close_report(&mut self, kind: ReportKind) {
        let is_last = kind == ReportKind::Last;
        if is_last {
            self.permit_ticks = 0;
        }
        if kind != ReportKind::Partial {
            self.reported = std::mem::take(&mut self.unreported);
            self.oldest = None;
            self.spent_approvals.clear();
        }

        let ids = self.approvals.iter().map(|approval| &approval.id).chain(&self.spent_approvals);
        let mut open = Vec::from_iter(ids.map(|id| (*id, KEY)));
        open.sort_unstable();
        let approvals = ApprovalReport { last: self.last_approval, open, leader: None };

        let synced = self.oldest.unwrap_or(self.replica.version);
        let draws = if self.reported > 0 { vec![(KEY, self.reported)] } else { Vec::new() };
        self.seq += 1;
        self.renewed_ticks = VALID_TICKS;
        self.in_flight =
            Some(DrawReport { session: self.session, seq: self.seq, synced, is_last, draws, approvals });
    }

    pub fn set_replica(&mut self, replica: ReplicaReading) {
        if self.replica.has_permit && !replica.has_permit {
            self.permit_ticks = 0;
            self.unreported = 0;
            self.reported = 0;
            self.oldest = None;
            self.approvals.clear();
            self.spent_approvals.clear();
        }
        self.replica = replica;
        self.incoming = None;

        if self.in_flight.take_if(|report| report.seq <= replica.last_report).is_some() {
            self.reported = 0;
            if replica.has_permit {
                self.permit_ticks = self.renewed_ticks;
            }
            self.renewed_ticks = 0;
        }
    }
}
