//! Which bucket counts a request, and which header values the gateway's decisions read.

use crate::support::{Behavior, Cluster, Response, Upstream, ok, quorumgate, request};

const ISSUERS: &str = "
issuers:
  dev: {issuer: quorumgate-dev, audiences: [quorumgate], \
      keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
  partner: {issuer: partner, audiences: [quorumgate], \
      keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
";

/// A GET to the first node, repeated while its quota is undecided.
fn get(cluster: &Cluster, path: &str, headers: &[(&str, &str)]) -> Response {
    let send = || request(cluster.nodes[0].http, "GET", path, headers, "").expect("a response");
    let mut responses = std::iter::repeat_with(send).take(100);
    responses.find(|response| !response.body.contains("quota-undecided")).expect("a decision")
}

fn bearer(cluster: &Cluster, issuer: &str, client: &str) -> String {
    let args = ["token", "--tenant", "acme", "--issuer", issuer, "--client", client];
    format!("Bearer {}", ok(&quorumgate(cluster.folder.path(), &args)))
}

/// The remaining count of `RateLimit`.
fn remaining(response: &Response) -> u64 {
    let count =
        response.header("ratelimit").and_then(|field| field.split(';').find_map(|it| it.strip_prefix("r=")));
    count.and_then(|count| count.parse().ok()).unwrap_or_else(|| panic!("{response:?}"))
}

/// A forward auth service that takes the user from a cookie.
fn forward_auth() -> Upstream {
    Upstream::scripted(|_, head| {
        let status =
            if head.contains("user=ann") { "200 OK\r\nx-user: ann" } else { "200 OK\r\nx-user: bob" };
        Behavior::Respond(status, String::new())
    })
}

/// An upstream that responds with its name and the request's head.
fn named(name: &'static str) -> Upstream {
    Upstream::scripted(move |_, head| Behavior::Respond("200 OK", format!("{name}\n{head}")))
}

#[test]
fn a_quota_by_a_header_that_the_gateway_sets_counts_the_gateways_value() {
    // given quotas of one request, by headers from each of the gateway's sources
    let auth = forward_auth();
    let gateway = format!(
        "{ISSUERS}
upstreams:
  echo: {{endpoints: [\"http://@UPSTREAM@\"]}}
  auth: {{endpoints: [\"http://{}\"]}}
quotas:
  user: {{key: {{header: x-user}}, limit: 1/1d}}
  app: {{key: {{header: x-app}}, limit: 1/1d}}
  group: {{key: {{header: x-group}}, limit: 1/1d}}
  source: {{key: {{header: x-forwarded-for}}, limit: 1/1d}}
  device: {{key: {{header: x-device}}, limit: 1/1d}}
routes:
  - {{name: user, match: {{path: /user}}, upstream: echo, access: public, quotas: [user], \
     forward_auth: {{upstream: auth, path: /verify, copy_headers: [x-user]}}}}
  - {{name: app, match: {{path: /app}}, upstream: echo, \
     access: {{issuers: [dev], identity_headers: {{x-app: client}}}}, quotas: [app]}}
  - {{name: stripped, match: {{path: /stripped}}, upstream: echo, access: public, quotas: [app]}}
  - {{name: group, match: {{path: /group}}, upstream: echo, access: public, quotas: [group], \
     headers: {{request: {{set: {{x-group: a}}}}}}}}
  - {{name: source, match: {{path: /source}}, upstream: echo, access: public, quotas: [source]}}
  - {{name: device, match: {{path: /device}}, upstream: echo, access: public, quotas: [device], \
     headers: {{request: {{remove: [x-device]}}}}}}
",
        auth.address
    );
    let cluster = Cluster::start(1, &gateway);

    // when a client sends two requests with different values of its own
    let twice = |path: &str, header: &str, credential: (&str, &str)| {
        ["ann", "bob"].map(|claimed| get(&cluster, path, &[credential, (header, claimed)]).status)
    };
    let anonymous = ("accept", "*/*");

    // then both are counted in one bucket, and other users have their own
    assert_eq!(twice("/stripped", "x-app", anonymous), [200, 429]);
    for user in ["ann", "bob"] {
        assert_eq!(twice("/user", "x-user", ("cookie", &format!("user={user}"))), [200, 429], "{user}");
        let token = bearer(&cluster, "quorumgate-dev", user);
        assert_eq!(twice("/app", "x-app", ("authorization", &token)), [200, 429], "{user}");
    }
    assert_eq!(twice("/group", "x-group", anonymous), [200, 429]);
    assert_eq!(twice("/source", "x-forwarded-for", anonymous), [200, 429]);

    // and a header that the route only removes is still the client's
    assert_eq!(twice("/device", "x-device", anonymous), [200, 200]);
}

#[test]
fn routing_decisions_do_not_read_a_clients_value_of_a_header_that_the_gateway_sets() {
    // given routes that decide by headers that the gateway sets
    let auth = forward_auth();
    let [ann, bob] = ["ann", "bob"].map(named);
    let common = "access: public, forward_auth: {upstream: auth, path: /verify, copy_headers: [x-user]}";
    let gateway = format!(
        "
upstreams:
  auth: {{endpoints: [\"http://{}\"]}}
  ann: {{endpoints: [\"http://{ann}\"]}}
  bob: {{endpoints: [\"http://{bob}\"]}}
  both: {{endpoints: [\"http://{ann}\", \"http://{bob}\"], balance: {{hash: {{header: x-user}}}}}}
flags: {{ann: {{header: x-user}}, bob: {{header: x-user}}}}
routes:
  - {{name: partition, match: {{path: /partition}}, partition: {{by: {{header: x-user}}, \
     upstreams: {{ann: ann, bob: bob}}}}, {common}}}
  - {{name: split, match: {{path: /split}}, {common},
     split: {{by: request, override: {{header: x-user}}, branches: [{{upstream: ann, weight: 0}}, \
         {{upstream: bob, weight: 1}}]}}}}
  - {{name: flags, match: {{path: /flags}}, upstream: ann, flags: [ann, bob], {common}}}
  - {{name: hash, match: {{path: /hash}}, upstream: both, {common}}}
  - {{name: proxied, match: {{path: /internal, headers: {{x-forwarded-for: 10.0.0.1}}}}, upstream: ann, \
     access: public}}
  - {{name: mtls, match: {{path: /mtls, headers: {{quorumgate-client-certificate: {{present: true}}}}}}, \
     upstream: ann, access: public}}
",
        auth.address,
        ann = ann.address,
        bob = bob.address,
    );
    let cluster = Cluster::start(1, &gateway);

    // when Ann claims to be another user, then she is still routed as Ann
    let as_ann =
        |path: &str, claimed: &str| get(&cluster, path, &[("cookie", "user=ann"), ("x-user", claimed)]).body;
    let upstream = |body: String| body.lines().next().unwrap_or_default().to_owned();
    assert_eq!(upstream(as_ann("/partition", "bob")), "ann");
    assert_eq!(upstream(as_ann("/split", "bob")), "ann");
    let flagged = as_ann("/flags", "bob");
    assert!(flagged.contains("quorumgate-flags: ann\r\n"), "{flagged}");
    let endpoints: Vec<String> = (0..20).map(|n| upstream(as_ann("/hash", &format!("user-{n}")))).collect();
    assert!(endpoints.iter().all(|endpoint| *endpoint == endpoints[0]), "{endpoints:?}");

    // and forged headers of the gateway match no route
    assert_eq!(get(&cluster, "/internal", &[("x-forwarded-for", "10.0.0.1")]).status, 404);
    assert_eq!(get(&cluster, "/mtls", &[("quorumgate-client-certificate", "sha256=00")]).status, 404);
}

#[test]
fn equal_client_names_of_different_origins_share_no_bucket() {
    // given clients named `ci` at two issuers and with an API key
    let gateway = format!(
        "{ISSUERS}
upstreams: {{echo: {{endpoints: [\"http://@UPSTREAM@\"]}}}}
quotas: {{apps: {{key: client, limit: 5/1d}}}}
routes: [{{name: api, match: {{path: /}}, upstream: echo, access: {{issuers: [dev, partner], \
    api_keys: true}}, quotas: [apps]}}]
"
    );
    let cluster = Cluster::start(1, &gateway);
    let credentials = [
        ("authorization", bearer(&cluster, "quorumgate-dev", "ci")),
        ("authorization", bearer(&cluster, "partner", "ci")),
        ("x-api-key", ok(&cluster.run(&["key", "create", "ci"]))),
    ];

    // when each sends a request
    let left = credentials.each_ref().map(|(name, value)| remaining(&get(&cluster, "/", &[(name, value)])));

    // then each has its own bucket
    assert_eq!(left, [4, 4, 4]);
}

#[test]
fn deleting_a_key_warns_of_its_unspent_credit_which_a_key_of_the_same_name_gets() {
    let gateway = "
quotas:
  credit: {key: [tenant, client], limit: 0, period: never, wait: 10s}
  calls: {key: client, limit: 100, period: never, wait: 10s}
routes:
  - {name: paid, match: {path: /paid}, access: {api_keys: true}, quotas: [credit, calls], \
     respond: {status: 200}}
";
    let cluster = Cluster::start(1, gateway);
    let run = |command: &str| cluster.run(&command.split(' ').collect::<Vec<_>>());
    let delete = |name| String::from_utf8(run(&format!("key delete {name}")).stderr).expect("UTF-8");
    let key = ok(&run("key create ci --tenant acme"));
    ok(&run("key create other --tenant acme"));
    ok(&run("quota grant credit --tenant acme --client ci 50 --id a"));
    ok(&run("quota grant calls --client ci 7 --id b"));
    cluster.spend(2, "/paid", &key);
    cluster.wait(0, "/v1/usage?quota=credit", "the usage", |it| {
        it.body.replace(' ', "").contains(r#""used":"2""#)
    });

    assert_eq!(delete("other"), "");
    let warnings = delete("ci");

    assert!(warnings.contains("48 requests of unspent credit in quota credit"), "{warnings}");
    assert!(warnings.contains("7 requests of unspent credit in quota calls"), "{warnings}");
    assert!(!run("key create ci --tenant globex").status.success());
    cluster.spend(1, "/paid", &ok(&run("key create ci --tenant acme")));
}

const BY_CUSTOMER: &str = "
upstreams: {}
quotas: {customer: {key: {header: x-customer}, limit: 1/1d}}
routes: [{name: all, match: {path: /}, respond: {status: 200}, access: public, quotas: [customer]}]
";

#[test]
fn no_two_header_values_share_a_bucket() {
    // Among 2^20 slots, 4,000 values would have about 8 collisions.
    let cluster = Cluster::start(1, BY_CUSTOMER);
    let status = |customer: usize| get(&cluster, "/", &[("x-customer", &customer.to_string())]).status;

    std::thread::scope(|scope| {
        for first in 0..40 {
            scope.spawn(move || (first..4000).step_by(40).for_each(|it| assert_eq!(status(it), 200, "{it}")));
        }
    });

    assert_eq!(status(0), 429);
}
