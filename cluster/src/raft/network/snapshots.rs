//! Sends a snapshot, one chunk at a time.
//!
//! The file is verified as it is read, so that this node notices its own damage and writes a new snapshot. A
//! transfer can take hours, so it continues on a new connection if the old one fails.

use std::io;
use std::time::Duration;

use openraft::AnyError;
use openraft::errors::Unreachable;
use state::blob::Blob;
use tokio::time::{Instant, sleep};
use world::HISTORY;

use super::Client;
use super::chunk_size::ChunkSize;
use crate::peer::CallError;
use crate::peer::message::kind;
use crate::peer::message::log::{LogIdV1, VoteV1};
use crate::peer::message::raft::{SnapshotChunkV1, SnapshotReplyV1};
use crate::raft::snapshot::{File, SnapshotReader};
use crate::raft::types::TypeConfig;

/// How long one chunk may take, with all its retries. The receiver waits longer.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// The response to the last chunk follows the installation, which gets one more second for this many bytes.
const INSTALLED_BYTES_PER_S: u64 = 32 << 20;

#[derive(Debug, thiserror::Error)]
pub(super) enum SendError {
    #[error("the snapshot file is damaged, and is being replaced")]
    Damaged,
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("the receiver requested offset {next} after the chunk at {offset} of {total} bytes")]
    UnexpectedOffset { next: u64, offset: u64, total: u64 },
}

/// Makes openraft back off before it restarts the transfer.
impl From<SendError> for Unreachable<TypeConfig> {
    fn from(error: SendError) -> Self {
        Self::new(&AnyError::error(error))
    }
}

impl Client {
    /// Sends `file`, which ends at entry `last`. Returns the receiver's vote.
    pub(super) async fn send_snapshot(
        &self,
        vote: VoteV1,
        last: Option<LogIdV1>,
        file: File,
    ) -> Result<VoteV1, SendError> {
        if self.me.shared.as_ref().is_some_and(|shared| shared.snapshots.is_damaged()) {
            return Err(SendError::Damaged);
        }

        tracing::debug!(target: HISTORY, "snapshots begun to be sent");
        let index = last.map_or(0, |id| id.index);
        let total = file.size();
        let mut reader = SnapshotReader::new(self.world.clone(), file);
        let mut size = ChunkSize::default();
        let mut offset = 0;
        let mut progressed_at = Instant::now();
        self.transfers.record(self.id, index, offset, progressed_at);

        loop {
            let bytes = match reader.read(offset, size.bytes()).await {
                Ok(bytes) => bytes,
                Err(error) => return Err(self.report_damage(reader.file(), &error)),
            };
            let len = bytes.len();
            let is_last = offset + len as u64 == total;
            let install_s = if is_last { total / INSTALLED_BYTES_PER_S } else { 0 };
            let within = CHUNK_TIMEOUT + Duration::from_secs(install_s);
            let chunk = SnapshotChunkV1 { vote, last, total, offset, bytes: Blob(bytes) };

            let sent_at = Instant::now();
            match self.try_call(kind::SNAPSHOT, &chunk, within).await {
                Ok(SnapshotReplyV1::Done(their_vote)) => return Ok(their_vote),
                // After a retry, this may be the end of the larger chunk whose response was lost.
                Ok(SnapshotReplyV1::Continue(next)) if offset < next && reader.may_continue_at(next) => {
                    size.observe(len, sent_at.elapsed());
                    offset = next;
                    progressed_at = Instant::now();
                    self.transfers.record(self.id, index, offset, progressed_at);
                }
                Ok(SnapshotReplyV1::Continue(next)) => {
                    return Err(SendError::UnexpectedOffset { next, offset, total });
                }
                // Before the first acknowledgement, a restart loses nothing and takes the latest snapshot.
                Err(CallError::Unreachable(_)) if offset > 0 && progressed_at.elapsed() < CHUNK_TIMEOUT => {
                    size = ChunkSize::default();
                    sleep(RETRY_INTERVAL).await;
                }
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn report_damage(&self, file: &File, error: &io::Error) -> SendError {
        tracing::error!(
            %error,
            "this node's snapshot file raft.snapshot is damaged; writing a new one from the state in memory. \
             Check the disk"
        );

        if let Some(log) = &self.me.log {
            log.health().record_snapshot_damage(self.world.clock.boot());
        }
        if let Some(shared) = &self.me.shared {
            shared.snapshots.mark_damaged(file);
        }
        SendError::Damaged
    }
}
