//! Approvals: the leader lets a node spend a few tokens without a log entry (docs/internals/approvals.md).
//!
//! Under `10/s`, the leader may have approved 3 tokens of a key that the ledger has not booked. The ledger
//! learns of them only when their nodes report them, like draws. So it makes sure that nobody else gets them:
//!
//! * A node draws only while the bucket has those 3 tokens in addition to the set-aside.
//! * A grant leaves the tokens that its entry names as approved.
//! * A new leader does not know what its predecessor has approved. It begins a *handover*, which voids those
//!   approvals. Until every node has confirmed that, a grant leaves all 3 tokens.
//!
//! `holds(Rule::…)` is always true outside tests.

use std::collections::BTreeMap;
use std::time::Duration;

use config::quota::Limit;
use serde::{Deserialize, Serialize};

use super::Ledger;
use super::draws::{loss_max, refill_pending, refill_within};
use super::limit_change::ChangeRule;
use super::rules::{Rule, holds};
use super::tables::Table;
use crate::ids::{ClusterTime, Key, Revision, SessionId, Tokens};
use crate::times::ns;

/// From this many tokens per second, nodes lease ahead, which costs less than a round trip per request.
const LEASED_FROM_PER_S: Tokens = 40;
/// Approvals are booked within a report interval and a commit. The cap covers the refill of this time.
const BOOKED_WITHIN: Duration = Duration::from_millis(250);
/// Lets a few requests arrive together under a low rate.
const CAP_MIN: Tokens = 3;
/// The largest [`approval_cap`] of any limit.
pub(crate) const CAP_MAX: Tokens = LEASED_FROM_PER_S * ns(BOOKED_WITHIN) / ns(Duration::from_secs(1));

/// The most tokens of a key that the leader may have approved, and that the ledger has not booked. 0 if the
/// limit has no approvals.
pub fn approval_cap(limit: &Limit) -> Tokens {
    if refill_within(limit, ns(Duration::from_secs(1))) >= LEASED_FROM_PER_S {
        return 0;
    }
    refill_pending(limit, ns(BOOKED_WITHIN)).max(CAP_MIN).min(limit.burst / 3).min(loss_max(limit))
}

/// Identifies a request for an approval within its session. Later requests have greater IDs, from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ApprovalId(pub u64);

/// Tokens of several keys.
pub type TokensByKey = BTreeMap<Key, Tokens>;

/// Requests the tokens that one client request lacks. This is also its wire layout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApprovalRequest {
    pub session: SessionId,
    pub id: ApprovalId,
    /// The leader approves all of them or none.
    pub costs: TokensByKey,
    /// Those of its keys for which the node has recently returned 429.
    pub recently_rejected: Vec<Key>,
}

/// This is also its wire layout. `table` is the limit table by which the leader decided: a node ignores the
/// decision if it has a newer one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ApprovalReply {
    /// `left` is what each key has afterwards.
    Approved { table: Revision, left: TokensByKey },
    /// These keys lack tokens, even if no lease or rate share has been spent.
    Rejected { table: Revision, shortages: BTreeMap<Key, Shortage> },
    /// Only the log can decide.
    NeedsLease,
}

/// This is also its wire layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shortage {
    /// The tokens in the bucket.
    pub available: Tokens,
    /// The time until the bucket has the cost.
    pub retry_after_ns: u64,
    /// Some node has recently returned 429 for the key, so the request should not wait for the refill.
    pub is_recently_rejected: bool,
}

/// What a node tells the leader beside a report of draws. This is also its wire layout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ApprovalReport {
    /// All approvals up to this one are void, or spent and booked with the report, except for the `open` keys.
    pub last: ApprovalId,
    /// Ascending.
    pub open: Vec<(ApprovalId, Key)>,
    /// `None` while the node is not sure.
    pub leader: Option<LeaderDistance>,
}

impl ApprovalReport {
    pub(crate) fn settles(&self, id: ApprovalId, key: Key) -> bool {
        id <= self.last && self.open.binary_search(&(id, key)).is_err()
    }
}

/// Whether a node's round trip to the leader is short enough for approvals. This is also its wire layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LeaderDistance {
    Near,
    Distant,
}

/// The part of a log entry that concerns approvals. This is also its stored layout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApprovalsChange {
    /// Begins a handover, with whether there are approvals from then on.
    pub handover: Option<bool>,
    /// The unbooked approvals of the keys of which the entry grants tokens.
    pub approved: TokensByKey,
    /// Keys that approvals are draining. No request waits for their set-aside yet.
    pub constrained: Vec<Key>,
}

impl ApprovalsChange {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The start of the newest leader's approvals. This is also its stored layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    /// The limit table that it added. A node confirms the handover by syncing this table.
    pub table: Revision,
    pub since: ClusterTime,
}

impl Ledger {
    /// `None` until a leader has begun to use approvals.
    pub fn handover(&self) -> Option<Handover> {
        self.handover
    }

    pub(crate) fn has_approvals(&self) -> bool {
        self.tables.newest().rule == ChangeRule::Approvals
    }

    /// Adds a limit table, which voids all earlier approvals. Returns its revision.
    pub(crate) fn begin_handover(&mut self, has_approvals: bool) -> Revision {
        let rule = if has_approvals { ChangeRule::Approvals } else { ChangeRule::Draws };
        self.tables.amend(self.cluster_time, rule, self.tables.newest().removed.clone());

        let table = self.tables.newest().revision;
        self.handover = Some(Handover { table, since: self.cluster_time });
        table
    }

    /// Whether some node may still spend an earlier leader's approvals, or has not reported them.
    pub(crate) fn awaits_handover(&self) -> bool {
        let Some(handover) = self.handover else { return false };
        self.permits.synced().any(|synced| synced.table < handover.table)
    }

    /// The largest cap of a key in the tables by which a node may still spend an approval.
    pub(crate) fn largest_approval_cap(&self, key: Key) -> Tokens {
        let newest = self.tables.newest();
        let oldest = self.permits.synced().map(|synced| synced.table).min().unwrap_or(newest.revision);
        let older_cap = self.tables.largest(key, oldest..newest.revision, Table::approval_cap);
        older_cap.max(newest.approval_cap(key))
    }

    /// The tokens that a grant must leave for approvals, if its entry names those in `approved`.
    pub(crate) fn left_for_approvals(&self, key: Key, approved: &TokensByKey) -> Tokens {
        if self.awaits_handover() && holds(Rule::HandoverLeavesCap) {
            return self.largest_approval_cap(key);
        }
        if holds(Rule::GrantLeavesApprovals) { approved.get(&key).copied().unwrap_or(0) } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_small_limits_have_approvals_and_a_crash_costs_them_little() {
        let cases = [
            (2, 1, 0),
            (5, 60, 1),
            (10, 1, 3),
            (39, 1, 10),
            (40, 1, 0),
            (60, 60, 3),
            (2_399, 60, CAP_MAX),
            (60, 3_600, 1),
            (100, 86_400, 0),
        ];
        for (tokens, seconds, cap) in cases {
            let limit = Limit { tokens, per_ns: seconds * 1_000_000_000, burst: tokens };
            assert_eq!(approval_cap(&limit), cap, "{tokens} per {seconds} s");
        }
    }
}
