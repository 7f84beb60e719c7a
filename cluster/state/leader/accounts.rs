//! The leader's queue of account commands, and of changes to the calendar.
//!
//! The state machine decides what a report is granted, so the leader only batches commands. Holders and
//! operators have separate bounds, and each member has its own bounds for its holder and for keyed reports, so
//! neither a flood of grants nor one node can crowd out the reports of others.

use std::collections::VecDeque;

use world::bounds::SizeBound;

use super::{Reply, Ticket, TicketReply};
use crate::State;
use crate::accounts::{AccountCommand, AccountOutcome, AccountsChange, CalendarChange, Minute};
use crate::lease::LeaseError;
use crate::pipeline::IN_FLIGHT_MAX;

/// Queued registrations and reports per member. Those of a holder's predecessor may arrive late.
const HOLDER_COMMANDS_MAX: usize = IN_FLIGHT_MAX + 4;
/// The items in those commands.
const HOLDER_ITEMS_MAX: usize = 4 * AccountCommand::ITEMS_MAX;
/// Queued keyed reports per member: twice as many as it has in flight, for those of its predecessor.
const KEYED_REPORTS_MAX: usize = 128;
/// Queued commands that belong to no node.
const OTHER_COMMANDS_MAX: usize = 128;
/// This much of a stored response takes the room of one item in an entry. A label can have as much.
const RESPONSE_BYTES_PER_ITEM: usize = 2 << 10;

/// A change of the accounts that waits for an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccountRequest {
    Command(AccountCommand),
    /// Sets the calendar back to this minute.
    SetBack(Minute),
}

#[derive(Debug, Default)]
pub(super) struct AccountQueue {
    commands: VecDeque<(Ticket, AccountCommand)>,
    set_back: Option<(Ticket, Minute)>,
    /// Set while the calendar is behind a majority of the voters, or scheduled changes are behind the calendar.
    advance: Option<CalendarChange>,
    /// The entries that are still to be written in this minute, only to advance the sweep.
    extra_sweeps: u64,
    /// A request with priority has arrived since the queue was last empty.
    has_priority: bool,
}

/// The tickets that wait for the accounts part of an entry in flight.
#[derive(Debug, Default)]
pub(crate) struct PendingAccounts {
    /// In the entry's order.
    commands: Vec<Ticket>,
    set_back: Option<Ticket>,
    pub changes_calendar: bool,
}

fn failure(ticket: Ticket, error: LeaseError) -> TicketReply {
    (ticket, Reply::Accounts(Err(error)))
}

/// The ledger ignores a report that comes before its predecessor.
fn must_precede(first: &AccountCommand, second: &AccountCommand) -> bool {
    let (AccountCommand::Report(first), AccountCommand::Report(second)) = (first, second) else {
        return false;
    };
    (first.node, first.holder) == (second.node, second.holder) && first.seq < second.seq
}

fn is_keyed_report(command: &AccountCommand) -> bool {
    matches!(command, AccountCommand::KeyedReport(_))
}

/// The room that a command takes in an entry, in items. A command without items counts as one.
fn entry_items(command: &AccountCommand) -> usize {
    let for_response = match command {
        AccountCommand::KeyedReport(report) => report.response_bytes() / RESPONSE_BYTES_PER_ITEM,
        _ => 0,
    };
    command.items().max(1) + for_response
}

impl AccountQueue {
    /// Returns an immediate reply to this ticket if there is no room, or to an earlier attempt that it
    /// replaces.
    pub fn push(&mut self, ticket: Ticket, request: AccountRequest) -> Option<TicketReply> {
        let rejected = match request {
            AccountRequest::Command(command) => self.push_command(ticket, command),
            AccountRequest::SetBack(minute) => {
                self.set_back.replace((ticket, minute)).map(|(older, _)| older)
            }
        };
        rejected.map(|ticket| failure(ticket, LeaseError::Overloaded))
    }

    /// Returns the ticket to reject, if any: this one, or that of an earlier attempt.
    fn push_command(&mut self, ticket: Ticket, command: AccountCommand) -> Option<Ticket> {
        // A command that a node has resent keeps its place in the queue, under the new ticket.
        if command.node().is_some()
            && let Some((older, _)) = self.commands.iter_mut().find(|(_, queued)| *queued == command)
        {
            return Some(std::mem::replace(older, ticket));
        }

        if !self.has_room(&command) || !command.is_within_limits() {
            return Some(ticket);
        }

        let successor = self.commands.iter().position(|(_, queued)| must_precede(&command, queued));
        self.commands.insert(successor.unwrap_or(self.commands.len()), (ticket, command));
        None
    }

    /// Whether the sender of `command` stays within its bounds. Commands without a node share one bound.
    fn has_room(&self, command: &AccountCommand) -> bool {
        let node = command.node();
        let is_keyed = is_keyed_report(command);
        let queued = self.commands.iter().map(|(_, queued)| queued);
        let same_sender =
            queued.filter(|queued| queued.node() == node && is_keyed_report(queued) == is_keyed);
        if node.is_none() {
            return same_sender.count() < OTHER_COMMANDS_MAX;
        }
        if is_keyed {
            return same_sender.count() < KEYED_REPORTS_MAX;
        }

        let queued_items: usize = same_sender.clone().map(AccountCommand::items).sum();
        same_sender.count() < HOLDER_COMMANDS_MAX && queued_items + command.items() <= HOLDER_ITEMS_MAX
    }

    /// Schedules an advance of the calendar if it is behind the voters' clocks, or else the next part of the
    /// due tenant changes.
    ///
    /// - `reached`: the minute that a majority has reached, or `None` while their clocks are unknown.
    pub fn observe_clocks(&mut self, state: &State, reached: Option<Minute>) {
        let accounts = state.accounts();
        let calendar = accounts.calendar().unwrap_or(0);
        self.advance = match reached {
            Some(minute) if accounts.needs_calendar() && minute > calendar => {
                Some(CalendarChange::Advance(minute))
            }
            _ if state.has_schedule_backlog() || state.has_rename_backlog() => Some(CalendarChange::CatchUp),
            _ => None,
        };
        if matches!(self.advance, Some(CalendarChange::Advance(_))) {
            self.extra_sweeps = accounts.extra_sweeps();
        }
    }

    pub fn cancel_advance(&mut self) {
        self.advance = None;
    }

    /// Records whether `request` is exempt from the regular pace of entries. Only reports of quotas with
    /// draws are not, because their requests rarely wait for a commit.
    pub fn note_priority(&mut self, state: &State, request: &AccountRequest) {
        self.has_priority |= match request {
            AccountRequest::Command(AccountCommand::Report(report)) => {
                report.items.iter().any(|item| state.accounts().needs_leases(item.account.key.limit))
            }
            _ => true,
        };
    }

    pub fn has_priority(&self) -> bool {
        self.has_priority && self.is_due()
    }

    /// Whether there is a reason to write an entry.
    pub fn is_due(&self) -> bool {
        self.advance.is_some()
            || self.set_back.is_some()
            || !self.commands.is_empty()
            || self.extra_sweeps > 0
    }

    /// Takes the change of the calendar, and the oldest commands that fit into one entry.
    pub fn take(&mut self) -> (Option<AccountsChange>, PendingAccounts) {
        if !self.is_due() {
            return (None, PendingAccounts::default());
        }

        // An entry changes the calendar only once, so setting it back discards a pending advance.
        let advance = self.advance.take();
        let (set_back, set_back_to) = self.set_back.take().unzip();
        let calendar = match set_back_to {
            Some(minute) => Some(CalendarChange::SetBack(minute)),
            None => advance,
        };

        let count = self.commands_in_next_entry();
        if count == 0 && calendar.is_none() {
            self.extra_sweeps -= 1;
        }
        let (tickets, commands) = self.commands.drain(..count).unzip();
        self.has_priority &= !self.commands.is_empty();
        let pending = PendingAccounts { commands: tickets, set_back, changes_calendar: calendar.is_some() };
        (Some(AccountsChange { calendar, commands }), pending)
    }

    /// How many of the oldest commands fit into one entry.
    fn commands_in_next_entry(&self) -> usize {
        let mut items = 0;
        for (index, (_, command)) in self.commands.iter().enumerate() {
            items += entry_items(command);
            if index > 0 && !SizeBound::EntryAccountItems.fits(items, AccountCommand::ITEMS_MAX) {
                return index;
            }
        }
        self.commands.len()
    }

    /// The replies when leadership is lost.
    pub fn end(self) -> impl Iterator<Item = TicketReply> {
        let commands = self.commands.into_iter().map(|(ticket, _)| ticket).collect();
        let set_back = self.set_back.map(|(ticket, _)| ticket);
        PendingAccounts { commands, set_back, changes_calendar: false }.lost()
    }
}

impl PendingAccounts {
    pub fn applied(self, outcomes: &[AccountOutcome]) -> impl Iterator<Item = TicketReply> {
        assert_eq!(self.commands.len(), outcomes.len(), "one outcome per account command, in order");
        let commands = self.commands.into_iter().zip(outcomes.iter().cloned());
        let set_back = self.set_back.map(|ticket| (ticket, AccountOutcome::None));
        commands.chain(set_back).map(|(ticket, outcome)| (ticket, Reply::Accounts(Ok(outcome))))
    }

    pub fn lost(self) -> impl Iterator<Item = TicketReply> {
        self.commands.into_iter().chain(self.set_back).map(|ticket| failure(ticket, LeaseError::NotLeader))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::accounts::fixture::Ledger;
    use crate::accounts::{AccountId, HolderId, PeriodId, Report, ReportItem};
    use crate::ids::{Key, LimitId, RaftId};

    fn report(node: u64, seq: u64, items: usize) -> AccountRequest {
        let account =
            AccountId { key: Key { limit: LimitId(1), tenant: 2, value: 3 }, period: PeriodId::ENDLESS };
        AccountRequest::Command(AccountCommand::Report(Report {
            node: RaftId(node),
            holder: HolderId(node),
            seq,
            synced_version: 0,
            settled_until: 0,
            items: vec![ReportItem::empty(account); items],
            is_last: false,
        }))
    }

    fn overloaded(ticket: u64) -> Option<TicketReply> {
        Some(failure(Ticket(ticket), LeaseError::Overloaded))
    }

    #[test]
    fn reports_of_several_nodes_share_an_entry_up_to_its_size() {
        let mut queue = AccountQueue::default();
        for (node, items) in [(1, 200), (2, 200), (3, AccountCommand::ITEMS_MAX), (4, 0)] {
            assert_eq!(queue.push(Ticket(node), report(node, 1, items)), None);
        }
        let mut entries = Vec::new();
        while let (Some(change), pending) = queue.take() {
            assert_eq!(change.commands.len(), pending.commands.len());
            entries.push(pending.commands.iter().map(|ticket| ticket.0).collect::<Vec<_>>());
        }
        assert_eq!(entries, [vec![1, 2], vec![3], vec![4]]);
    }

    #[test]
    fn a_resent_report_keeps_its_place_and_voids_the_earlier_attempt() {
        let mut queue = AccountQueue::default();
        assert_eq!(queue.push(Ticket(1), report(1, 1, 1)), None);
        assert_eq!(queue.push(Ticket(2), report(2, 1, 1)), None);
        assert_eq!(queue.push(Ticket(3), report(1, 1, 1)), overloaded(1));
        assert_eq!(queue.take().1.commands, [Ticket(3), Ticket(2)]);
    }

    #[test]
    fn the_reports_of_a_holder_are_logged_in_sequence() {
        let mut queue = AccountQueue::default();
        for seq in [2, 3, 1] {
            assert_eq!(queue.push(Ticket(seq), report(1, seq, 1)), None);
        }
        assert_eq!(queue.take().1.commands, [1, 2, 3].map(Ticket));
    }

    #[test]
    fn neither_one_node_nor_operators_can_fill_the_queue_for_others() {
        let mut queue = AccountQueue::default();
        let mark = || AccountRequest::Command(AccountCommand::MarkNotified(Vec::new()));
        let marks = (0..1000).filter(|n| queue.push(Ticket(*n), mark()).is_none()).count();
        let reports = (1000..2000).filter(|n| queue.push(Ticket(*n), report(1, *n, 1)).is_none()).count();
        assert_eq!((marks, reports), (OTHER_COMMANDS_MAX, HOLDER_COMMANDS_MAX));
        assert_eq!(queue.push(Ticket(2000), report(2, 1, 1)), None);
        assert_eq!(queue.push(Ticket(2001), report(3, 1, AccountCommand::ITEMS_MAX + 1)), overloaded(2001));
        assert_eq!(queue.push(Ticket(2002), AccountRequest::SetBack(5)), None);
        // and every queued ticket gets a reply when leadership is lost
        assert_eq!(queue.end().count(), marks + reports + 2);
    }

    #[test]
    fn keyed_reports_share_an_entry_and_leave_room_for_their_nodes_holder() {
        let ledger = Ledger::new(1, "q: {key: tenant, limit: 1, period: month}");
        let keyed = |n: u64| AccountRequest::Command(ledger.keyed_report("job", n.into(), "acme", 1));
        let mut queue = AccountQueue::default();

        let queued = (0..1000).filter(|n| queue.push(Ticket(*n), keyed(*n)).is_none()).count();
        assert_eq!(queued, KEYED_REPORTS_MAX);
        assert_eq!(queue.push(Ticket(1000), report(ledger.nodes[0].0, 1, 1)), None);
        assert_eq!(queue.take().1.commands.len(), queued + 1);
    }

    #[test]
    fn extra_sweeps_use_the_entries_that_no_command_needs() {
        let mut queue = AccountQueue { extra_sweeps: 2, ..AccountQueue::default() };
        assert_eq!(queue.push(Ticket(1), report(1, 1, 1)), None);

        let entries = std::iter::from_fn(|| queue.take().0);
        assert_eq!(Vec::from_iter(entries.map(|change| change.commands.len())), [1, 0, 0]);
    }

    #[test]
    fn the_calendar_is_not_written_unless_a_quota_needs_it() {
        let mut queue = AccountQueue::default();
        queue.observe_clocks(&State::default(), Some(1000));
        assert!(!queue.is_due());
    }
}
