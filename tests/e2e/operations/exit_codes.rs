//! Commands report their outcome by exit code, and their errors say what to do.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::process::{Command, Output, Stdio};

use crate::support::{self, Cluster, quorumgate};

const GATEWAY: &str = "
upstreams: {echo: {endpoints: [\"http://@UPSTREAM@\"]}}
routes: [{name: open, match: {path: /open}, upstream: echo, access: public}]
";

type Run<'a> = &'a dyn Fn(&[&str]) -> Output;

/// The error message in JSON output.
fn error(ended: &Output) -> String {
    let message = String::from_utf8_lossy(&ended.stderr);
    let last: serde_json::Value =
        serde_json::from_str(message.lines().last().unwrap_or_default()).unwrap_or_default();
    last["error"].as_str().unwrap_or_else(|| panic!("no error in {message}")).to_owned()
}

#[test]
fn the_exit_code_reports_the_outcome_of_a_command() {
    // given a cluster of one node
    let cluster = Cluster::start(1, GATEWAY);
    let folder = cluster.folder.path();
    std::fs::write(folder.join("bad.yaml"), "routes: 1").expect("written");
    let unused_address = support::loopback(support::port()).to_string();
    let route = ["route", "explain", "--file", "gateway.yaml", "--host", "h", "--path"];
    let (open, other) = ([&route[..], &["/open"]].concat(), [&route[..], &["/other"]].concat());
    let at_node = |args: &[&str]| cluster.run(args);
    let here = |args: &[&str]| quorumgate(folder, args);

    let cases: [(i32, Run<'_>, &[&str], &str); 12] = [
        // when a command succeeds
        (0, &at_node, &["apply", "gateway.yaml"], ""),
        (0, &at_node, &["cluster", "status"], ""),
        (0, &here, &["check", "gateway.yaml"], ""),
        (0, &here, &open, ""),
        // when its result is negative
        (1, &here, &["check", "gateway.yaml", "bad.yaml"], ""),
        (1, &here, &other, ""),
        // when it fails, then it says what to do
        (2, &at_node, &["apply", "bad.yaml"], "expected"),
        (2, &at_node, &["apply", "gateway.yaml", "--expect-revision", "9"], "not 9"),
        (2, &at_node, &["operator", "remove", "bob"], "`quorumgate operator list` shows all"),
        (2, &at_node, &["cluster", "leave", "node-9"], "start a new node"),
        (2, &here, &["cluster", "status", "--admin", &unused_address], "the node is running"),
        (2, &here, &["token", "--tenant", "a", "--secret-file", "none"], "(--secret-file)"),
    ];

    for (code, run, args, advice) in cases {
        // then the code is the same for text and JSON output
        let ended = run(args);
        assert_eq!(ended.status.code(), Some(code), "{args:?}: {ended:?}");
        let for_program = run(&[args, &["--output", "json"]].concat());
        assert_eq!(for_program.status.code(), Some(code), "{args:?}: {for_program:?}");
        if code == 2 {
            let message = String::from_utf8_lossy(&ended.stderr).into_owned();
            let why = error(&for_program);
            assert!(message.contains(advice), "{message}");
            assert_eq!(message, format!("quorumgate: {why}\n"));
        }
    }

    // and an unreachable node does not hide the output of the others
    let alive = cluster.nodes[0].admin.to_string();
    let ended = here(&["upstreams", "--admin", &unused_address, "--admin", &alive]);
    let shown = String::from_utf8_lossy(&ended.stdout).into_owned();
    assert!(ended.status.code() == Some(2) && shown.contains("echo"), "{ended:?}");
    assert!(String::from_utf8_lossy(&ended.stderr).contains(&unused_address), "{ended:?}");

    // and an unknown command has the same code
    assert_eq!(here(&["status"]).status.code(), Some(2));
}

#[test]
fn colors_are_used_on_terminals_or_on_request() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let is_coloured = |variables: &[(&str, &str)]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorumgate"));
        for name in ["NO_COLOR", "CLICOLOR", "CLICOLOR_FORCE"] {
            command.env_remove(name);
        }
        let ended = command.arg("chekc").envs(variables.iter().copied()).current_dir(folder.path()).output();
        let message = ended.expect("the binary was built").stderr;
        assert!(!message.is_empty());
        message.contains(&0x1b)
    };

    // given a diagnostic, which is colored when that is forced
    assert!(is_coloured(&[("CLICOLOR_FORCE", "1")]));

    // then it has no colors in a pipe, or with NO_COLOR
    assert!(!is_coloured(&[]));
    assert!(!is_coloured(&[("CLICOLOR_FORCE", "1"), ("NO_COLOR", "1")]));
}

#[test]
fn a_slow_call_prints_what_it_is_waiting_for() {
    // given a slow node
    let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a free port");
    let admin = listener.local_addr().expect("it is bound").to_string();
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorumgate"))
        .args(["history", "--admin", &admin])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary was built");
    let (mut stream, _) = listener.accept().expect("it is asked");

    // when the command waits, then it names the call
    let mut message = String::new();
    let mut lines = BufReader::new(command.stderr.take().expect("it is piped"));
    lines.read_line(&mut message).expect("it can be read");
    assert_eq!(message, format!("GET http://{admin}/v1/revisions: waiting for the response …\n"));

    // and continues when the response arrives
    stream
        .write_all(
            b"HTTP/1.1 200 OK\r\ncontent-length: 43\r\n\r\n{\"revision\":1,\"quorum\":true,\"revisions\":[]}",
        )
        .expect("it still waits");
    lines.read_to_string(&mut message).expect("it can be read");
    assert!(command.wait().expect("it ends").success(), "{message}");
}
