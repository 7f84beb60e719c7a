//! The Raft state machine: applies log entries to the in-memory replicated state, and builds and installs
//! snapshots.
//!
//! The state, the last applied log ID, the membership and the cluster clock change together under one lock,
//! which is held for one entry at a time. Snapshots are built from a cheap clone and encoded into one file on
//! the blocking pool. Large values are dropped there too.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};
use parking_lot::Mutex;
use state::PROTOCOL_MIN;
use state::accounts::{AccountCommand, CalendarChange};
use state::cache_purges::RecentPurges;
use state::clock::ClusterClock;
use state::command::{BatchOutcome, Command, Outcome, Stamped};
use state::{PROTOCOL_MAX, State};
use tokio::sync::watch;
use world::fatal::{Fatal, FatalSignal};
use world::hooks::{self, panic_point};
use world::warnings::WarningLimiter;
use world::{HISTORY, MonoNs, World};

use super::apply_times::SLOW_ENTRY;
use super::disk_health::DiskHealth;
use super::log::Log;
use super::snapshot::{Content, Snapshot, SnapshotData, SnapshotStore};
use super::types::{Local, LogId, Membership, SnapshotMeta, StoredMembership, TypeConfig, term};
use crate::blocking::{drop_after_readers, drop_in_background};

/// The Raft core.
pub type Raft = openraft::Raft<TypeConfig, Machine>;

/// The replicated state and its log position. All fields change together.
#[derive(Debug)]
pub(crate) struct Replicated {
    pub state: State,
    /// The last applied entry.
    pub applied: Option<LogId>,
    /// The last applied membership.
    pub membership: StoredMembership,
    /// This node's estimate of cluster time.
    pub clock: ClusterClock,
    /// Index of the last grant, reset or correction of the calendar that this process has applied, or 0.
    pub adjusted_at: u64,
    pub cache_purges: RecentPurges,
}

impl Replicated {
    /// Index of the last applied entry. Also 0 if there is none.
    pub fn applied_index(&self) -> u64 {
        self.applied.map_or(0, |id| id.index)
    }

    /// See [`old_protocol`].
    pub fn old_protocol(&self) -> Option<u16> {
        old_protocol(&self.state)
    }

    /// A copy-on-write clone of the state, with its log position.
    pub fn content(&self) -> Content {
        let meta = SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() };
        Content { meta, state: self.state.clone() }
    }
}

/// The state machine that openraft drives.
#[derive(Debug)]
pub struct Machine {
    shared: Arc<Mutex<Replicated>>,
    snapshots: SnapshotStore,
    applied: watch::Sender<u64>,
    log: Log,
    world: World,
    signal: FatalSignal,
    protocol_max: u16,
    slow_entries: Mutex<WarningLimiter>,
}

/// Access to a machine's state for other tasks.
#[derive(Clone, Debug)]
pub struct Shared {
    pub(crate) replicated: Arc<Mutex<Replicated>>,
    /// The last applied index. Updated after each entry and snapshot installation.
    pub applied: watch::Receiver<u64>,
    pub(crate) snapshots: SnapshotStore,
}

impl Machine {
    /// Loads the last snapshot; openraft then applies the committed entries of the log.
    ///
    /// `signal` is raised if applying panics, which openraft would not notice, or if an entry needs a
    /// protocol newer than `protocol_max`.
    ///
    /// # Errors
    /// The disk failed, or the snapshot is corrupt.
    pub async fn open(
        world: &World,
        log: Log,
        signal: FatalSignal,
        protocol_max: u16,
    ) -> io::Result<(Self, Shared)> {
        let snapshots = SnapshotStore::new(world.clone());
        let content = snapshots.load().await?.unwrap_or_default();

        let now = world.clock.mono();
        let index = content.meta.last_log_id.map_or(0, |id| id.index);
        let clock = ClusterClock::restarted(content.state.cluster_time(), index, now);
        let mut cache_purges = RecentPurges::default();
        cache_purges.skip_to(content.state.last_cache_purge());
        let replicated = Arc::new(Mutex::new(Replicated {
            state: content.state,
            applied: content.meta.last_log_id,
            membership: content.meta.last_membership,
            clock,
            adjusted_at: 0,
            cache_purges,
        }));

        let (applied, watched) = watch::channel(index);
        let shared =
            Shared { replicated: replicated.clone(), applied: watched, snapshots: snapshots.clone() };
        let world = world.clone();
        let slow_entries = Mutex::default();
        Ok((
            Self { shared: replicated, snapshots, applied, log, world, signal, protocol_max, slow_entries },
            shared,
        ))
    }

    fn check_protocol(&self, protocol: u16) -> io::Result<()> {
        check_protocol(protocol, self.protocol_max).map_err(|why| {
            let error = io::Error::other(why.to_string());
            self.signal.raise(why);
            error
        })
    }

    fn apply_one(&self, id: LogId, payload: EntryPayload<Local<Command>, Membership>) -> Outcome {
        panic_point("apply");
        let mut replicated = self.shared.lock();
        let (outcome, stamp) = match payload {
            EntryPayload::Blank => (Outcome::None, None),
            EntryPayload::Membership(membership) => {
                replicated.membership = StoredMembership::new(Some(id), membership);
                (Outcome::None, None)
            }
            EntryPayload::Normal(Local(command)) => {
                let began = self.world.clock.mono();
                let outcome = apply_command(&mut replicated, id, &command);
                self.record_time(id, &command, began);

                let is_stamped = matches!(outcome, Outcome::Stamped(_));
                let stamp = if is_stamped { Some(replicated.state.cluster_time()) } else { None };
                (outcome, stamp)
            }
        };

        replicated.applied = Some(id);
        // Entry 0 is the initial membership. It has no timestamp, and the clock counts from 1.
        if id.index > 0 {
            let received = self.log.received(&id).unwrap_or_else(|| self.world.clock.mono());
            replicated.clock.applied(id.index, term(&id), stamp, received);
        }

        let state = &replicated.state;
        tracing::debug!(
            target: HISTORY,
            index = id.index,
            term = term(&id),
            digest = state.digest(),
            given = state.ledger().spent_or_leased(),
            calendar = state.accounts().calendar().map_or(0, u64::from),
            backlog = u64::from(state.has_schedule_backlog()),
            "applied"
        );

        if hooks::are_invariants_checked() {
            replicated.state.check_after(id.index);
        }
        outcome
    }

    fn record_time(&self, id: LogId, command: &Command, began: MonoNs) {
        let now = self.world.clock.mono();
        let time = Duration::from_nanos(now.since(began));
        self.log.record_apply(time, now);
        if time < SLOW_ENTRY {
            return;
        }

        let kind = command.kind();
        if let Some(suppressed) = self.slow_entries.lock().line(kind, self.world.clock.boot()) {
            tracing::warn!(
                kind,
                index = id.index,
                duration_ms = time.as_millis(),
                suppressed,
                "a log entry was slow to apply, which delays heartbeats and requests"
            );
        }
    }
}

/// Whether `state` is below the protocol at which this version runs. An empty state is too.
pub(crate) fn needs_switch(state: &State) -> bool {
    state.protocol() < PROTOCOL_MIN
}

/// The protocol of a state that needs the switch and is not empty.
pub(crate) fn old_protocol(state: &State) -> Option<u16> {
    (state.cluster_id().is_some() && needs_switch(state)).then(|| state.protocol())
}

/// Converts a copy of a state that no log continues. `index` is that of its last entry.
pub(crate) fn switch_offline(state: &mut State, index: u64) {
    if needs_switch(state) {
        state.apply(index, 0, &Command::SetProtocol(PROTOCOL_MIN));
    }
}

/// Checks that this node can take part in a cluster that uses `protocol`.
pub(crate) fn check_protocol(protocol: u16, protocol_max: u16) -> Result<(), Fatal> {
    if protocol <= protocol_max {
        return Ok(());
    }
    let what_to_do = if protocol > PROTOCOL_MAX {
        "start the newer version again"
    } else {
        "remove `cluster.protocol_max` from the node configuration"
    };
    Err(Fatal::Setup(format!(
        "the cluster uses protocol {protocol}, but this node supports at most {protocol_max}: {what_to_do}"
    )))
}

fn apply_command(replicated: &mut Replicated, id: LogId, command: &Command) -> Outcome {
    let deemed_spent_before = replicated.state.ledger().tally().deemed_spent;
    let outcome = replicated.state.apply(id.index, term(&id), command);

    if let Command::SetProtocol(protocol) = command {
        tracing::debug!(target: HISTORY, protocol = u64::from(*protocol), "protocol switched");
    }
    log_outcome(&outcome, replicated.state.ledger().tally().deemed_spent - deemed_spent_before);

    if is_adjustment(command) {
        replicated.adjusted_at = id.index;
    }
    if let (Command::PurgeCache(purge), Outcome::CachePurged(index)) = (command, &outcome) {
        replicated.cache_purges.push(*index, purge.clone());
    }
    outcome
}

fn is_adjustment(command: &Command) -> bool {
    let Command::Stamped(Stamped { accounts: Some(change), .. }) = command else { return false };
    matches!(change.calendar, Some(CalendarChange::SetBack(_)))
        || change.commands.iter().any(AccountCommand::is_adjustment)
}

/// Emits history events for unusual outcomes. `ended` is the number of tokens booked as spent because their
/// lease expired.
fn log_outcome(outcome: &Outcome, ended: i128) {
    match outcome {
        Outcome::Stamped(stamped) => {
            for batch in &stamped.batches {
                match batch {
                    BatchOutcome::Applied(..) => {}
                    BatchOutcome::UnknownSession => {
                        tracing::debug!(target: HISTORY, "batches of unknown sessions");
                    }
                    BatchOutcome::Stale => tracing::debug!(target: HISTORY, "batches behind a later one"),
                }
            }
            if !stamped.sessions.is_empty() {
                let count = stamped.sessions.len();
                tracing::debug!(target: HISTORY, count, "sessions registered");
            }
            if ended > 0 {
                tracing::debug!(target: HISTORY, count = ended, "tokens booked as spent with their lease");
            }
        }
        Outcome::Fenced => tracing::debug!(target: HISTORY, "entries of a deposed leader"),
        _ => {}
    }
}

impl RaftStateMachine<TypeConfig> for Machine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let replicated = self.shared.lock();
        Ok((replicated.applied, replicated.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + OptionalSend,
    {
        let apply = async {
            while let Some(next) = entries.next().await {
                let (entry, responder) = next?;
                if let EntryPayload::Normal(Local(command)) = &entry.payload {
                    self.check_protocol(command.protocol())?;
                }
                let outcome = self.apply_one(entry.log_id, entry.payload);
                self.applied.send_replace(entry.log_id.index);
                if let Some(responder) = responder {
                    responder.send(Local(outcome));
                }
            }
            Ok(())
        };
        self.signal.catch_panic("applying an entry", apply).await
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        let content = self.shared.lock().content();
        Builder {
            content: Some(content),
            snapshots: self.snapshots.clone(),
            signal: self.signal.clone(),
            health: self.log.health().clone(),
            world: self.world.clone(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotData) -> io::Result<()> {
        let install = self.snapshots.install(meta, snapshot);
        let (content, stored) = self.signal.catch_panic("installing a snapshot", install).await?;
        if let Err(error) = stored {
            let attempt = || self.snapshots.store(content.clone());
            self.log.health().recover("installing a snapshot", error, attempt).await?;
        }

        self.check_protocol(content.state.protocol())?;
        let index = content.meta.last_log_id.map_or(0, |id| id.index);
        let replaced = {
            let mut replicated = self.shared.lock();
            let cluster_time = content.state.cluster_time();
            let now = self.world.clock.mono();
            replicated.cache_purges.skip_to(content.state.last_cache_purge());
            let replaced = std::mem::replace(&mut replicated.state, content.state);
            replicated.applied = content.meta.last_log_id;
            replicated.membership = content.meta.last_membership;
            replicated.clock.installed(cluster_time, index, now);
            replaced
        };

        drop_after_readers(&self.world, replaced);
        tracing::info!(index, "installed a snapshot");
        self.applied.send_replace(index);
        tracing::debug!(target: HISTORY, index, "installed");
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.snapshots.current())
    }
}

/// Builds one snapshot.
#[derive(Debug)]
pub struct Builder {
    /// `None` once the snapshot has been built.
    content: Option<Content>,
    snapshots: SnapshotStore,
    signal: FatalSignal,
    health: Arc<DiskHealth>,
    world: World,
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let content = self.content.take().ok_or_else(|| io::Error::other("a builder builds one snapshot"))?;
        let attempt =
            || self.signal.catch_panic("building a snapshot", self.snapshots.store(content.clone()));
        let result = match attempt().await {
            Ok(snapshot) => Ok(snapshot),
            Err(error) => self.health.recover("building a snapshot", error, attempt).await,
        };
        drop_in_background(&self.world, content);
        result
    }
}
