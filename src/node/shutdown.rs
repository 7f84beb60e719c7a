//! Graceful shutdown: drain the connections, return the leases, leave the cluster if requested, and transfer
//! leadership.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cluster::replica::LeaveState;
use config::node::Limits;
use control::monitor::health::DataPlane;
use gateway_io::stream::connection_limit::ConnectionLimit;
use tokio::time::{Instant, sleep, timeout};
use tracing::{error, info, warn};
use world::fatal::Fatal;

use super::{Node, handover, key_usage, replica_failure, stop_signals};

/// Timeout of each step after the drain: returning leases, transferring leadership, and flushing traces.
const STEP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a leaving node that has drained waits for its removal.
const REMOVAL_TIMEOUT: Duration = Duration::from_mins(1);
/// How long the admin API of a removed node stays open, so that a client that follows the removal sees it
/// complete.
const ADMIN_LINGER: Duration = Duration::from_secs(1);
/// Upper bound of the drain timeout when the node has failed.
const FAILED_DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
/// The last part of the drain timeout, for which a cluster's only member closes its ports too, so that the
/// requests that it accepted last can finish.
const CLOSED_DRAIN_MIN: Duration = Duration::from_secs(3);
/// How often a cluster's only member checks whether it can close its ports.
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(500);

impl Node {
    /// - `served`: why the node stops.
    pub(super) async fn shut_down(mut self, served: Result<(), Fatal>) -> Result<(), Fatal> {
        let file = self.services.file.clone();
        let for_health_checks = Limits::default_drain_delay(self.services.probe.check_interval());
        let drain_delay = file.limits.drain_delay.unwrap_or(for_health_checks);
        match &served {
            Ok(()) => info!(node = %file.name, drain_delay_ms = drain_delay.as_millis(), "stopping"),
            Err(why) => error!(node = %file.name, %why, "stopping"),
        }

        self.services.probe.data_plane(DataPlane::Draining);
        self.stopping.store(true, Ordering::Relaxed);
        self.services.replica.set_stopping();

        if served.is_ok() {
            let drain_start = Instant::now() + drain_delay;
            self.keep_accepting(drain_delay).await;

            // The time spent accepting beyond `drain_delay` counts against the drain timeout.
            let drain_timeout = file.limits.drain_timeout;
            let left = drain_timeout.saturating_sub(drain_start.elapsed());
            self.drain_workers(left.max(CLOSED_DRAIN_MIN).min(drain_timeout)).await;
        } else {
            self.drain_workers(file.limits.drain_timeout.min(FAILED_DRAIN_TIMEOUT)).await;
        }

        let leave_state = *self.leave_states.borrow();
        // A failed replica cannot reach the leader, and the leader ignores a removed node. Their leases count
        // as spent.
        let may_report = self.fatal.borrow().is_none() && leave_state != LeaveState::Removed;
        let return_leases = async {
            if may_report {
                self.return_leases().await;
            }
        };
        let ((), key_uses) =
            tokio::join!(biased; return_leases, key_usage::flush(&self.services, may_report));
        handover::save(&self.services, may_report).await;
        key_usage::save(&self.services, &key_uses).await;

        let removed = match leave_state {
            LeaveState::No => Ok(()),
            LeaveState::Draining | LeaveState::Removed => self.wait_for_removal().await,
        };
        if timeout(STEP_TIMEOUT, self.services.replica.stop()).await.is_err() {
            warn!("leadership transfer timed out; the other nodes will elect a leader");
        }
        if let Some(traces) = &self.services.traces {
            // The last spans are dropped if the collector does not respond in time.
            let _ = timeout(STEP_TIMEOUT, traces.flush(1)).await;
        }

        let replica_error = self.fatal.borrow().clone();
        exit_result(served, replica_error).and(removed)
    }

    /// Keeps accepting connections for `drain_delay`, so that load balancers can notice that the node
    /// is not ready.
    ///
    /// The clients of a cluster's only member have no other node, so it also accepts while long requests
    /// finish.
    async fn keep_accepting(&mut self, drain_delay: Duration) {
        if self.workers.is_empty() {
            return;
        }
        let services = &self.services;
        let file = &services.file;
        let accepting = async {
            services.world.clock.sleep(drain_delay).await;
            let is_only_member = services.replica.view().members.len() == 1;
            if is_only_member {
                let limit = file.limits.drain_timeout.saturating_sub(CLOSED_DRAIN_MIN);
                // The workers close the connections that remain.
                let _ = timeout(limit, long_requests_finish(&services.connections)).await;
            }
        };

        // A node that is leaving the cluster has not received its first stop signal yet.
        let next_signal = 1 + u32::from(*self.stop.borrow() > 0);
        tokio::select! {
            biased;
            () = stop_signals(&self.stop, next_signal) => {
                info!(node = %file.name, "received another stop signal; closing the client ports");
            }
            _ = replica_failure(&mut self.fatal) => {}
            _ = self.workers.join_next() => {}
            () = accepting => {}
        }
    }

    async fn drain_workers(&mut self, drain_timeout: Duration) {
        self.drain.send_replace(Some(drain_timeout));
        let drained = async { while self.workers.join_next().await.is_some() {} };
        if timeout(drain_timeout + STEP_TIMEOUT, drained).await.is_err() {
            warn!(
                node = %self.services.file.name,
                "worker threads did not finish draining; closing their connections"
            );
        }
    }

    async fn return_leases(&self) {
        let returned =
            async { tokio::join!(self.services.quota_manager.drain(), self.services.accounts.drain()) };
        tokio::select! {
            biased;
            ((), ()) = returned => {}
            () = self.services.replica.majority_stops() => {
                info!(
                    "a majority of the nodes is stopping; leased tokens cannot be returned and count as spent"
                );
            }
            () = async {}, if self.services.freshness.has_no_quorum() => {}
            () = sleep(STEP_TIMEOUT) => warn!("returning the leases timed out; leased tokens count as spent"),
        }
    }

    /// Reports that this node has drained, and waits until it is removed, is stopped, or fails.
    async fn wait_for_removal(&mut self) -> Result<(), Fatal> {
        self.services.replica.set_drained();
        tokio::select! {
            biased;
            // The sender lives as long as the replica.
            _ = self.leave_states.wait_for(|state| *state == LeaveState::Removed) => {}
            error = replica_failure(&mut self.fatal) => return Err(error),
            () = stop_signals(&self.stop, 1) => {
                info!("stopped before the removal completed; this node remains a member until it does");
                return Ok(());
            }
            () = sleep(REMOVAL_TIMEOUT) => {
                return Err(Fatal::Internal(format!(
                    "not removed from the cluster within {REMOVAL_TIMEOUT:?}. Check that a majority of the \
                     other nodes is running, and restart this node: it remains a member until the removal \
                     completes"
                )));
            }
        }
        info!("removed from the cluster");
        sleep(ADMIN_LINGER).await;
        Ok(())
    }
}

/// Combines the reason for the shutdown with the replica's failure, which may have come later.
///
/// The replica's failure decides the exit code, because the services that depend on the replica may have failed
/// just before it reported. The two may also be unrelated, so the message has both.
fn exit_result(served: Result<(), Fatal>, replica_error: Option<Fatal>) -> Result<(), Fatal> {
    let Some(mut error) = replica_error else { return served };

    if let Err(first) = served
        && first != error
    {
        let (Fatal::Setup(message)
        | Fatal::Storage(message)
        | Fatal::Restart(message)
        | Fatal::Internal(message)) = &mut error;
        *message = format!("{first}; then, during the shutdown: {message}");
    }
    Err(error)
}

/// Returns once the requests that are in flight now have finished. Later requests do not extend the wait, or
/// overlapping streams would keep the ports open until the drain timeout cuts the last of them.
///
/// Returns earlier if a later request outlasts [`CLOSED_DRAIN_MIN`], because the next one like it might not
/// finish in time. A stopping node closes each connection after its response, so a busy connection stands for
/// one request.
async fn long_requests_finish(connections: &ConnectionLimit) {
    let mut in_flight = connections.busy_ids();
    let mut later: BTreeMap<u64, Instant> = BTreeMap::new();
    while !in_flight.is_empty() {
        sleep(DRAIN_POLL_INTERVAL).await;
        let busy = connections.busy_ids();
        in_flight.retain(|id| busy.contains(id));

        later.retain(|id, _| busy.contains(id));
        for id in busy.difference(&in_flight) {
            let first_seen = later.entry(*id).or_insert_with(Instant::now);
            if first_seen.elapsed() + DRAIN_POLL_INTERVAL >= CLOSED_DRAIN_MIN {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[test]
    fn a_later_replica_failure_does_not_hide_the_first_error() {
        let actor = Fatal::Internal("an actor failed".to_owned());
        let disk = Fatal::Storage("the disk is full".to_owned());
        let both = Fatal::Storage("an actor failed; then, during the shutdown: the disk is full".to_owned());

        assert_eq!(exit_result(Err(actor.clone()), Some(disk.clone())), Err(both));
        assert_eq!(exit_result(Err(actor.clone()), None), Err(actor));
        assert_eq!(exit_result(Err(disk.clone()), Some(disk.clone())), Err(disk.clone()));
        assert_eq!(exit_result(Ok(()), Some(disk.clone())), Err(disk));
    }

    /// How long the ports stay open while one client is idle, a request of `first_ms` is in flight, and a
    /// request of `later_ms` begins every second.
    async fn open_for_ms(first_ms: u64, later_ms: u64) -> u128 {
        let connections = ConnectionLimit::new(100);
        let _idle = connections.admit().await;
        let request = async |start_ms: u64, length_ms: u64| {
            sleep(Duration::from_millis(start_ms)).await;
            let slot = connections.admit().await;
            slot.activity().set_busy();
            sleep(Duration::from_millis(length_ms)).await;
        };
        let later = join_all((0..30).map(|second| request(200 + second * 1_000, later_ms)));

        let open = async {
            sleep(Duration::from_millis(100)).await;
            let start = Instant::now();
            long_requests_finish(&connections).await;
            start.elapsed().as_millis()
        };
        tokio::join!(biased; request(0, first_ms), later, open).2
    }

    #[tokio::test(start_paused = true)]
    async fn the_ports_stay_open_until_the_requests_in_flight_have_finished() {
        assert_eq!(open_for_ms(170, 70).await, 500);
        assert_eq!(open_for_ms(10_000, 70).await, 10_000);
    }

    #[tokio::test(start_paused = true)]
    async fn overlapping_streams_do_not_keep_the_ports_open() {
        assert_eq!(open_for_ms(2_000, 2_000).await, 2_000);
        assert_eq!(open_for_ms(20_000, 20_000).await, 3_000);
    }
}
