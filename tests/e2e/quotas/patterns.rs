//! The examples of docs/guides/patterns.md on three real nodes. Those that need another program are in
//! tests/third_party/patterns.py.

use std::cell::Cell;

use super::calendar_quotas::zone_at_noon;
use crate::support::{Cluster, Response, ok, quorumgate, request, until_decided, wait_until};

const PAGE: &str = include_str!("../../../docs/guides/patterns.md");
const USAGE: &str = "routes: [{name: usage, match: {path: /usage}, usage: true, access: {issuers: [main]}}]";

/// All examples as one configuration, in which no bucket refills and no period ends during the test.
fn configuration() -> String {
    let blocks = PAGE.split("```yaml\n").skip(1).filter_map(|rest| rest.split("```").next());
    Vec::from_iter(blocks.chain([USAGE]))
        .join("---\n")
        .replace("127.0.0.1:9000", "@UPSTREAM@")
        .replace("/min", "/h")
        .replace("period: month", &format!("period: month, time_zone: {}", zone_at_noon()))
}

/// Sends each request to the next node.
struct Client {
    cluster: Cluster,
    sent: Cell<usize>,
}

impl Client {
    fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Response {
        let node = &self.cluster.nodes[self.sent.replace(self.sent.get() + 1) % self.cluster.nodes.len()];
        until_decided(|| request(node.http, method, path, headers, body).expect("a response"))
    }

    fn get(&self, path: &str, bearer: &str) -> Response {
        self.send("GET", path, &[("authorization", bearer)], "")
    }

    /// An `Authorization` header for the tenant `acme`.
    fn bearer(&self, options: &str) -> String {
        let args =
            Vec::from_iter(["token", "--tenant", "acme"].into_iter().chain(options.split_whitespace()));
        format!("Bearer {}", ok(&quorumgate(self.cluster.folder.path(), &args)))
    }
}

/// How many of 12 requests are admitted. The others must get 429.
fn admitted(send: impl Fn(usize) -> Response) -> usize {
    let responses = Vec::from_iter((0..12).map(send));
    assert!(responses.iter().all(|it| matches!(it.status, 200 | 429)), "{responses:?}");
    responses.iter().filter(|response| response.status == 200).count()
}

#[test]
fn every_pattern_does_what_its_page_says() {
    let client =
        Client { cluster: Cluster::start_with_stable_leader(3, &configuration()), sent: Cell::new(0) };
    let terms = client.cluster.terms();

    rules_compare_the_request_with_the_caller(&client);
    an_mcp_tool_is_for_admins_only(&client);
    values_reach_the_upstream(&client);
    a_route_follows_the_tenants_plan(&client);
    computed_costs_add_up_to_the_bill(&client);

    // The last body is evaluated off the worker.
    let padded = format!(r#"{{"pad": "{}", "email": "ann@example.com"}}"#, "x".repeat(20_000));
    let spellings = [r#"{"email": "ann@example.com"}"#, r#"{"email": " \u0041nn@Example.com"}"#, &padded];
    let log_in = |body: &str| client.send("POST", "/login", &[], body);
    let bearer = client.bearer("");
    let bot = client.bearer("--claim class=bot");
    let counts = [
        admitted(|number| log_in(spellings[number % 3])),
        admitted(|_| log_in(r#"{"email": "bob@example.com"}"#)),
        admitted(|_| client.send("GET", "/search", &[], "")),
        admitted(|_| client.get("/search", &bearer)),
        admitted(|_| client.send("GET", "/status", &[], "")),
        admitted(|_| client.get("/articles", &bot)),
        admitted(|_| client.get("/articles", &bearer)),
    ];
    client.cluster.assert_no_election(&terms);
    assert_eq!(counts, [5, 5, 10, 12, 12, 10, 12]);

    for body in ["", "email=a", r#"{"email": "a", "Email": "b"}"#, r#"{"email": ["a"]}"#] {
        assert_eq!(log_in(body).status, 400, "{body}");
    }
    assert_eq!(client.send("POST", "/login", &[("content-length", "1048577")], "").status, 413);
}

fn rules_compare_the_request_with_the_caller(client: &Client) {
    for (path, options, status) in [
        ("/orgs/acme/orders", "--claim org=acme", 200),
        ("/orgs/globex/orders", "--claim org=acme", 403),
        ("/orgs/globex/orders", "--claim roles=clerk --claim roles=admin", 200),
        ("/orgs/acme/orders", "", 403),
        ("/wiki", "--claim email=a@example.com --claim email_verified=true", 200),
        ("/wiki", "--claim email=a@example.com --claim email_verified=false", 403),
        ("/wiki", "--claim email=a@not-example.com --claim email_verified=true", 403),
    ] {
        assert_eq!(client.get(path, &client.bearer(options)).status, status, "{path} {options}");
    }

    let post = |headers: &[(&str, &str)]| client.send("POST", "/account", headers, "");
    assert_eq!(post(&[("cookie", "csrf=a"), ("x-csrf-token", "a")]).status, 200);
    assert_eq!(post(&[("cookie", "csrf=a"), ("x-csrf-token", "b")]).status, 403);
    assert_eq!(post(&[("cookie", "csrf="), ("x-csrf-token", "")]).status, 403);
    assert_eq!(post(&[]).json()["detail"], "the request does not meet the rule \"csrf\"");
}

fn an_mcp_tool_is_for_admins_only(client: &Client) {
    let call = |tool: &str| format!(r#"{{"method": "tools/call", "params": {{"name": "{tool}"}}}}"#);
    let user = client.bearer("");
    let admin = client.bearer("--scope admin");
    for (bearer, body, status) in [
        (&user, call("search"), 200),
        (&user, r#"{"id": 1, "result": {}}"#.to_owned(), 200),
        (&user, String::new(), 200),
        (&user, call("delete_project"), 403),
        (&user, format!("[{}]", call("delete_project")), 403),
        (&admin, call("delete_project"), 200),
    ] {
        let response = client.send("POST", "/mcp", &[("authorization", bearer.as_str())], &body);
        assert_eq!(response.status, status, "{body}");
    }
    assert_eq!(client.cluster.upstream.count("delete_project"), 1);
}

fn values_reach_the_upstream(client: &Client) {
    for (header, expected) in
        [(("cookie", "locale=fr"), "x-locale: fr"), (("x-locale", "xx"), "x-locale: en")]
    {
        let response = client.send("GET", "/pages", &[header], "");
        assert!(response.body.contains(expected), "{response:?}");
    }

    for (path, cookies, expected) in [
        ("/pages", "locale=fr; locale=de", "x-locale: fr"),
        ("/app", "access_token=a; access_token=b", "authorization: Bearer a"),
        ("/blog", "tracking=1; a=1; tracking=2; b=2", "cookie: a=1; b=2"),
    ] {
        let received = client.send("GET", path, &[("cookie", cookies)], "").json();
        let head = received["head"].as_str().expect("the upstream returns the request's head");
        assert!(head.lines().any(|line| line == expected), "{head}");
    }
    assert_eq!(client.send("GET", "/uploads", &[], "").header("cache-control"), Some("max-age=60"));

    let response = client.get("/me/orders", &client.bearer("--client auth0|7"));
    assert!(response.body.contains("GET /users/auth0%7C7/orders "), "{response:?}");
    assert_eq!(client.get("/me/orders", &client.bearer("--client ../admin")).status, 400);
}

fn a_route_follows_the_tenants_plan(client: &Client) {
    let bearer = client.bearer("");
    assert_eq!(client.get("/reports", &bearer).status, 403);

    ok(&client.cluster.run(&["tenant", "set", "acme", "--plan", "pro"]));
    for _ in &client.cluster.nodes {
        let response = client.get("/reports", &bearer);
        assert!(response.body.contains("x-plan: pro"), "{response:?}");
    }
}

fn computed_costs_add_up_to_the_bill(client: &Client) {
    let bearer = client.bearer("");
    // These cost 1, 1, 3, 10 and 100, and the others nothing.
    for query in ["", "?limit=100", "?limit=250", "?limit=1000", "?limit=10000"] {
        assert_eq!(client.get(&format!("/export{query}"), &bearer).status, 200, "{query}");
    }
    for query in ["?limit=10001", "?limit=0", "?limit=-1", "?limit=x", "?limit=1&limit=9999"] {
        assert_eq!(client.get(&format!("/export{query}"), &bearer).status, 400, "{query}");
    }

    wait_until("the bill is the sum of the costs", || {
        let usage = client.get("/usage", &bearer).json();
        if usage["usage"][0]["used"] == "115" { Ok(()) } else { Err(usage) }
    });
}
