//! Host patterns, and the hosts that `teams` reserves for namespaces.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;
use std::net::IpAddr;

use config::listener::Listener;
use config::team::Team;
use serde::Deserialize;

/// The pattern that covers every host.
pub(crate) const ANY: &str = Listener::ANY_HOST;

/// A lower-case DNS name, which may begin with `*.`.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Hostname(pub String);

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a lower-case host name without a port")]
pub(crate) struct InvalidHostname(pub String);

impl TryFrom<String> for Hostname {
    type Error = InvalidHostname;

    fn try_from(text: String) -> Result<Self, InvalidHostname> {
        if text != ANY && is_valid(&text) { Ok(Self(text)) } else { Err(InvalidHostname(text)) }
    }
}

/// Whether `pattern` is [`ANY`], or a host in the form that the configuration stores.
pub(crate) fn is_valid(pattern: &str) -> bool {
    let name = pattern.trim_prefix("*.");
    let is_normal = config::host::normalize(name).is_some_and(|normal| normal == name);
    pattern == ANY || (is_normal && pattern.len() <= 253 && !name.starts_with('['))
}

/// Whether a TCP route can match `pattern`. A TLS client sends no server name for an IP address.
pub(crate) fn is_server_name(pattern: &str) -> bool {
    pattern != ANY && is_valid(pattern) && pattern.parse::<IpAddr>().is_err()
}

/// Whether `pattern` matches all that `host` matches.
pub(crate) fn covers(pattern: &str, host: &str) -> bool {
    pattern.strip_prefix('*').map_or(pattern == host, |suffix| host.ends_with(suffix))
}

/// The pattern for the hosts that match both.
pub(crate) fn intersection<'a>(a: &'a str, b: &'a str) -> Option<&'a str> {
    if covers(a, b) { Some(b) } else { covers(b, a).then_some(a) }
}

/// The wildcard of a certificate or an Ingress that matches `host`. There, it stands for exactly one label.
pub(crate) fn wildcard_of(host: &str) -> Option<String> {
    host.split_once('.').map(|(_, parent)| format!("*.{parent}"))
}

/// All patterns that cover `host`, closest first: `a.example`, `*.example`, `*`.
pub(crate) fn enclosing(host: &str) -> impl Iterator<Item = String> {
    let wildcards = host.match_indices('.').map(move |(dot, _)| format!("*{}", &host[dot..]));
    once(host.to_owned()).chain(wildcards.chain(once(ANY.to_owned())).filter(move |pattern| pattern != host))
}

/// A host belongs to the teams that list the closest pattern for it. Without such a team, every namespace may
/// use it.
#[derive(Default)]
pub(crate) struct ReservedHosts {
    owners: BTreeMap<String, BTreeSet<String>>,
    by_team: BTreeMap<String, Vec<String>>,
    by_wider_pattern: BTreeMap<String, BTreeSet<String>>,
}

impl ReservedHosts {
    pub(crate) fn new(teams: &[Team]) -> Self {
        let mut reserved = Self::default();
        for team in teams {
            reserved.by_team.insert(team.name.to_string(), team.hosts.clone());
            for host in &team.hosts {
                reserved.owners.entry(host.clone()).or_default().insert(team.name.to_string());
                for pattern in enclosing(host).skip(1) {
                    reserved.by_wider_pattern.entry(pattern).or_default().insert(host.clone());
                }
            }
        }
        reserved
    }

    pub(crate) fn allows(&self, namespace: &str, host: &str) -> bool {
        enclosing(host)
            .find_map(|pattern| self.owners.get(&pattern))
            .is_none_or(|owners| owners.contains(namespace))
    }

    pub(crate) fn contains(&self, host: &str) -> bool {
        enclosing(host).any(|pattern| self.owners.contains_key(&pattern))
    }

    pub(crate) fn of(&self, namespace: &str) -> &[String] {
        self.by_team.get(namespace).map_or(&[], Vec::as_slice)
    }

    /// The reserved hosts that `pattern` covers, apart from itself.
    pub(crate) fn below(&self, pattern: &str) -> impl Iterator<Item = &String> {
        self.by_wider_pattern.get(pattern).into_iter().flatten()
    }
}
