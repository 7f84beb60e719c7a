//! Measures how long the cluster takes to recover from its faults, and restarts it from its disks at the end
//! of a run.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::operator::Operator;
use super::{Aborted, CONVERGE_MS_MAX, SimulatedCluster};
use crate::faults::Unsynced;
use crate::history::event::Event;
use crate::history::recorder::Recorder;
use crate::machine::addresses::OPERATOR;
use crate::machine::clock::{MS_NS, TrueNs};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The simulator has ended a fault, and started the node that it kept down, this long after the fault's time.
const FAULT_ENDS_WITHIN: Duration = Duration::from_millis(3);

impl Operator {
    /// Must start together with the traffic.
    pub(super) async fn measure_recovery(self) {
        sleep(Duration::from_millis(self.faults_end_ms) + FAULT_ENDS_WITHIN).await;
        let took = self.time_until_recovered().await;
        self.recorder
            .record(Event::Recovered { after_ms: u64::try_from(took.as_millis()).unwrap_or(u64::MAX) });
        self.recovered.store(true, Ordering::Relaxed);
    }

    /// Does not count the poll that finds the cluster recovered.
    async fn time_until_recovered(&self) -> Duration {
        let begun = Instant::now();
        loop {
            let took = begun.elapsed();
            if self.is_recovered().await {
                return took;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether the operator's changes are done, and every node is ready and serves the same revision.
    async fn is_recovered(&self) -> bool {
        if !self.orders().is_empty() {
            return false;
        }

        let nodes = self.members.all();
        for node in &nodes {
            if !self.is_ready(*node).await {
                return false;
            }
        }

        let mut revisions = Vec::new();
        for node in nodes {
            let Some(status) = self.status(node).await else { return false };
            revisions.push(status.serving_revision);
        }
        revisions.windows(2).all(|pair| pair[0] == pair[1])
    }
}

impl SimulatedCluster {
    /// Cuts the power of all members, and waits until they have recovered. A running node does not read its
    /// disk, so damage to it would otherwise stay unseen.
    ///
    /// # Errors
    /// If a process panics, the cluster does not recover, or `each` fails.
    pub fn restart_from_disks(
        &mut self,
        mut each: impl FnMut(&Recorder, TrueNs) -> Result<(), Aborted>,
    ) -> Result<(), Aborted> {
        for node in self.operator.members.all() {
            self.cut_power(node, Unsynced::Lost);
            self.start_again_after(node, 1);
        }

        // The operator's other tasks are done.
        let operator = self.operator.clone();
        let host = self.hosts.get_mut(&OPERATOR).expect("the operator's host");
        host.kill();
        host.start(self.now, async move {
            sleep(FAULT_ENDS_WITHIN).await;
            operator.time_until_recovered().await;
            Ok(())
        });

        let deadline = self.now + CONVERGE_MS_MAX * MS_NS;
        while self.hosts[&OPERATOR].is_up() {
            if self.now > deadline {
                return Err(Aborted::NotRestarted);
            }
            self.step(&mut each)?;
        }
        Ok(())
    }
}
