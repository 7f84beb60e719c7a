//! Chooses the `tls` entry for each host of an Ingress.

use std::collections::{BTreeMap, BTreeSet};

use super::Ingress;
use super::spec::IngressTls;
use crate::builder::Builder;
use crate::hosts::wildcard_of;

/// A host gets the first entry that lists it, or else the first whose certificate is valid for it, as in
/// ingress-nginx. An entry without hosts is for all others.
pub(super) fn tls_entries<'a>(
    ingress: &'a Ingress,
    builder: &mut Builder<'_>,
) -> BTreeMap<&'a String, &'a IngressTls> {
    let object = &ingress.object;
    let entries = ingress.spec.tls.as_deref().unwrap_or_default();

    // In reverse, so that an earlier entry overwrites a later one.
    let mut listed = BTreeMap::new();
    for tls in entries.iter().rev() {
        listed.extend(tls.hosts.iter().flatten().map(|host| (host.clone(), tls)));
    }

    let mut certified = BTreeMap::new();
    if ingress.paths.keys().any(|host| find(&listed, host).is_none()) {
        for tls in entries.iter().rev() {
            if let Some(secret) = &tls.secret_name
                && let Ok(name) = builder.certificate(object, &object.key.namespace, secret)
                && let Some(hosts) = builder.certificate_hosts(&name)
            {
                certified.extend(hosts.iter().map(|host| (host.clone(), tls)));
            }
        }
    }

    let default = entries.iter().find(|tls| tls.hosts.as_ref().is_none_or(Vec::is_empty));
    let entry = |host: &str| find(&listed, host).or_else(|| find(&certified, host)).or(default);
    if let Some(plain) = ingress.paths.keys().find(|host| entry(host).is_none()) {
        warn_of_unused_host(ingress, plain, builder);
    }
    ingress.paths.keys().filter_map(|host| Some((host, entry(host)?))).collect()
}

fn find<'a>(entries: &BTreeMap<String, &'a IngressTls>, host: &str) -> Option<&'a IngressTls> {
    entries.get(host).or_else(|| entries.get(&wildcard_of(host)?)).copied()
}

/// A misspelled name in `tls` leaves the intended host on plain HTTP.
fn warn_of_unused_host(ingress: &Ingress, plain: &str, builder: &mut Builder<'_>) {
    let used: BTreeSet<String> =
        ingress.paths.keys().flat_map(|host| wildcard_of(host).into_iter().chain([host.clone()])).collect();
    if let Some(unused) = ingress.spec.tls_hosts().find(|host| !used.contains(*host)) {
        let message = format!(
            "`tls` lists {unused}, which matches no rule, and does not list {plain}. Check the spelling."
        );
        builder.warn(&ingress.object, "UnusedTlsHost", message);
    }
}
