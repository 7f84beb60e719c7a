//! Whether a team's route would take requests from a foreign route, or from one that an owner has locked.
//!
//! The paths below `/TEAM` are the team's, so it may take them from a general fallback such as `/`. A foreign
//! route is protected if its path begins with `/TEAM`, if it has a positive priority, or if it names a host
//! that the team was not granted. Conditions on headers, queries, cookies, sources and claims are assumed to
//! overlap.

use config::path::{Path, Segment};
use config::path_normalization::decoded;
use config::route::{Match, Route};
use router::matching::entry::{Candidate, Entry, Preference};

use super::protections::check_unlocked;
use super::{Scope, Split, Violation};

pub fn check(scope: &Scope, before: &Split, changed: &[&Route]) -> Result<(), Violation> {
    let team = scope.grants.name.as_str();
    let namespace = Path::Prefix(format!("/{team}"));
    let reachable =
        before.foreign.routes.iter().filter(|other| paths_overlap(&namespace, &other.matches.path));
    let foreign: Vec<Ranked<'_>> = reachable.map(Ranked::new).collect();
    let own: Vec<Ranked<'_>> = before.routes.iter().map(Ranked::new).collect();
    let locked: Vec<&Ranked<'_>> =
        own.iter().filter(|old| check_unlocked(scope, old.route).is_err()).collect();

    for route in changed {
        let is_same_match = |old: &Route| old.matches == route.matches && old.priority == route.priority;
        if before.routes.iter().any(is_same_match) {
            continue;
        }
        if matches!(route.matches.path, Path::Regex(_)) || !begins_with(&route.matches.path, team) {
            return Err(Violation::ForeignPath { team: scope.team(), route: route.name.clone() });
        }

        // Another route loses nothing if it beats the new route, or if an old route of the team already takes
        // all those requests from it.
        let new = Ranked::new(route);
        let covering: Vec<&Ranked<'_>> =
            own.iter().filter(|old| covers(&old.route.matches, &route.matches)).collect();
        let loses_requests = |other: &&Ranked<'_>| {
            overlaps(&route.matches, &other.route.matches)
                && !other.always_beats(&new)
                && !covering.iter().any(|old| old.always_beats(other))
        };

        if let Some(other) = locked.iter().copied().find(loses_requests) {
            return check_unlocked(scope, other.route);
        }
        let mut losers = foreign.iter().filter(loses_requests);
        if let Some(other) = losers.find(|other| is_protected(scope, other.route, &route.matches)) {
            let other = other.route.name.clone();
            return Err(Violation::TakesRequests { team: scope.team(), route: route.name.clone(), other });
        }
    }
    Ok(())
}

/// A route with its rank in the routing table.
struct Ranked<'a> {
    route: &'a Route,
    entry: Entry<()>,
}

impl<'a> Ranked<'a> {
    fn new(route: &'a Route) -> Self {
        Self { route, entry: Entry::new(route, ()) }
    }

    /// Whether this route wins every request that both match.
    fn always_beats(&self, other: &Self) -> bool {
        match Candidate::of_any_host(&self.entry).compare(&Candidate::of_any_host(&other.entry)) {
            (
                order,
                Preference::Priority
                | Preference::ExactPath
                | Preference::LiteralSegments
                | Preference::Segments
                | Preference::PathKind,
            ) => order.is_lt(),
            _ => !self.route.matches.hosts.is_empty() && other.route.matches.hosts.is_empty(),
        }
    }
}

fn is_protected(scope: &Scope, other: &Route, new: &Match) -> bool {
    let is_granted = |host: &str| scope.grants.hosts.iter().any(|granted| host_covers(granted, host));
    let loses_host = |host: &String| {
        let is_taken = |own: &String| hosts_overlap(own, host) && !is_granted(own);
        !is_granted(host) && (new.hosts.is_empty() || new.hosts.iter().any(is_taken))
    };
    begins_with(&other.matches.path, scope.grants.name.as_str())
        || other.priority > 0
        || other.matches.hosts.iter().any(loses_host)
}

fn begins_with(path: &Path, segment: &str) -> bool {
    matches!(path.segments().next(), Some(Segment::Literal(first)) if decoded(first) == segment)
}

fn overlaps(a: &Match, b: &Match) -> bool {
    let any_pair = |a: &[String], b: &[String], overlap: fn(&str, &str) -> bool| {
        a.is_empty() || b.is_empty() || a.iter().any(|a| b.iter().any(|b| overlap(a, b)))
    };
    // A route for GET also takes HEAD.
    let methods_overlap = |a: &str, b: &str| a == b || matches!((a, b), ("GET", "HEAD") | ("HEAD", "GET"));
    paths_overlap(&a.path, &b.path)
        && any_pair(&a.hosts, &b.hosts, hosts_overlap)
        && any_pair(&a.methods, &b.methods, methods_overlap)
}

fn paths_overlap(a: &Path, b: &Path) -> bool {
    let is_open_ended = |path: &Path| {
        matches!(path, Path::Prefix(_) | Path::Regex(_))
            || matches!(path.segments().last(), Some(Segment::Rest(_)))
    };
    let differ =
        |pair| matches!(pair, (Segment::Literal(a), Segment::Literal(b)) if decoded(a) != decoded(b));
    !a.segments().zip(b.segments()).any(differ)
        && match a.segments().count().cmp(&b.segments().count()) {
            std::cmp::Ordering::Less => is_open_ended(a),
            std::cmp::Ordering::Equal => true,
            std::cmp::Ordering::Greater => is_open_ended(b),
        }
}

/// Whether `outer` matches every request that `inner` matches.
fn covers(outer: &Match, inner: &Match) -> bool {
    let includes = |outer: &[String], inner: &[String], covers: fn(&str, &str) -> bool| {
        outer.is_empty()
            || (!inner.is_empty() && inner.iter().all(|it| outer.iter().any(|outer| covers(outer, it))))
    };
    let mut segments = inner.path.segments();
    matches!(outer.path, Path::Prefix(_))
        && outer.path.segments().all(|segment| segments.next() == Some(segment))
        && includes(&outer.hosts, &inner.hosts, host_covers)
        && includes(&outer.methods, &inner.methods, |a, b| a == b)
        && *outer
            == Match {
                hosts: outer.hosts.clone(),
                methods: outer.methods.clone(),
                ..Match::of(outer.path.clone())
            }
}

/// Whether `pattern` matches every host that `host` stands for. Both may be wildcards.
pub fn host_covers(pattern: &str, host: &str) -> bool {
    pattern == host || pattern.strip_prefix('*').is_some_and(|suffix| host.ends_with(suffix))
}

fn hosts_overlap(a: &str, b: &str) -> bool {
    host_covers(a, b) || host_covers(b, a)
}
