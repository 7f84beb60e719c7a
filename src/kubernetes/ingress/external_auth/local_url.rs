//! Finds the Ingresses that would answer an `auth-url` which leads back to this gateway.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use config::web_url::WebUrl;

use crate::hosts::wildcard_of;
use crate::ingress::regex_path::{has_operators, literal_prefix};
use crate::ingress::snippet::Location;
use crate::ingress::spec::{IngressPath, IngressService, PathType};
use crate::ingress::{AdmittedIngresses, Ingress};
use crate::object::ObjectKey;

/// Parts of the usual names of authentication services and their hosts. `auth` covers Authelia, authentik and
/// oauth2-proxy.
const AUTH_NAMES: [&str; 8] = ["auth", "sso", "login", "oidc", "vouch", "outpost", "keeper", "pomerium"];

/// The path that gets the requests for `url`. A regular expression counts if it may match.
pub(super) fn serving_path<'a>(
    url: &WebUrl,
    all: &'a AdmittedIngresses,
) -> Option<(&'a Ingress, &'a IngressPath)> {
    if !matches!(url.port, 80 | 443) {
        return None;
    }

    matching_paths(url, all).into_iter().max_by_key(|(ingress, path)| {
        let age = Reverse(ingress.object.metadata.creation_timestamp.clone());
        (path.path_type == PathType::Exact, path.text().len(), age)
    })
}

/// Whether `url` is on a host of the protected Ingress, and only a path such as `/` or a default backend
/// serves it.
pub(super) fn reaches_catch_all(url: &WebUrl, from: &ObjectKey, all: &AdmittedIngresses) -> bool {
    let has_host = |ingress: &Ingress| ingress.paths.contains_key(&url.host);
    if !matches!(url.port, 80 | 443) || !all.get(from).is_some_and(has_host) {
        return false;
    }

    let paths = matching_paths(url, all);
    if paths.is_empty() {
        return all.values().any(|ingress| has_host(ingress) && ingress.spec.default_backend.is_some());
    }
    paths.iter().all(|(_, path)| is_catch_all(path))
}

fn is_catch_all(path: &IngressPath) -> bool {
    let text = path.text();
    path.path_type != PathType::Exact && (text == "/" || (has_operators(text) && literal_prefix(text) == "/"))
}

/// The Service that gets `url` only because it serves the whole host, by a path such as `/` or as a default
/// backend.
pub(super) fn catch_all_service<'a>(
    url: &WebUrl,
    all: &'a AdmittedIngresses,
) -> Option<(&'a Ingress, &'a IngressService)> {
    if !matches!(url.port, 80 | 443) {
        return None;
    }

    match serving_path(url, all) {
        Some((ingress, path)) if is_catch_all(path) => Some((ingress, path.backend.service.as_ref()?)),
        Some(_) => None,
        None => {
            let mut of_host = all.values().filter(|ingress| ingress.paths.contains_key(&url.host));
            of_host.find_map(|it| Some((it, it.spec.default_backend.as_ref()?.service.as_ref()?)))
        }
    }
}

/// Whether the host or the Service is named like an authentication service. This is only a hint.
pub(super) fn has_auth_name(url: &WebUrl, service: &IngressService) -> bool {
    let label = url.host.split('.').next().unwrap_or_default();
    matches!(label, "id" | "idp")
        || AUTH_NAMES.iter().any(|&name| label.contains(name) || service.name.contains(name))
}

/// The namespaces that could answer `url`, and that of the protected Ingress if it uses the host.
///
/// Age cannot tell which of them is meant, because an old Ingress can be edited to name the path.
pub(super) fn claimants<'a>(url: &WebUrl, from: &ObjectKey, all: &'a AdmittedIngresses) -> BTreeSet<&'a str> {
    let wildcard = wildcard_of(&url.host).unwrap_or_default();
    let mut namespaces = BTreeSet::new();
    for (key, ingress) in all {
        let of_host = ingress.paths.get(&url.host);
        let has_whole_host =
            of_host.is_some() && (key.namespace == from.namespace || ingress.spec.default_backend.is_some());
        let mut locations = ingress.annotations.server_snippet.iter().flat_map(|snippet| &snippet.locations);
        let may_approve = (of_host.is_some() || ingress.paths.contains_key(&wildcard))
            && locations.any(Location::is_success);
        let mut paths = of_host.into_iter().chain(ingress.paths.get(&wildcard)).flatten();
        if has_whole_host || may_approve || paths.any(|path| may_claim(path, &url.path)) {
            namespaces.insert(key.namespace.as_str());
        }
    }
    namespaces
}

/// Wider than [`may_match`], so that no spelling of a path is overlooked, whatever the annotations of its
/// host make of it.
fn may_claim(path: &IngressPath, target: &str) -> bool {
    let fold = |text: &str| text.replace('/', "").to_ascii_lowercase();
    let plain = path.text().split(['.', '%']).next().unwrap_or_default();
    !path.is_acme_solver() && (has_operators(path.text()) || fold(target).starts_with(&fold(plain)))
}

fn matching_paths<'a>(url: &WebUrl, all: &'a AdmittedIngresses) -> Vec<(&'a Ingress, &'a IngressPath)> {
    let target = url.path.split('?').next().unwrap_or_default();
    let paths = all.values().flat_map(|ingress| {
        ingress.paths.get(&url.host).into_iter().flatten().map(move |path| (ingress, path))
    });
    paths.filter(|(ingress, path)| may_match(ingress, path, target)).collect()
}

fn may_match(ingress: &Ingress, path: &IngressPath, target: &str) -> bool {
    let text = path.text();
    if ingress.annotations.makes_regex(text) || has_operators(text) {
        target.to_ascii_lowercase().starts_with(&literal_prefix(text).to_ascii_lowercase())
    } else if path.path_type == PathType::Exact {
        target == text
    } else {
        target
            .strip_prefix(text.trim_end_matches('/'))
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}
