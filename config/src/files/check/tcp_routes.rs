//! Validates TCP routes: their references, and that each connection has at most one route.

use std::collections::BTreeMap;

use super::names::{Names, texts};
use super::passthrough;
use crate::action::SplitBy;
use crate::amount::Unit;
use crate::configuration::PartialConfiguration;
use crate::findings::{Findings, ValuePath};
use crate::ids::{ListenerName, QuotaName, UpstreamName};
use crate::listener::ListenerProtocol;
use crate::quota::KeyPart;
use crate::tcp_route::{TcpAction, TcpMatch};
use crate::yaml::quote;

/// The first TCP route for each listener and host. The host is `None` for a route without `hosts`.
type Taken<'a> = BTreeMap<(&'a str, Option<&'a str>), usize>;

/// What a listener that a route names can do with a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ListenerKind {
    Tcp,
    PlainHttp,
    /// Also a named listener of the node file, which only a node can validate.
    Https,
}

pub(super) fn check(configuration: &PartialConfiguration, names: &Names<'_>, findings: &mut Findings<'_>) {
    let kinds = listener_kinds(configuration);
    let section = ValuePath::section("tcp_routes");
    let mut taken = Taken::new();
    for (index, route) in configuration.tcp_routes.iter().enumerate() {
        let path = section.index(index);
        if let Some(action) = &route.action {
            check_action(names, action, &path, findings);
        }
        check_quotas(names, route.quotas.as_deref().unwrap_or_default(), &path.key("quotas"), findings);
        if let Some(matches) = &route.matches {
            check_listeners(&kinds, matches, &path.key("match"), findings);
            check_overlap(&mut taken, index, matches, &path.key("match"), findings);
        }
    }

    check_names(configuration, findings);
    check_tcp_listeners(configuration, &kinds, &taken, findings);
    passthrough::check(configuration, names, findings);
}

fn listener_kinds(configuration: &PartialConfiguration) -> BTreeMap<&str, ListenerKind> {
    let [http, _, quota_service] = ListenerName::BUILT_IN;
    let mut kinds =
        BTreeMap::from([(http, ListenerKind::PlainHttp), (quota_service, ListenerKind::PlainHttp)]);
    for listener in &configuration.listeners {
        let Some(name) = &listener.name else { continue };
        let kind = match (listener.protocol, listener.tls) {
            (Some(ListenerProtocol::Tcp), _) => ListenerKind::Tcp,
            (_, Some(true)) => ListenerKind::Https,
            _ => ListenerKind::PlainHttp,
        };
        kinds.insert(name.as_str(), kind);
    }
    kinds
}

/// Logs, metrics and quota keys identify a route of either kind by its name alone.
fn check_names(configuration: &PartialConfiguration, findings: &mut Findings<'_>) {
    if configuration.tcp_routes.is_empty() {
        return;
    }

    let routes = configuration.routes.iter().enumerate();
    let mut owners: BTreeMap<_, _> =
        routes.filter_map(|(index, route)| Some((route.name.as_ref()?, ("routes", index)))).collect();
    for (index, route) in configuration.tcp_routes.iter().enumerate() {
        let Some(name) = &route.name else { continue };
        if let Some((section, first)) = owners.insert(name, ("tcp_routes", index)) {
            findings.error(
                &ValuePath::section("tcp_routes").index(index).key("name"),
                format!("a duplicate {}", quote(name.as_str())),
                format!("a unique name; {section}[{first}] has this one"),
            );
        }
    }
}

fn check_action(names: &Names<'_>, action: &TcpAction, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    let split = match action {
        TcpAction::Upstream(name) => return check_upstream(names, name, &path.key("upstream"), findings),
        TcpAction::Split(split) => split,
    };

    let path = path.key("split");
    for (index, branch) in split.branches.iter().enumerate() {
        if let Some(name) = branch.upstream() {
            check_upstream(names, name, &path.key("branches").index(index).key("upstream"), findings);
        }
    }
    if matches!(split.by, SplitBy::Tenant | SplitBy::Client) {
        findings.error(&path.key("by"), "a key that needs authentication", "`address` or `request`");
    }
    if split.chosen_by.is_some() {
        findings.key_error(&path.key("override"), "`override` on a TCP route", "no `override`").help =
            Some("a connection has no headers or cookies".into());
    }
}

fn check_upstream(names: &Names<'_>, name: &UpstreamName, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    let name = name.as_str();
    if !names.upstreams.contains(name) {
        findings.unknown(path, name, "an upstream", texts(&names.upstreams));
    } else if !names.tcp_upstreams.contains(name) {
        findings.error(
            path,
            format!("the HTTP upstream {}", quote(name)),
            "an upstream with `protocol: tcp`",
        );
    }
}

fn check_quotas(names: &Names<'_>, quotas: &[QuotaName], path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    for (index, name) in quotas.iter().enumerate() {
        let path = path.index(index);
        let quoted = quote(name.as_str());
        let Some(quota) = names.quotas.get(name.as_str()) else {
            findings.unknown(&path, name.as_str(), "a quota", names.quotas.keys().copied());
            continue;
        };

        let unit = quota.unit.unwrap_or_default();
        if quotas[..index].contains(name) {
            findings.error(&path, format!("a duplicate {quoted}"), "each quota once");
        } else if quota.key.iter().flatten().any(|part| !matches!(part, KeyPart::Address | KeyPart::Route)) {
            let expected = "a quota keyed by `address`, `route` or `all`";
            findings.error(&path, format!("{quoted} on a TCP route"), expected);
        } else if unit != Unit::Requests {
            findings.error(&path, format!("{quoted}, which counts {unit}"), "a quota that counts requests");
        }
    }
}

fn check_listeners(
    kinds: &BTreeMap<&str, ListenerKind>,
    matches: &TcpMatch,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let path = path.key("listeners");
    for name in matches.listeners.iter().map(ListenerName::as_str) {
        match kinds.get(name).copied().unwrap_or(ListenerKind::Https) {
            ListenerKind::PlainHttp => {
                let found = format!("{}, which serves plaintext HTTP", quote(name));
                findings.error(&path, found, "a listener with `protocol: tcp`, or one that serves HTTPS");
            }
            ListenerKind::Https if matches.hosts.is_empty() => {
                let found = format!("{} for a route without `hosts`", quote(name));
                findings.error(&path, found, "a listener of this configuration with `protocol: tcp`").help =
                    Some("on a listener that serves HTTPS, list the `hosts` to pass through".into());
            }
            ListenerKind::Https | ListenerKind::Tcp => {}
        }
    }
}

fn check_overlap<'a>(
    taken: &mut Taken<'a>,
    index: usize,
    matches: &'a TcpMatch,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    for listener in matches.listeners.iter().map(ListenerName::as_str) {
        // `None` sorts first, so this is the listener's route without `hosts`, if it has one.
        if let Some((&(other_listener, other_host), &other)) = taken.range((listener, None)..).next()
            && other_listener == listener
            && (other_host.is_none() || matches.hosts.is_empty())
            && other != index
        {
            let found =
                format!("a second route on the listener {}, after tcp_routes[{other}]", quote(listener));
            findings
                .error(path, found, "either one route without `hosts`, or only routes with `hosts`")
                .help = Some(
                "a route without `hosts` cannot wait for a server name, since its server may speak first"
                    .into(),
            );
            return;
        }

        if matches.hosts.is_empty() {
            taken.insert((listener, None), index);
        }
        for host in &matches.hosts {
            let first = *taken.entry((listener, Some(host))).or_insert(index);
            if first != index {
                let expected = format!("a distinct match; tcp_routes[{first}] matches the same connections");
                findings.error(path, format!("{host} on the listener {}", quote(listener)), expected);
                return;
            }
        }
    }
}

/// A listener with `protocol: tcp` needs a TCP route, and serves no other.
fn check_tcp_listeners(
    configuration: &PartialConfiguration,
    kinds: &BTreeMap<&str, ListenerKind>,
    taken: &Taken<'_>,
    findings: &mut Findings<'_>,
) {
    for (index, route) in configuration.routes.iter().enumerate() {
        let mut listeners = route.matches.iter().flat_map(|matches| &matches.listeners);
        if let Some(name) = listeners.find(|name| kinds.get(name.as_str()) == Some(&ListenerKind::Tcp)) {
            findings.error(
                &ValuePath::section("routes").index(index).key("match").key("listeners"),
                format!("{}, which has `protocol: tcp`", quote(name.as_str())),
                "a listener that serves HTTP, or a route in `tcp_routes`",
            );
        }
    }

    for (&name, _) in kinds.iter().filter(|(_, kind)| **kind == ListenerKind::Tcp) {
        let has_route =
            taken.range((name, None)..).next().is_some_and(|((listener, _), _)| *listener == name);
        if !has_route {
            let sentence =
                format!("No TCP route names the listener {}, so it closes every connection.", quote(name));
            findings.key_warning(&ValuePath::section("listeners").key(name), sentence);
        }
    }
}
