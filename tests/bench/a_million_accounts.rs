//! What 100,000 and a million accounts cost a node: memory, snapshot size and restart time.
//!
//! ```sh
//! cargo bench -p quorumgate-cluster --bench a_million_accounts        # ACCOUNTS=4000000 for another number
//! ```
//!
//! A real replica, without a gateway, commits one report item for each tenant of a monthly quota. It then
//! commits more until its log is just short of the next snapshot, which is the worst case for memory and for
//! a restart. Each step runs in a new process. Memory is the resident size (`VmRSS`, peak `VmHWM`), so it
//! includes the log and the overhead of the gateway's allocator.
#![allow(clippy::disallowed_methods)] // The benchmark reads the kernel's clocks directly.

#[path = "../../cluster/tests/loopback.rs"]
mod loopback;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use config::gateway::GatewayConfiguration;
use quorumgate_cluster::replica::Replica;
use state::accounts::{AccountCommand, AccountId, HolderId, Label, Registration, Report, ReportItem};
use state::codec;
use state::ids::Revision;
use state::key::{KeyValues, key};
use state::view::Serving;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const GATEWAY: &str =
    "{upstreams: {}, routes: [], quotas: {monthly: {key: tenant, limit: 10000, period: month}}}";
/// The smallest log that causes a snapshot.
const LOG_BYTES_MIN: u64 = 20_000_000;
const TIMEOUT: Duration = Duration::from_mins(1);

fn main() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["fill", data, count] => runtime.block_on(fill(Path::new(data), count.parse().expect("a number"))),
        ["restart", data, count] => {
            runtime.block_on(restart(Path::new(data), count.parse().expect("a number")))
        }
        _ => {
            let chosen =
                std::env::var("ACCOUNTS").map(|count| vec![count.parse().expect("ACCOUNTS is a number")]);
            chosen.unwrap_or_else(|_| vec![100_000, 1_000_000]).into_iter().for_each(measure);
        }
    }
}

fn measure(count: u64) {
    println!("\n{count} accounts, {} build", if cfg!(debug_assertions) { "debug" } else { "release" });
    let data = tempfile::tempdir().expect("a temporary directory");
    for step in ["fill", "restart"] {
        let mut command = std::process::Command::new(std::env::current_exe().expect("this program"));
        let status = command.arg(step).arg(data.path()).arg(count.to_string()).status();
        assert!(status.expect("it starts").success(), "{step} failed");
    }
}

async fn start(data: &Path) -> Replica {
    let address =
        std::net::TcpListener::bind("127.0.0.1:0").and_then(|it| it.local_addr()).expect("a free port");
    let text = format!(
        "name: n1\ndata: .\ncluster: {{listen: '{address}', plaintext: true}}\n\
         http: {{listen: '127.0.0.1:8080'}}\n"
    );
    let file = config::node::parse(&text, data).expect("a valid node file").value;
    let replica = Replica::start(loopback::world(data), Arc::new(file)).await.expect("it starts").replica;
    replica.set_serving(Serving::new(Revision(1), None));
    replica
}

async fn wait_until(what: &str, holds: impl Fn() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < TIMEOUT, "timed out waiting for {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// A node's holder that reports one request for each tenant in turn.
struct Reporter {
    replica: Replica,
    configuration: Arc<GatewayConfiguration>,
    tenants: u64,
    items: u64,
    seq: u64,
}

impl Reporter {
    /// Commits a full report, and returns its size.
    async fn report(&mut self) -> u64 {
        let view = self.replica.view();
        let secret = view.secret.expect("the cluster is bootstrapped");
        let accounts = self.replica.accounts().borrow().clone();

        let item = |number: u64| {
            let tenant = format!("tenant-{:07}", number % self.tenants);
            let values = KeyValues { tenant: Some(&tenant), ..KeyValues::default() };
            let key = key(&secret, &self.configuration.quotas[0], &values);
            let account =
                AccountId { key, period: accounts.period_of(key, 0).expect("the calendar is known") };
            let label = (number < self.tenants).then(|| Label::of_tenant(&tenant));
            ReportItem { label, used: 1, ..ReportItem::empty(account) }
        };
        let items: Vec<ReportItem> = (self.items..).take(AccountCommand::ITEMS_MAX).map(item).collect();
        self.items += items.len() as u64;

        self.seq += 1;
        let report = AccountCommand::Report(Report {
            node: view.raft_id.expect("a member"),
            holder: HolderId(1),
            seq: self.seq,
            synced_version: accounts.version(),
            settled_until: accounts.calendar().expect("the calendar is known"),
            items,
            is_last: false,
        });
        let bytes = codec::encode(&report).len() as u64;
        self.replica.send_account_command(report).await.expect("one node is a majority");
        bytes
    }
}

async fn fill(data: &Path, count: u64) {
    let replica = start(data).await;
    replica.bootstrap_default().await.expect("the directory is empty");
    wait_until("the protocol switch", || replica.view().protocol == state::PROTOCOL_MAX).await;
    let configuration = Arc::new(config::gateway::parse(GATEWAY).expect("a valid configuration").value);
    replica.apply_configuration(configuration.clone(), None, None).await.expect("one node is a majority");
    wait_until("the calendar", || replica.accounts().borrow().calendar().is_some()).await;
    let node = replica.view().raft_id.expect("a member");
    let register = AccountCommand::Register(Registration { node, nonce: 1, replaces: None });
    replica.send_account_command(register).await.expect("one node is a majority");
    line("memory without accounts", memory());

    let mut reporter = Reporter { replica: replica.clone(), configuration, tenants: count, items: 0, seq: 0 };
    let began = Instant::now();
    while reporter.items < count {
        reporter.report().await;
    }
    line("commit, per new account", format!("{:.1?}", began.elapsed().div_f64(count as f64)));

    // The first snapshot from now on may have begun before the last account was created.
    let snapshot = || std::fs::metadata(data.join("raft.snapshot")).ok();
    let written = || snapshot().map(|file| file.modified().expect("a modification time"));
    for _ in 0..2 {
        let before = written();
        while written() == before {
            reporter.report().await;
        }
    }
    let snapshot_bytes = snapshot().expect("it was written").len();
    line("snapshot", format!("{}, {} bytes per account", megabytes(snapshot_bytes), snapshot_bytes / count));

    // The rest is a margin for what was committed while the snapshot was written.
    let last_snapshot = written();
    let mut log_bytes = 0;
    while log_bytes < (snapshot_bytes / 3).max(LOG_BYTES_MIN) / 10 * 9 {
        log_bytes += reporter.report().await;
    }
    line("memory with the longest log", memory());
    replica.stop().await;
    let is_replayed = written() == last_snapshot;
    line(
        "log to replay",
        if is_replayed { megabytes(log_bytes) } else { "little: another snapshot came first".into() },
    );
}

async fn restart(data: &Path, count: u64) {
    let began = Instant::now();
    let replica = start(data).await;
    wait_until("a view lease", || replica.view_lease().is_some()).await;
    line("restart, until the view lease", format!("{:.2?}", began.elapsed()));
    line("memory after the restart", memory());
    let accounts = replica.accounts().borrow().clone();
    assert_eq!(accounts.usage(None).count() as u64, count, "every account is restored");
    replica.stop().await;
}

/// The resident size: now, and at the peak.
fn memory() -> String {
    // A node does this every 5 s.
    mimalloc::collect(true);
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux reports the resident size");
    let field = |name: &str| {
        let kib =
            status.lines().find_map(|line| line.strip_prefix(name)?.trim().strip_suffix(" kB")?.parse().ok());
        megabytes(kib.map_or(0, |kib: u64| kib << 10))
    };
    format!("{} (peak {})", field("VmRSS:"), field("VmHWM:"))
}

fn megabytes(bytes: u64) -> String {
    format!("{:.1} MB", bytes as f64 / 1e6)
}

fn line(what: &str, figure: String) {
    println!("{what:<32} {figure}");
}
