//! What one node reports about itself, to its own admin API and to its peers.

use api::cluster::{Health, QuotaDecisions, RaftRole};
use api::monitoring::{
    FailingComponent, NodeState, RequestRecord, RequestsQuery, TenantQuotaUsage, TenantRequests, TopTenants,
    TrafficPoint, UpstreamStatus,
};
use cluster::replica::Quorum;
use config::ids::TenantId;
use serde::{Deserialize, Serialize};
use state::view::View;
use telemetry::slo::SloWindows;
use telemetry::tenant_counts::TenantCounts;
use telemetry::top_tenants::Window;

use super::unpriced_tools::still_unpriced;
use super::{Monitor, cooldowns};
use crate::metrics;

const TOP_TENANTS_MAX: usize = 20;
const FAILED_REQUESTS_MAX: usize = 20;

/// A node's contribution to the cluster overview.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct OverviewReport {
    #[serde(rename = "node")]
    pub state: NodeState,
    #[serde(rename = "lately")]
    pub recent: Window,
    /// The last 30 minutes, in 10-second points.
    pub fine: Vec<TrafficPoint>,
    /// The last 12 hours, in 2-minute points.
    pub coarse: Vec<TrafficPoint>,
    #[serde(rename = "bad_requests")]
    pub failed_requests: Vec<RequestRecord>,
    pub upstreams: Vec<UpstreamStatus>,
    pub quotas: Vec<QuotaDecisions>,
    #[serde(rename = "near_limits")]
    pub quota_usage: Vec<TenantQuotaUsage>,
    #[serde(rename = "objectives")]
    pub slo_counts: SloWindows,
}

/// The part of an [`OverviewReport`] that the alert rules need. Every node polls every other one for it, so
/// it is small.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AlertReport {
    #[serde(flatten)]
    pub state: NodeState,
    #[serde(rename = "points")]
    pub last_point: Option<TrafficPoint>,
    pub upstreams: Vec<UpstreamStatus>,
    #[serde(rename = "refused")]
    pub rate_limited: Vec<TenantRequests>,
    #[serde(rename = "near_limits")]
    pub quota_usage: Vec<TenantQuotaUsage>,
    #[serde(rename = "objectives")]
    pub slo_counts: SloWindows,
}

impl Monitor {
    pub(super) fn overview_report(&self) -> OverviewReport {
        let telemetry = &self.node.telemetry;
        let (fine, coarse) = telemetry.history().read();
        let recent = telemetry.recent_window(self.node.world.clock.wall());
        OverviewReport {
            state: self.state(),
            quota_usage: self.local_quota_usage(&recent.busiest),
            recent,
            fine,
            coarse,
            failed_requests: telemetry.failed_requests(&RequestsQuery::default(), FAILED_REQUESTS_MAX),
            upstreams: self.upstreams_for_overview(),
            quotas: self.quota_decisions(),
            slo_counts: telemetry.slo_windows(),
        }
    }

    pub(super) fn alert_report(&self) -> AlertReport {
        let telemetry = &self.node.telemetry;
        let (fine, _) = telemetry.history().read();
        let recent = telemetry.recent_window(self.node.world.clock.wall());
        AlertReport {
            state: self.state(),
            last_point: fine.last().copied(),
            upstreams: self.unhealthy_upstreams(),
            rate_limited: top_tenants(&recent.refused).tenants,
            quota_usage: self.local_quota_usage(&recent.busiest),
            slo_counts: telemetry.slo_windows(),
        }
    }

    fn state(&self) -> NodeState {
        let node = &self.node;
        let view = node.replica.view();
        let quorum = self.quorum();

        let readiness = node.probe.read();
        let mut failing_components = Vec::new();
        for (name, component) in readiness.components {
            if component.status != Health::Ready
                && let Some(detail) = component.detail
            {
                let kind = component.kind.unwrap_or_default();
                failing_components.push(FailingComponent { name, kind, detail, planned: component.planned });
            }
        }

        let capacity = self.capacities();
        let foreign_nodes = node.replica.foreign_nodes(node.world.clock.boot());
        NodeState {
            status: readiness.status.into(),
            problems: failing_components.iter().map(|it| format!("{}: {}", it.name, it.detail)).collect(),
            failing_components,
            version: Some(env!("CARGO_PKG_VERSION").to_owned()),
            role: Some(raft_role(&view, quorum)),
            term: Some(view.term),
            quorum: Some(quorum.is_held()),
            applied_index: Some(view.applied_index),
            revision: node.routes.load().map(|published| published.revision.0),
            config_drift: self.config_drift(),
            connections: Some(node.telemetry.connections()),
            capacity: capacity.map(|(resource, usage)| (resource.name.to_owned(), usage.into())).collect(),
            unpriced_tools: still_unpriced(
                node.telemetry.recent_unpriced_tools(),
                view.configuration.as_deref(),
            ),
            cooldowns: cooldowns::longest(node.upstreams.cooldowns(node.world.clock.boot())),
            foreign_peers: foreign_nodes.iter().map(|peer| peer.name.as_str().to_owned()).collect(),
            certificate_s: node
                .replica
                .certificate()
                .remaining(node.world.clock.wall())
                .map(|left| left.as_secs()),
            listener_certificates: self.listener_certificates(),
            machine: self.machine_status(),
        }
    }

    /// This node's decisions on each quota.
    pub fn quota_decisions(&self) -> Vec<QuotaDecisions> {
        metrics::decisions(&self.node.quota_manager.stats(), &self.node.account_manager.stats())
    }
}

/// This node's role. Without a quorum there is no leader and no follower, so every voter counts as a
/// candidate.
pub fn raft_role(view: &View, quorum: Quorum) -> RaftRole {
    let member = view.raft_id.and_then(|id| view.members.iter().find(|member| member.raft_id == id));
    match member {
        Some(member) if member.voter && !quorum.is_held() => RaftRole::Candidate,
        Some(_) if view.is_leader => RaftRole::Leader,
        Some(member) if member.voter => RaftRole::Follower,
        Some(_) => RaftRole::Learner,
        None => RaftRole::None,
    }
}

/// The top tenants or, with `only`, that one. Its count is an upper bound if it is not among the top tenants.
pub fn select_tenants(callers: &TenantCounts, only: Option<&TenantId>) -> TopTenants {
    let Some(only) = only else { return top_tenants(callers) };
    let (top, others) = callers.top();
    let listed = top.into_iter().find(|(tenant, _)| *tenant == Some(only));
    let (requests, error_max) = listed.map_or((others, others), |(_, calls)| (calls.count, calls.over));
    TopTenants {
        total: callers.total(),
        tenants: vec![TenantRequests { tenant: Some(only.to_string()), requests, error_max }],
    }
}

pub fn top_tenants(callers: &TenantCounts) -> TopTenants {
    let (top, _) = callers.top();
    let tenants = top.into_iter().take(TOP_TENANTS_MAX).map(|(tenant, calls)| TenantRequests {
        tenant: tenant.map(ToString::to_string),
        requests: calls.count,
        error_max: calls.over,
    });
    TopTenants { total: callers.total(), tenants: tenants.collect() }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn released_state() -> Value {
        json!({
            "version": "0.6.0", "role": "follower", "term": 2, "quorum": true, "applied_index": 9,
            "revision": 1, "status": "unready", "problems": ["data-plane: draining"], "connections": 3,
            "failing_components": [{"name": "data-plane", "kind": "draining", "detail": "draining", "planned": true}],
            "certificate_s": null
        })
    }

    fn released_upstreams() -> Value {
        json!([{"name": "shop", "endpoints": [{"host": "a", "port": 80, "state": "unasked", "since_s": null,
            "left_alone_s": 4, "in_flight": 0, "requests": 5, "failures": 1, "latency_us": 6}]}])
    }

    fn assert_superset(actual: &Value, expected: &Value) {
        match expected {
            Value::Object(fields) => fields.iter().for_each(|(key, it)| assert_superset(&actual[key], it)),
            Value::Array(items) => {
                items.iter().enumerate().for_each(|(at, it)| assert_superset(&actual[at], it))
            }
            _ => assert_eq!(actual, expected),
        }
    }

    /// Decodes a report of the previous release, and checks that encoding it again preserves every field.
    fn assert_round_trip<T: Serialize + serde::de::DeserializeOwned>(released: &Value) {
        let report: T = serde_json::from_str(&released.to_string()).expect("the released format is accepted");
        assert_superset(&serde_json::to_value(report).expect("JSON"), released);
    }

    #[test]
    fn alert_report_is_compatible_with_the_previous_release() {
        let mut report = released_state();
        report["upstreams"] = released_upstreams();
        report["refused"] = json!([{"tenant": null, "requests": 30, "over": 2}]);
        report["near_limits"] =
            json!([{"tenant": "acme", "quota": "all", "key": u64::MAX, "percent": 80, "is_part": true}]);
        report["objectives"] = json!({"orders": vec![[[9, 1]; 4]; 2]});
        for point in [
            Value::Null,
            json!({
                "at_ms": 1, "served": 2, "refused": 3, "rejected": 4, "failed": 5, "p50_us": 6, "p90_us": 7,
                "p99_us": 8
            }),
        ] {
            report["points"] = point;
            assert_round_trip::<AlertReport>(&report);
        }
    }

    #[test]
    fn overview_report_is_compatible_with_the_previous_release() {
        let record = json!({
            "id": "0", "trace": "1", "ended_ms": 1, "method": "GET", "address": "10.0.0.1",
            "route": "orders", "revision": 7, "tenant": "acme", "client": null, "upstream": null,
            "endpoint": null, "attempts": 0, "status": 429, "reason": "over-quota", "why": "text",
            "admitted_us": null, "upstream_us": null, "head_us": 120,
            "limits": [{"quota": "all", "limit": {"rate": "1/h", "burst": 2}, "left": 0, "retry_after_ms": 5}]
        });
        assert_round_trip::<OverviewReport>(&json!({
            "node": released_state(),
            "bad_requests": [record],
            "upstreams": released_upstreams(),
            "quotas": [{
                "name": "all", "admitted": 1, "refused": 2, "undecided": 3, "local_share": 4, "turned_away": 5,
                "shadow_rejected": 6
            }],
        }));
    }
}
