//! The quota service charges the buckets and accounts of the gateway's routes, and admits no call that it
//! cannot decide. `third_party/quota_service.py` tests it with real proxies.

use std::net::SocketAddr;

use bytes::Bytes;
use serde_json::{Value, json};

use crate::support::{Cluster, OWN_SECRET, Response, loopback, ok, own_secret, port, request, until_decided};

const GATEWAY: &str = "
issuers:
  dev: {issuer: quorumgate-dev, audiences: [quorumgate], \
      keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
quotas:
  hourly: {key: [tenant, client, route], limit: {rate: 1/h, burst: 5}, wait: 10s}
  by-address: {key: [address, {header: x-device}], limit: {rate: 1/h, burst: 1}, wait: 10s}
  credit: {key: tenant, unit: USD, limit: 10, period: never, wait: 10s}
  trial: {key: tenant, limit: 1/h, mode: shadow}
  parallel: {key: tenant, concurrent: 5}
routes:
  - name: orders
    match: {path: /orders, methods: [GET]}
    access: {api_keys: true, issuers: [dev], identity_headers: {x-tenant: tenant}}
    quotas: [hourly]
    respond: {status: 200}
  - {name: open, match: {path: /open}, access: public, quotas: [by-address], respond: {status: 200}}
  - {name: usage, match: {path: /usage}, access: {api_keys: true}, usage: true}
  - {name: closed, match: {path: /closed}, access: public, respond: {status: 403}}
  - {name: slow, match: {path: /slow}, access: {issuers: [dev]}, quotas: [parallel], respond: {status: 200}}
";

const OK: Result<u8, String> = Ok(1);
const OVER_LIMIT: Result<u8, String> = Ok(2);

const PRICING: &str = "
quotas:
  budget: {key: tenant, unit: USD, limit: 1, period: year, overflow: credit, wait: 10s}
  credit: {key: tenant, unit: USD, limit: 2, period: never, wait: 10s}
  calls: {key: tenant, limit: {included: 1, up_to: 3}, period: year, renamed_from: requests, wait: 10s}
  rate: {key: tenant, limit: {rate: 1/h, burst: 2}, wait: 10s}
tenants:
  vip: {limits: {rate: unlimited, calls: {included: 5, up_to: unlimited}}}
";

fn entry(quota: &str, tenant: &str, cost: f64) -> Value {
    json!({"name": quota, "key": {"tenant": tenant}, "cost": cost})
}

struct Service {
    cluster: Cluster,
    address: SocketAddr,
    token: String,
}

impl Service {
    fn start(gateway: &str) -> Self {
        let address = loopback(port());
        let settings = format!(
            "quota_service: {{listen: '{address}', plaintext: true, \
             tokens: [{{env: {OWN_SECRET}}}]}}\n"
        );
        Self { cluster: Cluster::start_with(1, gateway, &settings), address, token: own_secret("node-1") }
    }

    fn check(&self, quotas: Value) -> Response {
        self.post("/v1/check", &[], quotas)
    }

    fn post(&self, path: &str, more: &[(&str, &str)], quotas: Value) -> Response {
        let bearer = format!("Bearer {}", self.token);
        let headers = [("authorization", bearer.as_str()), ("content-type", "application/json")];
        let body = json!({"quotas": quotas}).to_string();
        request(self.address, "POST", path, &[&headers, more].concat(), &body).expect("a response")
    }

    fn wait_for_usage(&self, quota: &str, used: &str) {
        let path = format!("/v1/usage?quota={quota}&tenant=acme");
        self.cluster
            .wait(0, "/livez", &path, |_| self.cluster.admin(0, &path).json()["usage"][0]["used"] == used);
    }

    fn forward_auth(&self, method: &str, uri: &str, more: &[(&str, &str)]) -> Response {
        let described = [
            ("quorumgate-token", self.token.as_str()),
            ("x-forwarded-method", method),
            ("x-forwarded-host", "shop.test"),
            ("x-forwarded-uri", uri),
            ("x-forwarded-for", "198.51.100.1, 192.0.2.7"),
        ];
        request(self.address, "GET", "/v1/forward-auth", &[&described, more].concat(), "")
            .expect("a response")
    }

    /// Calls `ShouldRateLimit` with one descriptor. Returns the `overall_code`, or the gRPC status of an
    /// error.
    fn should_rate_limit(
        &self,
        token: &str,
        entries: &[(&str, &str)],
        hits_addend: u8,
    ) -> Result<u8, String> {
        let field = |tag: u8, bytes: &[u8]| [&[tag << 3 | 2, bytes.len() as u8], bytes].concat();
        let entry = |(key, value): &(&str, &str)| {
            field(1, &[field(1, key.as_bytes()), field(2, value.as_bytes())].concat())
        };
        let message = [
            field(1, b"edge"),
            field(2, &entries.iter().flat_map(entry).collect::<Vec<_>>()),
            vec![3 << 3, hits_addend],
        ]
        .concat();
        self.grpc("envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit", token, message)
    }

    /// Returns the first field of the response, or the gRPC status of an error.
    fn grpc(&self, method: &str, token: &str, message: Vec<u8>) -> Result<u8, String> {
        let call = http::Request::post(format!("http://test/{method}"));
        let call = call.header("quorumgate-token", token).body(()).expect("a request");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        runtime.block_on(async {
            let stream = tokio::net::TcpStream::connect(self.address).await.expect("a connection");
            let (mut client, connection) = h2::client::handshake(stream).await.expect("a handshake");
            tokio::spawn(connection);
            let (response, mut body) = client.send_request(call, false).expect("a stream");
            body.send_data(Bytes::from(vec![0, 0, 0, 0, message.len() as u8]), false).expect("the prefix");
            body.send_data(message.into(), true).expect("the message");
            let mut response = response.await.expect("a response");
            match response.headers().get("grpc-status") {
                Some(status) => Err(status.to_str().expect("a number").to_owned()),
                None => Ok(response.body_mut().data().await.expect("a message").expect("no reset")[6]),
            }
        })
    }
}

fn problem(response: &Response) -> (u16, String) {
    let problem = response.json()["type"].as_str().unwrap_or_default().replace("urn:quorumgate:problem:", "");
    (response.status, problem)
}

#[test]
fn all_entrances_share_the_buckets_of_a_route() {
    let service = Service::start(GATEWAY);
    let secret = ok(&service.cluster.run(&["key", "create", "ci", "--tenant", "acme"]));
    let api_key = [("x-api-key", secret.as_str())];
    let key = json!({"tenant": "acme", "client": "ci", "origin": "api-key", "route": "orders"});
    let descriptor = [
        ("quota", "hourly"),
        ("tenant", "acme"),
        ("client", "ci"),
        ("origin", "api-key"),
        ("route", "orders"),
    ];
    let credit = json!({"name": "credit", "key": {"tenant": "acme"}, "cost": 0.25});
    let both = json!([credit, {"name": "hourly", "key": key}]);

    // when each entrance spends a part of a burst of 5
    assert_eq!(service.should_rate_limit(&service.token, &descriptor, 6), OVER_LIMIT);
    assert_eq!(service.should_rate_limit(&service.token, &descriptor, 2), OK);
    assert_eq!(service.cluster.get(0, "/orders", Some(&secret)).status, 200);
    let approval = service.forward_auth("GET", "/orders?page=2", &api_key);
    assert_eq!((approval.status, approval.header("x-tenant")), (200, Some("acme")));
    assert_eq!(service.check(both.clone()).json()["quotas"][0]["remaining"], json!(9.75));

    // then all of them deny, and a denied call charges none of its quotas
    assert_eq!(service.should_rate_limit(&service.token, &descriptor, 0), OVER_LIMIT);
    assert_eq!(service.cluster.get(0, "/orders", Some(&secret)).status, 429);
    assert_eq!(service.forward_auth("GET", "/orders", &api_key).status, 429);
    let denial = service.check(both);
    assert_eq!(denial.json()["violated-policies"], json!(["hourly"]));
    let explained = ok(&service.cluster.run(&["explain", denial.header("x-request-id").expect("an id")]));
    assert!(
        explained.contains("tenant acme, client ci") && explained.contains("quota hourly"),
        "{explained}"
    );
    assert_eq!(service.check(json!([credit])).json()["quotas"][0]["remaining"], json!(9.5));
    let own_usage = || service.cluster.get(0, "/usage", Some(&secret)).json()["usage"][0]["used"].clone();
    service.cluster.wait(0, "/livez", "billed", |_| own_usage() == "0.5");

    // and a key from the request's address and headers is shared too
    assert_eq!(service.forward_auth("GET", "/open", &[("x-device", "a")]).status, 200);
    let descriptor =
        [("generic_key", "by-address"), ("remote_address", "192.0.2.7"), ("header:X-Device", "a")];
    assert_eq!(service.should_rate_limit(&service.token, &descriptor, 1), OVER_LIMIT);

    // and a shadow quota denies nothing
    let shadow = service.check(json!([{"name": "trial", "key": {"tenant": "acme"}, "cost": 1e9}]));
    assert_eq!(shadow.json()["quotas"], json!([{"name": "trial"}]));
}

#[test]
fn a_call_that_cannot_be_decided_is_an_error() {
    let service = Service::start(GATEWAY);
    let acme = json!({"tenant": "acme"});
    let credit = json!({"name": "credit", "key": acme});
    let hourly = |key: Value, cost: u32| json!([{"name": "hourly", "key": key, "cost": cost}]);
    let client = json!({"tenant": "acme", "client": "ci", "route": "orders", "origin": "issuer:dev"});
    for (quotas, status, expected) in [
        (json!([credit, {"name": "credti", "key": acme}]), 400, "unknown-quota"),
        (json!([{"name": "credit"}]), 400, "invalid-quota-key"),
        (json!([{"name": "credit", "key": {"tenant": ""}}]), 400, "invalid-quota-key"),
        (json!([{"name": "credit", "key": {"tenant": "acme", "route": "a"}}]), 400, "invalid-quota-key"),
        (hourly(json!({"tenant": "acme", "client": "ci", "route": "orders"}), 1), 400, "invalid-quota-key"),
        (json!([]), 400, "invalid-check"),
        (json!([credit, credit]), 400, "invalid-check"),
        (json!([{"name": "credit", "key": acme, "costs": 2}]), 400, "invalid-check"),
        (json!([{"name": "credit", "key": acme, "cost": -1}]), 400, "invalid-check"),
        (hourly(client.clone(), 6), 400, "reservation-too-large"),
        (hourly(client, u32::MAX), 400, "reservation-too-large"),
        (json!([{"name": "parallel", "key": acme}]), 501, "needs-proxying"),
    ] {
        assert_eq!(problem(&service.check(quotas.clone())), (status, expected.to_owned()), "{quotas}");
    }
    assert_eq!(service.check(json!([credit])).json()["quotas"][0]["remaining"], json!(9));

    let descriptor = [("quota", "credit"), ("tenant", "acme")];
    assert_eq!(service.should_rate_limit("wrong", &descriptor, 1), Err("16".into()));
    assert_eq!(service.should_rate_limit(&service.token, &descriptor[..1], 1), Err("3".into()));
    assert_eq!(service.should_rate_limit(&service.token, &descriptor[1..], 1), Err("3".into()));
    for path in ["/v1/check", "/v1/forward-auth", "/v1/ext-authz/open"] {
        let anonymous = request(service.address, "POST", path, &[("content-type", "application/grpc")], "");
        assert_eq!(problem(&anonymous.expect("a response")), (403, "caller-denied".to_owned()), "{path}");
    }

    for (method, uri, more, status) in [
        ("GET", "/orders", ("content-type", "application/grpc"), 401),
        ("HEAD", "/orders", ("accept", "*/*"), 401),
        ("POST", "/orders", ("accept", "*/*"), 405),
        ("GET", "/closed", ("accept", "*/*"), 403),
        ("GET", "/usage", ("accept", "*/*"), 501),
        ("GET", "/slow", ("accept", "*/*"), 501),
        ("GET", "/open#/../orders", ("accept", "*/*"), 400),
        ("GET", "/orders", ("x-forwarded-uri", "/open"), 400),
    ] {
        assert_eq!(service.forward_auth(method, uri, &[more]).status, status, "{method} {uri}");
    }
    let counted =
        r#"quorumgate_requests_answered_total{route="quota-service",class="4xx",refusal="unknown-quota"} 1"#;
    assert!(service.cluster.admin(0, "/metrics").body.contains(counted));
}

#[test]
fn a_configuration_of_quotas_alone_is_enough() {
    let service = Service::start("quotas: {jobs: {key: all, limit: 1, period: never, wait: 10s}}");
    let statuses = [(); 2].map(|()| service.check(json!([{"name": "jobs"}])).status);
    assert_eq!(statuses, [200, 429]);

    let health = |message: &[u8]| service.grpc("grpc.health.v1.Health/Check", "", message.to_vec());
    assert_eq!([health(b""), health(b"\n\x09ratelimit"), health(b"\n\x01x")], [OK, OK, Err("5".into())]);
}

#[test]
fn a_repeated_message_is_charged_and_authenticated_each_time() {
    let service = Service::start("quotas: {jobs: {key: tenant, limit: 2, period: never, wait: 10s}}");
    let call = |token, tenant| service.should_rate_limit(token, &[("quota", "jobs"), ("tenant", tenant)], 1);

    let codes = ["a", "a", "b", "a"].map(|tenant| call(&service.token, tenant));

    assert_eq!(codes, [1, 1, 1, 2].map(Ok));
    assert!(call("wrong", "b").is_err());
}

#[test]
fn a_cost_of_zero_charges_nothing_and_a_report_is_billed_in_full() {
    let service = Service::start(PRICING);
    let check = |quota, cost| service.check(json!([entry(quota, "acme", cost)]));
    let report = |quota, cost| service.post("/v1/report", &[], json!([entry(quota, "acme", cost)]));
    for (quota, limit) in [("rate", 2), ("calls", 3), ("budget", 1)].repeat(4) {
        assert_eq!(check(quota, 0.0).json()["quotas"][0]["remaining"], limit, "{quota}");
    }

    // when the costs fit the budget, then both together, then the credit, and then neither
    assert_eq!(report("budget", 0.1 + 0.2).json()["quotas"][0]["remaining"], 0.7);
    assert_eq!(report("budget", 1.2).status, 200);
    service.wait_for_usage("credit", "0.5");
    assert_eq!(check("budget", 0.25).json()["quotas"][0]["billed_to"], "credit");
    assert_eq!(report("budget", 0.75).json()["quotas"][0]["billed_to"], "credit");
    assert_eq!(check("budget", 0.0).json()["quotas"][0]["remaining"], 0.5);
    assert_eq!(report("budget", 1.0).status, 200);
    service.wait_for_usage("credit", "2.5");
    assert_eq!(check("budget", 0.0).status, 429);
    assert_eq!(report("rate", 3.0).status, 200);
    service.cluster.wait(0, "/livez", "the debt", |_| check("rate", 0.0).status == 429);

    // and a suspension denies checks, but no report
    ok(&service.cluster.run(&["tenant", "suspend", "acme"]));
    assert_eq!(problem(&check("calls", 0.0)), (403, "tenant-suspended".to_owned()));
    let envoy = |entries: &[_]| service.should_rate_limit(&service.token, entries, 1);
    assert_eq!(envoy(&[("quota", "calls"), ("tenant", "acme")]), OVER_LIMIT);
    assert_eq!(envoy(&[("quota", "budget"), ("tenant", "acme"), ("mode", "report"), ("cost", "0.25")]), OK);

    // then each cost is billed once
    service.wait_for_usage("budget", "1.25");
    service.wait_for_usage("credit", "2.5");
}

#[test]
fn each_key_of_a_call_has_the_terms_of_its_own_tenant() {
    let service = Service::start(PRICING);
    let both = json!([entry("rate", "vip", 1e9), entry("rate", "acme", 2.0)]);
    assert_eq!([(); 2].map(|()| service.check(both.clone()).status), [200, 429]);

    for (tenant, expected) in [("acme", json!([3, 1, 1, 0])), ("vip", json!([null, null, 5, 3]))] {
        let soft = service.check(json!([entry("requests", tenant, 2.0)])).json();
        let figures =
            ["limit", "remaining", "included", "included_remaining"].map(|name| &soft["quotas"][0][name]);
        assert_eq!(json!(figures), expected);
    }
}

#[test]
fn a_call_with_an_idempotency_key_is_charged_once() {
    let service = Service::start(PRICING);
    let call = |path, tenant, cost| {
        service.post(path, &[("idempotency-key", "job-1")], json!([entry("credit", tenant, cost)]))
    };

    // given a denial, which does not use up the key
    assert_eq!(call("/v1/check", "acme", 3.0).status, 429);

    for (path, tenant) in [("/v1/check", "acme"), ("/v1/report", "acme"), ("/v1/check", "globex")] {
        let [first, repeat] = [(); 2].map(|()| call(path, tenant, 0.5));
        assert_eq!((first.status, first.header("idempotency-replayed")), (200, None));
        assert_eq!((&repeat.body, repeat.header("idempotency-replayed")), (&first.body, Some("true")));
    }

    assert_eq!(problem(&call("/v1/check", "acme", 0.25)), (422, "idempotency-key-reused".to_owned()));
    assert_eq!(call("/v1/check", "acme", 0.0).json()["quotas"][0]["remaining"], 1);
}

#[test]
fn an_acknowledged_cost_is_billed_once_after_a_crash() {
    let mut service = Service::start(PRICING);
    let key = [("idempotency-key", "job-1")];
    let calls = [
        (
            "/v1/report",
            &key[..],
            json!([entry("budget", "acme", 1.25), entry("rate", "acme", 3.0)]),
            "budget",
            "1",
        ),
        ("/v1/check", &key[..], json!([entry("credit", "acme", 0.5)]), "credit", "0.75"),
        ("/v1/report", &[], json!([entry("calls", "acme", 1.0)]), "calls", "1"),
    ];

    for (path, headers, quotas, quota, used) in calls {
        // A report does not wait for a node that has just started to register with the ledger.
        let first = until_decided(|| service.post(path, headers, quotas.clone()));
        assert_eq!(first.status, 200, "{path}: {}", first.body);
        service.cluster.kill(0);
        service.cluster.start_node(0);
        service.cluster.wait_until_ready();

        if !headers.is_empty() {
            let is_replayed = |_: &Response| service.post(path, headers, quotas.clone()).body == first.body;
            service.cluster.wait(0, "/livez", "the replay", is_replayed);
        }
        service.wait_for_usage(quota, used);
    }
}

#[test]
fn a_repeated_report_is_spent_once_from_a_rate_limit() {
    let service = Service::start("quotas: {rate: {key: tenant, limit: {rate: 1/h, burst: 5}, wait: 10s}}");
    let rate = |cost| json!([entry("rate", "acme", cost)]);

    let responses = [(); 3].map(|()| service.post("/v1/report", &[("idempotency-key", "job-1")], rate(2.0)));

    assert_eq!(responses.map(|it| it.json()["quotas"][0]["remaining"].as_u64()), [Some(3); 3]);
    assert_eq!([3.0, 1.0].map(|cost| service.check(rate(cost)).status), [200, 429]);
}

#[test]
fn the_figures_of_a_credit_carry_its_name() {
    let service = Service::start(PRICING);

    let responses = [0.25, 0.75, 0.5].map(|cost| {
        let quota = &service.check(json!([entry("budget", "acme", cost)])).json()["quotas"][0];
        json!([quota["billed_to"], quota["balance_of"], quota["remaining"]])
    });

    assert_eq!(json!(responses), json!([[null, null, 0.75], [null, "credit", 2], ["credit", "credit", 1.5]]));

    let divided = service.check(json!([entry("budget", "globex", 1.25)])).json();
    let figures = ["billed_to", "balance_of", "remaining"].map(|name| &divided["quotas"][0][name]);
    assert_eq!(json!(figures), json!([null, "credit", 1.75]));
}

#[test]
fn a_cost_reported_to_a_rate_limit_becomes_a_debt() {
    let service = Service::start(PRICING);
    let rate = |cost| json!([entry("rate", "globex", cost)]);
    assert_eq!(service.post("/v1/report", &[], rate(3.0)).status, 200);
    service.cluster.wait(0, "/livez", "the debt", |_| service.check(rate(0.0)).status == 429);
}

#[test]
fn an_imported_rate_limit_file_matches_unchanged_descriptors() {
    let file = importers::SourceFile::parse("edge.yaml", include_str!("../../data/import/ratelimit.yaml"))
        .expect("valid YAML");
    let service = Service::start(&importers::envoy::import(&file, &[]).expect("it converts").text);
    let admitted = |entries: &[(&str, &str)]| {
        let codes =
            (0..6).map(|_| service.should_rate_limit(&service.token, entries, 0).expect("a decision"));
        codes.filter(|code| Ok(*code) == OK).count()
    };
    let users = ["ann", "bob", "", "admin", "banned", "trial", "team-1", "team-2", "bot-1", "bot-2"];
    assert_eq!(users.map(|user| admitted(&[("user", user)])), [2, 2, 2, 6, 0, 6, 3, 3, 4, 0]);
    assert_eq!(admitted(&[("user", "ann"), ("plan", "gold")]), 5);
    assert_eq!(admitted(&[("other", "ann")]), 6);
    assert_eq!(admitted(&[("user", "cat"), ("mode", "report")]), 6);
    assert_eq!(admitted(&[("user", "cat")]), 0);
}

#[test]
fn a_caller_must_be_in_an_allowed_network() {
    for (network, status) in [("127.0.0.1", 200), ("127.0.0.2", 403)] {
        let address = loopback(port());
        let settings = format!("quota_service: {{listen: '{address}', plaintext: true, allow: {network}}}\n");
        let service =
            Service { cluster: Cluster::start_with(1, PRICING, &settings), address, token: String::new() };
        assert_eq!(service.check(json!([entry("rate", "acme", 1.0)])).status, status, "{network}");
    }
}
