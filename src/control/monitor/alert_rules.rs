//! The built-in alert rules, as pure functions of a snapshot of the cluster. See
//! `docs/operate/monitoring.md`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api::calendar::CalendarJump;
use api::cluster::Readiness;
use api::monitoring::{
    Alert, AlertRule, EndpointState, EndpointStatus, NodeOverview, NodeStatus, PendingRollback, Problem,
    SloStatus, TenantQuotaUsage, TenantRequests, percent,
};
use api::quorum_margin;
use config::node::Severity;
use config::units::show_duration;

use super::billing_backlog::BillingBacklog;
use super::{calendar, capacity, certificates, health, machine, memory, quota_usage};
use crate::certificate_report::CertificateReport;

/// The error-rate alert fires above this percentage of 5xx responses.
const ERROR_PERCENT_MAX: f64 = 1.0;
/// The error-rate and SLO alerts need this many bad requests, so that a few failures at low traffic do not
/// fire them.
const BAD_REQUESTS_MIN: u64 = 10;
/// A tenant alert fires above this many rate-limited requests in the last 5 to 10 minutes.
const RATE_LIMITED_MAX: u64 = 20;
/// Caps the burn-rate threshold, which would otherwise exceed 100% for a large error budget.
const MISSED_FRACTION_MAX: f64 = 0.9;
/// Endpoints that one alert lists, and rate-limited tenants that get an alert.
const LISTED_MAX: usize = 4;

/// A multiwindow burn-rate rule, as in Google's SRE Workbook. It fires if both windows burn the error budget
/// at `rate`.
struct BurnRate {
    severity: Severity,
    rate: f64,
    long_minutes: u64,
    short_minutes: u64,
    long_window_name: &'static str,
}

/// Most severe first.
const BURN_RATES: [BurnRate; 2] = [
    BurnRate {
        severity: Severity::Critical,
        rate: 14.4,
        long_minutes: 60,
        short_minutes: 5,
        long_window_name: "hour",
    },
    BurnRate {
        severity: Severity::Warning,
        rate: 6.0,
        long_minutes: 360,
        short_minutes: 30,
        long_window_name: "6 hours",
    },
];

/// The input of the alert rules.
#[derive(Debug, Default)]
pub struct ClusterSnapshot {
    pub nodes: Vec<NodeOverview>,
    /// The tenants with the most rate-limited requests, highest count first.
    pub rate_limited: Vec<TenantRequests>,
    pub quota_usage: Vec<TenantQuotaUsage>,
    /// `None` before the first configuration.
    pub slos: Option<Vec<SloStatus>>,
    pub pending_rollback: Option<PendingRollback>,
    pub calendar_jump: Option<CalendarJump>,
    pub billing: Arc<BillingBacklog>,
    pub waived_costs: Vec<Alert>,
    pub unsafe_settings: Option<Alert>,
    pub certificates: CertificateReport,
}

/// Evaluates all rules. Returns the most severe alert first.
pub fn evaluate(snapshot: &ClusterSnapshot) -> Vec<Alert> {
    let nodes = &snapshot.nodes;
    let mut alerts = unreachable_nodes(nodes);
    alerts.extend(no_quorum(nodes));
    alerts.extend(quorum_margin::alert(nodes));
    alerts.extend(split_brain(nodes));
    alerts.extend(super::drift::alert(nodes));
    alerts.extend(snapshot.unsafe_settings.clone());
    alerts.extend(error_rate(nodes));
    alerts.extend(super::unpriced_tools::alerts(nodes));
    alerts.extend(super::cooldowns::alerts(nodes));
    alerts.extend(unhealthy_upstreams(nodes));
    alerts.extend(snapshot.slos.iter().flatten().filter_map(slo_burn_rate));
    alerts.extend(nodes.iter().flat_map(|node| node_health(node).chain(certificates::alerts(node))));
    alerts.extend(capacity::alerts(nodes.iter().map(|node| &node.state.capacity)));
    alerts.extend(tenants_near_limit(&snapshot.quota_usage, &snapshot.rate_limited));
    alerts.extend(tenants_over_limit(&snapshot.rate_limited));
    alerts.extend(snapshot.pending_rollback.map(unconfirmed_revision));
    alerts.extend(snapshot.calendar_jump.map(calendar::alert));
    alerts.extend(calendar::ahead_alert(nodes));
    alerts.extend(snapshot.billing.alerts());
    alerts.extend_from_slice(&snapshot.waived_costs);
    alerts.extend(snapshot.certificates.alerts());
    alerts.extend(nodes.iter().flat_map(machine::alerts));
    alerts.extend(nodes.iter().filter_map(memory::alert));

    alerts.sort_by_key(|alert| Reverse(alert.severity));
    alerts
}

/// Groups alerts, which are sorted by severity, by their kind. A tenant at its limit is not a problem of the
/// cluster.
pub fn problems(alerts: &[Alert]) -> Vec<Problem> {
    let mut problems: Vec<Problem> = Vec::new();
    for alert in alerts.iter().filter(|alert| alert.rule() != Some(AlertRule::TenantQuota)) {
        match problems.iter_mut().find(|problem| problem.kind == alert.kind) {
            Some(problem) => problem.alerts.push(alert.clone()),
            None => problems.push(Problem {
                kind: alert.kind.clone(),
                severity: alert.severity,
                alerts: vec![alert.clone()],
            }),
        }
    }
    problems
}

fn plural(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn without_quorum(nodes: &[NodeOverview]) -> Vec<&str> {
    // A non-voter has no quorum while it joins.
    let reporters = nodes.iter().filter(|node| node.state.quorum == Some(false) && !node.non_voter);
    reporters.map(|node| node.name.as_str()).collect()
}

fn unreachable_nodes(nodes: &[NodeOverview]) -> Vec<Alert> {
    let alert = |NodeOverview { name, .. }: &NodeOverview| {
        Alert::new(AlertRule::NodeUnreachable, name, Severity::Warning, &format!("{name} is unreachable"))
    };
    // The leader removes an unreachable non-voter.
    let voters = nodes.iter().filter(|node| !node.non_voter);
    let mut alerts: Vec<Alert> = voters.clone().filter(|node| node.is_unreachable()).map(alert).collect();

    let remaining = plural(voters.count() - alerts.len(), "node");
    if without_quorum(nodes).is_empty()
        && let Some(last) = alerts.last_mut()
    {
        last.details.push(format!("The cluster still has a quorum with {remaining}"));
    }
    alerts
}

/// Only a leader that a majority has confirmed gives a node a quorum, so one such node proves that the
/// cluster has one.
fn no_quorum(nodes: &[NodeOverview]) -> Vec<Alert> {
    const EFFECT: &str = "changes are rejected, and routes with authentication or quotas will soon return \
        503 unless they fail open";

    let reporters = without_quorum(nodes);
    if reporters.is_empty() || nodes.iter().any(|node| node.state.quorum == Some(true)) {
        let alert = |name: &str| {
            let summary = format!("{name} is out of sync with the leader, but the cluster has a quorum");
            Alert::new(AlertRule::NodeOutOfSync, name, Severity::Warning, &summary)
                .with_detail(format!("On that node, {EFFECT}"))
                .with_detail("Check its disk, and its connection to the leader")
        };
        return reporters.into_iter().map(alert).collect();
    }

    let reporters = reporters.join(", ");
    let voters = nodes.iter().filter(|node| node.voter == Some(true));
    let unreachable = voters.clone().filter(|node| node.is_unreachable()).count();
    let (subject, detail) = if nodes.iter().any(|node| node.state.certificate_s == Some(0)) {
        let detail = "A cluster certificate has expired. Renew it with `quorumgate pki --renew`";
        (format!("No quorum on {reporters}"), detail.to_owned())
    } else if unreachable > voters.count() / 2 {
        let detail = "Either those voters are down, or they have a quorum on the other side of a partition";
        (format!("No quorum on {reporters}, which cannot reach a majority of the voters"), detail.to_owned())
    } else {
        ("The cluster has no quorum".to_owned(), format!("Reported by {reporters}"))
    };

    let summary = format!("{subject}: {EFFECT}");
    vec![Alert::new(AlertRule::NoQuorum, "", Severity::Critical, &summary).with_detail(detail)]
}

fn split_brain(nodes: &[NodeOverview]) -> Option<Alert> {
    let peers: BTreeSet<&str> =
        nodes.iter().flat_map(|node| &node.state.foreign_peers).map(String::as_str).collect();
    if peers.is_empty() {
        return None;
    }
    let summary = format!("Split brain: another cluster runs on {}", Vec::from_iter(peers).join(", "));
    let alert = Alert::new(AlertRule::SplitBrain, "", Severity::Critical, &summary)
        .with_detail("Each cluster has its own configuration and enforces every quota separately")
        .with_detail(
            "Stop the nodes of the unwanted cluster, move their data directories aside, and start them again",
        );
    Some(alert)
}

/// Uses the last traffic point of each node.
fn error_rate(nodes: &[NodeOverview]) -> Option<Alert> {
    let points = nodes.iter().filter_map(|node| node.points.last());
    let failed: u64 = points.clone().map(|point| point.failed).sum();
    let total: u64 = points.map(|point| point.served + point.refused + point.rejected + point.failed).sum();
    let percent = 100.0 * failed as f64 / total.max(1) as f64;
    (percent > ERROR_PERCENT_MAX && failed >= BAD_REQUESTS_MIN).then(|| {
        Alert::new(
            AlertRule::ErrorRate,
            "",
            Severity::Critical,
            &format!("{percent:.1}% of requests are failing with 5xx"),
        )
    })
}

/// An endpoint counts as unhealthy if any node reports it so.
fn unhealthy_upstreams(nodes: &[NodeOverview]) -> Vec<Alert> {
    let mut upstreams = BTreeMap::<&str, BTreeMap<String, &EndpointStatus>>::new();
    for upstream in nodes.iter().flat_map(|node| &node.upstreams) {
        let states = upstreams.entry(&upstream.name).or_default();
        for endpoint in &upstream.endpoints {
            let worst = states.entry(format!("{}:{}", endpoint.host, endpoint.port)).or_insert(endpoint);
            if worst.state.is_healthy() {
                *worst = endpoint;
            }
        }
    }
    upstreams.iter().filter_map(|(name, states)| unhealthy_upstream(name, states)).collect()
}

fn unhealthy_upstream(name: &str, states: &BTreeMap<String, &EndpointStatus>) -> Option<Alert> {
    let unhealthy: Vec<_> = states.iter().filter(|(_, it)| !it.state.is_healthy()).collect();
    if unhealthy.is_empty() {
        return None;
    }
    let is_down = unhealthy.len() == states.len();
    let severity = if is_down { Severity::Critical } else { Severity::Warning };
    let summary =
        format!("Upstream {name}: {} of {} unhealthy", unhealthy.len(), plural(states.len(), "endpoint"));
    let listed: Vec<_> =
        unhealthy.iter().take(LISTED_MAX).map(|(address, it)| format!("{address} ({})", it.state)).collect();
    let are_ejected = unhealthy.iter().all(|(_, it)| it.state != EndpointState::FailingInUse);
    let failover = if are_ejected && !is_down { "; traffic goes to the other endpoints" } else { "" };
    let detail = format!("{name}: {}{failover}", listed.join(", "));
    let mut alert = Alert::new(AlertRule::UpstreamHealth, name, severity, &summary).with_detail(detail);
    alert.details.extend(unhealthy.iter().find_map(|(address, it)| {
        it.last_error.as_ref().map(|error| format!("Last error of {address}: {}", error.message))
    }));
    Some(alert)
}

/// The alert of the most severe burn-rate rule that matches.
fn slo_burn_rate(slo: &SloStatus) -> Option<Alert> {
    let window = |minutes| slo.windows.iter().find(|window| window.minutes == minutes);
    BURN_RATES.iter().find_map(|rule| {
        let threshold = (rule.rate * slo.error_budget).min(MISSED_FRACTION_MAX);
        let long = window(rule.long_minutes)?;
        let short = window(rule.short_minutes)?;
        if long.missed < BAD_REQUESTS_MIN || long.missed_fraction().min(short.missed_fraction()) < threshold {
            return None;
        }
        let SloStatus { route, objective, .. } = slo;
        let symptom = match slo.within_ms {
            Some(ms) => format!("took longer than {}", show_duration(Duration::from_millis(ms))),
            None => "failed".to_owned(),
        };
        let summary = format!(
            "Route {route} is missing its {objective} SLO: {} of requests {symptom} in the last {} (error \
             budget {})",
            percent(long.missed_fraction()),
            rule.long_window_name,
            percent(slo.error_budget),
        );
        Some(Alert::new(AlertRule::SloBurnRate, &format!("{route}/{objective}"), rule.severity, &summary))
    })
}

fn node_health(node: &NodeOverview) -> impl Iterator<Item = Alert> {
    // A non-voter that does not serve is starting or stopping, unless it cannot use the configuration.
    let is_routine = node.non_voter && node.state.status == NodeStatus::Unready;
    // A failed disk has its own rule.
    let failing = node.state.failing_components.iter().filter(|component| component.name != Readiness::DISK);
    failing.filter(move |component| !is_routine || component.kind == "configuration-unusable").map(
        |component| {
            let is_outage = node.state.status == NodeStatus::Unready && !component.planned;
            let severity = if is_outage || component.kind == health::SECRET_UNREADABLE {
                Severity::Critical
            } else if component.kind == health::OVERLOADED {
                Severity::Warning
            } else {
                Severity::Info
            };
            let summary = format!("{}: {}: {}", node.name, component.name, component.detail);
            let kind = if component.kind.is_empty() { &component.name } else { &component.kind };
            let subject = format!("{}/{}", node.name, component.name);
            Alert { kind: kind.clone(), ..Alert::new(AlertRule::NodeHealth, &subject, severity, &summary) }
        },
    )
}

/// Whether the count exceeds the threshold even if it is overestimated as much as possible.
fn is_over_limit(rate_limited: &&TenantRequests) -> bool {
    rate_limited.requests > rate_limited.error_max + RATE_LIMITED_MAX
}

fn tenants_over_limit(rate_limited: &[TenantRequests]) -> impl Iterator<Item = Alert> {
    rate_limited.iter().filter(is_over_limit).take(LISTED_MAX).map(|count| {
        let summary = match &count.tenant {
            Some(tenant) => format!("Tenant {tenant} is over its limit"),
            None => "A client without a tenant is over its limit".to_owned(),
        };
        Alert::new(AlertRule::TenantQuota, count.tenant.as_deref().unwrap_or("-"), Severity::Info, &summary)
            .with_detail(format!("{} requests rate-limited in the last 5 to 10 min", count.requests))
    })
}

/// Skips tenants that are already over a limit.
fn tenants_near_limit(
    usage: &[TenantQuotaUsage],
    rate_limited: &[TenantRequests],
) -> impl Iterator<Item = Alert> {
    let over_limit: Vec<&str> =
        rate_limited.iter().filter(is_over_limit).filter_map(|it| it.tenant.as_deref()).collect();
    usage.iter().filter(move |usage| !over_limit.contains(&usage.tenant.as_str())).map(|usage| {
        let TenantQuotaUsage { tenant, quota, percent, .. } = usage;
        let summary = if usage.is_rate {
            format!("Tenant {tenant} is sending {percent}% of the rate that quota {quota} admits")
        } else {
            format!("Tenant {tenant} is using {percent}% of quota {quota}")
        };
        let alert =
            Alert::new(AlertRule::TenantQuota, &format!("{tenant}/{quota}"), Severity::Info, &summary);
        Alert { is_fading: *percent < quota_usage::ALERT_PERCENT, ..alert }
    })
}

fn unconfirmed_revision(PendingRollback { since, back_to }: PendingRollback) -> Alert {
    let summary = format!(
        "Revision {since} is unconfirmed: without `quorumgate confirm` it rolls back to revision {back_to}"
    );
    Alert::new(AlertRule::UnconfirmedRevision, "", Severity::Info, &summary)
}

#[cfg(test)]
mod tests {
    use api::monitoring::{FailingComponent, NodeState, SloWindow, TrafficPoint, UpstreamStatus};
    use config::ids::{QuotaName, TenantId};

    use super::*;

    fn keys(snapshot: &ClusterSnapshot) -> Vec<String> {
        evaluate(snapshot).iter().map(|alert| format!("{:?} {}", alert.severity, alert.key)).collect()
    }

    fn point(served: u64, refused: u64, failed: u64) -> TrafficPoint {
        TrafficPoint { served, refused, failed, ..TrafficPoint::default() }
    }

    fn healthy(name: &str) -> NodeOverview {
        let endpoint = |host: &str, state| EndpointStatus {
            host: host.to_owned(),
            port: 80,
            state,
            ..EndpointStatus::default()
        };
        let endpoints = vec![endpoint("a", EndpointState::Good), endpoint("b", EndpointState::Standby)];
        NodeOverview {
            name: name.to_owned(),
            voter: Some(true),
            non_voter: false,
            state: NodeState { quorum: Some(true), certificate_s: Some(90 * 86_400), ..NodeState::default() },
            points: vec![point(0, 0, 90), point(900, 99, 1)],
            upstreams: vec![UpstreamStatus { name: "shop".to_owned(), endpoints }],
        }
    }

    #[test]
    fn healthy_cluster_has_no_alerts() {
        let nodes = vec![healthy("node-1"), healthy("node-2"), healthy("node-3")];
        assert_eq!(evaluate(&ClusterSnapshot { nodes, ..ClusterSnapshot::default() }), []);
    }

    #[test]
    fn overload_raises_a_warning_and_an_unreadable_secret_is_critical() {
        let mut node = healthy("node-1");
        node.state.status = NodeStatus::Degraded;
        for (name, kind) in [("workers", health::OVERLOADED), ("secrets", health::SECRET_UNREADABLE)] {
            node.state.failing_components.push(FailingComponent {
                name: name.to_owned(),
                kind: kind.to_owned(),
                ..FailingComponent::default()
            });
        }

        let snapshot = ClusterSnapshot { nodes: vec![node], ..ClusterSnapshot::default() };

        assert_eq!(keys(&snapshot), ["Critical node/node-1/secrets", "Warning node/node-1/workers"]);
    }

    #[test]
    fn a_non_voter_raises_an_alert_only_if_it_is_degraded_or_cannot_use_the_configuration() {
        for (status, kind, alerts) in [
            (NodeStatus::Unreachable, None, 0),
            (NodeStatus::Unready, Some("view-unconfirmed"), 0),
            (NodeStatus::Unready, Some("configuration-unusable"), 1),
            (NodeStatus::Degraded, Some("view-lease-expired"), 1),
        ] {
            let mut pod = NodeOverview { voter: Some(false), non_voter: true, ..healthy("pod") };
            pod.state.status = status;
            pod.state.quorum = Some(false);
            let component =
                |kind: &str| FailingComponent { kind: kind.to_owned(), ..FailingComponent::default() };
            pod.state.failing_components.extend(kind.map(component));
            let snapshot =
                ClusterSnapshot { nodes: vec![healthy("node-1"), pod], ..ClusterSnapshot::default() };
            assert_eq!(evaluate(&snapshot).len(), alerts, "{kind:?}");
        }
    }

    #[test]
    fn alerts_name_their_subject_and_are_sorted_by_severity() {
        let mut degraded = healthy("node-1");
        degraded.upstreams[0].endpoints[0].state = EndpointState::Failing;
        degraded.state.certificate_s = Some(3 * 86_400);
        let mut unreachable = NodeOverview { name: "node-2".to_owned(), ..NodeOverview::default() };
        unreachable.state.status = NodeStatus::Unreachable;
        let count = |tenant: &str, requests, error_max| TenantRequests {
            tenant: Some(tenant.to_owned()),
            requests,
            error_max,
        };
        let usage = |tenant, percent| TenantQuotaUsage {
            tenant: TenantId::parse(tenant).expect("a name"),
            quota: QuotaName::parse("all").expect("a name"),
            key: 0,
            percent,
            is_rate: true,
        };
        let mut snapshot = ClusterSnapshot {
            nodes: vec![degraded, unreachable],
            rate_limited: vec![count("acme", 500, 2), count("quiet", 3, 0)],
            quota_usage: vec![usage("acme", 130), usage("busy", 80)],
            slos: None,
            pending_rollback: Some(PendingRollback { since: 4, back_to: 3 }),
            ..ClusterSnapshot::default()
        };
        let expected = [
            "Warning node-silent/node-2",
            "Warning upstream/shop",
            "Warning certificate/node-1",
            "Info tenant/busy/all",
            "Info tenant/acme",
            "Info trial",
        ];
        assert_eq!(keys(&snapshot), expected);

        let node = &mut snapshot.nodes[0];
        node.state.quorum = Some(false);
        node.upstreams[0].endpoints[1].state = EndpointState::Failing;
        node.points = vec![point(90, 0, 10)];
        assert_eq!(keys(&snapshot)[..3], ["Critical no-quorum", "Critical errors", "Critical upstream/shop"]);
    }

    #[test]
    fn the_cluster_is_said_to_have_no_quorum_only_if_no_majority_can_have_one() {
        // `None` is an unreachable voter.
        for (quorums, expected) in [
            ([Some(false), Some(true), Some(true)], "Warning out-of-sync/a: a is out of sync"),
            ([Some(false), Some(true), None], "Warning out-of-sync/a: a is out of sync"),
            ([Some(false), None, None], "Critical no-quorum: No quorum on a, which cannot reach"),
            ([Some(false), Some(false), None], "Critical no-quorum: The cluster has no quorum"),
        ] {
            let mut nodes = ["a", "b", "c"].map(healthy);
            for (node, quorum) in nodes.iter_mut().zip(quorums) {
                node.state.quorum = quorum;
                node.state.status = quorum.map_or(NodeStatus::Unreachable, |_| NodeStatus::Ready);
            }
            let alerts = no_quorum(&nodes);
            let [Alert { severity, key, summary, .. }] = alerts.as_slice() else { panic!("{alerts:?}") };
            assert!(format!("{severity:?} {key}: {summary}").starts_with(expected), "{alerts:?}");
        }
    }

    #[test]
    fn unready_node_is_critical_unless_its_shutdown_is_planned() {
        for (planned, expected) in
            [(false, "Critical node/node-1/data-plane"), (true, "Info node/node-1/data-plane")]
        {
            let mut node = healthy("node-1");
            node.state.status = NodeStatus::Unready;
            node.state.failing_components = vec![FailingComponent {
                name: "data-plane".into(),
                kind: String::new(),
                detail: "any text".into(),
                planned,
            }];
            assert_eq!(
                keys(&ClusterSnapshot { nodes: vec![node], ..ClusterSnapshot::default() }),
                [expected]
            );
        }
    }

    #[test]
    fn problems_group_the_alerts_of_one_kind_and_omit_tenants() {
        let degraded = |name| {
            let mut node = healthy(name);
            let kind = "no-leader".to_owned();
            node.state.failing_components =
                vec![FailingComponent { name: "cluster".into(), kind, ..Default::default() }];
            node
        };
        let alerts = evaluate(&ClusterSnapshot {
            nodes: vec![degraded("node-1"), degraded("node-2"), healthy("node-3")],
            rate_limited: vec![TenantRequests {
                tenant: Some("free".to_owned()),
                requests: 500,
                error_max: 0,
            }],
            ..ClusterSnapshot::default()
        });
        let groups: Vec<_> = problems(&alerts).into_iter().map(|it| (it.kind, it.alerts.len())).collect();
        assert_eq!(alerts.len(), 3);
        assert_eq!(groups, [("no-leader".to_owned(), 2)]);
    }

    /// `counts` are the requests and the missed requests of the last 5 min, 30 min, 1 h and 6 h.
    fn slo_alert(error_budget: f64, within_ms: Option<u64>, counts: [[u64; 2]; 4]) -> Option<Alert> {
        let windows = [5, 30, 60, 360].into_iter().zip(counts);
        let slo = SloStatus {
            route: "orders".to_owned(),
            objective: if within_ms.is_some() { "latency" } else { "availability" }.to_owned(),
            error_budget,
            within_ms,
            windows: windows
                .map(|(minutes, [requests, missed])| SloWindow { minutes, requests, missed })
                .collect(),
        };
        evaluate(&ClusterSnapshot { slos: Some(vec![slo]), ..ClusterSnapshot::default() }).pop()
    }

    #[test]
    fn slo_alert_fires_when_both_windows_burn_the_error_budget() {
        let fast = [[1_000, 50], [6_000, 200], [12_000, 252], [72_000, 252]];
        let summary = "Route orders is missing its availability SLO: 2.1% of requests failed in the last \
            hour (error budget 0.1%)";
        let expected = Alert::new(AlertRule::SloBurnRate, "orders/availability", Severity::Critical, summary);
        assert_eq!(expected.key, "objective/orders/availability");
        assert_eq!(slo_alert(0.001, None, fast), Some(expected));

        let slow = [[1_000, 9], [6_000, 42], [12_000, 84], [72_000, 480]];
        let summary = "Route orders is missing its latency SLO: 0.6667% of requests took longer than 300ms \
            in the last 6 hours (error budget 0.1%)";
        let expected = Alert::new(AlertRule::SloBurnRate, "orders/latency", Severity::Warning, summary);
        assert_eq!(slo_alert(0.001, Some(300), slow), Some(expected));

        // No alert after a recovery, within the budget, or for a few requests.
        let severity =
            |error_budget, counts| slo_alert(error_budget, None, counts).map(|alert| alert.severity);
        assert_eq!(severity(0.001, [[1_000, 0], [6_000, 0], [12_000, 252], [72_000, 480]]), None);
        assert_eq!(severity(0.01, fast), None);
        assert_eq!(severity(0.001, [[3, 3], [3, 3], [9, 9], [9, 9]]), None);
        // A large budget can be exhausted, too.
        assert_eq!(severity(0.2, [[100, 100]; 4]), Some(Severity::Critical));
        assert_eq!(severity(0.2, [[100, 80]; 4]), None);
    }
}
