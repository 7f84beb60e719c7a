//! Every command exits silently on a closed pipe, as in `quorumgate cluster status | head -1`, and supports
//! `--output json`.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use api::cache::CachePurged;
use api::cluster::{FinishedOperation, OperationStarted, RaftRole, Status};
use api::monitoring::{Events, FailedRequests, Overview, Upstreams, Versions};
use clap::CommandFactory;
use serde_json::json;

use crate::support::{self, Behavior, Cluster, Upstream, quorumgate};

/// The exit code that shells report for SIGPIPE.
const READER_GONE: i32 = 141;

/// The only commands that print nothing. For `simulate`, the simulator prints.
const SILENT: [&str; 3] = ["run", "man", "simulate"];

/// Commands without a result, which reject `--output json`.
const NO_JSON: [&str; 4] = ["completions", "dev", "demo", "echo"];

const GATEWAY: &str = "
upstreams: {a: {endpoints: [\"http://127.0.0.1:1\"]}}
routes: [{name: open, match: {path: /open}, upstream: a, access: public}]
";

/// A mock node that reports success for every request.
fn mock_node() -> SocketAddr {
    let node = Upstream::scripted(|_, request| {
        let line = request.lines().next().unwrap_or_default();
        let status =
            if line.contains("/leave") || line.contains("/replace") { "202 Accepted" } else { "200 OK" };
        Behavior::Respond(status, response_body(line))
    });
    node.address
}

fn response_body(request_line: &str) -> String {
    let route = request_line.split_once(" HTTP/").map_or(request_line, |(route, _)| route);
    let body = match route.split('?').next().unwrap_or_default() {
        "GET /v1/config" => return GATEWAY.to_owned(),
        "GET /v1/status" => json!(Status { role: RaftRole::Leader, quorum: true, ..Status::default() }),
        "GET /readyz/startup" => json!({"status": "ready"}),
        "GET /v1/overview" => json!(Overview::default()),
        "GET /v1/events" => json!(Events::default()),
        "GET /v1/upstreams" => json!(Upstreams::default()),
        "GET /v1/versions" => json!(Versions { quorum: true, ..Versions::default() }),
        "GET /v1/requests" => json!(FailedRequests::default()),
        "GET /v1/requests/0" => json!({
            "id": "0", "ended_ms": 1, "method": "GET", "address": "127.0.0.1", "attempts": 1, "status": 200,
            "limits": [], "head_us": 1,
        }),
        "POST /v1/cache/purge" => json!(CachePurged::default()),
        "POST /v1/cluster/init" => json!({"node": "n"}),
        "POST /v1/cluster/leave" | "POST /v1/cluster/replace" => json!(OperationStarted {
            id: Some(1),
            operation: None,
            finished: vec![FinishedOperation { id: 1, ..FinishedOperation::default() }],
        }),
        // The required fields of all other responses, and one entry for each list that would otherwise print
        // nothing.
        _ => json!({
            "quorum": true, "revision": 1, "purged": 0, "revisions": [{"revision": 1}], "operators": [{}],
            "orders": [{}],
        }),
    };
    body.to_string()
}

/// Runs a command whose standard output is a closed pipe.
fn unread(folder: &Path, args: &[&str]) -> Output {
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorumgate"));
    command.args(args).current_dir(folder).stdout(writer).stderr(Stdio::piped());
    command.output().expect("the binary was built")
}

/// Collects every command without subcommands, such as `cluster status` and `check`.
fn leaves(command: &clap::Command, path: &str, into: &mut BTreeSet<String>) {
    for below in command.get_subcommands() {
        let path = format!("{path} {}", below.get_name()).trim().to_owned();
        if below.has_subcommands() {
            leaves(below, &path, into);
        } else {
            into.insert(path);
        }
    }
}

/// Runs every command that prints, with its input files and a mock node. `check` runs one command in a
/// directory, and returns a description of any failure.
fn every_command(check: impl Fn(&Path, &[&str]) -> Option<String>) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let folder = folder.path();
    let write = |name: &str, text: &str| std::fs::write(folder.join(name), text).expect("written");
    write("gateway.yaml", GATEWAY);
    write("api.yaml", "{openapi: 3.1.0, paths: {/a: {get: {}}}}");
    write("bad.yaml", "routes: 1");
    write("keys.csv", "name,tenant,sha256");
    write("tenants.yaml", "tenants: {}");
    write(
        "kong.yaml",
        "{_format_version: '3.0', services: [{name: a, url: 'http://a', routes: [{name: a, paths: [/]}]}]}",
    );
    write(
        "ratelimit.yaml",
        "{domain: a, descriptors: [{key: a, rate_limit: {unit: hour, requests_per_unit: 9}}]}",
    );
    write(
        "prices.json",
        concat!(
            r#"{"a": {"litellm_provider": "openai", "mode": "embedding", "#,
            r#""max_input_tokens": 9, "input_cost_per_token": 1e-6}}"#
        ),
    );
    write("dev.secret", &"s".repeat(32));

    let node = mock_node().to_string();
    let free = |_| support::loopback(support::port()).to_string();
    let [listen, admin] = [0, 1].map(free);
    let mut cluster = Cluster::start(1, GATEWAY);
    cluster.terminate(0);
    let stopped = cluster.folder.path().join("node-1.yaml").display().to_string();
    let running = Cluster::start(1, GATEWAY);
    let real_node = running.nodes[0].admin.to_string();

    let commands: &[&[&str]] = &[
        &["check", "gateway.yaml"],
        &["check", "bad.yaml"],
        &["route", "explain", "--file", "gateway.yaml", "--host", "h", "--path", "/open"],
        &["openapi", "import", "api.yaml"],
        &["openapi", "diff", "api.yaml", "api.yaml"],
        &["openapi", "show", "a", "--admin", &node],
        &["apply", "gateway.yaml", "--admin", &node],
        &["plan", "gateway.yaml", "--admin", &node],
        &["confirm", "--admin", &node],
        &["history", "--admin", &node],
        &["show", "--admin", &node],
        &["diff", "1", "--admin", &node],
        &["rollback", "1", "--admin", &node],
        &["operator", "add", "a", "--admin", &node],
        &["operator", "list", "--admin", &node],
        &["operator", "remove", "a", "--admin", &node],
        &["audit", "--admin", &node],
        &["cookie-key", "rotate", "--admin", &node],
        &["idempotency", "purge", "--all", "--admin", &node],
        &["cache", "purge", "--route", "a", "--admin", &node],
        &["completions", "bash"],
        &["versions", "--admin", &node],
        &["upstreams", "--admin", &node],
        &["upstreams", "drain", "a", "http://127.0.0.1:1", "--admin", &node],
        &["upstreams", "undrain", "a", "http://127.0.0.1:1", "--admin", &node],
        &["cluster", "init", "--admin", &node],
        &["cluster", "join", "--admin", &node],
        &["cluster", "leave", "--admin", &node],
        &["cluster", "replace", "a", "b", "--admin", &node],
        &["cluster", "status", "--admin", &node],
        &["cluster", "verify", "--health", &node, "--voters", "a"],
        &["cluster", "recover", "--inspect", "--config", &stopped],
        &["cluster", "backup", "a.backup", "--admin", &real_node],
        &["cluster", "restore", "a.backup", "--inspect"],
        &["cluster", "calendar", "--admin", &node],
        &["key", "create", "a", "--admin", &node],
        &["key", "set", "a", "--clear-models", "--admin", &node],
        &["key", "pause", "a", "--admin", &node],
        &["key", "resume", "a", "--admin", &node],
        &["key", "find", "a", "--admin", &node],
        &["key", "import", "keys.csv", "--admin", &node],
        &["key", "list", "--admin", &node],
        &["key", "rotate", "a", "--overlap", "0s", "--admin", &node],
        &["key", "delete", "a", "--admin", &node],
        &["revoke", "--tenant", "a", "--admin", &node],
        &["tenant", "set", "a", "--plan", "gold", "--admin", &node],
        &["tenant", "import", "tenants.yaml", "--admin", &node],
        &["tenant", "close-period", "a", "--admin", &node],
        &["tenant", "list", "--admin", &node],
        &["tenant", "show", "a", "--admin", &node],
        &["tenant", "suspend", "a", "--admin", &node],
        &["tenant", "resume", "a", "--admin", &node],
        &["tenant", "unschedule", "a", "--admin", &node],
        &["tenant", "remove", "a", "--admin", &node],
        &["usage", "--admin", &node],
        &["quota", "grant", "a", "1", "--id", "a", "--admin", &node],
        &["quota", "reset", "a", "--admin", &node],
        &["quota", "grants", "--admin", &node],
        &["quota", "void", "a", "--id", "a", "--admin", &node],
        &["explain", "0", "--admin", &node],
        &["explain", "--tenant", "a", "--admin", &node],
        &["latency", "--admin", &node],
        &["top", "--admin", &node],
        &["incident", "--admin", &node],
        &["pki", "node-1"],
        &[
            "certificate",
            "add",
            "a",
            "--certificate",
            "pki/node-1.pem",
            "--key",
            "pki/node-1.key",
            "--admin",
            &node,
        ],
        &["certificate", "list", "--admin", &node],
        &["certificate", "renew", "a", "--admin", &node],
        &["certificate", "remove", "a", "--admin", &node],
        &["endpoint-set", "set", "a", "127.0.0.1:1", "--admin", &node],
        &["endpoint-set", "list", "--admin", &node],
        &["endpoint-set", "remove", "a", "--admin", &node],
        &["import", "kong", "kong.yaml"],
        &["import", "envoy-ratelimit", "ratelimit.yaml"],
        &["import", "litellm", "prices.json"],
        &["token", "--tenant", "acme"],
        &[
            "dev",
            "--upstream",
            "http://127.0.0.1:1",
            "--limit",
            "1/s",
            "--listen",
            &listen,
            "--admin",
            &admin,
        ],
        &["demo"],
        &["echo", "--listen", "127.0.0.1:0"],
    ];

    let mut missing = BTreeSet::new();
    leaves(&quorumgate::command::Cli::command(), "", &mut missing);
    missing.retain(|path| !SILENT.contains(&path.as_str()));
    let mut found = Vec::new();
    for args in commands {
        found.extend(check(folder, args).map(|what| format!("{args:?}: {what}")));
        missing.retain(|path| !args.join(" ").starts_with(path));
    }

    assert!(found.is_empty(), "{}", found.join("\n"));
    assert!(missing.is_empty(), "not covered: {missing:?}");
}

#[test]
fn every_command_exits_silently_on_a_closed_pipe() {
    every_command(|folder, args| {
        // when it runs with a closed pipe
        let output = unread(folder, args);

        // then it prints no error, and exits as if killed by SIGPIPE
        let printed = String::from_utf8_lossy(&output.stderr).into_owned();
        let is_quiet = output.status.code() == Some(READER_GONE) && printed.is_empty();
        (!is_quiet).then(|| format!("{}, {printed:?}", output.status))
    });
}

#[test]
fn every_command_prints_one_json_value_with_output_json() {
    every_command(|folder, args| {
        // when it runs with `--output json`
        let output = quorumgate(folder, &[args, &["--output", "json"]].concat());
        let lines = |bytes: &[u8]| -> Vec<serde_json::Value> {
            let text = String::from_utf8_lossy(bytes).into_owned();
            text.lines().map(|line| serde_json::from_str(line).unwrap_or_default()).collect()
        };

        // then it prints one value on one line or, if it has no result, a JSON error
        let result = lines(&output.stdout);
        let errors = lines(&output.stderr);
        let is_ok = if NO_JSON.contains(&args[0]) {
            let is_reported = |error: &serde_json::Value| {
                error["error"]
                    .as_str()
                    .is_some_and(|message| message.contains("does not support `--output json`"))
            };
            output.status.code() == Some(2)
                && result.is_empty()
                && errors.len() == 1
                && is_reported(&errors[0])
        } else {
            let is_done = matches!(output.status.code(), Some(0 | 1));
            is_done && result.len() == 1 && (result[0].is_object() || result[0].is_array())
        };
        (!is_ok).then(|| format!("{output:?}"))
    });
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /dev/full")]
fn an_output_that_cannot_be_written_is_an_error() {
    // given a full disk
    let folder = tempfile::tempdir().expect("a temporary folder");
    std::fs::write(folder.path().join("gateway.yaml"), GATEWAY).expect("written");
    let full = std::fs::OpenOptions::new().write(true).open("/dev/full").expect("Linux has it");

    // when a command writes there
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorumgate"));
    command.args(["check", "gateway.yaml"]).current_dir(folder.path()).stdout(full);
    let output = command.output().expect("the binary was built");

    // then it reports the error
    let printed = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{printed}");
    assert!(printed.starts_with("quorumgate: Cannot write to standard output: No space left"), "{printed}");

    // and an error still sets the exit code if standard error is closed
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorumgate"));
    command.args(["apply", "missing.yaml"]).current_dir(folder.path()).stderr(writer);
    assert_eq!(command.output().expect("the binary was built").status.code(), Some(2));

    // and an unreadable file does not prevent the others from being checked
    let checked = quorumgate(folder.path(), &["check", "missing.yaml", "gateway.yaml"]);
    let printed = String::from_utf8_lossy(&checked.stdout);
    assert_eq!(checked.status.code(), Some(1), "{printed}");
    assert!(
        printed.starts_with("missing.yaml: error: No such file")
            && printed.ends_with("gateway.yaml: valid\n"),
        "{printed}"
    );
}
