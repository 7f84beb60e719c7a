//! Gives rustls the gateway's wall clock, which the simulator can replace.

use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::UnixTime;
use rustls::time_provider::TimeProvider;
use world::{Clock, UnixMs};

pub struct WallClock(pub Arc<dyn Clock>);

impl std::fmt::Debug for WallClock {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("WallClock")
    }
}

impl TimeProvider for WallClock {
    fn current_time(&self) -> Option<UnixTime> {
        let UnixMs(ms) = self.0.wall();
        Some(UnixTime::since_unix_epoch(Duration::from_millis(ms)))
    }
}
