//! `quorumgate demo`: a local cluster of real node processes, optionally under load and with a node killed
//! midway.

mod checks;
mod error;
mod guarantees;
mod load;
mod load_test;
mod local_cluster;
mod monthly;
mod oracle;
mod outage;
mod overload;
mod sizing;
mod table;
mod upgrade;
mod verdict;
mod waits;
mod workloads;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use gateway_io::say;

use self::error::DemoError;
use self::load_test::Event;
use self::local_cluster::LocalCluster;
use self::verdict::Verdict;
use self::workloads::{TenantLoad, Workload};
use super::print;
use crate::command::error::CommandError;
pub use load_test::Kill;

#[derive(Debug, clap::Args)]
pub struct Demo {
    /// Run a load test for this long, such as `30s` or `2m`, then print a verdict.
    #[arg(long, value_name = "DURATION", value_parser = crate::command::duration)]
    duration: Option<Duration>,
    /// The load to send.
    #[arg(long, value_name = "SCENARIO", default_value = "mixed")]
    scenario: Scenario,
    /// Also check utilization, 503 responses and times, and send up to ten times the load. Needs an idle
    /// machine.
    #[arg(long)]
    strict: bool,
    /// The percentage of an ideal token bucket's admissions that each tenant must reach. Implies --strict.
    #[arg(
        long,
        value_name = "PERCENT",
        requires = "duration",
        value_parser = clap::value_parser!(u8).range(1..=99)
    )]
    min_utilization: Option<u8>,
    /// Kill a node with SIGKILL halfway through the load test, and restart it shortly afterwards.
    #[arg(long, value_name = "ROLE", requires = "duration")]
    kill: Option<Kill>,
    /// Rehearse a rolling upgrade from this binary of the previous release to the running one. All nodes but
    /// the last are also rolled back once.
    #[arg(long, value_name = "BINARY", requires = "duration", conflicts_with = "kill")]
    upgrade_from: Option<PathBuf>,
    /// The number of nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=5))]
    nodes: u8,
    /// Keep the directory with the configuration files and logs on exit.
    #[arg(long)]
    keep: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Scenario {
    /// Tenants above, at and below their limits, spread evenly and unevenly over the nodes.
    Mixed,
    /// Limits with fewer tokens per second than nodes. Measures their utilization, and whether a node
    /// starves.
    Tiny,
    /// Tenants whose traffic suddenly shifts to one node.
    Skew,
    /// One tenant at 100 times its limit, or up to 1,000 times with --strict. Measures the effect on the Raft
    /// log and on other tenants.
    Overload,
    /// A monthly quota is exhausted, the leader is killed and the plan is upgraded. Checks the bill. Takes
    /// no --duration.
    Monthly,
    /// With `quorum_loss`, all nodes but one are killed and the last one restarts. Checks the service and the
    /// bill. Takes no --duration.
    Outage,
}

/// The shortest load test with a meaningful result.
const DURATION_MIN: Duration = Duration::from_secs(10);

impl Demo {
    fn validate(&self) -> Result<(), DemoError> {
        if self.duration.is_some_and(|duration| duration < DURATION_MIN) {
            return Err(DemoError::DurationTooShort { min: DURATION_MIN });
        }
        match (self.scenario, self.duration) {
            (Scenario::Monthly | Scenario::Outage, Some(_)) => return Err(DemoError::UnexpectedDuration),
            (Scenario::Monthly, None) if self.nodes < 3 => {
                return Err(DemoError::TooFewNodes { flag: "--scenario monthly" });
            }
            (Scenario::Outage, None) if self.nodes < 3 => {
                return Err(DemoError::TooFewNodes { flag: "--scenario outage" });
            }
            (Scenario::Tiny | Scenario::Skew | Scenario::Overload, None) => {
                return Err(DemoError::NeedsDuration);
            }
            (Scenario::Mixed, None) if self.strict => return Err(DemoError::StrictNeedsDuration),
            _ => {}
        }
        match self.kill.map(|_| "--kill").or(self.upgrade_from.as_ref().map(|_| "--upgrade-from")) {
            Some(flag) if self.nodes < 3 => Err(DemoError::TooFewNodes { flag }),
            Some(flag) if self.scenario != Scenario::Mixed => Err(DemoError::WrongScenario { flag }),
            _ => Ok(()),
        }
    }

    pub async fn run(self) -> Result<ExitCode, CommandError> {
        self.validate()?;
        // Each request in flight has a connection. If the limit stays too low, the verdict reports the failed
        // connections.
        let _ = gateway_io::os::process::raise_descriptor_limit();
        let this = std::env::current_exe().map_err(CommandError::io("locate the running binary"))?;
        let old = self
            .upgrade_from
            .as_ref()
            .map(|old| old.canonicalize().map_err(CommandError::io(format!("find {}", old.display()))));
        let old = old.transpose()?;
        let now = api::rfc3339(gateway_io::os::real().clock.wall());
        let today = now.split('T').next().unwrap_or_default();

        let mut cluster = self.start_cluster(old.as_ref().unwrap_or(&this), today).await?;
        if self.scenario == Scenario::Mixed && self.duration.is_none() {
            explore(&cluster).await?;
            return Ok(ExitCode::SUCCESS);
        }

        let event = match (self.kill, &old) {
            (Some(kill), _) => Event::Kill(kill, &this),
            (None, Some(old)) => Event::Upgrade(old, &this),
            (None, None) => Event::None,
        };
        let scenario = async {
            let checks = match (self.duration, self.scenario) {
                (Some(duration), _) => return self.run_load_test(&mut cluster, duration, event).await,
                (None, Scenario::Outage) => outage::run(&mut cluster, &this, self.is_strict()).await?,
                (None, _) => monthly::run(&mut cluster, &this, today, self.is_strict()).await?,
            };
            Ok(Verdict { figures: String::new(), checks })
        };
        let verdict = tokio::select! {
            biased;
            _ = super::run::signals::interrupted() => return Err(DemoError::Interrupted.into()),
            verdict = scenario => verdict?,
        };
        print::output(&format!("\n{}", verdict.render().trim_start_matches('\n')))?;
        Ok(if verdict.checks.passed() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    fn is_strict(&self) -> bool {
        self.strict || self.min_utilization.is_some()
    }

    fn workload(&self) -> Workload<'static> {
        let mut workload = match self.scenario {
            Scenario::Mixed if self.upgrade_from.is_some() => workloads::UPGRADE,
            Scenario::Mixed | Scenario::Overload | Scenario::Monthly | Scenario::Outage => workloads::MIXED,
            Scenario::Tiny => workloads::TINY,
            Scenario::Skew => workloads::SKEW,
        };
        if let Some(percent) = self.min_utilization {
            workload.floor_per_mille = u64::from(percent) * 10;
        }
        workload
    }

    fn tenants(&self, divisor: u64) -> Vec<TenantLoad> {
        let tenants = match self.scenario {
            Scenario::Overload => overload::all_tenants(),
            _ => self.workload().tenants.to_vec(),
        };
        tenants.iter().map(|tenant| tenant.divided_by(divisor)).collect()
    }

    /// The divisor of the limits with which the cluster starts.
    fn initial_divisor(&self) -> u64 {
        if self.duration.is_some() && !self.is_strict() { sizing::LIGHT } else { 1 }
    }

    async fn start_cluster(&self, program: &Path, today: &str) -> Result<LocalCluster, CommandError> {
        let gateway = match self.scenario {
            Scenario::Monthly => monthly::gateway_configuration(today),
            Scenario::Outage => outage::gateway_configuration(today),
            _ => {
                workloads::gateway_configuration(&self.tenants(self.initial_divisor()), self.workload().wait)
            }
        };
        say!("Starting {} nodes …", self.nodes);
        let mut cluster = LocalCluster::start(usize::from(self.nodes), &gateway, program).await?;
        if self.keep {
            cluster.keep_folder();
        }

        say!("Configuration files and logs: {}", cluster.folder().display());
        for node in &cluster.nodes {
            let pid = node.pid().unwrap_or(0);
            say!("{}: http://{}  admin http://{}  pid {pid}", node.name, node.http, node.admin);
        }
        Ok(cluster)
    }

    async fn run_load_test(
        &self,
        cluster: &mut LocalCluster,
        duration: Duration,
        event: Event<'_>,
    ) -> Result<Verdict, CommandError> {
        let is_strict = self.is_strict();
        let divisor =
            if is_strict { sizing::divisor(cluster, &self.tenants(1)).await? } else { sizing::LIGHT };
        let tenants = self.tenants(divisor);
        let workload = Workload { tenants: &tenants, ..self.workload() };
        if divisor != self.initial_divisor() {
            cluster.apply(&workloads::gateway_configuration(&tenants, workload.wait)).await?;
        }

        let verdict = match self.scenario {
            Scenario::Overload => overload::run(cluster, duration, divisor, is_strict).await?,
            _ => load_test::run(cluster, &workload, duration, event, is_strict).await?,
        };
        if is_strict && !verdict.checks.passed() {
            sizing::warn_if_too_slow(cluster, &tenants).await?;
        }
        Ok(verdict)
    }
}

/// Prints requests to try, and shows the cluster's counters until Ctrl-C.
async fn explore(cluster: &LocalCluster) -> Result<(), CommandError> {
    let token = local_cluster::token("trickle", "you")?;
    say!("\nTOKEN={token}");
    say!("# The limit is 5 requests per minute, shared by all nodes:");
    for node in &cluster.nodes {
        say!("curl -i -H \"Authorization: Bearer $TOKEN\" http://{}/orders/1", node.http);
    }
    say!("# Without a token:\ncurl -i http://{}/orders/1\n", cluster.nodes[0].http);
    table::watch(cluster).await
}
