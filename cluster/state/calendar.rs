//! Derives the calendar from the wall clocks of the voters (docs/internals/replication.md). Pure.
//!
//! Majorities are counted among *all* voters, not among those that have reported: with three of five reports,
//! two wrong clocks would otherwise decide.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use world::UnixMs;

use crate::accounts::Minute;

/// How long a voter's report of its clock counts.
pub const CLOCK_VALID_FOR: Duration = Duration::from_secs(2);
const MINUTE_MS: u64 = 60_000;

/// What a majority of the voters' clocks agrees on. The two minutes differ if clocks disagree and some are
/// unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MajorityTime {
    /// The latest minute that a majority has reached. The calendar advances to it.
    pub reached: Minute,
    /// The earliest minute that a majority has not passed. The calendar can be set back to it.
    pub not_passed: Minute,
}

/// The voters' clocks, as the leader knows them. This is also the wire form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterClocks {
    /// `None` while fewer than a majority have reported recently.
    pub majority: Option<MajorityTime>,
    /// Each voter's name, and its last report if that is recent.
    pub voters: Vec<(String, Option<UnixMs>)>,
}

/// `None` unless `clocks` has a majority of each voter set. There are two sets during a membership change.
pub fn majority_time(voter_sets: &[BTreeSet<u64>], clocks: &BTreeMap<u64, UnixMs>) -> Option<MajorityTime> {
    let of_set = |voters: &BTreeSet<u64>| {
        let mut minutes: Vec<Minute> = voters.iter().filter_map(|id| clocks.get(id)).map(minute).collect();
        minutes.sort_unstable();
        let majority = voters.len() / 2 + 1;
        let reached = minutes[minutes.len().checked_sub(majority)?];
        Some(MajorityTime { reached, not_passed: minutes[majority - 1] })
    };
    let both = |a: Option<MajorityTime>, b: Option<MajorityTime>| {
        let (a, b) = a.zip(b)?;
        Some(MajorityTime { reached: a.reached.min(b.reached), not_passed: a.not_passed.max(b.not_passed) })
    };
    voter_sets.iter().map(of_set).reduce(both)?
}

/// The first millisecond of a minute.
pub fn start_of(minute: Minute) -> UnixMs {
    UnixMs(u64::from(minute) * MINUTE_MS)
}

fn minute(clock: &UnixMs) -> Minute {
    Minute::try_from(clock.0 / MINUTE_MS).unwrap_or(Minute::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `minutes` are the clocks of the voters 1, 2 and so on, each one millisecond before the next minute.
    fn time(voter_sets: &[&[u64]], minutes: &[u64]) -> Option<(Minute, Minute)> {
        let sets: Vec<BTreeSet<u64>> = voter_sets.iter().map(|set| set.iter().copied().collect()).collect();
        let clocks = (1..).zip(minutes.iter().map(|minute| UnixMs(minute * 60_000 + 59_999))).collect();
        majority_time(&sets, &clocks).map(|time| (time.reached, time.not_passed))
    }

    #[test]
    fn a_minority_of_wrong_clocks_neither_advances_the_calendar_nor_sets_it_back() {
        let five: &[&[u64]] = &[&[1, 2, 3, 4, 5]];
        assert_eq!(time(five, &[100, 100, 100, 900, 900]), Some((100, 100)));
        assert_eq!(time(five, &[100, 100, 100, 1, 1]), Some((100, 100)));
        // even if they are the majority of those that have reported
        assert_eq!(time(five, &[100, 900, 900]), Some((100, 900)));
        assert_eq!(time(five, &[100, 1, 1]), Some((1, 100)));
    }

    #[test]
    fn a_majority_of_all_voters_must_have_reported() {
        assert_eq!(time(&[&[1]], &[100]), Some((100, 100)));
        assert_eq!(time(&[&[1, 2, 3, 4]], &[100, 100]), None);
        // Nodes 2 and 3 are learners.
        assert_eq!(time(&[&[1, 8, 9]], &[100, 100, 100]), None);
        assert_eq!(time(&[], &[100]), None);
    }

    #[test]
    fn a_membership_change_needs_a_majority_of_both_voter_sets() {
        assert_eq!(time(&[&[1, 2, 3], &[1, 2, 4]], &[100, 900, 900, 100]), Some((100, 900)));
        assert_eq!(time(&[&[1, 2, 3], &[1, 8, 9]], &[100, 100, 100]), None);
    }
}
