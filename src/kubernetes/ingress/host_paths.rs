//! The paths that each Ingress has on each host.
//!
//! Say that an Ingress has a rule for `*.example.com`, and lists `shop.example.com` in `tls`. Its certificate
//! needs a virtual host, which the routes for the wildcard cannot reach. So that host becomes an *alias*: it
//! gets the wildcard's paths from all Ingresses of the namespace, including the protected ones. A host with a
//! rule of its own gets only the certificate.

use std::collections::{BTreeMap, BTreeSet};

use super::Ingress;
use super::annotations::Annotations;
use super::catalog::Handling;
use super::spec::{IngressPath, IngressSpec};
use crate::hosts::{ANY, wildcard_of};

/// Bounds the paths of an Ingress, its TLS hosts, and the paths that the aliases of a namespace repeat.
const SIZE_MAX: usize = 1_000;
const TOO_LARGE: &str =
    "Split it into Ingresses with at most 1,000 paths and TLS hosts, and give each TLS host its own rule.";

/// A host has no paths if the Ingress has only a default backend or a certificate for it.
pub(super) type HostPaths = BTreeMap<String, Vec<IngressPath>>;

pub(super) fn of_rules(spec: &IngressSpec, annotations: &Annotations) -> HostPaths {
    let mut hosts = HostPaths::new();
    for rule in spec.rules.iter().flatten() {
        let host = rule.host.as_deref().filter(|host| !host.is_empty()).unwrap_or(ANY);
        let paths = rule.http.iter().flat_map(|http| http.paths.iter().cloned());
        hosts.entry(host.to_owned()).or_default().extend(paths);
    }

    // The redirect of an old domain needs no paths.
    let responds_for_hosts = annotations.server_snippet.as_ref().is_some_and(|it| it.response.is_some());
    for (host, paths) in &mut hosts {
        let has_only_host = host != ANY && paths.iter().all(IngressPath::is_acme_solver);
        if responds_for_hosts || (has_only_host && annotations.responds_itself()) {
            paths.push(IngressPath::implicit());
        }
    }

    if hosts.is_empty() {
        hosts.insert(ANY.to_owned(), Vec::new());
    }
    hosts
}

/// Also closes the Ingresses that are too large.
pub(super) fn add_aliases(oldest_first: &mut [Ingress]) {
    let mut by_namespace: BTreeMap<String, Vec<&mut Ingress>> = BTreeMap::new();
    for ingress in oldest_first {
        by_namespace.entry(ingress.object.key.namespace.clone()).or_default().push(ingress);
    }
    for mut ingresses in by_namespace.into_values() {
        let mut aliases = Aliases::default();
        let rules = ingresses.iter().flat_map(|ingress| &ingress.paths);
        for (host, paths) in rules.filter(|(_, paths)| !is_solver(paths)) {
            *aliases.path_counts.entry(host.clone()).or_default() += paths.len().max(1);
        }
        for ingress in &mut ingresses {
            aliases.admit(ingress);
        }
        for ingress in ingresses {
            aliases.repeat_paths(&mut ingress.paths);
        }
    }
}

/// The aliases of one namespace.
#[derive(Default)]
struct Aliases {
    /// For each host that has a rule.
    path_counts: BTreeMap<String, usize>,
    by_pattern: BTreeMap<String, BTreeSet<String>>,
    repeated_paths: usize,
}

impl Aliases {
    /// Records the aliases among the TLS hosts of an Ingress, or closes the Ingress if it would be too large.
    fn admit(&mut self, ingress: &mut Ingress) {
        let covered = ingress.spec.tls_hosts().filter(|host| closest_pattern(host, &ingress.paths).is_some());
        let covered: Vec<String> = covered.cloned().collect();

        // A TLS host without a rule of its own is an alias of the closest pattern that has a rule.
        let pattern_by_alias: BTreeMap<String, String> = covered
            .iter()
            .filter(|host| !self.path_counts.contains_key(*host))
            .filter_map(|host| Some((host.clone(), closest_pattern(host, &self.path_counts)?)))
            .collect();

        // Each new alias repeats all paths of its pattern.
        let repeated: usize = pattern_by_alias
            .iter()
            .filter(|(host, pattern)| {
                !self.by_pattern.get(*pattern).is_some_and(|known| known.contains(*host))
            })
            .map(|(_, pattern)| self.path_counts[pattern])
            .sum();
        if size(ingress).max(self.repeated_paths + repeated) > SIZE_MAX {
            ingress.spec.tls = None;
            ingress.annotations.untranslated.insert("its size".to_owned(), Handling::ClosePaths(TOO_LARGE));
            return;
        }

        self.repeated_paths += repeated;
        for host in covered {
            ingress.paths.entry(host).or_default();
        }
        for (host, pattern) in pattern_by_alias {
            self.by_pattern.entry(pattern).or_default().insert(host);
        }
    }

    fn repeat_paths(&self, hosts: &mut HostPaths) {
        let with_aliases: Vec<_> = hosts
            .iter()
            .filter_map(|(host, paths)| Some((self.by_pattern.get(host)?, paths.clone())))
            .collect();
        for (aliases, paths) in with_aliases {
            for alias in aliases {
                hosts.entry(alias.clone()).or_default().extend(paths.iter().cloned());
            }
        }
    }
}

/// cert-manager adds such a rule during each renewal, and its host must stay an alias.
pub(super) fn is_solver(paths: &[IngressPath]) -> bool {
    !paths.is_empty() && paths.iter().all(IngressPath::is_acme_solver)
}

fn closest_pattern<T>(host: &str, patterns: &BTreeMap<String, T>) -> Option<String> {
    wildcard_of(host).into_iter().chain([ANY.to_owned()]).find(|pattern| patterns.contains_key(pattern))
}

fn size(ingress: &Ingress) -> usize {
    let paths: usize = ingress.paths.values().map(|paths| paths.len().max(1)).sum();
    paths.max(ingress.spec.tls_hosts().count()).max(ingress.spec.tls.as_ref().map_or(0, Vec::len))
}
