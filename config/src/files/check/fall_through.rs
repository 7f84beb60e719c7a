//! Warns of conditions that look like access control, but only select a route.
//!
//! A request that fails `match.sources` or `match.listeners` goes to the next matching route. A redirect to
//! HTTPS misses the requests of every route that takes precedence over it.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::names::Names;
use crate::action::{Action, Scheme};
use crate::configuration::PartialConfiguration;
use crate::findings::{Findings, ValuePath};
use crate::path::{Path, Segment};
use crate::path_normalization::decoded;
use crate::route::Match;
use crate::yaml::quote;

/// Pairs of routes that each check compares. Thousands of routes may share a path.
const COMPARISONS_MAX: usize = 20_000;

/// A route whose name, match and action are valid.
struct Candidate<'a> {
    index: usize,
    name: &'a str,
    priority: i16,
    matches: &'a Match,
    action: &'a Action,
}

pub(super) fn check(configuration: &PartialConfiguration, names: &Names<'_>, findings: &mut Findings<'_>) {
    // Ordered routes share no listener with the others, and their order states what falls through.
    let routes = configuration.routes.iter().enumerate().filter(|(_, route)| !names.is_ordered(route));
    let routes = routes.filter_map(|(index, route)| {
        Some(Candidate {
            index,
            name: route.name.as_ref()?.as_str(),
            priority: route.priority.unwrap_or_default(),
            matches: route.matches.as_ref()?,
            action: route.action.as_ref()?,
        })
    });
    let routes: Vec<Candidate<'_>> = routes.collect();
    for restriction in [Restriction::Sources, Restriction::Listeners] {
        check_restriction(restriction, &routes, findings);
    }
    check_https_redirects(&routes, findings);
}

/// A condition that keeps some clients away from a route.
#[derive(Clone, Copy)]
enum Restriction {
    Sources,
    Listeners,
}

impl Restriction {
    fn applies_to(self, route: &Candidate<'_>) -> bool {
        match self {
            Self::Sources => !route.matches.sources.is_empty(),
            Self::Listeners => !route.matches.listeners.is_empty(),
        }
    }

    /// Whether `other` takes clients that this condition keeps away from `route`.
    fn lets_through(self, route: &Candidate<'_>, other: &Candidate<'_>) -> bool {
        match self {
            Self::Sources => other.matches.sources.is_empty() && other.shares_a_listener(route),
            // Different sites on different listeners are the usual case, so only the same upstream is
            // exposed.
            Self::Listeners => {
                let has_same_upstream =
                    other.action.upstreams().any(|name| route.action.upstreams().any(|own| own == name));
                !route.matches.has_listeners_of(other.matches) && (has_same_upstream || !other.forwards())
            }
        }
    }

    fn warn(self, route: &Candidate<'_>, other: &Candidate<'_>, findings: &mut Findings<'_>) {
        let (key, clients, remedy) = match self {
            Self::Sources => {
                ("sources", "outside these networks", "use `ip_restriction: {allow: […]}` instead")
            }
            Self::Listeners => {
                ("listeners", "of other listeners", "add a route for this path with `respond: {status: 404}`")
            }
        };
        let sentence = format!(
            "Clients {clients} are not rejected: their requests fall through to route {}. To reject them, \
             {remedy}.",
            quote(other.name)
        );
        warn(findings, route, key, sentence);
    }
}

fn check_restriction(restriction: Restriction, routes: &[Candidate<'_>], findings: &mut Findings<'_>) {
    let restricted: Vec<_> = routes.iter().filter(|route| restriction.applies_to(route)).collect();
    if restricted.is_empty() {
        return;
    }

    let mut by_path: BTreeMap<_, Vec<&Candidate<'_>>> = BTreeMap::new();
    for route in routes {
        by_path.entry(route.matches.path.shape()).or_default().push(route);
    }

    let mut budget = 0..COMPARISONS_MAX;
    for route in restricted.into_iter().filter(|route| route.forwards()) {
        let paths = covering_paths(&route.matches.path);
        let others = paths.iter().filter_map(|path| by_path.get(path)).flatten();
        let mut others: Vec<&Candidate<'_>> = (others.zip(&mut budget).map(|(other, _)| *other))
            .filter(|other| other.priority <= route.priority && other.overlaps(route))
            .filter(|other| restriction.lets_through(route, other))
            .collect();

        // The routes that take precedence come first.
        others.sort_by_key(|other| {
            Reverse((other.priority, other.matches.path.segments().count(), !other.matches.hosts.is_empty()))
        });

        let reached = others.into_iter().take_while(|other| !other.is_alternative_to(route));
        for other in reached.filter(|other| other.forwards()) {
            restriction.warn(route, other, findings);
            if takes_all_requests(other.matches, route.matches) {
                break;
            }
        }
    }
}

/// Whether `wider` leaves none of the requests that fall through from `own` to further routes.
fn takes_all_requests(wider: &Match, own: &Match) -> bool {
    (wider.hosts.is_empty() || wider.hosts == own.hosts)
        && (wider.methods.is_empty() || wider.methods == own.methods)
        && (wider.scheme.is_none() || wider.scheme == own.scheme)
        && wider.listeners.is_empty()
        && wider.sources.is_empty()
        && wider.headers.is_empty()
        && wider.query.is_empty()
        && wider.cookies.is_empty()
        && wider.claims.is_empty()
}

fn check_https_redirects(routes: &[Candidate<'_>], findings: &mut Findings<'_>) {
    let redirects_to_https = |route: &&Candidate<'_>| {
        route.matches.scheme == Some(Scheme::Http)
            && matches!(route.action, Action::Redirect(redirect) if redirect.scheme == Some(Scheme::Https))
    };

    let mut budget = 0..COMPARISONS_MAX;
    for redirect in routes.iter().filter(redirects_to_https) {
        let prefix = redirect.matches.path.shape();
        let takes_precedence = |other: &&Candidate<'_>| {
            let is_more_specific = other.matches.path != redirect.matches.path
                || (redirect.matches.hosts.is_empty() && !other.matches.hosts.is_empty());
            other.matches.scheme.is_none()
                && other.priority == redirect.priority
                && is_more_specific
                && other.forwards()
                && other.overlaps(redirect)
                && other.shares_a_listener(redirect)
                && covering_paths(&other.matches.path).contains(&prefix)
        };

        for other in routes.iter().zip(&mut budget).map(|(other, _)| other).filter(takes_precedence) {
            let sentence = format!(
                "Route {} is more specific than this redirect, so it still serves plain HTTP. \
                 Give the redirect a higher `priority`.",
                quote(other.name)
            );
            warn(findings, redirect, "scheme", sentence);
        }
    }
}

fn warn(findings: &mut Findings<'_>, route: &Candidate<'_>, key: &str, sentence: String) {
    let routes = ValuePath::section("routes");
    let path = routes.index(route.index);
    let path = path.key("match");
    findings.key_warning(&path.key(key), sentence);
}

/// The shapes of `path` and of the prefixes that cover it, the longest first.
fn covering_paths(path: &Path) -> Vec<(&'static str, String)> {
    let root = Path::Prefix("/".to_owned()).shape();
    let kind = root.0;
    let mut shapes = vec![root];
    let mut prefix = String::new();
    for segment in path.segments() {
        let Segment::Literal(literal) = segment else { break };
        prefix += "/";
        prefix += &decoded(literal);
        shapes.push((kind, prefix.clone()));
    }
    shapes.push(path.shape());
    shapes.dedup();
    shapes.reverse();
    shapes
}

impl Candidate<'_> {
    fn forwards(&self) -> bool {
        self.action.upstreams().next().is_some()
    }

    fn shares_a_listener(&self, other: &Self) -> bool {
        let listeners = &self.matches.listeners;
        listeners.is_empty() || listeners.iter().any(|name| other.matches.has_listener(name.as_str()))
    }

    /// Whether the routes have a host, a method and a scheme in common.
    fn overlaps(&self, other: &Self) -> bool {
        let any_pair = |a: &[String], b: &[String]| {
            a.is_empty() || b.is_empty() || a.iter().any(|a| b.iter().any(|b| covers(a, b) || covers(b, a)))
        };
        any_pair(&self.matches.hosts, &other.matches.hosts)
            && any_pair(&self.matches.methods, &other.matches.methods)
            && self.matches.scheme.zip(other.matches.scheme).is_none_or(|(a, b)| a == b)
    }

    /// Whether this route takes all other clients of `restricted` on purpose: it is written for the same path
    /// and hosts, or it reaches no upstream.
    fn is_alternative_to(&self, restricted: &Self) -> bool {
        let own = self.matches;
        let theirs = restricted.matches;
        let includes = |outer: &[String], inner: &[String]| {
            outer.is_empty()
                || (!inner.is_empty() && inner.iter().all(|it| outer.iter().any(|outer| covers(outer, it))))
        };
        let takes_all = includes(&own.hosts, &theirs.hosts)
            && includes(&own.methods, &theirs.methods)
            && (own.scheme.is_none() || own.scheme == theirs.scheme)
            && (own.headers.is_empty() || own.headers == theirs.headers)
            && (own.query.is_empty() || own.query == theirs.query)
            && (own.cookies.is_empty() || own.cookies == theirs.cookies)
            && (own.claims.is_empty() || own.claims == theirs.claims);
        takes_all && (!self.forwards() || (own.path == theirs.path && own.hosts == theirs.hosts))
    }
}

/// Whether `pattern`, a method or a host with an optional wildcard, covers `value`.
fn covers(pattern: &str, value: &str) -> bool {
    pattern == value || pattern.strip_prefix('*').is_some_and(|suffix| value.ends_with(suffix))
}

#[cfg(test)]
mod tests {
    use crate::gateway;

    /// The warnings about `match` for routes named `r0`, `r1` and so on.
    fn warnings(routes: &[&str]) -> Vec<String> {
        let mut text = "upstreams: {a: {endpoints: \"http://a\"}}\nroutes:\n".to_owned();
        for (index, route) in routes.iter().enumerate() {
            text += &format!("  - {{name: r{index}, access: public, {route}}}\n");
        }
        let warnings = gateway::parse(&text).expect(&text).warnings;
        warnings.into_iter().filter(|it| it.path.contains(".match.")).map(|it| it.found).collect()
    }

    const ADMIN: &str = "match: {path: /app/admin, hosts: [a.example], sources: [10.0.0.0/8]}, upstream: a";
    const ROOT: &str = "match: {path: /}, upstream: a";

    #[test]
    fn a_fall_through_to_a_wider_route_is_reported() {
        for wider in [
            ROOT,
            "match: {path: /app, hosts: ['*.example'], methods: [GET]}, upstream: a",
            "match: {path: /app/admin}, upstream: a",
        ] {
            let found = warnings(&[ADMIN, wider]);
            assert!(matches!(&found[..], [one] if one.contains("fall through to route \"r1\"")), "{found:?}");
        }
    }

    #[test]
    fn a_deliberate_or_impossible_fall_through_is_not_reported() {
        for others in [
            &["match: {path: /app/other}, upstream: a"][..],
            &["match: {path: /, hosts: [b.example]}, upstream: a"][..],
            &[ROOT, "match: {path: /app}, respond: {status: 404}"][..],
            &[ROOT, "match: {path: /app/admin, hosts: [a.example]}, upstream: a"][..],
        ] {
            assert_eq!(warnings(&[&[ADMIN][..], others].concat()), [""; 0], "{others:?}");
        }
    }

    #[test]
    fn a_path_of_one_listener_that_others_reach_through_a_wider_route_is_reported() {
        let internal = "match: {path: /admin, listeners: [internal]}, upstream: a";
        for wider in [ROOT, "match: {path: /, listeners: [https]}, upstream: a"] {
            let found = warnings(&[internal, wider]);
            assert!(matches!(&found[..], [one] if one.contains("of other listeners")), "{found:?}");
        }
        assert_eq!(warnings(&[internal, ROOT, "match: {path: /admin}, respond: {status: 404}"]), [""; 0]);
        assert_eq!(warnings(&[internal, "match: {path: /, listeners: [internal]}, upstream: a"]), [""; 0]);
    }

    #[test]
    fn a_redirect_to_https_needs_precedence() {
        let redirect = "match: {path: /, scheme: http}, redirect: {status: 308, scheme: https}";
        let api = "match: {path: /api}, upstream: a";
        let found = warnings(&[redirect, api]);
        assert!(matches!(&found[..], [one] if one.contains("\"r1\" is more specific")), "{found:?}");
        assert_eq!(warnings(&[&format!("{redirect}, priority: 1"), api]), [""; 0]);
        assert_eq!(warnings(&[redirect, ROOT, "match: {path: /api, scheme: https}, upstream: a"]), [""; 0]);
    }
}
