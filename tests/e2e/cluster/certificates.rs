//! Cluster certificates and their CA are rotated under load without an election or a failed request. Invalid
//! files are never activated.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use rcgen::{CertificateParams, Issuer, KeyPair};

use crate::support::{self, *};

const DAY: Duration = Duration::from_hours(24);
/// Both ends of a connection verify each other's certificate again within this time.
const REVERIFIED_WITHIN: Duration = Duration::from_secs(40);

fn pki(cluster: &Cluster, folder: &str, file: &str) -> PathBuf {
    cluster.folder.path().join(folder).join(file)
}

fn run_pki(cluster: &Cluster, args: &[&str]) {
    let made = quorumgate(cluster.folder.path(), args);
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
}

/// Where each node's log ends now.
fn marks(cluster: &Cluster) -> Vec<usize> {
    (0..cluster.nodes.len()).map(|node| cluster.log(node).len()).collect()
}

/// Waits until each node has logged all of `expected` since `marks`.
fn wait_for_log(cluster: &Cluster, terms: &[u64], marks: &[usize], expected: impl Fn(usize) -> Vec<String>) {
    for (node, mark) in marks.iter().enumerate() {
        for expected in expected(node) {
            wait_until(&format!("node {node} logs {expected:?}"), || {
                // Another leader uses other lanes.
                cluster.assert_no_election(terms);
                cluster.log(node)[*mark..].contains(&expected)
            });
        }
    }
}

fn reloaded(_: usize) -> Vec<String> {
    vec!["loaded new certificate files".to_owned()]
}

/// The log lines for reconnecting the lanes between the leader and its followers, which always carry traffic.
fn reconnected(cluster: &Cluster, leader: usize) -> impl Fn(usize) -> Vec<String> {
    let names: Vec<String> = cluster.nodes.iter().map(|node| node.name.clone()).collect();
    let line =
        |node: &str, lane: &str| format!("reconnected to peer with new certificates node={node} lane={lane}");
    move |node| {
        if node == leader {
            let followers = names.iter().filter(|name| **name != names[leader]);
            followers.flat_map(|name| ["Raft", "Heartbeat"].map(|lane| line(name, lane))).collect()
        } else {
            ["Heartbeat", "Quota", "Control"].map(|lane| line(&names[leader], lane)).to_vec()
        }
    }
}

/// Waits until the `certificate` component of `/readyz` on `node` is `expected`, and returns it.
fn wait_for_certificate(cluster: &Cluster, node: usize, status: &str, expected: &str) -> String {
    wait_until(&format!("the certificate is {status} with {expected:?}"), || {
        let readyz = cluster.admin(node, "/readyz");
        assert_eq!(readyz.status, 200, "a certificate takes no node out: {}", readyz.body);
        let certificate = readyz.json()["components"]["certificate"].clone();
        let message = certificate.to_string();
        if certificate["status"] == status && message.contains(expected) { Ok(message) } else { Err(message) }
    })
}

fn expires_in(cluster: &Cluster, node: usize) -> Duration {
    let metrics = cluster.admin(node, "/metrics").body;
    let line = metrics.lines().find(|line| line.starts_with("quorumgate_certificate_expires_seconds "));
    let seconds = line.expect("the metric").rsplit(' ').next().expect("a value").parse().expect("seconds");
    Duration::from_secs(seconds)
}

/// Gives the first node a new key, and a certificate from the cluster's CA.
fn install_certificate(cluster: &Cluster, expires: SystemTime) {
    let read = |file: &str| std::fs::read_to_string(pki(cluster, "pki", file)).expect("created");
    let ca_key = KeyPair::from_pem(&read("ca.key")).expect("a key");
    let ca = Issuer::from_ca_cert_pem(&read("ca.pem"), ca_key).expect("a CA");
    let key = KeyPair::generate().expect("a key");
    let mut params = CertificateParams::new(["node-1".to_owned()]).expect("a DNS name");
    params.not_after = expires.into();
    let certificate = params.signed_by(&key, &ca).expect("signed").pem();
    std::fs::write(pki(cluster, "pki", "node-1.key"), key.serialize_pem()).expect("written");
    std::fs::write(pki(cluster, "pki", "node-1.pem"), certificate).expect("written");
}

#[test]
fn a_single_node_restarts_and_serves_with_an_expired_certificate() {
    let mut cluster = Cluster::start(1, GATEWAY);
    assert!(cluster.terminate(0).success());
    install_certificate(&cluster, SystemTime::now() - DAY);

    cluster.start_node(0);

    ok(&cluster.cluster(0, &["join", "--strict"]));
    wait_for_certificate(&cluster, 0, "degraded", "has expired");
    assert_eq!(cluster.decided(0, "/many", &cluster.token("acme", &[])).status, 200);
    ok(&cluster.run(&["key", "create", "later"]));
}

#[test]
fn certificates_and_their_ca_are_replaced_without_a_lost_leader_or_a_failed_request() {
    support::retry_on_stall(|| {
        // given three nodes under light load
        let cluster = Cluster::start_with_stable_leader(3, GATEWAY);
        let token = cluster.token("acme", &[]);
        let before = cluster.terms();
        let leader = cluster.leader();

        // when the certificates and their CA are replaced
        let stop = AtomicBool::new(false);
        let (asked, failed) = std::thread::scope(|scope| {
            let load = scope.spawn(|| cluster.send_load("/many", &token, &stop));
            let rotation =
                std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| rotate(&cluster, leader, &before)));
            stop.store(true, Ordering::SeqCst);
            let ended = load.join().expect("no panic");
            if let Err(panic) = rotation {
                std::panic::resume_unwind(panic);
            }
            ended
        });

        // then no request failed, there was no election, and no connection was closed for its certificate
        println!("{asked} requests, {} failed; terms {before:?} -> {:?}", failed.len(), cluster.terms());
        assert!(asked > failed.len(), "no request was served");
        assert_none_failed(&failed);
        cluster.assert_no_election(&before);
        for node in 0..3 {
            let log = cluster.log(node);
            assert!(!log.contains("is no longer valid"), "node {node}:\n{log}");
            assert_timing!(!log.contains("cannot reconnect to the peer"), "node {node}:\n{log}");
        }
    });
}

fn rotate(cluster: &Cluster, leader: usize, terms: &[u64]) {
    let names = ["node-1", "node-2", "node-3"];

    // when every node's certificate is renewed
    let began = Instant::now();
    let mark = marks(cluster);
    run_pki(cluster, &["pki", "--out", "pki", "--renew", "node-1", "node-2", "node-3"]);
    wait_for_log(cluster, terms, &mark, reloaded);
    wait_for_log(cluster, terms, &mark, reconnected(cluster, leader));
    println!("new certificates: every lane made anew {:?} after the command", began.elapsed());

    // and the CA is replaced: first all nodes trust both
    run_pki(cluster, &["pki", "--out", "pki-2", "node-1", "node-2", "node-3"]);
    let new_ca = std::fs::read(pki(cluster, "pki-2", "ca.pem")).expect("created");
    let both = [std::fs::read(pki(cluster, "pki", "ca.pem")).expect("created"), new_ca.clone()].concat();
    let mark = marks(cluster);
    std::fs::write(pki(cluster, "pki", "ca.pem"), both).expect("written");
    wait_for_log(cluster, terms, &mark, reloaded);
    wait_for_log(cluster, terms, &mark, reconnected(cluster, leader));

    // then each gets a certificate from the new one
    let mark = marks(cluster);
    for name in names {
        for file in [format!("{name}.key"), format!("{name}.pem")] {
            std::fs::copy(pki(cluster, "pki-2", &file), pki(cluster, "pki", &file)).expect("copied");
        }
    }
    wait_for_log(cluster, terms, &mark, reloaded);
    wait_for_log(cluster, terms, &mark, reconnected(cluster, leader));

    // then no node trusts the old one
    let mark = marks(cluster);
    std::fs::write(pki(cluster, "pki", "ca.pem"), new_ca).expect("written");
    wait_for_log(cluster, terms, &mark, reloaded);
    wait_for_log(cluster, terms, &mark, reconnected(cluster, leader));

    // and every connection is verified against it; nothing should happen, so there is no event to wait for
    std::thread::sleep(REVERIFIED_WITHIN);
}

#[test]
fn invalid_files_are_rejected_by_name_and_an_approaching_expiry_is_reported() {
    // given a node that serves, with a certificate for two years
    let cluster = Cluster::start(1, GATEWAY);
    let certificate = pki(&cluster, "pki", "node-1.pem");
    let good = std::fs::read(&certificate).expect("created");
    wait_for_certificate(&cluster, 0, "ready", "");
    assert!(expires_in(&cluster, 0) > DAY * 700);
    let path = certificate.display().to_string();

    // when its file is half written, then the file is named, and the previous one stays active
    std::fs::write(&certificate, &good[..good.len() / 2]).expect("written");
    let message = wait_for_certificate(&cluster, 0, "degraded", &path);
    assert!(message.contains("the previous certificates stay active until this is fixed"), "{message}");
    assert!(expires_in(&cluster, 0) > DAY * 700);
    cluster.wait_for_log(0, "rejected new certificate files");

    // when it does not match its key, then the key is named
    run_pki(&cluster, &["pki", "--out", "other", "node-1"]);
    std::fs::copy(pki(&cluster, "other", "node-1.pem"), &certificate).expect("copied");
    wait_for_certificate(&cluster, 0, "degraded", "node-1.key: ");

    // when both are from an untrusted CA, then that is reported
    std::fs::copy(pki(&cluster, "other", "node-1.key"), pki(&cluster, "pki", "node-1.key")).expect("copied");
    wait_for_certificate(&cluster, 0, "degraded", "not signed by any CA in the CA file");

    // when it is valid but expires in ten days, then it is activated with a warning
    install_certificate(&cluster, SystemTime::now() + DAY * 10);
    wait_for_certificate(&cluster, 0, "degraded", "expires in 9 days 23 h");
    let left = expires_in(&cluster, 0);
    assert!(left > DAY * 9 && left <= DAY * 10, "{left:?}");

    // when it is renewed, then the node is ready
    run_pki(&cluster, &["pki", "--out", "pki", "--renew", "node-1"]);
    wait_for_certificate(&cluster, 0, "ready", "");
    assert!(expires_in(&cluster, 0) > DAY * 700);
}
