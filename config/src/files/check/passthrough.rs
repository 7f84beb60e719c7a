//! Keeps TLS passthrough away from the hosts that the gateway serves itself. A connection that is passed
//! through skips every HTTP check, so it must never take a host by accident.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::names::Names;
use crate::action::{Action, Scheme};
use crate::configuration::{GatewayConfiguration, PartialConfiguration};
use crate::findings::{Findings, ValuePath};
use crate::ids::{ListenerName, RouteName, UpstreamName};
use crate::listener::Listener;
use crate::route::{Access, Match, Route};
use crate::section::{Partial, Section};
use crate::tcp_route::{TcpAction, covering_hosts};

/// The indexes of the TCP routes, by listener and then by host.
type Passthroughs<'a> = BTreeMap<&'a ListenerName, BTreeMap<&'a str, usize>>;

pub(super) fn check(configuration: &PartialConfiguration, names: &Names<'_>, findings: &mut Findings<'_>) {
    let mut passthroughs = Passthroughs::new();
    for (index, route) in configuration.tcp_routes.iter().enumerate() {
        let Some(matches) = &route.matches else { continue };
        for listener in &matches.listeners {
            let hosts = matches.hosts.iter().map(|host| (host.as_str(), index));
            passthroughs.entry(listener).or_default().extend(hosts);
        }
    }

    for (listener, hosts) in passthroughs.iter().filter(|(_, hosts)| !hosts.is_empty()) {
        let settings = configuration.listeners.iter().find(|it| it.name.as_ref() == Some(listener));
        let is_configured = names.listeners.contains(listener.as_str());
        let routes = configuration.routes.iter().filter_map(|route| {
            let matches = route.matches.as_ref().filter(|it| serves_tls(it, listener, is_configured))?;
            Some(HttpRoute {
                name: route.name.as_ref()?.as_str(),
                matches,
                is_protected: is_protected(route),
                upstreams: route.action.iter().flat_map(Action::upstreams).collect(),
            })
        });
        let routes: Vec<HttpRoute<'_>> = routes.collect();

        check_named_hosts(&routes, hosts, findings);
        check_wildcards(configuration, &routes, hosts, findings);
        if let Some(settings) = settings {
            check_virtual_hosts(settings, hosts, findings);
        }
    }
}

/// An HTTP route on the listener of a passthrough.
struct HttpRoute<'a> {
    name: &'a str,
    matches: &'a Match,
    is_protected: bool,
    upstreams: Vec<&'a UpstreamName>,
}

/// Whether the route matches requests that arrive over TLS on this listener.
fn serves_tls(matches: &Match, listener: &ListenerName, is_configured: bool) -> bool {
    // A listener of the configuration serves only the routes that name it.
    let has_listener =
        if matches.listeners.is_empty() { !is_configured } else { matches.listeners.contains(listener) };
    has_listener && matches.scheme != Some(Scheme::Http)
}

fn serves_any(matches: &Match, hosts: &[Cow<'_, str>]) -> bool {
    matches.hosts.is_empty() || matches.hosts.iter().any(|host| hosts.iter().any(|it| it == host))
}

fn is_protected(route: &Partial<Route>) -> bool {
    matches!(route.access, Some(Access::Credential(_)))
        || matches!(route.forward_auth, Some(Some(_)))
        || matches!(route.ip_restriction, Some(Some(_)))
        || route.require.as_ref().is_some_and(|rules| !rules.is_empty())
}

fn check_named_hosts(routes: &[HttpRoute<'_>], hosts: &BTreeMap<&str, usize>, findings: &mut Findings<'_>) {
    for route in routes {
        for host in &route.matches.hosts {
            reject_taking(hosts, host, || format!("the HTTP route `{}`", route.name), findings);
        }
    }
}

fn check_virtual_hosts(
    listener: &Partial<Listener>,
    hosts: &BTreeMap<&str, usize>,
    findings: &mut Findings<'_>,
) {
    for (host, settings) in listener.hosts.iter().flatten() {
        if settings.client_certificates.is_some() {
            reject_taking(hosts, host, || "the listener's `client_certificates`".to_owned(), findings);
        }
    }
}

/// Reports the passthrough that would get the connections for `host`, which belongs to `owner`.
fn reject_taking(
    hosts: &BTreeMap<&str, usize>,
    host: &str,
    owner: impl FnOnce() -> String,
    findings: &mut Findings<'_>,
) {
    let Some((taking, index)) = covering_hosts(host).find_map(|it| hosts.get_key_value(&*it)) else { return };
    let found = if *taking == host {
        format!("{host}, which is also a host of {}", owner())
    } else {
        format!("{taking}, which would take {host} from {}", owner())
    };

    let section = ValuePath::section("tcp_routes");
    let expected = "a host that the gateway does not serve itself on this listener";
    findings.error(&section.index(*index).key("match").key("hosts"), found, expected).help = Some(
        "a passthrough skips every HTTP check; to keep an HTTP route for plaintext requests, give it \
         `match.scheme: http`"
            .into(),
    );
}

/// Reports a wildcard that takes hosts, which nothing names, from a protected route. That is unsafe if the
/// connections go to an endpoint of that route.
fn check_wildcards(
    configuration: &PartialConfiguration,
    routes: &[HttpRoute<'_>],
    hosts: &BTreeMap<&str, usize>,
    findings: &mut Findings<'_>,
) {
    let wildcards = Vec::from_iter(hosts.iter().filter(|(host, _)| host.starts_with('*')));
    if wildcards.is_empty() {
        return;
    }

    let by_name = configuration.upstreams.iter().filter_map(|it| Some((it.name.as_ref()?, it)));
    let by_name = BTreeMap::from_iter(by_name);
    let addresses_of = |name: &UpstreamName| {
        let endpoints = by_name.get(name).and_then(|upstream| upstream.endpoints.as_ref());
        Vec::from_iter(endpoints.into_iter().flatten().map(|endpoint| (&endpoint.host, endpoint.port)))
    };

    for (wildcard, index) in wildcards {
        let wider = Vec::from_iter(covering_hosts(wildcard).filter(|host| host != wildcard));
        let skipped =
            || routes.iter().filter(|route| route.is_protected && serves_any(route.matches, &wider));

        let targets = configuration.tcp_routes[*index].action.iter().flat_map(TcpAction::upstreams);
        let reached = BTreeSet::from_iter(targets.flat_map(addresses_of));
        let is_reached = |name: &&UpstreamName| addresses_of(name).iter().any(|it| reached.contains(it));
        let exposed = skipped().find(|route| route.upstreams.iter().any(is_reached));
        let Some(route) = exposed.or_else(|| skipped().next()) else { continue };

        let section = ValuePath::section("tcp_routes");
        let path = section.index(*index);
        let sentence =
            format!("Connections for {wildcard} skip the checks of the HTTP route `{}`.", route.name);
        let help = "name each host to pass through, or list the HTTP route's own `hosts`";
        if exposed.is_some() {
            findings.unsafe_setting(&path.key("match").key("hosts"), sentence, help);
        } else {
            findings.warning(&path.key("match").key("hosts"), sentence, help);
        }
    }
}

/// The hosts that `after` begins to pass through by name, each with a protected HTTP route that served it in
/// `before`. That is valid, and only the change shows that the host loses its checks.
pub fn newly_passed_through<'a>(
    before: &'a GatewayConfiguration,
    after: &'a GatewayConfiguration,
) -> Vec<(&'a str, &'a RouteName)> {
    let known = passed_hosts(before);
    let mut added = passed_hosts(after);
    added.retain(|entry @ (_, host)| !host.starts_with('*') && !known.contains(entry));
    if added.is_empty() {
        return Vec::new();
    }

    let protected = Vec::from_iter(before.routes.iter().filter(|route| is_protected(&route.partial())));
    let served = added.into_iter().filter_map(|(listener, host)| {
        let is_configured = before.listeners.iter().any(|it| it.name == *listener);
        let covering = Vec::from_iter(covering_hosts(host));
        let route = protected.iter().find(|route| {
            serves_tls(&route.matches, listener, is_configured) && serves_any(&route.matches, &covering)
        })?;
        Some((host, &route.name))
    });
    served.collect()
}

fn passed_hosts(configuration: &GatewayConfiguration) -> BTreeSet<(&ListenerName, &str)> {
    let mut passed = BTreeSet::new();
    for route in &configuration.tcp_routes {
        for listener in &route.matches.listeners {
            passed.extend(route.matches.hosts.iter().map(|host| (listener, host.as_str())));
        }
    }
    passed
}
