//! The holder's commands that its replica does not show yet. Each is resent unchanged until it does.

use std::collections::VecDeque;
use std::time::Duration;

use world::BootNs;

use crate::accounts::{AccountCommand, Report};
use crate::pipeline;
use crate::times::{ELECTED_WITHIN, ns};

/// When a command is sent again: without a response, after a failure, and if the replica does not show it
/// after its commit.
const RESEND_AFTER: Duration = Duration::from_millis(500);
const RESEND_AFTER_FAILURE: Duration = Duration::from_millis(50);
const RESEND_AFTER_COMMIT: Duration = Duration::from_secs(2);

#[derive(Debug)]
#[cfg_attr(test, derive(Clone))]
struct PendingCommand {
    command: AccountCommand,
    first_sent_at: BootNs,
    resend_at: BootNs,
    /// The command was committed after all its predecessors.
    is_committed: bool,
    has_failed: bool,
}

/// Either one registration, or reports with consecutive sequence numbers.
#[derive(Debug, Default)]
#[cfg_attr(test, derive(Clone))]
pub(super) struct Outbox(VecDeque<PendingCommand>);

impl Outbox {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn oldest(&self) -> Option<&AccountCommand> {
        self.0.front().map(|pending| &pending.command)
    }

    /// Oldest first.
    pub fn reports(&self) -> impl Iterator<Item = &Report> {
        self.0.iter().filter_map(|pending| match &pending.command {
            AccountCommand::Report(report) => Some(report),
            _ => None,
        })
    }

    /// Whether a command has been pending for longer than a commit takes.
    pub fn is_overdue(&self, now: BootNs) -> bool {
        self.0.front().is_some_and(|oldest| now.since(oldest.first_sent_at) >= ns(ELECTED_WITHIN))
    }

    /// When another report may follow the pending ones. `None` if there are none, or if it would only queue
    /// up behind them.
    pub fn pipeline_opens_at(&self) -> Option<BootNs> {
        let newest = self.0.back()?;
        let gap = pipeline::gap(self.0.len())?;

        let items: usize = self.reports().map(|report| report.items.len()).sum();
        let has_failed = self.0.iter().any(|pending| pending.has_failed);
        if items >= AccountCommand::ITEMS_MAX || has_failed {
            return None;
        }

        Some(newest.first_sent_at.plus(gap))
    }

    pub fn resend_at(&self) -> Option<BootNs> {
        self.0.iter().map(|pending| pending.resend_at).min()
    }

    /// Adds a command that is due at once.
    pub fn push(&mut self, now: BootNs, command: AccountCommand) {
        self.0.push_back(PendingCommand {
            command,
            first_sent_at: now,
            resend_at: now,
            is_committed: false,
            has_failed: false,
        });
    }

    /// The oldest command that is due, and all later commands, because the ledger ignores a report whose
    /// predecessor it lacks.
    pub fn send_due(&mut self, now: BootNs) -> Vec<AccountCommand> {
        let mut commands = Vec::new();
        for pending in self.0.iter_mut().skip_while(|pending| now < pending.resend_at) {
            pending.resend_at = now.plus(RESEND_AFTER);
            commands.push(pending.command.clone());
        }
        commands
    }

    /// Records the result of sending the command with this [`AccountCommand::seq`].
    pub fn on_sent(&mut self, now: BootNs, seq: u64, is_committed: bool) {
        let Some(position) = self.0.iter().position(|pending| pending.command.seq() == seq) else { return };
        let is_in_sequence = self.0.range(..position).all(|earlier| earlier.is_committed);
        let pending = &mut self.0[position];
        pending.has_failed = !is_committed;

        // A report that was committed before its predecessor may have been ignored, so it is resent soon too.
        if !is_committed || !is_in_sequence {
            pending.resend_at = pending.resend_at.min(now.plus(RESEND_AFTER_FAILURE));
        } else if matches!(pending.command, AccountCommand::Report(_)) {
            pending.is_committed = true;
            pending.resend_at = now.plus(RESEND_AFTER_COMMIT);
        }
    }

    /// Removes the oldest report if the ledger has applied it. Also returns when it was first sent.
    pub fn pop_applied(&mut self, applied_seq: u64) -> Option<(Report, BootNs)> {
        if self.oldest()?.seq() > applied_seq {
            return None;
        }

        let oldest = self.0.pop_front()?;
        let AccountCommand::Report(report) = oldest.command else { return None };
        Some((report, oldest.first_sent_at))
    }
}
