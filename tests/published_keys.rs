//! An issuer without keys in the configuration: the cluster has those that its provider publishes, also when these change, and
//! when the provider is gone.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::json;

use crate::support::signer::Signer;
use crate::support::{self, Answer, Cluster, PATIENCE};

/// An OpenID provider as far as a gateway sees it.
struct Provider {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// None: the provider is down.
    keys: Option<Vec<serde_json::Value>>,
    asked_at: Vec<Instant>,
}

impl Provider {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = listener.local_addr().expect("an address");
        let state = Arc::<Mutex<State>>::default();
        let (answering, issuer) = (state.clone(), format!("http://{address}"));
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let mut head = Vec::new();
                let mut byte = [0];
                while !head.ends_with(b"\r\n\r\n") && stream.read(&mut byte).is_ok_and(|read| read == 1) {
                    head.push(byte[0]);
                }
                let mut state = answering.lock().expect("no panic");
                let Some(keys) = state.keys.clone() else { continue };
                let body = if head.starts_with(b"GET /.well-known/openid-configuration ") {
                    json!({"issuer": issuer, "jwks_uri": format!("{issuer}/keys")}).to_string()
                } else {
                    state.asked_at.push(Instant::now());
                    json!({"keys": keys}).to_string()
                };
                let answer = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len());
                // A gateway that is gone wants no answer.
                let _ = stream.write_all(answer.as_bytes());
            }
        });
        Self { address, state }
    }

    fn issuer(&self) -> String {
        format!("http://{}", self.address)
    }

    fn publish(&self, signers: &[&Signer]) {
        let keys = signers.iter().map(|signer| signer.published()).collect();
        self.state.lock().expect("no panic").keys = Some(keys);
    }

    fn go_down(&self) {
        self.state.lock().expect("no panic").keys = None;
    }

    fn asked_at(&self) -> Vec<Instant> {
        self.state.lock().expect("no panic").asked_at.clone()
    }
}

fn gateway(issuers: &str) -> String {
    format!(
        "
upstreams: {{echo: {{endpoints: [\"http://@UPSTREAM@\"]}}}}
issuers: {{{issuers}}}
routes: [{{name: shop, match: {{path: /shop}}, upstream: echo, access: {{issuers: [main]}}}}]
"
    )
}

#[test]
fn keys_are_fetched_of_an_issuer_that_no_route_accepts() {
    // given an issuer for operators alone
    let provider = Provider::start();
    let signer = Signer::new("first");
    provider.publish(&[&signer]);
    let main = format!("main: {{issuer: \"{}\", audiences: [api]}}", provider.issuer());
    let with_a_route = gateway(&main);
    let cluster = Cluster::start(1, &with_a_route.replace("access: {issuers: [main]}", "access: public"));
    // when its provider is down
    provider.go_down();
    // then the cluster has its keys
    assert!(cluster.apply(&with_a_route).status.success());
    assert_eq!(
        cluster.get(0, "/shop", Some(&signer.token(&provider.issuer(), "api", json!({})))).status,
        200
    );
}

#[test]
fn a_canary_with_other_keys_leaves_the_published_ones_to_all_other_clients() {
    // given an issuer with published keys
    let provider = Provider::start();
    let signer = Signer::new("first");
    provider.publish(&[&signer]);
    let with =
        |keys| gateway(&format!("main: {{issuer: \"{}\", audiences: [api]{keys}}}", provider.issuer()));
    let cluster = Cluster::start_behind(1, &with(""), ", trusted_proxies: [127.0.0.1/32]", "");
    // when half of all clients try a secret in their place
    let tried = with(", keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]");
    let tried = tried.replace("@UPSTREAM@", &cluster.upstream.address.to_string());
    std::fs::write(cluster.folder.path().join("tried.yaml"), tried).expect("written");
    support::ok(&cluster.run(&["apply", "tried.yaml", "--canary", "50%"]));
    // then the provider's tokens are still good for the other half
    let bearer = format!("Bearer {}", signer.token(&provider.issuer(), "api", json!({})));
    let status = |client| {
        let headers = [("authorization", &*bearer), ("x-forwarded-for", &format!("192.0.2.{client}"))];
        support::request(cluster.nodes[0].http, "GET", "/shop", &headers, "").expect("it runs").status
    };
    assert_eq!((1..=40).map(status).collect::<BTreeSet<_>>(), [200, 401].into());
}

#[test]
fn changes_at_the_same_time_are_all_made_unless_they_expect_a_revision() {
    // given published keys, which each change takes over from the revision before it
    let provider = Provider::start();
    provider.publish(&[&Signer::new("first")]);
    let with =
        |audience| gateway(&format!("main: {{issuer: \"{}\", audiences: [a{audience}]}}", provider.issuer()));
    let cluster = Cluster::start(3, &with(0));
    let apply_six = |first: usize, path: &str| {
        let apply = |number: usize| {
            let text = with(number).replace("@UPSTREAM@", "127.0.0.1:1");
            support::request(cluster.nodes[number % 3].admin, "POST", path, &[], &text)
                .expect("it runs")
                .status
        };
        let mut statuses = std::thread::scope(|scope| {
            let threads: [_; 6] = std::array::from_fn(|place| scope.spawn(move || apply(first + place)));
            threads.map(|thread| thread.join().expect("no panic"))
        });
        statuses.sort_unstable();
        statuses
    };
    // when all nodes are asked at once, then those that were overtaken try again by themselves
    assert_eq!(apply_six(10, "/v1/document"), [200; 6]);
    assert_eq!(apply_six(20, "/v1/document?expected=7"), [200, 409, 409, 409, 409, 409]);
}

#[test]
fn published_keys_are_in_force_on_all_nodes_and_follow_their_provider() {
    support::in_calm(follow_a_provider);
}

fn follow_a_provider() {
    // given an issuer of which the configuration says only where it is
    let provider = Provider::start();
    let (old, new, invented) = (Signer::new("old"), Signer::new("new"), Signer::new("invented"));
    provider.publish(&[&old]);
    let main = format!("main: {{issuer: \"{}\", audiences: [api]}}", provider.issuer());
    let mut cluster = Cluster::start(3, &gateway(&main));
    let ask = |cluster: &Cluster, node: usize, signer: &Signer| -> Answer {
        cluster.get(node, "/shop", Some(&signer.token(&provider.issuer(), "api", json!({}))))
    };
    for node in 0..3 {
        assert_eq!(ask(&cluster, node, &old).status, 200);
        assert_eq!(ask(&cluster, node, &Signer::new("old")).status, 401, "signed by somebody else");
    }

    // when the provider, which was not asked for 10 s, signs with another key, and publishes it at the same moment, then the first such
    // token is good already, on a node that does not lead
    let is_resting =
        || provider.asked_at()[1..].last().is_some_and(|at| at.elapsed() < Duration::from_secs(10));
    while is_resting() {
        std::thread::sleep(Duration::from_millis(50));
    }
    provider.publish(&[&old, &new]);
    let follower = (cluster.leader() + 1) % 3;
    assert_eq!(ask(&cluster, follower, &new).status, 200);
    (0..3).for_each(|node| assert_eq!(ask(&cluster, node, &old).status, 200));

    // when keys are invented, then the provider is asked at most every 10 s, by all nodes together
    let asked = provider.asked_at().len();
    let begun = Instant::now();
    while provider.asked_at().len() < asked + 2 {
        assert!(begun.elapsed() < PATIENCE, "the provider is asked no more");
        (0..3).for_each(|node| assert_eq!(ask(&cluster, node, &invented).status, 401));
    }
    let of_leader = &provider.asked_at()[1..];
    let gaps: Vec<Duration> = of_leader.windows(2).map(|pair| pair[1] - pair[0]).collect();
    assert!(gaps.iter().all(|gap| *gap > Duration::from_secs(9)), "{gaps:?}");

    // when the provider is down, then a node that starts has the keys, and the configuration can be changed
    provider.go_down();
    cluster.kill(0);
    cluster.start_node(0);
    cluster.wait_until_ready();
    assert_eq!(ask(&cluster, 0, &new).status, 200);
    assert!(cluster.apply(&gateway(&main)).status.success());
    assert_eq!(ask(&cluster, 1, &new).status, 200);

    // but not by an issuer whose keys nobody knows
    let other = format!("{main}, other: {{issuer: \"{}/other\", audiences: [api]}}", provider.issuer());
    let refused = cluster.apply(&gateway(&other));
    let said = String::from_utf8_lossy(&refused.stderr);
    assert!(!refused.status.success() && said.contains("issuers.other: http://"), "{said}");
}
