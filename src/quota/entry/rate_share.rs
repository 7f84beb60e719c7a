//! A key's current rate share, and what requests have taken from it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use arc_swap::ArcSwapOption;
use world::BootNs;

use crate::rate_share_cell::RateShareCell;

#[derive(Debug, Default)]
pub struct PublishedRateShare {
    cell: ArcSwapOption<RateShareCell>,
    /// Whether there is a cell, which is cheaper to read.
    is_open: AtomicBool,
    /// Tokens taken since the manager last polled.
    taken: AtomicU64,
    /// Tokens that the share lacked after its last use, for `RateLimit`.
    spent: AtomicU64,
}

impl PublishedRateShare {
    pub fn is_open(&self) -> bool {
        self.is_open.load(Relaxed)
    }

    pub fn spent(&self) -> u64 {
        self.spent.load(Relaxed)
    }

    pub fn has(&self, cost: u32, now: BootNs) -> bool {
        self.cell.load().as_ref().is_some_and(|cell| cell.available(now.0) >= cost.into())
    }

    /// Whether it can pay `cost` and stay half full, so that it probably still can in a moment.
    pub fn has_plenty(&self, cost: u32, now: BootNs) -> bool {
        self.cell
            .load()
            .as_ref()
            .is_some_and(|cell| cell.available(now.0) >= u64::from(cost) + cell.burst() / 2)
    }

    /// Spends `cost` if there are that many tokens, and `pay_others` then succeeds.
    pub fn take_with(&self, cost: u32, now: BootNs, pay_others: &mut dyn FnMut() -> bool) -> bool {
        let cell = self.cell.load();
        let Some(cell) = cell.as_ref() else { return false };
        let Some(taken) = cell.take(cost, now.0) else { return false };

        if !pay_others() {
            cell.undo(taken);
            return false;
        }

        self.taken.fetch_add(cost.into(), Relaxed);
        self.spent.store(taken.spent, Relaxed);
        true
    }

    /// Manager: the tokens taken since the last call.
    pub fn poll_taken(&self) -> u64 {
        self.taken.swap(0, Relaxed)
    }

    /// Manager: publishes a granted share.
    pub fn open(&self, cell: RateShareCell) {
        self.cell.store(Some(Arc::new(cell)));
        self.spent.store(0, Relaxed);
        self.is_open.store(true, Relaxed);
    }

    /// Manager: stops all spending. Returns the tokens that the share lacks, or 0 without one.
    pub fn close(&self, now: BootNs) -> u64 {
        self.is_open.store(false, Relaxed);
        self.cell.swap(None).map_or(0, |cell| cell.close(now.0))
    }

    /// Manager: the ledger's level includes what the closed share lacked.
    pub fn returned(&self) {
        self.spent.store(0, Relaxed);
    }
}
