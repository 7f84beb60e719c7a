//! The demo's load test: sends load to all nodes, optionally kills or upgrades them, and produces a verdict.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use api::cluster::RaftRole;
use gateway_io::say;
use tokio::time::Instant;

use super::error::DemoError;
use super::load::{Load, Target, boot_ns};
use super::local_cluster::{Condition, LocalCluster};
use super::upgrade::upgrade;
use super::verdict::{Failover, Observations, Verdict};
use super::waits::Waits;
use super::workloads::Workload;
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

/// How long to wait for a leader.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for a restarted node to become ready.
pub const RESTART_TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(25);
const POLL_TIMEOUT: Duration = Duration::from_millis(500);

/// Sends `workload` to the cluster for `duration`, while `event` happens. An upgrade that takes longer extends it.
///
/// # Errors
/// If the load could not be sent. A violated invariant is part of the verdict, not an error.
pub async fn run(
    cluster: &mut LocalCluster,
    workload: &Workload<'_>,
    mut duration: Duration,
    event: Event<'_>,
) -> Result<Verdict, CommandError> {
    let targets = Arc::new(cluster.nodes.iter().map(|node| Target::new(node.http)).collect::<Vec<_>>());
    let start_ns = boot_ns();
    let load = Load::start(targets, workload.tenants, duration)?;
    let start = Instant::now();
    let killed = matches!(event, Event::Kill(..));
    let mut failover = None;
    let mut waits = Waits::default();
    match event {
        Event::None => {}
        Event::Kill(kill, program) => {
            progress(&load, start, start + duration / 2).await?;
            failover = kill_and_restart(cluster, &load, &mut waits, start, duration, (kill, program)).await?;
        }
        Event::Upgrade(old, new) => {
            // The timeouts of the restarts bound it.
            load.set_duration(Duration::MAX);
            upgrade(cluster, &load, &mut waits, start, old, new).await?;
            duration = duration.max(start.elapsed());
            load.set_duration(duration);
        }
    }
    progress(&load, start, start + duration).await?;
    let (sent, skipped) = load.finish().await;
    for node in &cluster.nodes {
        waits.scrape(node).await;
    }

    let failover = failover.map(|failover| failover.until_decided(workload.tenants, &sent));
    let nodes = cluster.nodes.len();
    let recorded = &cluster.recorder.recorded();
    let sent = &sent;
    Ok(Verdict::new(&Observations {
        workload,
        nodes,
        sent,
        skipped,
        recorded,
        waits,
        start_ns,
        duration,
        killed,
        failover,
    }))
}

async fn kill_and_restart(
    cluster: &mut LocalCluster,
    load: &Load,
    waits: &mut Waits,
    start: Instant,
    duration: Duration,
    (kill, program): (Kill, &Path),
) -> Result<Option<Failover>, CommandError> {
    let leader = wait_for_leader(cluster).await?;
    let victim = match kill {
        Kill::Leader => leader,
        Kill::Follower => (leader + 1) % cluster.nodes.len(),
    };
    let name = cluster.nodes[victim].name.clone();
    let pid = cluster.nodes[victim].pid();
    waits.scrape(&cluster.nodes[victim]).await;
    say!("{} SIGKILL {name} (pid {})", clock(start), pid.unwrap_or(0));
    load.targets()[victim].mark_killed();
    let killed_ns = boot_ns();
    cluster.kill(victim);
    let failover = match kill {
        Kill::Follower => None,
        Kill::Leader => {
            let new = wait_for_leader(cluster).await?;
            let recovered_ns = boot_ns();
            let ms = (recovered_ns - killed_ns) / 1_000_000;
            say!("{} {} is the leader, {ms} ms after the kill", clock(start), cluster.nodes[new].name);
            Some(Failover { killed_ns, recovered_ns })
        }
    };
    progress(load, start, start + duration / 2 + (duration / 6).max(Duration::from_secs(3))).await?;
    cluster.spawn(victim, program)?;
    let until = std::time::Instant::now() + RESTART_TIMEOUT;
    cluster.wait_for(Condition::Ready, until).await?;
    load.targets()[victim].restore();
    say!("{} {name} is ready again", clock(start));
    Ok(failover)
}

pub async fn wait_for_leader(cluster: &LocalCluster) -> Result<usize, DemoError> {
    let until = Instant::now() + FAILOVER_TIMEOUT;
    while Instant::now() < until {
        for (index, node) in cluster.nodes.iter().enumerate().filter(|(_, node)| node.is_up()) {
            let status = probe::status(node.admin, POLL_TIMEOUT).await;
            if status.is_ok_and(|status| status.role == RaftRole::Leader) {
                return Ok(index);
            }
        }
        tokio::time::sleep(POLL).await;
    }
    Err(DemoError::NoLeader { timeout: FAILOVER_TIMEOUT })
}

/// Prints one progress line per second until `until`.
async fn progress(load: &Load, start: Instant, until: Instant) -> Result<(), CommandError> {
    while Instant::now() < until {
        tokio::time::sleep_until((Instant::now() + Duration::from_secs(1)).min(until)).await;
        let [served, over, undecided, failed, lost] = load.counts();
        say!(
            "{} served {served}, rate-limited {over}, undecided {undecided}, failed {failed}, lost with a node {lost}",
            clock(start)
        );
    }
    Ok(())
}

pub fn clock(start: Instant) -> String {
    format!("[{:>5.1} s]", start.elapsed().as_secs_f32())
}
