//! Tells the panics that a fault has injected from all others.
//!
//! The product lets some tasks die of a panic, so a process with injected panics cannot run on a runtime that
//! shuts down at the first one. A panic hook then detects the others.

use std::cell::RefCell;
use std::sync::Once;

use world::fatal::panic_message;

/// The end of the message of `world::hooks::panic_point`.
const INJECTED: &str = " was told to panic";

thread_local! {
    static UNEXPECTED: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs `work`, and also returns the first panic in it that was not injected, even if it was caught.
pub fn watch<T>(work: impl FnOnce() -> T) -> (T, Option<String>) {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if !panic_message(panic.payload()).ends_with(INJECTED) {
                // A thread that is exiting has no process left to report on.
                let _ = UNEXPECTED.try_with(|first| {
                    first.borrow_mut().get_or_insert_with(|| panic.to_string());
                });
                print(panic);
            }
        }));
    });

    UNEXPECTED.set(None);
    let result = work();
    (result, UNEXPECTED.take())
}
