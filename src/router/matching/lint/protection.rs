//! Compares how well two routes are protected, and recognizes deliberate exceptions.

use std::fmt;

use config::access::{HtpasswdEntry, TokenAccess};
use config::action::Action;
use config::route::{Match, Route};

use super::subject::Subject;

/// The protections that a route lacks, displayed as the predicate of a sentence. It names all of them, so that a suppressed warning
/// returns when the route loses another.
#[derive(Clone, Copy, Default)]
pub(super) struct Missing {
    reachability: Option<&'static str>,
    forward_auth: Option<&'static str>,
    access: [Option<&'static str>; 3],
}

impl Missing {
    fn reachable(predicate: &'static str) -> Self {
        Self { reachability: Some(predicate), ..Self::default() }
    }

    fn predicates(self) -> impl Iterator<Item = &'static str> {
        [self.reachability, self.forward_auth].into_iter().chain(self.access).flatten()
    }
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.predicates().collect::<Vec<_>>().join(" and "))
    }
}

/// What `other` lacks of the protection of `route`. A route without an upstream exposes nothing.
pub(super) fn missing(route: &Route, other: &Route) -> Option<Missing> {
    if matches!(other.action, Action::Redirect(_) | Action::Respond(_) | Action::Usage(_)) {
        return None;
    }
    if is_blocking(route) {
        return Some(Missing::reachable("forwards the request instead of rejecting it"));
    }

    let lacks_restriction =
        route.ip_restriction.is_some() && other.ip_restriction.is_none() && other.matches.sources.is_empty();
    let lacks_forward_auth = route.forward_auth.is_some() && other.forward_auth.is_none();
    let missing = Missing {
        reachability: lacks_restriction.then_some("has no `ip_restriction`"),
        forward_auth: lacks_forward_auth.then_some("has no `forward_auth`"),
        access: match (route.access.token(), other.access.token()) {
            (None, _) => [None; 3],
            (Some(_), None) => [other.forward_auth.is_none().then_some("requires no credential"), None, None],
            (Some(access), Some(other)) => missing_access(access, other),
        },
    };
    missing.predicates().next().is_some().then_some(missing)
}

/// Like [`missing`], for a route that only its listeners protect.
pub(super) fn missing_listeners(route: &Route, other: &Route) -> Option<Missing> {
    let is_open = other.access.token().is_none()
        && other.forward_auth.is_none()
        && other.ip_restriction.is_none()
        && other.matches.sources.is_empty();
    (is_open && !route.matches.has_listeners_of(&other.matches))
        .then(|| Missing::reachable("serves other listeners"))
}

fn missing_access(access: &TokenAccess, other: &TokenAccess) -> [Option<&'static str>; 3] {
    let has_more_credentials = (other.api_keys && !access.api_keys)
        || (other.client_certificates && !access.client_certificates)
        || users(other).iter().any(|user| !users(access).contains(user))
        || other.issuers.iter().any(|issuer| !access.issuers.contains(issuer));
    let has_any_scope = access.any_scope.is_empty()
        || other.scopes.iter().any(|scope| access.any_scope.contains(scope))
        || (!other.any_scope.is_empty() && is_subset(&other.any_scope, &access.any_scope));
    let has_claim = |(name, values): (&String, &Vec<String>)| {
        other.claims.get(name).is_some_and(|it| is_subset(it, values))
    };
    [
        has_more_credentials.then_some("accepts other credentials"),
        (!has_any_scope || !is_subset(&access.scopes, &other.scopes))
            .then_some("does not require the same scopes"),
        (!access.claims.iter().all(has_claim)).then_some("does not require the same claims"),
    ]
}

fn users(access: &TokenAccess) -> &[HtpasswdEntry] {
    access.basic_auth.as_ref().map_or(&[], |basic_auth| &basic_auth.users)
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
