//! Which namespace owns each host of the Ingresses, and what the Ingresses of a host have in common.
//!
//! Each host is a virtual host of both listeners, so a wildcard or a default backend never gets its requests.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use config::ids::ListenerName;

use super::Ingress;
use super::regex_path::literal_prefix;
use super::spec::{IngressPath, IngressSpec, IngressTls};
use crate::budget::LimitExceeded;
use crate::builder::Builder;
use crate::hosts::ANY;
use crate::object::{Object, ObjectKey};

/// The paths that one Ingress has on one host. There are none if it only has a default backend there.
pub(super) struct HostRules {
    pub host: String,
    pub paths: Arc<Vec<IngressPath>>,
}

pub(super) struct IngressHost {
    /// The oldest Ingress of the namespace that owns the host.
    owner: Arc<Object>,
    certificate: Option<String>,
    /// True even while the Secret is missing, so that the host never falls back to plain HTTP.
    pub has_tls: bool,
    pub has_regex: bool,
    /// An Ingress with an unsupported annotation that protects the whole host.
    pub closed_by: Option<ObjectKey>,
    /// The literal prefixes of the paths with access restrictions, in lower case.
    restricted: BTreeSet<String>,
}

pub(super) struct IngressHosts {
    pub http: ListenerName,
    pub https: ListenerName,
    hosts: BTreeMap<String, IngressHost>,
}

impl IngressHosts {
    pub fn open(builder: &mut Builder<'_>) -> Result<Self, LimitExceeded> {
        let http = builder.open_listener(None, 80, false)?;
        let https = builder.open_listener(None, 443, true)?;
        Ok(Self { http, https, hosts: BTreeMap::new() })
    }

    pub fn get(&self, host: &str) -> Option<&IngressHost> {
        self.hosts.get(host)
    }

    /// A namespace keeps the hosts that it already serves. Call it for all Ingresses before any claim.
    pub fn keep_active(&mut self, ingress: &Ingress, builder: &Builder<'_>) {
        let namespace = &ingress.object.key.namespace;
        for host in paths_by_host(&ingress.spec).into_keys() {
            if builder.observed.ingress_hosts.serves(namespace, &host)
                && builder.may_use_host(namespace, &host)
            {
                self.hosts.entry(host).or_insert_with(|| IngressHost::new(&ingress.object));
            }
        }
    }

    /// Returns the hosts that the Ingress may use. Call it for the oldest Ingress first.
    pub fn claim(&mut self, ingress: &Ingress, builder: &mut Builder<'_>) -> Vec<HostRules> {
        let object = &ingress.object;
        let mut claimed = Vec::new();
        let hosts = paths_by_host(&ingress.spec);
        warn_of_unused_tls(ingress, &hosts.keys().collect::<Vec<_>>(), builder);
        for (host, paths) in hosts {
            if self.is_available(&host, &object.key.namespace, builder) {
                let shared = self.hosts.entry(host.clone()).or_insert_with(|| IngressHost::new(object));
                shared.add_paths(ingress, &paths);
                if let Some(tls) = tls_entry(&ingress.spec, &host) {
                    shared.add_tls(object, &host, tls, builder);
                }
                claimed.push(HostRules { host, paths });
            } else if host == ANY {
                builder.error(
                    object,
                    "HostConflict",
                    "Rules without a host belong to another namespace. Name a host.",
                );
            } else {
                let namespace = &object.key.namespace;
                let message = format!(
                    "The host {host} belongs to another namespace. The platform team can list it in \
                     `teams.{namespace}.hosts`."
                );
                builder.error(object, "HostConflict", message);
            }
        }
        claimed
    }

    /// Namespaces share a host only if `teams` lists that very host for each of them.
    fn is_available(&self, host: &str, namespace: &str, builder: &Builder<'_>) -> bool {
        let team = builder.base.teams.iter().find(|team| team.name.as_str() == namespace);
        let is_listed = team.is_some_and(|team| team.hosts.iter().any(|listed| listed == host));
        let older = self.hosts.get(host).or_else(|| self.hosts.get(&wildcard_of(host)?));
        builder.may_use_host(namespace, host)
            && (is_listed || older.is_none_or(|it| it.owner.key.namespace == namespace))
    }

    /// Drops the hosts that exceed their namespace's share.
    pub fn add_to_listeners(&mut self, builder: &mut Builder<'_>) {
        let add = |builder: &mut Builder<'_>, namespace: &str, host: &str, certificates: Vec<String>| {
            builder.add_virtual_host(&self.http, namespace, host, Vec::new())?;
            builder.add_virtual_host(&self.https, namespace, host, certificates)
        };
        let mut oldest_first: Vec<(String, IngressHost)> =
            std::mem::take(&mut self.hosts).into_iter().collect();
        oldest_first.sort_by(|(_, a), (_, b)| {
            a.owner.metadata.creation_timestamp.cmp(&b.owner.metadata.creation_timestamp)
        });
        for (name, host) in oldest_first {
            match add(builder, &host.owner.key.namespace, &name, host.certificate.iter().cloned().collect()) {
                Ok(()) => {
                    self.hosts.insert(name, host);
                }
                Err(error) => builder.error(&host.owner, "LimitExceeded", error),
            }
        }
    }
}

impl IngressHost {
    fn new(owner: &Arc<Object>) -> Self {
        Self {
            owner: Arc::clone(owner),
            certificate: None,
            has_tls: false,
            has_regex: false,
            closed_by: None,
            restricted: BTreeSet::new(),
        }
    }

    fn add_paths(&mut self, ingress: &Ingress, paths: &[IngressPath]) {
        let annotations = &ingress.annotations;
        self.has_regex |= paths.iter().any(|path| annotations.makes_regex(path.text()));
        if annotations.is_restricted() {
            self.restricted.extend(paths.iter().map(|path| literal_prefix(path.text()).to_ascii_lowercase()));
        }
        if annotations.closes_hosts() {
            self.closed_by.get_or_insert_with(|| ingress.object.key.clone());
        }
    }

    /// The oldest Ingress with a valid Secret provides the certificate.
    fn add_tls(&mut self, object: &Object, host: &str, tls: &IngressTls, builder: &mut Builder<'_>) {
        self.has_tls = true;
        let Some(secret) = tls.secret_name.as_deref().filter(|name| !name.is_empty()) else {
            if self.certificate.is_none() {
                let message =
                    format!("{host} has no `secretName`, so HTTPS needs the certificate of another Ingress.");
                builder.warn(object, "InvalidCertificateRef", message);
            }
            return;
        };
        match builder.certificate(object, &object.key.namespace, secret) {
            Ok(name) if self.certificate.as_ref().is_some_and(|older| *older != name) => {
                let message = format!(
                    "{host} has the certificate of an older Ingress, so the Secret {secret} is unused."
                );
                builder.warn(object, "CertificateConflict", message);
            }
            Ok(name) => {
                self.certificate = Some(name);
                builder.check_certificate_hosts(object, host, self.certificate.as_slice());
            }
            Err(error) => builder.error(object, "InvalidCertificateRef", error),
        }
    }

    /// The length of the shortest restricted path that extends the literal prefix of `regex`.
    pub fn shortest_restricted_below(&self, regex: &str) -> Option<usize> {
        let prefix = literal_prefix(regex).to_ascii_lowercase();
        let after = self.restricted.range::<str, _>((Bound::Excluded(prefix.as_str()), Bound::Unbounded));
        after.take_while(|path| path.starts_with(&prefix)).map(String::len).min()
    }
}

/// A misspelled name in `tls` leaves the intended host on plain HTTP.
fn warn_of_unused_tls(ingress: &Ingress, hosts: &[&String], builder: &mut Builder<'_>) {
    let Some(plain) = hosts.iter().find(|host| tls_entry(&ingress.spec, host).is_none()) else { return };
    let used: BTreeSet<String> =
        hosts.iter().flat_map(|&host| wildcard_of(host).into_iter().chain([host.clone()])).collect();
    let mut listed = ingress.spec.tls.iter().flatten().flat_map(|tls| tls.hosts.iter().flatten());
    if let Some(unused) = listed.find(|host| !used.contains(*host)) {
        let message = format!(
            "`tls` lists {unused}, which matches no rule, and does not list {plain}. Check the spelling."
        );
        builder.warn(&ingress.object, "UnusedTlsHost", message);
    }
}

/// The wildcard that matches `host`. In an Ingress, it stands for exactly one label.
fn wildcard_of(host: &str) -> Option<String> {
    host.split_once('.').map(|(_, parent)| format!("*.{parent}"))
}

/// Bounds the work for one Ingress, which grows with the product of its TLS hosts and its paths.
pub(super) fn is_too_large(spec: &IngressSpec) -> bool {
    let tls_hosts: usize =
        spec.tls.iter().flatten().map(|tls| tls.hosts.as_ref().map_or(0, Vec::len).max(1)).sum();
    let paths: usize = paths_by_host(spec).values().map(|paths| paths.len().max(1)).sum();
    tls_hosts.max(paths) > 1000
}

fn paths_by_host(spec: &IngressSpec) -> BTreeMap<String, Arc<Vec<IngressPath>>> {
    let mut hosts: BTreeMap<String, Arc<Vec<IngressPath>>> = BTreeMap::new();
    for rule in spec.rules.iter().flatten() {
        let host = rule.host.as_deref().filter(|host| !host.is_empty()).unwrap_or(ANY);
        let paths = rule.http.iter().flat_map(|http| http.paths.iter().cloned());
        Arc::make_mut(hosts.entry(host.to_owned()).or_default()).extend(paths);
    }
    if hosts.is_empty() {
        hosts.insert(ANY.to_owned(), Arc::default());
    }
    // A certificate needs a virtual host, which then needs the paths of the wider rule.
    for host in spec.tls.iter().flatten().flat_map(|tls| tls.hosts.iter().flatten()) {
        if let Some(paths) =
            wildcard_of(host).and_then(|it| hosts.get(&it)).or_else(|| hosts.get(ANY)).cloned()
        {
            hosts.entry(host.clone()).or_insert(paths);
        }
    }
    hosts
}

/// The entry that lists the host, or else its wildcard, or else no hosts.
fn tls_entry<'a>(spec: &'a IngressSpec, host: &str) -> Option<&'a IngressTls> {
    let entries = spec.tls.as_deref()?;
    let listing = |host: &str| entries.iter().find(|tls| tls.hosts.iter().flatten().any(|it| it == host));
    listing(host)
        .or_else(|| listing(&wildcard_of(host)?))
        .or_else(|| entries.iter().find(|tls| tls.hosts.as_ref().is_none_or(Vec::is_empty)))
}
