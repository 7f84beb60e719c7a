//! `/v1/status`: this node's view of itself and of its cluster.

use std::sync::Arc;

use api::cluster::{
    LeaderIdentity, LeaseTotals, MemberStatus, NodeIdentity, QuorumLossStatus, Status, StoredCounts,
};
use axum::Json;
use axum::extract::State;
use cluster::replica::Report;
use config::gateway::GatewayConfiguration;
use control::monitor::raft_role;
use state::view::{View, ViewMember};

use super::{AdminState, members};

pub async fn show(State(state): State<Arc<AdminState>>) -> Json<Status> {
    let view = state.replica.view();
    let stats = state.quota_manager.stats();
    let report = state.replica.members().await;
    let quorum = state.monitor.quorum();

    let last_leader = view.leader.map(|id| {
        let member = view.members.iter().find(|member| member.raft_id == id);
        LeaderIdentity { raft_id: id.0, name: member.map(|member| member.name.to_string()) }
    });

    Json(Status {
        node: NodeIdentity {
            name: state.name.to_string(),
            raft_id: view.raft_id.map(|id| id.0),
            cluster_id: view.cluster_id.map(|id| format!("{id:032x}")),
        },
        quorum: quorum.is_held(),
        view_age_ms: quorum.confirmed.map(|age| age.as_millis() as u64),
        quorum_loss: view.configuration.as_ref().map(|configuration| quorum_loss(&state, configuration)),
        role: raft_role(&view, quorum),
        term: view.term,
        leader: if quorum.is_held() { last_leader.clone() } else { None },
        last_leader,
        applied_index: view.applied_index,
        revision: view.revision.0,
        serving_revision: state.routes.load().map(|published| published.revision.0),
        problem: state.routes.all_problems(),
        members: view.members.iter().map(|member| member_status(&view, member, report.as_ref())).collect(),
        membership: members::membership(&state.replica, &view, report.as_ref()),
        requests: state.telemetry.summary(),
        ledger_silent_ms: stats.silent.map(|silent| silent.as_millis() as u64),
        leases: LeaseTotals {
            cells: stats.cells,
            tokens: stats.tokens_held,
            waiting: stats.waiting,
            batches_sent: stats.batches_sent,
            pushed: stats.pushed,
        },
        stored: StoredCounts {
            buckets: view.buckets,
            sessions: view.sessions,
            log_entries: view.log_entries,
        },
        quotas: state.monitor.quota_decisions(),
        health: state.probe.read(),
    })
}

fn quorum_loss(state: &AdminState, configuration: &GatewayConfiguration) -> QuorumLossStatus {
    const EXAMPLES_MAX: usize = 3;
    let setting = configuration.serve_for();
    let grace = if setting.is_zero() { configuration.outage_policy().grace } else { setting };
    let times = configuration.routes.iter().map(|route| route.access.serve_stale_for());
    let outage = state.replica.outage(state.world.clock.boot());
    let left = outage.map(|outage| grace.saturating_sub(outage.stale_for().unwrap_or(grace)));
    let closed = Vec::from_iter(configuration.routes_failing_closed());
    QuorumLossStatus {
        serve_for_ms: grace.as_millis() as u64,
        left_ms: left.map(|left| left.as_millis() as u64),
        routes: configuration.route_names().count() as u64,
        routes_with_own_time: times.filter(|time| !time.is_zero() && *time != grace).count() as u64,
        closed_routes: closed.len() as u64,
        closed_examples: closed.iter().take(EXAMPLES_MAX).map(|route| route.name.to_string()).collect(),
    }
}

/// `report` is the leader's, if it responded.
fn member_status(view: &View, member: &ViewMember, report: Option<&Report>) -> MemberStatus {
    let raft_id = member.raft_id.0;
    let mut status = MemberStatus {
        raft_id,
        name: member.name.to_string(),
        address: member.address.clone(),
        voter: member.voter,
        non_voter: member.raft_id.is_non_voter(),
        ..MemberStatus::default()
    };
    let Some(report) = report else { return status };

    if Some(member.raft_id) == view.leader {
        status.matched = Some(report.last_index);
        status.silent_ms = Some(0);
    } else {
        let of_member = |values: &[(u64, Option<u64>)]| values.iter().find(|(id, _)| *id == raft_id)?.1;
        status.matched = of_member(&report.matched);
        status.silent_ms = of_member(&report.silent);
    }
    status.lag = status.matched.map(|matched| report.last_index.saturating_sub(matched));

    if let Some(serving) = report.serving.iter().find(|serving| serving.node == raft_id) {
        status.serving_revision = Some(serving.revision);
        status.problem.clone_from(&serving.problem);
    }
    status
}
