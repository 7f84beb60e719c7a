//! Settings that look as if a route failed open, although it returns 503 without a quorum.
//!
//! A route fails open only if its credentials and all its quotas do. A file that spells out `0s` or `deny`
//! has chosen otherwise, and gets no warning.

use std::collections::BTreeSet;

use crate::configuration::GatewayConfiguration;
use crate::findings::{Findings, ValuePath};
use crate::quota::{OnQuorumLoss, QuotaKind};
use crate::yaml::{Node, Value};

pub(super) fn check(tree: &Node, configuration: &GatewayConfiguration, findings: &mut Findings<'_>) {
    if tree.get("quorum_loss").is_some_and(|setting| matches!(setting.value, Value::Null)) {
        findings.warning(
            &ValuePath::section("quorum_loss"),
            "An empty `quorum_loss` has no effect: without a quorum, \
             routes with credentials or quotas return 503.",
            "write `quorum_loss: {serve_for: 1h, rate_limits: whole}`, or remove the key",
        );
    }
    check_open_routes(tree, configuration, findings);
    check_open_quotas(tree, configuration, findings);
    check_connection_limits(configuration, findings);
}

/// Concurrency limits of TCP routes that close open connections when a node loses its leader.
fn check_connection_limits(configuration: &GatewayConfiguration, findings: &mut Findings<'_>) {
    if configuration.quorum_loss.is_some() {
        return;
    }

    let charged = BTreeSet::from_iter(configuration.tcp_routes.iter().flat_map(|route| &route.quotas));
    for quota in configuration.quotas.iter().filter(|quota| charged.contains(&quota.name)) {
        if quota.kind() == QuotaKind::Concurrency && quota.fails_closed() {
            findings.warning(
                &ValuePath::section("quotas").key(quota.name.as_str()),
                "A node that has no leader for 5s closes the TCP connections that this quota counts.",
                "that keeps the limit exact; `on_quorum_loss: local-share` keeps the connections open instead",
            );
        }
    }
}

fn is_written(node: &Node, keys: &[&str]) -> bool {
    let found = keys.iter().try_fold(node, |node, key| node.get(key));
    found.is_some_and(|node| !matches!(node.value, Value::Null))
}

/// Routes with `serve_stale_for` whose quota fails closed.
fn check_open_routes(tree: &Node, configuration: &GatewayConfiguration, findings: &mut Findings<'_>) {
    let closed: BTreeSet<&str> = configuration
        .quotas
        .iter()
        .filter(|quota| quota.fails_closed())
        .map(|quota| quota.name.as_str())
        .filter(|&name| !is_written(tree, &["quotas", name, "on_quorum_loss"]))
        .collect();

    for (index, route) in configuration.routes.iter().enumerate() {
        if route.access.serve_stale_for().is_zero() {
            continue;
        }
        let mut quotas = route.charges.iter().map(|charge| charge.quota.as_str());
        if let Some(quota) = quotas.find(|name| closed.contains(name)) {
            findings.warning(
                &ValuePath::section("routes").index(index).key("access").key("serve_stale_for"),
                format!(
                    "Without a quorum, this route still returns 503, \
                    because its quota `{quota}` fails closed."
                ),
                "give the quota `on_quorum_loss: local-share` to keep serving, \
                 or `on_quorum_loss: deny` to accept that",
            );
        }
    }
}

/// Quotas with `local-share` whose routes all reject credentials without a quorum.
fn check_open_quotas(tree: &Node, configuration: &GatewayConfiguration, findings: &mut Findings<'_>) {
    let Some(Value::List(written)) = tree.get("routes").map(|routes| &routes.value) else { return };
    let mut of_closed_routes = BTreeSet::new();
    let mut of_other_routes = BTreeSet::new();
    for (route, written) in configuration.routes.iter().zip(written) {
        let is_closed = route.access.credentials().is_some_and(|access| access.serve_stale_for.is_zero())
            && !is_written(written, &["access", "serve_stale_for"]);
        let names = if is_closed { &mut of_closed_routes } else { &mut of_other_routes };
        names.extend(route.charges.iter().map(|charge| charge.quota.as_str()));
    }

    of_other_routes
        .extend(configuration.tcp_routes.iter().flat_map(|route| &route.quotas).map(|it| it.as_str()));

    for quota in &configuration.quotas {
        // On a concurrency limit, the setting also lets requests in progress finish.
        if quota.on_quorum_loss != OnQuorumLoss::LocalShare || matches!(quota.kind(), QuotaKind::Concurrency)
        {
            continue;
        }
        let name = quota.name.as_str();
        if of_closed_routes.contains(name) && !of_other_routes.contains(name) {
            findings.warning(
                &ValuePath::section("quotas").key(name).key("on_quorum_loss"),
                "After 5s without a quorum, every route with this quota still returns 503, \
                 because it accepts no credentials.",
                "add `serve_stale_for: 1h` to a route's `access` to keep serving, \
                 or `serve_stale_for: 0s` to accept that",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::gateway;

    #[test]
    fn a_setting_that_keeps_no_route_serving_gets_a_warning() {
        let share = ", on_quorum_loss: local-share";
        let stale = ", serve_stale_for: 1h";
        for (top, quota, access, expected) in [
            ("quorum_loss:", "", "", Some("quorum_loss")),
            ("", "", stale, Some("routes[0].access.serve_stale_for")),
            ("", share, "", Some("quotas.q.on_quorum_loss")),
            ("", "", "", None),
            ("", share, stale, None),
            ("", ", on_quorum_loss: deny", stale, None),
            ("", share, ", serve_stale_for: 0s", None),
            ("quorum_loss: {serve_for: 1h}", "", "", None),
        ] {
            let text = format!(
                "{top}
quotas: {{q: {{key: tenant, limit: 100/s{quota}}}}}
routes: [{{name: r, match: {{path: /}}, respond: {{status: 200}}, \
    access: {{api_keys: true{access}}}, quotas: [q]}}]"
            );
            let warnings = gateway::parse(&text).expect("it is valid").warnings;
            let paths = Vec::from_iter(warnings.iter().map(|warning| warning.path.as_str()));
            assert_eq!(paths, Vec::from_iter(expected), "{text}");
        }
    }
}
