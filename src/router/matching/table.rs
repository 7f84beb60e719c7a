//! The route table: route matching and precedence. Pure.
//!
//! If several routes match, they are compared by these rules, in this order, until one of them prefers a
//! route:
//!
//! 1. the higher priority;
//! 2. an exact path before all others;
//! 3. the longest path: more literal segments, then more segments. Of a regular expression, only the whole
//!    literal segments at its beginning count;
//! 4. a template before a prefix before a regular expression;
//! 5. the closest host: the exact one, then the longest wildcard, then any;
//! 6. listed methods before any. A route for GET also matches HEAD, but after one that lists HEAD;
//! 7. more conditions on headers, then on the query, then on cookies, then on claims;
//! 8. listed sources before any, then listed listeners, then a named scheme;
//! 9. the first by name.
//!
//! So the order of routes in the configuration does not matter, and all nodes choose alike.
//!
//! Listeners of the configuration have other rules; see `table/ordered.rs`.
//!
//! Paths form a tree of segments; a regular expression is at the node of its literal segments. A search
//! visits every node that the path reaches: one for each segment, and more only where a template has a
//! capture beside a literal. At a node, the routes of one host are sorted by the rules above: the first that
//! matches is the best of them, and the search ends there once the best so far is preferred to the next one.
//! So its cost grows with the path, and with the routes that share a path and a host, but not with the number
//! of routes.

mod ordered;
mod resource;
pub(super) mod variants;

use std::collections::BTreeSet;

use config::ids::RouteName;
use config::listener::Listener;
use config::path::{Path, Segment};
use config::path_normalization::decoded;
use config::route::Route;
use rustc_hash::FxHashMap;

use self::ordered::ListenerTree;
use super::entry::{Candidate, Entry, HostFit};
use super::match_input::MatchInput;

/// All routes, by what they match. `T` is the value of a route.
#[derive(Debug)]
pub struct Table<T> {
    /// In order of preference, without regard to hosts.
    pub(crate) entries: Vec<Entry<T>>,
    /// The first is the root, `/`. Nothing depends on the maps' own order.
    nodes: Vec<Node>,
    /// Each listener of the configuration has a tree of its own in `nodes`.
    listeners: FxHashMap<Box<str>, ListenerTree>,
    /// See [`Table::routes_by_method`].
    routed_by_method: BTreeSet<RouteName>,
}

/// A prefix of paths.
#[derive(Debug, Default)]
struct Node {
    /// Child nodes by normalized segment.
    children: FxHashMap<Box<str>, usize>,
    /// The children whose segment has capitals, by that segment in lower case. See [`Table::with_variants`].
    capitalized: FxHashMap<Box<str>, Vec<usize>>,
    /// The node for any next segment.
    capture: Option<usize>,
    /// Routes for paths that end here.
    here: Bucket,
    /// Routes for paths that end here, and for all longer paths.
    below: Bucket,
    /// Routes for longer paths only.
    beyond: Bucket,
}

/// Indexes in `entries`, by host. They are sorted, so the preferred routes come first.
#[derive(Debug, Default)]
pub(crate) struct Bucket {
    by_host: FxHashMap<Box<str>, Vec<usize>>,
    /// By the text after the star, including the dot.
    by_wildcard: FxHashMap<Box<str>, Vec<usize>>,
    any_host: Vec<usize>,
}

/// No route matches the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NoMatch<'t, T> {
    /// The methods with which a route would match, sorted. Routes with claims count only if there are no
    /// others, so that no token is verified for a response that does not need it.
    pub allowed: Vec<String>,
    /// The best route for which the token lacks a claim. Routes that match otherwise come first, then those
    /// that also need another method.
    pub lacking: Option<&'t T>,
}

/// The result of a search.
pub(crate) struct Search<'t, T> {
    /// The best matching route.
    pub(crate) best: Option<Candidate<'t, T>>,
    /// The best route that would match if the token had its claims. All of them were compared if no route
    /// matches.
    pub(crate) lacking: Option<Candidate<'t, T>>,
}

impl<T> Table<T> {
    /// A table without ordered routes.
    pub fn new<'a>(routes: impl IntoIterator<Item = (&'a Route, T)>) -> Self {
        Self::with_listeners(&[], routes)
    }

    /// `routes` are in the order of the configuration.
    pub fn with_listeners<'a>(
        listeners: &[Listener],
        routes: impl IntoIterator<Item = (&'a Route, T)>,
    ) -> Self {
        let nodes = (0..=listeners.len()).map(|_| Node::default()).collect();
        let mut table = Self {
            entries: Vec::new(),
            nodes,
            listeners: ListenerTree::by_name(listeners),
            routed_by_method: BTreeSet::new(),
        };

        let mut entries: Vec<_> = routes.into_iter().map(|(route, value)| Entry::new(route, value)).collect();
        for (position, entry) in entries.iter_mut().enumerate() {
            entry.position = table.is_ordered(entry.matches()).then_some(position);
        }
        entries.sort_by(|a, b| {
            a.position
                .cmp(&b.position)
                .then_with(|| Candidate::of_any_host(a).compare(&Candidate::of_any_host(b)).0)
        });
        table.entries = entries;

        // Inserting in order of preference keeps every bucket sorted.
        for index in 0..table.entries.len() {
            for root in table.roots_of(table.entries[index].matches()) {
                table.insert(root, index);
            }
        }
        table
    }

    /// Adds the route at `index` of `entries` to the tree at `root`.
    fn insert(&mut self, root: usize, index: usize) {
        let Self { entries, nodes, .. } = self;
        let matches = entries[index].matches();

        // Follow the route's path, and create the nodes that are missing.
        let mut at = root;
        let mut has_rest = false;
        for segment in matches.path.segments() {
            let new_node = nodes.len();
            at = match segment {
                Segment::Literal(text) => *nodes[at].children.entry(decoded(text).into()).or_insert(new_node),
                Segment::Capture(_) => *nodes[at].capture.get_or_insert(new_node),
                Segment::Rest(_) => {
                    has_rest = true;
                    break;
                }
            };
            if at == new_node {
                nodes.push(Node::default());
            }
        }

        let bucket = match &matches.path {
            Path::Template(_) if has_rest => &mut nodes[at].beyond,
            Path::Exact(_) | Path::Template(_) => &mut nodes[at].here,
            Path::Prefix(_) | Path::Regex(_) => &mut nodes[at].below,
        };
        bucket.insert(&matches.hosts, index);
    }

    /// Finds the route for a request.
    ///
    /// `has_claims` checks whether the token has the claims that a route requires. It is called only for a
    /// route that requires claims, matches otherwise, and would win, so that no token is verified for other
    /// routes.
    ///
    /// # Errors
    /// [`NoMatch`], with the methods that would match.
    pub fn find(
        &self,
        request: &MatchInput<'_>,
        mut has_claims: impl FnMut(&Entry<T>) -> bool,
    ) -> Result<&T, NoMatch<'_, T>> {
        let (found, _) = self.search(request, &mut has_claims);
        match found.best {
            Some(best) => Ok(&best.entry.value),
            None => Err(self.no_match(request, found.lacking, &mut has_claims)),
        }
    }

    /// Searches for the best matching route. Also returns how many routes were compared.
    pub(crate) fn search(
        &self,
        request: &MatchInput<'_>,
        has_claims: &mut impl FnMut(&Entry<T>) -> bool,
    ) -> (Search<'_, T>, usize) {
        let scope = self.scope(request.listener, request.host);
        // A bucket lists its routes best first, so the search can stop early. HEAD is the exception: a route
        // that lists HEAD wins over one that lists GET, but may come after it.
        let is_best_first = request.method != "HEAD" || scope.is_ordered();

        let mut best: Option<Candidate<'_, T>> = None;
        let mut lacking = None;
        let mut compared = 0;
        self.walk(scope.root, request.path, &mut |bucket| {
            for (host, indexes) in bucket.of_host(request.host).filter(|(fit, _)| scope.admits(*fit)) {
                for index in indexes {
                    compared += 1;
                    let next = Candidate::new(&self.entries[*index], host, request.method);
                    if best.is_some_and(|best| !next.is_preferred_to(&best)) {
                        if is_best_first {
                            break;
                        }
                        continue;
                    }

                    if !next.entry.fits_labels(host, request.host) || !next.entry.is_match(request) {
                        continue;
                    }
                    if next.entry.has_claims() && !has_claims(next.entry) {
                        prefer(&mut lacking, next);
                        continue;
                    }

                    best = Some(next);
                    if is_best_first {
                        break;
                    }
                }
            }
        });

        (Search { best, lacking }, compared)
    }

    /// After a search without a match, finds the methods with which the request would have matched.
    ///
    /// - `lacking`: [`Search::lacking`] of that search.
    pub(crate) fn no_match<'t>(
        &'t self,
        request: &MatchInput<'_>,
        lacking: Option<Candidate<'t, T>>,
        has_claims: &mut impl FnMut(&Entry<T>) -> bool,
    ) -> NoMatch<'t, T> {
        let scope = self.scope(request.listener, request.host);
        if scope.is_ordered() {
            return NoMatch { allowed: Vec::new(), lacking: None };
        }

        // Collect the routes that match in everything but method and claims.
        let mut methods = BTreeSet::new();
        let mut with_claims = Vec::new();
        self.walk(scope.root, request.path, &mut |bucket| {
            for (host, indexes) in bucket.of_host(request.host) {
                for index in indexes {
                    let next = Candidate::new(&self.entries[*index], host, request.method);
                    if !next.entry.fits_path(request.path) || next.entry.unmet(request).is_some() {
                        continue;
                    }
                    if next.entry.has_claims() {
                        with_claims.push(next);
                    } else {
                        methods.extend(&next.entry.matches().methods);
                    }
                }
            }
        });

        // Checking claims may verify a token, so these routes count only if there are no others.
        let mut lacking_method = None;
        if methods.is_empty() {
            for next in with_claims {
                if has_claims(next.entry) {
                    methods.extend(&next.entry.matches().methods);
                } else {
                    prefer(&mut lacking_method, next);
                }
            }
        }
        let lacking = lacking.or(lacking_method).map(|lacking| &lacking.entry.value);

        let mut allowed: BTreeSet<String> = methods.into_iter().cloned().collect();
        if allowed.contains("GET") {
            allowed.insert("HEAD".to_owned());
        }
        NoMatch { allowed: allowed.into_iter().collect(), lacking }
    }

    /// The route that a rejected request was probably meant for: the best one for its host and path, whatever
    /// the other conditions. Routes for its method come first.
    pub fn nearest(&self, method: &str, host: &str, path: &str) -> Option<&T> {
        self.nearest_on("http", method, host, path)
    }

    /// Like [`Table::nearest`], for a listener that may belong to the configuration.
    pub fn nearest_on(&self, listener: &str, method: &str, host: &str, path: &str) -> Option<&T> {
        let scope = self.scope(listener, host);
        let mut with_method = None;
        let mut without_method = None;
        self.walk(scope.root, path, &mut |bucket| {
            for (fit, indexes) in bucket.of_host(host).filter(|(fit, _)| scope.admits(*fit)) {
                for index in indexes {
                    let entry = &self.entries[*index];
                    if !entry.fits_path(path) || !entry.fits_labels(fit, host) {
                        continue;
                    }

                    let best = if entry.fits_method(method) { &mut with_method } else { &mut without_method };
                    prefer(best, Candidate::new(entry, fit, method));
                }
            }
        });

        with_method.or(without_method).map(|best| &best.entry.value)
    }

    /// Every bucket, whatever the path.
    pub(crate) fn buckets(&self) -> impl Iterator<Item = &Bucket> {
        self.nodes.iter().flat_map(|node| [&node.here, &node.below, &node.beyond])
    }

    /// The buckets of unordered routes that can share a request path with `path`, and have no more segments.
    pub(crate) fn buckets_along(&self, path: &Path) -> Vec<&Bucket> {
        let mut buckets = Vec::new();
        let mut level = vec![&self.nodes[0]];
        for segment in path.segments() {
            let mut next: Vec<usize> = Vec::new();
            for node in level {
                buckets.extend([&node.below, &node.beyond]);
                next.extend(node.capture);
                match segment {
                    Segment::Literal(text) => next.extend(node.children.get(&*decoded(text))),
                    Segment::Capture(_) | Segment::Rest(_) => next.extend(node.children.values()),
                }
            }
            level = next.into_iter().map(|at| &self.nodes[at]).collect();
        }

        buckets.extend(level.into_iter().flat_map(|node| [&node.here, &node.below]));
        buckets
    }

    /// Calls `visit` with the non-empty buckets that match the path, the longest first.
    pub(crate) fn walk<'t>(&'t self, root: usize, path: &str, visit: &mut impl FnMut(&'t Bucket)) {
        let Some(segments) = path.strip_prefix('/') else { return };
        let rest = if segments.is_empty() { None } else { Some(segments) };
        self.descend(root, rest, visit);
    }

    /// `rest` is the path after this node: `None` if it ends here, empty if it ends with a `/`.
    ///
    /// The recursion is at most as deep as the longest route path, a few hundred segments.
    fn descend<'t>(&'t self, at: usize, rest: Option<&str>, visit: &mut impl FnMut(&'t Bucket)) {
        let node = &self.nodes[at];
        let Some(rest) = rest else {
            node.here.visit(visit);
            return node.below.visit(visit);
        };

        let (segment, remainder) = split_segment(rest);
        if let Some(child) = node.children.get(segment) {
            self.descend(*child, remainder, visit);
        }
        if !segment.is_empty() {
            if let Some(child) = node.capture {
                self.descend(child, remainder, visit);
            }
            node.beyond.visit(visit);
        }
        node.below.visit(visit);
    }
}

/// The first segment, and what follows its `/`. Segments are short, so this is several times faster than
/// `split_once`.
#[inline]
fn split_segment(rest: &str) -> (&str, Option<&str>) {
    match rest.bytes().position(|byte| byte == b'/') {
        Some(slash) => (&rest[..slash], Some(&rest[slash + 1..])),
        None => (rest, None),
    }
}

/// Keeps the preferred of the two.
fn prefer<'t, T>(best: &mut Option<Candidate<'t, T>>, next: Candidate<'t, T>) {
    if best.is_none_or(|best| next.is_preferred_to(&best)) {
        *best = Some(next);
    }
}

impl Bucket {
    /// Lists a route once under each of its hosts.
    fn insert(&mut self, hosts: &[String], index: usize) {
        if hosts.is_empty() {
            self.any_host.push(index);
        }
        for host in hosts.iter().collect::<BTreeSet<_>>() {
            match host.strip_prefix('*') {
                Some(suffix) => self.by_wildcard.entry(suffix.into()).or_default().push(index),
                None => self.by_host.entry(host.as_str().into()).or_default().push(index),
            }
        }
    }

    /// Most buckets along a path are empty.
    fn visit<'b>(&'b self, visit: &mut impl FnMut(&'b Self)) {
        if !(self.any_host.is_empty() && self.by_host.is_empty() && self.by_wildcard.is_empty()) {
            visit(self);
        }
    }

    /// The routes for `host`, by how closely they match it.
    pub(crate) fn of_host<'s>(&'s self, host: &str) -> impl Iterator<Item = (HostFit, &'s [usize])> {
        let exact = self.by_host.get(host).map(|indexes| (HostFit::EXACT, indexes.as_slice()));

        // For `a.example.com`, look up `.example.com` and then `.com`. A leading dot is skipped, because a
        // wildcard needs a label before it.
        let searched = if self.by_wildcard.is_empty() { 0 } else { host.len() };
        let dots = (1..searched).filter(|at| host.as_bytes()[*at] == b'.');
        let wildcards = dots.filter_map(|at| {
            let below = &host[at..];
            Some((HostFit::wildcard(below), self.by_wildcard.get(below)?.as_slice()))
        });

        exact.into_iter().chain(wildcards).chain([(HostFit::ANY, self.any_host.as_slice())])
    }

    /// All routes of the bucket, once for each of their hosts.
    pub(crate) fn all(&self) -> impl Iterator<Item = usize> {
        let hosts = self.by_host.values().chain(self.by_wildcard.values()).flatten();
        hosts.chain(&self.any_host).copied()
    }
}

#[cfg(test)]
mod tests;
