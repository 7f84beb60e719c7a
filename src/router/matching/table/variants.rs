//! Guards a path that differs from a protected one only in letter case or in a trailing slash. Pure.
//!
//! Express serves `/Admin` and `/admin/` from its handler for `/admin`. But capitals and trailing slashes are
//! also common in ordinary requests. So a request is affected only if, read in that way, it would go to a
//! route that has the same upstream or blocks the path, and that has a protection which the matched route
//! lacks. The request is then rejected, or in harmless cases served by that route.
//!
//! Each route records whether such a route can exist at all, so most requests need no second lookup.

mod guards;

use std::borrow::Cow;

use config::gateway::GatewayConfiguration;
use config::path::Path;
use config::path_normalization::{Escapes, NormalizedPath, decoded};
use config::quota::KeyPart;
use config::route::{Accept, Match, Route};
use config::upstream::Upstream;
use message::paths;
use rustc_hash::{FxHashMap, FxHashSet};
use smallvec::SmallVec;

use self::guards::Guards;
use super::{Bucket, Table};
use crate::matching::ambiguous_paths::{Ambiguity, readings_without_host};
use crate::matching::entry::{Candidate, Entry};
use crate::matching::match_input::MatchInput;

/// What a route could expose of other routes.
#[derive(Debug, Default)]
pub(crate) struct Exposure {
    /// The sorted numbers of its upstreams. Upstreams with the same endpoints have the same number.
    services: SmallVec<usize, 1>,
    rivals: Rivals,
    /// Whether one of its quotas counts each route separately.
    pub(crate) has_quota_by_route: bool,
}

/// Summarizes the routes whose protections a request could avoid.
#[derive(Clone, Copy, Debug, Default)]
struct Rivals {
    exist: bool,
    /// A path in lower case can be a variant too.
    have_capitals: bool,
    /// A path without a trailing slash can be a variant too.
    have_trailing_slash: bool,
}

impl Rivals {
    fn add(&mut self, other: Self) {
        self.exist |= other.exist;
        self.have_capitals |= other.have_capitals;
        self.have_trailing_slash |= other.have_trailing_slash;
    }
}

/// One way in which a lenient upstream reads a path.
#[derive(Clone, Copy)]
struct Reading<'a> {
    path: &'a str,
    /// The path in lower case, if the upstream ignores case.
    lowercase: Option<&'a str>,
    adds_slash: bool,
}

impl Reading<'_> {
    /// Like [`Entry::fits_path`].
    fn fits<T>(self, entry: &Entry<T>) -> bool {
        match (&entry.matches().path, self.lowercase) {
            // A route for `/.*/` or `/{name}/` must not claim every file, such as `/robots.txt`.
            (Path::Regex(_), _) if self.adds_slash => false,
            (Path::Template(_), _) if self.adds_slash => entry.literal_segments() > 0,
            (Path::Regex(regex), Some(lowercase)) => {
                let pattern = regex.pattern();
                pattern.is_match_ignoring_case(lowercase)
                    || (lowercase != self.path && pattern.is_match_ignoring_case(self.path))
            }
            _ => entry.fits_path(self.path),
        }
    }
}

impl<T> Table<T> {
    /// Enables the check for path variants, in time that is linear in the number of routes.
    pub fn with_variants(mut self, document: &GatewayConfiguration, route_of: fn(&T) -> &Route) -> Self {
        for node in &mut self.nodes {
            for (segment, child) in &node.children {
                let lower = lowercase(segment);
                if *lower != **segment {
                    node.capitalized.entry(lower.into()).or_default().push(*child);
                }
            }
        }

        let by_route = document.quotas.iter().filter(|quota| quota.key.contains(&KeyPart::Route));
        let by_route: FxHashSet<&str> = by_route.map(|quota| quota.name.as_str()).collect();
        for entry in &mut self.entries {
            let charges = &route_of(&entry.value).charges;
            entry.exposure.has_quota_by_route = charges.iter().any(|it| by_route.contains(it.quota.as_str()));
        }

        let upstreams = &document.upstreams;
        let numbers = service_numbers(upstreams);
        for entry in &mut self.entries {
            let names = route_of(&entry.value).upstreams();
            entry.exposure.services = names.filter_map(|name| numbers.get(name.as_str()).copied()).collect();
            entry.exposure.services.sort_unstable();
        }

        // The routes of a service are rivals unless they all have the same guards. A blocking route is a
        // rival of all routes.
        let mut blocking = Rivals::default();
        let mut by_service = vec![Rivals::default(); upstreams.len()];
        let mut first_guards: Vec<Option<Guards<'_>>> = vec![None; upstreams.len()];
        for entry in &self.entries {
            let route = route_of(&entry.value);
            let path = route.matches.path.text();
            let own = Rivals {
                exist: true,
                have_capitals: may_have_capitals(&decoded(path)),
                have_trailing_slash: path != "/" && path.ends_with('/'),
            };
            if route.is_blocking() {
                blocking.add(own);
            }

            let guards = Guards::of(route);
            for &service in &entry.exposure.services {
                let exist = *first_guards[service].get_or_insert(guards) != guards;
                by_service[service].add(Rivals { exist, ..own });
            }
        }

        for entry in &mut self.entries {
            let Exposure { services, rivals, .. } = &mut entry.exposure;
            for &service in services.iter() {
                rivals.add(blocking);
                if by_service[service].exist {
                    rivals.add(by_service[service]);
                }
            }
        }
        self
    }

    /// The route that serves a request: `matched`, unless the path is a variant of a protected one.
    /// `has_claims` is as in [`Table::find`].
    #[inline]
    pub(crate) fn resolve_variant<'t, 'p>(
        &'t self,
        matched: Candidate<'t, T>,
        request: &MatchInput<'_>,
        spelled: Option<&'p NormalizedPath>,
        route_of: fn(&T) -> &Route,
        has_claims: &mut dyn FnMut(&Entry<T>) -> bool,
    ) -> Result<&'t Entry<T>, Ambiguity<'t, 'p, T>> {
        let rivals = matched.entry.exposure.rivals;
        let may_be_variant = rivals.exist
            && (rivals.have_capitals
                || rivals.have_trailing_slash
                || spelled.is_some()
                || matches!(request.path.as_bytes(), [_, .., b'/'])
                || may_have_capitals(request.path));
        if !may_be_variant {
            return Ok(matched.entry);
        }

        let serving = matched.entry;
        VariantSearch { table: self, matched, serving, request, route_of, has_claims, harmless: None }
            .resolve(spelled)
    }

    /// Like [`Table::descend`], for a path in lower case and routes in any case.
    fn descend_ignoring_case<'t>(
        &'t self,
        at: usize,
        rest: Option<&str>,
        visit: &mut impl FnMut(&'t Bucket),
    ) {
        let node = &self.nodes[at];
        node.below.visit(visit);
        let Some(rest) = rest else { return node.here.visit(visit) };

        let (segment, remainder) = super::split_segment(rest);
        let capitalized = node.capitalized.get(segment).into_iter().flatten();
        for child in node.children.get(segment).into_iter().chain(capitalized) {
            self.descend_ignoring_case(*child, remainder, visit);
        }
        if !segment.is_empty() {
            if let Some(child) = node.capture {
                self.descend_ignoring_case(child, remainder, visit);
            }
            node.beyond.visit(visit);
        }
    }
}

/// The lookups for one request.
struct VariantSearch<'t, 'r, T> {
    table: &'t Table<T>,
    matched: Candidate<'t, T>,
    /// The route whose guards would apply.
    serving: &'t Entry<T>,
    request: &'r MatchInput<'r>,
    route_of: fn(&T) -> &Route,
    has_claims: &'r mut dyn FnMut(&Entry<T>) -> bool,
    /// The last rival whose guards the request does not avoid. Most readings lead to the same rival.
    harmless: Option<&'t Entry<T>>,
}

impl<'t, T> VariantSearch<'t, '_, T> {
    #[inline(never)]
    fn resolve<'p>(
        mut self,
        spelled: Option<&'p NormalizedPath>,
    ) -> Result<&'t Entry<T>, Ambiguity<'t, 'p, T>> {
        let matched = self.matched.entry;
        let Some((protected, needed)) = self.run(spelled) else { return Ok(matched) };

        // Unusual path forms have been checked only for the matched route.
        let is_plain =
            spelled.is_none_or(|it| it.interpretations.is_empty() && it.escapes == Escapes::default());
        if is_plain && self.can_hand_over_to(protected) {
            // Another reading may belong to a third route, with further guards.
            self.serving = protected;
            self.harmless = None;
            if self.run(spelled).is_none() {
                return Ok(protected);
            }
        }
        Err(Ambiguity::Variant { matched, protected, needed })
    }

    /// Whether `protected` can serve the request. That keeps Django's redirect from `/login` to `/login/`
    /// working, and a page `/Search` beside a rate-limited `/search`.
    fn can_hand_over_to(&self, protected: &Entry<T>) -> bool {
        let path = self.request.path;
        let own = (self.route_of)(&self.matched.entry.value);
        let theirs = (self.route_of)(&protected.value);

        // The groups of a regular expression capture nothing from a variant.
        let has_groups =
            matches!(theirs.matches.path, Path::Regex(_)) && !theirs.matches.path.capture_names().is_empty();
        let forwards_alike = !has_groups
            && protected.exposure.services == self.matched.entry.exposure.services
            && own.rewrite == theirs.rewrite
            && paths::for_upstream(own, path) == paths::for_upstream(theirs, path);
        let lacks_slash = !path.ends_with('/') && theirs.matches.path.text().ends_with('/');

        let own = Guards::of(own);
        let theirs = Guards::of(theirs);
        forwards_alike
            && !theirs.lack_any_of(&own.without_limits(), self.request)
            && (lacks_slash || !own.lack_any_of(&theirs.without_limits(), self.request))
    }

    /// The route that the request avoids, and the `accept` value that would allow it.
    fn run(&mut self, spelled: Option<&NormalizedPath>) -> Option<(&'t Entry<T>, Accept)> {
        let Some(spelled) = spelled else { return self.check_path(self.request.path) };

        let prefix = self.matched.entry.prefix_to_strip();
        let shortened = prefix.map(|prefix| readings_without_host(prefix, spelled)).unwrap_or_default();
        spelled.readings().chain(shortened.iter().map(String::as_str)).find_map(|path| self.check_path(path))
    }

    /// An upstream may ignore the case, the trailing slash or both, and each reading can select another
    /// route.
    fn check_path(&mut self, path: &str) -> Option<(&'t Entry<T>, Accept)> {
        if let Some(protected) = self.check_other_case(path, false) {
            return Some((protected, Accept::OtherCase));
        }

        let entry = self.matched.entry;
        let adds_slash = !path.ends_with('/');
        if entry.accepts(Accept::TrailingSlash) || (adds_slash && !entry.exposure.rivals.have_trailing_slash)
        {
            return None;
        }
        let other: Cow<'_, str> =
            if adds_slash { [path, "/"].concat().into() } else { path.trim_end_matches('/').into() };
        if let Some(protected) = self.check(Reading { path: &other, lowercase: None, adds_slash }) {
            return Some((protected, Accept::TrailingSlash));
        }
        Some((self.check_other_case(&other, adds_slash)?, Accept::OtherCase))
    }

    fn check_other_case(&mut self, path: &str, adds_slash: bool) -> Option<&'t Entry<T>> {
        let entry = self.matched.entry;
        if entry.accepts(Accept::OtherCase) {
            return None;
        }

        let lower = lowercase(path);
        if lower == path && !entry.exposure.rivals.have_capitals {
            return None;
        }
        self.check(Reading { path, lowercase: Some(&lower), adds_slash })
    }

    fn check(&mut self, reading: Reading<'_>) -> Option<&'t Entry<T>> {
        let rival = self.best_rival(reading)?;
        if self.harmless.is_some_and(|it| std::ptr::eq(it, rival)) {
            return None;
        }

        let own = (self.route_of)(&self.serving.value);
        let theirs = (self.route_of)(&rival.value);
        if Guards::of(own).lack_any_of(&Guards::of(theirs), self.request)
            && !are_twins(self.matched.entry.matches(), &theirs.matches)
        {
            return Some(rival);
        }
        self.harmless = Some(rival);
        None
    }

    /// The route that would take this reading from the matched route, among those that share its upstream or
    /// block the path.
    fn best_rival(&mut self, reading: Reading<'_>) -> Option<&'t Entry<T>> {
        let Self { table, matched, request, route_of, .. } = *self;
        let scope = table.scope(request.listener, request.host);
        let is_rival = |entry: &Entry<T>| {
            let own = &matched.entry.exposure.services;
            entry.exposure.services.iter().any(|it| own.binary_search(it).is_ok())
                || route_of(&entry.value).is_blocking()
        };

        let mut best = matched;
        let mut visit = |bucket: &'t Bucket| {
            for (host, indexes) in bucket.of_host(request.host).filter(|(fit, _)| scope.admits(*fit)) {
                for index in indexes {
                    let entry = &table.entries[*index];
                    let next = Candidate::new(entry, host, request.method);
                    if std::ptr::eq(entry, best.entry) || !next.is_preferred_to(&best) {
                        // As in `Table::search`, a better route can follow only for HEAD.
                        if request.method == "HEAD" {
                            continue;
                        }
                        break;
                    }

                    if is_rival(entry)
                        && entry.fits_labels(host, request.host)
                        && entry.fits_method(request.method)
                        && reading.fits(entry)
                        && entry.unmet(request).is_none()
                        && (!entry.has_claims() || (self.has_claims)(entry))
                    {
                        best = next;
                    }
                }
            }
        };
        match reading.lowercase {
            Some(path) => {
                let rest = path.strip_prefix('/').filter(|rest| !rest.is_empty())?;
                table.descend_ignoring_case(scope.root, Some(rest), &mut visit);
            }
            None => table.walk(scope.root, reading.path, &mut visit),
        }
        (!std::ptr::eq(best.entry, matched.entry)).then_some(best.entry)
    }
}

/// By the name of the upstream. One service often has several upstreams, for example with different timeouts.
fn service_numbers(upstreams: &[Upstream]) -> FxHashMap<&str, usize> {
    let mut by_endpoints = FxHashMap::default();
    let mut numbers = FxHashMap::default();
    for (index, upstream) in upstreams.iter().enumerate() {
        let set = upstream.endpoint_set.as_ref().map(|name| name.as_str());
        let mut addresses: Vec<_> = upstream.endpoints.iter().map(|it| (it.host.as_str(), it.port)).collect();
        addresses.sort_unstable();
        numbers.insert(upstream.name.as_str(), *by_endpoints.entry((set, addresses)).or_insert(index));
    }
    numbers
}

/// Whether two routes differ only in the case or trailing slash of their paths, which shows that the operator
/// distinguishes them.
fn are_twins(one: &Match, other: &Match) -> bool {
    let spelling = |path: &Path| decoded(path.text().trim_end_matches('/')).to_lowercase();
    one.path.kind() == other.path.kind()
        && spelling(&one.path) == spelling(&other.path)
        && *one == Match { path: one.path.clone(), ..other.clone() }
}

#[inline]
fn may_have_capitals(text: &str) -> bool {
    text.bytes().any(|byte| byte.is_ascii_uppercase() || !byte.is_ascii())
}

fn lowercase(text: &str) -> Cow<'_, str> {
    if may_have_capitals(text) { text.to_lowercase().into() } else { text.into() }
}

#[cfg(test)]
mod tests;
