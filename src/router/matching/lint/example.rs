//! Example requests that meet the conditions of two routes at once.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

use config::action::Scheme;
use config::route::{Condition, Match};
use http::header::{COOKIE, HeaderMap, HeaderName};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::subject::Subject;
use crate::matching::entry::{Candidate, Entry, HostFit};
use crate::matching::match_input::MatchInput;

/// Stand for any method.
const ANY_METHODS: [&str; 3] = ["GET", "POST", "UNLISTED"];
/// Stands for any client (RFC 5737).
const ANY_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1));
const ENCODED_IN_PATH: &AsciiSet = &CONTROLS.add(b' ').add(b'?').add(b'#').add(b'`');

#[derive(Clone)]
pub(super) struct Example<'a> {
    pub method: &'a str,
    pub scheme: Scheme,
    pub host: &'a str,
    pub path: String,
    query: String,
    headers: HeaderMap,
    address: IpAddr,
    /// `None`: the listener `http` or `https`, by the scheme.
    listener: Option<&'a str>,
    claims: BTreeSet<(&'a str, &'a str)>,
}

impl<'a> Example<'a> {
    /// A request for each of `paths`, with each host, method and scheme that the routes have in common.
    pub fn all(a: &'a Subject<'_>, b: &'a Subject<'_>, paths: &'a [String]) -> impl Iterator<Item = Self> {
        let both = [&a.route.matches, &b.route.matches];
        let mut methods: Vec<&str> = Vec::new();
        let listed = both.into_iter().flat_map(|it| &it.methods).map(String::as_str);
        for method in listed.chain(ANY_METHODS) {
            if a.entry.fits_method(method) && b.entry.fits_method(method) && !methods.contains(&method) {
                methods.push(method);
            }
        }
        let base = (!paths.is_empty()).then(|| Self::with_conditions(both)).flatten();
        let schemes = base
            .into_iter()
            .flat_map(|it| [Scheme::Http, Scheme::Https].map(|scheme| Self { scheme, ..it.clone() }));
        schemes
            .filter(|it| a.entry.unmet(&it.input()).is_none() && b.entry.unmet(&it.input()).is_none())
            .flat_map(move |it| methods.clone().into_iter().map(move |method| Self { method, ..it.clone() }))
            .flat_map(|it| a.common_hosts(b).into_iter().map(move |host| Self { host, ..it.clone() }))
            .flat_map(|it| paths.iter().map(move |path| Self { path: path.clone(), ..it.clone() }))
    }

    /// A request with a value for each condition. The caller verifies it, because conditions can contradict
    /// each other.
    fn with_conditions(both: [&'a Match; 2]) -> Option<Self> {
        let mut headers = HeaderMap::new();
        for (name, value) in values(both.map(|route| &route.headers)) {
            headers.append(HeaderName::try_from(name).ok()?, value.as_bytes().try_into().ok()?);
        }
        for (name, value) in values(both.map(|route| &route.cookies)) {
            headers.append(COOKIE, format!("{name}={value}").into_bytes().try_into().ok()?);
        }

        let is_common = |address: &IpAddr| {
            both.iter().all(|route| {
                route.sources.is_empty() || route.sources.iter().any(|net| net.contains(address))
            })
        };
        let mut addresses = both.iter().flat_map(|route| &route.sources).filter_map(|net| net.hosts().next());

        let listeners = both.into_iter().flat_map(|route| &route.listeners).map(|name| name.as_str());
        let mut listeners = listeners.filter(|name| !["http", "https"].contains(name));

        let claims = both.into_iter().flat_map(|route| &route.claims);
        Some(Self {
            method: "GET",
            scheme: Scheme::Http,
            host: "",
            path: String::new(),
            query: serde_urlencoded::to_string(values(both.map(|route| &route.query))).ok()?,
            headers,
            address: addresses.find(is_common).unwrap_or(ANY_ADDRESS),
            listener: listeners.find(|name| both.iter().all(|route| route.has_listener(name))),
            claims: claims
                .filter_map(|(name, values)| Some((name.as_str(), values.first()?.as_str())))
                .collect(),
        })
    }

    /// The same request on another listener. `None` if that listener does not serve its scheme.
    pub fn on_listener(&self, name: &'a str) -> Option<Self> {
        if ["http", "https"].contains(&name) {
            return (name == self.scheme.as_str()).then(|| Self { listener: None, ..self.clone() });
        }
        Some(Self { listener: Some(name), ..self.clone() })
    }

    pub fn input(&self) -> MatchInput<'_> {
        let query = Some(self.query.as_str()).filter(|query| !query.is_empty());
        let get = MatchInput::get(self.host, &self.path, &self.headers, self.address);
        let listener = self.listener.unwrap_or(self.scheme.as_str());
        MatchInput { method: self.method, scheme: self.scheme, listener, query, ..get }
    }

    pub fn has_claims_of<T>(&self, entry: &Entry<T>) -> bool {
        entry.unmet_claim(|name, value| self.claims.contains(&(name, value))).is_none()
    }

    /// The rank of a route that matches this request.
    pub fn candidate<'s>(&self, subject: &'s Subject<'_>) -> Candidate<'s, ()> {
        Candidate::new(&subject.entry, subject.host_fit(self.host).unwrap_or(HostFit::ANY), self.method)
    }
}

/// One value for each name that must be present, from its strictest condition.
fn values(both: [&BTreeMap<String, Condition>; 2]) -> BTreeMap<&str, String> {
    let mut conditions: Vec<_> = both.into_iter().flatten().collect();
    conditions.sort_by_key(|(_, it)| (matches!(it, Condition::Equal(_)), matches!(it, Condition::Regex(_))));
    let mut values = BTreeMap::new();
    for (name, condition) in conditions {
        let value = match condition {
            Condition::Equal(text) => Some(text.clone()),
            Condition::Regex(pattern) => pattern.examples().first().cloned(),
            Condition::Present(is_present) => is_present.then(|| "x".to_owned()),
        };
        values.extend(value.map(|value| (name.as_str(), value)));
    }
    values
}

impl fmt::Display for Example<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { method, host, query, .. } = self;
        let path = utf8_percent_encode(&self.path, ENCODED_IN_PATH);
        let separator = if query.is_empty() { "" } else { "?" };
        write!(f, "`{method} {}://{host}{path}{separator}{query}`", self.scheme.as_str())?;
        if self.address != ANY_ADDRESS {
            write!(f, " from {}", self.address)?;
        }
        if let Some(listener) = self.listener {
            write!(f, " on the listener `{listener}`")?;
        }
        let headers = self
            .headers
            .iter()
            .map(|(name, value)| format!("`{name}: {}`", String::from_utf8_lossy(value.as_bytes())));
        let claims = self.claims.iter().map(|(name, value)| format!("the claim `{name}={value}`"));
        let details: Vec<String> = headers.chain(claims).collect();
        if details.is_empty() { Ok(()) } else { write!(f, " with {}", details.join(" and ")) }
    }
}
