//! The batch, queue and table sizes that the simulator can shrink, so that a short run fills them.
//!
//! The sizes are a process-wide table that is set once, rather than a part of [`World`](crate::World). Most
//! of them apply in synchronous logic that has no `World`. And every simulator run is its own process, so one
//! table gives all nodes the same sizes, across restarts too. The gateway never sets the table.
//!
//! Only the code that fills a message uses these sizes. The receiver still validates against the real size.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

/// The sizes of the shrunk bounds. An absent bound has its real size.
pub type ShrunkSizes = BTreeMap<SizeBound, usize>;

static SHRUNK: OnceLock<BTreeMap<SizeBound, ShrunkBound>> = OnceLock::new();

struct ShrunkBound {
    size: usize,
    times_reached: AtomicU64,
}

/// `docs/simulator/finding-bugs.md` describes what happens when each is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SizeBound {
    DrawReportKeys,
    DrawnKeys,
    LeaseBatchItems,
    AccountReportItems,
    JournalReportItems,
    LastReportItems,
    QueuedBatches,
    EntryDraws,
    EntryLeaseItems,
    EntryAccountItems,
    ScheduledChanges,
    MessagesInFlight,
    AppendBytes,
    SnapshotChunkBytes,
    SnapshotPartItems,
    Accounts,
}

/// Shrinks bounds for the rest of the process. Call it before any node starts.
///
/// # Panics
/// If it was called before.
pub fn shrink(sizes: &ShrunkSizes) {
    let table =
        sizes.iter().map(|(&bound, &size)| (bound, ShrunkBound { size, times_reached: AtomicU64::new(0) }));
    assert!(SHRUNK.set(table.collect()).is_ok(), "a process shrinks its bounds only once");
}

impl SizeBound {
    /// The effective size, which is never above `real`.
    pub fn size(self, real: usize) -> usize {
        self.shrunk().map_or(real, |shrunk| shrunk.size.min(real))
    }

    /// Whether `needed` fits into the effective size. If not, the bound counts as reached.
    pub fn fits(self, needed: usize, real: usize) -> bool {
        self.cap(needed, real) == needed
    }

    /// As much of `needed` as fits into the effective size. If some is left, the bound counts as reached.
    pub fn cap(self, needed: usize, real: usize) -> usize {
        let size = self.size(real);
        if needed > size {
            self.count_reached();
        }
        needed.min(size)
    }

    /// Does nothing unless the bound is shrunk. No node reads the count, so it cannot change a run.
    pub fn count_reached(self) {
        if let Some(shrunk) = self.shrunk() {
            shrunk.times_reached.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub fn times_reached(self) -> u64 {
        self.shrunk().map_or(0, |shrunk| shrunk.times_reached.load(Ordering::Relaxed))
    }

    fn shrunk(self) -> Option<&'static ShrunkBound> {
        SHRUNK.get()?.get(&self)
    }
}

#[cfg(test)]
mod tests {
    use super::SizeBound::{AppendBytes, DrawReportKeys, DrawnKeys};
    use super::*;

    /// A single test, because a process sets the table only once.
    #[test]
    fn only_shrunk_bounds_get_smaller_and_are_counted() {
        assert_eq!(DrawReportKeys.cap(600, 512), 512);

        shrink(&ShrunkSizes::from([(DrawReportKeys, 2), (DrawnKeys, 1_000)]));

        assert!(DrawReportKeys.fits(2, 512));
        assert_eq!(DrawReportKeys.times_reached(), 0);
        assert!(!DrawReportKeys.fits(3, 512));
        assert_eq!(DrawReportKeys.times_reached(), 1);

        assert_eq!(DrawnKeys.size(512), 512, "no bound grows");
        assert_eq!(AppendBytes.cap(600, 512), 512);
        assert_eq!(AppendBytes.times_reached(), 0);
    }
}
