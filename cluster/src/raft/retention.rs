//! When a snapshot is due, and how much of the log stays behind it. Pure.
//!
//! A snapshot is due when the log since the last one is a third of that snapshot's size, or has a number of
//! entries that grows with that size too. So a large cluster writes snapshots less often, and the log, which
//! is held in memory and replayed at a restart, stays small beside the state.

use config::node::SNAPSHOT_AFTER_ENTRIES_DEFAULT;

/// A smaller log is not worth a snapshot, however small the state is.
const LOG_BYTES_MIN: u64 = 20_000_000;
const SNAPSHOT_TO_LOG_RATIO: u64 = 3;
const RETAINED_DIVISOR: u64 = 4;
/// Small entries take several times their stored size in memory, so a catch-up is bounded in entries too.
const CATCH_UP_ENTRIES_FACTOR: u64 = 5;

/// The size of a part of the log. An entry with reports can be a thousand times as large as another, so every
/// bound has both units.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogSize {
    pub entries: u64,
    pub bytes: u64,
}

impl LogSize {
    pub fn reaches(self, bound: Self) -> bool {
        self.entries >= bound.entries || self.bytes >= bound.bytes
    }

    pub fn exceeds(self, bound: Self) -> bool {
        self.entries > bound.entries || self.bytes > bound.bytes
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Retention {
    /// The log after a snapshot that makes the next one due.
    pub snapshot_after: LogSize,
    /// The log that always stays behind a snapshot, for followers that lag.
    pub retained: LogSize,
    /// The most that stays behind a snapshot for a follower that is catching up. Beyond it, sending another
    /// snapshot is cheaper.
    pub catch_up_max: LogSize,
}

impl Retention {
    /// `snapshot_bytes` is the size of the last snapshot, and `snapshot_after_entries` the node's setting.
    pub fn new(snapshot_bytes: u64, snapshot_after_entries: u64) -> Self {
        let bytes = (snapshot_bytes / SNAPSHOT_TO_LOG_RATIO).max(LOG_BYTES_MIN);
        let scaled = |entries: u64| entries.saturating_mul(bytes) / LOG_BYTES_MIN;
        let entries = scaled(snapshot_after_entries);

        Self {
            snapshot_after: LogSize { entries, bytes },
            retained: LogSize { entries: entries / RETAINED_DIVISOR, bytes: bytes / RETAINED_DIVISOR },
            catch_up_max: LogSize {
                entries: entries.max(scaled(SNAPSHOT_AFTER_ENTRIES_DEFAULT)) * CATCH_UP_ENTRIES_FACTOR,
                bytes: bytes * SNAPSHOT_TO_LOG_RATIO,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_between_snapshots_grows_with_the_state() {
        let due = |snapshot_bytes| Retention::new(snapshot_bytes, 20_000).snapshot_after;

        assert_eq!(due(0), LogSize { entries: 20_000, bytes: 20_000_000 });
        assert_eq!(due(60_000_000), due(0));
        assert_eq!(due(1_200_000_000), LogSize { entries: 400_000, bytes: 400_000_000 });
    }

    /// Otherwise a follower could be too far behind for the log, while the log is not purged either.
    #[test]
    fn a_catch_up_may_need_more_than_is_always_retained() {
        for snapshot_bytes in [0, 64 << 30] {
            for entries in [8, 1_000_000] {
                let retention = Retention::new(snapshot_bytes, entries);
                assert!(!retention.retained.reaches(retention.catch_up_max), "{retention:?}");
            }
        }
    }
}
