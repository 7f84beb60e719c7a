//! Holders that have stopped reporting (docs/internals/account-draws.md, "Absent holders").
//!
//! A node dies at 14:00:20, and stays down. A running holder reports in every minute, so at 14:02 this one is
//! absent. In quotas with `on_crash: forgive`, its leases and its draw can then be leased to other holders.
//! Nothing is booked, because the node may only be partitioned: its next report makes both count again.

use std::time::Duration;

use super::holders::{HolderRecord, Holders};
use super::ids::{HolderId, Minute};
use crate::ids::ClusterTime;
use crate::times::ns;

/// A calendar minute can be shorter than this after an outage or a step of the clocks. Missing such a minute
/// does not show that a node is down.
const MISSED_MINUTE_MIN: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Absences {
    pub(crate) holders: Vec<HolderId>,
    /// The calendar has not advanced since this time.
    pub(crate) minute_began_at: ClusterTime,
}

impl Absences {
    pub(crate) fn starting_at(now: ClusterTime) -> Self {
        Self { holders: Vec::new(), minute_began_at: now }
    }

    pub(super) fn contains(&self, holder: HolderId) -> bool {
        self.holders.contains(&holder)
    }

    pub(super) fn on_report(&mut self, holder: HolderId) {
        self.holders.retain(|absent| *absent != holder);
    }

    /// Records the holders that have not reported in `minute`, which ends `now`.
    pub(super) fn on_minute_end(&mut self, holders: &Holders, minute: Minute, now: ClusterTime) {
        let was_long_enough = now.0.saturating_sub(self.minute_began_at.0) >= ns(MISSED_MINUTE_MIN);
        let is_absent = |holder: &&HolderRecord| {
            self.contains(holder.id) || (was_long_enough && holder.last_minute < minute)
        };
        let absent = holders.live().filter(is_absent).map(|holder| holder.id).collect();

        *self = Self { holders: absent, minute_began_at: now };
    }
}
