//! TCP routes: connections that are forwarded as they are, chosen by listener and TLS server name.
//!
//! They are a list of their own, so that no key of an HTTP route can be accepted and then ignored.

use std::borrow::Cow;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::action::{Action, Split};
use crate::configuration::GatewayConfiguration;
use crate::cost::Cost;
use crate::declare::{choice, section};
use crate::diagnostic::Expected;
use crate::host::parse_host;
use crate::ids::{ListenerName, QuotaName, RouteName, UpstreamName};
use crate::ip_restriction::IpRestriction;
use crate::kind::{Kind, Words, name, text, texts};
use crate::path::Path;
use crate::route::{Access, Charge, Match, Route};
use crate::section::{Partial, Section, exactly_one, section};

section! {
    /// One TCP route. The gateway does not read the bytes that it forwards.
    stored pub struct TcpRoute {
        /// The route's name in logs and metrics. No entry of `routes` may have the same.
        name: RouteName = name(RouteName::parse).required(),
        /// Which connections the route matches.
        matches as "match": TcpMatch = section().required(),
        /// Where connections go.
        #[serde(flatten)]
        action: TcpAction = exactly_one(),
        /// `public`: the upstream authenticates its clients itself.
        access: TcpAccess = Words(&[("public", TcpAccess::Public)]).required(),
        /// IP allow and deny lists, in addition to the top-level ones. The connection of an excluded client
        /// is closed.
        ip_restriction: Option<IpRestriction> = section().optional("none"),
        /// The quotas that count each connection as one request. Their keys may be `all`, `address` and
        /// `route`.
        quotas: Vec<QuotaName> = texts(name(QuotaName::parse), 8).or_empty("none"),
    }
}

section! {
    /// The conditions of a TCP route.
    stored pub struct TcpMatch {
        /// One of these listeners. Each has `protocol: tcp`, or serves HTTPS.
        listeners: Vec<ListenerName> =
            texts(name(ListenerName::parse), 64).at_least(1, "at least one listener").required(),
        /// TLS passthrough: one of these server names (SNI). `*.example.com` matches subdomains at any depth,
        /// and the closest host wins.
        hosts: Vec<String> = texts(text(parse_server_name), TcpMatch::HOSTS_MAX)
            .at_least(1, "at least one host")
            .or_empty("every connection of a listener with `protocol: tcp`"),
    }
}

impl TcpMatch {
    pub const HOSTS_MAX: usize = 1_024;
}

choice! {
    /// Where a TCP route sends its connections.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(rename_all = "lowercase")]
    pub enum TcpAction {
        /// Forwards connections to this upstream, which needs `protocol: tcp`.
        Upstream(UpstreamName) = "upstream": name(UpstreamName::parse),
        /// Splits connections between such upstreams by weight, with `by: address` or `by: request`. A branch
        /// with a `status` closes its connections.
        Split(Split) = "split": section::<Split>(),
    }
}

impl TcpAction {
    /// The upstreams that connections may be forwarded to.
    pub fn upstreams(&self) -> impl Iterator<Item = &UpstreamName> {
        let (one, branches) = match self {
            Self::Upstream(name) => (Some(name), [].as_slice()),
            Self::Split(split) => (None, split.branches.as_slice()),
        };
        one.into_iter().chain(branches.iter().filter_map(|branch| branch.upstream()))
    }
}

/// Who may connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TcpAccess {
    Public,
}

impl TcpRoute {
    /// The route with the same name, upstreams, IP lists and quotas. Whatever does not depend on HTTP treats a
    /// connection as one request of that route.
    pub fn to_route(&self) -> Route {
        let TcpMatch { listeners, hosts } = self.matches.clone();
        let charge = |quota: &QuotaName| Charge::new(quota.clone(), Cost::ONE);
        let partial = Partial::<Route> {
            name: Some(self.name.clone()),
            matches: Some(Match { listeners, hosts, ..Match::of(Path::Prefix("/".into())) }),
            action: Some(match self.action.clone() {
                TcpAction::Upstream(name) => Action::Upstream(name),
                TcpAction::Split(split) => Action::Split(split),
            }),
            access: Some(match self.access {
                TcpAccess::Public => Access::Public,
            }),
            ip_restriction: Some(self.ip_restriction.clone()),
            charges: Some(self.quotas.iter().map(charge).collect()),
            ..Default::default()
        };
        Route::complete(partial).expect("all other keys have a default")
    }
}

impl GatewayConfiguration {
    /// `routes`, followed by [`TcpRoute::to_route`] of each TCP route.
    pub fn all_routes(&self) -> impl Iterator<Item = Cow<'_, Route>> {
        let tcp = self.tcp_routes.iter().map(|route| Cow::Owned(route.to_route()));
        self.routes.iter().map(Cow::Borrowed).chain(tcp)
    }

    /// The names of `routes`, followed by those of `tcp_routes`.
    pub fn route_names(&self) -> impl Iterator<Item = &RouteName> {
        self.routes.iter().map(|route| &route.name).chain(self.tcp_routes.iter().map(|route| &route.name))
    }

    pub fn tcp_route(&self, name: &str) -> Option<&TcpRoute> {
        self.tcp_routes.iter().find(|route| route.name.as_str() == name)
    }
}

/// The entries of `match.hosts` that match a normalized host, closest first: the host itself, then its
/// wildcards.
pub(crate) fn covering_hosts(host: &str) -> impl Iterator<Item = Cow<'_, str>> {
    let wildcards = host.match_indices('.').map(|(dot, _)| Cow::Owned(format!("*{}", &host[dot..])));
    std::iter::once(Cow::Borrowed(host)).chain(wildcards)
}

fn parse_server_name(text: &str) -> Result<String, Expected> {
    let host = parse_host(text)?;
    if host.starts_with('[') || host.parse::<IpAddr>().is_ok() {
        return Err(Expected::from("a host name, such as id.example")
            .with_help("a TLS client sends no server name when it connects to an IP address"));
    }
    Ok(host)
}
