//! Receives a snapshot in chunks.
//!
//! ```text
//! chunks ─▶ the transfer task: decodes, writes a temporary file ─▶ complete: to the Raft core
//!                └─ 30 s without a chunk, or a new transfer: aborted, and its file removed
//! ```

use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use world::fatal::{FatalSignal, is_unknown_format};
use world::{HISTORY, World};

use super::disk_health::{DiskHealth, check_space};
use super::snapshot::{Received, SnapshotWriter};
use super::types::Vote;
use crate::blocking::{blocking, drop_in_background};
use crate::peer::message::log::LogIdV1;
use crate::peer::message::raft::SnapshotChunkV1;

/// The largest accepted snapshot: several times the size of a state at all its limits.
const BYTES_MAX: u64 = 64 << 30;

/// Why a chunk was rejected. The sender must restart the transfer.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    #[error("the snapshot has {total} bytes, but may have at most {BYTES_MAX}")]
    TooLarge { total: u64 },
    #[error("a snapshot is being received from a newer leader, with vote {vote}")]
    Superseded { vote: Vote },
    #[error("unexpected snapshot chunk at offset {offset}; restart the transfer at offset 0")]
    OutOfOrder { offset: u64 },
    #[error("the snapshot transfer was aborted; restart it")]
    Aborted,
    #[error("received a damaged snapshot; check the sender's disk: {0}")]
    Damaged(io::Error),
    /// The snapshot has an unknown format, or the disk failed.
    #[error(transparent)]
    Io(io::Error),
}

/// The result of one chunk.
#[derive(Debug)]
pub enum ChunkResult {
    /// The offset of the next chunk.
    Next(u64),
    /// The last chunk arrived: a complete, valid snapshot from a leader with this vote.
    Complete(Vote, Received),
}

/// The snapshot receiver. It runs at most one transfer; a newer leader's or a restarted one replaces it.
#[derive(Debug)]
pub struct SnapshotReceiver {
    world: World,
    signal: FatalSignal,
    health: Arc<DiskHealth>,
    piece_within: Duration,
    transfer: Mutex<Option<Transfer>>,
}

#[derive(Debug)]
struct Transfer {
    vote: Vote,
    last: Option<LogIdV1>,
    total: u64,
    /// The expected offset.
    next: u64,
    pieces: mpsc::Sender<Chunk>,
}

#[derive(Debug)]
struct Chunk {
    bytes: Vec<u8>,
    last: bool,
    /// `None` while the snapshot is incomplete.
    reply: oneshot::Sender<io::Result<Option<Received>>>,
}

impl SnapshotReceiver {
    /// `signal` is raised if the disk fails, unless `health` tolerates that. A transfer without a chunk for
    /// `piece_within` is aborted.
    pub fn new(world: World, signal: FatalSignal, health: Arc<DiskHealth>, piece_within: Duration) -> Self {
        Self { world, signal, health, piece_within, transfer: Mutex::default() }
    }

    /// Accepts the next chunk.
    pub async fn take(&self, chunk: SnapshotChunkV1) -> Result<ChunkResult, TransferError> {
        let vote: Vote = chunk.vote.into();
        let next = chunk.offset + chunk.bytes.0.len() as u64;
        let last = next == chunk.total;

        if let Some(next) = self.offset_after_repeat(&chunk) {
            return Ok(ChunkResult::Next(next));
        }

        // Waiting for the queue could be cancelled, which would leave a gap in the file.
        let (reply, result) = oneshot::channel();
        let pieces = self.place(&chunk, next)?;
        if pieces.try_send(Chunk { bytes: chunk.bytes.0, last, reply }).is_err() {
            *self.transfer.lock() = None;
            return Err(TransferError::Aborted);
        }
        drop(pieces);

        match result.await {
            Ok(Ok(None)) => Ok(ChunkResult::Next(next)),
            Ok(Ok(Some(received))) => Ok(ChunkResult::Complete(vote, received)),
            Ok(Err(error)) if error.kind() == io::ErrorKind::InvalidData => {
                tracing::debug!(target: HISTORY, "received a damaged snapshot");
                Err(TransferError::Damaged(error))
            }
            Ok(Err(error)) => Err(TransferError::Io(error)),
            Err(_) => Err(TransferError::Aborted),
        }
    }

    /// Where the sender must continue, if it repeats a chunk whose response was lost with its connection.
    fn offset_after_repeat(&self, chunk: &SnapshotChunkV1) -> Option<u64> {
        let slot = self.transfer.lock();
        let running = slot.as_ref()?;
        let is_same_transfer =
            (running.vote, running.last, running.total) == (chunk.vote.into(), chunk.last, chunk.total);
        if is_same_transfer && (1..running.next).contains(&chunk.offset) { Some(running.next) } else { None }
    }

    /// Finds or starts the transfer that the chunk belongs to.
    fn place(&self, chunk: &SnapshotChunkV1, next: u64) -> Result<mpsc::Sender<Chunk>, TransferError> {
        let SnapshotChunkV1 { last, total, offset, .. } = *chunk;
        let vote: Vote = chunk.vote.into();
        if total > BYTES_MAX {
            return Err(TransferError::TooLarge { total });
        }

        let mut slot = self.transfer.lock();
        if let Some(newer) =
            slot.as_ref().filter(|running| running.vote > vote && !running.pieces.is_closed())
        {
            return Err(TransferError::Superseded { vote: newer.vote });
        }

        if offset == 0 {
            let (pieces, queue) = mpsc::channel(1);
            let received = receive(
                self.world.clone(),
                self.signal.clone(),
                self.health.clone(),
                total,
                self.piece_within,
                queue,
            );
            tokio::spawn(self.signal.guard("the snapshot receiver", received));
            *slot = Some(Transfer { vote, last, total, next: 0, pieces });
        }

        let is_next_chunk = |running: &&mut Transfer| {
            running.vote == vote
                && (running.last, running.total, running.next) == (last, total, offset)
                && (offset < next || total == 0)
                && next <= total
        };
        let Some(transfer) = slot.as_mut().filter(is_next_chunk) else {
            *slot = None;
            return Err(TransferError::OutOfOrder { offset });
        };

        transfer.next = next;
        let pieces = transfer.pieces.clone();
        if next == total {
            *slot = None;
        }
        Ok(pieces)
    }
}

/// Runs one transfer until it completes, fails, times out or is replaced.
async fn receive(
    world: World,
    signal: FatalSignal,
    health: Arc<DiskHealth>,
    total_bytes: u64,
    within: Duration,
    mut pieces: mpsc::Receiver<Chunk>,
) {
    let mut writer = None;
    while let Ok(Some(Chunk { bytes, last, reply })) = timeout(within, pieces.recv()).await {
        let unfinished = writer.take();
        let disk = world.clone();
        let progress = blocking(&world, move || {
            let mut writer = match unfinished {
                Some(writer) => writer,
                None => SnapshotWriter::begin(&disk)?,
            };
            writer.take(&bytes)?;
            if last { writer.finish(&disk).map(Progress::Whole) } else { Ok(Progress::Part(writer)) }
        })
        .await;

        // The RPC may have been cancelled. A complete snapshot is then dropped; a partial one waits for the
        // next chunk.
        match progress {
            Ok(Progress::Part(part)) => {
                writer = Some(part);
                let _ = reply.send(Ok(None));
            }
            Ok(Progress::Whole(received)) => return drop(reply.send(Ok(Some(received)))),
            Err(error) => {
                // Damage and unknown formats are the sender's fault; anything else is this node's disk.
                if error.kind() == io::ErrorKind::InvalidData || is_unknown_format(&error) {
                    return drop(reply.send(Err(error)));
                }

                // The leader restarts the transfer when this node has resumed Raft.
                drop(reply.send(Err(io::Error::new(error.kind(), error.to_string()))));
                let has_space = || {
                    let disk = world.clone();
                    blocking(&world, move || check_space(&disk, total_bytes))
                };
                if let Err(error) = health.recover("writing a snapshot", error, has_space).await {
                    signal.raise(signal.storage("writing a snapshot", &error));
                }
                return;
            }
        }
    }
    drop_in_background(&world, writer);
}

enum Progress {
    Part(SnapshotWriter),
    Whole(Received),
}
