//! The life of an API key, and what commands say when a name matches nothing or nothing changes.

mod many;
mod secrets;

use crate::support::{Cluster, assert_fails, ok, retry_on_stall, until_decided};

const GATEWAY: &str = r#"
upstreams: {echo: {endpoints: ["http://@UPSTREAM@"]}}
plans: {gold: {}}
quotas: {monthly: {key: tenant, limit: 1000, period: month}}
routes:
  - {name: orders, match: {path: /orders}, upstream: echo, access: {api_keys: true, scopes: [orders]}}
  - {name: reports, match: {path: /reports}, upstream: echo, access: {api_keys: true, scopes: [reports]}}
"#;

/// The standard output and standard error of a command that succeeds.
#[track_caller]
fn run(cluster: &Cluster, line: &str) -> (String, String) {
    let output = cluster.run(&Vec::from_iter(line.split(' ')));
    (ok(&output), String::from_utf8_lossy(&output.stderr).into_owned())
}

fn status(cluster: &Cluster, node: usize, path: &str, secret: &str) -> u16 {
    until_decided(|| cluster.get(node, path, Some(secret))).status
}

#[test]
fn every_node_follows_a_changed_paused_or_revoked_key() {
    retry_on_stall(|| {
        // given a key that every node has cached
        let cluster = Cluster::start(3, GATEWAY);
        let (secret, _) = run(&cluster, "key create ci --tenant acme --scope orders --valid-for 1h");
        let statuses = |path| [0, 1, 2].map(|node| status(&cluster, node, path, &secret));
        assert_eq!([statuses("/orders"), statuses("/reports")], [[200; 3], [403; 3]]);

        // when it gets other scopes, then its secret has them
        let (_, warning) = run(&cluster, "key set ci --scope reports --clear-expiry");
        assert!(warning.contains("no longer has the scope(s) orders"), "{warning}");
        assert_eq!([statuses("/orders"), statuses("/reports")], [[403; 3], [200; 3]]);
        assert!(!run(&cluster, "key list").0.contains("expires"));

        // when it is paused and resumed, then it works only afterwards
        run(&cluster, "key pause ci");
        assert_eq!(statuses("/reports"), [401; 3]);
        run(&cluster, &format!("key resume {secret}"));
        assert_eq!(statuses("/reports"), [200; 3]);

        // when its secret is revoked, then no change brings it back
        assert!(run(&cluster, &format!("revoke --token {secret}")).0.starts_with("Revoked API key ci."));
        assert_fails(&cluster.run(&["key", "set", "ci", "--clear-expiry"]), "was revoked");
        assert_eq!(statuses("/reports"), [401; 3]);
    });
}

#[test]
fn revoking_a_previous_secret_keeps_the_current_one() {
    let cluster = Cluster::start(1, GATEWAY);
    let (leaked, _) = run(&cluster, "key create ci --scope orders,reports --valid-for 2d");
    assert_fails(&cluster.run(&["key", "rotate", "ci"]), "`--overlap 0s` if it has leaked");
    let (current, warnings) = run(&cluster, "key rotate ci --overlap 24h");
    assert!(warnings.contains("The new secret expires at"), "{warnings}");

    run(&cluster, &format!("revoke --token {leaked}"));

    assert_eq!([&leaked, &current].map(|secret| status(&cluster, 0, "/reports", secret)), [401, 200]);
}

#[test]
fn a_scope_with_a_comma_opens_the_route_that_names_it() {
    let cluster = Cluster::start(1, &GATEWAY.replace("scopes: [reports]", "scopes: ['eu,reports']"));

    let (secret, _) = run(&cluster, "key create ci --scope eu,reports --scope orders,other");

    assert_eq!(["/reports", "/orders"].map(|path| status(&cluster, 0, path, &secret)), [200, 200]);
}

#[test]
fn a_command_that_matches_or_changes_nothing_says_so() {
    let cluster = Cluster::start(1, GATEWAY);
    for line in
        ["key create ci --tenant acme --scope orders", "tenant set acme --plan gold", "tenant suspend acme"]
    {
        assert_eq!(run(&cluster, line).1, "", "{line}");
    }

    for (line, expected) in [
        ("revoke --tenant acne", "did you mean `acme`?"),
        ("revoke --tenant acme --undo", "Nothing was changed"),
        ("tenant set acme --plan gold", "already had these settings"),
        ("tenant suspend acme", "Nothing was changed"),
        ("tenant set acmee --plan gold", "did you mean `acme`?"),
        ("key create app --tenant ACME", "did you mean `acme`?"),
        ("key set ci --scope order", "did you mean `orders`?"),
        ("key resume ci", "Nothing was changed"),
        ("idempotency purge --route order", "did you mean `orders`?"),
        ("operator add shop --role provisioner --scope orders,report", "did you mean `reports`?"),
        ("quota reset monthly --tenant acme", "nothing to reset"),
        ("endpoint-set remove pods", "Nothing was changed"),
    ] {
        let (stdout, stderr) = run(&cluster, line);
        assert!(stdout.contains(expected) || stderr.contains(expected), "{line}: {stdout} {stderr}");
    }

    for line in ["key pause cj", "key rotate cj --overlap 0s", "key delete cj"] {
        assert_fails(&cluster.run(&Vec::from_iter(line.split(' '))), "Did you mean `ci`?");
    }
    assert_fails(&cluster.run(&["key", "create", "A"]), "The name of the API key is not valid");
    assert!(run(&cluster, "revoke --tenant acme").0.ends_with("1 API key(s): ci."));
    let matched = &cluster.admin(0, "/v1/tenants/acme").json()["matched"];
    assert_eq!(*matched, serde_json::json!([{"kind": "tenant", "name": "acme"}]));
}

#[test]
fn a_command_that_misses_its_target_fails() {
    let cluster = Cluster::start(1, GATEWAY);
    run(&cluster, "key create ci --tenant acme");
    let keys = format!("name,tenant,sha256\napp,Acme,{}\n", "0".repeat(64));
    for (name, content) in [("tenants.csv", "tenant,plan\nac\u{ad}me,gold\n"), ("keys.csv", &keys)] {
        std::fs::write(cluster.folder.path().join(name), content).expect("written");
    }

    for (line, code, expected) in [
        ("tenant set Acme --plan gold", 2, "letter case"),
        ("tenant close-period Acme", 2, "letter case"),
        ("tenant import tenants.csv", 2, "U+00AD"),
        ("key import keys.csv", 2, "letter case"),
        ("quota grant monthly 5 --tenant Acme --id order", 2, "letter case"),
        ("quota grant monthly 5 --tenant acme --id order", 0, "Granted 5"),
        ("tenant suspend Acme", 1, "does NOT affect \"acme\""),
        ("tenant resume Acme", 0, "Resumed"),
        ("tenant resume Acme", 1, "Nothing was changed"),
        ("revoke --tenant Acme", 1, "does NOT affect \"acme\""),
        ("revoke --tenant Acme --undo", 0, "Removed the revocation"),
        ("revoke --subject ci", 1, "does not revoke API key ci"),
        ("key create other --tenant Acme", 0, "did you mean `acme`?"),
        ("tenant set Acme --plan gold", 0, "on the plan gold"),
    ] {
        let output = cluster.run(&Vec::from_iter(line.split(' ')));
        let printed = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(code) && printed.contains(expected), "{line}: {output:?}");
    }
}

#[test]
fn without_issuers_a_token_that_matches_no_key_is_rejected_and_not_recorded() {
    let cluster = Cluster::start(1, GATEWAY);

    assert_fails(&cluster.run(&["revoke", "--token", "mistyped-secret"]), "no API key has this secret");

    // A rejected request is recorded after its response.
    cluster.wait(0, "/v1/audit", "recording it", |it| it.body.contains("POST /v1/revocations"));
    let [revocations, audit] = ["/v1/revocations", "/v1/audit"].map(|path| cluster.admin(0, path).body);
    for record in [revocations, audit, cluster.log(0)] {
        assert!(!record.contains("mistyped-secret"), "{record}");
    }
}

#[test]
fn a_reused_name_inherits_credit_only_within_its_tenant() {
    for (parts, flags, is_shared) in [
        ("client", "", true),
        ("[client, route]", " --route orders", true),
        ("[tenant, client]", " --tenant acme", false),
    ] {
        let gateway = GATEWAY
            .replace("key: tenant", &format!("key: {parts}"))
            .replace("[orders]}", "[orders]}, quotas: [monthly]");
        let cluster = Cluster::start(1, &gateway);
        run(&cluster, "key create ci --tenant acme");
        run(&cluster, &format!("quota grant monthly 9 --client ci --id order{flags}"));
        run(&cluster, "key delete ci");

        run(&cluster, "key create other --tenant globex");
        let reused = cluster.run(&["key", "create", "ci", "--tenant", "globex"]);

        if is_shared {
            assert_fails(&reused, "would inherit the usage and credit");
            assert_fails(&cluster.run(&["key", "create", "ci"]), "would inherit the usage and credit");
            run(&cluster, "key create ci --tenant acme");
            run(&cluster, "key delete ci");
            run(&cluster, "key create ci --tenant globex --allow-data-loss");
        } else {
            ok(&reused);
        }
    }
}

#[test]
fn a_revoked_key_is_not_called_expired() {
    let cluster = Cluster::start(1, GATEWAY);
    let (secret, _) = run(&cluster, "key create ci --scope orders");

    run(&cluster, &format!("revoke --token {secret}"));

    let response = until_decided(|| cluster.get(0, "/orders", Some(&secret)));
    assert!(response.status == 401 && response.body.contains("was revoked"), "{response:?}");
    assert_fails(&cluster.run(&["key", "rotate", "ci", "--overlap", "0s"]), "API key ci was revoked");
}

#[test]
fn a_stopped_node_has_reported_its_key_usage_and_cannot_confirm_a_withdrawal() {
    retry_on_stall(|| {
        // given a key that only one node has seen
        let mut cluster = Cluster::start(3, GATEWAY);
        let (secret, _) = run(&cluster, "key create ci --scope orders");
        let stopped = if cluster.leader() == 2 { 1 } else { 2 };
        assert_eq!(status(&cluster, stopped, "/orders", &secret), 200);

        // when that node stops, then the others know the last use
        cluster.terminate(stopped);
        cluster.wait(0, "/v1/keys", "the last use", |list| list.json()["keys"][0]["used_ms"].is_u64());

        // and only a change that withdraws access exits with 1
        for (change, code) in [("--scope=orders,reports", 0), ("--scope=orders", 1), ("--valid-for=1h", 1)] {
            let output = cluster.run(&["key", "set", "ci", change]);
            assert_eq!(output.status.code(), Some(code), "{change}: {output:?}");
        }
    });
}
