//! What a billing system does: it reads usage, grants and resets quota, and receives usage webhooks.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

use super::{enable_remote_admin, remote, wait_for_audit};
use crate::support::{Behavior, Cluster, Upstream, assert_fails, ok};

const GATEWAY: &str = "
upstreams: {echo: {endpoints: [\"http://@UPSTREAM@\"]}}
issuers:
  dev: {issuer: quorumgate-dev, audiences: [quorumgate], \
      keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
quotas:
  credit: {key: tenant, limit: 4, period: never, notify_at: [50%, 100%], wait: 10s}
  per-key: {key: [tenant, client], limit: 1, period: never, wait: 10s}
  trial: {key: tenant, limit: {rate: 1/d, burst: 1}, mode: shadow, wait: 10s}
routes:
  - {name: orders, match: {path: /orders}, upstream: echo, access: {issuers: [dev]}, quotas: [credit]}
  - {name: keys, match: {path: /keys}, upstream: echo, access: {api_keys: true}, quotas: [per-key]}
  - {name: trial, match: {path: /trial}, upstream: echo, access: {issuers: [dev]}, quotas: [trial]}
";

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Waits until a node has these `used`, `granted` and `remaining` for a tenant's credit.
fn wait_for_credit(cluster: &Cluster, node: usize, tenant: &str, expected: [&str; 3]) {
    cluster.wait(node, &format!("/v1/usage?quota=credit&tenant={tenant}"), "up to date", |response| {
        let row = &response.json()["usage"][0];
        json!([row["used"], row["granted"], row["remaining"]]) == json!(expected)
    });
}

#[test]
fn support_staff_can_pause_a_key_but_make_no_other_change_to_it() {
    let mut cluster = Cluster::start(1, GATEWAY);
    let https = enable_remote_admin(&mut cluster, "", "");
    let token = ok(&cluster.run(&words("operator add support --role billing")));
    let key = ok(&cluster.run(&words("key create ci --tenant acme")));
    let run = |line: &str| remote(&cluster, https, &token, &words(line));

    ok(&run("key pause ci"));

    for line in ["key resume ci", "key set ci --valid-for 1d", "key set ci --limit per-key=9"] {
        assert_fails(&run(line), "can only pause");
    }
    assert_eq!(cluster.decided(0, "/keys", &key).status, 401);
}

#[test]
fn a_billing_system_reads_usage_grants_credit_and_gets_webhooks() {
    // given a webhook receiver that fails once, and an operator with the role billing
    let events = Arc::<Mutex<Vec<Value>>>::default();
    let recorded = events.clone();
    let receiver = Upstream::scripted(move |number, request| {
        let (head, body) = request.split_once("\r\n\r\n").expect("a head");
        let event: Value = serde_json::from_str(body).expect("JSON");
        let id = format!("webhook-id: {}", event["id"].as_str().expect("an ID"));
        if number == 0 || !head.contains(&id) || !head.contains("webhook-signature: v1,") {
            return Behavior::Respond("503 Busy", String::new());
        }
        recorded.lock().expect("no panic").push(event);
        Behavior::Respond("200 OK", String::new())
    });
    let settings =
        format!("usage_webhook: {{url: \"http://{}/\", secret: {{file: dev.secret}}}}\n", receiver.address);
    let mut cluster = Cluster::start_with(3, GATEWAY, &settings);
    let https = enable_remote_admin(&mut cluster, "", "");
    let billing = ok(&cluster.run(&words("operator add billing --role billing")));
    let viewer = ok(&cluster.run(&words("operator add viewer --role viewer")));
    let run = |token: &str, line: &str| remote(&cluster, https, token, &words(line));

    // then a tenant sees its limit before its first request, and its usage afterwards
    wait_for_credit(&cluster, 0, "acme", ["0", "0", "4"]);
    let acme = cluster.token("acme", &[]);
    cluster.spend(4, "/orders", &acme);
    cluster.spend(1, "/orders", &cluster.token("=1+1", &[]));
    wait_for_credit(&cluster, 0, "acme", ["4", "0", "0"]);
    wait_for_credit(&cluster, 0, "%3D1%2B1", ["1", "0", "3"]);
    assert_eq!(cluster.decided(0, "/orders", &acme).status, 429);
    let csv = ok(&run(&viewer, "usage --csv"));
    let rows = [
        "credit,'=1+1,,,,,never,,,requests,4,0,1,0,0,3,false",
        "credit,acme,,,,,never,,,requests,4,0,4,0,0,0,false",
    ];
    let released_columns = |line: &str| line.split(',').take(17).collect::<Vec<_>>().join(",");
    assert_eq!(csv.lines().skip(1).map(released_columns).collect::<Vec<_>>(), rows);
    assert_fails(&run(&viewer, "usage --csv --period 2020-01"), "not a complete bill");
    ok(&run(&viewer, "usage --csv --period 2020-01 --allow-incomplete"));
    let first = cluster.admin(0, "/v1/usage?limit=1").json();
    let after = first["next"].as_str().expect("a second page");
    let second = cluster.admin(0, &format!("/v1/usage?limit=1&after={after}")).json();
    assert_ne!(first["usage"][0]["key"], second["usage"][0]["key"]);
    assert_eq!(second["next"], Value::Null);
    assert_eq!(cluster.admin(0, "/v1/search/tenants?prefix=AC").json()["tenants"][0]["tenant"], "acme");
    assert_eq!(cluster.admin(0, "/v1/usage/history?tenant=acme").json()["series"][0]["usage"]["used"], "4");
    cluster.wait(0, "/v1/requests?tenant=acme", "recorded", |response| {
        response.body.contains("quota-exhausted")
    });
    assert!(ok(&run(&viewer, "explain --tenant acme")).contains("`quorumgate quota grant credit"));

    // and each threshold is reported
    let reached = || {
        let events = events.lock().expect("no panic");
        let describe = |event: &Value| {
            format!("{} {} {}", event["data"]["key"]["tenant"], event["data"]["threshold"], event["id"])
        };
        events.iter().map(describe).collect::<BTreeSet<_>>()
    };
    cluster.wait(0, "/livez", "notifying", |_| reached().len() >= 2);

    // and invalid or forbidden grants change nothing
    for (line, error) in [
        ("quota grant credti 1 --tenant acme --id a", "Quota \"credti\" does not exist"),
        ("quota grant trial 1 --tenant acme --id a", "is a rate limit"),
        ("quota grant credit 1 --id a", "keyed by tenant"),
        ("quota grant credit -1 --tenant acme --id a", "negative"),
        ("quota grant credit 0.5 --tenant acme --id a", "not a whole number"),
        ("quota grant credit 99999999999999999999 --tenant acme --id a", "larger than"),
        ("quota void credit --id a", "no grant with this ID"),
        ("key create ci", "requires the role provisioner"),
    ] {
        assert_fails(&run(&billing, line), error);
    }
    assert_fails(&run(&viewer, "quota reset credit --tenant acme"), "requires the role billing");
    wait_for_credit(&cluster, 0, "acme", ["4", "0", "0"]);

    // and a grant counts once, and is audited
    assert!(
        ok(&run(&billing, "quota grant credit 1 --tenant acme --id order-81"))
            .starts_with("Granted 1 requests")
    );
    assert!(
        ok(&run(&billing, "quota grant credit 1 --tenant acme --id order-81"))
            .starts_with("Nothing was changed")
    );
    assert_fails(&run(&billing, "quota grant credit 2 --tenant acme --id order-81"), "already used");
    let audit = wait_for_audit(&cluster, "already used");
    let is_grant = |line: &str| {
        line.contains("billing") && line.contains("/credit/grants tenant=acme amount=1 id=order-81")
    };
    assert!(audit.lines().any(is_grant), "{audit}");
    assert_eq!([0, 0].map(|node| cluster.decided(node, "/orders", &acme).status), [200, 429]);
    wait_for_credit(&cluster, 0, "acme", ["5", "1", "0"]);

    // and credit that is used up after a top-up reaches its thresholds again
    cluster.wait(0, "/livez", "notifying", |_| reached().len() >= 4);

    // and a reset restores the limit and the grant, but not the bill
    assert_fails(&run(&billing, "quota reset credit --tenant acme"), "all credit that was ever spent");
    ok(&run(&billing, "quota reset credit --tenant acme --allow-data-loss"));
    wait_for_credit(&cluster, 0, "acme", ["5", "6", "5"]);

    // and a grant reaches the account of one API key
    let key = ok(&cluster.run(&words("key create ci --tenant acme")));
    ok(&run(&billing, "quota grant per-key 1 --tenant acme --client ci --id b"));
    assert_eq!([0; 3].map(|node| cluster.decided(node, "/keys", &key).status), [200, 200, 429]);

    // and a grant to a misspelled name gets a warning, and can be voided once
    let warnings = |line: &str| {
        let output = run(&billing, line);
        ok(&output);
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    assert!(
        warnings("quota grant per-key 1 --tenant acme --client cj --id c").contains("did you mean `ci`?")
    );
    assert!(warnings("quota grant credit 7 --tenant amce --id typo").contains("did you mean `acme`?"));
    assert_fails(&run(&viewer, "quota void credit --id typo"), "requires the role billing");
    for outcome in ["Voided grant typo", "Nothing was changed"] {
        let output = ok(&run(&billing, "quota void credit --id typo"));
        assert!(
            output.starts_with(outcome) && output.contains("7 of 7 requests from amce (0 spent)"),
            "{output}"
        );
    }
    wait_for_audit(&cluster, "/credit/void id=typo");
    assert!(warnings("quota grant credit 7 --tenant amce --id typo").contains("was voided"));
    let grants = ok(&run(&viewer, "quota grants credit --tenant amce"));
    assert!(grants.lines().count() == 2 && grants.trim_end().ends_with("voided"), "{grants}");
    let first = cluster.admin(0, "/v1/grants?quota=per-key&limit=1").json();
    let after = first["next"].as_str().expect("a second page");
    let second = cluster.admin(0, &format!("/v1/grants?quota=per-key&after={after}")).json();
    assert_eq!(
        BTreeSet::from([&first, &second].map(|page| page["grants"][0]["id"].as_str())),
        [Some("b"), Some("c")].into()
    );

    // and the would-be rejections of a token bucket in shadow mode are visible
    cluster.wait(0, "/v1/overview", "counting", |response| {
        // A decision that arrives after its request has ended is not counted by tenant.
        cluster.spend(1, "/trial", &acme);
        response.json()["shadow"][0]["total"].as_u64() >= Some(1)
    });
    for line in ["top --tenant acme", "usage --tenant acme"] {
        let output = ok(&run(&viewer, line));
        let (_, tenants) = output.split_once("quota trial would have rejected").expect(&output);
        assert!(tenants.contains("acme"), "{output}");
    }

    // and metrics count the rejections by reason
    let metrics = cluster.admin(0, "/metrics").body;
    let rejected = r#"quorumgate_quota_rejections_total{quota="credit",reason="quota-exhausted"} 2"#;
    assert!(metrics.lines().any(|line| line == rejected), "{metrics}");

    // and the next leader goes on with the webhooks, without a new ID for an earlier threshold
    let leader = cluster.leader();
    cluster.terminate(leader);
    let node = (leader + 1) % 3;
    let beta = cluster.token("beta", &[]);
    assert_eq!([node; 2].map(|node| cluster.decided(node, "/orders", &beta).status), [200; 2]);
    cluster.wait(node, "/livez", "notifying", |_| reached().iter().any(|event| event.contains("beta")));
    let thresholds: Vec<_> =
        reached().iter().map(|event| words(event)[..2].join(" ").replace('"', "")).collect();
    assert_eq!(thresholds, ["acme 100%", "acme 100%", "acme 50%", "acme 50%", "beta 50%"]);
}
