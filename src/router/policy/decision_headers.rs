//! The request headers that a route's quotas, split, partition, flags and `balance.hash` read. Pure.
//!
//! If the gateway sets such a header itself, these decisions read the gateway's value and never the client's.
//! Otherwise a client could choose its bucket or its upstream with a value that the upstream never sees. A
//! header that the route only lists under `remove` is still the client's: reading a header and then hiding it
//! from the upstream is a common setup.

use std::borrow::Cow;
use std::collections::BTreeSet;

use auth::Identity;
use config::action::{Action, Partition, PartitionBy, Split, SplitOverride};
use config::flag::Flag;
use config::gateway::GatewayConfiguration;
use config::quota::{KeyPart, Quota};
use config::route::Route;
use config::upstream::{Balance, HashBy, Upstream};
use http::header::{HeaderMap, HeaderName, HeaderValue};
use message::edits::ValueRule;
use message::header_names::lookalike_of;
use message::identity_headers::IdentityHeaders;
use message::received::Received;
use message::{forwarded, header_values};

/// Where the gateway takes a header's value from.
#[derive(Debug)]
enum Source {
    /// This header of an auth service's `copy_headers`.
    ForwardAuth(String),
    /// This header of `identity_headers`.
    Identity(String),
    /// The route's `headers.request.set` or `add`.
    Route(ValueRule),
    /// The client's address. A proxy's list of addresses begins with whatever the client sent.
    ClientAddress,
    /// A trusted proxy's `x-real-ip`, or else the client's address.
    RealIp,
    /// The forwarding header that the upstream gets.
    Forwarding,
    RequestId,
    Certificate,
    /// Nowhere: it is another route's identity header, which this route removes.
    Removed,
}

/// The outcome of authentication. The default is for decisions before authentication.
#[derive(Clone, Copy, Debug, Default)]
pub struct AuthResult<'a> {
    /// None: the route is public.
    pub identity: Option<&'a Identity>,
    /// The `copy_headers` of the route's auth services. None: no service has approved the request.
    pub forward_auth: Option<&'a HeaderMap>,
}

/// The headers that one route both reads and sets. Most routes have none.
#[derive(Debug, Default)]
pub struct DecisionHeaders(Box<[(HeaderName, Source)]>);

impl DecisionHeaders {
    /// - `from_service`: the `copy_headers` of its issuer's service.
    /// - `read`: see [`headers_read`].
    /// - `is_removed`: whether the route removes the header of this name before it forwards a request.
    pub fn compile(
        route: &Route,
        from_service: &[String],
        read: BTreeSet<&str>,
        is_removed: impl Fn(&str) -> bool,
    ) -> Self {
        let replaced = read.into_iter().filter_map(|name| {
            let source = source(route, from_service, name, is_removed(name))?;
            Some((name.parse().ok()?, source))
        });
        Self(replaced.collect())
    }

    /// Only the headers by which the route's quotas count, and without those that other routes make it remove.
    pub(crate) fn of_quotas(document: &GatewayConfiguration, route: &Route) -> Self {
        let quotas = route.charges.iter().filter_map(|charge| document.quota(charge.quota.as_str()));
        let from_service = route.access.headers_from_service(&document.issuers);
        Self::compile(route, from_service, quotas.flat_map(counted_headers).collect(), |_| false)
    }

    /// Whether a quota counts by a header that is known only after authentication.
    pub fn needs_authentication(&self, quota: &Quota) -> bool {
        counted_headers(quota).any(|header| self.is_authenticated(header))
    }

    /// Whether the route's authentication sets this header.
    pub(crate) fn is_authenticated(&self, header: &str) -> bool {
        self.0.iter().any(|(name, source)| {
            name == header && matches!(source, Source::ForwardAuth(_) | Source::Identity(_))
        })
    }

    /// The request's headers, with the gateway's values in place of the client's.
    pub fn of<'r>(
        &self,
        received: &'r Received,
        identity_headers: &IdentityHeaders,
        auth: AuthResult<'_>,
    ) -> Cow<'r, HeaderMap> {
        let mut headers = Cow::Borrowed(received.headers());
        for (name, source) in &self.0 {
            let headers = headers.to_mut();
            headers.remove(name);
            if let Some(lookalike) = lookalike_of(name.as_str()) {
                headers.remove(lookalike);
            }
            for value in source.values(name, received, identity_headers, auth) {
                headers.append(name, value);
            }
        }
        headers
    }
}

impl Source {
    fn values(
        &self,
        name: &HeaderName,
        received: &Received,
        identity_headers: &IdentityHeaders,
        auth: AuthResult<'_>,
    ) -> Vec<HeaderValue> {
        let all = |headers: &HeaderMap, name: &str| headers.get_all(name).iter().cloned().collect::<Vec<_>>();
        let caller = &received.arrival().caller;

        match self {
            Self::ForwardAuth(name) => auth.forward_auth.map_or_default(|headers| all(headers, name)),
            Self::Identity(name) => {
                let mut headers = HeaderMap::new();
                identity_headers.apply(&mut headers, auth.identity);
                all(&headers, name)
            }
            Self::Route(rule) => Vec::from_iter(rule.value(received.variables().map(AsRef::as_ref))),
            Self::RealIp if received.headers().contains_key(name) => all(received.headers(), name.as_str()),
            Self::ClientAddress | Self::RealIp => {
                let address = received.address().to_canonical();
                header_values::display(format_args!("{address}")).into_iter().collect()
            }
            Self::Forwarding => {
                let mut headers = received.headers().clone();
                forwarded::set_headers(&mut headers, caller, received.requested_host());
                all(&headers, name.as_str())
            }
            Self::RequestId => vec![received.request_id()],
            Self::Certificate => caller.certificate.iter().map(|it| it.description.clone()).collect(),
            Self::Removed => Vec::new(),
        }
    }
}

/// The last stage that sets a header before the request is forwarded. `None`: decisions read the client's
/// value.
fn source(route: &Route, from_service: &[String], name: &str, is_removed: bool) -> Option<Source> {
    let plain = |name: &str| lookalike_of(name).unwrap_or_else(|| name.to_owned());
    let is_same = |other: &str| plain(other) == plain(name);

    let copied = route.forward_auth.iter().flat_map(|forward_auth| &forward_auth.copy_headers);
    if let Some(copied) = copied.chain(from_service).find(|other| is_same(other)) {
        return Some(Source::ForwardAuth(copied.clone()));
    }

    let mut identity =
        route.access.credentials().into_iter().flat_map(|access| access.identity_headers.keys());
    if let Some(identity) = identity.find(|other| is_same(other)) {
        return Some(Source::Identity(identity.clone()));
    }

    let edits = &route.headers.request;
    if let Some((_, value)) = edits.set.iter().chain(&edits.add).find(|(other, _)| is_same(other)) {
        return Some(ValueRule::compile(value).map_or(Source::Removed, Source::Route));
    }

    match name {
        "x-forwarded-for" | "forwarded" => Some(Source::ClientAddress),
        "x-real-ip" => Some(Source::RealIp),
        "x-forwarded-proto" | "x-forwarded-host" | "x-forwarded-port" => Some(Source::Forwarding),
        "x-request-id" => Some(Source::RequestId),
        "quorumgate-client-certificate" => Some(Source::Certificate),
        _ if is_removed && !edits.remove.iter().any(|other| is_same(other)) => Some(Source::Removed),
        _ => None,
    }
}

/// The names of the headers that a route reads once it has matched, given the quotas, flags and upstreams
/// that it uses.
pub fn headers_read<'a>(
    route: &'a Route,
    quotas: impl Iterator<Item = &'a Quota>,
    flags: impl Iterator<Item = &'a Flag>,
    upstreams: impl Iterator<Item = &'a Upstream>,
) -> BTreeSet<&'a str> {
    let chooses_upstream = match &route.action {
        Action::Split(Split { chosen_by: Some(SplitOverride::Header(name)), .. })
        | Action::Partition(Partition { by: PartitionBy::Header(name), .. }) => Some(name.as_str()),
        _ => None,
    };
    let hashed = upstreams.filter_map(|upstream| match &upstream.balance {
        Balance::Hash(HashBy::Header(name)) => Some(name.as_str()),
        _ => None,
    });
    let of_flags = flags.filter_map(|flag| flag.header.as_deref());
    quotas.flat_map(counted_headers).chain(chooses_upstream).chain(hashed).chain(of_flags).collect()
}

fn counted_headers(quota: &Quota) -> impl Iterator<Item = &str> {
    quota.key.iter().filter_map(|part| match part {
        KeyPart::Header(name) => Some(name.as_str()),
        _ => None,
    })
}
