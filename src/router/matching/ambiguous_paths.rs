//! Rejects ambiguous paths, to prevent path confusion attacks. Pure.
//!
//! An upstream may interpret a path differently from the gateway: it may strip path parameters differently,
//! split at encoded slashes, or merge slashes. If such an interpretation matches another route, the request
//! is rejected. Otherwise a client could bypass that route's checks.

use std::cmp::Ordering;

use config::path_normalization::NormalizedPath;
use config::route::Accept;

use super::entry::Entry;
use super::match_input::MatchInput;
use super::table::Table;

/// Why a request is rejected because of its path, even if a route matches.
#[derive(Debug)]
pub enum Ambiguity<'t, 'p, T> {
    /// The route does not accept such paths.
    NotAccepted(&'t Entry<T>, Accept),
    /// Interpreted as this path, the request matches another route.
    Another(&'t Entry<T>, &'p str),
}

impl<T> Ambiguity<'_, '_, T> {
    /// The message for the log and the client. It reveals nothing about routes.
    pub fn why(&self) -> &'static str {
        match self {
            Self::NotAccepted(_, Accept::EncodedSlashes) => "the path contains an encoded slash",
            Self::NotAccepted(..) => "the path contains an empty segment",
            Self::Another(..) => "the path is ambiguous",
        }
    }
}

impl<T> Table<T> {
    /// Checks a path for ambiguity, with one route lookup per interpretation. `has_claims` is as in
    /// [`Table::find`].
    pub fn ambiguity<'t, 'p>(
        &'t self,
        request: &MatchInput<'_>,
        spelled: &'p NormalizedPath,
        has_claims: &mut impl FnMut(&Entry<T>) -> bool,
    ) -> Option<Ambiguity<'t, 'p, T>> {
        let best = self.search(request, has_claims).0.best;
        for reading in &spelled.interpretations {
            let request = MatchInput { path: &reading.path, ..*request };
            let Some(other) = self.search(&request, has_claims).0.best else { continue };
            let is_other = match best {
                None => true,
                Some(best) if std::ptr::eq(best.entry, other.entry) => false,
                // Path parameters are not part of a segment, unless keeping them matches a route of higher
                // precedence.
                Some(best) => !reading.keeps_parameters || other.compare(&best).0 == Ordering::Less,
            };
            if is_other {
                return Some(Ambiguity::Another(other.entry, &reading.path));
            }
        }
        let entry = best?.entry;
        let holds = [
            (spelled.has_encoded_slashes, Accept::EncodedSlashes),
            (spelled.has_empty_segments, Accept::EmptySegments),
        ];
        let refused = holds.into_iter().find(|(holds, what)| *holds && !entry.accepts(*what));
        refused.map(|(_, what)| Ambiguity::NotAccepted(entry, what))
    }
}

#[cfg(test)]
mod tests;
