//! The arguments of `quorumgate simulate`. The simulator includes this file too, so that both programs accept
//! the same.

use std::ops::RangeInclusive;
use std::path::PathBuf;

#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// The gateway configuration: a file, a directory, or `-` for standard input.
    #[arg(value_name = "FILE")]
    pub configuration: PathBuf,
    /// A changed configuration. Shows which tenants it would limit, and runs any --fault on it.
    #[arg(value_name = "CHANGED")]
    pub changed: Option<PathBuf>,
    /// A file or directory that overrides settings of the configurations. Repeatable; the last one wins.
    #[arg(long = "overlay", value_name = "FILE")]
    pub overlays: Vec<PathBuf>,
    /// The access logs of all nodes, or of nginx, ingress-nginx, Envoy or HAProxy. Every request is
    /// evaluated, and the busiest minute is replayed in a cluster. Default: generated traffic.
    #[arg(long, value_name = "FILE", num_args = 1..)]
    pub traffic: Vec<PathBuf>,
    /// Reduce the traffic of the logs to this many requests per second.
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = 200,
        value_parser = clap::value_parser!(u32).range(1..=10_000)
    )]
    pub max_rate: u32,
    /// The output of `quorumgate tenant list`, with the plans and limits of tenants.
    #[arg(long, value_name = "FILE")]
    pub tenants: Option<PathBuf>,
    /// A fault such as "kill leader for 10s" or "at 20s isolate node-1 node-2 for 1m". Repeatable. Default:
    /// five standard outages.
    #[arg(long = "fault", value_name = "FAULT")]
    pub faults: Vec<String>,
    /// The number of nodes.
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = 3,
        value_parser = clap::value_parser!(u8).range(1..=7)
    )]
    pub nodes: u8,
    /// The load balancer's health check. A second one applies while no node passes the first. Default:
    /// /readyz/tokens, then /readyz.
    #[arg(
        long = "health-check",
        value_name = "PATH",
        value_parser = ["/readyz/tokens", "/readyz", "/readyz/startup", "/livez"]
    )]
    pub health_checks: Vec<String>,
    /// The interval of the health checks.
    #[arg(
        long = "check-interval",
        value_name = "DURATION",
        default_value = "1s",
        value_parser = check_interval
    )]
    pub check_interval_ms: u64,
    /// How many failed health checks remove a node.
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = 2,
        value_parser = clap::value_parser!(u64).range(1..=10)
    )]
    pub check_failures: u64,
    /// How often the load balancer tries the next node for a request that cannot connect.
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = 3,
        value_parser = clap::value_parser!(u64).range(0..=10)
    )]
    pub connect_retries: u64,
    /// The `limits.drain_delay` of your node files. Default: as on a node, by the interval of the health checks.
    #[arg(long = "drain-delay", value_name = "DURATION", value_parser = drain_delay)]
    pub drain_delay_ms: Option<u64>,
    /// Run each outage with this many seeds, and show the worst.
    #[arg(
        long,
        value_name = "COUNT",
        default_value_t = 3,
        value_parser = clap::value_parser!(u64).range(1..=100)
    )]
    pub seeds: u64,
    /// A file with bounds that each outage must meet, such as `expect: [{served: at least 99%}]`.
    #[arg(long, value_name = "FILE")]
    pub expect: Option<PathBuf>,
    /// Write an HTML report with charts.
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
    /// Write the results as JUnit XML.
    #[arg(long, value_name = "FILE")]
    pub junit: Option<PathBuf>,
    /// Print a self-contained simulation plan instead of running it.
    #[arg(long, conflicts_with_all = ["report", "junit"])]
    pub plan: bool,
}

fn check_interval(text: &str) -> Result<u64, &'static str> {
    milliseconds(text, 100..=300_000).ok_or("expected a duration from 100ms to 5m")
}

fn drain_delay(text: &str) -> Result<u64, &'static str> {
    milliseconds(text, 0..=3_600_000).ok_or("expected a duration from 0s to 1h")
}

fn milliseconds(text: &str, range: RangeInclusive<u64>) -> Option<u64> {
    let duration = config::units::parse_duration(text).ok()?;
    u64::try_from(duration.as_millis()).ok().filter(|ms| range.contains(ms))
}
