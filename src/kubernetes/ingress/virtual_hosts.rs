//! Which namespace owns each host of the Ingresses, and what the Ingresses of a host have in common.
//!
//! Each host is a virtual host of both listeners, so a wildcard or a default backend never gets its requests.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use config::ids::ListenerName;

use super::client_certificates::ClientAuth;
use super::direct_response::DirectResponse;
use super::passthrough::{self, PassthroughError};
use super::regex_path::literal_prefix;
use super::snippet::Snippet;
use super::spec::{IngressPath, IngressTls, PathType};
use super::tls::tls_entries;
use super::{Ingress, nested_locations};
use crate::budget::LimitExceeded;
use crate::builder::{Builder, ListenerMode};
use crate::hosts::{ANY, enclosing, wildcard_of};
use crate::input::HostSharing;
use crate::object::{Object, ObjectKey};

pub(super) struct IngressHost {
    /// The oldest Ingress of the namespace that owns the host.
    pub owner: Arc<Object>,
    pub client_auth: Option<ClientAuth>,
    /// `server-snippet`.
    pub snippet: Option<Arc<Snippet>>,
    /// The Ingress that has that snippet.
    pub snippet_source: Option<ObjectKey>,
    certificate: Option<String>,
    /// An Ingress that relies on the certificate of another.
    without_secret: Option<Arc<Object>>,
    /// True even while the Secret is missing, so that the host never falls back to plain HTTP.
    pub has_tls: bool,
    pub has_regex: bool,
    /// An Ingress with an unsupported annotation that protects the whole host.
    pub closed_by: Option<ObjectKey>,
    /// The Ingress whose Service gets its TLS connections, if any has `ssl-passthrough`.
    pub passthrough: Option<Result<ObjectKey, PassthroughError>>,
    /// The literal prefixes of the paths with access restrictions, in lower case.
    restricted: BTreeSet<String>,
    /// The paths that are not exact.
    prefixes: BTreeSet<String>,
    /// Those without access restrictions and without their trailing slash, each with its Service.
    open_prefixes: BTreeSet<(String, ObjectKey)>,
}

pub(super) struct IngressHosts {
    pub http: ListenerName,
    pub https: ListenerName,
    hosts: BTreeMap<String, IngressHost>,
    /// Each Ingress that did not get a host, with that host.
    conflicts: Vec<(Arc<Object>, String)>,
}

impl IngressHosts {
    pub fn open(builder: &mut Builder<'_>) -> Result<Self, LimitExceeded> {
        let http = builder.open_listener(None, 80, ListenerMode::Http)?;
        let https = builder.open_listener(None, 443, ListenerMode::Https)?;
        Ok(Self { http, https, hosts: BTreeMap::new(), conflicts: Vec::new() })
    }

    pub fn get(&self, host: &str) -> Option<&IngressHost> {
        self.hosts.get(host)
    }

    /// A namespace keeps the hosts that it already serves. Call it for all Ingresses before any claim.
    pub fn keep_active(&mut self, ingress: &Ingress, builder: &Builder<'_>) {
        let namespace = &ingress.object.key.namespace;
        for host in ingress.paths.keys() {
            if builder.observed.ingress_hosts.serves(namespace, host) && builder.may_use_host(namespace, host)
            {
                self.hosts.entry(host.clone()).or_insert_with(|| IngressHost::new(&ingress.object));
            }
        }
    }

    /// Removes the hosts that the Ingress may not use from it. Call it for the oldest Ingress first.
    pub fn claim(&mut self, ingress: &mut Ingress, builder: &mut Builder<'_>) {
        let object = &ingress.object;
        let entries = tls_entries(ingress, builder);
        let mut claimed = BTreeSet::new();
        for (host, paths) in &ingress.paths {
            if self.is_available(host, &object.key.namespace, builder) {
                let shared = self.hosts.entry(host.clone()).or_insert_with(|| IngressHost::new(object));
                shared.add_paths(ingress, paths);
                shared.add_snippet(ingress, paths, builder);
                if let Some(tls) = entries.get(host) {
                    shared.add_tls(object, host, tls, builder);
                }
                claimed.insert(host.clone());
            } else {
                self.conflicts.push((Arc::clone(object), host.clone()));
            }
        }
        ingress.paths.retain(|host, _| claimed.contains(host));
    }

    /// Call it after all claims.
    pub fn choose_passthroughs(&mut self, oldest_first: &[Ingress], builder: &mut Builder<'_>) {
        let mut users: BTreeMap<&String, Vec<&Ingress>> = BTreeMap::new();
        for ingress in oldest_first {
            for host in ingress.paths.keys() {
                users.entry(host).or_default().push(ingress);
            }
        }

        for (name, host) in &mut self.hosts {
            host.passthrough = users.get(name).and_then(|users| passthrough::choose(name, users));
            if host.passed_to().is_some() {
                host.without_secret = None;
                builder.pass_through(&self.https, name);
            }
        }
    }

    /// Says where the requests go instead. Call it after all claims.
    pub fn report_conflicts(&self, builder: &mut Builder<'_>) {
        for (object, host) in &self.conflicts {
            let namespace = &object.key.namespace;
            let problem = if host == ANY {
                "Rules without a host belong to another namespace".to_owned()
            } else {
                format!("The host {host} belongs to another namespace")
            };

            let destination = match self.closest(host) {
                Some(IngressHost { owner, .. }) => format!(
                    "go to {} or another Ingress of that namespace, with their cookies, if a path there \
                     matches",
                    owner.key
                ),
                None => "get 404".to_owned(),
            };

            let advice = if !builder.may_use_host(namespace, host) {
                format!("The platform team can list the host in `teams.{namespace}.hosts`.")
            } else if host == ANY {
                "Name a host, or let the platform team set `controller.hostSharing: merge`.".to_owned()
            } else {
                "To serve both, the platform team can set `controller.hostSharing: merge`, or list the host \
                 in `teams.NAMESPACE.hosts` for each namespace."
                    .to_owned()
            };
            builder.error(
                object,
                "HostConflict",
                format!("{problem}, so the requests for this Ingress {destination}. {advice}"),
            );
        }
    }

    fn closest(&self, host: &str) -> Option<&IngressHost> {
        self.hosts.get(host).or_else(|| self.hosts.get(&wildcard_of(host)?))
    }

    /// Unless hosts are merged, namespaces share a host only if `teams` lists that very host for each of
    /// them.
    fn is_available(&self, host: &str, namespace: &str, builder: &Builder<'_>) -> bool {
        if builder.settings.host_sharing == HostSharing::Merge {
            return builder.may_use_host(namespace, host);
        }

        let team = builder.base.teams.iter().find(|team| team.name.as_str() == namespace);
        let is_listed = team.is_some_and(|team| team.hosts.iter().any(|listed| listed == host));
        let older = self.closest(host);
        builder.may_use_host(namespace, host)
            && (is_listed || older.is_none_or(|it| it.owner.key.namespace == namespace))
    }

    /// A host without a Secret uses the certificate of a wider host. Call it after all claims.
    pub fn report_missing_certificates(&self, builder: &mut Builder<'_>) {
        let has_certificate = |name: String| self.get(&name).is_some_and(|host| host.certificate.is_some());
        for (name, host) in &self.hosts {
            if let Some(object) = &host.without_secret
                && !enclosing(name).any(has_certificate)
            {
                let message = format!(
                    "HTTPS fails for {name}, because no Ingress has a certificate for it. Add a `secretName`."
                );
                builder.error(object, "InvalidCertificateRef", message);
            }
        }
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
            let certificates = host.certificate.iter().cloned().collect();
            if let Err(error) = add(builder, &host.owner.key.namespace, &name, certificates) {
                builder.error(&host.owner, "LimitExceeded", error);
                continue;
            }

            // Only a Secret that is assumed to exist leaves `ca` empty.
            if let Some(client_auth) = &host.client_auth
                && !client_auth.settings.ca.is_empty()
            {
                builder.request_client_certificates(&self.https, &name, client_auth.settings.clone());
            }
            self.hosts.insert(name, host);
        }
    }
}

impl IngressHost {
    fn new(owner: &Arc<Object>) -> Self {
        Self {
            owner: Arc::clone(owner),
            client_auth: None,
            snippet: None,
            snippet_source: None,
            certificate: None,
            without_secret: None,
            has_tls: false,
            has_regex: false,
            closed_by: None,
            passthrough: None,
            restricted: BTreeSet::new(),
            prefixes: BTreeSet::new(),
            open_prefixes: BTreeSet::new(),
        }
    }

    fn add_paths(&mut self, ingress: &Ingress, paths: &[IngressPath]) {
        let annotations = &ingress.annotations;
        self.has_regex |= paths.iter().any(|path| annotations.makes_regex(path.text()));
        let prefixes = paths.iter().filter(|path| path.path_type != PathType::Exact);
        self.prefixes.extend(prefixes.clone().map(|path| path.text().to_owned()));
        if annotations.is_restricted() {
            self.restricted.extend(paths.iter().map(|path| literal_prefix(path.text()).to_ascii_lowercase()));
        } else {
            self.open_prefixes.extend(prefixes.filter_map(|path| {
                let service = path.backend.service_key(&ingress.object.key.namespace)?;
                Some((path.text().trim_end_matches('/').to_owned(), service))
            }));
        }
        // The oldest settings apply. Only the namespace that owns the host decides who may connect.
        if self.client_auth.is_none() && ingress.object.key.namespace == self.owner.key.namespace {
            self.client_auth.clone_from(&annotations.client_auth);
        }
        if annotations.closes_hosts() {
            self.closed_by.get_or_insert_with(|| ingress.object.key.clone());
        }
    }

    /// The oldest `server-snippet` applies, as in ingress-nginx. Only the namespace that owns the host may
    /// redirect all of its paths, or set their headers. The locations of any other snippet apply to the paths
    /// of its own Ingress.
    fn add_snippet(&mut self, ingress: &Ingress, paths: &[IngressPath], builder: &mut Builder<'_>) {
        let Some(snippet) = &ingress.annotations.server_snippet else { return };
        let object = &ingress.object;
        match &self.snippet {
            Some(older) if older == snippet => {}
            Some(_) if snippet.locations.is_empty() => {
                let message = "`server-snippet` is ignored on a host that has one from an older Ingress.";
                builder.warn(object, "IgnoredAnnotation", message);
            }
            Some(_) => {
                let message = "The host has a `server-snippet` from an older Ingress. Of this one, only the \
                               locations apply, and only to the paths of this Ingress.";
                builder.warn(object, "IgnoredAnnotation", message);
            }
            None if object.key.namespace == self.owner.key.namespace => {
                self.snippet = Some(snippet.clone());
                self.snippet_source = Some(object.key.clone());
            }
            None if snippet.has_only_locations()
                && nested_locations::check(&snippet.locations, ingress, paths).is_ok() =>
            {
                let message = "The host belongs to another namespace, so the locations of `server-snippet` \
                               apply only to the paths of this Ingress.";
                builder.warn(object, "IgnoredAnnotation", message);
            }
            None => {
                let message = format!(
                    "`server-snippet` would affect a host of another namespace. Write \
                     `configuration-snippet`, or move the annotation to {}.",
                    self.owner.key
                );
                builder.error(object, "UnsupportedAnnotation", message);
                self.closed_by.get_or_insert_with(|| object.key.clone());
            }
        }
    }

    /// The Ingress whose Service gets its TLS connections.
    pub fn passed_to(&self) -> Option<&ObjectKey> {
        match (&self.passthrough, &self.closed_by) {
            (Some(Ok(ingress)), None) => Some(ingress),
            _ => None,
        }
    }

    /// What its `server-snippet` returns for every path.
    pub fn direct_response(&self) -> Option<&DirectResponse> {
        self.snippet.as_ref()?.response.as_ref()
    }

    /// The oldest Ingress with a valid Secret provides the certificate.
    fn add_tls(&mut self, object: &Arc<Object>, host: &str, tls: &IngressTls, builder: &mut Builder<'_>) {
        self.has_tls = true;
        let Some(secret) = tls.secret_name.as_deref().filter(|name| !name.is_empty()) else {
            self.without_secret.get_or_insert_with(|| Arc::clone(object));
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

    /// Whether a path that is not exact extends `prefix`.
    pub fn has_path_below(&self, prefix: &str) -> bool {
        let mut after = self.prefixes.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        after.next().is_some_and(|path| path.starts_with(prefix))
    }

    /// Whether the longest plain prefix that matches `path` leads to `service` without access restrictions.
    pub fn serves_openly(&self, path: &str, service: ObjectKey) -> bool {
        let parents = path.rmatch_indices('/').map(|(index, _)| &path[..index]);
        let mut candidates = [path.trim_end_matches('/')].into_iter().chain(parents);
        let exists =
            |prefix: &&str| self.prefixes.contains(*prefix) || self.prefixes.contains(&format!("{prefix}/"));
        candidates
            .find(exists)
            .is_some_and(|prefix| self.open_prefixes.contains(&(prefix.to_owned(), service)))
    }

    /// The length of the longest expression whose literal prefix encloses `prefix`, or 0.
    pub fn longest_regex_above(&self, prefix: &str) -> usize {
        if !self.has_regex || prefix == "/" {
            return 0;
        }
        let prefix = prefix.to_ascii_lowercase();
        let encloses = |path: &&String| prefix.starts_with(&literal_prefix(path).to_ascii_lowercase());
        self.prefixes.iter().filter(encloses).map(String::len).max().unwrap_or(0)
    }

    /// The length of the shortest restricted path that extends the literal prefix of `regex`.
    pub fn shortest_restricted_below(&self, regex: &str) -> Option<usize> {
        let prefix = literal_prefix(regex).to_ascii_lowercase();
        let after = self.restricted.range::<str, _>((Bound::Excluded(prefix.as_str()), Bound::Unbounded));
        after.take_while(|path| path.starts_with(&prefix)).map(String::len).min()
    }
}
