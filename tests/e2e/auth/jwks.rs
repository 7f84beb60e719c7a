//! JWKS refresh: the cluster fetches an issuer's keys from its provider, follows key rotation, and keeps the
//! keys while the provider is down.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::json;

use crate::support::signer::Signer;
use crate::support::{self, Behavior, Cluster, Response, Upstream, assert_timing, wait_until};

/// An OpenID provider's discovery and JWKS endpoints.
struct Provider {
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    issuer: String,
    /// None: the provider is down.
    keys: Option<Vec<serde_json::Value>>,
    fetched_at: Vec<Instant>,
}

impl Provider {
    fn start() -> Self {
        let state = Arc::<Mutex<State>>::default();
        let shared = state.clone();
        let server = Upstream::scripted(move |_, request| {
            let mut state = shared.lock().expect("no panic");
            let Some(keys) = state.keys.clone() else { return Behavior::Close };
            let body = if request.starts_with("GET /.well-known/openid-configuration ") {
                json!({"issuer": state.issuer, "jwks_uri": format!("{}/keys", state.issuer)})
            } else {
                state.fetched_at.push(Instant::now());
                json!({"keys": keys})
            };
            Behavior::Respond("200 OK", body.to_string())
        });
        state.lock().expect("no panic").issuer = format!("http://{}", server.address);
        Self { state }
    }

    fn issuer(&self) -> String {
        self.state.lock().expect("no panic").issuer.clone()
    }

    fn publish(&self, signers: &[&Signer]) {
        let keys = signers.iter().map(|signer| signer.public_jwk()).collect();
        self.state.lock().expect("no panic").keys = Some(keys);
    }

    fn go_down(&self) {
        self.state.lock().expect("no panic").keys = None;
    }

    fn fetched_at(&self) -> Vec<Instant> {
        self.state.lock().expect("no panic").fetched_at.clone()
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
fn keys_are_fetched_for_an_issuer_that_no_route_uses() {
    // given an issuer that only operators use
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
    let cluster = Cluster::start_with_http(1, &with(""), ", trusted_proxies: [127.0.0.1/32]", "");

    // when a canary replaces them with a secret for half of the clients
    let canary = with(", keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]");
    let canary = canary.replace("@UPSTREAM@", &cluster.upstream.address.to_string());
    std::fs::write(cluster.folder.path().join("tried.yaml"), canary).expect("written");
    support::ok(&cluster.run(&["apply", "tried.yaml", "--canary", "50%"]));

    // then the provider's tokens are still accepted for the other half
    let bearer = format!("Bearer {}", signer.token(&provider.issuer(), "api", json!({})));
    let status = |client| {
        let headers = [("authorization", &*bearer), ("x-forwarded-for", &format!("192.0.2.{client}"))];
        support::request(cluster.nodes[0].http, "GET", "/shop", &headers, "").expect("it runs").status
    };
    assert_eq!((1..=40).map(status).collect::<BTreeSet<_>>(), [200, 401].into());
}

#[test]
fn concurrent_changes_all_succeed_unless_they_expect_a_revision() {
    // given published keys, which each change carries over from the previous revision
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
            let threads: [_; 6] = std::array::from_fn(|index| scope.spawn(move || apply(first + index)));
            threads.map(|thread| thread.join().expect("no panic"))
        });
        statuses.sort_unstable();
        statuses
    };

    // when all nodes apply changes concurrently, then conflicting ones are retried automatically
    assert_eq!(apply_six(10, "/v1/config"), [200; 6]);
    assert_eq!(apply_six(20, "/v1/config?expected=7"), [200, 409, 409, 409, 409, 409]);
}

#[test]
fn published_keys_are_active_on_all_nodes_and_follow_key_rotation() {
    support::retry_on_stall(follow_a_provider);
}

fn follow_a_provider() {
    // given an issuer that is configured only by its URL
    let provider = Provider::start();
    let old = Signer::new("old");
    let new = Signer::new("new");
    let forged = Signer::new("forged");
    provider.publish(&[&old]);
    let main = format!("main: {{issuer: \"{}\", audiences: [api]}}", provider.issuer());
    let mut cluster = Cluster::start(3, &gateway(&main));
    let get = |cluster: &Cluster, node: usize, signer: &Signer| -> Response {
        cluster.decided(node, "/shop", &signer.token(&provider.issuer(), "api", json!({})))
    };
    for node in 0..3 {
        assert_eq!(get(&cluster, node, &old).status, 200);
        assert_eq!(get(&cluster, node, &Signer::new("old")).status, 401, "signed by another key");
    }

    // when the provider publishes a new key at least 10 s after the last refresh, then a follower accepts the
    // first token that is signed with it (A refresh before the configuration was applied fetches nothing, so
    // the fetch of `apply` counts too.)
    let is_throttled =
        || provider.fetched_at().last().is_some_and(|at| at.elapsed() < Duration::from_secs(10));
    wait_until("the JWKS may be refreshed", || !is_throttled());
    provider.publish(&[&old, &new]);
    let follower = (cluster.leader() + 1) % 3;
    let first = get(&cluster, follower, &new);
    assert_timing!(first.status != 401, "the refresh was too late for the first token: {first:?}");
    assert_eq!(first.status, 200);
    (0..3).for_each(|node| assert_eq!(get(&cluster, node, &old).status, 200));

    // when key IDs are forged, then the whole cluster fetches the JWKS at most every 10 s
    let fetches = provider.fetched_at().len();
    wait_until("the JWKS is refreshed twice", || {
        (0..3).for_each(|node| assert_eq!(get(&cluster, node, &forged).status, 401));
        provider.fetched_at().len() >= fetches + 2
    });
    let of_leader = &provider.fetched_at()[1..];
    let gaps: Vec<Duration> = of_leader.windows(2).map(|pair| pair[1] - pair[0]).collect();
    // A new leader fetches at once, and a delayed fetch shortens the next gap.
    assert_timing!(gaps.iter().all(|gap| *gap > Duration::from_secs(9)), "{gaps:?}");

    // when the provider is down, then a node that starts has the keys, and the configuration can be changed
    provider.go_down();
    cluster.kill(0);
    cluster.start_node(0);
    cluster.wait_until_ready();
    assert_eq!(get(&cluster, 0, &new).status, 200);
    support::ok(&cluster.apply(&gateway(&main)));
    assert_eq!(get(&cluster, 1, &new).status, 200);

    // but an issuer whose keys cannot be fetched is rejected
    let other = format!("{main}, other: {{issuer: \"{}/other\", audiences: [api]}}", provider.issuer());
    support::assert_fails(&cluster.apply(&gateway(&other)), "issuers.other: http://");
}
