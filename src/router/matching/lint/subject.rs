//! A route under analysis, with examples of the paths and hosts that it matches.

use std::collections::BTreeMap;
use std::fmt;

use config::diagnostic::{Diagnostic, Severity};
use config::generated::is_generated;
use config::path::{Path, Segment};
use config::path_normalization::decoded;
use config::route::{Condition, Match, Route};

use crate::matching::entry::{Entry, HostFit};

/// Stand for any segment. A route that matches one of them by chance is unlikely to match the other.
const ANY_SEGMENTS: [&str; 2] = ["x", "0~Z"];
/// More segments than a template is likely to have.
const ANY_REST: &str = "0~Z/x/x/x/x/x/x/x/0~Z";
/// Stand for any host, and have no domain in common.
const ANY_HOSTS: [&str; 2] = ["any.example", "any.invalid"];

pub(super) struct Subject<'a> {
    /// The route's position in the configuration.
    pub index: usize,
    pub route: &'a Route,
    pub entry: Entry<()>,
    /// Normalized. The first is the closest to the path as it is written. Empty if no example of a regex was
    /// found.
    pub paths: Vec<String>,
    pub hosts: Vec<String>,
    /// What the route admits requests to. Upstreams with the same endpoints have the same number.
    pub services: Vec<usize>,
}

impl<'a> Subject<'a> {
    pub fn new(index: usize, route: &'a Route, is_ordered: bool, services: Vec<usize>) -> Self {
        let hosts = match route.matches.hosts.as_slice() {
            [] => ANY_HOSTS.map(String::from).to_vec(),
            hosts => hosts.iter().map(|host| host.replace('*', "any-name")).collect(),
        };
        let mut entry = Entry::new(route, ());
        entry.position = is_ordered.then_some(index);
        Self { index, route, entry, paths: example_paths(&route.matches.path), hosts, services }
    }

    /// A copy of the route with other conditions, for [`Self::replaced_by`].
    pub fn route_with(&self, matches: Match) -> Route {
        Route { matches, ..self.route.clone() }
    }

    /// `route` in the place of this one.
    pub fn replaced_by<'r>(&self, route: &'r Route) -> Subject<'r> {
        Subject::new(self.index, route, self.is_ordered(), self.services.clone())
    }

    pub fn is_ordered(&self) -> bool {
        self.entry.position.is_some()
    }

    pub fn shares_a_service(&self, other: &Subject<'_>) -> bool {
        self.services.iter().any(|service| other.services.contains(service))
    }

    pub fn warning(&self, sentence: String, help: impl Into<String>) -> Diagnostic {
        self.finding(Severity::Warning, "match", sentence, help)
    }

    /// `key` is a path within the route, such as `match.sources`.
    pub fn finding(
        &self,
        severity: Severity,
        key: &str,
        sentence: String,
        help: impl Into<String>,
    ) -> Diagnostic {
        // The controller's routes have the precedence that Kubernetes prescribes.
        let severity = if is_generated(self.route.name.as_str()) { Severity::Warning } else { severity };
        let path = format!("routes[{}].{key}", self.index);
        Diagnostic { severity, ..Diagnostic::warning_at(path, sentence, help) }
    }

    pub fn matches_path(&self, path: &str) -> bool {
        let own = &self.route.matches.path;
        if let Path::Regex(regex) = own {
            return regex.is_match(path);
        }
        let mut parts = parts(path);
        for segment in own.segments() {
            match (segment, parts.next()) {
                (Segment::Literal(text), Some(part)) if decoded(text) == part => {}
                (Segment::Capture(_), Some(part)) if !part.is_empty() => {}
                (Segment::Rest(_), Some(part)) => return !part.is_empty(),
                _ => return false,
            }
        }
        matches!(own, Path::Prefix(_)) || parts.next().is_none()
    }

    /// `None` if the route does not match the host.
    pub fn host_fit(&self, host: &str) -> Option<HostFit> {
        let fit = |own: &String| match own.strip_prefix('*') {
            Some(suffix) => host.ends_with(suffix).then(|| HostFit::wildcard(suffix)),
            None => (own == host).then_some(HostFit::EXACT),
        };
        match self.route.matches.hosts.as_slice() {
            [] => Some(HostFit::ANY),
            hosts => hosts.iter().filter_map(fit).max(),
        }
    }

    /// Whether `other` matches all of this route's example paths and hosts.
    pub fn is_within(&self, other: &Subject<'_>) -> bool {
        self.has_paths_within(other) && self.hosts.iter().all(|host| other.host_fit(host).is_some())
    }

    pub fn has_paths_within(&self, other: &Subject<'_>) -> bool {
        self.paths.iter().all(|path| other.matches_path(path))
    }

    pub fn common_hosts<'s>(&'s self, other: &'s Subject<'_>) -> Vec<&'s str> {
        let own = self.hosts.iter().filter(|host| other.host_fit(host).is_some());
        let theirs =
            other.hosts.iter().filter(|host| self.host_fit(host).is_some() && !self.hosts.contains(host));
        own.chain(theirs).map(String::as_str).collect()
    }

    /// Examples of the paths that both routes match.
    pub fn common_paths(&self, other: &Subject<'_>) -> Vec<String> {
        let all = self.paths_moved_into(other).chain(other.paths_moved_into(self));
        all.filter(|path| self.matches_path(path) && other.matches_path(path)).collect()
    }

    /// This route's examples, adapted to the path of `other`: with `/v2`, `/v1/admin` becomes `/v2/admin` and
    /// `/v2/v1/admin`.
    fn paths_moved_into(&self, other: &Subject<'_>) -> impl Iterator<Item = String> {
        let literals = self.route.matches.path.segments().count();
        let base = other.paths.first().map_or("", |path| path.trim_end_matches('/'));
        self.paths.iter().flat_map(move |path| {
            let rest: String = parts(path).skip(literals).flat_map(|part| ["/", part]).collect();
            [overlay(&other.route.matches.path, path, ANY_SEGMENTS[0]), format!("{base}{rest}")]
                .into_iter()
                .filter(|path| !path.is_empty())
        })
    }

    /// Whether all of this route's requests meet the conditions of `other`, given that one example does.
    /// Paths, hosts, methods and schemes are not compared, because the examples vary them.
    pub fn implies_conditions_of(&self, other: &Subject<'_>) -> bool {
        let own = &self.route.matches;
        let theirs = &other.route.matches;
        let implies = |own: &BTreeMap<String, Condition>, theirs: &BTreeMap<String, Condition>| {
            theirs.iter().all(|(name, theirs)| {
                own.get(name).is_some_and(|own| {
                    own == theirs || matches!(own, Condition::Equal(_)) || *theirs == Condition::Present(true)
                })
            })
        };
        let has_sources = !own.sources.is_empty()
            && own.sources.iter().all(|inner| theirs.sources.iter().any(|outer| outer.contains(inner)));
        let has_claim = |(name, values): (&String, &Vec<String>)| {
            self.route.access == other.route.access
                && own.claims.get(name).is_some_and(|own| own.iter().all(|value| values.contains(value)))
        };
        implies(&own.headers, &theirs.headers)
            && implies(&own.query, &theirs.query)
            && implies(&own.cookies, &theirs.cookies)
            && (theirs.sources.is_empty() || has_sources)
            && theirs.has_listeners_of(own)
            && theirs.claims.iter().all(has_claim)
    }
}

/// The route's name in quotes.
impl fmt::Display for Subject<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.route.name)
    }
}

fn example_paths(path: &Path) -> Vec<String> {
    if let Path::Regex(regex) = path {
        let mut paths = regex.pattern().examples().to_vec();
        // Normalization rejects or changes the other paths.
        paths.retain(|path| {
            !path.contains("//")
                && !path.contains(|c: char| c.is_control() || ";\\".contains(c))
                && parts(path).all(|part| part != "." && part != "..")
        });
        return paths;
    }
    let mut paths = ANY_SEGMENTS.map(|any| overlay(path, "/", any)).to_vec();
    if matches!(path, Path::Prefix(_)) || matches!(path.segments().last(), Some(Segment::Rest(_))) {
        let base = paths[1].trim_end_matches('/').to_owned();
        paths.extend(["", ANY_SEGMENTS[0], ANY_REST].map(|rest| format!("{base}/{rest}")));
    }
    paths.dedup();
    paths
}

/// Replaces the segments of `example` with the literal ones of `path`. Captures beyond its end become `any`.
fn overlay(path: &Path, example: &str, any: &str) -> String {
    let mut parts = parts(example);
    let mut segments = Vec::new();
    for segment in path.segments() {
        segments.push(match (segment, parts.next()) {
            (Segment::Literal(text), _) => decoded(text),
            (_, part) => part.unwrap_or(any).into(),
        });
    }
    segments.extend(parts.map(Into::into));
    format!("/{}", segments.join("/"))
}

/// The segments of a request's path. The root has none, and a trailing `/` adds an empty one.
fn parts(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').skip(if path == "/" { 2 } else { 1 })
}
