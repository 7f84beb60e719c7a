//! Waits for events.

use std::time::Duration;

/// Long enough for a loaded machine. Every wait returns as soon as its condition holds.
pub const TIMEOUT: Duration = Duration::from_secs(120);
