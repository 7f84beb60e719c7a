//! Aggregation of all nodes' reports into the cluster overview, and into the input of the alert rules.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use api::cluster::QuotaDecisions;
use api::monitoring::{
    NodeOverview, NodeState, NodeStatus, Overview, OverviewQuery, PendingRollback, QuotaOverview,
    RequestsQuery, RouteLatency, ShadowRejections, TenantQuotaUsage, TenantRequests, TopTenants,
};
use config::ids::{RouteName, TenantId};
use config::quota::{Mode, QuotaKind};
use state::view::View;
use telemetry::histogram::LatencyHistogram;
use telemetry::slo::SloWindows;
use telemetry::top_tenants::Window;

use super::alert_rules::{self, ClusterSnapshot};
use super::fan_out::{FanOutError, MonitorQuery};
use super::node_report::{OverviewReport, select_tenants, top_tenants};
use super::timeline::revision_summaries;
use super::{Monitor, calendar, quota_usage, requests, slo, unsafe_settings};
use crate::certificate_report::CertificateReport;

const ROUTES_MAX: usize = 20;
const REVISIONS_MAX: usize = 8;

impl Monitor {
    /// Queries all members, and aggregates their reports.
    pub async fn overview(&self, query: &OverviewQuery) -> Overview {
        let view = self.node.replica.view();

        let mut nodes = Vec::new();
        let mut recent = Window::default();
        let mut decisions = Vec::new();
        let mut failed_requests = Vec::new();
        let mut usage = Vec::new();
        let mut slo_counts = SloWindows::new();
        for (name, response) in self.fan_out(&MonitorQuery::Overview, self.overview_report()).await {
            let mut node = member(&view, name);
            match response {
                Ok(report) => {
                    recent.merge(&report.recent);
                    decisions.extend(report.quotas);
                    failed_requests.push((node.name.clone(), report.failed_requests));
                    usage.extend(report.quota_usage);
                    slo::add(&mut slo_counts, &report.slo_counts);
                    node.state = report.state;
                    node.points = if query.long { report.coarse } else { report.fine };
                    node.upstreams = report.upstreams;
                }
                Err(error) => node.state = unreachable(&error),
            }
            nodes.push(node);
        }
        nodes.sort_by(|a, b| a.name.cmp(&b.name));

        let rate_limited = top_tenants(&recent.refused).tenants;
        let snapshot = self.assemble_snapshot(&view, nodes, rate_limited, usage, &slo_counts);
        let alerts: Vec<_> =
            alert_rules::evaluate(&snapshot).into_iter().filter(|alert| !alert.is_fading).collect();

        let tenant = query.tenant.as_ref();
        let mut near_limits =
            quota_usage::merge([snapshot.quota_usage, self.usage_samples.near_limits()].concat());
        near_limits.retain(|usage| tenant.is_none_or(|tenant| *tenant == usage.tenant));
        let requests = if tenant.is_some() {
            let of_tenant = RequestsQuery { tenant: tenant.cloned(), ..RequestsQuery::default() };
            self.failed_requests(of_tenant).await.requests
        } else {
            requests::merge(failed_requests)
        };

        Overview {
            problems: alert_rules::problems(&alerts),
            alerts,
            node: self.node.name.to_string(),
            at_ms: self.node.world.clock.wall().0,
            revision: view.revision.0,
            trial: snapshot.pending_rollback,
            tenants: view.tenants.count() as u64,
            nodes: snapshot.nodes,
            from_ms: recent.from.0,
            busiest: select_tenants(&recent.busiest, tenant),
            most_refused: select_tenants(&recent.refused, tenant),
            shadow: shadow_rejections(&recent, tenant),
            near_limits,
            routes: route_latencies(&recent.routes),
            slos: snapshot.slos,
            quotas: quotas(&view, &decisions),
            requests,
            revisions: revision_summaries(&view).rev().take(REVISIONS_MAX).collect(),
        }
    }

    /// The requests that quotas in shadow mode would have rejected recently, on all nodes.
    pub async fn shadow_rejections(&self, tenant: Option<&TenantId>) -> Vec<ShadowRejections> {
        shadow_rejections(&self.cluster_window().await.0, tenant)
    }

    /// The recent traffic of all members that respond, and the names of the others.
    pub(super) async fn cluster_window(&self) -> (Window, Vec<String>) {
        let recent = self.node.telemetry.recent_window(self.node.world.clock.wall());
        let local = OverviewReport { recent, ..OverviewReport::default() };
        let mut sum = Window::default();
        let mut unreachable = Vec::new();
        for (name, response) in self.fan_out(&MonitorQuery::Overview, local).await {
            match response {
                Ok(report) => sum.merge(&report.recent),
                Err(_) => unreachable.push(name),
            }
        }
        (sum, unreachable)
    }

    /// Queries all members for what the alert rules need.
    pub(super) async fn snapshot(&self) -> ClusterSnapshot {
        let responses = self.fan_out(&MonitorQuery::AlertReport, self.alert_report()).await;
        let view = self.node.replica.view();

        let mut nodes = Vec::new();
        let mut rate_limited = Vec::new();
        let mut usage = Vec::new();
        let mut slo_counts = SloWindows::new();
        for (name, response) in responses {
            let mut node = member(&view, name);
            match response {
                Ok(report) => {
                    rate_limited.extend(report.rate_limited);
                    usage.extend(report.quota_usage);
                    slo::add(&mut slo_counts, &report.slo_counts);
                    node.state = report.state;
                    node.points = report.last_point.into_iter().collect();
                    node.upstreams = report.upstreams;
                }
                // It has left during the query.
                Err(_) if node.voter.is_none() => continue,
                Err(error) => node.state = unreachable(&error),
            }
            nodes.push(node);
        }

        self.memory.observe_members(&nodes);
        self.assemble_snapshot(&view, nodes, sum_by_tenant(rate_limited), usage, &slo_counts)
    }

    /// Combines what the members have reported with what this node knows about the whole cluster.
    fn assemble_snapshot(
        &self,
        view: &View,
        nodes: Vec<NodeOverview>,
        rate_limited: Vec<TenantRequests>,
        usage: Vec<TenantQuotaUsage>,
        slo_counts: &SloWindows,
    ) -> ClusterSnapshot {
        ClusterSnapshot {
            nodes,
            rate_limited,
            quota_usage: quota_usage::merge(usage),
            slos: view.configuration.as_ref().map(|config| slo::statuses(config, slo_counts)),
            pending_rollback: pending_rollback(view),
            billing: self.usage_samples.backlog(),
            waived_costs: self.usage_samples.waived_cost_alerts(),
            unsafe_settings: unsafe_settings::alert(&self.unsafe_settings.lock()),
            certificates: CertificateReport::of(view, self.node.world.clock.wall()),
            calendar_jump: calendar::recent_jump(&self.node.replica.accounts().borrow()),
        }
    }
}

fn shadow_rejections(window: &Window, tenant: Option<&TenantId>) -> Vec<ShadowRejections> {
    let quotas = window.shadow.iter().map(|(quota, counts)| {
        let TopTenants { total, tenants } = select_tenants(counts, tenant);
        ShadowRejections { quota: quota.to_string(), total, tenants }
    });
    quotas.collect()
}

fn member(view: &View, name: String) -> NodeOverview {
    let member = view.members.iter().find(|member| member.name.as_str() == name);
    let non_voter = member.is_some_and(|member| member.raft_id.is_non_voter());
    NodeOverview { name, voter: member.map(|member| member.voter), non_voter, ..NodeOverview::default() }
}

fn unreachable(error: &FanOutError) -> NodeState {
    NodeState { status: NodeStatus::Unreachable, problems: vec![error.to_string()], ..NodeState::default() }
}

fn pending_rollback(view: &View) -> Option<PendingRollback> {
    view.trial.map(|trial| PendingRollback { since: trial.since.0, back_to: trial.back_to.0 })
}

/// Highest count first.
fn sum_by_tenant(counts: Vec<TenantRequests>) -> Vec<TenantRequests> {
    let mut sums = BTreeMap::<Option<String>, TenantRequests>::new();
    for count in counts {
        let sum = sums.entry(count.tenant.clone()).or_default();
        sum.tenant = count.tenant;
        sum.requests += count.requests;
        sum.error_max += count.error_max;
    }
    let mut sums: Vec<_> = sums.into_values().collect();
    sums.sort_by_key(|sum| Reverse(sum.requests));
    sums
}

/// The quotas of the active configuration, each with the sum of all nodes' decisions.
fn quotas(view: &View, decisions: &[QuotaDecisions]) -> Vec<QuotaOverview> {
    let mut by_name = BTreeMap::<&str, QuotaDecisions>::new();
    for of_node in decisions {
        let sum = by_name.entry(&of_node.name).or_default();
        sum.admitted += of_node.admitted;
        sum.refused += of_node.refused;
        sum.undecided += of_node.undecided;
        sum.shadow_rejected += of_node.shadow_rejected;
    }

    let quotas = view.configuration.iter().flat_map(|config| &config.quotas);
    quotas
        .map(|quota| {
            let sum = by_name.remove(quota.name.as_str()).unwrap_or_default();
            let kind = match quota.kind() {
                QuotaKind::Rate => "rate",
                QuotaKind::Calendar(_) => "calendar",
                QuotaKind::Concurrency => "concurrency",
            };
            QuotaOverview {
                name: quota.name.to_string(),
                key: quota.key.to_vec(),
                limit: quota.limit.into(),
                kind: kind.to_owned(),
                period: quota.period.map(|period| period.to_string()),
                unit: quota.unit.to_string(),
                shadow: quota.mode == Mode::Shadow,
                shadow_rejected: sum.shadow_rejected,
                admitted: sum.admitted,
                refused: sum.refused,
                undecided: sum.undecided,
            }
        })
        .collect()
}

/// Busiest route first.
fn route_latencies(by_route: &BTreeMap<Option<RouteName>, LatencyHistogram>) -> Vec<RouteLatency> {
    let mut routes: Vec<_> = by_route.iter().collect();
    routes.sort_by_key(|(_, durations)| Reverse(durations.count()));
    routes
        .into_iter()
        .take(ROUTES_MAX)
        .map(|(route, durations)| RouteLatency {
            route: route.as_ref().map(ToString::to_string),
            requests: durations.count(),
            p50_us: durations.quantile_us(0.5),
            p90_us: durations.quantile_us(0.9),
            p99_us: durations.quantile_us(0.99),
            p999_us: durations.quantile_us(0.999),
            max_us: durations.quantile_us(1.0),
        })
        .collect()
}
