//! Samples this node's clock and disk, and raises the alerts about them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use api::cluster::Readiness;
use api::monitoring::{Alert, AlertRule, MachineStatus, NodeOverview};
use cluster::raft::log::{WRITE_STALLED, WriteDurations};
use config::node::Severity;
use config::units::show_duration;
use futures_util::future::join;
use state::calendar::CLOCK_VALID_FOR;
use state::times::ns;
use world::BoxFuture;

use super::Monitor;
use crate::clocks::{SKEW_MAX, TimeRange};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// One minute.
const WINDOW_SAMPLES: usize = 12;
/// Keeps one slow write on an idle node from raising the alert.
const WINDOW_WRITES_MIN: u64 = 3;
const SKEW_CRITICAL: Duration = Duration::from_mins(1);
/// The shortest default `wait` of a quota.
const WRITE_SLOW_MS: u64 = 250;
const FREE_WARNING_BYTES: u64 = 512 << 20;
const FREE_CRITICAL_BYTES: u64 = 128 << 20;
/// The file is replaced within seconds, but the operator must still learn of it.
const SNAPSHOT_DAMAGE_SHOWN_FOR: Duration = Duration::from_hours(1);

impl Monitor {
    pub(super) fn machine_status(&self) -> MachineStatus {
        let pending = self.node.replica.log_writes().pending(self.node.world.clock.mono());
        let now = self.node.world.clock.boot();
        let damaged_ago =
            self.node.replica.snapshot_damaged_at().map(|at| Duration::from_nanos(now.since(at)));
        MachineStatus {
            log_write_pending_ms: pending.as_millis() as u64,
            snapshot_damaged_ago_s: damaged_ago.map(|ago| ago.as_secs()),
            ..*self.machine.lock()
        }
    }

    /// Runs until dropped. Memory and free space have their own loop, because those calls block, and can
    /// hang with the disk.
    pub fn sample_machine_periodically(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let world = &self.node.world;
            let space = async {
                loop {
                    let monitor = Arc::clone(&self);
                    let sample = move || {
                        monitor.sample_memory();
                        monitor.sample_free_space();
                    };
                    world.domains.blocking(Box::new(sample)).await;
                    world.clock.tick(SAMPLE_INTERVAL).await;
                }
            };
            let others = async {
                let mut window = WriteWindow::default();
                loop {
                    let mean_ms = window.push(self.node.replica.log_writes().completed);
                    self.machine.lock().log_write_mean_ms = mean_ms;
                    self.sample_clocks().await;
                    world.clock.tick(SAMPLE_INTERVAL).await;
                }
            };
            join(space, others).await;
        })
    }

    fn sample_free_space(&self) {
        let free_bytes = self.node.world.disk.free_bytes();
        self.machine.lock().disk_free_bytes = free_bytes;
    }

    async fn sample_clocks(&self) {
        if self.node.replica.view().cluster_id.is_none() {
            return;
        }

        let clock = &self.node.world.clock;
        // Read before the clocks, so that a new minute in between does not look like a calendar that is
        // ahead.
        let calendar = self.accounts().calendar().unwrap_or_default();
        let sent = clock.boot();
        let clocks = self.node.replica.voter_clocks().await;
        let own = clock.wall();
        // A pause of this process would look like skew.
        let is_timely = clocks.is_some() && clock.boot().since(sent) <= ns(CLOCK_VALID_FOR);
        let clocks = if is_timely { clocks } else { None };

        let mut status = self.machine.lock();
        status.clock_skew_s = clocks.as_ref().and_then(TimeRange::reported).map(|time| time.skew_s(own));
        let majority = clocks.and_then(|clocks| clocks.majority);
        status.calendar_ahead_s =
            majority.map(|time| 60 * u64::from(calendar.saturating_sub(time.not_passed)));
    }
}

/// The totals of the log writes at each sample of the last minute.
#[derive(Default)]
struct WriteWindow(VecDeque<WriteDurations>);

impl WriteWindow {
    /// Adds a sample, and returns the mean duration of the window's writes in milliseconds.
    fn push(&mut self, newest: WriteDurations) -> Option<u64> {
        if self.0.len() > WINDOW_SAMPLES {
            self.0.pop_front();
        }
        self.0.push_back(newest);
        let oldest = self.0.front()?;
        let count = newest.count - oldest.count;
        (count >= WINDOW_WRITES_MIN).then(|| (newest.sum - oldest.sum) / count / 1_000)
    }
}

pub(super) fn alerts(node: &NodeOverview) -> impl Iterator<Item = Alert> {
    let status = &node.state.machine;
    let disk = failed_disk(node).or_else(|| slow_disk(&node.name, status));
    [
        clock_skew(&node.name, status),
        disk,
        low_space(&node.name, status),
        damaged_snapshot(&node.name, status),
    ]
    .into_iter()
    .flatten()
}

fn failed_disk(node: &NodeOverview) -> Option<Alert> {
    let component =
        node.state.failing_components.iter().find(|component| component.name == Readiness::DISK)?;
    let summary = format!("{} cannot write to its disk", node.name);
    let remedy = "Free space or repair the disk, and the node recovers by itself. A restart loses the usage \
        that it holds in memory";
    let alert = Alert::new(AlertRule::DiskFailed, &node.name, Severity::Critical, &summary);
    Some(alert.with_detail(component.detail.clone()).with_detail(remedy))
}

fn clock_skew(node: &str, status: &MachineStatus) -> Option<Alert> {
    let skew_s = status.clock_skew_s.filter(|skew_s| skew_s.unsigned_abs() >= SKEW_MAX.as_secs())?;
    let skew = Duration::from_secs(skew_s.unsigned_abs());
    let severity = if skew >= SKEW_CRITICAL { Severity::Critical } else { Severity::Warning };
    let direction = if skew_s > 0 { "ahead of" } else { "behind" };
    let summary = format!("The clock of {node} is {} {direction} the voters' clocks", show_duration(skew));
    let alert = Alert::new(AlertRule::ClockSkew, node, severity, &summary)
        .with_detail("A node with a wrong clock rejects valid tokens, or accepts expired ones")
        .with_detail("Synchronize it with NTP. `quorumgate cluster calendar` shows each voter's clock");
    Some(alert)
}

fn slow_disk(node: &str, status: &MachineStatus) -> Option<Alert> {
    let (severity, summary) = if Duration::from_millis(status.log_write_pending_ms) >= WRITE_STALLED {
        let seconds = status.log_write_pending_ms / 1_000;
        (Severity::Critical, format!("The disk of {node} has not completed a write for {seconds} s"))
    } else {
        let mean_ms = status.log_write_mean_ms.filter(|mean_ms| *mean_ms >= WRITE_SLOW_MS)?;
        (Severity::Warning, format!("The disk of {node} takes {mean_ms} ms per write, including fsync"))
    };
    let remedy = "Requests with quotas may be delayed or rejected. Repair the disk, or move the data \
        directory to a faster one";
    Some(Alert::new(AlertRule::DiskSlow, node, severity, &summary).with_detail(remedy))
}

fn low_space(node: &str, status: &MachineStatus) -> Option<Alert> {
    let free = status.disk_free_bytes.filter(|free| *free < FREE_WARNING_BYTES)?;
    let severity = if free < FREE_CRITICAL_BYTES { Severity::Critical } else { Severity::Warning };
    let summary = format!("The disk of {node} has {} MiB free", free >> 20);
    let remedy = "When a write fails, the node exits, or suspends Raft under `quorum_loss`. Free space, or \
        grow the volume of its data directory";
    Some(Alert::new(AlertRule::DiskSpace, node, severity, &summary).with_detail(remedy))
}

fn damaged_snapshot(node: &str, status: &MachineStatus) -> Option<Alert> {
    if status.snapshot_damaged_ago_s? >= SNAPSHOT_DAMAGE_SHOWN_FOR.as_secs() {
        return None;
    }
    let summary = format!("{node} has found its snapshot file damaged");
    let alert = Alert::new(AlertRule::SnapshotDamaged, node, Severity::Warning, &summary)
        .with_detail("The node replaces raft.snapshot from its state in memory, so no data is lost")
        .with_detail("Check its disk. Its log has the position of the damage");
    Some(alert)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::monitor::alert_rules::{ClusterSnapshot, evaluate};

    fn node(name: &str, state: Value) -> NodeOverview {
        let state = serde_json::from_value(state).expect("the state of a node");
        NodeOverview { name: name.to_owned(), state, ..NodeOverview::default() }
    }

    #[test]
    fn each_measurement_raises_its_alert_from_its_threshold() {
        for (field, value, expected) in [
            ("clock_skew_s", 4, ""),
            ("clock_skew_s", 5, "Warning clock-skew/a"),
            ("clock_skew_s", -60, "Critical clock-skew/a"),
            ("calendar_ahead_s", 60, ""),
            ("calendar_ahead_s", 120, "Warning calendar-ahead"),
            ("log_write_mean_ms", 249, ""),
            ("log_write_mean_ms", 250, "Warning disk-slow/a"),
            ("log_write_pending_ms", 4_999, ""),
            ("log_write_pending_ms", 5_000, "Critical disk-slow/a"),
            ("disk_free_bytes", 512 << 20, ""),
            ("disk_free_bytes", 128 << 20, "Warning disk-space/a"),
            ("disk_free_bytes", 0, "Critical disk-space/a"),
            ("snapshot_damaged_ago_s", 3_599, "Warning snapshot-damaged/a"),
            ("snapshot_damaged_ago_s", 3_600, ""),
        ] {
            let nodes = vec![node("a", json!({"machine": {field: value}})), node("b", json!({}))];
            let alerts = evaluate(&ClusterSnapshot { nodes, ..ClusterSnapshot::default() });
            let raised: String = alerts.iter().map(|it| format!("{:?} {}", it.severity, it.key)).collect();
            assert_eq!(raised, expected, "{field}: {value}");
        }
    }

    #[test]
    fn a_suspended_node_raises_one_critical_alert_with_the_cause() {
        let disk =
            json!({"name": "disk", "kind": "disk-failed", "detail": "the disk is full", "planned": false});
        let state = json!({"failing_components": [disk], "machine": {"log_write_pending_ms": 9_000}});
        let nodes = vec![node("a", state)];

        let alerts = evaluate(&ClusterSnapshot { nodes, ..ClusterSnapshot::default() });

        let raised: String = alerts.iter().map(|it| format!("{:?} {}", it.severity, it.key)).collect();
        assert_eq!(raised, "Critical disk-failed/a");
        assert_eq!(alerts[0].details[0], "the disk is full");
    }

    #[test]
    fn the_mean_needs_several_writes_and_forgets_them_after_a_minute() {
        let mut window = WriteWindow::default();
        let mut push = |count, sum_ms: u64| {
            window.push(WriteDurations { count, sum: sum_ms * 1_000, ..Default::default() })
        };
        assert_eq!([push(100, 100), push(101, 1_000), push(103, 1_600)], [None, None, Some(500)]);
        let later: Vec<_> = (1..=12).map(|writes| push(103 + writes, 1_600 + writes)).collect();
        assert_eq!(later[10..], [Some(47), Some(1)]);
    }
}
