//! Compares how well two routes are protected, and recognizes deliberate exceptions.

use std::fmt;

use config::access::CredentialAccess;
use config::action::Action;
use config::diagnostic::Severity;
use config::route::{Match, MissingAccess, Protections, Route, has_rules_of};

use super::subject::Subject;
use super::upstream_paths;
use crate::policy::ip_restriction::admits_excluded;

/// The protections that a route lacks, displayed as the predicate of a sentence. It names all of them, so
/// that a suppressed finding returns when the route loses another.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Missing {
    reachability: Option<&'static str>,
    forward_auth: Option<&'static str>,
    access: [Option<&'static str>; 3],
    rules: Option<&'static str>,
}

impl Missing {
    pub const RULES_BEFORE_REWRITE: Self = Self {
        reachability: None,
        forward_auth: None,
        access: [None; 3],
        rules: Some("evaluates its `require` rules before it rewrites the path"),
    };

    fn reachable(predicate: &'static str) -> Self {
        Self { reachability: Some(predicate), ..Self::default() }
    }

    fn predicates(self) -> impl Iterator<Item = &'static str> {
        [self.reachability, self.forward_auth].into_iter().chain(self.access).chain([self.rules]).flatten()
    }
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.predicates().collect::<Vec<_>>().join(" and "))
    }
}

/// What `open` lacks of the protection of `protected`. A route without a service exposes nothing.
pub(super) fn missing(protected: &Subject<'_>, open: &Subject<'_>) -> Option<Missing> {
    if open.services.is_empty() {
        return None;
    }

    let Protections {
        is_blocking,
        access,
        ip_restriction,
        forward_auth,
        require,
        // The finding is about who is admitted. Routes often differ on purpose in what they forward and
        // charge.
        matches: _,
        contract: _,
        body_limit: _,
        upgrades: _,
        accepts: _,
        rewrite: _,
        strip_prefix: _,
        charges: _,
        meter: _,
        refunded_statuses: _,
        on_disconnect: _,
        request_headers: _,
        values: _,
        mirror: _,
        hedge_after: _,
        idempotent: _,
    } = protected.route.protections();
    if is_blocking {
        return Some(Missing::reachable("forwards the request instead of rejecting it"));
    }

    let other = open.route.protections();
    let sources = &other.matches.sources;
    let missing = Missing {
        reachability: match (ip_restriction, other.ip_restriction) {
            (None, _) => None,
            (Some(_), None) if sources.is_empty() => Some("has no `ip_restriction`"),
            (Some(own), theirs) => admits_excluded(theirs, sources, own).then_some("admits other addresses"),
        },
        forward_auth: match (forward_auth, other.forward_auth) {
            (None, _) => None,
            (Some(_), None) => Some("has no `forward_auth`"),
            (Some(own), Some(theirs)) => {
                (!own.has_same_policy(theirs)).then_some("has another `forward_auth`")
            }
        },
        access: match (access.required(), other.access.required()) {
            (None, _) => [None; 3],
            // The other route leaves authentication to its service.
            (Some(_), None) if forward_auth.is_none() && other.forward_auth.is_some() => [None; 3],
            (Some(_), None) => [Some("requires no credential"), None, None],
            (Some(own), Some(theirs)) => missing_access(own, theirs),
        },
        rules: (!has_rules_of(other.require, require)).then_some("does not have the same `require` rules"),
    };
    missing.predicates().next().is_some().then_some(missing)
}

/// The steps that [`missing`] takes to compare the address lists of two routes.
pub(super) fn comparison_steps(one: &Route, other: &Route) -> usize {
    let networks = [one, other].map(|route| {
        let listed = route.ip_restriction.as_ref().map_or(0, |it| it.allow.len() + it.deny.len());
        listed + route.matches.sources.len()
    });
    if networks.contains(&0) || one.ip_restriction == other.ip_restriction {
        0
    } else {
        networks.iter().sum()
    }
}

/// Whether the route requires neither a credential nor a listed address.
pub(super) fn is_open(route: &Route) -> bool {
    route.access.required().is_none()
        && route.forward_auth.is_none()
        && route.ip_restriction.as_ref().is_none_or(|lists| lists.allow.is_empty())
        && route.matches.sources.is_empty()
}

/// Like [`missing`], for a route that only its listeners or its sources protect.
pub(super) fn missing_conditions(route: &Route, other: &Route) -> Option<Missing> {
    // The conditions of a blocking route select whom it rejects.
    if route.is_blocking() || !is_open(other) {
        return None;
    }

    if !route.matches.has_listeners_of(&other.matches) {
        return Some(Missing::reachable("serves other listeners"));
    }
    (!route.matches.sources.is_empty()).then(|| Missing::reachable("serves other networks"))
}

/// Whether some request that `open` takes from `protected` could get what `protected` guards.
pub(super) fn may_expose(protected: &Subject<'_>, open: &Subject<'_>) -> bool {
    if protected.route.is_blocking() {
        // Status 503 announces an outage, and forbids nothing.
        let is_outage = matches!(&protected.route.action, Action::Respond(it) if it.status == 503);
        return !is_outage && !open.services.is_empty();
    }

    // One address can serve several sites.
    let [own, theirs] = [protected.route, open.route].map(|route| route.rewrite.as_ref()?.host.as_deref());
    protected.shares_a_service(open) && own.zip(theirs).is_none_or(|(own, theirs)| own == theirs)
}

/// How severe it is that `open` takes a request for `path` from `protected`. It is only a warning if the
/// request goes to another service, or to a part of the service that `protected` does not guard.
pub(super) fn severity(protected: &Subject<'_>, open: &Subject<'_>, path: &str) -> Severity {
    let is_exposed = may_expose(protected, open)
        && (protected.route.is_blocking() || upstream_paths::reach_the_same(protected, open.route, path));
    if is_exposed { Severity::Unsafe } else { Severity::Warning }
}

fn missing_access(access: &CredentialAccess, other: &CredentialAccess) -> [Option<&'static str>; 3] {
    let MissingAccess { credentials, scopes, claims } = access.missing_in(other);
    [
        credentials.then_some("accepts other credentials"),
        scopes.then_some("does not require the same scopes"),
        claims.then_some("does not require the same claims"),
    ]
}

/// Whether `open` is evidently meant to take requests for `host` from `protected`, as `/admin/login` does
/// from `/admin`.
pub(super) fn is_exception(open: &Subject<'_>, protected: &Subject<'_>, host: &str) -> bool {
    let own = &open.route.matches;
    let theirs = &protected.route.matches;
    // CORS preflights carry no credential, and a route that matches by claims leaves other callers to other
    // routes.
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
    let blocks_some_clients = protected.route.is_blocking() && has_conditions(theirs) && !has_conditions(own);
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
