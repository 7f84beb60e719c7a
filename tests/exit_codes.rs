//! A script knows by the exit code how a command went, and people read on a terminal what to do next.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::process::{Command, Output, Stdio};

use crate::support::{self, Cluster, quorumgate};

const GATEWAY: &str = "
upstreams: {echo: {endpoints: [\"http://@UPSTREAM@\"]}}
routes: [{name: open, match: {path: /open}, upstream: echo, access: public}]
";

type Run<'a> = &'a dyn Fn(&[&str]) -> Output;

/// The error that a program is told.
fn error(ended: &Output) -> String {
    let said = String::from_utf8_lossy(&ended.stderr);
    let last: serde_json::Value =
        serde_json::from_str(said.lines().last().unwrap_or_default()).unwrap_or_default();
    last["error"].as_str().unwrap_or_else(|| panic!("no error in {said}")).to_owned()
}

#[test]
fn a_script_knows_by_the_exit_code_how_a_command_went() {
    // given a cluster of one node
    let cluster = Cluster::start(1, GATEWAY);
    let folder = cluster.folder.path();
    std::fs::write(folder.join("bad.yaml"), "routes: 1").expect("written");
    let nobody = support::loopback(support::port()).to_string();
    let route = ["route", "explain", "--file", "gateway.yaml", "--host", "h", "--path"];
    let (open, other) = ([&route[..], &["/open"]].concat(), [&route[..], &["/other"]].concat());
    let at_node = |args: &[&str]| cluster.run(args);
    let here = |args: &[&str]| quorumgate(folder, args);
    let cases: [(i32, Run<'_>, &[&str], &str); 12] = [
        // when a command does what it was asked to, or its answer is yes
        (0, &at_node, &["apply", "gateway.yaml"], ""),
        (0, &at_node, &["cluster", "status"], ""),
        (0, &here, &["check", "gateway.yaml"], ""),
        (0, &here, &open, ""),
        // when the answer is no
        (1, &here, &["check", "gateway.yaml", "bad.yaml"], ""),
        (1, &here, &other, ""),
        // when it does not, then it says what to do
        (2, &at_node, &["apply", "bad.yaml"], "wanted"),
        (2, &at_node, &["apply", "gateway.yaml", "--expect", "9"], "wanted 9"),
        (2, &at_node, &["operator", "remove", "bob"], "`quorumgate operator list` shows all"),
        (2, &at_node, &["cluster", "leave", "node-9"], "start a new node"),
        (2, &here, &["cluster", "status", "--admin", &nobody], "does the node run"),
        (2, &here, &["token", "--tenant", "a", "--secret-file", "none"], "--secret-file names the one"),
    ];
    for (code, run, args, advice) in cases {
        // then the code says so, the same for people and for programs
        let ended = run(args);
        assert_eq!(ended.status.code(), Some(code), "{args:?}: {ended:?}");
        let for_program = run(&[args, &["--output", "json"]].concat());
        assert_eq!(for_program.status.code(), Some(code), "{args:?}: {for_program:?}");
        if code == 2 {
            let said = String::from_utf8_lossy(&ended.stderr).into_owned();
            let why = error(&for_program);
            assert!(said.contains(advice), "{said}");
            assert_eq!(said, format!("quorumgate: {why}\n"));
        }
    }
    // and a node that does not answer hides none of the others
    let alive = cluster.nodes[0].admin.to_string();
    let ended = here(&["upstreams", "--admin", &nobody, "--admin", &alive]);
    let shown = String::from_utf8_lossy(&ended.stdout).into_owned();
    assert!(ended.status.code() == Some(2) && shown.contains("echo"), "{ended:?}");
    assert!(String::from_utf8_lossy(&ended.stderr).contains(&nobody), "{ended:?}");
    // and what is no command at all is refused by the same code
    assert_eq!(here(&["status"]).status.code(), Some(2));
}

#[test]
fn colours_are_for_terminals_and_for_those_who_want_them() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let is_coloured = |variables: &[(&str, &str)]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorumgate"));
        for name in ["NO_COLOR", "CLICOLOR", "CLICOLOR_FORCE"] {
            command.env_remove(name);
        }
        let ended = command.arg("chekc").envs(variables.iter().copied()).current_dir(folder.path()).output();
        let said = ended.expect("the binary was built").stderr;
        assert!(!said.is_empty());
        said.contains(&0x1b)
    };
    // given a mistake, whose text has colours where somebody insists on them
    assert!(is_coloured(&[("CLICOLOR_FORCE", "1")]));
    // then there are none in a file or a pipe, and none for those who want none
    assert!(!is_coloured(&[]));
    assert!(!is_coloured(&[("CLICOLOR_FORCE", "1"), ("NO_COLOR", "1")]));
}

#[test]
fn whoever_waits_for_long_is_told_what_for() {
    // given a node that takes its time
    let listener = TcpListener::bind(("127.0.0.1", 0)).expect("a free port");
    let admin = listener.local_addr().expect("it is bound").to_string();
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorumgate"))
        .args(["history", "--admin", &admin])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the binary was built");
    let (mut stream, _) = listener.accept().expect("it is asked");
    // when an operator waits, then the command says what for
    let mut said = String::new();
    let mut lines = BufReader::new(command.stderr.take().expect("it is piped"));
    lines.read_line(&mut said).expect("it can be read");
    assert_eq!(said, format!("GET http://{admin}/v1/revisions: waiting for the answer …\n"));
    // and goes on when the answer comes
    stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}").expect("it still waits");
    lines.read_to_string(&mut said).expect("it can be read");
    assert!(command.wait().expect("it ends").success(), "{said}");
}
