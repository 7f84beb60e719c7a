//! Decides which silent non-voters the leader removes. Pure.
//!
//! Silence is counted in checks, not in time, so a leader that was paused does not take its own pause for the
//! silence of others.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use state::ids::RaftId;

use super::quorum::VIEW_LEASES_EXPIRE_AFTER;

/// The minimum time between two checks.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A non-voter is removed after this many checks without a sign of life.
const SILENT_CHECKS_MAX: u64 = 20;
/// The same while another node waits for its name or its place.
const CONTESTED_CHECKS_MAX: u64 = 6;
const _: () = assert!(
    CONTESTED_CHECKS_MAX as u128 * CHECK_INTERVAL.as_millis() > VIEW_LEASES_EXPIRE_AFTER.as_millis(),
    "a non-voter is removed only after its view lease has expired"
);

/// The leader's unreplicated state for one term.
#[derive(Debug, Default)]
pub(crate) struct Silence {
    /// Consecutive checks without a sign of life.
    silent_checks: BTreeMap<RaftId, u64>,
    /// Marked since the last check.
    contested: BTreeSet<RaftId>,
    expired: BTreeSet<RaftId>,
}

impl Silence {
    /// Records that a joining node waits for the name or the place of these non-voters.
    pub fn contest(&mut self, ids: impl IntoIterator<Item = RaftId>) {
        self.contested.extend(ids);
    }

    /// Whether the removal of a non-voter was decided. It must not get another view lease then, because no
    /// change waits for a removed node.
    pub fn has_expired(&self, id: RaftId) -> bool {
        self.expired.contains(&id)
    }

    /// Returns those of `non_voters` that must be removed. `is_alive`: whether one was heard from since the
    /// last check.
    pub fn check(&mut self, non_voters: &BTreeSet<RaftId>, is_alive: impl Fn(RaftId) -> bool) -> Vec<RaftId> {
        let silent = non_voters.iter().filter(|id| !is_alive(**id));
        self.silent_checks = silent.map(|id| (*id, self.silent_checks.get(id).unwrap_or(&0) + 1)).collect();
        let contested = std::mem::take(&mut self.contested);
        let checks_max = |id| if contested.contains(id) { CONTESTED_CHECKS_MAX } else { SILENT_CHECKS_MAX };
        self.expired.retain(|id| non_voters.contains(id));
        self.expired.extend(
            self.silent_checks.iter().filter(|(id, checks)| **checks >= checks_max(*id)).map(|(id, _)| *id),
        );
        self.expired.iter().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: RaftId = RaftId::non_voter(7);

    fn checks_until_removal(silence: &mut Silence, is_contested: bool) -> Option<u64> {
        (1..100).find(|_| {
            silence.contest(is_contested.then_some(ID));
            silence.check(&BTreeSet::from([ID]), |_| false) == [ID]
        })
    }

    #[test]
    fn a_sign_of_life_restarts_the_count_but_does_not_revoke_a_removal() {
        let mut silence = Silence::default();
        let all = BTreeSet::from([ID]);
        for check in 1..=SILENT_CHECKS_MAX {
            assert_eq!(silence.check(&all, |_| check == SILENT_CHECKS_MAX), []);
        }
        assert_eq!(checks_until_removal(&mut silence, false), Some(SILENT_CHECKS_MAX));
        assert_eq!(silence.check(&all, |_| true), [ID]);
        assert!(silence.has_expired(ID));
        assert_eq!(silence.check(&BTreeSet::new(), |_| true), []);
    }

    #[test]
    fn a_contested_non_voter_is_removed_sooner_but_only_if_it_is_silent() {
        let mut silence = Silence::default();
        for _ in 0..SILENT_CHECKS_MAX {
            silence.contest([ID]);
            assert_eq!(silence.check(&BTreeSet::from([ID]), |_| true), []);
        }
        assert_eq!(checks_until_removal(&mut silence, true), Some(CONTESTED_CHECKS_MAX));
    }
}
