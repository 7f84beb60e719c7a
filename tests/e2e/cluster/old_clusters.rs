//! Three nodes open the data directories that a release left when its nodes were killed.
//!
//! `tests/releases/record_cluster.py` writes the archives in `tests/data/kept/clusters`. In each of them, one
//! follower lacks the last revision, and only the leader has the last entry, which is not committed.

use std::collections::BTreeMap;
use std::fs;
use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;

use config::protocol::PROTOCOL_MIN;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::support::{Cluster, GATEWAY, has_timed_out, ok, request, until_decided, wait_until};

const NODES: [usize; 3] = [0, 1, 2];
/// The nodes mostly wait for elections, so several clusters run at once.
const CLUSTERS_AT_ONCE: usize = 4;

/// What the release knew before its nodes were killed.
#[derive(Deserialize)]
struct Facts {
    protocol: u16,
    cluster_id: String,
    /// By node name. The membership has these addresses, so the nodes cannot use others.
    peers: BTreeMap<String, SocketAddr>,
    leader: String,
    /// The committed revisions, starting at 1.
    revisions: Vec<Revision>,
    uncommitted: Uncommitted,
    /// The status of a request with each API key.
    api_keys: BTreeMap<String, u16>,
    /// By tenant, for `/bucket`.
    tokens_left: BTreeMap<String, usize>,
    /// The entries of `/v1/NAME`, by name.
    lists: BTreeMap<String, Value>,
    /// Includes the usage that only the leader's journal has.
    usage: Vec<Value>,
}

#[derive(Deserialize)]
struct Revision {
    /// The body of the response to `/version`.
    version: String,
    /// The applied file with the current key names. `None` if the release stored no YAML.
    yaml: Option<String>,
}

/// The admin API's response at `path` contains `text` if the entry has been committed.
#[derive(Deserialize)]
struct Uncommitted {
    path: String,
    text: String,
}

#[derive(Clone, Copy, Debug)]
enum StartOrder {
    Together,
    /// This node starts after the other two have become ready.
    Late(usize),
    /// The first leader is killed as soon as it is seen, and restarts after the other two have become ready.
    FirstLeaderKilled,
}

struct OldCluster {
    cluster: Cluster,
    archive: PathBuf,
    facts: Facts,
    /// Keeps another test process from using the same peer addresses.
    _claim: UdpSocket,
}

impl OldCluster {
    /// Three stopped nodes with the names and peer addresses of the recording.
    fn new(archive: PathBuf) -> Self {
        let mut cluster = Cluster::start(1, GATEWAY);
        cluster.kill(0);
        cluster.configure_node(0, "");
        cluster.configure_node(0, "");

        unpack(&archive, cluster.folder.path());
        let facts = fs::read(cluster.folder.path().join("facts.json")).expect("it was unpacked");
        let facts: Facts = serde_json::from_slice(&facts).expect("valid facts");

        for (node, (name, address)) in cluster.nodes.iter_mut().zip(&facts.peers) {
            let settings = json!({
                "name": name,
                "data": format!("data/{name}"),
                "http": {"listen": node.http, "workers": 1},
                "admin": {"listen": node.admin},
                "cluster": {"listen": address, "plaintext": true, "peers": facts.peers},
                "log": {"format": "json", "filter": "info,quorumgate::history=debug"},
            });
            fs::write(&node.file, settings.to_string()).expect("written");
            node.name.clone_from(name);
            node.peers = *address;
        }

        let claim = wait_until("the peer addresses are free", || UdpSocket::bind(cluster.nodes[0].peers));
        Self { cluster, archive, facts, _claim: claim }
    }

    /// Kills the nodes, and restores their recorded directories.
    fn reset(&mut self) {
        for node in NODES {
            self.cluster.kill(node);
            let log = self.cluster.folder.path().join(format!("{}.log", self.cluster.nodes[node].name));
            fs::write(log, "").expect("emptied");
        }
        unpack(&self.archive, self.cluster.folder.path());
    }

    fn start(&mut self, order: StartOrder) {
        match order {
            StartOrder::Together => {
                for node in NODES {
                    self.cluster.start_node(node);
                }
            }
            StartOrder::Late(late) => {
                let first = (late + 1) % NODES.len();
                self.cluster.start_node(first);
                self.assert_serves_no_client_alone(first);

                self.cluster.start_node((late + 2) % NODES.len());
                self.cluster.wait_until_ready();
                self.cluster.start_node(late);
            }
            StartOrder::FirstLeaderKilled => {
                for node in NODES {
                    self.cluster.start_node(node);
                }
                let leader = self.cluster.leader();
                self.cluster.kill(leader);
                self.cluster.wait_until_ready();
                self.cluster.start_node(leader);
            }
        }
        self.cluster.wait_until_ready();

        // The switch to the newest protocol needs every member, so it follows the whole recorded log.
        for node in NODES {
            self.cluster.wait(node, "/v1/rollout", "at the newest protocol", |response| {
                response.status == 200 && response.json()["protocol"] == state::PROTOCOL_MAX
            });
        }
    }

    /// Data that needs no conversion is served as `quorum_loss` allows.
    fn assert_serves_no_client_alone(&self, node: usize) {
        if self.facts.protocol >= PROTOCOL_MIN {
            return;
        }

        let readiness = self
            .cluster
            .wait(node, "/readyz", "waiting for the switch", |it| it.body.contains("old-protocol"));
        assert_eq!(readiness.status, 503, "{readiness:?}");
        let response = self.cluster.try_get(node, "/version", None);
        assert!(response.is_err(), "the client port is open: {response:?}");
    }

    /// The body of a successful response of the admin API.
    fn read(&self, node: usize, path: &str) -> String {
        let response = self.cluster.wait(node, path, "confirmed by a leader", |it| it.status != 503);
        assert_eq!(response.status, 200, "{path}: {response:?}");
        response.body
    }

    fn assert_uncommitted_entry_on_all_or_none(&self, order: StartOrder) {
        let Uncommitted { path, text } = &self.facts.uncommitted;
        let has_entry = NODES.map(|node| self.read(node, path).contains(text));

        let expected = match order {
            // Of two nodes, only the one with the longer log can win an election.
            StartOrder::Late(late) => self.cluster.nodes[late].name != self.facts.leader,
            StartOrder::Together | StartOrder::FirstLeaderKilled => has_entry[0],
        };
        assert_eq!(has_entry, [expected; 3], "the nodes that have the uncommitted entry");
    }

    fn assert_same_records(&self, node: usize) {
        assert_eq!(self.cluster.status(node)["node"]["cluster_id"], self.facts.cluster_id);

        for (name, recorded) in &self.facts.lists {
            let list: Value = serde_json::from_str(&self.read(node, &format!("/v1/{name}"))).expect("JSON");
            assert!(includes(&list[name], recorded), "{name}: {:#}\nrecorded: {recorded:#}", list[name]);
        }

        for (number, revision) in (1..).zip(&self.facts.revisions) {
            assert_is_revision(&self.read(node, &format!("/v1/config?revision={number}")), revision);
        }

        // The old leader reports its journal once it has a quorum.
        self.cluster.wait(node, "/v1/usage?period=all", "showing the recorded usage", |response| {
            let list: Value = serde_json::from_str(&response.body).unwrap_or_default();
            let rows = list["usage"].as_array().map_or(&[][..], Vec::as_slice);
            let is_listed = |recorded| rows.iter().any(|row| includes(row, recorded));
            rows.len() == self.facts.usage.len() && self.facts.usage.iter().all(is_listed)
        });
    }

    fn assert_same_decisions(&self) {
        for node in &self.cluster.nodes {
            for (key, status) in &self.facts.api_keys {
                let response = until_decided(|| {
                    request(node.http, "GET", "/keyed", &[("x-api-key", key)], "").expect("the node runs")
                });
                assert_eq!(response.status, *status, "{}: {response:?}", node.name);
            }
        }

        for (tenant, left) in &self.facts.tokens_left {
            let token = self.cluster.token(tenant, &[]);
            self.cluster.spend(*left, "/bucket", &token);
            assert_eq!(NODES.map(|node| self.cluster.decided(node, "/bucket", &token).status), [429; 3]);
        }
    }

    /// The digest of a node's state after each entry that it has applied, by index.
    fn digests(&self, node: usize) -> BTreeMap<u64, u64> {
        let log = self.cluster.log(node);
        let lines = log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        lines
            .filter_map(|line| Some((line["fields"]["index"].as_u64()?, line["fields"]["digest"].as_u64()?)))
            .collect()
    }

    fn assert_one_digest(&self) {
        let applied = |node| self.cluster.status(node)["applied_index"].as_u64().expect("an index");
        let last = NODES.map(applied).into_iter().max().expect("three nodes");

        let mut first_seen = BTreeMap::new();
        for node in NODES {
            let digests = wait_until("the node logs the digest of the last entry", || {
                Some(self.digests(node)).filter(|digests| digests.contains_key(&last))
            });
            for (index, digest) in digests {
                assert_eq!(digest, *first_seen.entry(index).or_insert(digest), "node {node}, entry {index}");
            }
        }
    }

    /// The first revision comes from the snapshot, and the second from the log.
    fn assert_show_and_rollback_keep_comments(&self) {
        for (number, revision) in (1..=2).zip(&self.facts.revisions) {
            let number = number.to_string();
            assert_is_revision(&ok(&self.cluster.run(&["show", &number])), revision);

            // An election can delay a change, and repeating this one does no harm.
            ok(&wait_until("the rollback is confirmed", || {
                let output = self.cluster.run(&["rollback", &number]);
                if has_timed_out(&output) { Err(output) } else { Ok(output) }
            }));
            assert_is_revision(&ok(&self.cluster.run(&["show"])), revision);
            for node in NODES {
                wait_until("the node serves the old revision", || {
                    self.cluster.get(node, "/version", None).body == revision.version
                });
            }
        }
    }

    fn check(&mut self, order: StartOrder) {
        println!("{}: {order:?}", self.archive.display());
        self.reset();
        self.start(order);

        self.assert_uncommitted_entry_on_all_or_none(order);
        for node in NODES {
            self.assert_same_records(node);
        }
        self.assert_same_decisions();
        if let StartOrder::Together = order {
            self.assert_show_and_rollback_keep_comments();
        }
        self.assert_one_digest();
    }
}

/// Replaces the data directories in `folder`.
fn unpack(archive: &Path, folder: &Path) {
    fs::remove_dir_all(folder.join("data")).expect("removed");
    ok(&Command::new("tar").arg("-xzf").arg(archive).current_dir(folder).output().expect("tar is installed"));
}

#[track_caller]
fn assert_is_revision(shown: &str, revision: &Revision) {
    match &revision.yaml {
        Some(yaml) => assert_eq!(shown.trim(), yaml.trim()),
        None => assert!(shown.contains(&revision.version), "{shown}"),
    }
}

/// Whether `current` equals `recorded`, except for fields that a later version has added.
fn includes(current: &Value, recorded: &Value) -> bool {
    match (current, recorded) {
        (Value::Object(current), Value::Object(recorded)) => recorded
            .iter()
            .all(|(name, recorded)| current.get(name).is_some_and(|current| includes(current, recorded))),
        (Value::Array(current), Value::Array(recorded)) => {
            current.len() == recorded.len()
                && current.iter().zip(recorded).all(|(current, recorded)| includes(current, recorded))
        }
        _ => current == recorded,
    }
}

#[test]
fn three_nodes_of_every_release_keep_their_state_in_every_start_order() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/kept/clusters");
    let archives: Vec<PathBuf> =
        fs::read_dir(folder).expect("it is there").map(|entry| entry.expect("readable").path()).collect();
    assert!(!archives.is_empty(), "no cluster is recorded");

    let archives = Mutex::new(archives);
    let next_archive = || archives.lock().expect("no panic").pop();
    let check_archives = || {
        while let Some(archive) = next_archive() {
            let mut cluster = OldCluster::new(archive);
            cluster.check(StartOrder::Together);
            for late in NODES {
                cluster.check(StartOrder::Late(late));
            }
            cluster.check(StartOrder::FirstLeaderKilled);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..CLUSTERS_AT_ONCE {
            scope.spawn(check_archives);
        }
    });
}
