//! A leader, with the real `Approvals`. It may lag behind its own log, and keeps approving when it is deposed.

use std::hash::{Hash, Hasher};

use super::log::Log;
use super::{KEY, TICK_NS};
use crate::approvals::{ApprovalReply, ApprovalRequest, TokensByKey};
use crate::ids::{ClusterTime, Revision};
use crate::leader::approvals::Approvals;

#[derive(Clone, Debug, Default, Hash)]
pub struct Leader {
    pub approvals: Approvals,
    /// `None` while it has applied the whole log.
    pub stale_view: Option<StaleView>,
    /// The approvals that its grant in flight leaves, if it has one.
    pub proposed: Option<TokensByKey>,
    /// It has not applied a grant that is committed.
    has_unapplied_grant: bool,
}

/// The last version that a leader has applied, and its own clock.
#[derive(Clone)]
pub struct StaleView {
    log: Log,
    time: ClusterTime,
}

impl Hash for StaleView {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (self.log.fingerprint, self.time).hash(state);
    }
}

impl std::fmt::Debug for StaleView {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.time.fmt(f)
    }
}

impl Leader {
    pub fn tick(&mut self) {
        if let Some(view) = &mut self.stale_view {
            view.time.0 += TICK_NS;
        }
    }

    pub fn stop_applying(&mut self, log: &Log, time: ClusterTime) {
        self.stale_view.get_or_insert_with(|| StaleView { log: log.clone(), time });
    }

    pub fn catch_up(&mut self) {
        self.stale_view = None;
        self.has_unapplied_grant = false;
    }

    /// The log as far as this leader has applied it.
    pub fn view<'a>(&'a self, log: &'a Log) -> &'a Log {
        self.stale_view.as_ref().map_or(log, |view| &view.log)
    }

    /// What an entry that it closes now names as approved.
    pub fn approved(&self) -> TokensByKey {
        TokensByKey::from([(KEY, self.approvals.tokens(KEY))])
    }

    pub fn on_grant_committed(&mut self) {
        self.has_unapplied_grant |= self.stale_view.is_some();
    }

    /// The table of the approval, if it gives one.
    pub fn approve(&mut self, log: &Log, now: ClusterTime, request: ApprovalRequest) -> Option<Revision> {
        let ledger = self.view(log).ledger.clone();
        let now = self.stale_view.as_ref().map_or(now, |view| view.time);
        let is_being_granted = self.proposed.is_some() || self.has_unapplied_grant;

        let reply = self.approvals.decide(&ledger, now, request, |_| is_being_granted);
        // The search constrains the key at any time.
        self.approvals.take_constrained();
        match reply {
            ApprovalReply::Approved { table, .. } => Some(table),
            ApprovalReply::Rejected { .. } | ApprovalReply::NeedsLease => None,
        }
    }
}
