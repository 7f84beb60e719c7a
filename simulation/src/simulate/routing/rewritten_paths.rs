//! Finds the path that a client has sent, for a log that has the rewritten one.
//!
//! Envoy Gateway logs `/api/orders` as `/orders` if it strips that prefix. The logged path then leads to the
//! wrong route, so the name of the logged HTTPRoute decides.

use config::action::NewPath;
use config::path::Path;
use config::route::Route;

use super::{CompletedRequest, Router, words};
use crate::simulate::access_log::Entry;

impl<'r> Router<'r> {
    /// The entry with the path from before the rewrite. `None` if the logged path is that one, or the best guess.
    pub fn with_sent_path(&self, entry: &Entry) -> Option<Entry> {
        let http_route = entry.http_route.as_deref()?;
        let logged_path = entry.path.as_deref()?;
        let mut named =
            self.rewriting_routes.iter().filter(|it| is_named_like(it.name.as_str(), http_route)).peekable();
        if named.peek().is_none()
            || self.route_of(entry).is_some_and(|it| is_named_like(it.name.as_str(), http_route))
        {
            return None;
        }

        named.find_map(|route| {
            let sent = Entry { path: Some(undo_new_prefix(route, logged_path)?), ..entry.clone() };
            (self.route_of(&sent)?.name == route.name).then_some(sent)
        })
    }

    /// Adds the other routes that may have rewritten the request to its logged path.
    pub(super) fn add_rewriting_candidates(&self, request: &mut CompletedRequest<'r>, entry: &Entry) {
        let Some(http_route) = entry.http_route.as_deref() else { return };
        let is_name_known = request.candidates.iter().any(|name| is_named_like(name, http_route));

        for route in &self.rewriting_routes {
            let may_be_logged = !is_name_known || is_named_like(route.name.as_str(), http_route);
            if may_be_logged && may_forward(route, &request.target.path) {
                request.candidates.insert(route.name.as_str());
            }
        }
    }

    fn route_of(&self, entry: &Entry) -> Option<&'r Route> {
        let index = self.find(&self.complete(entry).ok()?)?;
        Some(&self.revision.written.routes[index])
    }
}

pub(super) fn rewrites_path(route: &Route) -> bool {
    route.strip_prefix || new_path(route).is_some()
}

fn new_path(route: &Route) -> Option<&NewPath> {
    route.rewrite.as_ref()?.path.as_ref()
}

/// `api` fits the routes `api` and `shop-api-v2`.
fn is_named_like(route: &str, http_route: &str) -> bool {
    words(route).contains(&words(http_route))
}

/// Whether the route rewrites some request to `path`.
fn may_forward(route: &Route, path: &str) -> bool {
    match new_path(route) {
        Some(NewPath::Path(new)) => new == path,
        Some(NewPath::Template(_)) => true,
        Some(NewPath::Prefix(_)) | None => undo_new_prefix(route, path).is_some(),
    }
}

/// `None` unless the route replaces a prefix, and `target` begins with the replacement.
fn undo_new_prefix(route: &Route, target: &str) -> Option<String> {
    let Path::Prefix(old) = &route.matches.path else { return None };
    let new = match new_path(route) {
        None => "",
        Some(NewPath::Prefix(new)) => new.trim_end_matches('/'),
        Some(NewPath::Path(_) | NewPath::Template(_)) => return None,
    };

    let rest = target.strip_prefix(new)?;
    let is_whole_segment = rest.is_empty() || rest.starts_with(['/', '?']);
    is_whole_segment.then(|| format!("{}{rest}", old.trim_end_matches('/')))
}
