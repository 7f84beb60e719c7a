//! Online backup and restore, with the commands of `docs/operate/backup.md`.

use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::support::{
    self, Cluster, Defer, GATEWAY, TIMEOUT, assert_fails, assert_none_failed, assert_timing, ok, quorumgate,
    wait_until,
};

/// Prepaid credit has one period, so the test does not depend on the date.
fn gateway() -> String {
    let quotas = "quotas:\n  credit: {key: tenant, limit: 100000, period: never}\n";
    let routes = "routes:\n  \
                  - {name: paid, match: {path: /paid}, upstream: echo, access: {issuers: [dev]}, \
                     quotas: [credit]}\n";
    GATEWAY.replace("quotas:\n", quotas).replace("routes:\n", routes)
}

/// Waits until a node reports a billed amount of a tenant that `holds` accepts.
fn wait_for_usage(cluster: &Cluster, index: usize, tenant: &str, holds: impl Fn(usize) -> bool) {
    cluster.wait(index, &format!("/v1/usage?tenant={tenant}"), "the usage", |response| {
        let list: serde_json::Value = serde_json::from_str(&response.body).unwrap_or_default();
        list["usage"][0]["used"].as_str().and_then(|used| used.parse().ok()).is_some_and(&holds)
    });
}

#[test]
fn a_backup_under_load_restores_the_configuration_and_the_usage() {
    support::retry_on_stall(|| {
        // given a tenant that has used 7 requests, and another that keeps sending
        let mut cluster = Cluster::start(3, &gateway());
        let folder = cluster.folder.path().to_owned();
        cluster.spend(7, "/paid", &cluster.token("acme", &[]));
        wait_for_usage(&cluster, 0, "acme", |used| used == 7);
        let busy = cluster.token("globex", &[]);
        let stop = AtomicBool::new(false);

        // when a follower is backed up
        let follower = (cluster.leader() + 1) % 3;
        let (sent, failed) = std::thread::scope(|scope| {
            let load = scope.spawn(|| cluster.send_load("/paid", &busy, &stop));
            let stop_load = Defer(|| stop.store(true, Ordering::SeqCst));
            wait_for_usage(&cluster, 0, "globex", |used| used >= 10);
            assert!(
                ok(&cluster.cluster(follower, &["backup", "a.backup"])).contains("configuration revision 1")
            );
            drop(stop_load);
            load.join().expect("no panic")
        });

        // then no request fails, the file is private, and the backup is audited
        assert_none_failed(&failed);
        let mode = std::fs::metadata(folder.join("a.backup")).expect("it was written").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        cluster
            .wait(follower, "/v1/audit", "audited", |response| response.body.contains("/v1/cluster/backup"));

        // and it is replaced only on request
        assert_fails(&cluster.cluster(follower, &["backup", "a.backup"]), "already exists");
        ok(&cluster.cluster(follower, &["backup", "a.backup", "--force"]));

        // and the calendar runs, and is not set back without a reason
        wait_until("node-3 reports its clock", || {
            ok(&cluster.cluster(follower, &["calendar"])).contains("clock      node-3")
        });
        assert_fails(&cluster.cluster(follower, &["calendar", "--set-back"]), "not ahead");

        // when the nodes are running or have data, then nothing is restored
        let restore = |file| quorumgate(&folder, &["cluster", "restore", file, "--config", "node-1.yaml"]);
        assert_fails(&restore("a.backup"), "must be stopped");
        (0..3).for_each(|index| cluster.kill(index));
        assert_fails(&restore("a.backup"), "is not empty");

        // when all disks are lost, then a bad file is rejected and changes nothing
        std::fs::remove_dir_all(folder.join("data")).expect("removed");
        let good = std::fs::read(folder.join("a.backup")).expect("readable");
        let mut damaged = good.clone();
        damaged[good.len() - 30] ^= 1;
        let bad = [
            (&good[..good.len() / 2], "truncated"),
            (&damaged[..], "damaged"),
            (&b"{}"[..], "not a file that"),
        ];
        for (bytes, expected) in bad {
            std::fs::write(folder.join("bad.backup"), bytes).expect("written");
            assert_fails(&restore("bad.backup"), expected);
            assert!(!folder.join("data").exists());
        }

        // and the good one becomes a cluster that the other nodes join, with the usage
        assert!(
            ok(&quorumgate(&folder, &["cluster", "restore", "a.backup", "--inspect"])).contains("intact")
        );
        assert!(ok(&restore("a.backup")).contains("Only member: node-1"));
        (0..3).for_each(|index| cluster.start_node(index));
        cluster.wait_until_ready();
        wait_for_usage(&cluster, 2, "globex", |used| (10..=sent).contains(&used));
        cluster.spend(3, "/paid", &cluster.token("acme", &[]));
        wait_for_usage(&cluster, 2, "acme", |used| used == 10);
    });
}

#[test]
fn a_streamed_restore_names_what_it_undoes_and_never_becomes_a_second_cluster() {
    support::retry_on_stall(|| {
        // given a streamed backup, and later changes
        let mut cluster = Cluster::start(2, GATEWAY);
        let folder = cluster.folder.path().to_owned();
        ok(&cluster.run(&["key", "create", "leaked"]));
        ok(&cluster.run(&["key", "create", "kept"]));
        let backup = cluster.cluster(0, &["backup", "-"]);
        ok(&backup);
        ok(&cluster.run(&["key", "delete", "leaked"]));
        ok(&cluster.run(&["revoke", "--tenant", "acme"]));
        let restore = |args: &[&str]| {
            let mut command = Command::new(env!("CARGO_BIN_EXE_quorumgate"));
            command.args(["cluster", "restore", "-"]).args(args).current_dir(&folder);
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
            let mut child = command.spawn().expect("the binary was built");
            child.stdin.take().expect("a pipe").write_all(&backup.stdout).expect("it reads everything");
            child.wait_with_output().expect("it exits")
        };

        // when a peer still runs, then nothing is restored
        cluster.kill(0);
        std::fs::rename(folder.join("data/node-1"), folder.join("old")).expect("moved");
        let start = Instant::now();
        let forced = restore(&["--config", "node-1.yaml", "--force"]);
        let is_late = start.elapsed() >= Duration::from_secs(1);
        assert_timing!(!(forced.status.success() && is_late), "the query of node-2 timed out: {forced:?}");
        assert_fails(&forced, "node-2 is running as a member");

        // when it is restored on every stopped node, then the operator learns what comes back
        cluster.kill(1);
        std::fs::remove_dir_all(folder.join("data/node-2")).expect("removed");
        assert_fails(&restore(&["--inspect", "--compare", "pki"]), "is not a data directory");
        let changes = ":\n  API key leaked was deleted\n  tokens of tenant acme were revoked";
        let as_it_is = ok(&restore(&["--inspect", "--compare", "old", "--allow-data-loss"]));
        assert!(
            as_it_is.contains("in effect: none") && as_it_is.contains("key leaked was deleted"),
            "{as_it_is}"
        );
        let output = ok(&restore(&["--config", "node-1.yaml", "--compare", "old"]));
        assert!(output.ends_with(&format!("in effect{changes}\nRepeat these changes: none")), "{output}");
        let without_old_data = ok(&restore(&["--config", "node-2.yaml", "--allow-data-loss"]));
        assert!(without_old_data.contains("API keys: kept, leaked"), "{without_old_data}");

        // and only the first node starts
        cluster.start_node(0);
        cluster.wait(0, "/v1/audit", "recorded", |response| response.body.contains("cluster restore"));
        cluster.start_node(1);
        let exit = support::poll(TIMEOUT, || cluster.exit_status(1));
        assert_timing!(exit.is_ok(), "node-1 did not respond to the query of node-2 in time");
        assert_eq!(exit.expect("node-2 exits").code(), Some(2));
        assert!(cluster.log(1).contains("peer node-1 belongs to another cluster"));
    });
}

#[test]
fn a_restore_finds_the_old_data_and_keeps_its_revocations() {
    // given a revocation after the backup, under a new name of the issuer
    let mut cluster = Cluster::start(1, GATEWAY);
    let folder = cluster.folder.path().to_owned();
    let [revoked, other] = ["acme", "globex"].map(|tenant| cluster.token(tenant, &[]));
    ok(&cluster.cluster(0, &["backup", "a.backup"]));
    cluster.activate(&GATEWAY.replace("  dev: {", "  main: {").replace("[dev]", "[main]"));
    ok(&cluster.run(&["revoke", "--issuer", "main", "--tenant", "acme"]));

    // when the data is moved aside, and the backup is restored without a flag
    cluster.kill(0);
    std::fs::rename(folder.join("data/node-1"), folder.join("data/old")).expect("moved");
    let output = ok(&quorumgate(&folder, &["cluster", "restore", "a.backup", "--config", "node-1.yaml"]));
    cluster.start_node(0);
    cluster.wait_until_ready();

    // then the token stays revoked
    assert!(output.contains("tokens of tenant acme from issuer dev were revoked"), "{output}");
    assert_eq!([revoked, other].map(|token| cluster.decided(0, "/rare", &token).status), [401, 200]);
}

#[test]
fn a_restore_uses_the_newest_of_all_old_directories_and_later_backups() {
    // given a key that is deleted before a second backup, and another while node-1 is down
    let mut cluster = Cluster::start(3, GATEWAY);
    let folder = cluster.folder.path().to_owned();
    let restore = |args: &[&str]| {
        quorumgate(&folder, &[&["cluster", "restore", "a.backup", "--config", "node-1.yaml"], args].concat())
    };
    ok(&cluster.run(&["key", "create", "early"]));
    ok(&cluster.run(&["key", "create", "late"]));
    ok(&cluster.cluster(0, &["backup", "a.backup"]));
    ok(&cluster.run(&["key", "delete", "early"]));
    ok(&cluster.cluster(0, &["backup", "b.backup"]));
    cluster.kill(0);
    wait_until("the key is deleted", || {
        let deleted = support::request(cluster.nodes[1].admin, "DELETE", "/v1/keys/late", &[], "");
        deleted.is_ok_and(|response| matches!(response.status, 200 | 404))
    });

    // when the others still run, then no directory is moved
    assert!(!restore(&["--move-aside"]).status.success());
    assert!(!folder.join("data/node-1.old-1").exists());

    // when they are stopped, then both keys stay deleted, even if only the stale directory is named
    cluster.kill(1);
    cluster.kill(2);
    for args in [&["--inspect", "--compare", "data/node-1"][..], &["--move-aside"]] {
        let output = ok(&restore(args));
        assert!(output.contains("API key early was deleted\n  API key late was deleted\n"), "{output}");
        assert!(!output.contains("may have later revocations"), "{output}");
    }
    assert!(folder.join("data/node-1.old-1").exists());

    // when every disk is lost, then the second backup is used, and its limit is named
    std::fs::remove_dir_all(folder.join("data")).expect("removed");
    let output = ok(&restore(&[]));
    assert!(output.contains("in effect:\n  API key early was deleted\nRepeat"), "{output}");
    assert!(output.contains("may have later revocations: node-1"), "{output}");
}

#[test]
fn a_restore_uses_only_old_data_that_continues_its_backup() {
    // given a cluster with two backups, and a long log after them
    let mut cluster = Cluster::start(1, GATEWAY);
    let folder = cluster.folder.path().to_owned();
    let restore = |file: &str| quorumgate(&folder, &["cluster", "restore", file, "--config", "node-1.yaml"]);
    ok(&cluster.cluster(0, &["backup", "monday.backup"]));
    ok(&cluster.run(&["key", "create", "tuesday"]));
    ok(&cluster.cluster(0, &["backup", "tuesday.backup"]));
    for number in 0..10 {
        ok(&cluster.run(&["key", "create", &format!("lost-{number}")]));
    }
    cluster.kill(0);
    std::fs::rename(folder.join("data/node-1"), folder.join("data/first")).expect("moved");

    // and a second cluster from the earlier backup, with a key and a backup of its own
    ok(&restore("monday.backup"));
    cluster.start_node(0);
    cluster.wait_until_ready();
    ok(&cluster.run(&["key", "create", "wednesday"]));
    ok(&cluster.cluster(0, &["backup", "wednesday.backup"]));
    cluster.kill(0);
    std::fs::rename(folder.join("data/node-1"), folder.join("data/second")).expect("moved");

    // when the first cluster's later backup is restored, then its key does not count as deleted
    assert_fails(&restore("tuesday.backup"), "was restored from an earlier backup");

    // when the second cluster's data is lost, then the first one's does not replace it
    std::fs::remove_dir_all(folder.join("data/second")).expect("removed");
    let output = ok(&restore("wednesday.backup"));
    assert!(output.contains("No data of the old cluster was used"), "{output}");
    assert!(output.contains("API keys: wednesday"), "{output}");

    // and a restored cluster's data continues the backup that it came from
    std::fs::rename(folder.join("data/node-1"), folder.join("data/third")).expect("moved");
    let output = ok(&restore("wednesday.backup"));
    assert!(output.contains("data/third"), "{output}");
}

#[test]
fn a_restore_finds_data_that_moved_with_its_parent_and_lists_the_limits_of_keys() {
    // given a key that is deleted after the backup, and another that gets a limit
    let per_key = "quotas:\n  per-key: {key: client, limit: 100, period: never}\n";
    let mut cluster = Cluster::start(1, &GATEWAY.replace("quotas:\n", per_key));
    let folder = cluster.folder.path().to_owned();
    ok(&cluster.run(&["key", "create", "leaked"]));
    ok(&cluster.run(&["key", "create", "capped"]));
    ok(&cluster.cluster(0, &["backup", "a.backup"]));
    ok(&cluster.run(&["key", "delete", "leaked"]));
    ok(&cluster.run(&["key", "set", "capped", "--limit", "per-key=5"]));

    // when the parent of the data directory is moved aside, and the backup is restored without a flag
    cluster.kill(0);
    std::fs::rename(folder.join("data"), folder.join("data.old")).expect("moved");
    let output = ok(&quorumgate(&folder, &["cluster", "restore", "a.backup", "--config", "node-1.yaml"]));

    // then the key stays deleted, and the operator is told to repeat the limit
    assert!(output.contains("in effect:\n  API key leaked was deleted\n"), "{output}");
    assert!(
        output.ends_with("these changes:\n  API key capped was given other limits or models"),
        "{output}"
    );
}

#[test]
fn a_restore_prints_the_commands_that_repeat_changes_to_tenants_and_grants() {
    // given changes before and after a backup
    let mut cluster = Cluster::start(1, &gateway());
    let now = std::time::UNIX_EPOCH.elapsed().expect("a time after 1970");
    let tomorrow = api::usage::time_of((now.as_secs() / 60 + 24 * 60) as u32);
    let run = |command: &str| ok(&cluster.run(&command.split(' ').collect::<Vec<_>>()));
    for command in [
        "quota grant credit --id refunded --tenant a 50",
        "quota grant credit --id kept --tenant kept 1",
        "tenant set kept --limit credit=1",
        "tenant suspend kept",
        "tenant suspend b",
        "tenant set a --limit credit=1",
        &format!("tenant set c --limit credit=2 --at {tomorrow}"),
        "cluster backup a.backup",
    ] {
        run(command);
    }
    let later = [
        "tenant suspend a --reason unpaid",
        "tenant resume b",
        "quota void credit --id refunded",
        "quota grant credit --id paid --tenant b 9",
        "tenant set a --clear-limit credit --billing-anchor 2020-01-15",
        "tenant set b --limit credit=7",
        &format!("tenant set b --limit credit=3 --at {tomorrow}"),
        "tenant unschedule c",
    ];
    for command in later {
        run(command);
    }

    // when the backup is compared with the data directory
    cluster.kill(0);
    let compare = ["cluster", "restore", "a.backup", "--inspect", "--compare", "data/node-1"];
    let output = ok(&quorumgate(cluster.folder.path(), &compare));

    // then the suspension is kept, and exactly the other later commands are listed
    assert!(output.contains("in effect:\n  tenant a was suspended\n"), "{output}");
    let listed: Vec<_> =
        output.lines().filter_map(|line| Some(line.split_once(": quorumgate ")?.1)).collect();
    assert_eq!(listed, later[1..], "{output}");
}
