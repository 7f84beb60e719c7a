//! Repeats a test that a stall of the machine has invalidated.

use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::Defer;

/// A delay of a thread, a CPU or a disk write that counts as a stall. A quota request may time out after 250
/// ms, and a leader that is silent for 350 ms may be replaced. On a busy machine, a node needs several time
/// slices for one heartbeat, and waits for each of them.
const STALL_THRESHOLD: Duration = Duration::from_millis(100);
const ATTEMPTS: usize = 3;

/// Runs a test that asserts the absence of elections, undecided requests or late responses. A stalled machine
/// legitimately causes all of these, so an attempt that fails during a stall is retried. A failure without a
/// stall is final, and so is a violation of [`assert_invariant`].
pub fn retry_on_stall(attempt: impl Fn()) {
    for number in 1..=ATTEMPTS {
        let stop = AtomicBool::new(false);
        let (result, stall) = std::thread::scope(|scope| {
            let _end = Defer(|| stop.store(true, Ordering::SeqCst));
            let monitors =
                [scope.spawn(|| measure_cpu_stall(&stop)), scope.spawn(|| measure_disk_stall(&stop))];
            let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(&attempt));
            stop.store(true, Ordering::SeqCst);
            (result, monitors.map(|watch| watch.join().expect("no panic")).into_iter().max())
        });
        let stall = stall.unwrap_or_default();
        match result {
            Ok(()) => return println!("longest stall: {stall:?}"),
            Err(panic)
                if stall >= STALL_THRESHOLD
                    && number < ATTEMPTS
                    && !is_invariant_violation(panic.as_ref()) =>
            {
                println!("attempt {number} failed during a stall of {stall:?}, retrying");
                wait_until_stable();
            }
            Err(panic) => {
                println!("attempt {number} failed; longest stall: {stall:?}");
                std::panic::resume_unwind(panic);
            }
        }
    }
}

const INVARIANT_PREFIX: &str = "invariant violated: ";

/// Asserts an invariant that holds even during a stall, such as a rate limit or the isolation of tenants.
pub fn assert_invariant(holds: bool, why: impl Fn() -> String) {
    assert!(holds, "{INVARIANT_PREFIX}{}", why());
}

fn is_invariant_violation(panic: &(dyn std::any::Any + Send)) -> bool {
    panic.downcast_ref::<String>().is_some_and(|why| why.starts_with(INVARIANT_PREFIX))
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
