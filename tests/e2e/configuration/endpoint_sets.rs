//! Endpoint sets change the endpoints of an upstream on all nodes, without a revision.

use std::net::SocketAddr;
use std::sync::{Mutex, mpsc};

use api::endpoint_sets::{SET_ENDPOINTS_MAX, SetEndpoint, WriteEndpointSetsRequest};
use serde_json::{Value, json};

use crate::support::{
    self, Behavior, Cluster, GATEWAY, Response, TIMEOUT, Upstream, assert_timing, loopback, ok, quorumgate,
    request, until_decided,
};

const SHOP: &str = "
upstreams: {shop: {endpoint_set: pods, response_timeout: 2m}}
quotas: {credit: {key: all, limit: 1, period: never}}
routes:
  - {name: shop, match: {path: /}, upstream: shop, access: public}
  - {name: paid, match: {path: /paid}, upstream: shop, access: public, quotas: credit}
";

fn pod(name: &'static str) -> Upstream {
    Upstream::responding(name)
}

fn write(cluster: &Cluster, node: usize, body: &Value) -> Response {
    request(cluster.nodes[node].admin, "PATCH", "/v1/endpoint-sets", &[], &body.to_string())
        .expect("the node runs")
}

fn set(cluster: &Cluster, node: usize, endpoints: &[SetEndpoint]) {
    let written = write(cluster, node, &json!({"sets": {"pods": endpoints}}));
    assert_timing!(![503, 504].contains(&written.status), "no leader: {written:?}");
    assert_eq!(written.status, 200, "{written:?}");
    assert_timing!(written.json()["unconfirmed"] == json!([]), "{written:?}");
}

fn post(node: SocketAddr, path: &str) -> String {
    request(node, "POST", path, &[], "order").expect("the node runs").body
}

#[test]
fn a_rollout_reaches_every_node_without_a_revision_and_lets_requests_finish() {
    support::retry_on_stall(|| {
        // given a request in progress at the old pod
        let (arrive, arrived) = mpsc::channel();
        let (release, released) = mpsc::channel::<()>();
        let released = Mutex::new(released);
        let old = Upstream::scripted(move |_, request| {
            if request.starts_with("POST /slow") {
                arrive.send(()).ok();
                released.lock().expect("not poisoned").recv().ok();
            }
            Behavior::Respond("200 OK", "old".to_owned())
        });
        let terminating = SetEndpoint { terminating: true, ..SetEndpoint::ready(old.address) };
        let new = SetEndpoint::ready(pod("new").address);
        let cluster = Cluster::start(3, SHOP);
        set(&cluster, 0, &[SetEndpoint::ready(old.address)]);
        let first_node = cluster.nodes[0].http;
        let slow = std::thread::spawn(move || post(first_node, "/slow"));
        arrived.recv_timeout(TIMEOUT).expect("the request arrives");

        // when each step is written through another node, then the very next requests follow it
        let steps =
            [(vec![terminating.clone()], "old"), (vec![terminating, new.clone()], "new"), (vec![new], "new")];
        for (writer, (endpoints, expected)) in steps.into_iter().enumerate() {
            set(&cluster, writer, &endpoints);
            for node in cluster.nodes.iter().cycle().take(12) {
                assert_eq!(post(node.http, "/"), expected, "{endpoints:?}");
            }
        }

        // and the request at the old pod finishes
        drop(release);
        assert_eq!(slow.join().expect("no panic"), "old");
        assert_eq!(cluster.status(0)["revision"], 1);
    });
}

#[test]
fn a_missing_or_empty_set_gives_503_that_is_not_billed_and_a_backup_restores_the_set() {
    // given a set that is missing, and then empty
    let mut cluster = Cluster::start(1, SHOP);
    let assert_unavailable = || {
        let response = until_decided(|| cluster.get(0, "/paid", None));
        assert!(response.status == 503 && response.body.contains("no-endpoints"), "{response:?}");
    };
    let applied = cluster.apply(&SHOP.replace("2m", "3m"));
    assert!(format!("{applied:?}").contains("There is no endpoint set pods"), "{applied:?}");
    assert_unavailable();
    set(&cluster, 0, &[]);
    assert_unavailable();

    // when it gets an endpoint, then the only credit is still there
    let endpoint = format!("{}@eu-1a", pod("a").address);
    ok(&cluster.run(&["endpoint-set", "set", "pods", &endpoint, &endpoint]));
    assert_eq!(until_decided(|| cluster.get(0, "/paid", None)).body, "a");
    assert_eq!(ok(&cluster.run(&["endpoint-set", "list"])), format!("pods\n  {endpoint}"));
    assert!(cluster.admin(0, "/v1/audit").body.contains("eu-1a"));

    // when it is removed after a backup, then a restore brings it back
    ok(&cluster.cluster(0, &["backup", "a.backup"]));
    let removed = cluster.run(&["endpoint-set", "remove", "pods"]);
    assert!(format!("{removed:?}").contains("now respond with 503"), "{removed:?}");
    assert_eq!(cluster.get(0, "/", None).status, 503);
    cluster.kill(0);
    std::fs::remove_dir_all(cluster.folder.path().join("data")).expect("removed");
    ok(&quorumgate(cluster.folder.path(), &["cluster", "restore", "a.backup", "--config", "node-1.yaml"]));
    cluster.start_node(0);
    cluster.wait_until_ready();
    assert_eq!(cluster.get(0, "/", None).body, "a");
}

#[test]
fn writes_are_validated_as_a_whole_and_pages_list_every_set() {
    let cluster = Cluster::start(1, GATEWAY);
    let endpoints =
        |count| Vec::from_iter((1..u16::MAX).take(count).map(|port| SetEndpoint::ready(loopback(port))));

    // when a write has one invalid set, then it is rejected
    for (name, invalid) in [
        ("Pods", json!([])),
        ("pods", json!([{"address": "localhost:80"}])),
        ("pods", json!([{"address": "127.0.0.1:0"}])),
        ("pods", json!([{"address": "127.0.0.1:1", "zone": ""}])),
        ("pods", json!([{"address": "127.0.0.1:1", "ready": false}])),
        ("pods", json!(endpoints(SET_ENDPOINTS_MAX + 1))),
    ] {
        let response = write(&cluster, 0, &json!({"sets": {"good": [], name: invalid}}));
        assert_eq!(response.status, 422, "{response:?}");
    }

    // when many sets are written, then the list has exactly those
    let names = Vec::from_iter((0..1_500).map(|number| format!("set-{number:04}")));
    let sizes = [SET_ENDPOINTS_MAX; 3].into_iter().chain(std::iter::repeat(1));
    for batch in
        WriteEndpointSetsRequest::batches(names.iter().cloned().zip(sizes.map(|size| Some(endpoints(size)))))
    {
        assert_eq!(write(&cluster, 0, &json!(batch)).status, 200);
    }
    let listed = ok(&cluster.run(&["endpoint-set", "list"]));
    assert_eq!(Vec::from_iter(listed.lines().filter(|line| !line.starts_with(' '))), names);
}

#[test]
fn the_overview_of_many_upstreams_is_bounded_and_has_the_unhealthy_one() {
    let idle: Vec<_> = (0..2_500).map(|number| format!("idle-{number}: {{endpoint_set: none}}, ")).collect();
    let cluster =
        Cluster::start(1, &SHOP.replace("upstreams: {", &format!("upstreams: {{{}", idle.concat())));
    set(&cluster, 0, &[SetEndpoint::ready(loopback(support::port()))]);
    assert_eq!(cluster.get(0, "/", None).status, 502);
    let overview = cluster.admin(0, "/v1/overview").json();
    let upstreams = overview["nodes"][0]["upstreams"].as_array().expect("a list");
    assert_eq!(upstreams.len(), 2_000);
    assert_eq!(upstreams[1_999]["endpoints"][0]["state"], "unreachable");
}

#[test]
fn the_fallback_replaces_the_set_while_there_is_no_quorum() {
    let fallback = format!("endpoint_set: pods, quorum_loss_endpoint: \"{}\"", pod("service").address);
    let mut cluster = Cluster::start(3, &SHOP.replace("endpoint_set: pods", &fallback));
    set(&cluster, 0, &[SetEndpoint::ready(pod("pod").address)]);
    let wait_for = |cluster: &Cluster, name: &str| {
        cluster.wait(0, "/livez", name, |_| post(cluster.nodes[0].http, "/") == name);
    };

    (1..3).for_each(|node| cluster.kill(node));
    wait_for(&cluster, "service");

    cluster.start_node(1);
    wait_for(&cluster, "pod");
}
