//! Replicas in one process, over real loopback sockets and real files.

mod accounts;
mod disk_hooks;
mod faults;
mod gate;
mod members;
mod old_logs;
mod recover;
mod relay;
mod serving;
mod snapshots;
mod storage;
mod suspension;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};

use config::gateway::GatewayConfiguration;
use config::ids::{NodeName, QuotaName};
use config::node::{
    ClusterFile, HttpFile, Limits, LogFile, NodeFile, NodeRole, SNAPSHOT_AFTER_ENTRIES_DEFAULT,
};
use config::quota::{KeyPart, Limit, Quota};
use quorumgate_cluster::replica::{Replica, Started};
use state::ids::{Key, Revision, SessionId};
use state::key::{KeyValues, key};
use state::lease::{LeaseRequest, LeaseRequestItem, LeaseResponse};
use state::view::View;
use world::World;

use crate::loopback;

const LONG: Duration = Duration::from_mins(1);
/// A call that is lost in an election is repeated after this time. It must exceed a commit on a slow disk.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// One node's files and address. It can be restarted.
struct Node {
    file: Arc<NodeFile>,
    dir: tempfile::TempDir,
}

fn name(text: &str) -> NodeName {
    NodeName::parse(text).expect("a valid name")
}

/// Ports are below the ephemeral range, and never reused in this process. Processes with adjacent IDs start
/// far apart.
fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    loop {
        let offset = NEXT.fetch_add(1, Ordering::SeqCst);
        let port = 10_000 + (u16::try_from(std::process::id() % 500 * 37).unwrap_or(0) + offset) % 20_000;
        if std::net::TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
}

fn nodes(names: &[&str]) -> Vec<Node> {
    let ports: Vec<u16> = names.iter().map(|_| free_port()).collect();
    let peers: BTreeMap<NodeName, String> =
        names.iter().zip(&ports).map(|(n, port)| (name(n), format!("127.0.0.1:{port}"))).collect();
    let node = |(n, port): (&&str, &u16)| {
        let dir = tempfile::tempdir().expect("a temporary directory");
        Node { file: Arc::new(file(n, *port, dir.path(), peers.clone())), dir }
    };
    names.iter().zip(&ports).map(node).collect()
}

fn file(n: &str, port: u16, data: &Path, peers: BTreeMap<NodeName, String>) -> NodeFile {
    let local = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
    NodeFile {
        memory: Default::default(),
        name: name(n),
        folder: data.to_owned(),
        data: data.to_owned(),
        zone: None,
        cluster: ClusterFile {
            election_timeout: Duration::from_secs(1),
            role: NodeRole::Voter,
            listen: local(port),
            advertise: format!("127.0.0.1:{port}"),
            peers,
            bootstrap: None,
            tls: None,
            protocol_max: None,
        },
        http: HttpFile::default(),
        https: None,
        listeners: BTreeMap::new(),
        quota_service: None,
        admin: local(0),
        admin_https: None,
        admin_controller: None,
        health: None,
        limits: Limits::default(),
        access_log: None,
        traces: None,
        alerts: Vec::new(),
        usage_webhook: None,
        log: LogFile { filter: "info".to_owned(), json: false },
        stamp_admissions: false,
        snapshot_after_entries: SNAPSHOT_AFTER_ENTRIES_DEFAULT,
    }
}

impl Node {
    async fn start(&self) -> Started {
        self.start_in(loopback::world(self.dir.path())).await
    }

    /// With a gateway that activates every configuration at once.
    async fn start_in(&self, world: World) -> Started {
        let started = Replica::start(world, self.file.clone()).await.expect("the node starts");
        tokio::spawn(serving::serve_all(started.replica.clone()));
        started
    }
}

async fn until(replica: &Replica, what: &str, holds: impl Fn(&View) -> bool) -> Arc<View> {
    // The applied index and the counters change without a notification.
    let began = Instant::now();
    let mut views = replica.views();
    loop {
        let view = views.borrow_and_update().clone();
        if holds(&view) {
            return view;
        }
        assert!(began.elapsed() < LONG, "{what} was not seen within {LONG:?}; the view is {view:?}");
        let changed = tokio::time::timeout(Duration::from_millis(20), views.changed()).await;
        assert!(!matches!(changed, Ok(Err(_))), "the replica stopped before {what} was seen");
    }
}

/// Waits until `holds`.
async fn wait_for(what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < LONG, "{what}: not in time");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Waits for a leader. A node that was starved of CPU may have just lost its leadership.
async fn leader_of(replicas: &[Replica]) -> usize {
    let mut leader = None;
    let leads = || {
        leader = replicas.iter().position(|replica| replica.view().is_leader);
        leader.is_some()
    };
    wait_for("a leader", leads).await;
    leader.expect("it was waited for")
}

fn quota() -> Quota {
    Quota::new(
        QuotaName::parse("q").expect("a valid name"),
        vec![KeyPart::Tenant],
        Limit { tokens: 1000, per_ns: 1_000_000_000, burst: 1000 },
    )
}

fn document() -> Arc<GatewayConfiguration> {
    Arc::new(GatewayConfiguration { quotas: vec![quota()], ..GatewayConfiguration::default() })
}

fn bucket(view: &View) -> Key {
    let secret = view.secret.expect("the cluster is founded");
    key(&secret, &quota(), &KeyValues { tenant: Some("acme"), ..KeyValues::default() })
}

async fn session(replica: &Replica, nonce: u128) -> SessionId {
    let began = Instant::now();
    loop {
        match tokio::time::timeout(ATTEMPT_TIMEOUT, replica.register(nonce)).await {
            Ok(Ok(session)) => return session,
            other => assert!(began.elapsed() < LONG, "no session: {other:?}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Requests one token until there is a response. Every attempt is a new batch.
async fn token(replica: &Replica, session: SessionId, seq: &mut u64) -> LeaseResponse {
    let began = Instant::now();
    loop {
        *seq += 1;
        let item = LeaseRequestItem {
            key: bucket(&replica.view()),
            lid: None,
            held: 0,
            spent: 0,
            need: 1,
            min: 1,
            want: 1,
            demand_per_ks: 1000,
            hints: Default::default(),
        };
        let ask = LeaseRequest { session, seq: *seq, items: vec![item], shares: None };
        match tokio::time::timeout(ATTEMPT_TIMEOUT, replica.request_leases(ask)).await {
            Ok(Ok(reply)) => return reply,
            other => assert!(began.elapsed() < LONG, "no token: {other:?}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn a_single_node_bootstraps_grants_leases_and_keeps_its_state_across_a_restart() {
    // given a bootstrapped node
    let nodes = nodes(&["n1"]);
    let started = nodes[0].start().await;
    let replica = started.replica;
    replica.bootstrap_default().await.expect("an empty disk can bootstrap");
    assert!(replica.bootstrap_default().await.is_err(), "a cluster is founded once");

    // when a configuration is applied, and a gateway registers and requests a token
    let applied = replica.apply_configuration(document(), None, None).await.expect("one node is a majority");
    assert_eq!((applied.revision, applied.unconfirmed), (Revision(1), vec![]));
    let view = until(&replica, "the document", |view| view.revision == Revision(1)).await;
    assert_eq!(view.configuration.as_deref(), Some(&*document()));
    let session = session(&replica, 7).await;
    let reply = token(&replica, session, &mut 0).await;

    // then it gets its token, and the view lease is valid
    assert!(reply.items[0].grant >= 1, "{reply:?}");
    wait_for("a view that is known to be fresh", || replica.view_lease().is_some()).await;

    // and after a restart the node has the same state
    let before = replica.digest().await.expect("it has a state");
    replica.stop().await;
    let again = nodes[0].start().await.replica;
    // It is re-elected, and has applied everything once an entry of its new term is applied.
    let whole = |view: &View| view.is_leader && view.applied_index > before.0;
    let view = until(&again, "leadership", whole).await;
    assert_eq!((view.revision, view.secret), (Revision(1), replica.view().secret));
    let after = again.digest().await.expect("it has a state");
    assert!(after.0 >= before.0 && after.1 == before.1, "before {before:?}, after {after:?}");
    again.stop().await;
}

#[tokio::test]
async fn a_disk_of_another_node_is_rejected_with_a_reason() {
    // given a bootstrapped node's disk
    let nodes = nodes(&["n1", "n2"]);
    let replica = nodes[0].start().await.replica;
    replica.bootstrap_default().await.expect("an empty disk can bootstrap");
    replica.stop().await;
    // when a node of another name starts on it
    let file = NodeFile { data: nodes[0].dir.path().to_owned(), ..(*nodes[1].file).clone() };
    let refused = Replica::start(loopback::world(nodes[0].dir.path()), Arc::new(file)).await;
    // then the error names the owner
    assert!(refused.expect_err("it is n1's").to_string().contains("\"n1\""));
}

#[tokio::test]
async fn three_nodes_join_grant_leases_and_survive_a_leader_restart() {
    // given a bootstrapped node and two that join
    let nodes = nodes(&["n1", "n2", "n3"]);
    let mut replicas = Vec::new();
    for node in &nodes {
        replicas.push(node.start().await.replica);
    }
    replicas[0].bootstrap_default().await.expect("an empty disk can bootstrap");
    for replica in &replicas {
        until(replica, "three voters", |view| view.members.iter().filter(|m| m.voter).count() == 3).await;
    }

    // when any node applies a configuration
    let applied =
        replicas[2].apply_configuration(document(), Some(Revision(0)), None).await.expect("a majority runs");

    // then it is already in every view
    assert_eq!((applied.revision, applied.unconfirmed), (Revision(1), vec![]));
    for replica in &replicas {
        assert_eq!(replica.view().revision, Revision(1));
    }

    // and each node's gateway gets tokens
    let mut sessions = Vec::new();
    for (n, replica) in replicas.iter().enumerate() {
        let session = session(replica, n as u128).await;
        let mut seq = 0;
        assert!(token(replica, session, &mut seq).await.items[0].grant >= 1);
        sessions.push((session, seq));
    }

    // when the leader stops
    let leader = leader_of(&replicas).await;
    replicas[leader].stop().await;

    // then another node takes over, and grants a token
    let other = (leader + 1) % 3;
    let (session, seq) = &mut sessions[other];
    token(&replicas[other], *session, seq).await;

    // and when it restarts on its disk, it catches up and all states are equal
    replicas[leader] = nodes[leader].start().await.replica;
    storage::all_equal(&replicas).await;
    for replica in &replicas {
        replica.stop().await;
    }
}
