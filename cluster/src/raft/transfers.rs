//! The members that catch up through a snapshot: first its transfer, then the log after it.
//!
//! openraft reports no progress until a snapshot is installed, and would purge the entries that follow it
//! meanwhile. The member would then need another snapshot, and on a slow link it would never catch up.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The log is no longer kept for a member that acknowledges no chunk and no entry for this long.
const STALLED_MAX: Duration = Duration::from_mins(1);

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Transfers(Arc<Mutex<BTreeMap<u64, Transfer>>>);

#[derive(Debug)]
struct Transfer {
    /// The member needs the entries after this index.
    position: u64,
    acknowledged_bytes: u64,
    progressed_at: Instant,
}

impl Transfers {
    /// The bytes of its latest snapshot that member `id` has acknowledged, or 0 if it is not catching up.
    pub fn bytes(&self, id: u64) -> u64 {
        self.0.lock().get(&id).map_or(0, |transfer| transfer.acknowledged_bytes)
    }

    /// Records that member `id` has `acknowledged_bytes` of the snapshot that ends at `index`.
    pub(super) fn record(&self, id: u64, index: u64, acknowledged_bytes: u64, now: Instant) {
        self.0.lock().insert(id, Transfer { position: index, acknowledged_bytes, progressed_at: now });
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// For each member that is catching up, the index after which it needs the log. Forgets the members that
    /// have passed `snapshot_index`, have stalled, or are missing from `matched`.
    pub(crate) fn positions(
        &self,
        matched: &BTreeMap<u64, Option<u64>>,
        snapshot_index: u64,
        now: Instant,
    ) -> Vec<u64> {
        let mut transfers = self.0.lock();
        transfers.retain(|id, transfer| {
            let Some(matched) = matched.get(id) else { return false };
            let matched = matched.unwrap_or(0);
            if matched > transfer.position {
                transfer.position = matched;
                transfer.progressed_at = now;
            }
            matched < snapshot_index && now.duration_since(transfer.progressed_at) < STALLED_MAX
        });
        transfers.values().map(|transfer| transfer.position).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receiving_snapshot_100(now: Instant) -> Transfers {
        let transfers = Transfers::default();
        transfers.record(2, 100, 0, now);
        transfers
    }

    #[test]
    fn a_member_needs_the_log_until_it_has_passed_the_latest_snapshot() {
        let now = Instant::now();
        let transfers = receiving_snapshot_100(now);
        let positions = |matched| transfers.positions(&[(2, matched)].into(), 500, now);

        assert_eq!(positions(None), [100]);
        assert_eq!(positions(Some(7)), [100]);
        assert_eq!(positions(Some(300)), [300]);
        assert!(positions(Some(500)).is_empty());
    }

    #[test]
    fn a_stalled_or_removed_member_needs_no_log() {
        let began = Instant::now();
        let transfers = receiving_snapshot_100(began);
        let matched = [(2, Some(300))].into();
        assert_eq!(transfers.positions(&matched, 500, began + STALLED_MAX), [300]);
        assert!(transfers.positions(&matched, 500, began + 2 * STALLED_MAX).is_empty());

        assert!(receiving_snapshot_100(began).positions(&BTreeMap::new(), 500, began).is_empty());
    }
}
