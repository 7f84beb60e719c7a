//! Draws: a node spends a few tokens of any key at once, and reports them afterwards
//! (docs/internals/draws.md).
//!
//! With `100/min` on three nodes, each node may have 8 tokens of a key that the ledger has not booked. The
//! ledger sets 24 tokens of every key aside for them, and grants only the others. When a request needs those
//! 24, the key becomes *constrained*: each node stops drawing from it, reports, and so releases its 8.
//!
//! `holds(Rule::…)` is always true outside tests.

use std::time::Duration;

use config::quota::Limit;
use serde::{Deserialize, Serialize};

use super::Ledger;
use super::approvals::{ApprovalReport, TokensByKey};
use super::bucket::{Bucket, Tally, signed};
use super::rules::{Rule, holds};
use super::tables::Table;
use crate::ids::{ClusterTime, Key, Revision, SessionId, Tokens};
use crate::times::{LOSS_REFILLED_WITHIN, TICK, ns};

/// A crash costs every key one draw, so a draw has no more tokens than are refilled in this time.
const DRAW_REFILLED_WITHIN: Duration = Duration::from_secs(30);
/// Smaller clusters have the draws of this many nodes, so that a crash costs them no more.
const NODES_MIN: u64 = 3;
/// A constraint lasts at least this long, so that the request that caused it can get the released tokens.
const CONSTRAINED_FOR: Duration = Duration::from_secs(3);

/// The unbooked tokens that one of `nodes` nodes may have of a key. 0 if the limit is too small for draws.
pub fn draw_size(limit: &Limit, nodes: u64) -> Tokens {
    let nodes = nodes.max(NODES_MIN);
    // Even one token per node would set aside more than half of the burst.
    if limit.burst < 2 * nodes {
        return 0;
    }

    // The draws of all nodes together aim for a quarter of the burst. The minimum of one token can make that
    // up to half, and a slow refill makes it less.
    (limit.burst / (4 * nodes)).max(1).min(loss_max(limit))
}

/// The most tokens that the crash of one node may cost every key of a limit.
pub(super) fn loss_max(limit: &Limit) -> Tokens {
    match refill_within(limit, ns(DRAW_REFILLED_WITHIN)) {
        // A slow limit such as `60/h` may still lose one token, but `100/d` none.
        0 => refill_within(limit, ns(LOSS_REFILLED_WITHIN)).min(1),
        tokens => tokens,
    }
}

/// The whole tokens that are refilled in a time.
pub fn refill_within(limit: &Limit, time_ns: u64) -> Tokens {
    let tokens = u128::from(time_ns) * u128::from(limit.tokens) / u128::from(limit.per_ns.max(1));
    u64::try_from(tokens).unwrap_or(u64::MAX)
}

/// The tokens that a bucket lacks if it is full after this time: [`refill_within`], rounded up.
pub fn refill_pending(limit: &Limit, time_ns: u64) -> Tokens {
    if time_ns == 0 {
        return 0;
    }
    refill_within(limit, time_ns - 1).saturating_add(1)
}

/// The time in which `tokens` are refilled, rounded down.
pub fn refill_ns(limit: &Limit, tokens: Tokens) -> u64 {
    let time_ns = u128::from(tokens) * u128::from(limit.per_ns) / u128::from(limit.tokens.max(1));
    u64::try_from(time_ns).unwrap_or(u64::MAX)
}

/// Identifies the constraints and limits that a replica has applied. Both fields only grow along the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct DrawVersion {
    /// The number of the newest constraint.
    pub constraint: u64,
    /// The newest limit table.
    pub table: Revision,
}

/// Stops the draws from one bucket. This is also its stored layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Constraint {
    /// Constraints are numbered from 1, across all buckets.
    pub number: u64,
    pub since: ClusterTime,
}

/// Books a node's draws, and begins or renews its permit to draw. This is also its wire and stored layout.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DrawReport {
    pub session: SessionId,
    /// Increases with each report of the session. A report is resent unchanged until it is applied.
    pub seq: u64,
    /// All draws that the node made by older versions are in this report or in an earlier one.
    pub synced: DrawVersion,
    /// The node has stopped drawing and has nothing more to report, so its permit ends at no cost.
    pub is_last: bool,
    /// At most [`DrawReport::ITEMS_MAX`]. They include the approved tokens that the node has spent.
    pub draws: Vec<(Key, Tokens)>,
    /// It is sent beside the report, and not logged.
    #[serde(skip)]
    pub approvals: ApprovalReport,
}

impl DrawReport {
    pub const ITEMS_MAX: usize = 512;
}

/// When the leader logs a report: at the next multiple of an interval in cluster time, so that the reports of
/// all nodes share one entry. This is also its wire layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ReportPace {
    Immediate,
    /// For buckets that fill within seconds.
    Fast,
    Regular,
}

impl ReportPace {
    /// A node sends a report this long before the leader logs it.
    pub const LEAD: Duration = Duration::from_millis(10);

    pub fn interval(self) -> Duration {
        match self {
            Self::Immediate => Duration::ZERO,
            Self::Fast => TICK,
            Self::Regular => Duration::from_millis(100),
        }
    }
}

/// The part of a log entry that concerns draws. This is also its stored layout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrawsChange {
    pub reports: Vec<DrawReport>,
    /// Keys whose set-aside tokens are needed.
    pub constrained: Vec<Key>,
}

impl DrawsChange {
    pub fn is_empty(&self) -> bool {
        self.reports.is_empty() && self.constrained.is_empty()
    }

    pub(crate) fn item_count(&self) -> usize {
        self.constrained.len() + self.reports.iter().map(|report| report.draws.len()).sum::<usize>()
    }
}

impl Bucket {
    /// Whether a node that has synced this version has no unbooked draws from the bucket, and makes no more.
    pub(super) fn is_released_by(&self, synced: DrawVersion) -> bool {
        let Some(constraint) = &self.constraint else { return false };
        synced.constraint >= constraint.number || !holds(Rule::ReleaseNeedsSync)
    }

    /// Removes up to `tokens` that are not leased, and returns their number. Drawn tokens never become debt,
    /// because the ideal bucket had them when they were spent.
    pub(super) fn take_drawn(&mut self, tokens: Tokens) -> Tokens {
        let taken = tokens.min(u64::try_from(self.central).unwrap_or(0));
        if taken < tokens {
            // The whole tokens did not suffice, so the fractional token goes too.
            self.rem = 0;
        }
        self.central -= signed(taken);
        taken
    }
}

impl Ledger {
    /// Whether the cluster has switched from allowances to draws.
    pub fn has_draws(&self) -> bool {
        self.tables.newest().rule.has_draws()
    }

    pub fn draw_version(&self) -> DrawVersion {
        DrawVersion { constraint: self.last_constraint, table: self.tables.newest().revision }
    }

    /// The most tokens that nodes may have drawn from a bucket and not reported.
    pub(crate) fn set_aside(&self, key: Key, bucket: &Bucket) -> Tokens {
        let newest = self.tables.newest();
        let current_draw = newest.draw_size(key);

        let mut set_aside = 0;
        for synced in self.permits.synced() {
            if bucket.is_released_by(synced) {
                continue;
            }
            // A node that lags behind a limit change may still draw by an older, larger size.
            let older_draw = self.tables.largest(key, synced.table..newest.revision, Table::draw_size);
            set_aside += older_draw.max(current_draw);
        }
        set_aside
    }

    /// The tokens that a grant must leave for draws.
    pub(super) fn left_for_draws(&self, key: Key, bucket: &Bucket) -> Tokens {
        if holds(Rule::GrantLeavesSetAside) { self.set_aside(key, bucket) } else { 0 }
    }

    /// The tokens that a grant must leave in a bucket, if its entry names the approvals in `approved`.
    pub(super) fn withheld_from_grants(&self, key: Key, bucket: &Bucket, approved: &TokensByKey) -> Tokens {
        self.left_for_draws(key, bucket) + self.left_for_approvals(key, approved)
    }

    /// The newest constraint for whose release a request may wait. Later ones were set ahead of need.
    pub fn awaited_constraint(&self) -> u64 {
        self.last_constraint - self.early_constraints
    }

    /// Books an entry's draw reports, constrains its keys, and expires permits. Call it after the batches of
    /// every stamped entry, even if the entry has no reports.
    ///
    /// - `constrained_early`: further keys to constrain, for which no request waits.
    pub(crate) fn change_draws(&mut self, change: &DrawsChange, constrained_early: &[Key]) {
        if !self.has_draws() {
            return;
        }

        for report in &change.reports {
            self.book_draw_report(report);
        }
        for key in &change.constrained {
            self.constrain(*key);
            self.early_constraints = 0;
        }
        let awaited = self.awaited_constraint();
        for key in constrained_early {
            self.constrain(*key);
        }
        self.early_constraints = self.last_constraint - awaited;

        // An expired permit costs every key a draw. A new table records that charge, and each bucket pays it
        // when it is next advanced.
        let expired = self.permits.expire(self.cluster_time, &self.sessions);
        let nodes = self.permits.count() as u64;
        if !expired.is_empty() || nodes != self.tables.newest().nodes {
            self.tables.push_permits(self.cluster_time, nodes, expired);
        }
    }

    fn book_draw_report(&mut self, report: &DrawReport) {
        if self.sessions.get(report.session).is_none() {
            return;
        }
        let is_duplicate = report.seq <= self.permits.last_report(report.session);
        if is_duplicate {
            return;
        }

        // If the permit has expired, its draws were charged at the expiry.
        if self.permits.is_held_by(report.session) {
            for (key, tokens) in &report.draws {
                self.book_draw(*key, *tokens);
            }
        }
        self.permits.renew(report, self.draw_version(), self.cluster_time);
    }

    /// The tokens are spent, so they are booked even if the quota was removed meanwhile, or has reached its
    /// cap on keys.
    fn book_draw(&mut self, key: Key, tokens: Tokens) {
        let mut tally = Tally::default();
        let Some(mut bucket) = self.open_uncapped(key, &mut tally) else { return };
        if self.has_approvals() {
            // Such a key has no leases, which would lift its constraint.
            self.lift_constraint_if_refilled(key, &mut bucket);
        }

        tally.spent += i128::from(bucket.take_drawn(tokens));
        self.store(key, bucket, &tally);
    }

    /// Stops all nodes from drawing from a key, so that its set-aside tokens can be leased.
    fn constrain(&mut self, key: Key) {
        let mut tally = Tally::default();
        let Some((mut bucket, _)) = self.open(key, &mut tally) else { return };

        if bucket.constraint.is_none() {
            self.last_constraint += 1;
            bucket.constraint =
                Some(Box::new(Constraint { number: self.last_constraint, since: self.cluster_time }));
        }
        self.store(key, bucket, &tally);
    }

    /// Lets nodes draw again from a bucket that has refilled. The threshold affects only latency.
    pub(super) fn lift_constraint_if_refilled(&self, key: Key, bucket: &mut Bucket) {
        let Some(constraint) = &bucket.constraint else { return };
        if self.cluster_time.0 < constraint.since.0.saturating_add(ns(CONSTRAINED_FOR)) {
            return;
        }

        let table = self.tables.newest();
        let burst = table.configured(key).map_or(0, |limit| limit.burst);
        let needed_for_draws = table.nodes * table.draw_size(key) + table.approval_cap(key);
        let threshold = (2 * needed_for_draws).min(burst * 3 / 4);

        let is_quota_dropped = burst == 0;
        if bucket.central >= signed(threshold) || is_quota_dropped {
            bucket.constraint = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_draw_is_a_small_part_of_the_burst_and_refills_soon() {
        let cases = [
            (5, 60, [0, 0, 0]),
            (10, 1, [1, 1, 1]),
            (60, 60, [5, 5, 3]),
            (100, 60, [8, 8, 5]),
            (60, 3_600, [1, 1, 1]),
            (5_000, 3_600, [41, 41, 41]),
            (100, 86_400, [0, 0, 0]),
        ];
        for (tokens, seconds, sizes) in cases {
            let limit = Limit { tokens, per_ns: seconds * 1_000_000_000, burst: tokens };
            assert_eq!([1, 3, 5].map(|nodes| draw_size(&limit, nodes)), sizes, "{tokens} per {seconds} s");
        }
    }
}
