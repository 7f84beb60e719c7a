//! A cluster of real processes, and its default gateway configuration.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use config::ids::NodeName;
use quorumgate::command::pki::write_pki;
use quorumgate::command::token;
use tempfile::TempDir;

use super::{
    Response, TIMEOUT, Upstream, assert_timing, has_timed_out, is_strict, loopback, ok, poll, port,
    quorumgate, request, until_decided, wait_until,
};

/// An environment variable that has a different value in each node's process.
pub const OWN_SECRET: &str = "QUORUMGATE_OWN_SECRET";

/// The value of [`OWN_SECRET`] on `node`.
pub fn own_secret(node: &str) -> String {
    format!("a-test-secret-that-no-node-has-but-{node}")
}

/// The program that the nodes run. `TEST_NODE_BINARY` selects another build, such as that of a release.
fn node_binary() -> String {
    std::env::var("TEST_NODE_BINARY").unwrap_or_else(|_| env!("CARGO_BIN_EXE_quorumgate").to_owned())
}

/// One node's process.
pub struct Node {
    pub name: String,
    pub http: SocketAddr,
    pub admin: SocketAddr,
    pub peers: SocketAddr,
    pub file: PathBuf,
    child: Option<Child>,
}

impl Node {
    /// Writes a node configuration into `folder`. `at` has the peer, client and admin addresses. `others` may
    /// include the node itself. `http_keys` is appended to `http`, and starts with a comma.
    fn configure(
        folder: &Path,
        name: &str,
        at: [SocketAddr; 3],
        others: &[(String, SocketAddr)],
        http_keys: &str,
        settings: &str,
    ) -> Self {
        let [peers, http, admin] = at;
        let listed: String = others
            .iter()
            .filter(|(other, _)| other != name)
            .map(|(other, address)| format!("    {other}: {address}\n"))
            .collect();
        let listed = if listed.is_empty() { listed } else { format!("  peers:\n{listed}") };

        // No load balancer needs time to notice a shutdown, unless the test sets its own limits.
        let limits = if settings.contains("limits:") { "" } else { "limits: {drain_delay: 0s}\n" };
        let text = format!(
            "name: {name}\ndata: data/{name}\n\
             http: {{listen: \"{http}\", workers: 1{http_keys}}}\nadmin: {{listen: \"{admin}\"}}\n{limits}\
             cluster:\n  listen: {peers}\n{listed}\
             \x20 tls: {{ca: pki/ca.pem, certificate: pki/{name}.pem, key: pki/{name}.key}}\n{settings}"
        );

        let file = folder.join(format!("{name}.yaml"));
        std::fs::write(&file, text).expect("written");
        Self { name: name.to_owned(), http, admin, peers, file, child: None }
    }
}

/// A cluster of real processes in a temporary directory.
pub struct Cluster {
    pub nodes: Vec<Node>,
    pub upstream: Upstream,
    pub folder: TempDir,
    /// Appended to the configuration of each node, including those added later.
    settings: String,
}

impl Cluster {
    /// Starts `count` nodes, bootstraps the cluster on the first, and applies `gateway`, with `@UPSTREAM@`
    /// replaced by the address of the upstream.
    pub fn start(count: usize, gateway: &str) -> Self {
        Self::start_with(count, gateway, "")
    }

    /// Like [`Cluster::start`], for a test that an election would invalidate. Unless the run is strict, the
    /// leader may stall for seconds.
    pub fn start_with_stable_leader(count: usize, gateway: &str) -> Self {
        Self::start_with(count, gateway, if is_strict() { "" } else { "  election_timeout: 5s\n" })
    }

    /// Like [`Cluster::start`], with `settings` appended to each node configuration. Leading indented lines
    /// continue `cluster`.
    pub fn start_with(count: usize, gateway: &str, settings: &str) -> Self {
        Self::start_with_http(count, gateway, "", settings)
    }

    /// Like [`Cluster::start_with`], with `http_keys` appended to each node's `http`. They start with a
    /// comma.
    pub fn start_with_http(count: usize, gateway: &str, http_keys: &str, settings: &str) -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let upstream = Upstream::start();
        let names: Vec<String> = (1..=count).map(|number| format!("node-{number}")).collect();

        // Not through the CLI, whose process would first spend 60 ms on seeding its random generator.
        let node_names: Vec<NodeName> =
            names.iter().map(|name| NodeName::parse(name).expect("a valid name")).collect();
        write_pki(&folder.path().join("pki"), &node_names).expect("the folder is new");
        std::fs::write(folder.path().join("dev.secret"), "a-test-secret-that-protects-nothing-at-all\n")
            .expect("written");

        let addresses: Vec<[SocketAddr; 3]> =
            names.iter().map(|_| [(); 3].map(|()| loopback(port()))).collect();
        let others: Vec<(String, SocketAddr)> =
            names.iter().cloned().zip(addresses.iter().map(|[cluster, ..]| *cluster)).collect();
        let place = |(name, at): (&String, &[SocketAddr; 3])| {
            Node::configure(folder.path(), name, *at, &others, http_keys, settings)
        };
        let nodes = names.iter().zip(&addresses).map(place).collect();

        let mut cluster = Self { nodes, upstream, folder, settings: settings.to_owned() };
        for index in 0..count {
            cluster.start_node(index);
        }
        for index in 0..count {
            cluster.wait(index, "/livez", "live", |response| response.status == 200);
        }

        // A stalled peer makes the command fail before it creates anything.
        let initialized = wait_until("every peer responds to `cluster init`", || {
            let output = cluster.cluster(0, &["init"]);
            let is_peer_late =
                String::from_utf8_lossy(&output.stderr).contains("cannot determine whether peer");
            if is_peer_late && !output.status.success() { Err(output) } else { Ok(output) }
        });
        ok(&initialized);
        for index in 0..count {
            cluster.wait(index, "/v1/status", "one of all the voters", |response| {
                let status: serde_json::Value = serde_json::from_str(&response.body).unwrap_or_default();
                let members = status["members"].as_array().map_or(&[][..], Vec::as_slice);
                members.len() == count && members.iter().all(|member| member["voter"] == true)
            });
        }

        cluster.activate(gateway);
        cluster.wait_until_ready();
        cluster
    }

    /// Starts another node, which joins the existing ones automatically. Returns its index.
    pub fn add_node(&mut self) -> usize {
        let settings = self.settings.clone();
        let index = self.configure_node(self.nodes.len(), &settings);
        ok(&quorumgate(self.folder.path(), &["pki", "--out", "pki", &self.nodes[index].name]));
        self.start_node(index);
        index
    }

    /// Writes the configuration of another node, with the first `peers` nodes as its peers and `settings` as
    /// in [`Cluster::start_with`]. Returns its index.
    pub fn configure_node(&mut self, peers: usize, settings: &str) -> usize {
        let name = format!("node-{}", self.nodes.len() + 1);
        let others: Vec<(String, SocketAddr)> =
            self.nodes[..peers].iter().map(|node| (node.name.clone(), node.peers)).collect();
        let at = [(); 3].map(|()| loopback(port()));
        self.nodes.push(Node::configure(self.folder.path(), &name, at, &others, "", settings));
        self.nodes.len() - 1
    }

    /// Changes the peer address of a stopped node, in its own configuration only.
    pub fn move_node(&mut self, index: usize) -> SocketAddr {
        let node = &mut self.nodes[index];
        let (old, new) = (node.peers, loopback(port()));
        let text = std::fs::read_to_string(&node.file).expect("readable");
        let moved = text.replace(&format!("listen: {old}"), &format!("listen: {new}"));
        assert_ne!(moved, text, "the file names the old address");
        std::fs::write(&node.file, moved).expect("written");
        node.peers = new;
        new
    }

    /// Runs `quorumgate cluster …` against the admin API of a node.
    pub fn cluster(&self, index: usize, args: &[&str]) -> Output {
        let admin = self.nodes[index].admin.to_string();
        let args = [&["cluster"], args, &["--admin", &admin]].concat();
        quorumgate(self.folder.path(), &args)
    }

    pub fn start_node(&mut self, index: usize) {
        self.start_as(index, Command::new(node_binary()));
    }

    /// Starts a node with a file size limit, which acts like a full disk even for root.
    #[cfg(target_os = "linux")]
    pub fn start_node_with_full_disk(&mut self, index: usize) {
        self.start_node_with_ulimit(index, "-f 128");
    }

    /// Starts a node under `ulimit` with these options.
    pub fn start_node_with_ulimit(&mut self, index: usize, options: &str) {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("ulimit {options}; exec \"$0\" \"$@\""), &node_binary()]);
        self.start_as(index, shell);
    }

    /// Sets a file size limit on a running node.
    #[cfg(target_os = "linux")]
    pub fn fill_disk(&self, index: usize) {
        let child = self.nodes[index].child.as_ref().expect("it is running");
        let pid = rustix::process::Pid::from_child(child);
        let limit = rustix::process::Rlimit { current: Some(128 << 10), maximum: Some(128 << 10) };
        rustix::process::prlimit(Some(pid), rustix::process::Resource::Fsize, limit)
            .expect("a child of this process");
    }

    /// The exit status, if the process has exited.
    pub fn exit_status(&mut self, index: usize) -> Option<std::process::ExitStatus> {
        let child = self.nodes[index].child.as_mut().expect("it was started");
        let status = child.try_wait().expect("it can be waited for")?;
        self.nodes[index].child = None;
        Some(status)
    }

    /// Waits until a process exits, calling `meanwhile` repeatedly.
    pub fn wait_for_exit(&mut self, index: usize, meanwhile: impl Fn(&Self)) -> std::process::ExitStatus {
        wait_until(&format!("{} exits", self.nodes[index].name), || {
            let status = self.exit_status(index);
            if status.is_none() {
                meanwhile(self);
            }
            status
        })
    }

    fn start_as(&mut self, index: usize, mut command: Command) {
        // The mock services are on loopback, which this machine's `NO_PROXY` may not list.
        for name in ["HTTP_PROXY", "HTTPS_PROXY", "http_proxy", "https_proxy"] {
            command.env_remove(name);
        }
        let node = &mut self.nodes[index];
        let log = self.folder.path().join(format!("{}.log", node.name));
        let log = std::fs::OpenOptions::new().create(true).append(true).open(log).expect("a log file");
        let child = command
            .args(["run", "--config"])
            .arg(&node.file)
            .env(OWN_SECRET, own_secret(&node.name))
            .current_dir(self.folder.path())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .expect("the binary was built");
        node.child = Some(child);
    }

    /// SIGKILL.
    pub fn kill(&mut self, index: usize) {
        if let Some(mut child) = self.nodes[index].child.take() {
            child.kill().expect("it was running");
            child.wait().expect("it can be waited for");
        }
    }

    /// Sends SIGTERM, and waits for the exit.
    pub fn terminate(&mut self, index: usize) -> std::process::ExitStatus {
        self.signal(index, rustix::process::Signal::TERM);
        self.nodes[index].child.take().expect("it was running").wait().expect("it can be waited for")
    }

    pub fn pid(&self, index: usize) -> u32 {
        self.nodes[index].child.as_ref().expect("it is running").id()
    }

    /// A node's resident memory.
    pub fn memory_kib(&self, index: usize) -> usize {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid(index))).expect("it runs");
        let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.strip_suffix(" kB"));
        resident.and_then(|kib| kib.trim().parse().ok()).expect("a number")
    }

    pub fn signal(&self, index: usize, signal: rustix::process::Signal) {
        let child = self.nodes[index].child.as_ref().expect("it is running");
        let pid = rustix::process::Pid::from_child(child);
        rustix::process::kill_process(pid, signal).expect("it is running");
    }

    pub fn apply(&self, gateway: &str) -> Output {
        let text = gateway.replace("@UPSTREAM@", &self.upstream.address.to_string());
        std::fs::write(self.folder.path().join("gateway.yaml"), text).expect("written");
        let running = self.nodes.iter().find(|node| node.child.is_some()).expect("a node runs");
        quorumgate(self.folder.path(), &["apply", "--admin", &running.admin.to_string(), "gateway.yaml"])
    }

    /// Applies `gateway`, even across an election, and waits until every node serves it. All nodes must run.
    pub fn activate(&self, gateway: &str) {
        let serving = |index: usize| self.status(index)["serving_revision"].as_u64().unwrap_or(0);
        let before = serving(0);
        wait_until("the configuration is active", || {
            // A change that timed out may still have been committed.
            if serving(0) > before {
                return (0..self.nodes.len()).all(|index| serving(index) > before);
            }

            let applied = self.apply(gateway);
            assert!(applied.status.success() || has_timed_out(&applied), "{applied:?}");
            !has_timed_out(&applied)
        });
    }

    /// Edits the configuration of a stopped node.
    pub fn edit_file(&self, index: usize, edit: impl FnOnce(String) -> String) {
        let file = &self.nodes[index].file;
        let text = std::fs::read_to_string(file).expect("it was written");
        std::fs::write(file, edit(text)).expect("written");
    }

    /// Runs a command against the first running node.
    pub fn run(&self, args: &[&str]) -> Output {
        let running = self.nodes.iter().find(|node| node.child.is_some()).expect("a node runs");
        quorumgate(self.folder.path(), &[args, &["--admin", &running.admin.to_string()]].concat())
    }

    pub fn token(&self, tenant: &str, scopes: &[&str]) -> String {
        let secret = std::fs::read(self.folder.path().join("dev.secret")).expect("it was written");
        token::development(&secret, tenant, "developer", scopes).expect("the secret is long enough")
    }

    pub fn get(&self, index: usize, path: &str, token: Option<&str>) -> Response {
        self.try_get(index, path, token)
            .unwrap_or_else(|error| panic!("{}: {error}\n{}", self.nodes[index].name, self.log(index)))
    }

    pub fn try_get(&self, index: usize, path: &str, token: Option<&str>) -> std::io::Result<Response> {
        let bearer = token.map(|token| format!("Bearer {token}"));
        let headers: Vec<(&str, &str)> =
            bearer.iter().map(|bearer| ("authorization", bearer.as_str())).collect();
        request(self.nodes[index].http, "GET", path, &headers, "")
    }

    /// Sends `count` concurrent requests, round-robin over all nodes, and counts the statuses. A request
    /// whose quota is undecided is retried.
    pub fn burst(&self, count: usize, path: &str, token: &str) -> std::collections::BTreeMap<u16, usize> {
        let statuses: Vec<u16> = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..count)
                .map(|number| {
                    scope.spawn(move || self.decided(number % self.nodes.len(), path, token).status)
                })
                .collect();
            threads.into_iter().map(|thread| thread.join().expect("no panic")).collect()
        });
        let mut counts = std::collections::BTreeMap::new();
        for status in statuses {
            *counts.entry(status).or_default() += 1;
        }
        counts
    }

    /// Sends light load, round-robin over all nodes, until `stop` is set. Returns the number of requests and
    /// every failure.
    pub fn send_load(&self, path: &str, token: &str, stop: &AtomicBool) -> (usize, Vec<String>) {
        let (mut count, mut failed) = (0, Vec::new());
        while !stop.load(Ordering::SeqCst) {
            let node = count % self.nodes.len();
            match self.try_get(node, path, Some(token)) {
                Ok(response) if response.status == 200 => {}
                Ok(response) => failed.push(format!("node {node}: {} {}", response.status, response.body)),
                Err(error) => failed.push(format!("node {node}: {error}")),
            }
            count += 1;
            std::thread::sleep(Duration::from_millis(60));
        }
        (count, failed)
    }

    /// Sends a GET request with [`until_decided`].
    pub fn decided(&self, index: usize, path: &str, token: &str) -> Response {
        until_decided(|| self.get(index, path, Some(token)))
    }

    /// Consumes `count` tokens, round-robin over all nodes.
    pub fn spend(&self, count: usize, path: &str, token: &str) {
        for number in 0..count {
            let response = self.decided(number % self.nodes.len(), path, token);
            assert_eq!(response.status, 200, "after {number}: {response:?}");
        }
    }

    /// Requests `/stock` until the node holds unspent tokens in a lease. Returns the number of requests.
    pub fn hold_some_stock(&self, index: usize, token: &str) -> usize {
        let mut spent = 0;
        while self.status(index)["leases"]["tokens"].as_u64().expect("a number") == 0 {
            let response = self.decided(index, "/stock", token);
            assert_eq!(response.status, 200, "after {spent}: {response:?}");
            spent += 1;
        }
        spent
    }

    /// Consumes the rest of the `/stock` quota through one node, and returns its size.
    pub fn rest_of_stock(&self, index: usize, token: &str) -> usize {
        (0..).take_while(|_| self.decided(index, "/stock", token).status == 200).count()
    }

    /// Sends a GET request to the admin API.
    pub fn admin(&self, index: usize, path: &str) -> Response {
        request(self.nodes[index].admin, "GET", path, &[], "").expect("the node runs")
    }

    pub fn status(&self, index: usize) -> serde_json::Value {
        request(self.nodes[index].admin, "GET", "/v1/status", &[], "").expect("the node runs").json()
    }

    pub fn term(&self, index: usize) -> u64 {
        self.status(index)["term"].as_u64().expect("a term")
    }

    pub fn terms(&self) -> Vec<u64> {
        (0..self.nodes.len()).map(|index| self.term(index)).collect()
    }

    /// Marks it as timing if the terms differ from `before`.
    #[track_caller]
    pub fn assert_no_election(&self, before: &[u64]) {
        let terms = self.terms();
        assert_timing!(terms == before, "an election changed the terms from {before:?} to {terms:?}");
    }

    /// Waits until every running node is ready and sees a leader.
    pub fn wait_until_ready(&self) {
        for index in 0..self.nodes.len() {
            if self.nodes[index].child.is_some() {
                self.wait(index, "/readyz", "ready", |response| {
                    let readiness: serde_json::Value =
                        serde_json::from_str(&response.body).unwrap_or_default();
                    readiness["status"] == "ready"
                });
            }
        }
    }

    /// Waits until the admin API's response at `path` satisfies `holds`, and returns that response.
    #[track_caller]
    pub fn wait(&self, index: usize, path: &str, what: &str, holds: impl Fn(&Response) -> bool) -> Response {
        match self.try_wait(index, path, holds) {
            Ok(response) => response,
            Err(last) => panic!("{} was not {what} in time; last: {last}", self.nodes[index].name),
        }
    }

    /// Like [`Cluster::wait`], for a caller that handles the timeout.
    pub fn try_wait(
        &self,
        index: usize,
        path: &str,
        holds: impl Fn(&Response) -> bool,
    ) -> Result<Response, String> {
        poll(TIMEOUT, || match request(self.nodes[index].admin, "GET", path, &[], "") {
            Ok(response) if holds(&response) => Ok(response),
            Ok(response) => Err(response.body),
            Err(error) => Err(error.to_string()),
        })
    }

    pub fn leader(&self) -> usize {
        wait_until("there is a leader", || {
            let mut running = (0..self.nodes.len()).filter(|index| self.nodes[*index].child.is_some());
            // A process that was started a moment ago does not listen yet.
            let leads = |index: &usize| {
                request(self.nodes[*index].admin, "GET", "/v1/status", &[], "")
                    .is_ok_and(|response| response.json()["role"] == "leader")
            };
            running.find(leads)
        })
    }

    /// A node writes its log on another thread, so a line can follow the effect that it describes.
    pub fn wait_for_log(&self, index: usize, text: &str) {
        wait_until(&format!("{} logs `{text}`", self.nodes[index].name), || self.log(index).contains(text));
    }

    pub fn log(&self, index: usize) -> String {
        let file = self.folder.path().join(format!("{}.log", self.nodes[index].name));
        std::fs::read_to_string(file).unwrap_or_default()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for (index, node) in self.nodes.iter().enumerate() {
                println!("--- log of {}\n{}", node.name, self.log(index));
            }
        }

        for node in &mut self.nodes {
            if let Some(mut child) = node.child.take() {
                // It may have exited already.
                let _ = child.kill();
                let _ = child.wait();
            }
        }
        self.upstream.stop();
    }
}

/// The default gateway configuration of these tests.
pub const GATEWAY: &str = "
upstreams:
  echo: {endpoints: [\"http://@UPSTREAM@\"]}
  hasty: {endpoints: [\"http://@UPSTREAM@\"], response_timeout: 1s}
  nobody: {endpoints: [\"http://127.0.0.1:1\"], connect_timeout: 1s}
issuers:
  dev: {issuer: quorumgate-dev, audiences: [quorumgate], \
      keys: [{kid: dev, algorithm: HS256, secret: {file: dev.secret}}]}
quotas:
  five-a-minute: {key: tenant, limit: 5/min}
  one-in-thirty: {key: tenant, limit: 1/30s}
  ten-an-hour: {key: tenant, limit: {at_most: 10 in any 1h}}
  plenty: {key: tenant, limit: 100/s}
routes:
  - {name: orders, match: {path: /orders, methods: [GET]}, upstream: echo, \
     access: {issuers: [dev], scopes: [\"orders:read\"]}, quotas: [five-a-minute]}
  - {name: rare, match: {path: /rare}, upstream: echo, access: {issuers: [dev], scopes: []}, \
     quotas: [one-in-thirty]}
  - {name: hourly, match: {path: /hourly}, upstream: echo, access: {issuers: [dev], scopes: []}, \
     quotas: [ten-an-hour]}
  - {name: many, match: {path: /many}, upstream: echo, access: {issuers: [dev], scopes: []}, quotas: [plenty]}
  - {name: late, match: {path: /many/slow}, upstream: hasty, access: {issuers: [dev], scopes: []}, \
     quotas: [plenty]}
  - {name: dead, match: {path: /dead}, upstream: nobody, access: {issuers: [dev], scopes: []}, \
     quotas: [plenty]}
";

/// [`GATEWAY`] with `/stock`, which has a burst of 100 per tenant and refills one token every two minutes.
/// It has no draws, and a lease holds at most 2.
pub fn gateway_with_stock() -> String {
    let quotas = "quotas:\n  stock: {key: tenant, limit: {rate: 30/h, burst: 100}}\n";
    let routes = "routes:\n  \
                  - {name: stock, match: {path: /stock}, upstream: echo, \
                     access: {issuers: [dev], scopes: []}, \
                  quotas: [stock]}\n";
    GATEWAY.replace("quotas:\n", quotas).replace("routes:\n", routes)
}

/// The most tokens that can have been refilled since `start`, at one per `every`, allowing for clock drift.
pub fn refilled(start: Instant, every: Duration) -> usize {
    (start.elapsed().as_secs_f64() * 1.001 / every.as_secs_f64()) as usize
}
