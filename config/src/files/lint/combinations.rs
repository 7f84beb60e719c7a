//! Settings that another setting, or the lack of one, defeats.

use ipnet::IpNet;

use crate::action::{Action, Redirect};
use crate::amount::Amount;
use crate::configuration::GatewayConfiguration;
use crate::cors::Cors;
use crate::diagnostic::Diagnostic;
use crate::findings::{Findings, ValuePath};
use crate::foreign_syntax::UNSPECIFIED_ADDRESS;
use crate::ip_restriction::IpRestriction;
use crate::node::{AlertFormat, NodeFile};
use crate::period::PeriodKind;
use crate::quota::{Quota, QuotaKind};
use crate::response::{ErrorResponse, RateLimitHeaders, ResetFormat};
use crate::route::{Condition, Route};

pub(super) fn check_gateway(configuration: &GatewayConfiguration, findings: &mut Findings<'_>) {
    let section = ValuePath::section;
    check_cors(configuration.cors.as_ref(), &section("cors"), findings);
    check_ip_lists(configuration.ip_restriction.as_ref(), &section("ip_restriction"), findings);
    check_reset(configuration.rate_limit_headers, &section("rate_limit_headers"), findings);
    check_error_order(&configuration.error_responses, &section("error_responses"), findings);

    for upstream in &configuration.upstreams {
        if upstream.tls.is_none() && upstream.endpoints.iter().any(|endpoint| endpoint.port == 443) {
            findings.warning(
                &section("upstreams").key(upstream.name.as_str()).key("endpoints"),
                "Port 443 usually serves TLS, but `http://` sends plaintext.",
                "write https://",
            );
        }
    }

    for quota in &configuration.quotas {
        check_zero_limit(configuration, quota, findings);
    }

    for (index, route) in configuration.tcp_routes.iter().enumerate() {
        let lists = route.ip_restriction.as_ref();
        check_ip_lists(lists, &section("tcp_routes").index(index).key("ip_restriction"), findings);
    }

    let routes = section("routes");
    for (index, route) in configuration.routes.iter().enumerate() {
        let path = routes.index(index);
        check_cors(route.cors.as_deref(), &path.key("cors"), findings);
        check_ip_lists(route.ip_restriction.as_ref(), &path.key("ip_restriction"), findings);
        check_reset(route.rate_limit_headers, &path.key("rate_limit_headers"), findings);
        check_error_order(&route.error_responses, &path.key("error_responses"), findings);
        if route.upstreams().next().is_some() {
            check_forwarding(route, &path, findings);
        } else {
            check_direct_response(route, &path, findings);
        }
    }
}

fn check_cors(cors: Option<&Cors>, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    let Some(cors) = cors else { return };
    if cors.credentials && cors.expose.iter().any(|name| name == "*") {
        let sentence = "Browsers ignore `*` in the response to a request with credentials.";
        findings.warning(&path.key("expose"), sentence, "list each header");
    }
    for (key, names) in [("headers", &cors.headers), ("expose", &cors.expose)] {
        if names.iter().any(|name| name != "*" && name.contains('*')) {
            findings.warning(
                &path.key(key),
                "Browsers do not expand `*` within a header name.",
                "list each header",
            );
        }
    }
}

fn check_ip_lists(lists: Option<&IpRestriction>, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    let Some(IpRestriction { allow, deny }) = lists else { return };
    // Sorted and disjoint, so only one of them can contain a given network.
    let denied = IpNet::aggregate(deny);
    let is_denied = |network: &&IpNet| {
        let before = &denied[..denied.partition_point(|it| it.network() <= network.network())];
        before.last().is_some_and(|it| it.contains(*network))
    };
    if let Some(network) = allow.iter().find(is_denied) {
        findings.warning(
            &path.key("deny"),
            format!("`deny` takes precedence over `allow`, so all clients in {network} are rejected."),
            "remove the network that covers them from `deny`; `allow` alone rejects all other clients",
        );
    } else if allow.is_empty() && matches!(denied[..], [IpNet::V4(network)] if network.prefix_len() == 0) {
        findings.unsafe_setting(
            &path.key("deny"),
            "0.0.0.0/0 does not cover IPv6 clients.",
            "add \"::/0\"; to admit only IPv6 clients, write `allow: [\"::/0\"]` instead",
        );
    }

    // Beside other addresses, `0.0.0.0` is more likely an entry of a block list than a word for all clients.
    let means_all_clients = allow.is_empty() && deny.iter().all(|network| network.addr().is_unspecified());
    let (sentence, help) = UNSPECIFIED_ADDRESS;
    for (index, network) in deny.iter().enumerate() {
        if !network.addr().is_unspecified() || network.prefix_len() != network.max_prefix_len() {
            continue;
        }
        if means_all_clients && !denied.iter().any(|wider| wider != network && wider.contains(network)) {
            findings.unsafe_setting(&path.key("deny").index(index), sentence, help);
        } else {
            findings.warning(&path.key("deny").index(index), sentence, help);
        }
    }
}

fn check_reset(headers: Option<RateLimitHeaders>, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    if headers.is_some_and(|headers| headers.reset == ResetFormat::Timestamp && !headers.x_ratelimit) {
        let sentence = "`reset` applies only to `X-RateLimit-Reset`, which is not sent.";
        findings.warning(&path.key("reset"), sentence, "add `x_ratelimit: true`");
    }
}

fn check_error_order(responses: &[ErrorResponse], path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    fn includes<T: PartialEq>(outer: &[T], inner: &[T]) -> bool {
        outer.is_empty() || (!inner.is_empty() && inner.iter().all(|it| outer.contains(it)))
    }
    for (index, later) in responses.iter().enumerate() {
        let hides =
            |it: &ErrorResponse| includes(&it.statuses, &later.statuses) && includes(&it.types, &later.types);
        if responses[..index].iter().any(hides) {
            let sentence = "This body is never used, because an earlier one applies to the same errors.";
            findings.warning(&path.index(index), sentence, "list the more specific body first");
        }
    }
}

/// A default of 0 is deliberate for prepaid credit, and if plans or tenants raise it.
fn check_zero_limit(configuration: &GatewayConfiguration, quota: &Quota, findings: &mut Findings<'_>) {
    if quota.limit.amount() != Some(Amount::whole(0))
        || quota.period == Some(PeriodKind::Never)
        || quota.overflow.is_some()
    {
        return;
    }
    let plans = configuration.plans.iter().map(|plan| &plan.limits);
    let mut overrides = plans.chain(configuration.tenants.iter().map(|tenant| &tenant.limits));
    if !overrides.any(|limits| limits.contains_key(&quota.name)) {
        let key = if quota.kind() == QuotaKind::Concurrency { "concurrent" } else { "limit" };
        findings.warning(
            &ValuePath::section("quotas").key(quota.name.as_str()).key(key),
            "A limit of 0 admits nothing, and no plan raises it.",
            "for no limit, write `unlimited`",
        );
    }
}

fn check_forwarding(route: &Route, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    if route.hedge_after.zip(route.timeout).is_some_and(|(hedge_after, timeout)| hedge_after >= timeout) {
        let sentence = "Requests time out before they are hedged.";
        findings.warning(&path.key("hedge_after"), sentence, "make `hedge_after` shorter than `timeout`");
    }
    let upgrade = route.matches.headers.get("upgrade");
    if !route.allows_upgrades() && upgrade.is_some_and(|it| *it != Condition::Present(false)) {
        let sentence = "The route matches upgrade requests, but allows no upgrade.";
        findings.warning(
            &path.key("match").key("headers"),
            sentence,
            "add `upgrades: [websocket]` to the route",
        );
    }
}

fn check_direct_response(route: &Route, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    for (key, is_set) in [
        ("cache", route.cache.is_some()),
        ("fallback", route.fallback.is_some()),
        ("hedge_after", route.hedge_after.is_some()),
        ("stale_if_error", route.stale_if_error.is_some()),
    ] {
        if is_set {
            findings.warning(
                &path.key(key),
                format!("`{key}` has no effect without an upstream."),
                "remove it",
            );
        }
    }
    let edits = &route.headers.response;
    let has_location =
        [&edits.set, &edits.add, &edits.always].iter().any(|values| values.contains_key("location"));
    if !has_location
        && matches!(&route.action, Action::Respond(it) if Redirect::STATUSES.contains(&it.status))
    {
        let sentence = "This response has no `Location` header, so it redirects no client.";
        findings.warning(&path.key("respond"), sentence, "use `redirect` instead of `respond`");
    }
}

pub(super) fn check_log(file: &NodeFile, findings: &mut Findings<'_>) {
    if !file.log.covers_all_modules() {
        findings.warning(
            &ValuePath::section("log").key("filter"),
            "This filter has no default level, \
             so it hides even the errors of all modules that it does not name.",
            "start it with `error`, `warn`, `info`, `debug`, `trace` or `off`, \
             as in `info,quorumgate_proxy=debug`",
        );
    }
}

pub(super) fn alert_warnings(file: &NodeFile) -> Vec<Diagnostic> {
    let mut warnings = Vec::new();
    for (index, receiver) in file.alerts.iter().enumerate() {
        let url = &receiver.url;
        let help = match receiver.format() {
            AlertFormat::Json if AlertFormat::required_by(url) != AlertFormat::Json => "remove `format`",
            AlertFormat::Alertmanager if url.path == "/" => "append /api/v2/alerts to `url`",
            _ => continue,
        };
        let sentence =
            format!("The URL of alerts[{index}] does not fit its `format`, so alerts will be rejected.");
        // Without a position, because the excerpt would print the URL, which can be a secret.
        warnings.push(Diagnostic::warning_at("alerts", sentence, help));
    }
    warnings
}
