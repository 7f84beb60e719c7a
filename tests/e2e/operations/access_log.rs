//! The access log has one line per request, redacts credentials, and survives rotation.

use serde_json::{Value, json};

use crate::support::{self, Cluster, GATEWAY, quorumgate, until_decided};

#[test]
fn every_request_is_logged_across_a_rotation() {
    // given a node with an access log
    let settings = "access_log: {file: access.log, query: true}\n";
    let mut cluster = Cluster::start_with(1, GATEWAY, settings);
    let token = cluster.token("acme", &["orders:read"]);
    let path = cluster.folder.path().join("access.log");
    let folder = cluster.folder.path().to_owned();
    let lines = |name: &str| -> Vec<Value> {
        let text = std::fs::read_to_string(folder.join(name)).unwrap_or_default();
        // The node may be writing the last line, and undecided requests are repeated.
        let complete = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        let parsed = complete.map(|line| serde_json::from_str::<Value>(line).expect("a line is JSON"));
        parsed.filter(|line| line["status"] != 503).collect()
    };

    // when one request has a secret in its query, and another has no token
    cluster.decided(0, "/orders/1?page=2&api_key=abc", &token);
    until_decided(|| cluster.get(0, "/orders/1", None));
    cluster.wait(0, "/livez", "written down", |_| lines("access.log").len() == 2);

    // then each line has the caller, the request and the outcome
    let all = lines("access.log");
    let good = &all[0];
    assert_eq!(
        (&good["tenant"], &good["status"], &good["reason"]),
        (&"acme".into(), &200.into(), &Value::Null),
        "{good}"
    );
    assert_eq!(
        (&good["path"], &good["attempts"]),
        (&"/orders/1?page=2&api_key=...".into(), &1.into()),
        "{good}"
    );
    assert_eq!(good["endpoint"], cluster.upstream.address.to_string());
    assert_eq!((&all[1]["status"], &all[1]["tenant"]), (&401.into(), &Value::Null), "{}", all[1]);
    assert!(all[1]["reason"].is_string(), "{}", all[1]);

    // when the file is moved, then it is recreated and no line is lost
    std::fs::rename(&path, cluster.folder.path().join("access.log.1")).expect("it is there");
    cluster.wait(0, "/livez", "written anew", |_| {
        cluster.get(0, "/orders/2", None);
        !lines("access.log").is_empty()
    });
    until_decided(|| cluster.get(0, "/orders/3", None));
    cluster.terminate(0);
    assert_eq!(lines("access.log").last().map(|line| line["path"].clone()), Some("/orders/3".into()));

    // and an unusable path is reported at startup
    cluster.edit_file(0, |text| text.replace("file: access.log", "file: nowhere/access.log"));
    let refused = quorumgate(cluster.folder.path(), &["run", "--config", "node-1.yaml"]);
    let message = String::from_utf8_lossy(&refused.stderr);
    assert!(refused.status.code() == Some(2) && message.contains("access_log.file: "), "{refused:?}");
}

#[test]
fn a_credential_in_a_query_reaches_neither_the_log_nor_explain() {
    // given a route that reads an imported API key from a parameter with an inconspicuous name
    let gateway = "upstreams: {echo: {endpoints: [\"http://@UPSTREAM@\"]}}\n\
                   routes: [{name: a, match: {path: /a}, upstream: echo, \
                   access: {api_keys: true, credential_from: [{query: app}]}}]";
    let settings = "access_log: {file: access.log, query: true, format: combined}\nlog: {filter: debug}\n";
    let cluster = Cluster::start_with(1, gateway, settings);
    let key = "imported-from-another-gateway";
    let body = serde_json::json!({"name": "ci", "key": key}).to_string();
    let created = support::request(cluster.nodes[0].admin, "POST", "/v1/keys", &[], &body);
    assert_eq!(created.expect("the node runs").status, 200);

    // when it is sent to that route, to no route, and in a malformed request, each time in the Referer too
    let referer = format!("http://shop.test/?app={key}");
    let mut output = String::new();
    for (path, status) in [("/a", 200), ("/none", 404), ("/a/../b", 400)] {
        let target = format!("{path}?app={key}&page=2");
        let response = support::request(cluster.nodes[0].http, "GET", &target, &[("referer", &referer)], "");
        let response = response.expect("the node runs");
        assert_eq!(response.status, status);
        let id = response.header("x-request-id").expect("a request id");
        output += &cluster.admin(0, &format!("/v1/requests/{id}")).body;
    }

    // then only its value is missing
    let log = || std::fs::read_to_string(cluster.folder.path().join("access.log")).unwrap_or_default();
    cluster.wait(0, "/livez", "logged", |_| log().lines().count() == 3);
    assert_eq!(log().matches("?app=...&page=2").count(), 3, "{}", log());
    assert!(![log(), output, cluster.log(0)].concat().contains(key));
}

#[test]
fn the_debug_log_shows_no_content_of_log_entries() {
    // given a configuration with a secret in a header
    let gateway = "upstreams: {echo: {endpoints: [\"http://@UPSTREAM@\"]}}\n\
                   routes: [{name: a, match: {path: /}, upstream: echo, access: public, \
                   headers: {request: {set: {x-token: for-the-upstream-only}}}}]";
    let cluster = Cluster::start_with(2, gateway, "log: {filter: debug}\n");

    // then neither it nor a key is logged: `Debug` would print a key as a list of 16 numbers
    for node in 0..2 {
        let log = cluster.log(node);
        assert!(log.contains("openraft") && !log.contains("for-the-upstream-only"));
        let mut lists = log.split('[').filter_map(|rest| Some(rest.split_once(']')?.0));
        let is_key =
            |list: &&str| list.split(", ").filter(|number| number.parse::<u8>().is_ok()).count() >= 16;
        assert_eq!(lists.find(is_key), None);
    }
}

#[test]
fn the_log_and_explain_name_the_usage_row_of_each_cost() {
    let gateway = "
issuers:
  dev: {issuer: quorumgate-dev, audiences: [quorumgate], \
      keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
quotas: {credit: {key: tenant, unit: USD, limit: 100, period: never}}
upstreams: {echo: {endpoints: 'http://@UPSTREAM@'}}
routes:
  - {name: fixed, match: {path: /fixed}, upstream: echo, access: {issuers: [dev]}, \
     quotas: [{quota: credit, cost: 0.25}]}
  - name: unreported
    match: {path: /unreported}
    upstream: echo
    access: {issuers: [dev]}
    quotas: [{quota: credit, cost: {reserve: 2, settle: {header: x-cost}}}]
  - {name: usage, match: {path: /usage}, usage: true, access: {issuers: [dev]}}
";

    let mut cluster = Cluster::start_with(1, gateway, "access_log: {file: access.log}\n");
    let token = cluster.token("acme", &[]);
    let [fixed, _, usage] = ["/fixed", "/unreported", "/usage"].map(|path| cluster.decided(0, path, &token));
    let row = &usage.json()["usage"][0];
    assert_eq!([&row["used"], &row["lost"]], ["0.25", "2"]);
    let id = row["id"].as_str().expect("an ID");

    let explained = support::ok(&cluster.run(&["explain", fixed.header("x-request-id").expect("an ID")]));
    assert!(explained.contains(&format!("charged 0.25, in usage row {id}")), "{explained}");

    cluster.terminate(0);
    let log = std::fs::read_to_string(cluster.folder.path().join("access.log")).expect("a log");
    let billed =
        log.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()?.get("billed").cloned());
    let expected = [
        json!([{"quota": "credit", "amount": "0.25", "usage_id": id}]),
        json!([{"quota": "credit", "amount": "0", "usage_id": id, "lost": "2"}]),
    ];
    assert_eq!(billed.collect::<Vec<_>>(), expected);
}

#[test]
fn headers_are_logged_without_credentials_and_a_route_can_be_left_out() {
    let routes = "
upstreams: {shop: {endpoints: 'http://@UPSTREAM@'}}
quotas: {monthly: {key: all, limit: 100, period: month}}
routes:
- {name: health, match: {path: /health}, upstream: shop, access: public, access_log: false,
   require: {get: request.method == 'GET'}}
- {name: billed, match: {path: /billed}, upstream: shop, access: public, access_log: false, quotas: monthly}
- {name: keys, match: {path: /keys}, upstream: shop, access: {api_keys: true, credential_from: [{header: x-app}]}}
";
    let settings = "access_log: {file: access.log, headers: [x-app, x-region, x-url, x-user]}\n";
    let mut cluster = Cluster::start_with(1, routes, settings);
    let headers = [
        ("user-agent", "Bot/1 \"x\""),
        ("referer", "https://ann:secret@a.test/page?token=t"),
        ("x-app", "secret"),
        ("x-region", "eu"),
        ("x-region", "us"),
        ("x-url", "/a?api_key=k"),
    ];
    for (method, path) in [("GET", "/health"), ("POST", "/health"), ("GET", "/billed")] {
        until_decided(|| {
            support::request(cluster.nodes[0].http, method, path, &headers, "").expect("a response")
        });
    }
    cluster.terminate(0);

    let text = std::fs::read_to_string(cluster.folder.path().join("access.log")).expect("a log");
    let parsed = text.lines().map(|line| serde_json::from_str::<Value>(line).expect("a line is JSON"));
    let lines = Vec::from_iter(parsed.filter(|line| line["status"] != 503));
    let requests = Vec::from_iter(lines.iter().map(|line| json!([line["route"], line["status"]])));
    assert_eq!(json!(requests), json!([["health", 403], ["billed", 200]]));
    assert_eq!(
        json!([lines[0]["user_agent"], lines[0]["referer"], lines[0]["headers"]]),
        json!([
            "Bot/1 \"x\"",
            "https://a.test/page",
            {"x-app": "...", "x-region": "eu, us", "x-url": "/a?api_key=...", "x-user": null},
        ])
    );

    cluster.edit_file(0, |text| text.replace("x-user", "X-Auth-Token"));
    let refused = quorumgate(cluster.folder.path(), &["run", "--config", "node-1.yaml"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("credential"), "{refused:?}");
}
