//! What the Helm chart relies on: the startup probe, secrets and addresses that change one node at a time,
//! and `apply --watch`.

use std::cell::RefCell;
use std::fs;
use std::process::Command;

use crate::support::{self, Cluster, Defer, GATEWAY, assert_fails, assert_timing, ok};

fn restart(cluster: &mut Cluster, index: usize) {
    assert!(cluster.terminate(index).success());
    cluster.start_node(index);
}

fn wait_for_startup(cluster: &Cluster, index: usize, status: u16, text: &str) {
    cluster.wait(index, "/readyz/startup", text, |response| {
        response.status == status && response.body.contains(text)
    });
}

#[test]
fn a_secret_is_used_or_rotated_only_once_every_node_has_it() {
    support::retry_on_stall(|| {
        // given a third node with a directory of its own for secrets
        let mut cluster = Cluster::start(3, GATEWAY);
        let folder = cluster.folder.path().to_owned();
        let copy_to_third =
            |name: &str| fs::copy(folder.join(name), folder.join("third").join(name)).expect("copied");
        fs::create_dir(folder.join("third")).expect("created");
        cluster.edit_file(2, |text| text.replace("pki/", "../pki/").replace("data/", "../data/"));
        copy_to_third("node-3.yaml");
        cluster.nodes[2].file = folder.join("third/node-3.yaml");

        // when it lacks an active secret, then it holds up a rolling restart
        restart(&mut cluster, 2);
        wait_for_startup(&cluster, 2, 503, "node-3 cannot read the secret file dev.secret");
        copy_to_third("dev.secret");
        wait_for_startup(&cluster, 2, 200, "ready");

        // when it lacks a new secret, then the change waits
        let active = fs::read_to_string(folder.join("gateway.yaml")).expect("readable");
        fs::write(
            folder.join("next.yaml"),
            active.replace("echo: {", "echo: {credential: {file: echo.key}, "),
        )
        .expect("written");
        fs::write(folder.join("echo.key"), "key").expect("written");
        let rejected = cluster.run(&["apply", "next.yaml"]);
        // A node that stalls counts as down.
        assert_timing!(rejected.status.code() == Some(2), "{rejected:?}");
        assert_fails(&rejected, "node-3 cannot read the secret file echo.key");
        copy_to_third("echo.key");
        assert!(ok(&cluster.run(&["apply", "next.yaml"])).contains("revision 2 is active"));

        // when only a majority has a replaced secret, then the restart continues with the old one active
        fs::write(folder.join("dev.secret"), "n".repeat(32)).expect("written");
        restart(&mut cluster, 0);
        wait_for_startup(&cluster, 0, 200, "configuration-incomplete");
        restart(&mut cluster, 1);
        wait_for_startup(&cluster, 1, 200, "configuration-incomplete");
        assert_eq!(cluster.status(0)["revision"], 2);

        // when all have it, then it becomes active
        copy_to_third("dev.secret");
        let token = cluster.token("acme", &[]);
        for index in 0..3 {
            cluster.wait(index, "/livez", "rotated", |_| {
                cluster.get(index, "/many", Some(&token)).status == 200
            });
        }
    });
}

#[test]
fn a_node_that_is_down_blocks_a_new_secret_only_on_request() {
    let mut cluster = Cluster::start_with_stable_leader(3, GATEWAY);
    let folder = cluster.folder.path().to_owned();
    let active = fs::read_to_string(folder.join("gateway.yaml")).expect("readable");
    let next = active.replace("echo: {", "echo: {credential: {file: echo.key}, ");
    fs::write(folder.join("next.yaml"), next).expect("written");
    fs::write(folder.join("echo.key"), "key").expect("written");

    assert!(cluster.terminate(2).success());

    let required = cluster.run(&["apply", "next.yaml", "--require-secrets"]);
    assert_fails(&required, "node-3 has not reported its secrets");
    let applied = cluster.run(&["apply", "next.yaml"]);
    assert!(applied.status.success(), "{applied:?}");
    assert_eq!(cluster.status(0)["revision"], 2);
}

#[test]
fn an_unreadable_secret_is_logged_raises_an_alert_and_stops_cluster_join() {
    // given a running node whose upstream has a credential
    let mut cluster = Cluster::start(1, GATEWAY);
    let secret = cluster.folder.path().join("echo.key");
    fs::write(&secret, "key").expect("written");
    cluster.activate(&GATEWAY.replace("echo: {", "echo: {credential: {file: echo.key}, "));

    // when the secret disappears, then the node reports that by itself
    fs::remove_file(&secret).expect("removed");
    cluster.wait_for_log(0, "secret-unreadable");
    cluster.wait(0, "/v1/overview", "has a critical alert", |response| {
        let alerts = response.json()["troubles"].as_array().cloned().unwrap_or_default();
        alerts.iter().any(|alert| alert["key"] == "node/node-1/secrets" && alert["severity"] == "critical")
    });

    // and after a restart, `cluster join` fails with the reason until the secret is back
    restart(&mut cluster, 0);
    wait_for_startup(&cluster, 0, 503, "echo.key");
    assert_fails(&cluster.cluster(0, &["join", "--timeout", "1s"]), "echo.key");
    fs::write(&secret, "key").expect("written");
    assert!(ok(&cluster.cluster(0, &["join"])).contains("node-1 is a voter"));
    cluster.wait_until_ready();
}

#[test]
fn an_unreachable_address_of_a_leader_or_a_follower_is_not_stored() {
    for count in [1, 3] {
        let mut cluster = Cluster::start(count, GATEWAY);
        let wrong = support::loopback(support::port()).to_string();
        cluster.edit_file(0, |text| text.replace("cluster:\n", &format!("cluster:\n  advertise: {wrong}\n")));
        restart(&mut cluster, 0);
        wait_for_startup(&cluster, 0, 503, "cannot reach node-1 at its new address");
        assert!(!cluster.status(count - 1)["members"].to_string().contains(&wrong));
    }
}

#[test]
fn a_watched_directory_reports_drift_and_its_initial_file_replaces_nothing() {
    // given a configured cluster, and an empty directory
    let cluster = Cluster::start(1, GATEWAY);
    let folder = cluster.folder.path();
    fs::create_dir(folder.join("watched")).expect("created");
    fs::write(folder.join("initial.yaml"), "{upstreams: {}, routes: []}").expect("written");
    let mut watch = Command::new(env!("CARGO_BIN_EXE_quorumgate"));
    watch.args([
        "apply",
        "watched",
        "--watch=50ms",
        "--if-changed",
        "--report-drift",
        "--initial=initial.yaml",
    ]);
    watch.env("QUORUMGATE_ADMIN", cluster.nodes[0].admin.to_string()).current_dir(folder);
    let log = fs::File::create(folder.join("watch.log")).expect("created");
    watch.stdout(log.try_clone().expect("a descriptor")).stderr(log);
    let watch = RefCell::new(watch.spawn().expect("the binary was built"));
    let _stop = Defer(|| {
        let mut watch = watch.borrow_mut();
        drop(watch.kill().and_then(|()| watch.wait()));
    });
    let wait_for = |path, text: &str| cluster.wait(0, path, text, |response| response.body.contains(text));
    let wait_for_log = |text: &str| {
        cluster.wait(0, "/livez", text, |_| {
            fs::read_to_string(folder.join("watch.log")).is_ok_and(|log| log.contains(text))
        });
    };
    wait_for_log("revision 1 stays active");

    // when its files are applied and rolled back, then that is drift
    let changed =
        fs::read_to_string(folder.join("gateway.yaml")).expect("readable").replace("5/min", "6/min");
    fs::write(folder.join("watched/a.yaml"), changed).expect("written");
    wait_for_log("revision 2 is active");
    ok(&cluster.run(&["rollback", "1"]));
    wait_for("/v1/overview", "shows a later change or rollback");
    wait_for("/metrics", "\nquorumgate_configuration_drift 1\n");

    // and it ends with a revision of the same content
    ok(&cluster.run(&["rollback", "2"]));
    wait_for("/metrics", "\nquorumgate_configuration_drift 0\n");

    // and invalid files are drift too
    fs::write(folder.join("watched/a.yaml"), "routes: 7").expect("written");
    wait_for("/v1/overview", "The files are invalid");
    assert!(!cluster.admin(0, "/v1/audit").body.contains("/v1/rollout"));
}
