//! Finds the hosts of routes that would have no certificate once a stored one is replaced. Pure.

use std::collections::BTreeSet;

use auth::tls::selection::Selection;
use auth::tls::stored::valid_hosts;
use config::gateway::GatewayConfiguration;
use config::listener::Listener;
use config::route::Route;
use state::certificates::{StoredCertificate, StoredCertificates};

use super::some_of;

#[derive(Debug, thiserror::Error)]
#[error(
    "The new certificate would not be served for {hosts}, which routes name, and no other certificate would. \
     Certificate {name} is still served. Add one for those hosts first, or remove them from the routes. To \
     replace it anyway, use `certificate add --force`."
)]
pub(super) struct UncoveredHosts {
    hosts: String,
    name: String,
}

/// # Errors
/// If `new` replaces the only valid certificate of a host that a route names, and lacks that host.
pub(super) fn check(
    configuration: &GatewayConfiguration,
    stored: &StoredCertificates,
    selection: &Selection<'_>,
    new: &StoredCertificate,
) -> Result<(), UncoveredHosts> {
    // The Kubernetes controller copies a Secret as it is, and has no operator who could force that.
    if new.hosts.is_empty() && new.name.starts_with(StoredCertificate::CONTROLLER_PREFIX) {
        return Ok(());
    }
    let Some(old) = stored.get(&new.name).filter(|old| old.is_valid_at(selection.now)) else { return Ok(()) };
    let replacement =
        Replacement { stored, selection, old, new, old_names: valid_hosts(old), new_names: valid_hosts(new) };
    if old.hosts == new.hosts && replacement.old_names == replacement.new_names {
        return Ok(());
    }

    let mut uncovered = BTreeSet::new();
    for route in &configuration.routes {
        let hosts = route.matches.hosts.iter().flat_map(|host| replacement.server_names(host));
        uncovered.extend(hosts.filter(|host| replacement.uncovers(configuration, route, host)));
    }
    match some_of(uncovered.into_iter()) {
        Some(hosts) => Err(UncoveredHosts { hosts, name: new.name.clone() }),
        None => Ok(()),
    }
}

struct Replacement<'a> {
    stored: &'a StoredCertificates,
    selection: &'a Selection<'a>,
    old: &'a StoredCertificate,
    new: &'a StoredCertificate,
    /// The names in each certificate, by which a listener of the configuration selects it.
    old_names: Vec<String>,
    new_names: Vec<String>,
}

impl Replacement<'_> {
    /// A host of a route, and for a wildcard also the names below it that the old certificate has.
    fn server_names<'s>(&'s self, host: &'s String) -> impl Iterator<Item = &'s String> {
        let suffix = host.strip_prefix('*');
        let below = self.old_names.iter().filter(move |name| suffix.is_some_and(|it| name.ends_with(it)));
        below.chain([host])
    }

    /// Whether the clients of `host` lose their certificate on one of the route's listeners.
    fn uncovers(&self, configuration: &GatewayConfiguration, route: &Route, host: &str) -> bool {
        if route.matches.listeners.is_empty() {
            return self.uncovers_on_node(host);
        }
        route.matches.listeners.iter().any(|name| match configuration.listener(name.as_str()) {
            Some(listener) => self.uncovers_on(listener, host),
            None => self.uncovers_on_node(host),
        })
    }

    fn uncovers_on_node(&self, host: &str) -> bool {
        covers(&self.old.hosts, host)
            && !covers(&self.new.hosts, host)
            && !self.selection.has_other_than(&self.new.name, host)
    }

    fn uncovers_on(&self, listener: &Listener, host: &str) -> bool {
        let named = listener.certificates(host);
        let others = named.iter().filter(|name| **name != self.new.name);
        let mut others = others.filter_map(|name| self.stored.get(name));
        named.contains(&self.new.name)
            && covers(&self.old_names, host)
            && !covers(&self.new_names, host)
            && !others.any(|other| other.is_valid_at(self.selection.now) && covers(&valid_hosts(other), host))
    }
}

/// A wildcard stands for one label.
pub(super) fn covers(names: &[String], host: &str) -> bool {
    let parent = host.split_once('.').map(|(_, parent)| parent);
    names.iter().any(|name| name == host || (parent.is_some() && name.strip_prefix("*.") == parent))
}
