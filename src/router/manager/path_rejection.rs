//! The rejection of a path that is ambiguous, or that its route does not accept.

use std::sync::Arc;

use config::route::Accept;
use message::rejection::{MismatchedSetting, Rejection, RouteMismatch};

use crate::RouteRule;
use crate::matching::ambiguous_paths::Ambiguity;

#[cold]
pub(super) fn of(ambiguity: &Ambiguity<'_, '_, Arc<RouteRule>>) -> Rejection {
    let (Ambiguity::NotAccepted(entry, _)
    | Ambiguity::Another(entry, _)
    | Ambiguity::Variant { protected: entry, .. }) = ambiguity;
    let route = &entry.value().route;

    let setting = match ambiguity {
        Ambiguity::NotAccepted(_, needed) => MismatchedSetting::Accept {
            accepted: route.accept.iter().copied().map(Accept::as_str).collect(),
            needed: needed.as_str(),
        },
        Ambiguity::Another(..) | Ambiguity::Variant { .. } => {
            MismatchedSetting::Path(route.matches.path.to_string())
        }
    };
    RouteMismatch { why: ambiguity.why(), route: route.name.clone(), setting }.into()
}
