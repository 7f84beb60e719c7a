//! Divides the listeners and hosts of a rule into routes, and keeps wildcards away from reserved hosts.
//!
//! A request that matches no route for `shop.example.com` falls back to the routes for `*.example.com`. If
//! `teams` reserves `shop.example.com`, a *guard* route responds with 404 before that happens. The owner's
//! own wildcard routes are repeated for the reserved host, ahead of the guard. So is any namespace's redirect
//! to HTTPS, which takes nothing from the owner.

use std::collections::{BTreeMap, BTreeSet};

use config::ids::ListenerName;

use super::Builder;
use crate::hosts::{self, ANY, InvalidHostname};
use crate::rule::{ListenerHosts, Rule, RuleError};

/// The most listeners, and the most hosts, of one route.
const LIST_MAX: usize = 64;

/// Why a route has its hosts. The greater value wins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HostSource {
    Guard,
    /// They are reserved for other namespaces, and the route redirects them to HTTPS.
    HttpsRedirect,
    /// They are reserved hosts below a wildcard of this length.
    Wildcard(usize),
    Listed,
}

/// The listeners and hosts of one route.
pub(super) struct Placement {
    pub source: HostSource,
    pub listeners: Vec<ListenerName>,
    /// Empty: any host.
    pub hosts: Vec<String>,
}

impl Placement {
    /// An upper bound of its size in JSON.
    pub(super) fn bytes(&self) -> usize {
        let names =
            self.listeners.iter().map(ListenerName::as_str).chain(self.hosts.iter().map(String::as_str));
        names.map(|name| name.len() + 3).sum()
    }

    pub(super) fn pairs(&self) -> impl Iterator<Item = (&ListenerName, &str)> {
        let hosts = self.hosts.iter().map(String::as_str).chain(self.hosts.is_empty().then_some(ANY));
        hosts.flat_map(|host| self.listeners.iter().map(move |listener| (listener, host)))
    }
}

impl Builder<'_> {
    /// Also returns an error if a host had to be left out.
    pub(super) fn place(&self, namespace: &str, rule: &Rule) -> (Vec<Placement>, Option<RuleError>) {
        let is_single_label =
            rule.matches.iter().any(|conditions| conditions.settings.contains_key("single_label_wildcards"));
        let mut error = None;
        let mut by_source: BTreeMap<HostSource, ListenerHosts> = BTreeMap::new();
        for (listener, patterns) in &rule.hosts {
            let mut add = |source, host: &String| {
                let by_listener = by_source.entry(source).or_default();
                by_listener.entry(listener.clone()).or_default().insert(host.clone());
            };

            for pattern in patterns {
                if !hosts::is_valid(pattern) {
                    error = Some(InvalidHostname(pattern.clone()).into());
                    continue;
                }
                if !self.may_use_host(namespace, pattern) {
                    error = Some(RuleError::ReservedHost(pattern.clone()));
                    continue;
                }

                add(HostSource::Listed, pattern);

                let is_reached =
                    |host: &&String| self.wildcard_reaches(listener, pattern, host, is_single_label);
                let own = self.reserved.of(namespace);
                for host in own.iter().filter(is_reached) {
                    add(HostSource::Wildcard(pattern.len()), host);
                }

                if rule.only_redirects_to_https()
                    && self.listeners.get(listener).is_some_and(|open| !open.tls)
                {
                    let foreign = self.reserved.below(pattern).filter(|host| !own.contains(host));
                    for host in foreign.filter(is_reached) {
                        add(HostSource::HttpsRedirect, host);
                    }
                }
            }
        }

        (by_source.into_iter().rev().flat_map(|(source, hosts)| group(source, hosts)).collect(), error)
    }

    /// Whether requests for the more specific `host` can fall back to a route for `pattern`.
    fn wildcard_reaches(
        &self,
        listener: &ListenerName,
        pattern: &str,
        host: &str,
        is_single_label: bool,
    ) -> bool {
        let is_too_deep =
            is_single_label && pattern != ANY && host.matches('.').count() > pattern.matches('.').count();
        host != pattern
            && hosts::covers(pattern, host)
            && !is_too_deep
            && self.virtual_host(listener, host) == self.virtual_host(listener, pattern)
    }

    /// The guards that a route for `pattern` needs.
    pub(super) fn guards(&self, listener: &ListenerName, pattern: &str) -> Vec<Placement> {
        // An HTTP route must not name a host that is passed through.
        let hosts = self.reserved.below(pattern).filter(|host| !self.is_passed_through(listener, host));
        group(HostSource::Guard, [(listener.clone(), hosts.cloned().collect())].into())
    }
}

/// Listeners with the same hosts share a route.
fn group(source: HostSource, hosts: ListenerHosts) -> Vec<Placement> {
    let mut by_hosts: BTreeMap<BTreeSet<String>, Vec<ListenerName>> = BTreeMap::new();
    for (listener, hosts) in hosts {
        by_hosts.entry(hosts).or_default().push(listener);
    }
    let mut placements = Vec::new();
    for (mut hosts, listeners) in by_hosts {
        let any = hosts.remove(ANY).then_some([].as_slice());
        let hosts = Vec::from_iter(hosts);
        for hosts in any.into_iter().chain(hosts.chunks(LIST_MAX)) {
            let chunks = listeners.chunks(LIST_MAX);
            placements.extend(chunks.map(|chunk| Placement {
                source,
                listeners: chunk.to_vec(),
                hosts: hosts.to_vec(),
            }));
        }
    }
    placements
}
