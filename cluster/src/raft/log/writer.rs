//! The only task that writes to the log's backend.
//!
//! It combines the queued operations into one group commit, and completes them in order after the fsync.

use std::fmt::Debug;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use state::codec::{self, Kind};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};
use world::World;
use world::fatal::FatalSignal;
use world::hooks::panic_point;

use super::{Image, WRITING_LOG, WriteStats};
use crate::blocking::blocking;
use crate::peer::message::log::LogIdV1;
use crate::raft::backend::{Backend, MetaKey, Write};
use crate::raft::disk_health::DiskHealth;
use crate::raft::types::{LogId, TypeConfig, Vote};

/// Capacity of the writer's queue. openraft blocks when it is full.
const QUEUE_MAX: usize = 1024;
/// Maximum operations per group commit.
const BATCH_MAX: usize = 512;
/// How long `committed` waits for a batch.
const COMMITTED_WITHIN: Duration = Duration::from_secs(1);
/// With `quorum_loss`, an idle log writes this often, so that a disk fault is noticed before a request needs
/// a commit.
pub(super) const IDLE_WRITE_INTERVAL: Duration = Duration::from_secs(3);

pub(super) struct Op {
    pub writes: Vec<Write>,
    pub done: Done,
}

/// What happens once the writes of an operation are durable.
pub(super) enum Done {
    Detached,
    Flush(oneshot::Sender<io::Result<()>>),
    Append(IOFlushed<TypeConfig>),
    Vote(Vote, oneshot::Sender<io::Result<()>>),
}

impl Debug for Op {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} writes", self.writes.len())
    }
}

/// Spawns the writer on the current runtime, and returns its queue.
pub(super) fn spawn(
    world: &World,
    backend: Arc<dyn Backend>,
    image: Arc<Mutex<Image>>,
    signal: FatalSignal,
    stats: Arc<Mutex<WriteStats>>,
    health: Arc<DiskHealth>,
) -> mpsc::Sender<Op> {
    let (queue, ops) = mpsc::channel(QUEUE_MAX);
    let last_index = image.lock().last().map(|id| id.index);
    let writer = Writer {
        world: world.clone(),
        backend,
        image,
        ops,
        last_index,
        committed_due: Instant::now(),
        signal: signal.clone(),
        stats,
        health,
    };

    tokio::spawn(signal.guard("the log writer", writer.run()));
    queue
}

struct Writer {
    world: World,
    backend: Arc<dyn Backend>,
    image: Arc<Mutex<Image>>,
    ops: mpsc::Receiver<Op>,
    /// The last index given to the backend.
    last_index: Option<u64>,
    /// From then on, any write includes `committed`.
    committed_due: Instant,
    signal: FatalSignal,
    stats: Arc<Mutex<WriteStats>>,
    health: Arc<DiskHealth>,
}

impl Writer {
    async fn run(mut self) {
        if self.health.is_suspended()
            && let Err(error) = self.wait_for_disk().await
        {
            return self.signal.raise(self.signal.storage(WRITING_LOG, &error));
        }

        let mut written_at = Instant::now();
        let mut batch = Vec::with_capacity(BATCH_MAX);
        // On a timeout, only `committed` is written. The loop ends when all senders are gone.
        while timeout(COMMITTED_WITHIN, self.ops.recv_many(&mut batch, BATCH_MAX)).await != Ok(0) {
            let mut writes = Vec::new();
            let mut done = Vec::with_capacity(batch.len());
            for op in batch.drain(..) {
                writes.extend(op.writes);
                done.push(op.done);
            }
            panic_point("log");

            if self.health.tolerates_faults() && written_at.elapsed() >= IDLE_WRITE_INTERVAL {
                self.image.lock().committed_waits = true;
            }
            let (committed, write) = self.committed(&writes, &done).unzip();
            writes.extend(write);
            if writes.is_empty() && done.is_empty() {
                continue;
            }

            let result = self.write(writes.into()).await;
            written_at = Instant::now();
            let failed = result.err().map(|error| {
                // Raise this first, because any error that the Raft core reports next is a consequence of it.
                self.signal.raise(self.signal.storage(WRITING_LOG, &error));
                error.to_string()
            });

            if failed.is_none() && committed.is_some() {
                self.image.lock().stored_committed = committed;
            }
            for done in done {
                self.complete(done, &failed);
            }
            if failed.is_some() {
                return;
            }
        }
    }

    /// After a start on a full disk, returns once the log is durable in a new file.
    async fn wait_for_disk(&self) -> io::Result<()> {
        self.stats.lock().pending_since = Some(self.world.clock.mono());
        self.health.resume_after(WRITING_LOG, || self.attempt(Vec::new().into())).await?;
        self.stats.lock().pending_since = None;
        Ok(())
    }

    /// Makes a batch durable. It counts as pending throughout a disk fault, but a failure adds no duration.
    /// An error is fatal.
    async fn write(&self, batch: Arc<[Write]>) -> io::Result<()> {
        self.stats.lock().pending_since = Some(self.world.clock.mono());
        let result = match self.attempt(batch.clone()).await {
            Ok(()) => {
                self.stats.lock().complete(self.world.clock.mono());
                Ok(())
            }
            Err(error) => self.health.recover(WRITING_LOG, error, || self.attempt(batch.clone())).await,
        };
        self.stats.lock().pending_since = None;
        self.health.set_hung(false);
        result
    }

    async fn attempt(&self, batch: Arc<[Write]>) -> io::Result<()> {
        let backend = self.backend.clone();
        blocking(&self.world, move || backend.write(&batch)).await
    }

    /// The write that persists `committed`, if it is due. It never points past the log on disk: a
    /// majority may commit entries before they reach this node's disk.
    fn committed(&mut self, writes: &[Write], done: &[Done]) -> Option<(LogId, Write)> {
        for write in writes {
            match write {
                Write::Put(index, _) => self.last_index = Some(*index),
                Write::RemoveFrom(first) => self.last_index = first.checked_sub(1),
                Write::RemoveThrough(last) => self.last_index = self.last_index.max(Some(*last)),
                Write::Remove(_) | Write::Set(..) => {}
            }
        }

        let mut image = self.image.lock();
        let now = Instant::now();
        let has_only_appends = done.iter().all(|done| matches!(done, Done::Append(_)));
        let has_only_buckets = image.stored_committed.is_some_and(|id| id.index >= image.only_buckets_after);
        if has_only_appends && has_only_buckets && now < self.committed_due {
            return None;
        }

        let committed =
            image.committed.filter(|id| image.committed_waits && Some(id.index) <= self.last_index)?;
        image.committed_waits = false;
        self.committed_due = now + COMMITTED_WITHIN;
        let record = codec::seal(Kind::LogId, &codec::encode(&LogIdV1::from(committed)));
        let record = record.expect("a log id has a few bytes");
        Some((committed, Write::Set(MetaKey::Committed, record)))
    }

    fn complete(&self, done: Done, failed: &Option<String>) {
        let result = || failed.as_ref().map_or(Ok(()), |reason| Err(io::Error::other(reason.clone())));
        match done {
            Done::Detached => {}
            Done::Flush(reply) => drop(reply.send(result())),
            Done::Append(callback) => callback.io_completed(result()),
            Done::Vote(vote, reply) => {
                if failed.is_none() {
                    self.image.lock().vote = Some(vote);
                }
                // openraft stops waiting only when it shuts down.
                let _ = reply.send(result());
            }
        }
    }
}
