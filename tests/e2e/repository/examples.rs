//! Runs the commands of `docs/start/first-cluster.md` as they are printed.

use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::support::{quorumgate, request, wait_until};

/// Every address that the example files and the echo upstream use.
const PORTS: [u16; 10] = [7101, 7102, 7103, 8101, 8102, 8103, 9000, 9101, 9102, 9103];

/// Background processes, killed when the test ends.
struct Background(Vec<Child>);

impl Drop for Background {
    fn drop(&mut self) {
        for child in &mut self.0 {
            // It may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

#[test]
fn the_commands_for_a_first_cluster_work_as_printed() {
    // given a copy of the example files, and free ports
    let folder = tempfile::tempdir().expect("a temporary folder");
    copy_examples(folder.path());
    let taken = PORTS.into_iter().find(|port| TcpListener::bind(("127.0.0.1", *port)).is_err());
    if let Some(port) = taken {
        println!("port {port} is taken on this machine: only the files are checked");
    }
    let mut running = Background(Vec::new());
    let mut token = String::new();
    let mut seen = Vec::new();
    // when each line of the block is executed
    for line in documented_commands() {
        let words: Vec<&str> = line.split_whitespace().collect();
        seen.push(words[..words.len().min(2)].join(" "));
        match words.as_slice() {
            // Replaced by the temporary folder and the binary under test.
            ["cargo", "build", ..] | ["cd", ..] => {}
            ["head", ..] => assert!(shell(folder.path(), &line).success(), "{line}"),
            _ if taken.is_some() && !matches!(words[..], ["quorumgate", "pki" | "check", ..]) => {}
            ["quorumgate", args @ .., "&"] => {
                running.0.push(background(folder.path(), args));
                wait_until_it_listens(args);
            }
            ["quorumgate", args @ ..] => {
                let done = quorumgate(folder.path(), args);
                let output = String::from_utf8_lossy(&done.stdout).into_owned();
                let error = String::from_utf8_lossy(&done.stderr).into_owned();
                assert!(done.status.success(), "{line}\n{output}{error}");
                match args {
                    ["check", files @ ..] => {
                        assert_eq!(output.matches(": valid").count(), files.len(), "{output}");
                        assert_eq!(output.matches("warning").count(), 0, "{output}");
                    }
                    ["cluster", "status"] => assert!(output.contains("leader    node-1"), "{output}"),
                    _ => {}
                }
            }
            [assignment, args @ ..] if assignment.starts_with("TOKEN=$(quorumgate") => {
                let args: Vec<&str> = args.iter().map(|word| word.trim_end_matches(')')).collect();
                let minted = quorumgate(folder.path(), &args);
                assert!(minted.status.success(), "{}", String::from_utf8_lossy(&minted.stderr));
                token = String::from_utf8_lossy(&minted.stdout).trim().to_owned();
            }
            ["curl", .., url] => expect_200(url, &token, true),
            other => panic!("unrecognized command: {other:?}"),
        }
    }
    // then every step was present
    for step in ["quorumgate pki", "quorumgate check", "quorumgate run", "quorumgate cluster", "curl -i"] {
        assert!(seen.iter().any(|line| line == step), "{step} is missing: {seen:?}");
    }
    if taken.is_none() {
        // and the nodes that join automatically serve the route too
        for port in [8102, 8103] {
            expect_200(&format!("http://127.0.0.1:{port}/orders/1"), &token, false);
        }
    }
}

#[test]
fn the_single_node_example_is_valid() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let done = quorumgate(root, &["check", "config/examples/single.yaml"]);
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stdout));
}

/// The lines of the page's first shell block, without comments.
fn documented_commands() -> Vec<String> {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/start/first-cluster.md");
    let text = std::fs::read_to_string(file).expect("the page is readable");
    let (_, section) = text.split_once("## Start three nodes").expect("the section exists");
    let (_, block) = section.split_once("```sh\n").expect("it has a block of commands");
    let (block, _) = block.split_once("```").expect("the block ends");
    let lines = block.lines().map(|line| line.split(" #").next().unwrap_or("").trim().to_owned());
    lines.filter(|line| !line.is_empty()).collect()
}

fn copy_examples(to: &Path) {
    let from: PathBuf = Path::new(env!("CARGO_MANIFEST_DIR")).join("config/examples/three");
    for entry in std::fs::read_dir(from).expect("the examples are there") {
        let file = entry.expect("an entry is readable").path();
        // Skip the secrets and data that running the examples in place leaves behind.
        if file.extension().is_some_and(|extension| extension == "yaml") {
            std::fs::copy(&file, to.join(file.file_name().expect("it has a name"))).expect("copied");
        }
    }
}

fn shell(folder: &Path, line: &str) -> std::process::ExitStatus {
    Command::new("sh").args(["-c", line]).current_dir(folder).status().expect("there is a shell")
}

fn background(folder: &Path, args: &[&str]) -> Child {
    Command::new(env!("CARGO_BIN_EXE_quorumgate"))
        .args(args)
        .current_dir(folder)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("the binary was built")
}

/// Replaces the pause between typed commands.
fn wait_until_it_listens(args: &[&str]) {
    let port = match args {
        ["run", "--config", file] => {
            let number: u16 = file.trim_matches(|c: char| !c.is_ascii_digit()).parse().expect("node-N.yaml");
            9100 + number
        }
        _ => 9000,
    };
    wait_until(&format!("{args:?} listens on {port}"), || std::net::TcpStream::connect(("127.0.0.1", port)));
}

/// `is_open`: the node has reported that it serves. Other nodes refuse connections until they have joined.
fn expect_200(url: &str, token: &str, is_open: bool) {
    let address = url.trim_start_matches("http://");
    let (address, path) = address.split_once('/').expect("the URL has a path");
    let address: SocketAddr = address.parse().expect("an address");
    let bearer = format!("Bearer {token}");
    let answer = wait_until(&format!("{url} is served"), || {
        match request(address, "GET", &format!("/{path}"), &[("authorization", &bearer)], "") {
            Ok(answer) if answer.status == 503 => Err(answer.body),
            Ok(answer) => Ok(answer),
            Err(error) if is_open => panic!("{url}: {error}"),
            Err(error) => Err(error.to_string()),
        }
    });
    assert!(answer.status == 200 && answer.header("ratelimit").is_some(), "{url}: {answer:?}");
}
