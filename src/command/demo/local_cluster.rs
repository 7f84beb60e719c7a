//! A temporary local cluster: a directory with certificates and configuration files, an echo upstream, and
//! child processes.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use config::ids::NodeName;
use http::StatusCode;

use super::error::DemoError;
use crate::command::echo::{Echo, Recorder};
use crate::command::error::CommandError;
use crate::command::probe;
use crate::command::token::SigningError;

/// The longest wait for one event, such as an election or the start of a node. Only a broken cluster needs
/// that long.
pub const STEP_TIMEOUT: Duration = Duration::from_mins(2);
/// The interval at which the demo checks for such an event.
pub const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The timeout of each such check.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(4);

/// One child process and its addresses.
#[derive(Debug)]
pub struct DemoNode {
    /// `node-1`, `node-2` and so on.
    pub name: String,
    /// The address for clients.
    pub http: SocketAddr,
    /// The address of the admin API.
    pub admin: SocketAddr,
    /// Its node configuration.
    pub file: PathBuf,
    child: Option<Child>,
}

impl DemoNode {
    /// Whether its process was started and not killed since.
    pub fn is_up(&self) -> bool {
        self.child.is_some()
    }

    /// Its process id, while it runs.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }
}

/// A state that the demo waits for a node to reach.
#[derive(Clone, Copy, Debug)]
pub enum Condition {
    Live,
    /// The node sees all nodes as voters.
    Joined,
    /// The node accepts traffic, with or without a quorum.
    Serving,
    /// The node accepts traffic, and is in contact with a leader.
    Ready,
}

impl Condition {
    fn describe(self) -> &'static str {
        match self {
            Self::Live => "start",
            Self::Joined => "join the cluster",
            Self::Serving => "accept traffic",
            Self::Ready => "become ready",
        }
    }

    async fn holds(self, admin: SocketAddr, nodes: usize) -> bool {
        match self {
            Self::Live => probe::live(admin, CALL_TIMEOUT).await.is_ok(),
            Self::Joined => probe::status(admin, CALL_TIMEOUT).await.is_ok_and(|status| {
                status.members.len() == nodes && status.members.iter().all(|member| member.voter)
            }),
            Self::Serving => probe::serves(admin, CALL_TIMEOUT).await,
            Self::Ready => probe::serves_tokens(admin, CALL_TIMEOUT).await,
        }
    }
}

/// The cluster, its upstream and its directory. Dropping it kills the children and removes the directory.
#[derive(Debug)]
pub struct LocalCluster {
    pub nodes: Vec<DemoNode>,
    /// Runs until it is dropped.
    echo: Echo,
    /// What reached the upstream.
    pub recorder: Arc<Recorder>,
    folder: tempfile::TempDir,
    /// See [`claim_ports`].
    _port_claims: Vec<UdpSocket>,
}

/// The secret of the demo's tokens; it protects nothing.
const SECRET: &str = "a-demo-secret-that-protects-nothing-at-all";

impl LocalCluster {
    /// Starts the upstream and `count` nodes that run `program`. The first node bootstraps the cluster, and
    /// the others join it.
    pub async fn start(count: usize, gateway: &str, program: &Path) -> Result<Self, CommandError> {
        let folder = tempfile::Builder::new()
            .prefix("quorumgate-demo-")
            .tempdir()
            .map_err(CommandError::io("create a temporary directory"))?;
        let recorder = Arc::new(Recorder::default());
        let echo = crate::command::echo::start(loopback(0), recorder.clone())
            .await
            .map_err(CommandError::io("start the echo upstream"))?;
        let names: Vec<String> = (1..=count).map(|number| format!("node-{number}")).collect();
        let parsed: Vec<NodeName> =
            names.iter().map(|name| NodeName::parse(name).expect("`node-N` is a valid name")).collect();
        crate::command::pki::write_pki(&folder.path().join("pki"), &parsed)
            .map_err(CommandError::io("issue certificates"))?;
        write(&folder.path().join("dev.secret"), SECRET)?;

        let (ports, port_claims) = claim_ports(count * 3)?;
        let mut nodes = Vec::new();
        for (index, name) in names.iter().enumerate() {
            let [cluster, http, admin] = [0, 1, 2].map(|kind| loopback(ports[index * 3 + kind]));
            let peers: String = (0..count)
                .filter(|other| *other != index)
                .map(|other| format!("    {}: {}\n", names[other], loopback(ports[other * 3])))
                .collect();
            let file = folder.path().join(format!("{name}.yaml"));
            write(&file, &node_file(name, cluster, http, admin, &peers))?;
            nodes.push(DemoNode { name: name.clone(), http, admin, file, child: None });
        }
        let mut cluster = Self { nodes, echo, recorder, folder, _port_claims: port_claims };
        for index in 0..count {
            cluster.spawn(index, program)?;
        }
        cluster.form(gateway).await?;
        Ok(cluster)
    }

    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Keeps the directory after the cluster has stopped, so that its logs can be read.
    pub fn keep_folder(&mut self) {
        self.folder.disable_cleanup(true);
    }

    /// Starts `program` as node `index`, with its existing data directory.
    pub fn spawn(&mut self, index: usize, program: &Path) -> Result<(), CommandError> {
        let node = &mut self.nodes[index];
        let log = self.folder.path().join(format!("{}.log", node.name));
        let (stdout, stderr) = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(&log)
            .and_then(|file| Ok((file.try_clone()?, file)))
            .map_err(CommandError::io(format!("open {}", log.display())))?;
        let child = Command::new(program)
            .args(["run", "--config"])
            .arg(&node.file)
            .current_dir(self.folder.path())
            .stdin(Stdio::null())
            .stdout(stdout)
            .stderr(stderr)
            .spawn()
            .map_err(CommandError::io(format!("start {}", program.display())))?;
        node.child = Some(child);
        Ok(())
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self, index: usize) {
        if let Some(mut child) = self.nodes[index].child.take() {
            // Fails if the process has already exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Sends SIGTERM and waits for the process to exit successfully.
    pub async fn terminate(&mut self, index: usize) -> Result<(), CommandError> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        let node = &mut self.nodes[index];
        let name = node.name.clone();
        let Some(child) = &mut node.child else { return Ok(()) };

        if let Some(pid) = i32::try_from(child.id()).ok().and_then(rustix::process::Pid::from_raw) {
            let signalled = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
            signalled.map_err(std::io::Error::from).map_err(CommandError::io(format!("stop {name}")))?;
        }

        while Instant::now() < deadline {
            match child.try_wait().map_err(CommandError::io(format!("wait for {name}")))? {
                Some(status) if status.success() => {
                    node.child = None;
                    return Ok(());
                }
                Some(status) => {
                    return Err(
                        DemoError::NodeExited { node: name, status, log: self.log_tail(index) }.into()
                    );
                }
                None => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
        Err(DemoError::NodeTimeout { node: name, action: "shut down", log: self.log_tail(index) }.into())
    }

    async fn form(&mut self, gateway: &str) -> Result<(), CommandError> {
        let first = self.nodes[0].admin;
        self.wait_for(Condition::Live).await?;
        retry(|| probe::bootstrap(first, STEP_TIMEOUT)).await?;
        self.wait_for(Condition::Joined).await?;
        self.apply(gateway).await?;
        Ok(self.wait_for(Condition::Ready).await?)
    }

    /// Applies a gateway configuration in which `@UPSTREAM@` stands for the upstream's address.
    pub async fn apply(&self, gateway: &str) -> Result<(), CommandError> {
        let gateway = gateway.replace("@UPSTREAM@", &self.echo.address.to_string());
        write(&self.folder.path().join("gateway.yaml"), &gateway)?;
        retry(|| probe::apply_yaml(self.nodes[0].admin, gateway.clone(), STEP_TIMEOUT)).await
    }

    /// Waits until `condition` holds for every running node.
    pub async fn wait_for(&mut self, condition: Condition) -> Result<(), DemoError> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        let count = self.nodes.len();
        for index in 0..count {
            let node = self.nodes[index].name.clone();
            while let Some(child) = self.nodes[index].child.as_mut() {
                if let Ok(Some(status)) = child.try_wait() {
                    return Err(DemoError::NodeExited { node, status, log: self.log_tail(index) });
                }
                if condition.holds(self.nodes[index].admin, count).await {
                    break;
                }
                if Instant::now() > deadline {
                    return Err(DemoError::NodeTimeout {
                        node,
                        action: condition.describe(),
                        log: self.log_tail(index),
                    });
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    fn log_tail(&self, index: usize) -> String {
        let file = self.folder.path().join(format!("{}.log", self.nodes[index].name));
        let text = std::fs::read_to_string(file).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(20)..].join("\n")
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        for index in 0..self.nodes.len() {
            self.kill(index);
        }
    }
}

/// Repeats an admin API call while it gets 503 or 504, as it does during an election or while a peer is slow.
pub async fn retry<T, F>(call: impl Fn() -> F) -> Result<T, CommandError>
where
    F: Future<Output = Result<T, CommandError>>,
{
    let deadline = Instant::now() + STEP_TIMEOUT;
    loop {
        let result = call().await;
        let status = result.as_ref().err().and_then(CommandError::status);
        let is_transient =
            matches!(status, Some(StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT));
        if !is_transient || Instant::now() > deadline {
            return result;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from((Ipv4Addr::LOCALHOST, port))
}

/// Ports that were free a moment ago. They lie below the ephemeral range, because a restarted node must get
/// the same ports.
///
/// A TCP port is unbound while its node is down. Each is therefore claimed by binding the UDP port of the
/// same number, which other demos and the end-to-end tests respect.
fn claim_ports(count: usize) -> Result<(Vec<u16>, Vec<UdpSocket>), DemoError> {
    // Five nodes need 15 ports, so demos with adjacent process IDs start 16 ports apart.
    let first = 12_000 + u16::try_from(std::process::id() % 625 * 16).unwrap_or(0);
    let (free, claims): (Vec<u16>, Vec<UdpSocket>) = (first..30_000)
        .filter_map(|port| Some((port, UdpSocket::bind(loopback(port)).ok()?)))
        .filter(|(port, _)| TcpListener::bind(loopback(*port)).is_ok())
        .take(count)
        .unzip();
    if free.len() < count {
        return Err(DemoError::NoFreePorts { first, count });
    }
    Ok((free, claims))
}

fn write(path: &Path, text: &str) -> Result<(), CommandError> {
    std::fs::write(path, text).map_err(CommandError::io(format!("write {}", path.display())))
}

fn node_file(name: &str, cluster: SocketAddr, http: SocketAddr, admin: SocketAddr, peers: &str) -> String {
    format!(
        "name: {name}
data: data/{name}
cluster:
  listen: {cluster}
  peers:
{peers}  tls: {{ca: pki/ca.pem, certificate: pki/{name}.pem, key: pki/{name}.key}}
http: {{listen: {http}, workers: 1}}
admin: {{listen: {admin}}}
limits: {{drain_delay: 500ms}}
debug: {{stamp_admissions: true}}
"
    )
}

/// A token for the demo's issuer.
pub fn token(tenant: &str, client: &str) -> Result<String, SigningError> {
    crate::command::token::development(SECRET.as_bytes(), tenant, client, &["orders:read", "reports:read"])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claimed_port_is_not_chosen_again_while_no_node_listens_on_it() {
        let (first, _claims) = claim_ports(3).expect("free ports");

        let (second, _) = claim_ports(3).expect("free ports");

        assert!(second.iter().all(|port| !first.contains(port)), "{first:?} and {second:?}");
    }
}
