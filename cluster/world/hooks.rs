//! Hooks for tests and the simulator: panic injection, and invariant checks after each applied entry.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

static CHECKS_INVARIANTS: AtomicBool = AtomicBool::new(false);

/// Enables the check of all invariants after each applied entry. Its cost is proportional to the size of the
/// state.
pub fn check_invariants() {
    CHECKS_INVARIANTS.store(true, Ordering::Relaxed);
}

pub fn are_invariants_checked() -> bool {
    CHECKS_INVARIANTS.load(Ordering::Relaxed)
}

/// Whether any panic point was ever armed. Only tests and the simulator do that.
static IS_ARMED: AtomicBool = AtomicBool::new(false);
/// Remaining panics for each point.
static ARMED: Mutex<BTreeMap<String, u32>> = Mutex::new(BTreeMap::new());

/// Panics if a test has armed this point.
#[inline(always)]
pub fn panic_point(part: &'static str) {
    if IS_ARMED.load(Ordering::Relaxed) {
        pass(part);
    }
}

/// Makes the point `part` panic the next `times` times that it is reached.
pub fn arm(part: String, times: u32) {
    ARMED.lock().insert(part, times);
    IS_ARMED.store(true, Ordering::Relaxed);
}

/// Cancels the remaining panics of a point, and returns their number.
pub fn disarm(part: &str) -> u32 {
    ARMED.lock().remove(part).unwrap_or(0)
}

#[cold]
fn pass(part: &'static str) {
    let panics = {
        let mut armed = ARMED.lock();
        let left = armed.get_mut(part).filter(|left| **left > 0);
        left.map(|left| *left -= 1).is_some()
    };
    if panics {
        panic!("{part} was told to panic");
    }
}
