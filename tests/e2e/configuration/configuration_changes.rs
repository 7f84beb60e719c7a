//! Configuration changes: a new limit is active on every node at one revision, and consumed quota is
//! preserved.

use std::collections::BTreeMap;

use crate::support::{self, Cluster, Defer, GATEWAY, ok, wait_until};

/// A configuration in which `/orders` has this limit per 30 days, and a plan with 40.
fn monthly(tokens: u64) -> String {
    let gateway = GATEWAY.replace("limit: 5/min", &format!("limit: {tokens}/30d"));
    gateway.replace("routes:\n", "plans: {paid: {limits: {five-a-minute: 40/30d}}}\nroutes:\n")
}

/// Sends more requests than the tenant has left, to all nodes.
fn assert_left(cluster: &Cluster, tenant: &str, left: usize) {
    let token = cluster.token(tenant, &["orders:read"]);
    let statuses = cluster.burst(left + 6, "/orders/1", &token);
    let admitted = statuses.get(&200).copied().unwrap_or(0);
    println!("{tenant} had {left} left, and got {statuses:?}");
    support::assert_admitted(admitted, left..=left);
    assert_eq!(statuses, BTreeMap::from([(200, left), (429, 6)]), "{tenant}");
}

#[test]
fn a_raise_by_configuration_or_plan_adds_the_difference_at_once() {
    support::retry_on_stall(|| {
        // given a tenant that has spent all of 5, and nodes that remember rejecting it
        let cluster = Cluster::start(3, &monthly(5));
        assert_left(&cluster, "acme", 5);

        // when the limit is raised to 20, then it has the difference, and a new tenant has everything
        assert!(ok(&cluster.apply(&monthly(20))).contains("revision 2 is active on every node"));
        assert_left(&cluster, "acme", 15);
        assert_left(&cluster, "globex", 20);

        // and the same holds for a plan
        ok(&cluster.run(&["tenant", "set", "acme", "--plan", "paid"]));
        assert_left(&cluster, "acme", 20);
        ok(&cluster.run(&["tenant", "set", "initech", "--plan", "paid"]));
        assert_left(&cluster, "initech", 40);
    });
}

#[test]
fn a_rollback_neither_takes_tokens_nor_refills_a_bucket() {
    support::retry_on_stall(|| {
        // given a tenant that has spent 4 of 30, and has no lease
        let cluster = Cluster::start(1, &monthly(30));
        cluster.spend(4, "/orders/1", &cluster.token("acme", &["orders:read"]));
        cluster.wait(0, "/v1/status", "without leases", |answer| answer.json()["leases"]["tokens"] == 0);

        // when a typo lowers the limit, or renames the quota, and each is rolled back
        for typo in [monthly(10), monthly(30).replace("five-a-minute", "another")] {
            ok(&cluster.apply(&typo));
            ok(&cluster.run(&["rollback", "1"]));
        }

        // then its remaining quota is unchanged
        assert_left(&cluster, "acme", 26);
    });
}

#[test]
fn a_configuration_with_five_errors_reports_all_five_and_changes_nothing() {
    // given a configuration with five errors
    let cluster = Cluster::start(1, GATEWAY);
    let invalid = GATEWAY
        .replace("response_timeout: 1s", "response_timeout: soon")
        .replace("limit: 1/30s", "limit: lots")
        .replace("algorithm: HS256", "algorithm: none")
        .replace("quotas: [ten-an-hour]", "quotas: [ten-a-day]")
        .replace("path: /rare", "path: rare");

    // when it is applied
    let refused = cluster.apply(&invalid);

    // then each error has its position, and the revision is unchanged
    let stderr = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(!refused.status.success(), "{stderr}");
    for found in ["soon", "lots", "none", "ten-a-day", "rare"] {
        let (number, line) = invalid
            .replace("@UPSTREAM@", &cluster.upstream.address.to_string())
            .lines()
            .enumerate()
            .find(|(_, line)| line.contains(&format!(" {found}")) || line.contains(&format!("[{found}]")))
            .map(|(number, line)| (number + 1, line.to_owned()))
            .expect("the error is in the configuration");
        let position = format!("gateway.yaml:{number}:");
        assert!(
            stderr.contains(&position),
            "{found} of line {line:?} is not reported at {position}:\n{stderr}"
        );
    }
    assert_eq!(stderr.matches(": error").count(), 5, "{stderr}");
    assert_eq!(cluster.status(0)["revision"], 1);
}

#[test]
fn a_watched_directory_is_applied_when_its_yaml_or_a_key_file_changes() {
    // given a checkout with a key file, and a command that watches it
    let cluster = Cluster::start(1, GATEWAY);
    let (folder, checkout) = (cluster.folder.path(), cluster.folder.path().join("checkout"));
    let key = "{kid: a, algorithm: ES256, public_key: {file: id.pem}}";
    let issuer = format!("issuers:\n  main: {{issuer: main, audiences: [api], keys: [{key}]}}\n");
    let text =
        GATEWAY.replace("issuers:\n", &issuer).replace("@UPSTREAM@", &cluster.upstream.address.to_string());
    let write = |text: &str| std::fs::write(checkout.join("gateway.yaml"), text).expect("written");
    let key_of =
        |name: &str| std::fs::copy(folder.join("pki").join(name), checkout.join("id.pem")).expect("copied");
    std::fs::create_dir(&checkout).expect("created");
    key_of("node-1.pem");
    write(&text);

    let stderr = std::fs::File::create(folder.join("stderr")).expect("created");
    let mut watch = std::process::Command::new(env!("CARGO_BIN_EXE_quorumgate"));
    watch.args(["apply", "checkout", "--watch", "50ms", "--admin", &cluster.nodes[0].admin.to_string()]);
    watch.current_dir(folder).stdout(std::process::Stdio::null()).stderr(stderr);
    let watch = std::cell::RefCell::new(watch.spawn().expect("the binary was built"));
    let _end = Defer(|| {
        let mut watch = watch.borrow_mut();
        // It may have exited already.
        let _ = watch.kill();
        let _ = watch.wait();
    });

    let is_at = |revision: u64| {
        cluster.wait(0, "/v1/status", "at the next revision", |answer| answer.json()["revision"] == revision);
    };
    is_at(2);

    // when it has an error, then that is reported once, and nothing changes
    write(&text.replace("limit: 5/min", "limit: lots"));
    let error_count = || {
        std::fs::read_to_string(folder.join("stderr")).expect("readable").matches("found \"lots\"").count()
    };
    wait_until("the error is reported", || error_count() != 0);

    // when it is fixed, and only the key file differs, then that is applied too
    write(&text);
    key_of("ca.pem");
    is_at(3);
    assert_eq!(error_count(), 1);
    write(&text.replace("limit: 5/min", "limit: 6/min"));
    is_at(4);
}

#[test]
fn if_changed_applies_each_content_once_and_does_not_undo_a_rollback() {
    let cluster = Cluster::start(1, GATEWAY);
    let first = std::fs::read_to_string(cluster.folder.path().join("gateway.yaml")).expect("written");
    let second = first.replace("limit: 5/min", "limit: 6/min");
    let revision_after = |text: &str| {
        std::fs::write(cluster.folder.path().join("gateway.yaml"), text).expect("written");
        ok(&cluster.run(&["apply", "gateway.yaml", "--if-changed"]));
        cluster.status(0)["revision"].clone()
    };
    assert_eq!(revision_after(&second), 2);
    ok(&cluster.run(&["rollback", "1"]));
    assert_eq!(revision_after(&format!("# a comment\n{second}")), 3);
    // Content that equals the active revision is recorded too, so the earlier content is a change again.
    let recorded = cluster.admin(0, "/v1/rollout").json();
    assert_eq!(revision_after(&first), 3);
    cluster.wait(0, "/v1/rollout", "recorded", |response| response.json() != recorded);
    assert_eq!(revision_after(&second), 4);
}
