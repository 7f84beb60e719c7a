//! The demo's load test: sends load to all nodes, optionally kills or upgrades them, and produces a verdict.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use api::cluster::RaftRole;
use gateway_io::say;
use state::times::{TTL_NODE, ns};
use tokio::time::Instant;

use super::error::DemoError;
use super::load::{Load, Tally, Target, boot_ns};
use super::local_cluster::{CALL_TIMEOUT, Condition, LocalCluster, POLL_INTERVAL, STEP_TIMEOUT};
use super::upgrade::upgrade;
use super::verdict::{Failover, Observations, Recovery, Verdict};
use super::waits::Waits;
use super::workloads::{CLIENT_QUOTA, PER_CLIENT, Workload};
use crate::command::error::CommandError;
use crate::command::probe;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Kill {
    /// The Raft leader.
    Leader,
    /// One of the followers.
    Follower,
}

/// The fault injected during a load test.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    None,
    /// A node is killed halfway through, and restarted with this binary shortly afterwards.
    Kill(Kill, &'a Path),
    /// A rolling upgrade from the first binary to the second.
    Upgrade(&'a Path, &'a Path),
}

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Sends `workload` to the cluster for `duration`, while `event` happens. If the cluster needs longer to
/// recover from the event, the load continues.
///
/// # Errors
/// If the load could not be sent. A violated invariant is part of the verdict, not an error.
pub async fn run(
    cluster: &mut LocalCluster,
    workload: &Workload<'_>,
    duration: Duration,
    event: Event<'_>,
    is_strict: bool,
) -> Result<Verdict, CommandError> {
    let nodes = cluster.nodes.len();
    let tenants = workload.tenants;
    let per_s: u64 = tenants.iter().map(|tenant| tenant.offered_per_s).sum();
    say!(
        "\n{} tenants send {per_s} requests per second. All limits count across the cluster.",
        tenants.len()
    );
    say!(
        "Each tenant has its own rate limit. A second one, {CLIENT_QUOTA}, allows each client {PER_CLIENT}."
    );

    let targets = Arc::new(cluster.nodes.iter().map(|node| Target::new(node.http)).collect::<Vec<_>>());
    let start_ns = boot_ns();
    let mut test = LoadTest {
        // The timeouts of the event's steps bound it.
        load: Load::start(targets, tenants, Duration::MAX)?,
        start: Instant::now(),
        waits: Waits::default(),
        failover: None,
        recoveries: Vec::new(),
    };

    match event {
        Event::None => {}
        Event::Kill(kill, program) => {
            test.run_until(duration / 2).await?;
            let victim = test.kill(cluster, kill).await?;
            test.run_until(duration * 2 / 3).await?;
            test.restart(cluster, victim, program).await?;
        }
        Event::Upgrade(old, new) => {
            upgrade(cluster, &test.load, &mut test.waits, test.start, old, new).await?;
            let claim = "every node served requests after the upgrade".to_owned();
            test.wait_for(Recovery { claim, nodes: (0..nodes).collect(), sent_ns: boot_ns()..u64::MAX })
                .await?;
        }
    }

    let duration = duration.max(test.start.elapsed());
    test.load.set_duration(duration);
    test.run_until(duration).await?;

    let (sent, skipped) = test.load.finish().await;
    for node in &cluster.nodes {
        test.waits.scrape(node).await;
    }

    let observed = Observations {
        workload,
        nodes,
        sent: &sent,
        skipped,
        recorded: &cluster.recorder.recorded(),
        waits: test.waits,
        start_ns,
        duration,
        killed: matches!(event, Event::Kill(..)),
        failover: test.failover.map(|failover| failover.until_decided(tenants, &sent)),
        recoveries: &test.recoveries,
    };
    Ok(Verdict::new(&observed, is_strict))
}

/// A running load test.
struct LoadTest {
    load: Load,
    start: Instant,
    waits: Waits,
    failover: Option<Failover>,
    recoveries: Vec<Recovery>,
}

impl LoadTest {
    /// Kills a node, and waits until the others serve without it. Returns its index.
    async fn kill(&mut self, cluster: &mut LocalCluster, kill: Kill) -> Result<usize, CommandError> {
        let leader = wait_for_leader(cluster).await?;
        let (victim, role) = match kill {
            Kill::Leader => (leader, "the leader"),
            Kill::Follower => ((leader + 1) % cluster.nodes.len(), "a follower"),
        };
        self.waits.scrape(&cluster.nodes[victim]).await;
        say!("{} killing {}, {role}, with SIGKILL", clock(self.start), cluster.nodes[victim].name);
        self.load.targets()[victim].mark_killed();
        let killed_ns = boot_ns();
        cluster.kill(victim);

        if kill == Kill::Leader {
            let successor = wait_for_leader(cluster).await?;
            self.failover = Some(Failover { killed_ns, recovered_ns: boot_ns() });
            say!("{} {} is the new leader", clock(self.start), cluster.nodes[successor].name);
        }

        self.wait_for(Recovery {
            claim: format!("the other nodes served requests after {role} was killed"),
            nodes: (0..cluster.nodes.len()).filter(|node| *node != victim).collect(),
            // Until its leases expire, a node would serve even if the cluster had failed.
            sent_ns: killed_ns + ns(TTL_NODE)..u64::MAX,
        })
        .await?;
        Ok(victim)
    }

    async fn restart(
        &mut self,
        cluster: &mut LocalCluster,
        node: usize,
        program: &Path,
    ) -> Result<(), CommandError> {
        cluster.spawn(node, program)?;
        cluster.wait_for(Condition::Ready).await?;
        self.load.targets()[node].restore();

        let name = &cluster.nodes[node].name;
        say!("{} {name} has restarted", clock(self.start));
        let claim = format!("{name} served requests after its restart");
        self.wait_for(Recovery { claim, nodes: vec![node], sent_ns: boot_ns()..u64::MAX }).await
    }

    /// Continues the load until `recovery` is complete or times out. Later requests do not count for it.
    async fn wait_for(&mut self, mut recovery: Recovery) -> Result<(), CommandError> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        while !self.load.inspect(|sent| recovery.is_complete(sent)) && Instant::now() < deadline {
            self.run_until(self.start.elapsed() + POLL_INTERVAL).await?;
        }
        recovery.sent_ns.end = boot_ns();
        self.recoveries.push(recovery);
        Ok(())
    }

    /// Waits until `elapsed` after the start, and prints the totals at each multiple of
    /// [`PROGRESS_INTERVAL`].
    async fn run_until(&self, elapsed: Duration) -> Result<(), CommandError> {
        loop {
            let next_s = (self.start.elapsed().as_secs() + 1).next_multiple_of(PROGRESS_INTERVAL.as_secs());
            let next = Duration::from_secs(next_s);
            tokio::time::sleep_until(self.start + next.min(elapsed)).await;
            if next > elapsed {
                return Ok(());
            }
            say!("{} {}", clock(self.start), self.load.inspect(|sent| Tally::of(sent)));
        }
    }
}

pub async fn wait_for_leader(cluster: &LocalCluster) -> Result<usize, DemoError> {
    let until = Instant::now() + STEP_TIMEOUT;
    while Instant::now() < until {
        for (index, node) in cluster.nodes.iter().enumerate().filter(|(_, node)| node.is_up()) {
            let status = probe::status(node.admin, CALL_TIMEOUT).await;
            if status.is_ok_and(|status| status.role == RaftRole::Leader) {
                return Ok(index);
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(DemoError::NoLeader { timeout: STEP_TIMEOUT })
}

pub fn clock(start: Instant) -> String {
    format!("[{:>5.1} s]", start.elapsed().as_secs_f32())
}
