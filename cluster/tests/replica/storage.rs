//! A disk failure stops its node with a descriptive error. The others continue, no acknowledged write is
//! lost, and no token is granted twice.

use std::assert_matches;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};

use state::ids::LeaseId;
use world::fatal::Fatal;
use world::{BootNs, BoxFuture, Clock, MonoNs, UnixMs};

use super::faults::{Fault, Faults};
use super::*;

/// r = 5/s, B = 20.
const LIMIT: Limit = Limit { tokens: 5, per_ns: 1_000_000_000, burst: 20 };

fn limited(name: &str) -> Arc<GatewayConfiguration> {
    let name = QuotaName::parse(name).expect("a valid name");
    let also = Quota { name, ..quota() };
    Arc::new(GatewayConfiguration {
        quotas: vec![Quota { limit: LIMIT.into(), ..quota() }, also],
        ..GatewayConfiguration::default()
    })
}

/// A gateway that spends every token the instant it gets it.
pub struct Gateway {
    replica: Replica,
    session: SessionId,
    seq: u64,
    lid: Option<LeaseId>,
    spent: u64,
}

impl Gateway {
    pub fn new(replica: Replica, session: SessionId) -> Self {
        Self { replica, session, seq: 0, lid: None, spent: 0 }
    }

    /// Requests one token and returns the number granted. A batch without a response grants none.
    pub async fn take(&mut self) -> u64 {
        self.seq += 1;
        let item = LeaseRequestItem {
            key: bucket(&self.replica.view()),
            lid: self.lid,
            held: 0,
            spent: self.spent,
            need: 1,
            min: 1,
            want: 1,
            demand_per_ks: 1000,
            hints: Default::default(),
        };
        let ask = LeaseRequest { session: self.session, seq: self.seq, items: vec![item], shares: None };
        let answer = tokio::time::timeout(ATTEMPT_TIMEOUT, self.replica.request_leases(ask)).await;
        let Ok(Ok(reply)) = answer else { return 0 };
        let granted = &reply.items[0];
        if granted.lid != self.lid {
            (self.lid, self.spent) = (granted.lid, 0);
        }
        self.spent += granted.grant;
        granted.grant
    }

    async fn work(mut self, stop: Arc<AtomicBool>, admitted: Arc<AtomicU64>) {
        while !stop.load(SeqCst) {
            admitted.fetch_add(self.take().await, SeqCst);
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

pub async fn all_equal(replicas: &[Replica]) {
    let began = Instant::now();
    loop {
        let mut digests = Vec::new();
        for replica in replicas {
            digests.push(replica.digest().await);
        }
        if digests.iter().all(|digest| digest.is_some() && *digest == digests[0]) {
            return;
        }
        assert!(began.elapsed() < LONG, "the nodes differ: {digests:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

async fn a_disk_fails(fault: Fault, on_the_leader: bool) {
    // given three nodes that grant leases
    let nodes = nodes(&["n1", "n2", "n3"]);
    let faults: Vec<Faults> = nodes.iter().map(|_| Faults::default()).collect();
    let mut replicas = Vec::new();
    let mut fatal = Vec::new();
    for (node, faults) in nodes.iter().zip(&faults) {
        let world = faults.over(loopback::world(node.dir.path()));
        let started = node.start_in(world).await;
        replicas.push(started.replica);
        fatal.push(started.fatal);
    }
    replicas[0].bootstrap_default().await.expect("an empty disk can bootstrap");
    for replica in &replicas {
        until(replica, "three voters", |view| view.members.iter().filter(|m| m.voter).count() == 3).await;
    }
    replicas[0].apply_configuration(limited("first"), None, None).await.expect("a majority runs");

    let leader = leader_of(&replicas).await;
    let victim = if on_the_leader { leader } else { (leader + 1) % 3 };
    let stop = Arc::new(AtomicBool::new(false));
    let mut sessions = Vec::new();
    for (n, replica) in replicas.iter().enumerate() {
        sessions.push((replica.clone(), session(replica, n as u128).await));
    }

    let began = Instant::now();
    let admitted = Arc::new(AtomicU64::new(0));
    let mut gateways = Vec::new();
    for (replica, session) in sessions {
        gateways.push(tokio::spawn(Gateway::new(replica, session).work(stop.clone(), admitted.clone())));
    }
    wait_for("the first tokens", || admitted.load(SeqCst) >= 5).await;

    // when one disk fails under load
    faults[victim].arm(fault);
    let why = tokio::time::timeout(LONG, fatal[victim].wait_for(Option::is_some)).await;

    // then its node reports that, with advice
    let why = why.expect("it is told in time").expect("the node holds the signal").clone().expect("a reason");
    let words = match fault {
        Fault::Full | Fault::NearlyFull => ["No space left on device", "free up disk space"],
        Fault::Unsynced => ["Input/output error", "check the kernel log"],
    };
    let data = nodes[victim].dir.path().display().to_string();
    for part in words.into_iter().chain([data.as_str(), "writing the log"]) {
        assert!(why.to_string().contains(part), "{part:?} in {why}");
    }
    assert_matches!(why, Fatal::Storage(_));

    // and acknowledges nothing more, and never retries its disk
    assert!(replicas[victim].apply_configuration(limited("lost"), Some(Revision(7)), None).await.is_err());
    replicas[victim].stop().await;
    assert_eq!(faults[victim].tried_again(), 0, "a failed disk was used again");

    // and the others have a leader and accept a change
    let other = &replicas[(victim + 1) % 3];
    until(other, "another leader", |view| {
        view.leader.is_some_and(|leader| Some(leader) != replicas[victim].view().raft_id)
    })
    .await;
    let applied = other
        .apply_configuration(limited("second"), Some(Revision(1)), None)
        .await
        .expect("two are a majority");
    assert_eq!(applied.revision, Revision(2));

    // and tokens are still granted, but never above the limit
    let enough = admitted.load(SeqCst).max(LIMIT.burst) + 5;
    wait_for("more tokens", || admitted.load(SeqCst) >= enough).await;
    stop.store(true, SeqCst);
    for gateway in gateways {
        gateway.await.expect("no panic");
    }
    let admitted = admitted.load(SeqCst);
    let bound = 20.0 + 5.0 * 1.001 * began.elapsed().as_secs_f64();
    assert!(admitted as f64 <= bound, "{admitted} admitted, at most {bound} allowed");

    // when the node starts again on a disk that works
    replicas[victim] = nodes[victim].start().await.replica;

    // then it resumes from its stored state
    until(&replicas[victim], "the second document", |view| view.revision == Revision(2)).await;
    all_equal(&replicas).await;
    for replica in &replicas {
        replica.stop().await;
    }
}

#[tokio::test]
async fn a_full_disk_on_the_leader() {
    a_disk_fails(Fault::Full, true).await;
}

#[tokio::test]
async fn a_full_disk_on_a_follower() {
    a_disk_fails(Fault::Full, false).await;
}

#[tokio::test]
async fn a_disk_that_does_not_sync_on_the_leader() {
    a_disk_fails(Fault::Unsynced, true).await;
}

#[tokio::test]
async fn a_disk_that_does_not_sync_on_a_follower() {
    a_disk_fails(Fault::Unsynced, false).await;
}

/// A clock that counts how often it is read.
struct Counting {
    clock: Arc<dyn Clock>,
    reads: Arc<AtomicU64>,
}

impl Clock for Counting {
    fn mono(&self) -> MonoNs {
        self.clock.mono()
    }
    fn boot(&self) -> BootNs {
        self.reads.fetch_add(1, SeqCst);
        self.clock.boot()
    }
    fn wall(&self) -> UnixMs {
        self.clock.wall()
    }
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.clock.sleep(duration)
    }
}

#[tokio::test]
async fn a_node_does_not_spin_after_its_raft_core_dies() {
    // given a member, alone in its cluster
    let nodes = nodes(&["n1"]);
    let faults = Faults::default();
    let reads = Arc::new(AtomicU64::new(0));
    let mut world = faults.over(loopback::world(nodes[0].dir.path()));
    world.clock = Arc::new(Counting { clock: world.clock, reads: reads.clone() });
    let Started { replica, mut fatal, .. } =
        Replica::start(world, nodes[0].file.clone()).await.expect("the node starts");
    replica.bootstrap_default().await.expect("an empty disk can bootstrap");
    until(&replica, "a voter", |view| view.members.iter().any(|member| member.voter)).await;

    // when its Raft core dies, and the process does not exit at once
    faults.arm(Fault::Unsynced);
    let asked = replica.clone();
    let lost = tokio::spawn(async move { asked.apply_configuration(limited("lost"), None, None).await });
    let why = tokio::time::timeout(LONG, fatal.wait_for(Option::is_some)).await;
    assert!(why.is_ok_and(|why| why.is_ok()), "it is told in time");
    let before = reads.load(SeqCst);
    tokio::time::sleep(Duration::from_secs(1)).await;

    // then it is idle: a busy loop would read the clock a hundred thousand times
    let looked = reads.load(SeqCst) - before;
    println!("{looked} looks at the clock in a second");
    assert!(looked < 1000, "{looked} looks at the clock in a second");
    replica.stop().await;
    assert!(lost.await.expect("no panic").is_err(), "nothing is acknowledged any more");
}

#[tokio::test]
async fn a_disk_that_is_full_at_start_is_named_at_start() {
    // given a full disk
    let nodes = nodes(&["n1"]);
    let faults = Faults::default();
    faults.arm(Fault::Full);
    // when a node starts on it
    let world = faults.over(loopback::world(nodes[0].dir.path()));
    let refused = Replica::start(world, nodes[0].file.clone()).await.expect_err("there is no room");
    // then it fails at once
    assert_matches!(refused, Fatal::Storage(_));
    assert!(refused.to_string().contains("checking for free space: No space left"), "{refused}");
}

#[tokio::test]
async fn a_damaged_log_is_rejected_with_a_reason() {
    // given a node's disk with one changed byte in a configuration
    let nodes = nodes(&["n1"]);
    let replica = nodes[0].start().await.replica;
    replica.bootstrap_default().await.expect("an empty disk can bootstrap");
    replica.apply_configuration(limited("a-name-to-look-for"), None, None).await.expect("one is a majority");
    replica.stop().await;
    let path = nodes[0].dir.path().join("raft.redb");
    let mut bytes = std::fs::read(&path).expect("the log is there");
    let needle = b"a-name-to-look-for";
    let mut places: Vec<usize> =
        (0..bytes.len() - needle.len()).filter(|at| bytes[*at..].starts_with(needle)).collect();
    assert!(!places.is_empty(), "the document is in the log");
    places.drain(..).for_each(|at| bytes[at] ^= 1);
    std::fs::write(&path, bytes).expect("written");
    // when the node starts
    let world = loopback::world(nodes[0].dir.path());
    let refused = Replica::start(world, nodes[0].file.clone()).await.expect_err("it is damaged");
    // then the error says what is corrupt and what to do
    assert_matches!(refused, Fatal::Storage(_));
    for part in ["the log", "checksum", "move the directory aside"] {
        assert!(refused.to_string().contains(part), "{part:?} in {refused}");
    }
}

#[tokio::test]
async fn a_lost_log_is_reported_and_not_recreated() {
    // given a member's disk
    let nodes = nodes(&["n1"]);
    let replica = nodes[0].start().await.replica;
    replica.bootstrap_default().await.expect("an empty disk can bootstrap");
    replica.stop().await;
    let path = nodes[0].dir.path().join("raft.redb");
    let empty: &dyn Fn() = &|| drop(std::fs::File::create(&path).expect("emptied"));
    let remove: &dyn Fn() = &|| std::fs::remove_file(&path).expect("it was there");
    for lose in [empty, remove] {
        // when its log is lost, and the node starts twice
        lose();
        for _ in 0..2 {
            let world = loopback::world(nodes[0].dir.path());
            let refused = Replica::start(world, nodes[0].file.clone()).await.expect_err("it may vote twice");

            // then the error says what is lost and what to do
            assert_matches!(refused, Fatal::Storage(_));
            for part in ["raft.redb is missing or empty", "start this node with an empty one"] {
                assert!(refused.to_string().contains(part), "{part:?} in {refused}");
            }
        }

        // and the disk cannot be used for a recovery either
        let world = loopback::world(nodes[0].dir.path());
        let file = &nodes[0].file;
        let refused = quorumgate_cluster::recover::inspect(&world, file).await.expect_err("it has no log");
        assert!(refused.to_string().contains("raft.redb is missing or empty"), "{refused}");
        assert_eq!(std::fs::metadata(&path).map_or(0, |file| file.len()), 0, "no log was made");
    }
}

#[tokio::test]
async fn a_partially_created_log_is_recreated() {
    // given the disk of a node that crashed while creating its log, before writing its identity
    let nodes = nodes(&["n1"]);
    std::fs::write(nodes[0].dir.path().join("raft.redb"), [0; 8192]).expect("written");
    // when the node starts, then it creates a new log
    let replica = nodes[0].start().await.replica;
    replica.bootstrap_default().await.expect("the partial log has no owner");
    replica.stop().await;
}

#[tokio::test]
async fn a_log_without_an_identity_is_rejected_and_kept() {
    // given a member's disk without its identity file
    let nodes = nodes(&["n1"]);
    let replica = nodes[0].start().await.replica;
    replica.bootstrap_default().await.expect("an empty disk can bootstrap");
    let state = replica.digest().await.expect("it has a state");
    replica.stop().await;
    let identity = nodes[0].dir.path().join("identity");
    let whose = std::fs::read(&identity).expect("it is there");
    std::fs::remove_file(&identity).expect("it was there");
    // when it is bootstrapped again
    let started = nodes[0].start().await;
    assert!(started.replica.bootstrap_default().await.is_err(), "it would forget what it has acknowledged");
    // then the error says what is missing
    let fatal = started.fatal.borrow().clone().expect("it cannot go on");
    assert!(fatal.to_string().contains("raft.redb holds a log, but the identity file is missing"), "{fatal}");
    started.replica.stop().await;
    // and the node starts once the file is restored
    std::fs::write(&identity, whose).expect("written");
    let replica = nodes[0].start().await.replica;
    until(&replica, "the log", |view| view.is_leader && view.applied_index > state.0).await;
    replica.stop().await;
}
