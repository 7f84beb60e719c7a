//! Accounts through Raft: reports, the calendar, the size of the log, and backups.

use std::assert_matches;
use std::sync::atomic::AtomicU64;

use quorumgate_cluster::backup::{BackupError, DecodedBackup, RestoreError};
use state::accounts::{
    AccountCommand, AccountId, Accounts, Adjustment, AdjustmentKind, HolderId, Label, LabelParts, Minute,
    Registration, Report, ReportItem,
};
use state::calendar::start_of;
use world::{BootNs, BoxFuture, Clock, MonoNs, UnixMs};

use super::storage::all_equal;
use super::*;

const DAY: Minute = 24 * 60;
/// 2026-01-15.
const JANUARY: Minute = 20_468 * DAY;
const FEBRUARY: Minute = JANUARY + 31 * DAY;

/// A wall clock that stands still until the test sets it.
struct ManualClock {
    other: Arc<dyn Clock>,
    wall_ms: AtomicU64,
}

impl ManualClock {
    fn set(&self, minute: Minute) {
        self.wall_ms.store(start_of(minute).0, Ordering::SeqCst);
    }
}

impl Clock for ManualClock {
    fn mono(&self) -> MonoNs {
        self.other.mono()
    }
    fn boot(&self) -> BootNs {
        self.other.boot()
    }
    fn wall(&self) -> UnixMs {
        UnixMs(self.wall_ms.load(Ordering::SeqCst))
    }
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.other.sleep(duration)
    }
}

async fn start_at(node: &Node, minute: Minute) -> (Replica, Arc<ManualClock>) {
    let world = loopback::world(node.dir.path());
    let clock = Arc::new(ManualClock { other: world.clock.clone(), wall_ms: start_of(minute).0.into() });
    (node.start_in(World { clock: clock.clone(), ..world }).await.replica, clock)
}

/// Starts the nodes, each with its own clock.
async fn start_all(nodes: &[Node], minutes: [Minute; 3]) -> (Vec<Replica>, Vec<Arc<ManualClock>>) {
    let mut started = Vec::new();
    for (node, minute) in nodes.iter().zip(minutes) {
        started.push(start_at(node, minute).await);
    }
    started.into_iter().unzip()
}

/// Bootstraps a cluster, and waits until all nodes are voters that support accounts.
async fn form(replicas: &[Replica]) {
    replicas[0].bootstrap_default().await.expect("an empty disk can bootstrap");
    let is_formed = |view: &View| {
        view.protocol == state::PROTOCOL_MAX
            && view.members.iter().filter(|it| it.voter).count() == replicas.len()
    };
    for replica in replicas {
        until(replica, "all voters", is_formed).await;
    }
}

/// Its limit is too low for draws, so a crash loses only leases.
fn monthly() -> Arc<GatewayConfiguration> {
    let parsed = config::gateway::parse(
        "{upstreams: {}, routes: [], quotas: {q: {key: tenant, limit: 50, period: month}}}",
    );
    Arc::new(parsed.expect("a valid configuration").value)
}

fn accounts(replica: &Replica) -> Arc<Accounts> {
    replica.accounts().borrow().clone()
}

async fn wait_for_calendar(replicas: &[Replica], minute: Minute) {
    let has_it = |replica: &Replica| accounts(replica).calendar() == Some(minute);
    wait_for("the calendar", || replicas.iter().all(has_it)).await;
}

fn current_account(replica: &Replica) -> AccountId {
    let secret = replica.view().secret.expect("the cluster is bootstrapped");
    let key = key(&secret, &monthly().quotas[0], &KeyValues { tenant: Some("acme"), ..KeyValues::default() });
    AccountId { key, period: accounts(replica).period_of(key, 0).expect("the calendar is known") }
}

async fn commit(replica: &Replica, command: AccountCommand) {
    let began = Instant::now();
    while let Err(error) = replica.send_account_command(command.clone()).await {
        assert!(began.elapsed() < LONG, "not committed: {error}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// The first report of the cluster's first holder.
fn report(replica: &Replica, items: Vec<ReportItem>) -> AccountCommand {
    AccountCommand::Report(Report {
        node: replica.view().raft_id.expect("a member"),
        holder: HolderId(1),
        seq: 1,
        synced_version: 0,
        settled_until: JANUARY,
        items,
        is_last: false,
    })
}

/// Registers the cluster's first holder, which reports 3 as used and leases 5. Every command is sent twice.
async fn use_three_and_lease_five(replica: &Replica) -> AccountId {
    let node = replica.view().raft_id.expect("a member");
    let account = current_account(replica);
    let label = Some(Label::of_tenant("acme"));
    let item = ReportItem { label, used: 3, needed: 5, needed_min: 5, ..ReportItem::empty(account) };
    let register = AccountCommand::Register(Registration { node, nonce: 7, replaces: None });
    for command in [register, report(replica, vec![item])] {
        commit(replica, command.clone()).await;
        commit(replica, command).await;
    }
    account
}

/// Used, lost and leased.
async fn confirmed_usage(replica: &Replica, account: AccountId) -> (u64, u64, u64) {
    let began = Instant::now();
    loop {
        if let Some(accounts) = replica.accounts_confirmed().await {
            let row = accounts.usage_of(account).expect("the quota exists");
            return (row.used, row.lost, row.reserved);
        }
        assert!(began.elapsed() < LONG, "no quorum");
    }
}

#[tokio::test]
async fn usage_counts_once_on_every_node_and_is_lost_with_its_member() {
    // given three nodes, which write nothing about accounts before a quota needs them
    let nodes = nodes(&["n1", "n2", "n3"]);
    let (replicas, _clocks) = start_all(&nodes, [JANUARY; 3]).await;
    form(&replicas).await;
    replicas[0].apply_configuration(document(), None, None).await.expect("a majority runs");
    assert!(replicas.iter().all(|replica| accounts(replica).version() == 0));
    replicas[0].apply_configuration(monthly(), None, None).await.expect("a majority runs");
    wait_for_calendar(&replicas, JANUARY).await;

    // when a follower sends its commands twice, then they count once, on every node
    let leader = leader_of(&replicas).await;
    let holder = (leader + 1) % 3;
    let account = use_three_and_lease_five(&replicas[holder]).await;
    for replica in &replicas {
        assert_eq!(confirmed_usage(replica, account).await, (3, 0, 5));
    }

    // and a grant is active on all nodes that are not listed when it returns
    let label = Label::of_tenant("acme");
    let grant = Adjustment { id: "order-1".into(), key: account.key, label, kind: AdjustmentKind::Grant(25) };
    let response = replicas[holder].adjust_account(grant).await.expect("a majority runs");
    assert_eq!(response.result.map(|adjusted| adjusted.amount), Ok(25));
    for (node, replica) in nodes.iter().zip(&replicas) {
        let granted = accounts(replica).usage_of(account).expect("the quota exists").granted;
        assert!(granted == 25 || response.unconfirmed.contains(&node.file.name.to_string()), "{response:?}");
    }
    all_equal(&replicas).await;

    // when the holder's node is removed, then its lease is lost, and not billed
    replicas[holder].stop().await;
    let began = Instant::now();
    while confirmed_usage(&replicas[leader], account).await != (3, 5, 0) {
        assert!(began.elapsed() < LONG, "the holder was not ended");
        // Fails while the removal is in progress.
        drop(replicas[leader].leave(&nodes[holder].file.name).await);
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    for replica in &replicas {
        replica.stop().await;
    }
}

#[tokio::test]
async fn the_calendar_follows_a_majority_through_downtime_and_can_be_set_back() {
    // given three nodes, of which the first leader has a clock that is a year ahead
    let next_year = JANUARY + 365 * DAY;
    let nodes = nodes(&["n1", "n2", "n3"]);
    let (replicas, _clocks) = start_all(&nodes, [next_year, JANUARY, JANUARY]).await;
    form(&replicas).await;
    replicas[0].apply_configuration(monthly(), None, None).await.expect("a majority runs");
    wait_for_calendar(&replicas, JANUARY).await;

    // when all are down across the end of the month
    for replica in &replicas {
        replica.stop().await;
    }
    let (replicas, clocks) = start_all(&nodes, [next_year, FEBRUARY, FEBRUARY]).await;

    // then no node has a view lease before it is in the new month
    let has_lease = |replica: &Replica| {
        let has_lease = replica.view_lease().is_some();
        assert!(!has_lease || accounts(replica).calendar() == Some(FEBRUARY));
        has_lease
    };
    wait_for("view leases", || replicas.iter().filter(|replica| has_lease(replica)).count() == 3).await;

    // when a second clock runs ahead, then the calendar jumps
    clocks[1].set(next_year);
    wait_for_calendar(&replicas, next_year).await;
    let jump = accounts(&replicas[2]).last_jump().expect("it was more than an hour");
    assert_eq!((jump.from, jump.to), (FEBRUARY, next_year));

    // and it does not follow the corrected clocks until an operator sets it back
    clocks.iter().for_each(|clock| clock.set(FEBRUARY));
    let follower = &replicas[(leader_of(&replicas).await + 1) % 3];
    let began = Instant::now();
    let corrected = Some(start_of(FEBRUARY));
    while !follower.voter_clocks().await.is_some_and(|it| it.voters.iter().all(|(_, at)| *at == corrected)) {
        assert!(began.elapsed() < LONG, "the leader has not received the corrected clocks");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert_eq!(accounts(follower).calendar(), Some(next_year));
    follower.set_calendar_back().await.expect("a majority runs");
    wait_for_calendar(&replicas, FEBRUARY).await;
    assert_eq!(accounts(follower).last_jump(), None);
    all_equal(&replicas).await;
    for replica in &replicas {
        replica.stop().await;
    }
}

#[tokio::test]
async fn a_few_large_entries_cause_a_snapshot_and_are_purged() {
    // given a node
    let nodes = nodes(&["n1"]);
    let (replica, _clock) = start_at(&nodes[0], JANUARY).await;
    form(std::slice::from_ref(&replica)).await;
    replica.apply_configuration(monthly(), None, None).await.expect("one node is a majority");
    wait_for_calendar(std::slice::from_ref(&replica), JANUARY).await;
    let account = use_three_and_lease_five(&replica).await;

    // when it writes entries of 1.05 MB
    let value = "x".repeat(256);
    let label = Label::new(LabelParts {
        others: &[Some(value.as_str()); 6],
        tenant: Some(&value),
        client: Some(&value),
        ..LabelParts::default()
    });
    let item = ReportItem { label: Some(label), ..ReportItem::empty(account) };
    let large = report(&replica, vec![item; AccountCommand::ITEMS_MAX]);
    let has_snapshot = || nodes[0].dir.path().join("raft.snapshot").exists();
    for written in 0..20 {
        // then there is no snapshot below 20 MB
        assert!(written > 16 || !has_snapshot(), "after {written} entries");
        commit(&replica, large.clone()).await;
    }

    // but above, and a quarter of that stays in the log
    wait_for("a snapshot", has_snapshot).await;
    let began = Instant::now();
    let mut written = 0;
    // The view is published only after an entry.
    while replica.view().log_entries > written + 8 || replica.view().applied_index < 20 {
        assert!(began.elapsed() < LONG, "{} entries remain", replica.view().log_entries);
        commit(&replica, report(&replica, Vec::new())).await;
        written += 1;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }

    // and the node restarts from both
    replica.stop().await;
    let (replica, _clock) = start_at(&nodes[0], JANUARY).await;
    assert_eq!(confirmed_usage(&replica, account).await, (3, 0, 5));
    replica.stop().await;
}

#[tokio::test]
async fn a_restored_backup_has_the_usage_and_counts_leases_as_lost() {
    // given a node with usage and a lease
    let old = nodes(&["n1"]).remove(0);
    let (replica, _clock) = start_at(&old, JANUARY).await;
    form(std::slice::from_ref(&replica)).await;
    replica.apply_configuration(monthly(), None, None).await.expect("one node is a majority");
    wait_for_calendar(std::slice::from_ref(&replica), JANUARY).await;
    let account = use_three_and_lease_five(&replica).await;

    // when it is backed up, then a second backup has to wait
    let world = loopback::world(old.dir.path());
    let mut chunks = replica.backup(&world, &old.file.name).await.expect("it has a quorum");
    assert_eq!(replica.backup(&world, &old.file.name).await.err(), Some(BackupError::InProgress));
    let mut bytes = Vec::new();
    while let Some(chunk) = chunks.recv().await {
        bytes.extend_from_slice(&chunk);
    }
    drop(replica.backup(&world, &old.file.name).await.expect("the first one has finished"));
    replica.stop().await;
    let backup = || DecodedBackup::read("a.backup".as_ref(), bytes.as_slice()).expect("it is intact");

    // and it is not restored over existing data
    let refused = backup().restore(&world, &old.file, false).await.expect_err("it has data");
    assert_matches!(refused, RestoreError::NotEmpty { .. }, "{refused}");

    // when it is restored on another node
    let new = nodes(&["n2"]).remove(0);
    let restored = backup().restore(&loopback::world(new.dir.path()), &new.file, false).await;
    let info = backup().info;
    let recovered = restored.expect("the directory is empty");
    assert_eq!((info.node.as_str(), Some(info.cluster_id)), ("n1", replica.view().cluster_id));
    assert_ne!(recovered.cluster_id, info.cluster_id);

    // then the bill is intact, and what the old cluster may have spent is not leased again
    let (replica, _clock) = start_at(&new, JANUARY).await;
    assert_eq!(confirmed_usage(&replica, account).await, (3, 5, 0));
    replica.stop().await;
}
