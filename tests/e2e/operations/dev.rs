//! `quorumgate dev`: one node in front of a service, without a node file.

use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};

use crate::support::{Upstream, loopback, port, request, until_decided, wait_until};

/// Stops the process when it is dropped.
struct Dev {
    process: Child,
    listen: SocketAddr,
}

impl Dev {
    fn start(upstream: SocketAddr, args: &[&str]) -> Self {
        Self::spawn(&[&["--upstream", &format!("http://{upstream}")], args].concat(), Stdio::inherit())
    }

    fn spawn(args: &[&str], stderr: Stdio) -> Self {
        let listen = loopback(port());
        let admin = loopback(port());
        let process = Command::new(env!("CARGO_BIN_EXE_quorumgate"))
            .arg("dev")
            .args(["--listen", &listen.to_string(), "--admin", &admin.to_string()])
            .args(args)
            .stdout(Stdio::null())
            .stderr(stderr)
            .spawn()
            .expect("the binary was built");
        let dev = Self { process, listen };
        wait_until("dev is ready", || {
            request(admin, "GET", "/readyz", &[], "").is_ok_and(|response| response.status == 200)
        });
        dev
    }

    fn status(&self, method: &str, path: &str, body: &str) -> u16 {
        until_decided(|| request(self.listen, method, path, &[], body).expect("it listens")).status
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        // These fail only if it has already exited.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn dev_limits_a_service_from_its_first_minute() {
    // given a service, and one command
    let upstream = Upstream::start();
    let dev = Dev::start(upstream.address, &["--limit", "5/h"]);

    // when six requests arrive, then five are served and the sixth gets Retry-After
    assert_eq!([(); 6].map(|()| dev.status("GET", "/", "")), [200, 200, 200, 200, 200, 429]);
}

#[test]
fn dev_puts_a_budget_in_front_of_a_model_server() {
    // given a server that reports 300 tokens per request, and a budget of 700
    let usage = r#"{"usage":{"prompt_tokens":290,"completion_tokens":10}}"#;
    let server = Upstream::responding(usage);
    let dev = Dev::start(server.address, &["--budget", "700", "--period", "never", "--model", "org/smol:1b"]);

    // when three requests arrive, then the third does not fit
    let body = r#"{"model":"org/smol:1b","max_tokens":10}"#;
    assert_eq!([(); 3].map(|()| dev.status("POST", "/v1/chat/completions", body)), [200, 200, 429]);
    assert_eq!(server.served(), 2);
}

#[test]
fn dev_needs_no_limit_and_takes_a_profile() {
    let upstream = Upstream::start();
    for (args, status) in [(&[][..], 400), (&["--profile", "transparent"], 200)] {
        let dev = Dev::start(upstream.address, args);
        assert_eq!([dev.status("GET", "/", ""), dev.status("GET", "/a%2Fb", "")], [200, status]);
    }
}

#[test]
fn dev_reloads_its_file_and_outlasts_an_invalid_one() {
    let folder = tempfile::tempdir().expect("a directory");
    let file = folder.path().join("gateway.yaml");
    let log = folder.path().join("log");
    let write = |status: &str| {
        let route = format!("{{name: r, match: {{path: /}}, access: public, respond: {{status: {status}}}}}");
        std::fs::write(&file, format!("upstreams: {{}}\nroutes: [{route}]\n")).expect("written");
    };
    write("200");
    let stderr = std::fs::File::create(&log).expect("created");
    let dev = Dev::spawn(&["--config", &file.to_string_lossy()], stderr.into());

    write("oops");
    wait_until("the error is printed", || {
        std::fs::read_to_string(&log).is_ok_and(|text| text.contains("oops"))
    });
    assert_eq!(dev.status("GET", "/", ""), 200);

    write("202");
    wait_until("the change is served", || dev.status("GET", "/", "") == 202);
}
