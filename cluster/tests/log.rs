//! Raft log storage: openraft's test suite, and power loss during commits.

mod disk;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use openraft::entry::RaftEntry;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{EntryPayload, StorageError};
use quorumgate_cluster::peer::message::log::LogIdV1;
use quorumgate_cluster::raft::backend::{Backend, Loaded, MetaKey, Redb, Write};
use quorumgate_cluster::raft::log::{Log, WriteStats};
use quorumgate_cluster::raft::machine::Machine;
use quorumgate_cluster::raft::types::{Entry, Local, LogId, TypeConfig, Vote};
use state::PROTOCOL_MAX;
use state::command::{Command, Stamped};
use state::draws::DrawsChange;
use state::ids::ClusterTime;
use world::fatal::FatalSignal;

use self::disk::{SeededRng, SimDisk};
use crate::loopback;

struct Fresh;

impl StoreBuilder<TypeConfig, Log, Machine, tempfile::TempDir> for Fresh {
    async fn build(&self) -> Result<(tempfile::TempDir, Log, Machine), StorageError<TypeConfig>> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let world = loopback::world(dir.path());
        let backend = Arc::new(Redb::open(&world, Path::new("log")).expect("an empty store opens"));
        let (signal, _) = FatalSignal::new(dir.path().to_owned());
        let log = Log::open(&world, backend, signal.clone(), Arc::default(), Arc::default())
            .await
            .expect("an empty log opens");
        let (machine, _) =
            Machine::open(&world, log.clone(), signal, PROTOCOL_MAX).await.expect("there is no snapshot");
        Ok((dir, log, machine))
    }
}

#[tokio::test]
async fn log_and_machine_pass_the_suite_of_openraft() {
    // given, when, then: all in the suite
    Suite::test_all(Fresh).await.expect("the suite passes");
}

async fn empty_log(dir: &Path) -> (Log, Arc<Redb>) {
    let world = loopback::world(dir);
    let backend = Arc::new(Redb::open(&world, Path::new("log")).expect("an empty store opens"));
    let (signal, _) = FatalSignal::new(dir.to_owned());
    let log = Log::open(&world, backend.clone(), signal, Arc::default(), Arc::default())
        .await
        .expect("an empty log opens");
    (log, backend)
}

#[tokio::test]
async fn the_commit_index_is_persisted_without_other_writes() {
    // given a log without a commit index
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (mut log, backend) = empty_log(dir.path()).await;
    let last = LogId::from(LogIdV1 { term: 1, index: 5 });
    log.purge(last).await.expect("it is queued");
    // when its last entry is committed, and nothing else is written
    log.save_committed(Some(last)).await.expect("it is noted");
    // then the commit index reaches the disk
    let until = std::time::Instant::now() + std::time::Duration::from_mins(1);
    while backend.load().expect("it can be read").committed.is_none() {
        assert!(std::time::Instant::now() < until, "it was not written");
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
}

fn lease_entry(log_id: LogId) -> Entry {
    let stamped = Stamped {
        term: 1,
        stamp: ClusterTime(log_id.index),
        document: None,
        tenants: None,
        accounts: None,
        registers: Vec::new(),
        batches: Vec::new(),
        draws: DrawsChange::default(),
        approvals: Default::default(),
    };
    Entry { log_id, payload: EntryPayload::Normal(Local(Command::Stamped(stamped))) }
}

#[tokio::test(start_paused = true)]
async fn the_commit_of_leases_is_stored_once_per_second_and_that_of_other_entries_with_the_next_write() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (mut log, backend) = empty_log(dir.path()).await;
    let stored = || backend.load().expect("it can be read").committed;

    // when an entry is appended and committed every 150 ms, and all but 0 and 10 change only leases
    let mut stored_with = Vec::new();
    for index in 0..14 {
        let id = LogId::from(LogIdV1 { term: 1, index });
        let entry = if matches!(index, 0 | 10) { Entry::new_blank(id) } else { lease_entry(id) };
        let before = stored();
        log.blocking_append([entry]).await.expect("it is written");
        if stored() != before {
            stored_with.push(index);
        }
        log.save_committed(Some(id)).await.expect("it is noted");
        tokio::time::sleep(std::time::Duration::from_millis(150)).await;
    }

    assert_eq!(stored_with, [1, 8, 10, 11]);
}

/// Fails a write that is not reported as pending.
#[derive(Debug, Default)]
struct ExpectsPending(Arc<parking_lot::Mutex<WriteStats>>);

impl Backend for ExpectsPending {
    fn load(&self) -> std::io::Result<Loaded> {
        Ok(Loaded::default())
    }

    fn write(&self, _: &[Write]) -> std::io::Result<()> {
        self.0.lock().pending_since.map(drop).ok_or_else(|| std::io::Error::other("not pending"))
    }
}

#[tokio::test]
async fn a_write_is_reported_as_pending_until_it_completes() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let backend = Arc::new(ExpectsPending::default());
    let stats = backend.0.clone();
    let (signal, _) = FatalSignal::new(dir.path().to_owned());
    let mut log = Log::open(&loopback::world(dir.path()), backend, signal, stats.clone(), Arc::default())
        .await
        .expect("an empty log opens");
    log.save_vote(&Vote::new(1, 1)).await.expect("it is pending during the write");
    let after = *stats.lock();
    assert_eq!((after.pending_since, after.completed.count), (None, 1));
}

/// What the log should hold.
#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    entries: BTreeMap<u64, Vec<u8>>,
    vote: Option<Vec<u8>>,
}

impl Model {
    fn write(&mut self, batch: &[Write]) {
        for write in batch {
            match write {
                Write::Put(index, record) => drop(self.entries.insert(*index, record.clone())),
                Write::Remove(index) => drop(self.entries.remove(index)),
                Write::RemoveFrom(first) => drop(self.entries.split_off(first)),
                Write::RemoveThrough(last) => self.entries = self.entries.split_off(&(last + 1)),
                Write::Set(MetaKey::Vote, record) => self.vote = Some(record.clone()),
                Write::Set(MetaKey::Purged | MetaKey::Committed, _) => {}
            }
        }
    }

    fn batch(&self, dice: &mut SeededRng) -> Vec<Write> {
        let next = self.entries.keys().next_back().map_or(0, |last| last + 1);
        match dice.below(6) {
            0 => vec![Write::Set(MetaKey::Vote, vec![dice.below(256) as u8; 24])],
            1 => vec![Write::RemoveFrom(next.saturating_sub(dice.below(4)))],
            2 => vec![Write::RemoveThrough(next.saturating_sub(5 + dice.below(20)))],
            _ => (next..next + 1 + dice.below(8))
                .map(|index| Write::Put(index, vec![dice.below(256) as u8; 1 + dice.below(2000) as usize]))
                .collect(),
        }
    }

    fn of(loaded: Loaded) -> Self {
        Self { entries: loaded.entries.into_iter().collect(), vote: loaded.vote }
    }
}

#[test]
fn no_acknowledged_write_is_lost_by_a_power_cut_and_no_batch_is_half_written() {
    for seed in 0..50 {
        // given a disk that loses and tears what was not synced
        let mut dice = SeededRng(seed);
        let disk = SimDisk::default();
        let mut model = Model::default();
        for generation in 0..4 {
            let store = Redb::over(disk.handle()).expect("the store opens after a cut");
            let found = Model::of(store.load().expect("the store is whole"));
            assert_eq!(found, model, "seed {seed}, generation {generation}");

            // when power fails in the middle of some commit
            disk.cut_after(20 + dice.below(120));
            let torn = loop {
                let batch = model.batch(&mut dice);
                if store.write(&batch).is_err() {
                    break batch;
                }
                model.write(&batch);
            };
            disk.crash(&mut dice);
            drop(store);

            // then all acknowledged writes survive, and the batch in flight is atomic
            let store = Redb::over(disk.handle()).expect("the store opens after a cut");
            let found = Model::of(store.load().expect("the store is whole"));
            if found != model {
                model.write(&torn);
                assert_eq!(found, model, "seed {seed}, generation {generation}");
            }
        }
    }
}
