//! How long each kind of log entry holds up a node that has a million tenants and two million API keys.
//!
//! ```sh
//! cargo bench --bench every_entry        # TENANTS=100000 for another size
//! ```
//!
//! Every tenant is on a plan, has two keys, and has usage in two months. Every key has usage in the current
//! month. A twentieth of the tenants downgrade at the month's end. The table has the longest thread CPU time
//! of each step:
//!
//! * `apply`: the entry itself, while a clone of the previous state is alive, as it is in a node's views.
//! * `publish`: what the Raft thread does next. It clones the state for the views, and drops the old clone.
//! * `gateway`: finding the limits that have changed.
//!
//! No periodic task computes the state's digest. Snapshots do, on another thread.
#![allow(clippy::disallowed_methods)] // The benchmark reads the kernel's clocks directly.

mod customers;
mod kinds;
#[path = "../large_state.rs"]
mod large_state;
mod records;
mod scans;
mod traffic;

use std::collections::BTreeSet;
use std::hint::black_box;
use std::time::Duration;

use config::gateway::GatewayConfiguration;
use config::quota::Quota;
use rustix::time::{ClockId, clock_gettime};
use state::State;
use state::accounts::{AccountCommand, CalendarChange, Minute};
use state::command::{Command, Outcome};

use self::large_state::{LargeState, PRICING, Size};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// 2027-01-15T08:00Z.
const NOW: Minute = 30_000_000;
/// The tenants and keys that the benchmark may add.
const ROOM: usize = 12_000;

fn main() {
    let tenants: usize = std::env::var("TENANTS").map_or(1_000_000, |text| text.parse().expect("a number"));
    assert!(tenants >= 2 * ROOM, "TENANTS must be at least {}", 2 * ROOM);
    println!("{} build", if cfg!(debug_assertions) { "debug" } else { "release" });

    let on_plans = Size {
        tenants: tenants - ROOM,
        keys: 2 * tenants - ROOM,
        months: 2,
        downgrades: tenants / 20,
        tenants_with_own_limits: 0,
        keys_with_own_limits: 0,
    };
    let with_own_limits =
        Size { tenants_with_own_limits: tenants / 10, keys_with_own_limits: tenants / 5, ..on_plans };

    let longest = [
        every_kind("All tenants and keys have the limits of a plan", on_plans),
        every_kind("A tenth of the tenants and keys have their own limits", with_own_limits),
    ];
    let (time, name) = longest.into_iter().max().expect("there are two");
    println!("\nlongest of all: {}, {name}", milliseconds(time));
}

fn every_kind(title: &str, size: Size) -> (Duration, &'static str) {
    let mut bench = Bench::start(title, size);
    let mut gateways = traffic::start_gateways(&mut bench);
    traffic::serve(&mut bench, &mut gateways);
    scans::measure_all(&bench);
    customers::change_tenants(&mut bench);
    customers::change_keys(&mut bench);
    customers::adjust_usage(&mut bench);
    customers::change_pricing(&mut bench);
    traffic::serve(&mut bench, &mut gateways);
    records::change_all(&mut bench);
    traffic::lose_nodes(&mut bench, &mut gateways);
    traffic::end_month(&mut bench, &mut gateways[0]);

    let missing: Vec<_> = kinds::all().filter(|kind| !bench.applied_kinds.contains(kind)).collect();
    assert!(missing.is_empty(), "the benchmark applies no entry with {missing:?}");
    bench.finish()
}

/// The initial configuration, as YAML.
fn configuration_text() -> String {
    let per_key = "quotas:\n  key-monthly: {key: [tenant, client], limit: 100000, period: month}";
    format!("routes: []{}", PRICING.replace("quotas:", per_key))
}

/// The longest times of one kind of entry.
#[derive(Default)]
struct Row {
    name: &'static str,
    entries: usize,
    apply: Duration,
    publish: Duration,
    gateway: Duration,
}

struct Bench {
    large: LargeState,
    /// The initial configuration.
    configuration: GatewayConfiguration,
    /// The state before the next entry.
    published: State,
    rows: Vec<Row>,
    applied_kinds: BTreeSet<&'static str>,
}

impl Bench {
    fn start(title: &str, size: Size) -> Self {
        println!("\n{title}: {} tenants, {} keys, {} downgrades", size.tenants, size.keys, size.downgrades);
        mimalloc::collect(true);
        std::fs::write("/proc/self/clear_refs", "5").expect("a process may reset its own peak");

        let configuration = large_state::parse(&configuration_text());
        let (large, time) = timed(|| LargeState::build(size, &configuration, NOW));
        println!("built in {time:.1?}, {}", memory());

        let published = large.state.clone();
        Self { large, configuration, published, rows: Vec::new(), applied_kinds: BTreeSet::new() }
    }

    fn quota(&self, name: &str) -> Quota {
        self.configuration.quota(name).expect("the quota is configured").clone()
    }

    fn measure(&mut self, name: &'static str, command: &Command) -> Outcome {
        self.applied_kinds.extend(kinds::of(command));
        let (outcome, apply) = timed(|| self.large.apply(command));
        self.large.time.0 += 1_000_000;

        let state = &self.large.state;
        let old_limits = self.published.ledger().effective_limits();
        let (_, gateway) = timed(|| state.ledger().effective_limits().changes(old_limits));
        let (_, publish) = timed(|| {
            self.published = state.clone();
            (state.bucket_usage(), state.idempotency_usage(), state.has_schedule_backlog())
        });

        let position = self.rows.iter().position(|row| row.name == name).unwrap_or(self.rows.len());
        if position == self.rows.len() {
            self.rows.push(Row { name, ..Row::default() });
        }
        let row = &mut self.rows[position];
        row.entries += 1;
        row.apply = row.apply.max(apply);
        row.publish = row.publish.max(publish);
        row.gateway = row.gateway.max(gateway);
        outcome
    }

    fn measure_account_command(&mut self, name: &'static str, command: AccountCommand) {
        self.measure(name, &self.large.accounts_entry(None, vec![command]));
    }

    fn measure_calendar(&mut self, name: &'static str, change: CalendarChange) {
        self.measure(name, &self.large.accounts_entry(Some(change), Vec::new()));
    }

    /// Applies the entries that the leader writes until no scheduled change is due, and all records follow a rename.
    fn measure_backlog(&mut self, name: &'static str) {
        while self.large.state.has_schedule_backlog() || self.large.state.has_rename_backlog() {
            self.measure_calendar(name, CalendarChange::CatchUp);
        }
    }

    /// Prints the table. Returns the longest time for which one entry held up a thread, and its kind.
    fn finish(self) -> (Duration, &'static str) {
        println!("{:<44} {:>7} {:>10} {:>10} {:>10}", "", "entries", "apply", "publish", "gateway");
        for row in &self.rows {
            let [apply, publish, gateway] = [row.apply, row.publish, row.gateway].map(milliseconds);
            println!("{:<44} {:>7} {apply:>10} {publish:>10} {gateway:>10}", row.name, row.entries);
        }
        println!("afterwards {}", memory());

        let times = self.rows.iter().map(|row| ((row.apply + row.publish).max(row.gateway), row.name));
        times.max().expect("entries were applied")
    }
}

/// Also returns the CPU time of this thread.
fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let cpu = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).expect("it is not negative");
    let before = cpu();
    let result = black_box(work());
    (result, cpu() - before)
}

fn milliseconds(time: Duration) -> String {
    format!("{:.2} ms", time.as_secs_f64() * 1e3)
}

/// The resident size: now, and at the peak.
fn memory() -> String {
    // A node does this every 5 s.
    mimalloc::collect(true);
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux reports the resident size");
    let megabytes = |field: &str| {
        let value = status.lines().find_map(|line| line.strip_prefix(field)?.trim().strip_suffix(" kB"));
        value.expect("the field exists").parse::<u64>().expect("a number") * 1024 / 1_000_000
    };
    format!("{} MB resident (peak {} MB)", megabytes("VmRSS:"), megabytes("VmHWM:"))
}
