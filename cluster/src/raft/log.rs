//! Raft log and vote storage: an in-memory image, and one ordered queue to a single writer.
//!
//! ```text
//! append, vote, truncate, purge ──▶ image (readable at once) ──▶ queue ──▶ writer: group commit
//!                                                                          └─▶ callbacks, after fsync
//! ```
//!
//! - An append's callback runs only after fsync. A vote is readable and acknowledged only after fsync.
//! - Votes and entries share the queue, so they reach the disk in the order in which openraft issued them.
//! - `committed` is written with the next batch, or alone after one idle second, so that a node that restarts
//!   without a quorum serves what it served before. That costs a page, so it is written only once per second
//!   while the entries change nothing but token buckets.
//! - After a failed write the contents of the file are unknown. With `quorum_loss`, callbacks wait until a
//!   new file holds the batch. Otherwise they fail, the queue closes, and the process must exit.

mod writer;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::Duration;

use openraft::EntryPayload;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;
use state::codec::{self, CodecError, Kind};
use state::command::{Command, Stamped};
use tokio::sync::{mpsc, oneshot};
use world::bounds::SizeBound;
use world::fatal::FatalSignal;
use world::histogram::FixedHistogram;
use world::{HISTORY, MonoNs, World};

use self::writer::{Done, Op};
use super::apply_times::ApplyTimes;
use super::backend::{Backend, Loaded, MetaKey, Write};
use super::disk_health::DiskHealth;
use super::retention::LogSize;
use super::types::{Entry, Local, LogId, TypeConfig, Vote};
use super::wire;
use crate::blocking::{blocking, drop_in_background};
use crate::peer::message::log::{EntryV1, LogIdV1, VoteV1};

/// Maximum bytes of entries per message to a follower, regardless of the range that openraft requests.
const READ_BYTES_MAX: usize = 1 << 20;

pub(crate) const WRITING_LOG: &str = "writing the log";

/// A write that takes this long counts as hung.
pub const WRITE_STALLED: Duration = Duration::from_secs(5);

/// The bucket bounds of [`WriteDurations`].
pub const WRITE_BOUNDS_US: [u64; 12] = [
    1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000, 10_000_000,
];

/// The durations of group commits in µs, including fsync.
pub type WriteDurations = FixedHistogram<{ WRITE_BOUNDS_US.len() }>;

#[derive(Clone, Copy, Debug, Default)]
pub struct WriteStats {
    pub completed: WriteDurations,
    /// The writes to the state machine that follow a commit.
    pub applies: ApplyTimes,
    /// When the write in progress began. A write that hangs appears only here.
    pub pending_since: Option<MonoNs>,
    /// The durations of the last two completed writes.
    last: [Duration; 2],
}

impl WriteStats {
    /// How long the write in progress has taken so far.
    pub fn pending(&self, now: MonoNs) -> Duration {
        Duration::from_nanos(self.pending_since.map_or(0, |since| now.since(since)))
    }

    /// How long a write takes at present. One slow write in the past does not count.
    pub(crate) fn latency(&self, now: MonoNs) -> Duration {
        self.last[0].min(self.last[1]).max(self.pending(now))
    }

    fn complete(&mut self, now: MonoNs) {
        let duration = self.pending(now);
        self.last = [self.last[1], duration];
        self.pending_since = None;
        self.completed.record(&WRITE_BOUNDS_US, duration.as_micros() as u64);
    }
}

/// The Raft log. Cheap to clone; clones share one log.
#[derive(Clone, Debug)]
pub struct Log {
    world: World,
    image: Arc<Mutex<Image>>,
    queue: mpsc::Sender<Op>,
    health: Arc<DiskHealth>,
    stats: Arc<Mutex<WriteStats>>,
}

#[derive(Debug, Default)]
pub(super) struct Image {
    pub(super) entries: BTreeMap<u64, StoredEntry>,
    pub(super) vote: Option<Vote>,
    purged: Option<LogId>,
    pub(super) committed: Option<LogId>,
    /// When `committed` last changed.
    committed_at: MonoNs,
    /// `committed` has not been written to disk yet.
    committed_waits: bool,
    /// The last `committed` that is durable.
    stored_committed: Option<LogId>,
    /// All entries after this index are of [`Scope::Leases`].
    only_leases_after: u64,
    /// No entry after this index is of [`Scope::Other`].
    only_buckets_after: u64,
}

/// What an entry changes, which determines how soon its commit must be announced and stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    /// Only leases and rate shares of token buckets. A node receives those in the leader's reply.
    Leases,
    /// Also draws from token buckets, which a node reads from its replica.
    Draws,
    Other,
}

impl Scope {
    fn of(entry: &Entry) -> Self {
        let EntryPayload::Normal(Local(Command::Stamped(stamped))) = &entry.payload else {
            return Self::Other;
        };
        let Stamped {
            term: _,
            stamp: _,
            batches: _,
            document,
            tenants,
            accounts,
            registers,
            draws,
            approvals,
        } = stamped;
        if document.is_some() || tenants.is_some() || accounts.is_some() || !registers.is_empty() {
            return Self::Other;
        }
        if draws.is_empty() && approvals.is_empty() { Self::Leases } else { Self::Draws }
    }
}

#[derive(Clone, Debug)]
pub(super) struct StoredEntry {
    id: LogId,
    form: Form,
    bytes: usize,
    /// The sum of `bytes` up to and including this entry, from an arbitrary origin.
    end: u64,
    /// When this process received the entry. `None` if it was loaded from disk.
    received: Option<MonoNs>,
}

#[derive(Clone, Debug)]
enum Form {
    Decoded(Box<Entry>),
    /// The record on disk. Reports make up most of a large log, and take several times as much memory when
    /// they are decoded.
    Encoded(Box<[u8]>),
}

fn decode(record: &[u8]) -> Result<Entry, CodecError> {
    wire::entry(codec::decode_stored(codec::open(Kind::Entry, record)?)?)
}

impl StoredEntry {
    pub(super) fn entry(&self) -> io::Result<Entry> {
        match &self.form {
            Form::Decoded(entry) => Ok(Entry::clone(entry)),
            Form::Encoded(record) => Ok(decode(record)?),
        }
    }

    /// The size of the log from this entry up to and including `last`.
    fn size_through(&self, last: &Self) -> LogSize {
        let start = self.end - self.bytes as u64;
        LogSize {
            entries: (last.id.index + 1).saturating_sub(self.id.index),
            bytes: last.end.saturating_sub(start),
        }
    }
}

impl Log {
    /// Loads the log from `backend` and spawns the writer on the current runtime. `signal` is raised if a
    /// write fails, unless `health` tolerates that.
    ///
    /// # Errors
    /// A record is corrupt. The log cannot be trusted, and the node must not start.
    pub async fn open(
        world: &World,
        backend: Arc<dyn Backend>,
        signal: FatalSignal,
        stats: Arc<Mutex<WriteStats>>,
        health: Arc<DiskHealth>,
    ) -> io::Result<Self> {
        let loaded = blocking(world, {
            let backend = backend.clone();
            move || backend.load()
        })
        .await?;
        let image = Arc::new(Mutex::new(Image::read(loaded)?));

        let queue = writer::spawn(world, backend, image.clone(), signal, stats.clone(), health.clone());
        Ok(Self { world: world.clone(), image, queue, health, stats })
    }

    pub(super) fn record_apply(&self, time: Duration, now: MonoNs) {
        self.stats.lock().applies.record(time, now);
    }

    pub(crate) fn health(&self) -> &Arc<DiskHealth> {
        &self.health
    }

    /// For how long entries have waited without any commit. A log that commits slowly but steadily stays
    /// below the time of one commit.
    pub(crate) fn commit_stall(&self, now: MonoNs) -> Duration {
        let image = self.image.lock();
        let next = image.committed.map_or(0, |id| id.index + 1);
        let Some(oldest) = image.entries.get(&next) else { return Duration::ZERO };
        Duration::from_nanos(now.since(oldest.received.unwrap_or_default().max(image.committed_at)))
    }

    /// The last entry's index, or `None` if the log is empty and was never purged.
    pub fn last_index(&self) -> Option<u64> {
        let image = self.image.lock();
        image.entries.keys().next_back().copied().or(image.purged.map(|id| id.index))
    }

    /// The last entry's ID, or `None` if the log is empty and was never purged.
    pub fn last_id(&self) -> Option<LogId> {
        self.image.lock().last()
    }

    /// The last entry that this node knows to be committed.
    pub(super) fn committed(&self) -> Option<LogId> {
        self.image.lock().committed
    }

    /// The term of this node's last vote, or 0.
    pub fn term(&self) -> u64 {
        self.image.lock().vote.map_or(0, |vote| vote.leader_id.term)
    }

    /// The number of entries that have not been purged.
    pub fn count(&self) -> u64 {
        self.image.lock().entries.len() as u64
    }

    /// The size of the stored entries after index `after`, up to and including `through`.
    pub(crate) fn size_between(&self, after: u64, through: u64) -> LogSize {
        let image = self.image.lock();
        let first = image.entries.range(after + 1..).next();
        let last = image.entries.range(..=through).next_back();
        first.zip(last).map_or(LogSize::default(), |((_, first), (_, last))| first.size_through(last))
    }

    /// Whether the entries after `index` change nothing but the leases of token buckets.
    pub(super) fn has_only_leases_after(&self, index: u64) -> bool {
        index >= self.image.lock().only_leases_after
    }

    /// The last entry to purge next, so that only `retained` remains up to index `through`. Spares the entries
    /// after `needed_after`, and stops once it has reached `step`. `None` if there is nothing to purge.
    pub(crate) fn excess(
        &self,
        through: u64,
        retained: LogSize,
        needed_after: u64,
        step: LogSize,
    ) -> Option<u64> {
        let image = self.image.lock();
        let (_, first) = image.entries.first_key_value()?;
        let last = image.entries.get(&through)?;

        let mut excess = None;
        for (index, held) in image.entries.range(..=through.min(needed_after)) {
            if !held.size_through(last).exceeds(retained) {
                break;
            }
            excess = Some(*index);
            if first.size_through(held).reaches(step) {
                break;
            }
        }
        excess
    }

    /// When this process received an entry. `None` if it was loaded from disk or has been overwritten.
    pub(super) fn received(&self, id: &LogId) -> Option<MonoNs> {
        let image = self.image.lock();
        image.entries.get(&id.index).filter(|held| held.id == *id)?.received
    }

    /// Waits until a restart without a quorum would apply the entries up to `index`, which must be applied
    /// here.
    pub(crate) async fn flush_committed(&self, index: u64) -> io::Result<()> {
        // Entries beyond `committed` came with a snapshot, which is on the disk.
        let wanted = index.min(self.committed().map_or(0, |id| id.index));
        // A write leaves out a commit that is ahead of its entries, so this can take a second one.
        while self.image.lock().stored_committed.map_or(0, |id| id.index) < wanted {
            let (tx, rx) = oneshot::channel();
            self.enqueue(Vec::new(), Done::Flush(tx)).await?;
            rx.await.unwrap_or_else(|_| Err(ended()))?;
        }
        Ok(())
    }

    async fn enqueue(&self, writes: Vec<Write>, done: Done) -> io::Result<()> {
        self.queue.send(Op { writes, done }).await.map_err(|_| ended())
    }
}

fn ended() -> io::Error {
    io::Error::other("the log writer stopped after a failed write")
}

impl Image {
    pub(super) fn read(loaded: Loaded) -> io::Result<Self> {
        let decode_id = |record: Option<Vec<u8>>| -> io::Result<Option<LogId>> {
            let Some(record) = record else { return Ok(None) };
            Ok(Some(codec::decode_stored::<LogIdV1>(codec::open(Kind::LogId, &record)?)?.into()))
        };

        let mut image = Self {
            purged: decode_id(loaded.purged)?,
            committed: decode_id(loaded.committed)?,
            ..Self::default()
        };
        image.stored_committed = image.committed;
        if let Some(record) = loaded.vote {
            image.vote = Some(codec::decode_stored::<VoteV1>(codec::open(Kind::Vote, &record)?)?.into());
        }

        let mut expected = image.purged.map(|id| id.index + 1);
        for (index, record) in loaded.entries {
            let entry = decode(&record)?;
            let wanted_here = expected.unwrap_or(index);
            if entry.log_id.index != index || wanted_here != index {
                let found = format!("the log holds entry {} at index {index}", entry.log_id.index);
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!("{found}, expected {wanted_here}: restore this node from an empty disk"),
                ));
            }

            expected = Some(index + 1);
            image.insert(entry, &record, None);
        }
        Ok(image)
    }

    /// Appends an entry whose stored form is `record`.
    fn insert(&mut self, entry: Entry, record: &[u8], received: Option<MonoNs>) {
        let id = entry.log_id;
        let scope = Scope::of(&entry);
        if scope != Scope::Leases {
            self.only_leases_after = id.index;
        }
        if scope == Scope::Other {
            self.only_buckets_after = id.index;
        }

        let form = match &entry.payload {
            EntryPayload::Normal(Local(Command::Stamped(stamped))) if stamped.accounts.is_some() => {
                Form::Encoded(record.into())
            }
            _ => Form::Decoded(Box::new(entry)),
        };
        let bytes = record.len();
        let end = self.entries.values().next_back().map_or(0, |last| last.end) + bytes as u64;
        self.entries.insert(id.index, StoredEntry { id, form, bytes, end, received });
    }

    fn last(&self) -> Option<LogId> {
        self.entries.values().next_back().map(|held| held.id).or(self.purged)
    }
}

impl RaftLogReader<TypeConfig> for Log {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let image = self.image.lock();
        image.entries.range(range).map(|(_, held)| held.entry()).collect()
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let image = self.image.lock();
        let mut bytes = 0;
        let mut entries = Vec::new();
        for held in image.entries.range(start..end).map(|(_, held)| held) {
            bytes += held.bytes;
            if !entries.is_empty() && !SizeBound::AppendBytes.fits(bytes, READ_BYTES_MAX) {
                break;
            }
            entries.push(held.entry()?);
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.image.lock().vote)
    }
}

impl RaftLogStorage<TypeConfig> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let image = self.image.lock();
        Ok(LogState { last_purged_log_id: image.purged, last_log_id: image.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let record = codec::seal(Kind::Vote, &codec::encode(&VoteV1::from(*vote)))?;
        let (tx, rx) = oneshot::channel();
        self.enqueue(vec![Write::Set(MetaKey::Vote, record)], Done::Vote(*vote, tx)).await?;
        rx.await.unwrap_or_else(|_| Err(ended()))
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let mut image = self.image.lock();
        if image.committed != committed {
            image.committed_waits = true;
            image.committed_at = self.world.clock.mono();
        }
        image.committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.image.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let mut writes = Vec::new();
        let received = Some(self.world.clock.mono());
        {
            let mut image = self.image.lock();
            for entry in entries {
                let index = entry.log_id.index;
                let record = codec::seal(Kind::Entry, &codec::encode(&EntryV1::from(&entry)))?;
                image.insert(entry, &record, received);
                writes.push(Write::Put(index, record));
            }
        }
        self.enqueue(writes, Done::Append(callback)).await
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        let first = last_log_id.map_or(0, |id| id.index + 1);
        let count = self.image.lock().entries.split_off(&first).len() as u64;
        tracing::debug!(target: HISTORY, count, "entries cut off");
        self.enqueue(vec![Write::RemoveFrom(first)], Done::Detached).await
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        let purged = {
            let mut image = self.image.lock();
            image.purged = image.purged.max(Some(log_id));
            let kept = image.entries.split_off(&(log_id.index + 1));
            std::mem::replace(&mut image.entries, kept)
        };
        tracing::debug!(target: HISTORY, "logs purged");
        drop_in_background(&self.world, purged);
        let record = codec::seal(Kind::LogId, &codec::encode(&LogIdV1::from(log_id)))?;
        let writes = vec![Write::Set(MetaKey::Purged, record), Write::RemoveThrough(log_id.index)];
        self.enqueue(writes, Done::Detached).await
    }
}

#[cfg(test)]
mod tests {
    use openraft::entry::RaftEntry;
    use openraft::storage::RaftLogStorageExt;
    use redb::backends::InMemoryBackend;
    use tokio::time::sleep;
    use world::testing::TestWorld;

    use super::writer::IDLE_WRITE_INTERVAL;
    use super::*;
    use crate::raft::backend::Redb;

    fn id(index: u64) -> LogId {
        LogIdV1 { term: 1, index }.into()
    }

    async fn log_of_two_entries(stats: Arc<Mutex<WriteStats>>) -> Log {
        let backend = Arc::new(Redb::over(Box::new(InMemoryBackend::new())).expect("a new store"));
        let (signal, _) = FatalSignal::new("/data".into());
        let world = TestWorld::new().world();
        let mut log =
            Log::open(&world, backend, signal, stats, Arc::default()).await.expect("an empty log opens");
        log.blocking_append([Entry::new_blank(id(0)), Entry::new_blank(id(1))]).await.expect("it is written");
        log
    }

    #[tokio::test(start_paused = true)]
    async fn each_commit_ends_a_stall_and_an_idle_log_has_none() {
        let mut log = log_of_two_entries(Arc::default()).await;

        let mut stalls_s = Vec::new();
        for committed in [None, None, Some(id(0)), Some(id(1))] {
            log.save_committed(committed).await.expect("it is noted");
            sleep(Duration::from_secs(2)).await;
            stalls_s.push(log.commit_stall(log.world.clock.mono()).as_secs());
        }

        assert_eq!(stalls_s, [2, 4, 2, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_purge_spares_what_is_retained_or_needed_and_proceeds_in_steps() {
        let mut log = log_of_two_entries(Arc::default()).await;
        log.blocking_append((2..100).map(|index| Entry::new_blank(id(index)))).await.expect("it is written");
        let entries = |entries| LogSize { entries, bytes: u64::MAX };
        let five_by_bytes = LogSize { entries: u64::MAX, ..log.size_between(75, 80) };

        assert_eq!(log.excess(80, entries(10), 80, entries(1_000)), Some(70));
        assert_eq!(log.excess(80, five_by_bytes, 80, entries(1_000)), Some(75));
        assert_eq!(log.excess(80, entries(10), 30, entries(1_000)), Some(30));
        assert_eq!(log.excess(80, entries(10), 80, entries(20)), Some(19));
        assert_eq!(log.excess(80, entries(81), 80, entries(1_000)), None);
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_log_writes_only_if_faults_are_tolerated() {
        let stats = Arc::<Mutex<WriteStats>>::default();
        let mut log = log_of_two_entries(stats.clone()).await;
        log.save_committed(Some(id(1))).await.expect("it is noted");
        log.flush_committed(1).await.expect("it is written");
        let before = stats.lock().completed.count;

        for tolerates_faults in [false, true] {
            log.health.set_tolerates_faults(tolerates_faults);
            sleep(2 * IDLE_WRITE_INTERVAL).await;
            assert_eq!(stats.lock().completed.count > before, tolerates_faults);
        }
    }
}
