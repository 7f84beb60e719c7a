//! Connects the holder's journal of local shares to the task that writes it.

use state::holder::{JournalRecord, JournalWrite};

use super::AccountManager;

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

    /// Waits until the disk has all changes so far. It has no timeout.
    pub async fn flush_journal(&self) {
        let last = self.shared.state.lock().holder.last_journal_write();
        // `self` holds the sender.
        let _ = self.shared.journal_writes.subscribe().wait_for(|written| *written >= last).await;
    }
}
