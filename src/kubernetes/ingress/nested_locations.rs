//! Confines locations to the paths of their Ingress.
//!
//! ingress-nginx nests a `configuration-snippet` in each path, so its locations get only the requests of that
//! path. A route has one condition on the path. So the location must lie within the path, cover it, or have
//! no request in common with it.

use super::Ingress;
use super::regex_path::has_operators;
use super::snippet::{Location, Selector};
use super::spec::{IngressPath, PathType};
use crate::rule::literal_beginning;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Overlap {
    /// The path matches all requests of the location.
    Within,
    /// The location matches all requests of the path.
    Covers,
    Disjoint,
    Partial,
}

#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum NestingError {
    #[error(
        "`{0:.100}` is outside the paths of this Ingress. Write the path as the client sends it, or move \
         the block to the oldest `server-snippet` of the host."
    )]
    Outside(String),
    #[error(
        "`{0:.100}` cannot be confined to the path {1:.100}. Begin it with that path, as in \
         `~ ^/PATH/…`, or move the block to the oldest `server-snippet` of the host."
    )]
    Partial(String, String),
}

/// `paths` are those of the Ingress on one host.
pub(super) fn check<'l>(
    locations: impl IntoIterator<Item = &'l Location>,
    ingress: &Ingress,
    paths: &[IngressPath],
) -> Result<(), NestingError> {
    for location in locations {
        let mut has_effect = ingress.spec.default_backend.is_some();
        for path in paths.iter().filter(|path| !path.is_acme_solver()) {
            match overlap(location, path) {
                Overlap::Within | Overlap::Covers => has_effect = true,
                Overlap::Disjoint => {}
                Overlap::Partial => {
                    return Err(NestingError::Partial(location.id.clone(), path.text().to_owned()));
                }
            }
        }
        if !has_effect {
            return Err(NestingError::Outside(location.id.clone()));
        }
    }
    Ok(())
}

pub(super) fn overlap(location: &Location, path: &IngressPath) -> Overlap {
    let text = path.text().to_ascii_lowercase();
    let literal = if has_operators(&text) { format!("/{}", literal_beginning(&text)) } else { text.clone() };
    let beginning = location.beginning();

    if matches!(location.selector, Selector::Prefix { .. }) && literal.starts_with(&beginning) {
        return Overlap::Covers;
    }

    let is_exact = matches!(location.selector, Selector::Exact(_));
    if path.path_type == PathType::Exact && !has_operators(&text) {
        return match (text.starts_with(&beginning), is_exact) {
            (true, true) if text == beginning => Overlap::Within,
            (true, false) => Overlap::Partial,
            _ => Overlap::Disjoint,
        };
    }

    // `/api` and `/api(/|$)(.*)` match everything below `/api`, but `/api/v[12]` does not.
    let matches_all_below = !text.get(literal.len()..).unwrap_or_default().contains(char::is_alphanumeric);
    let stem = literal.trim_end_matches('/');
    match beginning.strip_prefix(stem) {
        Some(rest) if matches_all_below && (rest.starts_with('/') || (is_exact && rest.is_empty())) => {
            Overlap::Within
        }
        Some(_) => Overlap::Partial,
        None if !is_exact && stem.starts_with(&beginning) => Overlap::Partial,
        None => Overlap::Disjoint,
    }
}
