//! Named ledger rules. Tests disable one at a time, to show that it is needed.
//!
//! Outside this crate's tests every rule holds, and the check compiles to nothing.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// A bucket is refilled with the old leases before a report is booked.
    RefillBeforeReport,
    /// Leased tokens count towards the burst.
    CapCountsOut,
    /// Tokens of an expired lease count as spent and are not returned.
    ExpiredIsSpent,
    /// A session's batches are applied in increasing order.
    SeqRises,
    /// A limit change rescales the fractional token.
    RemRescaled,
    /// A raised burst adds the difference, and does not fill the bucket.
    RaiseAddsDifference,
    /// A lowered burst subtracts the difference, so that spent tokens stay spent.
    LoweringKeepsSpent,
    /// Leases that were outstanding while their quota was removed expire as spent.
    RestoredLeasesExpire,
    /// A rate share is granted only if the bucket holds its burst.
    ShareNeedsTokens,
    /// A bucket refills without the rates of its shares.
    ShareTakesRate,
    /// A returned share brings back only the tokens that it still had.
    ShareReturnsUnspent,
    /// A renewal that comes too late does not revive the expired shares.
    ExpiredGroupEnds,
    /// Leases and rate shares are granted only from the tokens that are not set aside for draws.
    GrantLeavesSetAside,
    /// A node draws only while its replica has the set-aside of all nodes.
    DrawNeedsSetAside,
    /// A node does not draw from a constrained bucket.
    ConstraintStopsDraws,
    /// A node's draw stays set aside until the node has synced the bucket's current constraint.
    ReleaseNeedsSync,
    /// The larger draw of an older limit or a smaller cluster stays set aside until the node has synced the
    /// change.
    OldDrawsSetAside,
    /// An expired permit costs every key one draw.
    ExpiredPermitIsCharged,
    /// A node that refills its replica to the present keeps all leases and rate shares in it.
    ReplicaExpiresNothing,
    /// A key's unbooked approvals stay within its cap.
    ApprovalsAreCapped,
    /// The leader approves only tokens that are not set aside for draws.
    ApprovalLeavesSetAside,
    /// A node draws only while its replica has the cap of approvals in addition to the set-aside.
    DrawLeavesCap,
    /// A grant leaves the tokens that the leader has approved.
    GrantLeavesApprovals,
    /// The leader approves no tokens of a key while an entry in flight grants some.
    GrantStopsApprovals,
    /// A new leader approves nothing during its handover.
    ApprovalNeedsHandover,
    /// During a handover, a grant leaves the whole cap of approvals.
    HandoverLeavesCap,
    /// A node does not spend an approval by an older table than its own.
    NewerTableVoidsApproval,
    /// A node's unbooked draws and approvals together stay within the larger of its draw and the cap.
    NodeSpendsAreCapped,
    /// An expired permit costs every key at least the cap of approvals.
    ExpiredPermitCostsCap,
}

#[cfg(not(test))]
#[inline(always)]
pub(crate) const fn holds(_rule: Rule) -> bool {
    true
}

#[cfg(test)]
thread_local! {
    static DISABLED: std::cell::Cell<Option<Rule>> = const { std::cell::Cell::new(None) };
}

#[cfg(test)]
pub(crate) fn holds(rule: Rule) -> bool {
    DISABLED.get() != Some(rule)
}

/// Runs `test` on this thread without `rule`; invariants that need the rule are not asserted meanwhile.
#[cfg(test)]
pub(crate) fn without<T>(rule: Rule, test: impl FnOnce() -> T) -> T {
    DISABLED.set(Some(rule));
    let result = test();
    DISABLED.set(None);
    result
}

/// Whether no rule is disabled.
#[cfg(test)]
pub(super) fn all_hold() -> bool {
    DISABLED.get().is_none()
}

#[cfg(not(test))]
#[inline(always)]
pub(super) const fn all_hold() -> bool {
    true
}
