//! Explains which route matches a request, for `quorumgate route`. Pure.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use config::path_normalization::NormalizedPath;
use config::route::Route;

use super::ambiguous_paths::Ambiguity;
use super::entry::{Candidate, Entry, HostFit, Preference, Unmet};
use super::match_input::MatchInput;
use super::table::{NoMatch, Table};

/// The winning route, and why the others lost.
#[derive(Debug)]
pub struct Explanation<'t, T> {
    pub winner: Result<&'t Entry<T>, NoMatch<'t, T>>,
    /// The other routes that match its path or its host, and why each lost, in order of precedence.
    pub others: Vec<(&'t Entry<T>, Why<'t>)>,
}

/// Why a route was not selected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Why<'t> {
    /// A condition does not hold.
    Unmet(Unmet<'t>),
    /// All conditions hold, but the winner is preferred because of this.
    Lost(Preference),
}

impl<T> Table<T> {
    /// Explains the routing of a request by evaluating every route. `claims` are those of its token, which is
    /// assumed valid.
    pub fn explain<'t>(
        &'t self,
        request: &MatchInput<'_>,
        claims: &BTreeMap<String, Vec<String>>,
    ) -> Explanation<'t, T> {
        let has = |name: &str, text: &str| has(claims, name, text);
        let has_claims = |entry: &Entry<T>| entry.unmet_claim(has).is_none();
        let (searched, _) = self.search(request, &mut { has_claims });
        let best = searched.best;

        let with_path = self.entries_with_path(request);
        let with_host = self.entries_with_host(request);
        let scope = self.scope(request.listener, request.host);

        let mut others = Vec::new();
        for (index, entry) in self.entries.iter().enumerate() {
            let fits_path = with_path.contains(&index);
            let host = with_host.get(&index).copied();
            let wins = best.is_some_and(|best| std::ptr::eq(best.entry, entry));
            let is_in_scope = self.roots_of(entry.matches()).contains(&scope.root);
            let is_near = if is_in_scope { fits_path || host.is_some() } else { fits_path && host.is_some() };
            if wins || !is_near {
                continue;
            }

            let unmet = match host {
                _ if !fits_path => Some(Unmet::Path),
                None => Some(Unmet::Host),
                Some(_) if !is_in_scope => Some(Unmet::Listener),
                Some(host) if !scope.admits(host) => Some(Unmet::VirtualHost(scope.virtual_host)),
                Some(_) if !entry.fits_method(request.method) => Some(Unmet::Method),
                Some(_) => entry.unmet(request).or_else(|| entry.unmet_claim(has)),
            };
            let why = match (unmet, host, best) {
                (None, Some(host), Some(best)) => {
                    Why::Lost(best.compare(&Candidate::new(entry, host, request.method)).1)
                }
                (unmet, ..) => Why::Unmet(unmet.expect("if a route matches, there is a winner")),
            };
            others.push((entry, why));
        }

        let winner = match best {
            Some(best) => Ok(best.entry),
            None => Err(self.no_match(request, searched.lacking, &mut { has_claims })),
        };
        Explanation { winner, others }
    }

    /// The indexes of the entries that match the request's path, on any listener.
    fn entries_with_path(&self, request: &MatchInput<'_>) -> BTreeSet<usize> {
        let mut with_path = BTreeSet::new();
        for root in self.roots() {
            self.walk(root, request.path, &mut |bucket| {
                with_path.extend(bucket.all().filter(|index| self.entries[*index].fits_path(request.path)));
            });
        }
        with_path
    }

    /// The indexes of the entries that match the request's host, each with its closest match.
    fn entries_with_host(&self, request: &MatchInput<'_>) -> BTreeMap<usize, HostFit> {
        let mut with_host: BTreeMap<usize, HostFit> = BTreeMap::new();
        for (host, indexes) in self.buckets().flat_map(|bucket| bucket.of_host(request.host)) {
            for index in indexes.iter().filter(|index| self.entries[**index].fits_labels(host, request.host))
            {
                let closest = with_host.entry(*index).or_insert(host);
                *closest = host.max(*closest);
            }
        }
        with_host
    }
}

impl<T> Table<T> {
    /// Checks the path of a request whose token has these claims. Returns the protected route that serves it
    /// in place of the matching one, if any.
    ///
    /// # Errors
    /// Why the path is rejected.
    pub fn explain_ambiguity<'t>(
        &'t self,
        request: &MatchInput<'_>,
        spelled: Option<&NormalizedPath>,
        claims: &BTreeMap<String, Vec<String>>,
        route_of: fn(&T) -> &Route,
    ) -> Result<Option<&'t Entry<T>>, Ambiguity<'t, T>> {
        let mut has_claims =
            |entry: &Entry<T>| entry.unmet_claim(|name, text| has(claims, name, text)).is_none();
        if let Some(ambiguity) = spelled.and_then(|it| self.ambiguity(request, it, route_of, &mut has_claims))
        {
            return Err(ambiguity);
        }

        let Some(matched) = self.search(request, &mut has_claims).0.best else { return Ok(None) };
        let serving = self.resolve_variant(matched, request, spelled, route_of, &mut has_claims)?;
        Ok((!std::ptr::eq(serving, matched.entry)).then_some(serving))
    }
}

/// Whether a claim has this value.
fn has(claims: &BTreeMap<String, Vec<String>>, name: &str, text: &str) -> bool {
    claims.get(name).is_some_and(|texts| texts.iter().any(|it| it == text))
}

impl Unmet<'_> {
    /// The condition's key, what the request has there, and what `entry` requires.
    pub fn describe<T>(
        self,
        entry: &Entry<T>,
        request: &MatchInput<'_>,
        claims: &BTreeMap<String, Vec<String>>,
    ) -> String {
        let matches = entry.matches();
        let list = |texts: &[String]| texts.join(", ");

        let (key, found, expected) = match self {
            Self::Path => ("path".to_owned(), request.path.to_owned(), {
                format!("{} {}", matches.path.kind(), matches.path.text())
            }),
            Self::Host if matches.single_label_wildcards => {
                ("hosts".to_owned(), request.host.to_owned(), list(&matches.hosts) + " (`*` is one label)")
            }
            Self::VirtualHost(Some(host)) => {
                return format!("hosts: the request belongs to the more specific virtual host {host}");
            }
            Self::VirtualHost(None) => return format!("hosts: the listener does not serve {}", request.host),
            Self::Host => ("hosts".to_owned(), request.host.to_owned(), list(&matches.hosts)),
            Self::Method => ("methods".to_owned(), request.method.to_owned(), list(&matches.methods)),
            Self::Header(name, expected) => {
                (format!("headers.{name}"), values(request.header(name)), expected.to_string())
            }
            Self::Query(name, expected) if entry.position.is_some() => {
                (format!("query.{name}"), values(request.parameter(name).take(1)), expected.to_string())
            }
            Self::Query(name, expected) => {
                (format!("query.{name}"), values(request.parameter(name)), expected.to_string())
            }
            Self::Cookie(name, expected) => {
                (format!("cookies.{name}"), values(request.cookie(name)), expected.to_string())
            }
            Self::Source => {
                let nets: Vec<String> = matches.sources.iter().map(ToString::to_string).collect();
                ("sources".to_owned(), request.address.to_string(), list(&nets))
            }
            Self::Listener if matches.listeners.is_empty() => {
                return format!("listeners: {} serves only the routes that name it", request.listener);
            }
            Self::Listener => {
                let names: Vec<String> = matches.listeners.iter().map(ToString::to_string).collect();
                ("listeners".to_owned(), request.listener.to_owned(), list(&names))
            }
            Self::Scheme => {
                let expected = matches.scheme.map_or("any", |scheme| scheme.as_str());
                ("scheme".to_owned(), request.scheme.as_str().to_owned(), expected.to_owned())
            }
            Self::Claim(name, expected) => {
                let found = claims.get(name).into_iter().flatten();
                let found = values(found.map(|text| Some(Cow::Borrowed(text.as_str()))));
                let expected: Vec<String> = expected.iter().map(|text| format!("{text:?}")).collect();
                (format!("claims.{name}"), found, expected.join(" or "))
            }
        };

        format!("{key}: found {found}, expected {expected}")
    }
}

fn values<'v>(values: impl Iterator<Item = Option<Cow<'v, str>>>) -> String {
    let shown = |value: Option<Cow<'_, str>>| match value {
        Some(value) => format!("{value:?}"),
        None => "an undecodable value".to_owned(),
    };
    let all: Vec<String> = values.map(shown).collect();
    if all.is_empty() { "nothing".to_owned() } else { all.join(", ") }
}
