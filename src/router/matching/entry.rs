//! One entry of the route table: whether it matches a request, and its precedence over other matching routes.
//! Pure.

use std::cmp::{Ordering, Reverse};
use std::fmt;

use config::ids::RouteName;
use config::path::{Path, Segment};
use config::route::{Accept, Condition, Match, Route};

use super::match_input::{MatchInput, fits};
use super::table::variants::Exposure;

/// A route and its value.
#[derive(Debug)]
pub struct Entry<T> {
    name: RouteName,
    matches: Match,
    rank: Rank,
    accept: Vec<Accept>,
    strips_prefix: bool,
    /// Its position in `routes`, if it is an ordered route: one that names a listener of the configuration.
    pub(crate) position: Option<usize>,
    pub(super) exposure: Exposure,
    pub(crate) value: T,
}

/// The inputs to route precedence, other than host and name.
#[derive(Debug)]
struct Rank {
    priority: i16,
    kind: Kind,
    literals: usize,
    segments: usize,
    named_methods: bool,
    headers: usize,
    query: usize,
    cookies: usize,
    claims: usize,
    sources: bool,
    listeners: bool,
    scheme: bool,
}

/// Kinds of paths, in order of preference.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Exact,
    Template,
    Prefix,
    Regex,
}

/// How closely a route's host matches a request's. The greater one is preferred: the exact host, then the
/// longest wildcard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HostFit(usize);

impl HostFit {
    pub(crate) const ANY: Self = Self(0);
    pub(crate) const EXACT: Self = Self(usize::MAX);

    /// `below` is the suffix after the `*`.
    pub(crate) fn wildcard(below: &str) -> Self {
        Self(below.len())
    }

    /// For a name, a wildcard or `*`.
    pub(crate) fn of(pattern: &str) -> Self {
        pattern.strip_prefix('*').map_or(Self::EXACT, Self::wildcard)
    }
}

/// A condition of a route that does not hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unmet<'e> {
    Path,
    Host,
    /// The request belongs to this virtual host, which is closer than the route's host, or to none.
    VirtualHost(Option<&'e str>),
    Method,
    /// The header of this name.
    Header(&'e str, &'e Condition),
    /// The query parameter of this name.
    Query(&'e str, &'e Condition),
    /// The cookie of this name.
    Cookie(&'e str, &'e Condition),
    /// The client's address.
    Source,
    Listener,
    Scheme,
    /// The token's claim of this name, and its accepted values.
    Claim(&'e str, &'e [String]),
}

impl<T> Entry<T> {
    pub fn new(route: &Route, value: T) -> Self {
        let matches = &route.matches;
        // A trailing `/` is no literal, or `/{user}/` would take `/admin/` from the prefix `/admin`.
        let is_literal =
            |segment: &Segment<'_>| matches!(segment, Segment::Literal(text) if !text.is_empty());
        let literals = matches.path.segments().filter(is_literal).count();

        let rank = Rank {
            priority: route.priority,
            kind: match &matches.path {
                Path::Exact(_) => Kind::Exact,
                Path::Template(_) => Kind::Template,
                Path::Prefix(_) => Kind::Prefix,
                Path::Regex(_) => Kind::Regex,
            },
            literals,
            segments: matches.path.segments().count(),
            named_methods: !matches.methods.is_empty(),
            headers: matches.headers.len(),
            query: matches.query.len(),
            cookies: matches.cookies.len(),
            claims: matches.claims.len(),
            sources: !matches.sources.is_empty(),
            listeners: !matches.listeners.is_empty(),
            scheme: matches.scheme.is_some(),
        };

        Self {
            name: route.name.clone(),
            matches: matches.clone(),
            rank,
            accept: Accept::WORDS
                .into_iter()
                .map(|(_, what)| what)
                .filter(|what| route.accepts(*what))
                .collect(),
            strips_prefix: route.strip_prefix,
            position: None,
            exposure: Exposure::default(),
            value,
        }
    }

    pub fn name(&self) -> &RouteName {
        &self.name
    }

    pub fn matches(&self) -> &Match {
        &self.matches
    }

    pub fn value(&self) -> &T {
        &self.value
    }

    pub(crate) fn literal_segments(&self) -> usize {
        self.rank.literals
    }

    /// See [`Route::prefix_to_strip`].
    pub(crate) fn prefix_to_strip(&self) -> Option<&str> {
        match &self.matches.path {
            Path::Prefix(prefix) if self.strips_prefix => Some(prefix),
            _ => None,
        }
    }

    /// Whether the route's `accept` list contains `what`.
    pub(crate) fn accepts(&self, what: Accept) -> bool {
        self.accept.contains(&what)
    }

    /// Whether it matches on the token's claims.
    pub(crate) fn has_claims(&self) -> bool {
        !self.matches.claims.is_empty()
    }

    /// The first claim for which the token has no accepted value.
    pub(crate) fn unmet_claim(&self, has: impl Fn(&str, &str) -> bool) -> Option<Unmet<'_>> {
        let mut claims = self.matches.claims.iter();
        let unmet = claims.find(|(name, values)| !values.iter().any(|text| has(name, text)));
        unmet.map(|(name, values)| Unmet::Claim(name, values))
    }

    /// Whether it matches a request that has its path and one of its hosts. Claims are not checked.
    pub(crate) fn is_match(&self, request: &MatchInput<'_>) -> bool {
        self.fits_method(request.method) && self.fits_path(request.path) && self.unmet(request).is_none()
    }

    /// Whether the path matches. The table has compared its segments already.
    pub(crate) fn fits_path(&self, path: &str) -> bool {
        match &self.matches.path {
            Path::Regex(regex) => regex.is_match(path),
            Path::Prefix(_) | Path::Exact(_) | Path::Template(_) => true,
        }
    }

    /// Checks `single_label_wildcards`, with which `*.example.com` matches `a.example.com` but not
    /// `a.b.example.com`. The table has already matched the host, with the result `fit`.
    pub(crate) fn fits_labels(&self, fit: HostFit, host: &str) -> bool {
        if !self.matches.single_label_wildcards || matches!(fit, HostFit::ANY | HostFit::EXACT) {
            return true;
        }

        let HostFit(suffix_bytes) = fit;
        host.find('.') == Some(host.len() - suffix_bytes)
    }

    /// A route for GET also matches HEAD, unless it is ordered.
    pub(crate) fn fits_method(&self, method: &str) -> bool {
        self.matches.methods.is_empty() || self.lists_method(method) || self.matches_head_as_get(method)
    }

    fn lists_method(&self, method: &str) -> bool {
        self.matches.methods.iter().any(|it| it == method)
    }

    /// Whether it matches a HEAD request only because it lists GET.
    fn matches_head_as_get(&self, method: &str) -> bool {
        method == "HEAD" && self.position.is_none() && !self.lists_method("HEAD") && self.lists_method("GET")
    }

    /// The first condition that does not hold, except for path, host, method and claims.
    pub(crate) fn unmet(&self, request: &MatchInput<'_>) -> Option<Unmet<'_>> {
        let Match { headers, query, cookies, .. } = &self.matches;

        for (name, condition) in headers {
            if !fits(condition, request.header(name)) {
                return Some(Unmet::Header(name, condition));
            }
        }

        // For an ordered route, only the first value of a query parameter counts.
        let values_max = if self.position.is_some() { 1 } else { usize::MAX };
        for (name, condition) in query {
            if !fits(condition, request.parameter(name).take(values_max)) {
                return Some(Unmet::Query(name, condition));
            }
        }

        for (name, condition) in cookies {
            if !fits(condition, request.cookie(name)) {
                return Some(Unmet::Cookie(name, condition));
            }
        }

        self.unmet_by_connection(request)
    }

    /// The first condition on the client's address, the listener or the scheme that does not hold.
    #[inline]
    pub(crate) fn unmet_by_connection(&self, request: &MatchInput<'_>) -> Option<Unmet<'_>> {
        let Match { sources, scheme, .. } = &self.matches;

        let address = request.address.to_canonical();
        if !sources.is_empty() && !sources.iter().any(|net| net.contains(&address)) {
            return Some(Unmet::Source);
        }
        if !self.matches.has_listener(request.listener) {
            return Some(Unmet::Listener);
        }
        if scheme.is_some_and(|scheme| scheme != request.scheme) {
            return Some(Unmet::Scheme);
        }
        None
    }
}

/// Why one of two matching routes is preferred. The order is that of the list at the top of `table.rs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Preference {
    /// The higher priority.
    Priority,
    /// An exact path.
    ExactPath,
    /// More literal segments.
    LiteralSegments,
    /// More segments.
    Segments,
    /// A template before a prefix before a regular expression.
    PathKind,
    /// A closer match of the host.
    Host,
    /// It lists methods.
    Methods,
    /// For a HEAD request: it lists HEAD, and not only GET.
    Head,
    /// More conditions on headers.
    Headers,
    /// More conditions on the query.
    Query,
    /// More conditions on cookies.
    Cookies,
    /// More conditions on claims.
    Claims,
    /// It lists source networks.
    Sources,
    /// It lists listeners.
    Listeners,
    /// It names a scheme.
    Scheme,
    /// The first by name.
    Name,
    /// Among ordered routes, the first in the configuration.
    Position,
}

impl fmt::Display for Preference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Priority => "its priority is higher",
            Self::ExactPath => "its path is exact",
            Self::LiteralSegments => "its path has more literal segments",
            Self::Segments => "its path has more segments",
            Self::PathKind => "at equal length a template beats a prefix, and a prefix beats a regex",
            Self::Host => "its host is more specific",
            Self::Methods => "it lists methods",
            Self::Head => "it lists HEAD",
            Self::Headers => "it has more conditions on headers",
            Self::Query => "it has more conditions on the query",
            Self::Cookies => "it has more conditions on cookies",
            Self::Claims => "it has more conditions on claims",
            Self::Sources => "it lists source networks",
            Self::Listeners => "it lists listeners",
            Self::Scheme => "it names a scheme",
            Self::Name => "its name sorts first",
            Self::Position => "it comes first in `routes`",
        })
    }
}

/// A matching route, and how closely it matches the request's host.
pub struct Candidate<'e, T> {
    pub(crate) entry: &'e Entry<T>,
    pub(crate) host: HostFit,
    as_get: bool,
}

impl<T> Clone for Candidate<'_, T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Candidate<'_, T> {}

type Step<T> = (Preference, fn(&Candidate<'_, T>, &Candidate<'_, T>) -> Ordering);

impl<'e, T> Candidate<'e, T> {
    /// For comparing routes as if neither had a host.
    pub fn of_any_host(entry: &'e Entry<T>) -> Self {
        Self { entry, host: HostFit::ANY, as_get: false }
    }

    /// `method` is the request's method.
    pub(crate) fn new(entry: &'e Entry<T>, host: HostFit, method: &str) -> Self {
        Self { entry, host, as_get: entry.matches_head_as_get(method) }
    }

    /// The rules that decide between routes, the most important first.
    const ORDER: [Step<T>; 16] = [
        (Preference::Priority, |a, b| b.entry.rank.priority.cmp(&a.entry.rank.priority)),
        (Preference::ExactPath, |a, b| {
            let exact = |it: &Candidate<'_, T>| Reverse(it.entry.rank.kind == Kind::Exact);
            exact(a).cmp(&exact(b))
        }),
        (Preference::LiteralSegments, |a, b| b.entry.rank.literals.cmp(&a.entry.rank.literals)),
        (Preference::Segments, |a, b| b.entry.rank.segments.cmp(&a.entry.rank.segments)),
        (Preference::PathKind, |a, b| a.entry.rank.kind.cmp(&b.entry.rank.kind)),
        (Preference::Host, |a, b| b.host.cmp(&a.host)),
        (Preference::Methods, |a, b| b.entry.rank.named_methods.cmp(&a.entry.rank.named_methods)),
        (Preference::Head, |a, b| a.as_get.cmp(&b.as_get)),
        (Preference::Headers, |a, b| b.entry.rank.headers.cmp(&a.entry.rank.headers)),
        (Preference::Query, |a, b| b.entry.rank.query.cmp(&a.entry.rank.query)),
        (Preference::Cookies, |a, b| b.entry.rank.cookies.cmp(&a.entry.rank.cookies)),
        (Preference::Claims, |a, b| b.entry.rank.claims.cmp(&a.entry.rank.claims)),
        (Preference::Sources, |a, b| b.entry.rank.sources.cmp(&a.entry.rank.sources)),
        (Preference::Listeners, |a, b| b.entry.rank.listeners.cmp(&a.entry.rank.listeners)),
        (Preference::Scheme, |a, b| b.entry.rank.scheme.cmp(&a.entry.rank.scheme)),
        (Preference::Name, |a, b| a.entry.name.cmp(&b.entry.name)),
    ];

    /// `Less`: this route is preferred. Also returns the rule that decided.
    pub fn compare(&self, other: &Self) -> (Ordering, Preference) {
        // Between ordered routes, only the host and the position in the configuration count.
        if let Some((own, theirs)) = self.entry.position.zip(other.entry.position) {
            return match other.host.cmp(&self.host) {
                Ordering::Equal => (own.cmp(&theirs), Preference::Position),
                order => (order, Preference::Host),
            };
        }

        for (preference, compare) in &Self::ORDER {
            let order = compare(self, other);
            if order.is_ne() {
                return (order, *preference);
            }
        }
        (Ordering::Equal, Preference::Name)
    }

    pub(crate) fn is_preferred_to(&self, other: &Self) -> bool {
        self.compare(other).0 == Ordering::Less
    }
}
