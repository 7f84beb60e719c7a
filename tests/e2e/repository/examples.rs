//! Runs the commands of `docs/start/first-cluster.md` as they are printed, but on free ports.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::support::{
    assert_timing, has_timed_out, loopback, ok, port, quorumgate, request, retry_on_stall, wait_until,
};

/// The default ports of `quorumgate echo` and of `--admin`.
const ECHO_PORT: u16 = 9000;
const ADMIN_PORT: u16 = 9101;

/// A free port for each port that the page and the example files use.
#[derive(Default)]
struct Ports(BTreeMap<u16, u16>);

impl Ports {
    fn address(&mut self, documented: u16) -> SocketAddr {
        loopback(*self.0.entry(documented).or_insert_with(port))
    }

    /// Replaces the port of every loopback address in `text`.
    fn rewrite(&mut self, text: &str) -> String {
        let mut parts = text.split("127.0.0.1:");
        let mut rewritten = parts.next().expect("a split has a first part").to_owned();
        for part in parts {
            let (digits, rest) = part.split_at(part.bytes().take_while(u8::is_ascii_digit).count());
            rewritten += &self.address(digits.parse().expect("a port")).to_string();
            rewritten += rest;
        }
        rewritten
    }

    /// A command of the page. If it relies on a default address, it gets a flag with the free one.
    fn command(&mut self, folder: &Path, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorumgate"));
        command.args(args).current_dir(folder);
        let (flag, default_port) = match args {
            ["echo", ..] => ("--listen", ECHO_PORT),
            ["cluster", ..] => ("--admin", ADMIN_PORT),
            _ => return command,
        };

        // The flag must not hide a change of the default.
        let help = ok(&quorumgate(folder, &[args, &["--help"]].concat()));
        assert!(help.contains(&format!(" {}]", loopback(default_port))), "{help}");
        command.arg(flag).arg(self.address(default_port).to_string());
        command
    }
}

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
    retry_on_stall(start_first_cluster);
}

fn start_first_cluster() {
    // given a copy of the example files
    let temporary = tempfile::tempdir().expect("a temporary folder");
    let folder = temporary.path();
    let mut ports = Ports::default();
    copy_examples(folder, &mut ports);

    // when each line of the block is executed
    let lines = documented_commands();
    let mut running = Background(Vec::new());
    let mut token = String::new();
    for line in &lines {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words.as_slice() {
            // Replaced by the temporary folder and the binary under test.
            ["cargo", "build", ..] | ["cd", ..] => {}
            ["head", ..] => assert!(shell(folder, line).success(), "{line}"),
            ["quorumgate", args @ .., "&"] => {
                running.0.push(background(ports.command(folder, args)));
                wait_until_it_listens(args, &mut ports);
            }
            ["quorumgate", args @ ..] => run_and_check(ports.command(folder, args), args),
            [assignment, args @ ..] if assignment.starts_with("TOKEN=$(quorumgate") => {
                let args: Vec<&str> = args.iter().map(|word| word.trim_end_matches(')')).collect();
                token = ok(&quorumgate(folder, &args));
            }
            ["curl", .., url] => expect_200(&ports.rewrite(url), &token, true),
            other => panic!("unrecognized command: {other:?}"),
        }
    }

    // then every step was present
    for step in ["quorumgate pki", "quorumgate check", "quorumgate run", "quorumgate cluster", "curl -i"] {
        assert!(lines.iter().any(|line| line.starts_with(step)), "{step} is missing: {lines:?}");
    }

    // and the nodes that join automatically serve the route too
    for documented in [8102, 8103] {
        expect_200(&format!("http://{}/orders/1", ports.address(documented)), &token, false);
    }
}

fn run_and_check(mut command: Command, args: &[&str]) {
    if args == ["cluster", "status"] {
        // The page says to repeat it. On a busy machine, another node may lead by now.
        wait_until("the status names a leader", || {
            let done = command.output().expect("the binary was built");
            let has_leader = String::from_utf8_lossy(&done.stdout).contains("leader    node-");
            if done.status.success() && has_leader { Ok(()) } else { Err(done) }
        });
        return;
    }

    let done = command.output().expect("the binary was built");
    if !done.status.success() {
        let is_peer_late = String::from_utf8_lossy(&done.stderr).contains("cannot determine whether peer");
        assert_timing!(!is_peer_late && !has_timed_out(&done), "{args:?}: {done:?}");
        panic!("{args:?}: {done:?}");
    }

    if let ["check", files @ ..] = args {
        let output = String::from_utf8_lossy(&done.stdout);
        assert_eq!(output.matches(": valid").count(), files.len(), "{output}");
        assert_eq!(output.matches("warning").count(), 0, "{output}");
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

fn copy_examples(to: &Path, ports: &mut Ports) {
    let from: PathBuf = Path::new(env!("CARGO_MANIFEST_DIR")).join("config/examples/three");
    for entry in std::fs::read_dir(from).expect("the examples are there") {
        let file = entry.expect("an entry is readable").path();
        // Skip the secrets and data that running the examples in place leaves behind.
        if file.extension().is_some_and(|extension| extension == "yaml") {
            let text = ports.rewrite(&std::fs::read_to_string(&file).expect("the example is readable"));
            std::fs::write(to.join(file.file_name().expect("it has a name")), text).expect("written");
        }
    }
}

fn shell(folder: &Path, line: &str) -> std::process::ExitStatus {
    Command::new("sh").args(["-c", line]).current_dir(folder).status().expect("there is a shell")
}

fn background(mut command: Command) -> Child {
    command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("the binary was built")
}

/// Replaces the pause between typed commands.
fn wait_until_it_listens(args: &[&str], ports: &mut Ports) {
    let documented = match args {
        ["run", "--config", file] => {
            let number: u16 = file.trim_matches(|c: char| !c.is_ascii_digit()).parse().expect("node-N.yaml");
            9100 + number
        }
        _ => ECHO_PORT,
    };
    let address = ports.address(documented);
    wait_until(&format!("{args:?} listens on {address}"), || TcpStream::connect(address));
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
