//! Keeps tests independent of the machine's speed: checks of speed are optional, and a test that a stall has
//! invalidated is repeated.

use std::io::Write;
use std::ops::RangeInclusive;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::{Defer, MayBeUndecided};

/// A delay of a thread, a CPU or a disk write that counts as a stall. A quota request may time out after 250
/// ms, and a leader that is silent for 350 ms may be replaced. On a busy machine, a node needs several time
/// slices for one heartbeat, and waits for each of them.
const STALL_THRESHOLD: Duration = Duration::from_millis(100);
const ATTEMPTS: usize = 3;

/// Starts the panic message of a failure that a stall can cause.
pub const TIMING_MARK: &str = "timing: ";

/// Whether `STRICT_TIMING=1` states that the machine is otherwise idle.
pub fn is_strict() -> bool {
    std::env::var("STRICT_TIMING").is_ok_and(|value| value == "1")
}

/// Like `assert!`, for a condition that the rest of the test needs and that a stall can break, such as the
/// absence of an election.
///
/// Never use it for an upper bound on admissions. It ends the attempt, so check such bounds first.
macro_rules! assert_timing {
    ($holds:expr, $($message:tt)+) => {
        assert!($holds, "{}{}", $crate::support::TIMING_MARK, format_args!($($message)+))
    };
}
pub(crate) use assert_timing;

/// For a condition that needs a fast machine, such as a minimum utilization. It is an [`assert_timing`] if
/// [`is_strict`]. Otherwise a violation is only printed, so the test must also wait for progress.
macro_rules! check_speed {
    ($holds:expr, $($message:tt)+) => {
        $crate::support::report_speed($holds, $crate::support::is_strict(), format_args!($($message)+))
    };
}
pub(crate) use check_speed;

#[track_caller]
pub fn report_speed(holds: bool, is_strict: bool, message: std::fmt::Arguments<'_>) {
    if !holds {
        assert_timing!(!is_strict, "{message}");
        println!("slow: {message}");
    }
}

/// Too many admissions are a final failure. Too few are marked as timing, because the tokens of a lease that
/// expires during a stall count as spent.
#[track_caller]
pub fn assert_admitted(admitted: usize, expected: RangeInclusive<usize>) {
    assert!(admitted <= *expected.end(), "{admitted} requests were admitted, expected {expected:?}");
    assert_timing!(
        admitted >= *expected.start(),
        "only {admitted} requests were admitted, expected {expected:?}"
    );
}

/// `failures` has the response body or the error of each failed request. Undecided requests are a matter of
/// speed, and every other failure is final.
#[track_caller]
pub fn assert_none_failed(failures: &[String]) {
    let count = failures.len();
    let wrong: Vec<_> = failures.iter().filter(|failure| !failure.is_undecided()).take(5).collect();
    assert!(wrong.is_empty(), "{count} requests failed, including {wrong:#?}");
    check_speed!(count == 0, "{count} requests were undecided, including {:?}", failures.first());
}

/// Runs a test, and repeats it if it failed an [`assert_timing`] while the machine stalled. Every other
/// failure is final.
pub fn retry_on_stall(attempt: impl Fn()) {
    retry(|| run_monitored(&attempt), wait_until_stable);
}

/// `attempt` returns its outcome and the longest stall during it.
fn retry(attempt: impl Fn() -> (std::thread::Result<()>, Duration), before_retry: impl Fn()) {
    for number in 1..=ATTEMPTS {
        let (result, stall) = attempt();
        println!("longest stall of attempt {number}: {stall:?}");
        let Err(panic) = result else { return };

        let is_timing = panic.downcast_ref::<String>().is_some_and(|why| why.starts_with(TIMING_MARK));
        if !is_timing || stall < STALL_THRESHOLD || number == ATTEMPTS {
            resume_unwind(panic);
        }
        before_retry();
    }
}

fn run_monitored(attempt: impl Fn()) -> (std::thread::Result<()>, Duration) {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let stop_monitors = Defer(|| stop.store(true, Ordering::SeqCst));
        let cpu = scope.spawn(|| measure_cpu_stall(&stop));
        let disk = scope.spawn(|| measure_disk_stall(&stop));

        let result = catch_unwind(AssertUnwindSafe(attempt));
        drop(stop_monitors);
        (result, cpu.join().expect("no panic").max(disk.join().expect("no panic")))
    })
}

/// Waits for two seconds without a stall, for at most a minute.
fn wait_until_stable() {
    for _ in 0..30 {
        let stop = AtomicBool::new(false);
        let stall = std::thread::scope(|scope| {
            let watch = scope.spawn(|| measure_cpu_stall(&stop));
            std::thread::sleep(Duration::from_secs(2));
            stop.store(true, Ordering::SeqCst);
            watch.join().expect("no panic")
        });
        if stall < STALL_THRESHOLD / 2 {
            return;
        }
    }
}

/// Until `stop` is set, measures the longest scheduling delay or CPU steal time.
fn measure_cpu_stall(stop: &AtomicBool) -> Duration {
    let interval = Duration::from_millis(20);
    let mut worst = Duration::ZERO;
    let mut stolen = stolen();
    while !stop.load(Ordering::SeqCst) {
        let start = Instant::now();
        std::thread::sleep(interval);
        let now = self::stolen();
        let taken = now.iter().zip(&stolen).map(|(now, before)| now.saturating_sub(*before)).max();
        worst = worst.max(start.elapsed().saturating_sub(interval)).max(taken.unwrap_or_default());
        stolen = now;
    }
    worst
}

/// The steal time of each CPU so far. Empty if the system does not report it.
fn stolen() -> Vec<Duration> {
    let text = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let processors = text.lines().filter(|line| line.starts_with("cpu") && !line.starts_with("cpu "));
    // The eighth column, in hundredths of a second.
    let ticks = processors.filter_map(|line| line.split(' ').nth(8)?.parse().ok());
    ticks.map(|ticks: u64| Duration::from_millis(10 * ticks)).collect()
}

/// Until `stop` is set, measures the longest fsync in the temporary directory.
fn measure_disk_stall(stop: &AtomicBool) -> Duration {
    let mut file = tempfile::tempfile().expect("a temporary file");
    let mut worst = Duration::ZERO;
    while !stop.load(Ordering::SeqCst) {
        std::thread::sleep(Duration::from_millis(100));
        let start = Instant::now();
        file.write_all(b".").and_then(|()| file.sync_data()).expect("written");
        worst = worst.max(start.elapsed());
    }
    worst
}

mod tests {
    use std::cell::Cell;

    use super::*;

    /// Runs `test` as if each attempt had this stall. Returns the number of attempts, as an error if the
    /// last one failed.
    fn attempts(stall: Duration, test: impl Fn(usize)) -> Result<usize, usize> {
        let count = Cell::new(0);
        let attempt = || {
            count.set(count.get() + 1);
            (run_monitored(|| test(count.get())).0, stall)
        };
        match catch_unwind(AssertUnwindSafe(|| retry(attempt, || ()))) {
            Ok(()) => Ok(count.get()),
            Err(_) => Err(count.get()),
        }
    }

    #[test]
    fn an_unmarked_failure_is_not_repeated() {
        assert_eq!(attempts(STALL_THRESHOLD, |number| assert_eq!(number, 2)), Err(1));
        assert_eq!(attempts(STALL_THRESHOLD, |_| panic!("a literal")), Err(1));
        assert_eq!(attempts(STALL_THRESHOLD, |_| panic!("a log with {TIMING_MARK}")), Err(1));
    }

    #[test]
    fn a_marked_failure_is_repeated_only_after_a_stall_and_at_most_twice() {
        let passes_at = |passing: usize| move |number: usize| assert_timing!(number == passing, "late");
        assert_eq!(attempts(STALL_THRESHOLD, passes_at(2)), Ok(2));
        assert_eq!(attempts(STALL_THRESHOLD / 2, passes_at(2)), Err(1));
        assert_eq!(attempts(STALL_THRESHOLD, passes_at(4)), Err(3));
    }

    #[test]
    fn a_check_of_speed_fails_only_a_strict_run() {
        let check = |holds, is_strict| {
            attempts(STALL_THRESHOLD, |_| report_speed(holds, is_strict, format_args!("late")))
        };
        assert_eq!([check(true, true), check(false, true), check(false, false)], [Ok(1), Err(3), Ok(1)]);
    }

    #[test]
    fn too_many_admissions_are_never_repeated() {
        let admitting = |counts: [usize; 3]| {
            attempts(STALL_THRESHOLD, |number| assert_admitted(counts[number - 1], 5..=5))
        };
        assert_eq!(admitting([6, 5, 5]), Err(1));
        assert_eq!(admitting([4, 6, 5]), Err(2));
        assert_eq!(admitting([4, 5, 5]), Ok(2));
    }

    #[test]
    fn an_undecided_request_does_not_excuse_another_failure() {
        let failures = ["503 urn:quorumgate:problem:quota-undecided", "connection reset"].map(str::to_owned);
        let only_undecided = if is_strict() { Err(3) } else { Ok(1) };
        assert_eq!(attempts(STALL_THRESHOLD, |_| assert_none_failed(&failures[..1])), only_undecided);
        assert_eq!(attempts(STALL_THRESHOLD, |_| assert_none_failed(&failures)), Err(1));
    }
}
