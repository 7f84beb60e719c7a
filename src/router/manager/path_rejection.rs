//! The rejection of a path or a method that is ambiguous, or that its route does not accept.

use std::sync::Arc;

use config::route::Accept;
use message::rejection::{MismatchedSetting, Rejection, RouteMismatch};

use crate::RouteRule;
use crate::matching::ambiguous_paths::Ambiguity;

#[cold]
pub(super) fn of(ambiguity: &Ambiguity<'_, Arc<RouteRule>>) -> Rejection {
    let (Ambiguity::NotAccepted(entry, _)
    | Ambiguity::Another(entry, _)
    | Ambiguity::Variant { protected: entry, .. }
    | Ambiguity::Parameters(entry)
    | Ambiguity::Override(entry)
    | Ambiguity::UnlistedOverride(entry)
    | Ambiguity::SeveralOverrides(entry)) = ambiguity;
    let route = &entry.value().route;

    let setting = match ambiguity {
        Ambiguity::NotAccepted(_, needed) => MismatchedSetting::Accept {
            accepted: route.accept.iter().copied().map(Accept::as_str).collect(),
            needed: needed.as_str(),
        },
        Ambiguity::Another(..) | Ambiguity::Variant { .. } | Ambiguity::Parameters(_) => {
            MismatchedSetting::Path(route.matches.path.to_string())
        }
        Ambiguity::Override(_) | Ambiguity::UnlistedOverride(_) | Ambiguity::SeveralOverrides(_) => {
            MismatchedSetting::Methods(route.matches.methods.clone())
        }
    };
    RouteMismatch { why: ambiguity.why(), route: route.name.clone(), setting }.into()
}
