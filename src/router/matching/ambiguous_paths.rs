//! Rejects ambiguous paths, to prevent path confusion attacks. Pure.
//!
//! An upstream may interpret a path differently from the gateway: it may strip path parameters differently,
//! split at encoded slashes or backslashes, discard control characters, or merge slashes.
//! If such an interpretation matches another route, the request
//! is rejected. Otherwise a client could bypass that route's checks.
//!
//! [`message::readings`] lists the interpretations. Those that ordinary requests have, such as another letter
//! case, follow a narrower rule; see `table/variants.rs`.

use config::path_normalization::NormalizedPath;
use config::route::{Accept, Protections, Route};
use config::template::Variable;
use message::readings;

use super::entry::Entry;
use super::match_input::MatchInput;
use super::table::Table;

/// Why a request is rejected because of its path or a method override, even if a route matches.
#[derive(Debug)]
pub enum Ambiguity<'t, T> {
    /// The route does not accept such paths.
    NotAccepted(&'t Entry<T>, Accept),
    /// Interpreted as this path, the request matches another route.
    Another(&'t Entry<T>, String),
    /// In another letter case, or with or without a trailing slash, the path belongs to a better protected
    /// route.
    Variant { matched: &'t Entry<T>, protected: &'t Entry<T>, needed: Accept },
    /// With its parameters as a part of their segments, the path belongs to this better protected route.
    Parameters(&'t Entry<T>),
    /// With the method of its override, the request belongs to this route, which cannot serve it as it is.
    Override(&'t Entry<T>),
    /// No route sends the method of the override to the upstream of this route, which has matched.
    UnlistedOverride(&'t Entry<T>),
    /// The request has matched this route, and names several other methods.
    SeveralOverrides(&'t Entry<T>),
}

impl<T> Ambiguity<'_, T> {
    /// The message for the log and the client. It reveals nothing about routes.
    pub fn why(&self) -> &'static str {
        match self {
            Self::NotAccepted(_, Accept::EncodedSlashes) => "the path contains an encoded slash",
            Self::NotAccepted(_, Accept::EncodedDots) => "the path contains an encoded dot",
            Self::NotAccepted(_, Accept::EncodedBackslashes) => "the path contains an encoded backslash",
            Self::NotAccepted(_, Accept::EncodedControls) => "the path contains an encoded control character",
            Self::NotAccepted(..) => "the path contains an empty segment",
            Self::Another(..) | Self::Variant { .. } | Self::Parameters(_) => "the path is ambiguous",
            Self::Override(_) | Self::UnlistedOverride(_) => "the method override is not allowed here",
            Self::SeveralOverrides(_) => readings::SEVERAL_OVERRIDES,
        }
    }
}

impl<T> Table<T> {
    /// Checks a path for ambiguity, with one route lookup per interpretation. `has_claims` is as in
    /// [`Table::find`].
    pub fn ambiguity(
        &self,
        request: &MatchInput<'_>,
        path: &NormalizedPath,
        route_of: fn(&T) -> &Route,
        has_claims: &mut impl FnMut(&Entry<T>) -> bool,
    ) -> Option<Ambiguity<'_, T>> {
        let best = self.search(request, has_claims).0.best;

        let stripped_prefix = best.and_then(|best| best.entry.prefix_to_strip());
        for interpretation in readings::other_paths(path, stripped_prefix).iter() {
            let request = MatchInput { path: &interpretation.path, ..*request };
            let Some(other) = self.search(&request, has_claims).0.best else { continue };
            let is_harmless = interpretation.is_cut_early
                && best.is_some_and(|best| can_replace(best.entry, other.entry, route_of));
            let changes_route = match best {
                None => true,
                Some(best) if std::ptr::eq(best.entry, other.entry) => false,
                // A route of lower precedence, such as `/` for `/shop;jsessionid=1`, is compared by its
                // protections later.
                Some(best) => !interpretation.keeps_parameters || other.is_preferred_to(&best),
            };
            if changes_route && !is_harmless {
                return Some(Ambiguity::Another(other.entry, interpretation.path.clone()));
            }
        }

        // No interpretation leads to another route. The route must still accept the unusual spelling.
        let entry = best?.entry;
        let forms = [
            (path.escapes.has_slashes, Accept::EncodedSlashes),
            (path.escapes.has_dots, Accept::EncodedDots),
            (path.escapes.has_backslashes, Accept::EncodedBackslashes),
            (path.escapes.has_controls, Accept::EncodedControls),
            (path.has_empty_segments, Accept::EmptySegments),
        ];
        let (_, form) = forms.into_iter().find(|&(is_present, form)| is_present && !entry.accepts(form))?;
        Some(Ambiguity::NotAccepted(entry, form))
    }
}

/// Whether a request gains nothing by going through `matched` instead of `other`.
fn can_replace<T>(matched: &Entry<T>, other: &Entry<T>, route_of: fn(&T) -> &Route) -> bool {
    let own = route_of(&matched.value);
    let theirs = route_of(&other.value);

    // A route that changes the path hides whatever the upstream has at the original one.
    if theirs.strip_prefix || theirs.rewrite.is_some() {
        return false;
    }
    if other.exposure.has_quota_by_route || depends_on_match(theirs) {
        return false;
    }

    let protections = Protections { matches: &theirs.matches, strip_prefix: false, ..own.protections() };
    protections == theirs.protections()
        && own.action == theirs.action
        && own.headers.response == theirs.headers.response
        && own.cors == theirs.cors
        && own.flags == theirs.flags
        && own.idempotency_keys == theirs.idempotency_keys
        && own.lifecycle == theirs.lifecycle
}

/// Whether a setting can read the path or the route's name, and so has another effect on another route.
fn depends_on_match(route: &Route) -> bool {
    // A name that is not a variable is a capture of the path, or a value.
    let is_from_match = |name: &str| matches!(Variable::named(name), None | Some(Variable::Route));

    route.forward_auth.is_some()
        || route.contract.is_some()
        || route.meter.is_some()
        || route.expressions().next().is_some()
        || route.headers.templates().any(|template| template.names().any(is_from_match))
}

#[cfg(test)]
mod tests;
