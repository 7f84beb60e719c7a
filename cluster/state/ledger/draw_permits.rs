//! The sessions that may draw. Each report renews its session's permit, which has the time to live of a
//! lease.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::draws::{DrawReport, DrawVersion};
use super::sessions::Sessions;
use crate::digest::Digester;
use crate::ids::{ClusterTime, SessionId};
use crate::times::{FAILOVER_MAX, TTL, ns};

/// Enough for the largest cluster, with one crashed process per node. Further sessions use leases alone.
pub(super) const PERMITS_MAX: usize = 64;
/// Each expiry costs every key a draw, so a node in a crash loop would empty all slow buckets. No permit is
/// issued while more than this many expiries are recent, which still allows a power cut of five nodes.
const RECENT_EXPIRIES_MAX: u64 = 5;
/// One recent expiry is forgotten in this time.
const EXPIRY_FORGOTTEN_AFTER: Duration = Duration::from_mins(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Permit {
    synced: DrawVersion,
    exp: ClusterTime,
}

/// This is also its stored layout.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrawPermits {
    held: BTreeMap<SessionId, Permit>,
    /// The number of each session's last report. It outlives the permit, so that a late duplicate has no
    /// effect.
    last_reports: BTreeMap<SessionId, u64>,
    /// When all recent expiries are forgotten, or 0.
    forgotten_at: ClusterTime,
}

impl DrawPermits {
    pub fn count(&self) -> usize {
        self.held.len()
    }

    pub fn is_held_by(&self, session: SessionId) -> bool {
        self.held.contains_key(&session)
    }

    pub(crate) fn holders(&self) -> impl Iterator<Item = SessionId> {
        self.held.keys().copied()
    }

    /// The number of the session's last applied report, or 0.
    pub fn last_report(&self, session: SessionId) -> u64 {
        self.last_reports.get(&session).copied().unwrap_or(0)
    }

    /// The stamp of the report that last renewed the session's permit. After a gap in the log, a later time.
    pub fn renewed_at(&self, session: SessionId) -> Option<ClusterTime> {
        Some(ClusterTime(self.held.get(&session)?.exp.0.saturating_sub(ns(TTL))))
    }

    /// Whether a node that is not silent has yet to release its tokens under the constraint with this number.
    pub(crate) fn expects_release(&self, constraint: u64, now: ClusterTime) -> bool {
        self.held.values().any(|permit| permit.synced.constraint < constraint && !permit.is_silent(now))
    }

    /// The synced version of each permit.
    pub(crate) fn synced(&self) -> impl Iterator<Item = DrawVersion> {
        self.held.values().map(|permit| permit.synced)
    }

    /// Records a new report, which ends, renews or begins its session's permit. `current` is the ledger's
    /// version.
    pub(super) fn renew(&mut self, report: &DrawReport, current: DrawVersion, now: ClusterTime) {
        self.last_reports.insert(report.session, report.seq);
        if report.is_last {
            self.held.remove(&report.session);
            return;
        }

        let exp = ClusterTime(now.0.saturating_add(ns(TTL)));
        if let Some(permit) = self.held.get_mut(&report.session) {
            // Whatever the node reports, its version neither decreases nor gets ahead of the ledger.
            let synced = DrawVersion {
                constraint: report.synced.constraint.clamp(permit.synced.constraint, current.constraint),
                table: report.synced.table.clamp(permit.synced.table, current.table),
            };
            *permit = Permit { synced, exp };
            return;
        }

        if self.held.len() < PERMITS_MAX && self.recent_expiries(now) <= RECENT_EXPIRIES_MAX {
            // The node begins to draw once its replica has applied this report, so it uses no older version.
            self.held.insert(report.session, Permit { synced: current, exp });
        }
    }

    /// After a gap in the log, in which no node could report, gives all nodes time to do so. Otherwise every
    /// loss of the quorum would cost as much as a crash of all nodes.
    pub(super) fn bridge_gap(&mut self, from: ClusterTime, to: ClusterTime) {
        if to.0.saturating_sub(from.0) <= ns(FAILOVER_MAX) {
            return;
        }

        let earliest = ClusterTime(to.0.saturating_add(ns(FAILOVER_MAX)));
        self.held.values_mut().for_each(|permit| permit.exp = permit.exp.max(earliest));
    }

    /// Removes the expired permits, and returns their synced versions.
    pub(super) fn expire(&mut self, now: ClusterTime, sessions: &Sessions) -> Vec<DrawVersion> {
        self.last_reports.retain(|session, _| sessions.get(*session).is_some());

        let expired = self.held.extract_if(.., |_, permit| permit.exp <= now);
        let expired: Vec<DrawVersion> = expired.map(|(_, permit)| permit.synced).collect();

        self.record_expiries(expired.len() as u64, now);
        expired
    }

    /// Adds to the count of recent expiries. The count is stored as the time at which it is back at zero: two
    /// expiries put that time 6 minutes ahead.
    fn record_expiries(&mut self, count: u64, now: ClusterTime) {
        if self.forgotten_at <= now {
            self.forgotten_at = ClusterTime(0);
        }
        if count == 0 {
            return;
        }

        let per_expiry_ns = ns(EXPIRY_FORGOTTEN_AFTER);
        let pending_ns = self.forgotten_at.0.saturating_sub(now.0) + count * per_expiry_ns;
        // With this cap, permits are issued again as soon as one expiry is forgotten.
        let pending_max_ns = (RECENT_EXPIRIES_MAX + 1) * per_expiry_ns;
        self.forgotten_at = ClusterTime(now.0.saturating_add(pending_ns.min(pending_max_ns)));
    }

    fn recent_expiries(&self, now: ClusterTime) -> u64 {
        self.forgotten_at.0.saturating_sub(now.0).div_ceil(ns(EXPIRY_FORGOTTEN_AFTER))
    }

    /// Adds nothing if no session has reported.
    pub(super) fn digest(&self, into: &mut Digester) {
        for (session, Permit { synced, exp }) in &self.held {
            into.number(session.0).number(synced.constraint).number(synced.table.0).number(exp.0);
        }
        for (session, seq) in &self.last_reports {
            into.number(session.0).number(*seq);
        }
        if self.forgotten_at.0 > 0 {
            into.number(self.forgotten_at.0);
        }
    }
}

impl Permit {
    /// Whether the last renewal is more than `FAILOVER_MAX` ago, going by the time to live that is left.
    fn is_silent(&self, now: ClusterTime) -> bool {
        self.exp.0.saturating_sub(now.0) < ns(TTL) - ns(FAILOVER_MAX)
    }
}
