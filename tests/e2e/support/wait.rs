//! Waits for events.

use std::fmt::Debug;
use std::time::{Duration, Instant};

/// Long enough for a loaded machine. Every wait returns as soon as its condition holds.
pub const TIMEOUT: Duration = Duration::from_mins(2);

const INTERVAL_MIN: Duration = Duration::from_millis(5);
const INTERVAL_MAX: Duration = Duration::from_millis(200);

/// The result of one probe. `true`, `Some` and `Ok` end the wait. The last `Err` is reported on a timeout.
pub trait Observation {
    type Value;

    fn into_result(self) -> Result<Self::Value, String>;
}

impl Observation for bool {
    type Value = ();

    fn into_result(self) -> Result<(), String> {
        if self { Ok(()) } else { Err("false".to_owned()) }
    }
}

impl<T> Observation for Option<T> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.ok_or_else(|| "None".to_owned())
    }
}

impl<T, E: Debug> Observation for Result<T, E> {
    type Value = T;

    fn into_result(self) -> Result<T, String> {
        self.map_err(|error| format!("{error:?}"))
    }
}

/// Calls `probe` until it succeeds, and returns its value. Fails the test after [`TIMEOUT`].
#[track_caller]
pub fn wait_until<O: Observation>(what: &str, probe: impl FnMut() -> O) -> O::Value {
    match poll(TIMEOUT, probe) {
        Ok(value) => value,
        Err(last) => panic!("timed out waiting until {what}; last observed: {last}"),
    }
}

/// Like [`wait_until`], for a caller that handles the timeout. The error is the last observation.
pub fn poll<O: Observation>(timeout: Duration, mut probe: impl FnMut() -> O) -> Result<O::Value, String> {
    let start = Instant::now();
    loop {
        let result = probe().into_result();
        if result.is_ok() || start.elapsed() >= timeout {
            return result;
        }

        // A probe costs a node milliseconds of CPU time, so a long wait probes less often.
        std::thread::sleep((start.elapsed() / 3).clamp(INTERVAL_MIN, INTERVAL_MAX));
    }
}

#[test]
fn a_wait_returns_the_first_success_or_the_last_observation() {
    let mut numbers = 1..;
    assert_eq!(wait_until("the third probe", || numbers.next().filter(|number| *number >= 3)), 3);
    assert_eq!(poll(INTERVAL_MIN, || Err::<(), _>(503)), Err("503".to_owned()));
}
