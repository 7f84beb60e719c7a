//! What a bucket gains or loses when its limit changes (docs/internals/limit-changes.md).
//!
//! Buckets pass through the limit tables lazily, and old logs are replayed. So each table names the rule
//! under which it was added, and a bucket gets the same result whenever it catches up.
//!
//! `holds(Rule::…)` is always true outside tests.

use config::quota::Limit;

use super::bucket::{Bucket, Tally, signed};
use super::rules::{Rule, holds};
use super::tables::Table;
use crate::ids::Key;

/// How buckets follow a change of their configured limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangeRule {
    /// Protocols 1 to 3: the level stays, up to the new burst. The buckets of a removed quota are dropped.
    KeepLevel,
    /// From protocol 4: the spent tokens stay spent, up to the new burst. The buckets of a removed quota are
    /// kept.
    KeepSpent,
    /// From protocol 9: as `KeepSpent`, but nodes have draws in place of allowances, and expired tokens are
    /// never debt.
    Draws,
    /// From protocol 12, while all nodes are near the leader: as `Draws`, but nodes may also spend the leader's approvals.
    Approvals,
}

impl ChangeRule {
    pub fn keeps_spent(self) -> bool {
        self != Self::KeepLevel
    }

    pub fn has_draws(self) -> bool {
        matches!(self, Self::Draws | Self::Approvals)
    }
}

/// Takes the bucket of `key` from one table to the next.
pub(crate) fn apply(key: Key, bucket: &mut Bucket, before: &Table, after: &Table, tally: &mut Tally) {
    let old = before.refill_limit(key);
    let new = after.refill_limit(key);
    let is_restored = !before.limits.has(key.limit) && after.limits.has(key.limit);
    let keeps_spent = after.rule.keeps_spent();

    // `old` and `new` exclude the allowances, so they can be equal although the configured limit has changed.
    let is_reconfigured = || is_restored || before.configured(key) != after.configured(key);
    let affects_bucket = old != new || (keeps_spent && is_reconfigured());
    if !affects_bucket {
        return;
    }

    // The old limit applies up to the time of the change.
    bucket.advance(old.as_ref(), after.from, before.rule, tally);

    if keeps_spent {
        if is_restored && holds(Rule::RestoredLeasesExpire) {
            // A node may have forgotten its lease while the quota was removed. Its next report would then
            // return tokens that it has spent.
            bucket.detach_leases();
        }
        bucket.shift(level_difference(key, bucket, before, after), tally);
    }
    bucket.change(old.as_ref(), new.as_ref(), tally);
}

/// Tokens that the bucket gains (positive) or loses (negative) under [`ChangeRule::KeepSpent`].
///
/// With 40 of 100 tokens spent, a raise to 1,000 adds 900, and a lowering to 50 removes 50. The difference
/// follows the configured bursts, so a change in the number of nodes or in the rate alone adds nothing.
fn level_difference(key: Key, bucket: &Bucket, before: &Table, after: &Table) -> i64 {
    let burst = |limit: Option<Limit>| limit.map(|limit| signed(limit.burst));
    let Some(new) = burst(after.configured(key)) else { return 0 };
    let to_full = new - bucket.total();
    let Some(old) = burst(before.configured(key)) else {
        // The quota was dropped and added again before this bucket was swept. A new quota begins full.
        return to_full;
    };

    if new > old {
        return if holds(Rule::RaiseAddsDifference) { new - old } else { to_full };
    }
    if !holds(Rule::LoweringKeepsSpent) {
        return 0;
    }

    // Allowances are not in this bucket. Taking their part of the difference from it would charge a key that
    // has spent nothing.
    let old_in_ledger = burst(before.refill_limit(key)).unwrap_or(0);
    let new_in_ledger = burst(after.refill_limit(key)).unwrap_or(0);
    (new_in_ledger - old_in_ledger).clamp(new - old, 0)
}
