//! Compares how well two routes are protected, and recognizes deliberate exceptions.

use config::access::TokenAccess;
use config::action::Action;
use config::route::{Match, Route};

use super::subject::Subject;

/// What `other` lacks of the protection of `route`, as the predicate of a sentence. A route without an upstream exposes nothing.
pub(super) fn missing(route: &Route, other: &Route) -> Option<&'static str> {
    if matches!(other.action, Action::Redirect(_) | Action::Respond(_) | Action::Usage(_)) {
        return None;
    }
    if is_blocking(route) {
        return Some("forwards the request instead of rejecting it");
    }
    if route.ip_restriction.is_some() && other.ip_restriction.is_none() && other.matches.sources.is_empty() {
        return Some("has no `ip_restriction`");
    }
    if route.forward_auth.is_some() && other.forward_auth.is_none() {
        return Some("has no `forward_auth`");
    }
    match (route.access.token()?, other.access.token()) {
        (_, None) => other.forward_auth.is_none().then_some("requires no credential"),
        (access, Some(other)) => missing_access(access, other),
    }
}

/// Like [`missing`], for a route that only its listeners protect.
pub(super) fn missing_listeners(route: &Route, other: &Route) -> Option<&'static str> {
    let is_open = other.access.token().is_none()
        && other.forward_auth.is_none()
        && other.ip_restriction.is_none()
        && other.matches.sources.is_empty();
    (is_open && !route.matches.has_listeners_of(&other.matches)).then_some("serves other listeners")
}

fn missing_access(access: &TokenAccess, other: &TokenAccess) -> Option<&'static str> {
    let has_more_credentials = (other.api_keys && !access.api_keys)
        || (other.client_certificates && !access.client_certificates)
        || other.issuers.iter().any(|issuer| !access.issuers.contains(issuer));
    let has_any_scope = access.any_scope.is_empty()
        || other.scopes.iter().any(|scope| access.any_scope.contains(scope))
        || (!other.any_scope.is_empty() && is_subset(&other.any_scope, &access.any_scope));
    let has_claim = |(name, values): (&String, &Vec<String>)| {
        other.claims.get(name).is_some_and(|it| is_subset(it, values))
    };
    if has_more_credentials {
        Some("accepts other credentials")
    } else if !has_any_scope || !is_subset(&access.scopes, &other.scopes) {
        Some("does not require the same scopes")
    } else {
        (!access.claims.iter().all(has_claim)).then_some("does not require the same claims")
    }
}

fn is_subset(inner: &[String], outer: &[String]) -> bool {
    inner.iter().all(|it| outer.contains(it))
}

fn is_blocking(route: &Route) -> bool {
    matches!(&route.action, Action::Respond(respond) if respond.status >= 400)
}

/// Whether `open` is evidently meant to take requests for `host` from `protected`, as `/admin/login` does from `/admin`.
pub(super) fn is_exception(open: &Subject<'_>, protected: &Subject<'_>, host: &str) -> bool {
    let own = &open.route.matches;
    let theirs = &protected.route.matches;
    // CORS preflights carry no credential, and a route that matches by claims leaves other callers to other routes.
    if own.methods == ["OPTIONS"] || !theirs.claims.is_empty() {
        return true;
    }
    if open.route.priority > protected.route.priority {
        // A priority is deliberate, unless it overrides a route that is more specific.
        let is_more_specific =
            protected.is_within(open) || protected.entry.literal_segments() > open.entry.literal_segments();
        return !own.sources.is_empty() || !is_more_specific || open.is_within(protected);
    }
    let protects_only_writes = !protected.entry.fits_method("GET") && own.methods.is_empty();
    let blocks_some_clients = is_blocking(protected.route) && has_conditions(theirs) && !has_conditions(own);
    open.paths.first().is_some_and(|path| protected.matches_path(path))
        && open.host_fit(host) >= protected.host_fit(host)
        && !protects_only_writes
        && !blocks_some_clients
}

fn has_conditions(matches: &Match) -> bool {
    let Match { headers, query, cookies, sources, listeners, scheme, .. } = matches;
    !(headers.is_empty()
        && query.is_empty()
        && cookies.is_empty()
        && sources.is_empty()
        && listeners.is_empty()
        && scheme.is_none())
}
