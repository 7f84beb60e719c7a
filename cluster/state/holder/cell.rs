//! This node's figures for one account.

use std::collections::BTreeMap;

use config::quota::Quota;
use world::BootNs;

use super::prefetch::Demand;
use super::request::{Owner, Settlement, Ticket};
use super::waiters::WaiterId;
use crate::accounts::{AccountId, CostByTerms, Label, Minute, ModelUsage, ReportItem, SettledLosses};

/// How many waiting requests of one account are examined at once.
pub(super) const WAITERS_EXAMINED_MAX: usize = 32;

/// How soon a cell must be reported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Urgency {
    #[default]
    None,
    /// Once per second, however many reports are sent in between.
    Periodic,
    /// With the next report, which is sent within a second.
    Routine,
    Immediate,
}

/// What the ledger has not booked yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Unbooked {
    pub used: u64,
    pub overage: u64,
    pub lost: u64,
    /// A part of `lost`.
    pub settled_losses: SettledLosses,
    pub models: ModelUsage,
    pub by_terms: CostByTerms,
    /// Taken without a lease.
    pub drawn: u64,
}

impl Unbooked {
    /// An item that reports these amounts, and returns the whole lease.
    pub fn to_item(&self, account: AccountId) -> ReportItem {
        let Self { used, overage, lost, .. } = *self;
        let mut item = ReportItem {
            used,
            overage,
            lost,
            models: self.models.clone(),
            by_terms: self.by_terms.clone(),
            ..ReportItem::empty(account)
        };
        self.settled_losses.report_in(&mut item);
        item
    }

    pub fn is_empty(&self) -> bool {
        [self.used, self.overage, self.lost, self.drawn] == [0; 4]
    }
}

#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone))]
pub(super) struct Cell {
    /// Kept while the account may have to be opened.
    pub label: Option<Label>,
    /// Whose share of the table the cell counts against. `None` for a key that needs no share.
    pub owner: Option<Owner>,
    /// The account belongs to a concurrency limit.
    pub is_slots: bool,
    /// The end of its period, while the cell keeps the holder from settling that period.
    pub unsettled_end: Option<Minute>,
    /// Its period has ended, so only a lease lets it report the requests that are still open.
    pub has_ended: bool,
    /// The amount of a request that did not fit, until it is reported.
    pub rejected: u64,
    /// Leased or drawn, and not reserved.
    pub available: u64,
    /// Held by requests that have not been settled.
    pub reserved: u64,
    /// The number of unsettled tickets, including overage.
    pub open: u64,
    /// The lease in the ledger, as of the last applied report.
    pub leased: u64,
    pub unreported: Unbooked,
    /// The cell's usage in a pending report. At most one pending report includes the cell.
    pub in_flight: Option<Unbooked>,
    /// The sequence number of the last report that included the cell.
    pub report_seq: u64,
    /// The same for the reports that have been applied.
    pub booked_seq: u64,
    pub urgency: Urgency,
    /// The total of all waiting requests that charge this account, even if they wait for another one.
    pub wanted: u64,
    /// The waiting requests for which `available` does not suffice, with their amounts.
    pub blocked: BTreeMap<WaiterId, u64>,
    /// The requests that wait for their turn, with the seconds of their arrival. They are not in `wanted`.
    pub queued: BTreeMap<WaiterId, u64>,
    /// [`ReportItem::queued_since`] of the last report.
    pub reported_queue: Option<u64>,
    pub demand: Demand,
    pub last_request_at: BootNs,
    /// Since when this node has seen the account constrained.
    pub constrained_since: Option<BootNs>,
    /// After a report that got nothing: when to request a lease again.
    pub retry_at: BootNs,
    /// After a report that got less than its prefetch: when to try that again.
    pub prefetch_at: BootNs,
}

impl Cell {
    pub fn unbooked(&self) -> impl Iterator<Item = &Unbooked> {
        std::iter::once(&self.unreported).chain(&self.in_flight)
    }

    /// What counts against the limit, and is not in the replica yet.
    pub fn consumed(&self, quota: &Quota) -> u64 {
        let lost = |usage: &Unbooked| usage.settled_losses.counted(usage.lost, quota);
        self.unbooked().fold(0, |sum, usage| sum.saturating_add(usage.used).saturating_add(lost(usage)))
    }

    /// The part of the draw that is in use. It returns when the replica has applied its report.
    pub fn drawn(&self) -> u64 {
        self.unbooked().fold(0, |sum, usage| sum.saturating_add(usage.drawn))
    }

    /// The smallest amount that a blocked request needs, among the oldest ones.
    pub fn smallest_blocked(&self) -> Option<u64> {
        self.blocked.values().take(WAITERS_EXAMINED_MAX).copied().min()
    }

    /// The part of its lease that the cell keeps in the next report.
    pub fn retained(&self) -> u64 {
        let held = self.available.saturating_add(self.reserved);

        // Only a lease keeps the account of an ended period open, so open requests need one even if they have
        // reserved nothing.
        if self.has_ended && self.open > 0 { held.max(1) } else { held }
    }

    /// Whether requests are open, and the ledger already has a lease for all of them.
    pub fn lease_covers_open_requests(&self) -> bool {
        self.open > 0 && self.leased > 0 && self.in_flight.is_none() && self.drawn() == 0
    }

    /// Whether the ledger's figures differ from this cell's.
    pub fn has_changes(&self) -> bool {
        !self.unreported.is_empty() || self.leased != self.retained()
    }

    /// How soon to report changes that nothing waits for. A busy key has new usage all the time, so it would
    /// be in every report.
    pub fn usage_urgency(&self) -> Urgency {
        let may_wait = self.demand.is_busy() && self.constrained_since.is_none();
        if may_wait { Urgency::Periodic } else { Urgency::Routine }
    }

    /// Whether any request on this node waits for the account.
    pub fn is_contended(&self) -> bool {
        !self.blocked.is_empty() || !self.queued.is_empty()
    }

    /// Whether the fast path may have the cell: no request here or elsewhere waits for its settlements.
    pub fn is_lendable(&self) -> bool {
        let is_awaited = self.is_contended() || self.wanted > 0 || self.constrained_since.is_some();
        !self.has_ended && !is_awaited
    }

    /// What to report about the queue: the second in which its oldest request arrived.
    pub fn queued_since(&self) -> Option<u64> {
        self.queued.values().next().copied()
    }

    /// Ends one open ticket, and attributes its cost to its model and its terms.
    pub fn close_ticket(&mut self, ticket: &Ticket, cost: Settlement<'_>) {
        self.open -= 1;
        if let Some(model) = cost.model {
            self.unreported.models.add(model, cost.used);
        }
        if let Some(terms) = ticket.terms
            && cost.spent() > 0
        {
            self.unreported.by_terms.add(terms, cost.used);
        }
    }

    /// Whether the cell holds nothing, has nothing to report, and is not needed by any request.
    pub fn is_unused(&self) -> bool {
        [self.available, self.open, self.leased, self.wanted, self.rejected] == [0; 5]
            && self.unreported.is_empty()
            && self.in_flight.is_none()
            && self.queued.is_empty()
            && self.reported_queue.is_none()
    }

    /// The cell's state for a model checker, without the sequence numbers, which would keep equivalent states
    /// from merging.
    #[cfg(test)]
    pub fn model_state(&self) -> String {
        format!("{:?}", Self { report_seq: 0, booked_seq: 0, ..self.clone() })
    }
}
