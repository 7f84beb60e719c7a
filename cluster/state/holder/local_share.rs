//! Admits requests without a quorum (docs/internals/quorum-loss.md).
//!
//! With 900 of a monthly quota left and three nodes, each node may spend 300. The journal records that. Of 10
//! concurrency slots, each node may use 4. With `rate_limits: whole`, the share of a concurrency limit, or of
//! a quota per minute or hour, is all that is left.

use std::time::Duration;

use config::period::PeriodKind;
use config::quorum_loss::RateLimits;
use config::quota::{Mode, OnQuorumLoss};
use world::{BootNs, UnixMs};

use super::Holder;
use super::assessment::{Assessment, Check};
use super::cells::Cells;
use super::journal::{JournalRecord, JournalWrite};
use super::remaining::{remaining, status};
use super::request::{Charge, Funding, Owner, RejectionReason, Request, Settlement, Ticket};
use super::review::Context;
use crate::accounts::{LocalReport, Minute, Position, UNLIMITED};
use crate::outage::{Outage, RECOVERY};

/// How this node divides quotas during an outage, and shortly afterwards.
#[derive(Clone, Copy, Debug)]
pub(super) struct LocalTerms {
    outage: Outage,
    /// The calendar, continued by this node's clocks.
    minute: Minute,
    /// When the outage was last observed.
    seen_at: BootNs,
}

impl LocalTerms {
    /// The fraction of an account that this node may admit. Money and periods above an hour are always
    /// divided.
    fn fraction(&self, position: &Position<'_>) -> RateLimits {
        let quota = position.quota;
        let has_short_period = matches!(quota.period, Some(PeriodKind::Minute | PeriodKind::Hour));
        let limits_rate = position.is_slots || (has_short_period && !quota.unit.is_money());
        if limits_rate { self.outage.policy.rate_limits } else { RateLimits::Share }
    }

    fn share(&self, position: &Position<'_>) -> u64 {
        share_of(position, self.fraction(position).divisor(self.outage.nodes))
    }
}

/// A charge that the local share can pay.
#[derive(Clone, Copy, Debug)]
pub(super) struct LocalFit {
    share: u64,
    /// The request must wait until the journal has its reservation on disk.
    pub needs_write: bool,
    /// A shadow quota would have rejected it.
    is_overage: bool,
}

/// A node's part of what an account has left. It is rounded up, so that a limit of 2 still admits requests on
/// three nodes.
fn share_of(position: &Position<'_>, nodes: u64) -> u64 {
    let balance = &position.balance;
    let left =
        if position.is_slots { balance.limit.into() } else { balance.remaining - i128::from(balance.leased) };
    u64::try_from(left.max(0)).unwrap_or(u64::MAX).div_ceil(nodes)
}

impl<'a> Context<'a> {
    /// Assesses a charge against the local share. `None` if the `regular` result applies.
    #[cold]
    pub(super) fn assess_locally(
        &self,
        cells: &Cells,
        request: &Request<'_>,
        charge: &Charge,
        regular: Check,
    ) -> Option<Assessment<'a>> {
        let terms = self.local_terms?;
        if self.is_draining || matches!(regular, Check::Uncounted) {
            return None;
        }
        // After the outage, the share pays only for what the cluster still leaves undecided.
        let is_undecided = matches!(regular, Check::Rejected(RejectionReason::Undecided));
        if !self.is_cut_off && !is_undecided {
            return None;
        }

        let position = self.accounts.position_at(charge.key, terms.minute)?;
        let never_rejects = position.balance.limit == UNLIMITED || position.quota.mode == Mode::Shadow;
        let may_share =
            position.quota.on_quorum_loss == OnQuorumLoss::LocalShare && terms.outage.allows_local_shares();
        if !(never_rejects || may_share) {
            return None;
        }

        let share = if never_rejects { UNLIMITED } else { terms.share(&position) };
        let fraction = terms.fraction(&position);
        let mut status = status(&position, cells.get(position.id));
        let check = if position.is_slots {
            let in_use = cells.slots_in_use(position.id);
            status.remaining = position.balance.limit.saturating_sub(in_use);
            check_slot(share, fraction, in_use)
        } else {
            // The replica lacks what the local share has paid, so the response headers subtract it.
            status.reserve(cells.journal.get(position.id).map_or(0, |usage| usage.spent));
            check_amount(cells, request, charge, &position, share, fraction)
        };

        // While a leader may still respond, a request beyond the share waits for it.
        let is_final = matches!(check, Check::Local(_)) || (self.has_no_quorum && !charge.is_shadow);
        if !is_final {
            return None;
        }
        Some(Assessment { position: Some(position), status, check })
    }

    /// Whether so little is left that no node's share could pay `amount`.
    pub(super) fn exceeds_local_shares(&self, position: &Position<'_>, amount: u64) -> bool {
        let Some(terms) = self.local_terms else { return false };
        self.has_no_quorum
            && position.quota.on_quorum_loss == OnQuorumLoss::LocalShare
            && i128::from(terms.share(position)) < position.required(amount)
    }

    /// Takes the charge at `index` from the local share.
    pub(super) fn reserve_locally(
        &self,
        cells: &mut Cells,
        request: &Request<'_>,
        index: usize,
        position: &Position<'_>,
        fit: LocalFit,
        ticket: &mut Ticket,
    ) {
        let id = position.id;
        ticket.account = id;
        ticket.funding = Funding::Local { is_overage: fit.is_overage, needs_write: fit.needs_write };
        ticket.deduct_from_status();

        if position.is_slots {
            *cells.local_slots.entry(id).or_default() += 1;
            return;
        }

        let calendar = self.accounts.calendar().unwrap_or(0);
        if cells.journal.get(id).is_none() {
            // Fixed windows are never listed, so they need no label.
            let label = if position.quota.is_fixed_window() { None } else { Some((request.label)(index)) };
            cells.journal.open(position, fit.share, Owner::of(request.tenant, id.key), label, calendar);
        }

        let minute = self.local_terms.map_or(calendar, |terms| terms.minute);
        cells.journal.reserve(id, ticket.amount, minute);
    }
}

/// Checks a charge against this node's `share` of a concurrency limit.
fn check_slot(share: u64, fraction: RateLimits, in_use: u64) -> Check {
    if share == 0 || (fraction == RateLimits::Whole && in_use >= share) {
        Check::Rejected(RejectionReason::ConcurrencyExceeded)
    } else if in_use >= share {
        // The other nodes may have free slots, so the client need not have reached its limit.
        Check::Rejected(RejectionReason::Undecided)
    } else {
        Check::Local(LocalFit { share, needs_write: false, is_overage: false })
    }
}

/// Checks a charge against this node's `share` of a calendar quota.
fn check_amount(
    cells: &Cells,
    request: &Request<'_>,
    charge: &Charge,
    position: &Position<'_>,
    share: u64,
    fraction: RateLimits,
) -> Check {
    let journal = &cells.journal;
    let id = position.id;
    if !journal.has_room(id, &Owner::of(request.tenant, id.key)) {
        return Check::Rejected(RejectionReason::Overloaded);
    }

    let usage = journal.get(id);
    let unreported = usage.map_or(0, |usage| usage.unreported.used);
    let left = remaining(position, cells.get(id)) - i128::from(unreported);
    let is_exhausted = position.balance.limit != UNLIMITED && left < position.required(charge.amount);
    if share == UNLIMITED || charge.is_shadow {
        return Check::Local(LocalFit { share, needs_write: false, is_overage: is_exhausted });
    }
    if is_exhausted {
        return Check::Rejected(RejectionReason::Exhausted);
    }

    // A share that is in use can shrink, but not grow.
    let available = match usage {
        // After an earlier outage, `share` already lacks the booked part of `spent`. Subtracting that part
        // twice would cause a 429 below the limit.
        Some(usage) if fraction == RateLimits::Whole => {
            let limit = position.balance.limit.saturating_add(position.balance.granted);
            usage.share.min(limit).saturating_sub(usage.spent).min(share)
        }
        Some(usage) => usage.share.min(share).saturating_sub(usage.spent),
        None => share,
    };
    if i128::from(available) < position.required(charge.amount) {
        return Check::Rejected(match fraction {
            // The other nodes' shares may be unused, so the client need not have reached its limit.
            RateLimits::Share => RejectionReason::ShareSpent,
            // An open request may cost less than it has reserved.
            RateLimits::Whole if journal.has_open_requests(id) => RejectionReason::Reserved,
            RateLimits::Whole => RejectionReason::Exhausted,
        });
    }

    Check::Local(LocalFit { share, needs_write: !journal.covers(id, charge.amount), is_overage: false })
}

impl Holder {
    /// Sets whether this node has lost its quorum. Must follow [`Holder::observe`].
    #[inline]
    pub fn set_outage(&mut self, now: BootNs, wall: UnixMs, outage: Option<Outage>) {
        self.outage = outage;
        if outage.is_some() || self.local_terms.is_some() {
            self.local_terms = self.next_local_terms(now, wall);
        }
    }

    fn next_local_terms(&mut self, now: BootNs, wall: UnixMs) -> Option<LocalTerms> {
        let calendar = self.accounts.calendar()?;
        let Some(outage) = self.outage else { return self.recovery_terms(now, calendar) };

        self.cells.journal.suspend_booking();

        let minute = self.estimate_minute(now, wall, calendar, outage.age?)?;
        Some(LocalTerms { outage, minute, seen_at: now })
    }

    /// The terms of the last outage, for as long as the node is recovering from it.
    fn recovery_terms(&self, now: BootNs, calendar: Minute) -> Option<LocalTerms> {
        let terms = self.local_terms?;

        // A new process cannot register until its journal is booked, which takes longer the more keys it has.
        let has_recovered = now >= terms.seen_at.plus(RECOVERY) && self.cells.journal.has_caught_up();
        if has_recovered {
            return None;
        }
        Some(LocalTerms { minute: calendar, ..terms })
    }

    /// The minute that the calendar would have reached with a quorum.
    ///
    /// - `view_age`: the time since a leader last confirmed this node's view.
    fn estimate_minute(
        &self,
        now: BootNs,
        wall: UnixMs,
        calendar: Minute,
        view_age: Duration,
    ) -> Option<Minute> {
        // The calendar was current at the last confirmation. That bounds the time, however wrong the wall
        // clock is: if the calendar showed 12:00 five minutes ago, it is now between 12:05:00 and 12:06:01.
        let start_s = u64::from(calendar) * 60;
        let earliest_s = start_s + Duration::from_nanos(now.since(self.observed_at)).as_secs();
        let latest_s = start_s + 61 + view_age.as_secs();
        let unix_s = (wall.0 / 1000).max(earliest_s).min(latest_s);
        let minute = Minute::try_from(unix_s / 60).ok()?;

        // A clock that is set back must not reopen a period.
        Some(minute.max(self.cells.journal.last_minute()))
    }

    /// The minute by which this node selects periods, or 0 if it is unknown.
    pub fn minute(&self) -> Minute {
        match self.local_terms {
            Some(terms) => terms.minute,
            None => self.accounts.calendar().unwrap_or(0),
        }
    }

    pub(super) fn settle_locally(&mut self, ticket: &Ticket, cost: Settlement<'_>) {
        if !ticket.is_slot {
            self.cells.journal.settle(ticket.account, ticket.amount, cost);
            return;
        }

        let Some(in_use) = self.cells.local_slots.get_mut(&ticket.account) else { return };
        if *in_use > 1 {
            *in_use -= 1;
        } else {
            self.cells.local_slots.remove(&ticket.account);
        }
    }

    /// Maintains the journal, and returns its report if one is due.
    pub(super) fn poll_journal(&mut self, now: BootNs) -> Option<LocalReport> {
        self.update_checkpoint(now);
        self.cells.journal.expire(self.minute());

        if self.outage.is_some() || now >= self.view_until {
            return None;
        }
        self.cells.journal.report_if_due(now, self.node?, &self.accounts)
    }

    /// Takes the records that earlier processes have written. Must precede the first request.
    pub fn restore_journal(&mut self, records: Vec<(u64, JournalRecord)>) {
        let checkpoint = self.cells.journal.restore(records);
        self.inherited.extend(checkpoint);
    }

    /// Whether [`Holder::next_journal_write`] has anything new.
    pub fn has_journal_changes(&self) -> bool {
        self.cells.journal.has_changes()
    }

    /// What must be written to the disk. It stays the same until [`Holder::on_journal_written`].
    pub fn next_journal_write(&mut self) -> Option<JournalWrite> {
        self.cells.journal.next_write()
    }

    /// Returns the number of completed writes.
    pub fn on_journal_written(&mut self) -> u64 {
        self.cells.journal.on_written();
        // With a quorum, a report or the removal of the checkpoint may have waited for this write.
        self.needs_poll |= self.outage.is_none();
        self.cells.journal.written()
    }

    /// The number of completed writes after which the disk has all changes so far.
    pub fn last_journal_write(&self) -> u64 {
        self.cells.journal.last_write()
    }
}
