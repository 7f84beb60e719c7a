//! Renews the view lease, which bounds the staleness of a node's view (docs/internals/replication.md).
//!
//! Every 500 ms, and whenever its gateway activates another revision, a node sends the leader a probe with
//! the revision that it serves. The leader confirms its leadership with a majority and responds with a read
//! index. Once the node has applied that index and its gateway serves it, the view is valid until 5 s after
//! the probe was *sent*. That is longer than the longest failover, so a leader change rejects no request.
//!
//! So a new configuration is active everywhere when every member has reported it, or 5 s after its commit: no
//! earlier probe grants a longer lease, and no later probe grants one without it. A member that is being
//! removed counts until the operation ends.
//!
//! The periodic probes of all nodes are sent at the same instants, and share one confirmation: see
//! [`read_index`].
//!
//! A probe also carries the node's wall clock, and the read index includes a current calendar.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use state::codec;
use state::ids::{RaftId, Revision};
use state::times::{FAILOVER_MAX, ns};
use state::view::Serving;
use tokio::time::{sleep, timeout};
use world::hooks::panic_point;
use world::{BootNs, HISTORY, MonoNs, UnixMs};

use super::views::publish;
use super::{calendar, protocol_switch, read_index, view_age};
use crate::context::Context;
use crate::context::contact::Renewal;
use crate::context::pending_switch::PendingSwitch;
use crate::context::quorum::{PROBE_INTERVAL, PROBE_TIMEOUT, VIEW_LEASE};
use crate::context::raft_node::RaftNode;
use crate::context::serving::MemberReport;
use crate::peer::Lane;
use crate::peer::message::accounts::ProbeV2;
use crate::peer::message::control::{ProbeResponseV1, ProbeV1};
use crate::peer::message::kind;
use crate::raft::log::{WRITE_STALLED, WriteStats};
use crate::raft::snapshot::Content;

/// Timeout of a linearizable read. Longer than a failover.
const READ_TIMEOUT: Duration = Duration::from_secs(4);
/// A request for a lease can wait for four writes of its node, and gives up after 2.5 s.
const SLOW_WRITE: Duration = Duration::from_millis(500);
/// A node stops lagging when it gets no traffic, so a shorter time would make it flap in a load balancer.
const LAG_REMEMBERED_FOR: Duration = Duration::from_secs(90);
/// A probe that follows the member's previous one by [`PROBE_INTERVAL`], give or take this, is periodic.
const PROBE_JITTER_MAX: Duration = Duration::from_millis(100);
const READ_RETRY: Duration = Duration::from_millis(100);

/// Runs until the Raft core stops.
pub(crate) async fn run(context: Arc<Context>, raft_node: Arc<RaftNode>) {
    let began = context.world.clock.boot();
    context.serving.contact.start(began, view_age::load(&context, &raft_node).await);
    tokio::select! {
        biased;
        () = keep_renewed(&context, &raft_node, began) => {}
        () = view_age::save_periodically(&context, &raft_node) => {}
    }
}

async fn keep_renewed(context: &Context, raft_node: &RaftNode, began: BootNs) {
    let mut role = raft_node.role.clone();
    let mut changes = context.serving.changes();
    let mut was_held = None;
    let mut logged_switch = None;
    let mut is_retry = false;
    loop {
        panic_point("view-lease");
        changes.mark_unchanged();
        let renewal = renew(context, raft_node).await;

        // This node's own pause explains one failure.
        is_retry = renewal != Renewal::Renewed && !is_retry && raft_node.pauses.has_long_one();
        if is_retry {
            sleep(READ_RETRY).await;
            continue;
        }
        context.serving.contact.record(renewal);
        publish(context, raft_node, false);
        let now = context.world.clock.boot();
        match context.lifecycle.switch.pending(now) {
            Some(pending) => log_pending_switch(pending, now.since(began), &mut logged_switch),
            None => log_quorum(context, now.since(began), &mut was_held),
        }

        tokio::select! {
            biased;
            // Cannot fail: `context` holds the sender.
            Ok(()) = changes.changed() => {}
            changed = role.changed() => if changed.is_err() { return },
            () = context.world.clock.tick(PROBE_INTERVAL) => {}
        }
    }
}

async fn renew(context: &Context, raft_node: &RaftNode) -> Renewal {
    if raft_node.is_suspended() {
        return Renewal::NoLeader;
    }
    let Some(report) = durable_report(context, raft_node).await else { return Renewal::Lagging };

    let sent = context.world.clock.boot();
    tracing::debug!(target: HISTORY, "probe sent");
    let mut response = pin!(timeout(probe_timeout(context, raft_node), probe(context, raft_node, report)));
    let response = match timeout(PROBE_TIMEOUT, &mut response).await {
        Ok(response) => response,
        Err(_) => {
            // A longer timeout must not delay local shares beyond the wait of a request.
            if !raft_node.pauses.has_long_one() {
                context.serving.contact.record(Renewal::NoLeader);
            }
            response.await
        }
    };
    let Ok(Some(index)) = response else { return Renewal::NoLeader };

    // A new leader may respond to a non-voter whose removal it has not applied yet.
    if !wait_until_applied(context, raft_node, index).await || raft_node.is_removed(raft_node.raft_id) {
        return Renewal::Lagging;
    }
    // A leader of 0.6.0 also confirms a state before the switch.
    if raft_node.needs_switch() {
        return Renewal::Lagging;
    }
    publish(context, raft_node, false);
    context.view_lease.renew(sent.plus(VIEW_LEASE));
    tracing::debug!(target: HISTORY, index, "view lease renewed");

    let shown = context.view.borrow().revision;
    let mut gateway = context.serving.changes();
    let serves = async { gateway.wait_for(|serving| serving.revision >= shown).await.is_ok() };
    if timeout(PROBE_INTERVAL, serves).await != Ok(true) {
        return Renewal::Lagging;
    }
    context.serving.lease.renew(sent.plus(VIEW_LEASE));
    Renewal::Renewed
}

/// A late response still renews the lease for the rest of its time, so a busy node waits longer for it.
fn probe_timeout(context: &Context, raft_node: &RaftNode) -> Duration {
    (context.file.cluster.election_timeout.max(PROBE_TIMEOUT) + raft_node.pauses.total()).min(READ_TIMEOUT)
}

/// What this node serves. `None` if that does not reach the disk in time.
///
/// `revoke` relies on this report. A node that fails open serves from its disk after a crash, so the
/// revocation must be there first.
async fn durable_report(context: &Context, raft_node: &RaftNode) -> Option<ProbeV1> {
    let Serving { revision, problem } = context.serving.get();
    let report = ProbeV1 {
        node: raft_node.raft_id.0,
        revision: revision.0,
        problem: problem.as_deref().map(str::to_owned),
        applied: context.view.borrow().applied_index,
    };
    let index = context.serving.must_store_index.load(Ordering::Relaxed);
    timeout(PROBE_TIMEOUT, raft_node.log.flush_committed(index)).await.ok()?.ok()?;
    Some(report)
}

/// Whether this node applies the read index in time. Also records if it lags.
async fn wait_until_applied(context: &Context, raft_node: &RaftNode, index: u64) -> bool {
    let clock = &context.world.clock;
    let began = clock.mono();
    let mut applied = raft_node.shared.applied.clone();
    let is_applied = matches!(
        timeout(probe_timeout(context, raft_node), applied.wait_for(|applied| *applied >= index)).await,
        Ok(Ok(_))
    );
    if clock.mono().since(began) >= ns(SLOW_WRITE) / 2 {
        *context.serving.lagged_at.lock() = Some(clock.mono());
    }
    is_applied
}

/// The duration of a write, if the disk hangs or keeps this node behind the majority. A disk that is as slow
/// as the others does not.
pub(super) fn disk_lag(writes: &WriteStats, lagged_at: Option<MonoNs>, now: MonoNs) -> Option<Duration> {
    let lags = writes.pending(now) >= WRITE_STALLED
        || lagged_at.is_some_and(|at| now.since(at) <= ns(LAG_REMEMBERED_FOR));
    Some(writes.latency(now)).filter(|latency| lags && *latency >= SLOW_WRITE)
}

/// A clone of the state that includes every entry committed before this call. `None` if no leader confirms
/// that in time.
pub(crate) async fn read_current(context: &Context) -> Option<Content> {
    let raft_node = context.raft_node()?;
    let catch_up = async {
        loop {
            if let Some(report) = durable_report(context, &raft_node).await
                && let Some(index) = probe(context, &raft_node, report).await
            {
                return raft_node.shared.applied.clone().wait_for(|applied| *applied >= index).await.is_ok();
            }
            sleep(READ_RETRY).await;
        }
    };

    if timeout(READ_TIMEOUT, catch_up).await != Ok(true) {
        return None;
    }
    Some(raft_node.shared.replicated.lock().content())
}

/// Logs why the switch is pending, once that takes longer than an election, and whenever the reason changes.
fn log_pending_switch(pending: PendingSwitch, age_ns: u64, logged: &mut Option<PendingSwitch>) {
    if age_ns > ns(FAILOVER_MAX) && logged.as_ref() != Some(&pending) {
        tracing::warn!("{pending}");
        *logged = Some(pending);
    }
}

/// Logs the loss and recovery of the quorum. `age_ns` is the time since the first probe: a node that has just
/// started gets one failover time of grace.
fn log_quorum(context: &Context, age_ns: u64, was_held: &mut Option<bool>) {
    let held = context.quorum().is_held();
    if *was_held == Some(held) || (!held && Duration::from_nanos(age_ns) <= FAILOVER_MAX) {
        return;
    }

    if !held && context.serving.contact.policy().fails_open {
        tracing::warn!(
            "no quorum: routes and quotas that fail open are served from this node's last state; \
             `quorumgate cluster status` shows what to do"
        );
    } else if !held {
        tracing::warn!(
            "no quorum: tokens and quotas are served only until the leases expire; \
             `quorumgate cluster status` shows what to do"
        );
    } else if *was_held == Some(false) {
        tracing::info!("quorum restored");
    }
    *was_held = Some(held);
}

async fn probe(context: &Context, raft_node: &RaftNode, probe: ProbeV1) -> Option<u64> {
    let wall = context.world.clock.wall();
    let response = if raft_node.is_leader() {
        let response = serve_probe(context, raft_node, &probe, context.protocol_max(), Some(wall)).await;
        protocol_switch::upgrade(raft_node, context.protocol_target(), context.world.clock.boot()).await;
        response
    } else {
        send_probe(context, raft_node, probe, wall).await?
    };

    match response {
        ProbeResponseV1::ReadIndex(index) => Some(index),
        ProbeResponseV1::NotLeader => None,
    }
}

/// `None` if there is no leader, or no valid response from it.
async fn send_probe(
    context: &Context,
    raft_node: &RaftNode,
    probe: ProbeV1,
    wall: UnixMs,
) -> Option<ProbeResponseV1> {
    let leader = raft_node.leader()?;

    let payload = Bytes::from(codec::encode(&ProbeV2 { probe, wall }));
    let within = probe_timeout(context, raft_node);
    let response = context.peers.call(&leader, Lane::Control, kind::PROBE_V2, payload, within).await;
    codec::decode(&response.ok()?).ok()
}

/// Serves a probe: records what the member serves, confirms leadership with a majority, and returns the read
/// index. `protocol` is the newest version that the member supports.
pub(crate) async fn serve_probe(
    context: &Context,
    raft_node: &RaftNode,
    probe: &ProbeV1,
    protocol: u16,
    wall: Option<UnixMs>,
) -> ProbeResponseV1 {
    if !raft_node.is_leader() || raft_node.silence.lock().has_expired(RaftId(probe.node)) {
        return ProbeResponseV1::NotLeader;
    }

    let serving = Serving::new(Revision(probe.revision), probe.problem.as_deref());
    let clock = &*context.world.clock;
    let report = MemberReport { serving, applied: probe.applied, protocol, wall, at: clock.boot() };
    let previous = raft_node.served.lock().insert(probe.node, report.clone());
    let may_wait = previous.is_some_and(|previous| is_periodic(&previous, &report));
    raft_node.served_changed.notify_waiters();

    let confirmed = async {
        let index = if may_wait {
            read_index::shared(raft_node).await
        } else {
            read_index::immediate(raft_node).await
        }?;
        let mut applied = raft_node.shared.applied.clone();
        applied.wait_for(|_| !is_unable_to_commit(context, raft_node)).await.ok()?;
        calendar::wait_until_current(raft_node, clock, index).await
    };
    match timeout(probe_timeout(context, raft_node), confirmed).await {
        Ok(Some(index)) => ProbeResponseV1::ReadIndex(index),
        Ok(None) | Err(_) => ProbeResponseV1::NotLeader,
    }
}

/// Whether a probe only renews a lease that has most of its time left. A node that starts, recovers or
/// activates a change must not wait for the probes of others.
fn is_periodic(previous: &MemberReport, report: &MemberReport) -> bool {
    let interval = Duration::from_nanos(report.at.since(previous.at));
    interval.abs_diff(PROBE_INTERVAL) <= PROBE_JITTER_MAX && report.serving == previous.serving
}

/// Followers acknowledge heartbeats without writing, so a majority confirms even a leader that cannot commit.
/// With `quorum_loss`, that leader renews no view lease, and local shares take over. Without the setting,
/// that would only reject more requests.
fn is_unable_to_commit(context: &Context, raft_node: &RaftNode) -> bool {
    context.disk_health.tolerates_faults()
        && raft_node.log.commit_stall(context.world.clock.mono()) >= probe_timeout(context, raft_node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_punctual_probe_without_news_is_periodic() {
        let report = |at_ms, revision| MemberReport {
            serving: Serving::new(Revision(revision), None),
            at: BootNs(0).plus(Duration::from_millis(at_ms)),
            ..MemberReport::default()
        };

        let next = [report(500, 1), report(560, 1), report(500, 2), report(20, 1), report(1_500, 1)];

        assert_eq!(next.map(|next| is_periodic(&report(0, 1), &next)), [true, true, false, false, false]);
    }

    #[test]
    fn a_disk_is_blamed_only_if_it_is_slow_and_the_node_lags() {
        let at = |seconds| MonoNs(ns(Duration::from_secs(seconds)));
        let mut writes = WriteStats::default();
        assert_eq!(disk_lag(&writes, Some(at(100)), at(101)), None);
        writes.pending_since = Some(at(100));
        assert_eq!(disk_lag(&writes, Some(at(100)), at(101)), Some(Duration::from_secs(1)));
        assert_eq!(disk_lag(&writes, Some(at(1)), at(101)), None);
        assert_eq!(disk_lag(&writes, None, at(101)), None);
        assert_eq!(disk_lag(&writes, None, at(105)), Some(WRITE_STALLED));
    }
}
