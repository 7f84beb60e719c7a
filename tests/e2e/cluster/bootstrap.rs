//! `cluster init` never creates a second cluster beside one that it can reach, and two clusters that meet
//! raise an alert.

use rustix::process::Signal;

use crate::support::{Cluster, GATEWAY, Response, assert_fails, ok, request};

fn wipe(cluster: &mut Cluster, index: usize) {
    cluster.kill(index);
    let data = cluster.folder.path().join("data").join(&cluster.nodes[index].name);
    std::fs::remove_dir_all(data).expect("the data directory exists");
}

fn start(cluster: &mut Cluster, index: usize) {
    cluster.start_node(index);
    cluster.wait(index, "/livez", "live", |response| response.status == 200);
}

/// Nodes with empty data directories that are not running.
fn stopped_nodes(count: usize) -> Cluster {
    let mut cluster = Cluster::start(count, GATEWAY);
    (0..count).for_each(|index| wipe(&mut cluster, index));
    cluster
}

fn cluster_id(cluster: &Cluster, index: usize) -> serde_json::Value {
    cluster.status(index)["node"]["cluster_id"].clone()
}

fn wait_for_members(cluster: &Cluster, index: usize, count: usize) {
    cluster.wait(index, "/v1/status", "a member", |response| {
        response.json()["members"].as_array().is_some_and(|members| members.len() == count)
    });
}

#[test]
fn a_change_before_init_is_rejected_with_the_command_to_run() {
    let mut cluster = stopped_nodes(2);
    start(&mut cluster, 0);

    for (method, path, body) in [
        ("DELETE", "/v1/certificates/shop", ""),
        ("PATCH", "/v1/endpoint-sets", r#"{"sets": {"shop": null}}"#),
        ("DELETE", "/v1/tenants/acme", ""),
        ("POST", "/v1/tenants/acme/suspend", "{}"),
        ("POST", "/v1/tenants/acme/close-period", "{}"),
        ("POST", "/v1/operators", r#"{"name": "invoices", "role": "billing"}"#),
        ("POST", "/v1/cluster/cookie-key/rotate", "{}"),
    ] {
        let response = request(cluster.nodes[0].admin, method, path, &[], body).expect("the node runs");

        assert_eq!(response.status, 409, "{path}: {response:?}");
        assert!(response.body.contains("The cluster is not initialized"), "{path}: {response:?}");
        assert!(response.body.contains("`quorumgate cluster init`"), "{path}: {response:?}");
    }
}

#[test]
fn init_on_a_wiped_node_is_refused_even_with_force() {
    // given a wiped node that cannot join, because its only peer has lost the quorum
    let mut cluster = Cluster::start(2, GATEWAY);
    wipe(&mut cluster, 0);
    start(&mut cluster, 0);

    // when init runs on it, then it names the existing cluster
    let existing = cluster_id(&cluster, 1);
    let reason = format!("peer node-2 already belongs to cluster {}", existing.as_str().expect("an ID"));
    assert_fails(&cluster.cluster(0, &["init"]), &reason);
    assert_fails(&cluster.cluster(0, &["init", "--force"]), &reason);
    assert!(cluster_id(&cluster, 0).is_null());
}

#[test]
fn init_is_refused_on_a_wiped_node_without_peers_that_its_cluster_has_called() {
    let mut cluster = Cluster::start(3, GATEWAY);
    wipe(&mut cluster, 0);
    cluster.edit_file(0, |text| {
        let is_peer = |line: &&str| *line == "  peers:" || line.starts_with("    node-");
        text.lines().filter(|line| !is_peer(line)).map(|line| format!("{line}\n")).collect()
    });
    start(&mut cluster, 0);
    cluster.wait(0, "/livez", "called", |_| cluster.log(0).contains("a member of a cluster has connected"));
    assert_fails(&cluster.cluster(0, &["init"]), "already belongs to cluster");
}

#[test]
fn the_named_node_bootstraps_only_after_every_peer_has_confirmed_that_it_has_no_cluster() {
    let mut cluster = stopped_nodes(3);
    for index in 0..3 {
        cluster.edit_file(index, |text| text.replace("cluster:\n", "cluster:\n  bootstrap: node-1\n"));
    }

    // when one peer is missing, then no cluster is created until it starts
    [1, 0].into_iter().for_each(|index| start(&mut cluster, index));
    cluster.wait(0, "/livez", "waiting", |_| cluster.log(0).contains("peer node-3 is not running"));
    assert!(cluster_id(&cluster, 0).is_null());
    start(&mut cluster, 2);
    cluster
        .wait(2, "/v1/rollout", "one of three voters", |response| response.json()["voters"][2].is_string());

    // when the named node loses its disk, then it rejoins the same cluster
    let existing = cluster_id(&cluster, 2);
    wipe(&mut cluster, 0);
    start(&mut cluster, 0);
    cluster.wait(0, "/v1/status", "a member", |response| response.json()["node"]["cluster_id"].is_string());
    assert_eq!(cluster_id(&cluster, 0), existing);
}

#[test]
fn a_silent_peer_needs_force() {
    // given a peer that accepts connections and never responds
    let mut cluster = stopped_nodes(2);
    (0..2).for_each(|index| start(&mut cluster, index));
    cluster.signal(1, Signal::STOP);

    // then init needs --force
    assert_fails(&cluster.cluster(0, &["init"]), "cannot determine whether peer node-2 belongs to a cluster");
    ok(&cluster.cluster(0, &["init", "--force"]));
    cluster.signal(1, Signal::CONT);
    wait_for_members(&cluster, 1, 2);
}

#[test]
fn init_with_wait_finds_the_cluster_of_a_peer_that_starts_later() {
    // given a stopped cluster in which one node is wiped, and starts first
    let mut cluster = Cluster::start(2, GATEWAY);
    cluster.kill(1);
    wipe(&mut cluster, 0);
    start(&mut cluster, 0);
    let admin = cluster.nodes[0].admin;
    let early = request(admin, "POST", "/v1/cluster/init?require_peers=true", &[], "").expect("a response");
    assert_eq!(early.status, 503, "{}", early.body);

    // when init waits while the peer starts
    let folder = cluster.folder.path().to_owned();
    let init = std::thread::spawn(move || {
        let admin = admin.to_string();
        crate::support::quorumgate(&folder, &["cluster", "init", "--wait", "2m", "--admin", &admin])
    });
    start(&mut cluster, 1);

    // then it finds the existing cluster
    assert_fails(&init.join().expect("no panic"), "peer node-2 already belongs to cluster");
}

#[test]
fn a_waiting_peer_with_an_older_protocol_can_join_the_new_cluster() {
    let mut cluster = stopped_nodes(2);
    cluster.edit_file(1, |text| text.replace("\ncluster:\n", "\ncluster:\n  protocol_max: 11\n"));
    (0..2).for_each(|index| start(&mut cluster, index));
    ok(&cluster.cluster(0, &["init"]));
    wait_for_members(&cluster, 1, 2);
}

#[test]
fn concurrent_inits_create_one_cluster() {
    let mut cluster = stopped_nodes(3);
    (0..3).for_each(|index| start(&mut cluster, index));
    let responses: Vec<Response> = std::thread::scope(|scope| {
        let admins = cluster.nodes.iter().map(|node| node.admin);
        let init =
            |admin| scope.spawn(move || request(admin, "POST", "/v1/cluster/init?force=true", &[], ""));
        let inits: Vec<_> = admins.map(init).collect();
        inits.into_iter().map(|init| init.join().expect("no panic").expect("a response")).collect()
    });
    assert_eq!(responses.iter().filter(|response| response.status == 200).count(), 1, "{responses:?}");
    for index in 0..3 {
        wait_for_members(&cluster, index, 3);
        assert_eq!(cluster_id(&cluster, index), cluster_id(&cluster, 0));
    }
}

#[test]
fn two_clusters_that_meet_raise_a_critical_alert_until_one_is_wiped() {
    // given two nodes that were each initialized, with a warning, while the other was not running
    let mut cluster = stopped_nodes(2);
    for (index, peer) in [(0, "node-2"), (1, "node-1")] {
        start(&mut cluster, index);
        let init = cluster.cluster(index, &["init"]);
        ok(&init);
        let warning = String::from_utf8_lossy(&init.stderr);
        assert!(warning.contains("warning") && warning.contains(peer), "{warning}");
        cluster.kill(index);
    }

    // when both run, then both report it
    (0..2).for_each(|index| start(&mut cluster, index));
    for index in 0..2 {
        cluster.wait(index, "/metrics", "split", |metrics| {
            metrics.body.contains("\nquorumgate_foreign_peers 1\n")
        });
        let overview = cluster.admin(index, "/v1/overview").json();
        let alert =
            overview["troubles"].as_array().and_then(|all| all.iter().find(|it| it["key"] == "split-brain"));
        assert!(alert.is_some_and(|alert| alert["severity"] == "critical"), "{overview}");
    }

    // when one is wiped, then it joins the other and the alert is resolved
    wipe(&mut cluster, 1);
    start(&mut cluster, 1);
    wait_for_members(&cluster, 1, 2);
    cluster.wait(0, "/metrics", "whole", |metrics| metrics.body.contains("\nquorumgate_foreign_peers 0\n"));
}

#[test]
fn init_warns_of_existing_data_above_or_below_the_data_directory() {
    // given a cluster whose data is in `data/node`
    let mut cluster = Cluster::start(1, GATEWAY);
    cluster.kill(0);
    let data = cluster.folder.path().join("data");
    std::fs::rename(data.join("node-1"), data.join("node")).expect("the data directory exists");

    // when the node file names another level, then only `--force` creates a second cluster
    for (old, new) in [("data/node-1", "data"), ("data", "data/node/below")] {
        cluster.kill(0);
        cluster.edit_file(0, |text| text.replace(&format!("data: {old}"), &format!("data: {new}")));
        start(&mut cluster, 0);
        assert_fails(&cluster.cluster(0, &["init"]), "data/node holds the data of a cluster");
    }
    ok(&cluster.cluster(0, &["init", "--force", "--wait", "30s"]));
}
