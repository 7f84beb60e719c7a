//! Connects the holder's journal of local shares to the task that writes it.

use std::time::Duration;

use state::holder::{JournalRecord, JournalWrite};
use tokio::time::timeout;

use super::AccountManager;

/// How long a request waits for the disk to record that it spends a local share.
const JOURNAL_TIMEOUT: Duration = Duration::from_millis(2_500);

impl AccountManager {
    /// Takes the records that earlier processes have written. Must precede [`AccountManager::run`].
    pub fn restore_journal(&self, records: Vec<(u64, JournalRecord)>) {
        self.shared.update(|state| state.holder.restore_journal(records));
    }

    /// Waits for changes to write. It returns the same ones until [`AccountManager::on_journal_written`].
    /// Cancel safe.
    pub async fn next_journal_write(&self) -> JournalWrite {
        loop {
            if let Some(write) = self.shared.update(|state| state.holder.next_journal_write()) {
                return write;
            }
            self.shared.journal_changed.notified().await;
        }
    }

    /// Records that the last result of [`AccountManager::next_journal_write`] is durable.
    pub fn on_journal_written(&self) {
        let written = self.shared.update(|state| state.holder.on_journal_written());
        self.shared.journal_writes.send_replace(written);
    }

    /// Sets whether requests spend local shares without waiting for the disk. Returns the previous value.
    pub fn set_journal_in_memory(&self, is_in_memory: bool) -> bool {
        self.shared.is_journal_in_memory.send_replace(is_in_memory)
    }

    /// Whether a request that has reserved from a local share may be forwarded.
    pub(super) async fn wait_for_journal(&self) -> bool {
        let mut is_in_memory = self.shared.is_journal_in_memory.subscribe();
        tokio::select! {
            biased;
            _ = async { is_in_memory.wait_for(|is_in_memory| *is_in_memory).await.is_ok() } => true,
            flushed = timeout(JOURNAL_TIMEOUT, self.flush_journal()) => flushed.is_ok(),
        }
    }

    /// Waits until the disk has all changes so far. It has no timeout.
    pub async fn flush_journal(&self) {
        let last = self.shared.state.lock().holder.last_journal_write();
        // `self` holds the sender.
        let _ = self.shared.journal_writes.subscribe().wait_for(|written| *written >= last).await;
    }
}
