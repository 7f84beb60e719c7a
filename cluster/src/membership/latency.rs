//! Detects a round trip that is too long for `cluster.election_timeout`. Pure.
//!
//! A leader ignores the response to a heartbeat that takes longer than the heartbeat interval. A node at
//! such a distance is admitted and receives the log, but never gets a view lease.

use std::time::Duration;

use state::times::{ELECTION_MAX, HEARTBEAT};

/// With a margin above the heartbeat interval.
const ROUND_TRIPS_PER_ELECTION_TIMEOUT: u32 = 4;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a round trip takes {} ms, but `cluster.election_timeout` allows less than {} ms. Set it to \
     {needed_s}s on all nodes, and restart them",
    .round_trip.as_millis(),
    .allowed.as_millis()
)]
pub(super) struct TooDistant {
    round_trip: Duration,
    allowed: Duration,
    needed_s: u128,
}

pub(super) fn check(round_trip: Duration, election_timeout: Duration) -> Result<(), TooDistant> {
    let allowed = election_timeout * HEARTBEAT.as_millis() as u32 / ELECTION_MAX.as_millis() as u32;
    if round_trip < allowed {
        return Ok(());
    }

    let needed_s = (round_trip * ROUND_TRIPS_PER_ELECTION_TIMEOUT).as_millis().div_ceil(1_000);
    Err(TooDistant { round_trip, allowed, needed_s })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_trip_beyond_the_heartbeat_interval_names_a_timeout_that_allows_it() {
        let round_trip = Duration::from_millis(400);

        let error = check(round_trip, Duration::from_secs(1)).expect_err("too distant");

        assert_eq!(
            error.to_string(),
            "a round trip takes 400 ms, but `cluster.election_timeout` allows less than 300 ms. Set it to \
             2s on all nodes, and restart them"
        );
        assert_eq!(check(round_trip, Duration::from_secs(2)), Ok(()));
        assert_eq!(check(Duration::from_millis(250), Duration::from_secs(1)), Ok(()));
    }
}
