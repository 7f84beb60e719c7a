//! Sizes the chunks of a snapshot by the delay that they cause. Pure.
//!
//! One chunk is in flight at a time, and heartbeats share the link with it. At 1 Mbit/s, a chunk of 1 MiB
//! would hold them up for 8 s. Like LEDBAT (RFC 6817), this takes the fastest round trip as the latency of the
//! link, and any further time as queueing. So a distant node with a fast link still gets large chunks.

use std::time::Duration;

use crate::raft::snapshot::CHUNK_BYTES;

const BYTES_MIN: usize = 4 << 10;
/// A third of the heartbeat interval.
const DELAY_MAX: Duration = Duration::from_millis(100);
/// Below this delay, a chunk of twice the size is expected to stay within [`DELAY_MAX`].
const DELAY_LOW: Duration = Duration::from_millis(30);

#[derive(Debug)]
pub(super) struct ChunkSize {
    bytes: usize,
    fastest: Duration,
}

impl Default for ChunkSize {
    fn default() -> Self {
        Self { bytes: BYTES_MIN, fastest: Duration::MAX }
    }
}

impl ChunkSize {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Records that a chunk of `bytes` was acknowledged after `round_trip`.
    pub fn observe(&mut self, bytes: usize, round_trip: Duration) {
        // The smallest chunk measures the latency again, in case it has risen.
        self.fastest = if self.bytes == BYTES_MIN { round_trip } else { self.fastest.min(round_trip) };

        let delay = round_trip - self.fastest;
        if delay > DELAY_MAX {
            self.bytes = (self.bytes / 2).max(BYTES_MIN);
        } else if delay < DELAY_LOW && bytes == self.bytes {
            self.bytes = (self.bytes * 2).min(CHUNK_BYTES);
        }
    }
}

#[cfg(test)]
mod tests {
    use state::times::HEARTBEAT;

    use super::*;

    /// Sends 30 chunks, and returns the longest round trip.
    fn send(size: &mut ChunkSize, latency_ms: u64, bytes_per_s: u32) -> Duration {
        let mut longest = Duration::ZERO;
        for _ in 0..30 {
            let transmission = Duration::from_secs(size.bytes() as u64) / bytes_per_s;
            let round_trip = Duration::from_millis(latency_ms) + transmission;
            longest = longest.max(round_trip);
            size.observe(size.bytes(), round_trip);
        }
        longest
    }

    #[test]
    fn no_chunk_delays_a_heartbeat_beyond_its_interval_at_one_megabit() {
        assert!(send(&mut ChunkSize::default(), 20, 125_000) < HEARTBEAT / 2);
    }

    #[test]
    fn a_fast_link_gets_the_largest_chunks_whatever_its_latency() {
        let mut size = ChunkSize::default();
        for latency_ms in [1, 250] {
            send(&mut size, latency_ms, 125_000_000);
            assert_eq!(size.bytes(), CHUNK_BYTES, "{latency_ms} ms");
        }
    }

    #[test]
    fn chunks_shrink_when_the_link_narrows() {
        let mut size = ChunkSize::default();
        send(&mut size, 1, 125_000_000);
        send(&mut size, 1, 125_000);
        assert!(send(&mut size, 1, 125_000) < HEARTBEAT / 2);
    }
}
