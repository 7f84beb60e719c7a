//! The paths that a route's upstream receives.

use config::action::NewPath;
use config::path::Path;
use config::route::Route;
use config::template::Part;
use message::paths;

use super::subject::Subject;

/// The path that the upstream receives.
pub(super) fn forwarded_path(route: &Route, path: &str) -> String {
    match (route.rewrite.as_ref().and_then(|rewrite| rewrite.path.as_ref()), &route.matches.path) {
        (Some(new), matched) => paths::rewrite(new, matched, path),
        (None, Path::Prefix(prefix)) if route.strip_prefix => {
            paths::rooted(paths::after_prefix(prefix, path))
        }
        (None, _) => path.to_owned(),
    }
}

/// The whole segments with which every rewritten path begins. `None` if the route rewrites no path.
pub(super) fn new_prefix(route: &Route) -> Option<String> {
    if let Some(path) = fixed_path(route) {
        return Some(path.to_owned());
    }
    match (template(route), &route.matches.path) {
        ([Part::Literal(first), _, ..], _) => Some(first.rsplit_once('/')?.0.to_owned()),
        ([], Path::Prefix(prefix)) => {
            let new = forwarded_path(route, prefix);
            (new != *prefix).then_some(new)
        }
        _ => None,
    }
}

/// The one path to which the route rewrites all requests.
pub(super) fn fixed_path(route: &Route) -> Option<&str> {
    match (route.rewrite.as_ref()?.path.as_ref()?, template(route)) {
        (NewPath::Path(path), _) => Some(path.as_str()),
        (_, [Part::Literal(path)]) => Some(path.as_str()),
        _ => None,
    }
}

/// The path of the route's rewrite template. Empty if it has none.
pub(super) fn template(route: &Route) -> &[Part] {
    match route.rewrite.as_ref().and_then(|rewrite| rewrite.path.as_ref()) {
        Some(NewPath::Template(template)) => template.path(),
        _ => &[],
    }
}

/// Whether `other` forwards a request for `path` to a path to which `subject` forwards requests too.
pub(super) fn reach_the_same(subject: &Subject<'_>, other: &Route, path: &str) -> bool {
    let reached = forwarded_path(other, path);
    if reached == forwarded_path(subject.route, path) {
        return true;
    }

    match new_prefix(subject.route) {
        None => subject.matches_path(&reached),
        Some(_) if fixed_path(subject.route).is_some() => false,
        Some(prefix) => {
            let rest = reached.strip_prefix(prefix.trim_end_matches('/'));
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        }
    }
}
