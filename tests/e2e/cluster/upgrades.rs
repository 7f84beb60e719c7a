//! A node opens the data directories of older versions, which are kept in `tests/data/kept`.
//!
//! `KEEP=NAME cargo test --test e2e cluster::upgrades::` records a directory of the current version. Do so at
//! a release, and not before: a recorded directory never changes, and an unreleased format still can.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::support::{self, Cluster, GATEWAY, ok, request, until_decided, wait_until};

/// Admin API responses that depend only on the replicated state.
const KNOWN: [&str; 11] = [
    "/v1/endpoint-sets",
    "/v1/certificates",
    "/v1/config",
    "/v1/config?revision=2",
    "/v1/revisions",
    "/v1/keys",
    "/v1/operators",
    "/v1/revocations",
    "/v1/audit",
    "/v1/tenants",
    "/v1/tenants?statuses=true",
];
/// Few, so that there is a snapshot, and entries after it.
const SETTINGS: &str = "debug: {snapshot_after_entries: 8}\n";
/// The backup beside a data directory, if its version could write one.
const BACKUP: &str = "cluster.backup";

fn kept() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/kept")
}

fn gateway() -> String {
    let keyed = "  - {name: keyed, match: {path: /keyed}, upstream: echo, access: {api_keys: true}}\n";
    format!("{}{keyed}", GATEWAY.trim_start_matches('\n'))
}

/// [`gateway`] with prepaid credit, a monthly quota and a concurrency limit on `/paid`.
fn gateway_with_accounts() -> String {
    let quotas = "quotas:\n  credit: {key: tenant, limit: 50, period: never}\n  \
                  monthly: {key: tenant, limit: 10000, period: month, time_zone: Europe/Berlin, \
                  keep_periods: 400}\n  \
                  parallel: {key: tenant, concurrent: 20}\n  \
                  per-key: {key: client, limit: 100, period: day}\n";
    let route = "  - {name: paid, match: {path: /paid}, upstream: echo, access: {issuers: [dev]}, \
                 quotas: [credit, monthly, parallel]}\n";
    gateway().replace("quotas:\n", quotas) + route
}

/// The fields of the usage that neither a crash nor the passing of time changes, once `used` adds up to
/// `total`.
fn usage(cluster: &Cluster, total: u64) -> Vec<Value> {
    const PATH: &str = "/v1/usage?period=all";
    let rows = |list: &Value| {
        let billed = list["usage"].as_array().into_iter().flatten().filter(|row| row["used"] != "0");
        let fields = |row: &Value| {
            ["quota", "key", "period", "limit", "granted", "used"].map(|name| (name, row[name].clone()))
        };
        billed.map(|row| Value::from_iter(fields(row))).collect::<Vec<_>>()
    };
    cluster.wait(0, PATH, "the usage", |response| {
        let rows = rows(&serde_json::from_str(&response.body).unwrap_or_default());
        rows.iter().filter_map(|row| row["used"].as_str()?.parse::<u64>().ok()).sum::<u64>() == total
    });
    rows(&told(cluster, PATH))
}

/// The node's response at `path`.
fn told(cluster: &Cluster, path: &str) -> Value {
    let answer = cluster.wait(0, path, "confirmed by a leader", |response| response.status != 503);
    assert_eq!(answer.status, 200, "{path}: {answer:?}");
    let mut told = serde_json::from_str(&answer.body).unwrap_or(Value::String(answer.body));
    if let Some(fields) = told.as_object_mut() {
        // This changes with time.
        fields.remove("view_age_ms");
    }
    told
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("created");
    for entry in std::fs::read_dir(from).expect("it is there") {
        let entry = entry.expect("readable");
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), to).expect("copied");
        }
    }
}

/// Whether `now` has all that `before` had; it may have more.
fn has_all(before: &Value, now: &Value) -> bool {
    match (before, now) {
        (Value::Object(before), Value::Object(now)) => {
            before.iter().all(|(key, value)| now.get(key).is_some_and(|now| has_all(value, now)))
        }
        (Value::Array(before), Value::Array(now)) => {
            before.len() == now.len() && before.iter().zip(now).all(|(before, now)| has_all(before, now))
        }
        _ => before == now,
    }
}

/// Stores a voided grant, earlier terms, a moved period, a scheduled change and a suspension.
fn change_billing(cluster: &Cluster, tenant: &str) {
    for args in [
        &["quota", "grant", "monthly", "--tenant", tenant, "10", "--id", tenant][..],
        &["quota", "void", "monthly", "--id", tenant],
        &[
            "tenant",
            "set",
            tenant,
            "--limit",
            "monthly={included: 5, up_to: 9}",
            "--billing-anchor",
            "2026-01-20T14:30Z",
        ],
        &["tenant", "set", tenant, "--clear-limit", "monthly", "--at", "2200-01-01T00:00Z"],
        &["tenant", "suspend", tenant, "--reason", "unpaid"],
    ] {
        ok(&cluster.run(args));
    }
}

/// Stores a certificate, whose CA exists only during the test, and an API key with its own limit.
fn add_credentials(cluster: &Cluster, name: &str) {
    ok(&cluster.run(&[
        "certificate",
        "add",
        name,
        "--certificate",
        "pki/node-1.pem",
        "--key",
        "pki/node-1.key",
    ]));
    ok(&cluster.run(&["key", "create", name, "--limit", "per-key=10"]));
    ok(&cluster.run(&["key", "set", name, "--limit", "per-key=20"]));
}

/// Stores a set with every kind of endpoint, and removes another.
fn change_endpoint_sets(cluster: &Cluster, name: &str) {
    ok(&cluster.run(&["endpoint-set", "set", name, "127.0.0.1:1@eu-1a", "--terminating", "[::1]:1"]));
    ok(&cluster.run(&["endpoint-set", "set", "passing", "127.0.0.1:1"]));
    ok(&cluster.run(&["endpoint-set", "remove", "passing"]));
}

/// Records a data directory of the current version.
fn keep(name: &str) {
    let mut cluster = Cluster::start_with(1, &gateway_with_accounts(), SETTINGS);

    // The snapshot gets this usage, and the log gets more.
    cluster.spend(3, "/paid", &cluster.token("acme", &[]));
    ok(&cluster.run(&["quota", "grant", "credit", "--tenant", "acme", "10", "--id", "order-1"]));
    usage(&cluster, 2 * 3);
    change_billing(&cluster, "initech");
    add_credentials(&cluster, "in-snapshot");
    change_endpoint_sets(&cluster, "in-snapshot");

    let mut done = vec![ok(&cluster.run(&["key", "create", "ci", "--tenant", "globex"]))];
    for args in [
        &["operator", "add", "anna", "--role", "owner"][..],
        &["revoke", "--token", "stolen", "--keep", "36500d"],
        &["tenant", "set", "globex", "--limit", "five-a-minute=1/min"],
        &["rollback", "1", "--message", "as it was"],
    ] {
        if args[0] == "rollback" {
            let with_set = gateway_with_accounts()
                .replace("upstreams:\n", "upstreams:\n  pods: {endpoint_set: in-snapshot}\n");
            ok(&cluster.apply(&with_set.replace("limit: 5/min", "limit: 50/min")));
        }
        done.push(ok(&cluster.run(args)));
    }

    let data = cluster.folder.path().join("data/node-1");
    let has_snapshot = || {
        std::fs::read_dir(&data)
            .expect("it is there")
            .any(|entry| entry.expect("readable").file_name().to_string_lossy().contains("snapshot"))
    };
    wait_until("there is a snapshot", || {
        if has_snapshot() {
            return true;
        }
        ok(&cluster.run(&["key", "create", "passing"]));
        ok(&cluster.run(&["key", "delete", "passing"]));
        false
    });

    ok(&cluster.run(&["cluster", "backup", BACKUP]));
    change_billing(&cluster, "umbrella");
    add_credentials(&cluster, "in-log");
    change_endpoint_sets(&cluster, "in-log");
    cluster.spend(4, "/hourly", &cluster.token("acme", &[]));
    cluster.spend(2, "/paid", &cluster.token("acme", &[]));

    let usage = usage(&cluster, 2 * 5);
    let known: BTreeMap<&str, Value> = KNOWN.iter().map(|path| (*path, told(&cluster, path))).collect();
    cluster.kill(0);

    let into = kept().join(name);
    assert!(!into.exists(), "{} is there already", into.display());
    copy(&data, &into.join("data"));
    std::fs::remove_file(into.join("data/lock")).expect("it was there");
    std::fs::copy(cluster.folder.path().join(BACKUP), into.join(BACKUP)).expect("copied");
    let output = json!({ "key": done[0], "known": known, "usage": usage });
    std::fs::write(into.join("said.json"), format!("{output:#}\n")).expect("written");
}

/// A stopped node with the data directory of an older version.
fn on_disk(version: &Path) -> Cluster {
    let mut cluster = Cluster::start_with(1, GATEWAY, SETTINGS);
    cluster.kill(0);
    let data = cluster.folder.path().join("data/node-1");
    std::fs::remove_dir_all(&data).expect("removed");
    copy(&version.join("data"), &data);
    cluster
}

#[test]
fn a_node_opens_the_data_of_every_older_version() {
    if let Ok(name) = std::env::var("KEEP") {
        keep(&name);
    }
    let folders = std::fs::read_dir(kept()).expect("there are some").map(|it| it.expect("readable").path());
    let versions: Vec<_> = folders.filter(|folder| folder.join("data").exists()).collect();
    assert!(versions.len() >= 12, "only {} versions were kept", versions.len());

    for version in versions {
        // given a node on the disk that an older version left when it was killed
        let mut cluster = on_disk(&version);
        cluster.start_node(0);
        cluster.wait_until_ready();

        // then its responses match those of the older version
        let output = std::fs::read_to_string(version.join("said.json")).expect("it was kept");
        let output: Value = serde_json::from_str(&output).expect("JSON");
        for (path, before) in output["known"].as_object().expect("by path") {
            // Some versions recorded the configuration under the path that it had then.
            let now = told(&cluster, &path.replace("/v1/document", "/v1/config"));
            assert!(has_all(before, &now), "{}: {path}: {now:#}\nwanted {before:#}", version.display());
        }

        // and its key is valid, its log continues, and 4 of 5 tokens stay spent (one refills every 12
        // minutes)
        let has_accounts = output.get("usage").is_some();
        ok(&cluster.apply(&if has_accounts { gateway_with_accounts() } else { gateway() }));
        if let Some(key) = output["key"].as_str() {
            let keyed = until_decided(|| {
                request(cluster.nodes[0].http, "GET", "/keyed", &[("x-api-key", key)], "")
                    .expect("the node runs")
            });
            assert_eq!(keyed.status, 200, "{keyed:?}");
        }
        let token = cluster.token("acme", &[]);
        let statuses = [(); 5].map(|()| cluster.decided(0, "/hourly", &token).status);
        let count = |expected: u16| statuses.iter().filter(|status| **status == expected).count();
        assert!(count(200) <= 1 && count(200) + count(429) == 5, "one token was left: {statuses:?}");
    }
}

#[test]
fn the_data_and_the_backup_of_protocol_4_keep_their_usage() {
    // given a node on the disk of a node that was killed after 5 requests, each charged to two calendar
    // quotas
    let version = kept().join("protocol-4");
    let mut cluster = on_disk(&version);
    cluster.start_node(0);
    cluster.wait_until_ready();

    // then it has that usage, and continues from it
    let output = std::fs::read_to_string(version.join("said.json")).expect("it was kept");
    let output: Value = serde_json::from_str(&output).expect("JSON");
    assert_eq!(Value::from(usage(&cluster, 2 * 5)), output["usage"]);
    ok(&cluster.apply(&gateway_with_accounts()));
    cluster.spend(1, "/paid", &cluster.token("acme", &[]));
    let credit = |rows: Vec<Value>| {
        let row = rows.into_iter().find(|row| row["quota"] == "credit").expect("it has usage");
        [row["used"].clone(), row["granted"].clone()]
    };
    assert_eq!(credit(usage(&cluster, 2 * 6)), ["6", "10"]);

    // and the backup from before the last 2 requests can be restored
    cluster.kill(0);
    std::fs::remove_dir_all(cluster.folder.path().join("data")).expect("removed");
    let backup = version.join(BACKUP).display().to_string();
    ok(&support::quorumgate(
        cluster.folder.path(),
        &["cluster", "restore", &backup, "--config", "node-1.yaml"],
    ));
    cluster.start_node(0);
    cluster.wait_until_ready();
    assert_eq!(credit(usage(&cluster, 2 * 3)), ["3", "10"]);

    // and its rows say that usage may be missing
    assert_eq!(told(&cluster, "/v1/usage?quota=credit")["usage"][0]["incomplete"], true);
}

#[test]
fn a_downgrade_is_possible_until_the_protocol_switch() {
    const PIN: &str = "cluster:\n  protocol_max: 11\n";
    let protocol = |cluster: &Cluster| told(cluster, "/v1/rollout")["protocol"].clone();

    // given an upgraded node that is pinned to the previous protocol
    let mut cluster = on_disk(&kept().join("023b0637"));
    cluster.edit_file(0, |text| text.replace("cluster:\n", PIN));
    cluster.start_node(0);
    cluster.wait_until_ready();

    // then it stays at that protocol, also after a change
    ok(&cluster.apply(&gateway_with_accounts()));
    assert_eq!(protocol(&cluster), 11);

    // when the pin is removed
    cluster.terminate(0);
    cluster.edit_file(0, |text| text.replace(PIN, "cluster:\n"));
    cluster.start_node(0);
    cluster.wait_until_ready();
    wait_until("the cluster switches", || protocol(&cluster) == state::PROTOCOL_MAX);

    // then a downgrade is refused with an explanation
    cluster.terminate(0);
    cluster.edit_file(0, |text| text.replace("cluster:\n", PIN));
    cluster.start_node(0);
    assert_eq!(cluster.wait_for_exit(0, |_| ()).code(), Some(2));
    cluster.wait_for_log(0, "remove `cluster.protocol_max`");
}

#[test]
fn older_data_is_converted_even_on_a_node_that_is_pinned_to_the_previous_protocol() {
    let mut cluster = on_disk(&kept().join("protocol-2"));
    cluster.edit_file(0, |text| text.replace("cluster:\n", "cluster:\n  protocol_max: 11\n"));
    cluster.start_node(0);
    cluster.wait_until_ready();

    cluster.wait_for_log(0, "converted the data of an older version");
    assert_eq!(told(&cluster, "/v1/rollout")["protocol"], 11);
    ok(&cluster.run(&["tenant", "set", "acme", "--limit", "five-a-minute=1/min"]));
}

/// Whether the upstream receives `Authorization` on a route that requires a token.
fn forwards_authorization(cluster: &Cluster) -> bool {
    let response = cluster.decided(0, "/many", &cluster.token("acme", &[]));
    assert_eq!(response.status, 200, "{response:?}");
    response.body.contains("authorization: Bearer")
}

/// Applies what `show` prints, with this test's upstream in place of the one in the stored configuration.
fn apply_shown(cluster: &Cluster, revision: &str) {
    const STORED_PORT: &str = "19999";
    let shown = ok(&cluster.run(&["show", revision]));
    ok(&cluster.apply(&shown.replace(STORED_PORT, &cluster.upstream.address.port().to_string())));
}

#[test]
fn a_configuration_of_the_first_release_keeps_forwarding_authorization() {
    // given a configuration that 4c30059 stored: revision 1 in its snapshot, revision 2 in its log
    let mut cluster = on_disk(&kept().join("4c30059"));
    cluster.start_node(0);
    cluster.wait_until_ready();

    // when it is shown and applied, then the upstream receives the header
    for revision in ["1", "2"] {
        apply_shown(&cluster, revision);
        assert!(forwards_authorization(&cluster), "revision {revision}");
    }

    // but not after the original file is applied, which lacks `forward_credential`
    ok(&cluster.apply(GATEWAY));
    assert!(!forwards_authorization(&cluster));
}

#[test]
fn a_configuration_of_the_second_release_does_not_start_forwarding_authorization() {
    let mut cluster = on_disk(&kept().join("6884261"));
    cluster.start_node(0);
    cluster.wait_until_ready();
    apply_shown(&cluster, "1");
    assert!(!forwards_authorization(&cluster));
}

#[test]
fn cluster_status_has_a_json_flag() {
    let cluster = Cluster::start(1, GATEWAY);
    let status: Value =
        serde_json::from_str(&ok(&cluster.run(&["cluster", "status", "--json"]))).expect("JSON");
    assert_eq!(status["node"]["name"], "node-1");
}
