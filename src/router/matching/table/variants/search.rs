//! The lookups for one request that may be a variant of a protected one.

use std::borrow::Cow;
use std::collections::BTreeSet;

use config::path::Path;
use config::path_normalization::{Escapes, Interpretation, NormalizedPath, decoded};
use config::route::{Accept, Match, Route};
use message::{paths, readings};

use super::guards::Guards;
use super::lowercase;
use crate::matching::ambiguous_paths::Ambiguity;
use crate::matching::entry::{Candidate, Entry};
use crate::matching::match_input::MatchInput;
use crate::matching::table::{Bucket, Table};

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

pub(super) struct VariantSearch<'t, 'r, T> {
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

/// A method with which the request may run, and the route that a variant of the path has to beat.
struct Incumbent<'t, 'm, T> {
    method: &'m str,
    route: Option<Candidate<'t, T>>,
}

impl<'t, 'r, T> VariantSearch<'t, 'r, T> {
    pub(super) fn new(
        table: &'t Table<T>,
        matched: Candidate<'t, T>,
        request: &'r MatchInput<'r>,
        route_of: fn(&T) -> &Route,
        has_claims: &'r mut dyn FnMut(&Entry<T>) -> bool,
    ) -> Self {
        Self { table, matched, serving: matched.entry, request, route_of, has_claims, harmless: None }
    }

    #[inline(never)]
    pub(super) fn resolve(
        mut self,
        spelled: Option<&NormalizedPath>,
    ) -> Result<&'t Entry<T>, Ambiguity<'t, T>> {
        let matched = self.matched.entry;
        let MatchInput { method, headers, query, form_methods, .. } = *self.request;
        let overrides = if matched.exposure.rivals.have_methods {
            readings::method_overrides(method, headers, query, form_methods)
        } else {
            BTreeSet::new()
        };
        if overrides.len() > 1 {
            return Err(Ambiguity::SeveralOverrides(matched));
        }
        let other_method = overrides.first().map(String::as_str);
        let other_paths = spelled.map_or_default(|it| readings::other_paths(it, matched.prefix_to_strip()));

        let Err(ambiguity) = self.check_all(&other_paths, other_method) else { return Ok(matched) };
        let Some(protected) = self.substitute(&ambiguity, spelled) else { return Err(ambiguity) };

        // Another reading may belong to a third route, with further guards.
        self.serving = protected;
        self.harmless = None;
        match self.check_all(&other_paths, other_method) {
            Ok(()) => Ok(protected),
            Err(_) => Err(ambiguity),
        }
    }

    /// The protected route, if it can serve the request instead of the matched one.
    fn substitute(
        &self,
        ambiguity: &Ambiguity<'t, T>,
        spelled: Option<&NormalizedPath>,
    ) -> Option<&'t Entry<T>> {
        // Unusual path forms have been checked only for the matched route.
        let other_paths = spelled.map_or(&[][..], |it| &it.interpretations);
        let is_plain = spelled.is_none_or(|it| it.escapes == Escapes::default())
            && other_paths.iter().all(|it| it.keeps_parameters);

        let (protected, can_serve) = match *ambiguity {
            Ambiguity::Variant { protected, .. } => {
                (protected, other_paths.is_empty() && self.can_serve_variant(protected))
            }
            Ambiguity::Parameters(protected) | Ambiguity::Override(protected) => {
                (protected, self.has_all_guards(protected))
            }
            _ => return None,
        };
        (is_plain && can_serve && self.forwards_alike(protected)).then_some(protected)
    }

    fn forwards_alike(&self, protected: &Entry<T>) -> bool {
        let path = self.request.path;
        let own = (self.route_of)(&self.matched.entry.value);
        let theirs = (self.route_of)(&protected.value);

        // The groups of a regular expression capture nothing from a variant.
        let has_groups =
            matches!(theirs.matches.path, Path::Regex(_)) && !theirs.matches.path.capture_names().is_empty();
        !has_groups
            && protected.exposure.services == self.matched.entry.exposure.services
            && (own.upstreams().next().is_some() || own.action == theirs.action)
            && own.rewrite == theirs.rewrite
            && paths::for_upstream(own, path) == paths::for_upstream(theirs, path)
    }

    /// Keeps Django's redirect from `/login` to `/login/` working, and a page `/Search` beside a rate-limited
    /// `/search`.
    fn can_serve_variant(&self, protected: &Entry<T>) -> bool {
        let lacks_slash = !self.request.path.ends_with('/') && protected.matches().path.text().ends_with('/');
        let own = self.guards_of(self.matched.entry);
        let theirs = self.guards_of(protected);

        !theirs.lack_any_of(&own.without_limits(), self.request)
            && (lacks_slash || !own.lack_any_of(&theirs.without_limits(), self.request))
    }

    /// The upstream may just as well ignore a parameter or an override, so `protected` must do all that the
    /// matched route does.
    fn has_all_guards(&self, protected: &Entry<T>) -> bool {
        let own = (self.route_of)(&self.matched.entry.value);
        let theirs = (self.route_of)(&protected.value);
        own.headers == theirs.headers && !Guards::of(theirs).lack_any_of(&Guards::of(own), self.request)
    }

    fn guards_of<'e>(&self, entry: &'e Entry<T>) -> Guards<'e> {
        Guards::of((self.route_of)(&entry.value))
    }

    /// Checks every combination of a path and a method.
    fn check_all(
        &mut self,
        other_paths: &[Interpretation],
        other_method: Option<&str>,
    ) -> Result<(), Ambiguity<'t, T>> {
        let others = other_paths.iter().map(|it| (it.path.as_str(), it.keeps_parameters));
        let all_paths = others.chain([(self.request.path, false)]);

        for (path, keeps_parameters) in all_paths.clone() {
            self.check_sent_method(path, keeps_parameters)?;
        }

        let Some(method) = other_method else { return Ok(()) };
        for (path, keeps_parameters) in all_paths {
            self.check_override(method, path, keeps_parameters)?;
        }
        Ok(())
    }

    fn check_sent_method(&mut self, path: &str, keeps_parameters: bool) -> Result<(), Ambiguity<'t, T>> {
        let mut incumbent = Incumbent { method: self.request.method, route: Some(self.matched) };
        if keeps_parameters && self.forwards_parameters(path) {
            incumbent = self.incumbent(incumbent.method, path);
            if let Some(rival) = incumbent.route
                && self.is_exception_to(rival.entry)
            {
                return Err(Ambiguity::Parameters(rival.entry));
            }
        }

        match self.check_variants(&incumbent, path) {
            Some((protected, needed)) => {
                Err(Ambiguity::Variant { matched: self.matched.entry, protected, needed })
            }
            None => Ok(()),
        }
    }

    fn check_override(
        &mut self,
        method: &str,
        path: &str,
        keeps_parameters: bool,
    ) -> Result<(), Ambiguity<'t, T>> {
        if keeps_parameters && !self.forwards_parameters(path) {
            return Ok(());
        }

        let incumbent = self.incumbent(method, path);
        match incumbent.route {
            Some(rival) if self.avoids(rival.entry) => return Err(Ambiguity::Override(rival.entry)),
            None if path == self.request.path => return Err(Ambiguity::UnlistedOverride(self.matched.entry)),
            _ => {}
        }

        match self.check_variants(&incumbent, path) {
            Some((protected, _)) => Err(Ambiguity::Override(protected)),
            None => Ok(()),
        }
    }

    /// A parameter in a segment that the route strips or replaces never reaches the upstream.
    fn forwards_parameters(&self, path: &str) -> bool {
        paths::for_upstream((self.route_of)(&self.matched.entry.value), path).contains(';')
    }

    /// Whether the serving route exempts requests from a guard of `rival`. A route that replaces only the
    /// limits of `rival`, with guards of its own, does not.
    fn is_exception_to(&mut self, rival: &'t Entry<T>) -> bool {
        let own = self.guards_of(self.serving);
        let theirs = self.guards_of(rival);
        let replaces_limits = !own.lack_any_of(&theirs.without_limits(), self.request)
            && theirs.lack_any_of(&own, self.request);
        !replaces_limits && self.avoids(rival)
    }

    /// Routes a reading that the matched route may not match at all.
    fn incumbent<'m>(&mut self, method: &'m str, path: &str) -> Incumbent<'t, 'm, T> {
        let reading = Reading { path, lowercase: None, adds_slash: false };
        Incumbent { method, route: self.best_rival(&Incumbent { method, route: None }, reading) }
    }

    /// An upstream may ignore the case, the trailing slash or both, and each reading can select another
    /// route. Returns the route that the request avoids, and the `accept` value that would allow it.
    fn check_variants(
        &mut self,
        incumbent: &Incumbent<'t, '_, T>,
        path: &str,
    ) -> Option<(&'t Entry<T>, Accept)> {
        if let Some(protected) = self.check_other_case(incumbent, path, false) {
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
        if let Some(protected) = self.check(incumbent, Reading { path: &other, lowercase: None, adds_slash })
        {
            return Some((protected, Accept::TrailingSlash));
        }
        Some((self.check_other_case(incumbent, &other, adds_slash)?, Accept::OtherCase))
    }

    fn check_other_case(
        &mut self,
        incumbent: &Incumbent<'t, '_, T>,
        path: &str,
        adds_slash: bool,
    ) -> Option<&'t Entry<T>> {
        let entry = self.matched.entry;
        if entry.accepts(Accept::OtherCase) {
            return None;
        }

        let lower = lowercase(path);
        if lower == path && !entry.exposure.rivals.have_capitals {
            return None;
        }
        self.check(incumbent, Reading { path, lowercase: Some(&lower), adds_slash })
    }

    fn check(&mut self, incumbent: &Incumbent<'t, '_, T>, reading: Reading<'_>) -> Option<&'t Entry<T>> {
        let rival = self.best_rival(incumbent, reading)?.entry;
        self.avoids(rival).then_some(rival)
    }

    /// Whether `rival` has a guard that the serving route lacks.
    fn avoids(&mut self, rival: &'t Entry<T>) -> bool {
        if std::ptr::eq(rival, self.matched.entry) || self.harmless.is_some_and(|it| std::ptr::eq(it, rival))
        {
            return false;
        }

        if self.guards_of(self.serving).lack_any_of(&self.guards_of(rival), self.request)
            && !are_twins(self.matched.entry.matches(), rival.matches())
        {
            return true;
        }
        self.harmless = Some(rival);
        false
    }

    /// The route that would take this reading from that of `incumbent`, among those that share the upstream of
    /// the matched route or block the path.
    fn best_rival(
        &mut self,
        incumbent: &Incumbent<'t, '_, T>,
        reading: Reading<'_>,
    ) -> Option<Candidate<'t, T>> {
        let Self { table, matched, request, route_of, .. } = *self;
        let method = incumbent.method;
        let scope = table.scope(request.listener, request.host);
        let is_rival = |entry: &Entry<T>| {
            let own = &matched.entry.exposure.services;
            entry.exposure.services.iter().any(|it| own.binary_search(it).is_ok())
                || super::guards::blocks_its_path(route_of(&entry.value))
        };

        let mut found: Option<Candidate<'t, T>> = None;
        let mut visit = |bucket: &'t Bucket| {
            for (host, indexes) in bucket.of_host(request.host).filter(|(fit, _)| scope.admits(*fit)) {
                for index in indexes {
                    let entry = &table.entries[*index];
                    let next = Candidate::new(entry, host, method);
                    if let Some(best) = found.or(incumbent.route)
                        && (std::ptr::eq(entry, best.entry) || !next.is_preferred_to(&best))
                    {
                        // As in `Table::search`, a better route can follow only for HEAD.
                        if method == "HEAD" {
                            continue;
                        }
                        break;
                    }

                    if is_rival(entry)
                        && entry.fits_labels(host, request.host)
                        && entry.fits_method(method)
                        && reading.fits(entry)
                        && entry.unmet(request).is_none()
                        && (!entry.has_claims() || (self.has_claims)(entry))
                    {
                        found = Some(next);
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
        found
    }
}

/// Whether two routes differ only in the case or trailing slash of their paths, which shows that the operator
/// distinguishes them.
fn are_twins(one: &Match, other: &Match) -> bool {
    let spelling = |path: &Path| decoded(path.text().trim_end_matches('/')).to_lowercase();
    one.path.kind() == other.path.kind()
        && spelling(&one.path) == spelling(&other.path)
        && *one == Match { path: one.path.clone(), ..other.clone() }
}
