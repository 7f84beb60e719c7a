//! `quorumgate demo`: a local cluster of real node processes, optionally under load and with a node killed
//! midway.

mod checks;
mod error;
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

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use gateway_io::say;

use self::error::DemoError;
use super::print;
use crate::command::error::CommandError;
pub use load_test::Kill;
#[derive(Debug, clap::Args)]
pub struct Demo {
    /// Run a load test for this long, such as `30s` or `2m`, then print a verdict.
    #[arg(long, alias = "drive", value_name = "DURATION", value_parser = crate::command::duration)]
    duration: Option<Duration>,
    /// The load to send.
    #[arg(long, value_name = "SCENARIO", default_value = "mixed")]
    scenario: Scenario,
    /// The percentage of an ideal token bucket's admissions that each tenant must reach. Lower it on a busy machine.
    #[arg(long, alias = "floor", value_name = "PERCENT", requires = "duration", value_parser = clap::value_parser!(u8).range(1..=99))]
    min_utilization: Option<u8>,
    /// Kill a node with SIGKILL halfway through the load test, and restart it shortly afterwards.
    #[arg(long, value_name = "ROLE", requires = "duration")]
    kill: Option<Kill>,
    /// Rehearse a rolling upgrade from this older binary to the running one. All nodes but the last are also rolled back once.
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
    /// Limits with fewer tokens per second than nodes. Checks that they are fully used and that no node
    /// starves.
    Tiny,
    /// Tenants whose traffic suddenly shifts to one node.
    Skew,
    /// One tenant at 1,000 times its limit. Measures the effect on the Raft log and on other tenants.
    Overload,
    /// A monthly quota is exhausted, the leader is killed and the plan is upgraded. Checks the bill. Takes no --duration.
    Monthly,
    /// With `quorum_loss`, all nodes but one are killed and the last one restarts. Checks every response and the bill. Takes no --duration.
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
        // Each request in flight has a connection. If the limit stays too low, the verdict reports the failed connections.
        let _ = gateway_io::os::process::raise_descriptor_limit();
        let this = std::env::current_exe().map_err(CommandError::io("locate the running binary"))?;
        let old = self
            .upgrade_from
            .map(|old| old.canonicalize().map_err(CommandError::io(format!("find {}", old.display()))));
        let old = old.transpose()?;
        let mut workload = match self.scenario {
            Scenario::Mixed if old.is_some() => workloads::UPGRADE,
            Scenario::Mixed | Scenario::Overload | Scenario::Monthly | Scenario::Outage => workloads::MIXED,
            Scenario::Tiny => workloads::TINY,
            Scenario::Skew => workloads::SKEW,
        };
        workload.floor_per_mille =
            self.min_utilization.map_or(workload.floor_per_mille, |percent| u64::from(percent) * 10);
        let now = api::rfc3339(gateway_io::os::real().clock.wall());
        let today = now.split('T').next().unwrap_or_default();
        let tenants = if self.scenario == Scenario::Overload {
            overload::all_tenants()
        } else {
            workload.tenants.to_vec()
        };
        let document = match self.scenario {
            Scenario::Monthly => monthly::gateway_configuration(today),
            Scenario::Outage => outage::gateway_configuration(today),
            _ => workloads::gateway_configuration(&tenants, workload.wait),
        };
        say!("Starting {} nodes …", self.nodes);
        let mut cluster = local_cluster::LocalCluster::start(
            usize::from(self.nodes),
            &document,
            old.as_ref().unwrap_or(&this),
        )
        .await?;
        if self.keep {
            cluster.keep_folder();
        }
        say!("Configuration files and logs: {}", cluster.folder().display());
        for node in &cluster.nodes {
            say!(
                "{}: http://{}  admin http://{}  pid {}",
                node.name,
                node.http,
                node.admin,
                node.pid().unwrap_or(0)
            );
        }
        if self.duration.is_some() || matches!(self.scenario, Scenario::Monthly | Scenario::Outage) {
            let observed = async {
                let Some(duration) = self.duration else {
                    let checks = match self.scenario {
                        Scenario::Outage => outage::run(&mut cluster, &this).await?,
                        _ => monthly::run(&mut cluster, &this, today).await?,
                    };
                    return Ok((checks.render(), checks.passed()));
                };
                let divisor = sizing::divisor(&cluster, &tenants).await?;
                let tenants: Vec<_> = tenants.iter().map(|tenant| tenant.divided_by(divisor)).collect();
                if divisor > 1 {
                    cluster.apply(&workloads::gateway_configuration(&tenants, workload.wait)).await?;
                }
                let workload = workloads::Workload { tenants: &tenants, ..workload };
                if self.scenario == Scenario::Overload {
                    let overload = overload::run(&cluster, duration, divisor).await?;
                    if !overload.passed() {
                        sizing::warn_if_too_slow(&cluster, &tenants).await?;
                    }
                    return Ok::<_, CommandError>((overload.render(), overload.passed()));
                }
                let event = match (self.kill, &old) {
                    (Some(kill), _) => load_test::Event::Kill(kill, &this),
                    (None, Some(old)) => load_test::Event::Upgrade(old, &this),
                    (None, None) => load_test::Event::None,
                };
                let verdict = load_test::run(&mut cluster, &workload, duration, event).await?;
                if !verdict.passed() {
                    sizing::warn_if_too_slow(&cluster, &tenants).await?;
                }
                Ok((verdict.render(), verdict.passed()))
            };
            let (text, passed) = tokio::select! {
                biased;
                _ = super::run::signals::interrupted() => return Err(DemoError::Interrupted.into()),
                observed = observed => observed?,
            };
            print::output(&format!("\n{text}"))?;
            return Ok(if passed { ExitCode::SUCCESS } else { ExitCode::FAILURE });
        }
        let token = local_cluster::token("trickle", "you")?;
        say!("\nTOKEN={token}");
        say!("# The limit is 5 requests per minute, shared by all nodes:");
        for node in &cluster.nodes {
            say!("curl -i -H \"Authorization: Bearer $TOKEN\" http://{}/orders/1", node.http);
        }
        say!("# Without a token:\ncurl -i http://{}/orders/1\n", cluster.nodes[0].http);
        table::watch(&cluster).await?;
        Ok(ExitCode::SUCCESS)
    }
}
