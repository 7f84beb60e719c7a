//! `server-alias`: further names for the first host of an Ingress.
//!
//! An alias gets that host's paths from all Ingresses of the namespace, including the protected ones, and its
//! certificate. The alias is then claimed like any other host, so it cannot take a host from another
//! namespace.

use std::collections::{BTreeMap, BTreeSet};

use super::Ingress;
use super::annotations::AnnotationParser;
use super::catalog::Handling;
use super::host_paths::is_solver;
use super::spec::IngressTls;
use crate::builder::Builder;
use crate::hosts::{self, ANY, wildcard_of};
use crate::input::HostSharing;

/// Per host. Each alias repeats the routes of its host.
const ALIASES_MAX: usize = 100;

pub(super) fn parse(parser: &mut AnnotationParser<'_>) -> Vec<String> {
    let names = parser.list("server-alias", "").into_iter().flat_map(str::split_whitespace);
    let (valid, invalid): (Vec<_>, Vec<_>) =
        names.map(str::to_ascii_lowercase).partition(|name| name != ANY && hosts::is_valid(name));
    if !invalid.is_empty() {
        parser.report("server-alias", Handling::Ignore("Only its host names and `*.` wildcards are served."));
    }
    valid
}

pub(super) fn add_hosts(oldest_first: &mut [Ingress], builder: &mut Builder<'_>) {
    if oldest_first.iter().all(|ingress| ingress.annotations.aliases.is_empty()) {
        return;
    }

    let aliases = by_host(oldest_first, builder);
    if builder.settings.host_sharing == HostSharing::Merge {
        warn_other_namespaces(oldest_first, &aliases, builder);
    }

    for ingress in oldest_first {
        for (host, paths) in ingress.paths.clone() {
            for alias in
                aliases.get(&(ingress.object.key.namespace.clone(), host.clone())).into_iter().flatten()
            {
                ingress.paths.entry(alias.clone()).or_default().extend(paths.iter().cloned());
                share_certificate(ingress.spec.tls.as_deref_mut().unwrap_or_default(), &host, alias);
            }
        }
    }
}

/// In ingress-nginx, an alias also has the paths of other namespaces. Here, no namespace can publish those
/// under a name of its own.
fn warn_other_namespaces(
    ingresses: &[Ingress],
    aliases: &BTreeMap<(String, String), Vec<String>>,
    builder: &mut Builder<'_>,
) {
    let mut first_aliases: BTreeMap<&str, Vec<(&str, &str)>> = BTreeMap::new();
    for ((namespace, host), names) in aliases {
        if let Some(alias) = names.first() {
            first_aliases.entry(host.as_str()).or_default().push((namespace.as_str(), alias.as_str()));
        }
    }

    for ingress in ingresses {
        let own = ingress.object.key.namespace.as_str();
        for host in ingress.paths.keys() {
            let Some(of_host) = first_aliases.get(host.as_str()) else { continue };
            if let Some((namespace, alias)) = of_host.iter().find(|it| it.0 != own) {
                let message = format!(
                    "The namespace {namespace} gives {host} the `server-alias` {alias}, and gets all \
                     requests for that name, even for the paths of this Ingress. To serve them, replace the \
                     alias with a rule in each Ingress of the host."
                );
                builder.warn(&ingress.object, "AliasNotShared", message);
            }
        }
    }
}

/// The aliases for each namespace and host. As in ingress-nginx, a name with a rule of its own is no alias.
fn by_host(oldest_first: &mut [Ingress], builder: &Builder<'_>) -> BTreeMap<(String, String), Vec<String>> {
    // Unless hosts are merged, the claim decides between namespaces.
    let is_merged = builder.settings.host_sharing == HostSharing::Merge;
    let key = |namespace: &str, host: &str| ((!is_merged).then(|| namespace.to_owned()), host.to_owned());
    let mut taken = BTreeSet::new();
    for ingress in &*oldest_first {
        let namespace = &ingress.object.key.namespace;
        for (host, paths) in &ingress.paths {
            if !is_solver(paths) && builder.may_use_host(namespace, host) {
                taken.insert(key(namespace, host));
            }
        }
    }

    let mut aliases: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for ingress in oldest_first {
        let namespace = &ingress.object.key.namespace;
        let Some(host) = ingress.spec.rules.iter().flatten().find_map(|rule| rule.host.clone()) else {
            continue;
        };
        let of_host = aliases.entry((namespace.clone(), host)).or_default();
        for alias in &ingress.annotations.aliases {
            // The claim reports an alias that another team has reserved.
            if !builder.may_use_host(namespace, alias) || taken.insert(key(namespace, alias)) {
                of_host.push(alias.clone());
            }
        }
        if of_host.len() > ALIASES_MAX {
            of_host.truncate(ALIASES_MAX);
            let handling = Handling::Ignore("A host has at most 100 aliases.");
            ingress.annotations.untranslated.insert("a part of its `server-alias`".to_owned(), handling);
        }
    }
    aliases
}

fn share_certificate(entries: &mut [IngressTls], host: &str, alias: &str) {
    let entry_of = |name: &str| {
        let wildcard = wildcard_of(name);
        entries
            .iter()
            .position(|tls| tls.hosts.iter().flatten().any(|it| it == name || Some(it) == wildcard.as_ref()))
    };
    if let (Some(index), None) = (entry_of(host), entry_of(alias)) {
        entries[index].hosts.get_or_insert_default().push(alias.to_owned());
    }
}
