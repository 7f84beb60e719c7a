//! Finds requests that do not match a protected route, but reach the same path of its upstream through
//! another route.

use std::collections::BTreeMap;

use config::action::{NewPath, Scheme};
use config::diagnostic::Diagnostic;
use config::ids::UpstreamName;
use config::path::Path;
use config::route::Route;
use config::template::Part;
use message::paths;

use super::example::Example;
use super::subject::Subject;
use super::{Analysis, EXAMPLE_STEPS, protection, reverse_rewrite};

/// The indexes of the routes that rewrite paths, by upstream and new prefix. A prefix has no trailing `/`.
pub(super) type Rewriters<'a> = BTreeMap<(&'a UpstreamName, String), Vec<usize>>;

pub(super) fn rewriters(routes: &[Route]) -> Rewriters<'_> {
    let mut found = Rewriters::new();
    for (index, route) in routes.iter().enumerate() {
        let Some(new) = new_prefix(route) else { continue };
        for upstream in route.upstreams() {
            found.entry((upstream, new.trim_end_matches('/').to_owned())).or_default().push(index);
        }
    }
    found
}

/// The whole segments with which every rewritten path begins.
fn new_prefix(route: &Route) -> Option<String> {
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
fn fixed_path(route: &Route) -> Option<&str> {
    match (route.rewrite.as_ref()?.path.as_ref()?, template(route)) {
        (NewPath::Path(path), _) => Some(path.as_str()),
        (_, [Part::Literal(path)]) => Some(path.as_str()),
        _ => None,
    }
}

/// The path of the route's rewrite template. Empty if it has none.
fn template(route: &Route) -> &[Part] {
    match route.rewrite.as_ref().and_then(|rewrite| rewrite.path.as_ref()) {
        Some(NewPath::Template(template)) => template.path(),
        _ => &[],
    }
}

/// What precedes the first capture or wildcard.
fn literal_prefix(path: &Path) -> String {
    match path {
        Path::Regex(regex) => regex.pattern().beginning().0,
        _ => path.text().split('{').next().unwrap_or_default().to_owned(),
    }
}

/// The path that the upstream receives.
fn forwarded_path(route: &Route, path: &str) -> String {
    match (route.rewrite.as_ref().and_then(|rewrite| rewrite.path.as_ref()), &route.matches.path) {
        (Some(new), matched) => paths::rewrite(new, matched, path),
        (None, Path::Prefix(prefix)) if route.strip_prefix => {
            paths::rooted(paths::after_prefix(prefix, path))
        }
        (None, _) => path.to_owned(),
    }
}

impl Analysis<'_> {
    /// Warns if the route is protected only over HTTPS.
    pub(super) fn open_over_http(&self, protected: &Subject<'_>) -> Option<Diagnostic> {
        protected.route.matches.scheme.filter(|scheme| *scheme == Scheme::Https)?;
        let mut example = Example::all(protected, protected, &protected.paths).next()?;
        example.scheme = Scheme::Http;
        // A route that names plain HTTP is deliberate.
        let open = self.winner(&example).filter(|open| open.route.matches.scheme.is_none())?;
        let missing = protection::missing(protected.route, open.route)?;
        open.route.upstreams().find(|upstream| protected.route.upstreams().any(|own| own == *upstream))?;
        self.report(protected.warning(
            format!(
                "Route {protected} matches only HTTPS, so {example} goes to route {open}, which {missing}."
            ),
            "remove `scheme`, or add a route with `scheme: http` that redirects to HTTPS",
        ))
    }

    /// Warns if a wider route rewrites some request to this route's path, as a stripped `/v1` does with
    /// `/v1/admin`.
    pub(super) fn open_through_rewrite(&self, protected: &Subject<'_>) -> Option<Diagnostic> {
        let target = forwarded_path(protected.route, protected.paths.first()?);
        let target = target.trim_end_matches('/');
        let mut prefixes = Vec::from_iter(target.match_indices('/').map(|(at, _)| &target[..at]));
        // Routes often share the root, or a front controller such as `/index.php`, on purpose.
        if !target.is_empty() && fixed_path(protected.route).is_none() {
            prefixes.push(target);
        }

        for prefix in prefixes {
            let lists = protected
                .route
                .upstreams()
                .filter_map(|upstream| self.rewriters.get(&(upstream, prefix.to_owned())));
            for open in
                lists.flatten().map(|index| &self.subjects[*index]).take_while(|_| !self.is_exhausted())
            {
                self.spend(1);
                // A route that maps its prefix to the whole of the protected one offers the same API on other
                // terms.
                if prefix == target && fixed_path(open.route).is_none() {
                    continue;
                }
                if let Some(warning) = self.detour(protected, open, prefix) {
                    return Some(warning);
                }
            }
        }
        None
    }

    /// Warns if `open`, whose rewritten paths begin with `new_prefix`, reaches a path of `protected`.
    fn detour(&self, protected: &Subject<'_>, open: &Subject<'_>, new_prefix: &str) -> Option<Diagnostic> {
        self.spend(protection::comparison_steps(protected.route, open.route));
        let listeners = protection::missing_listeners(protected.route, open.route);
        let missing = protection::missing(protected.route, open.route).or(listeners)?;
        // A request on another listener cannot meet the conditions of the protected route.
        let conditions = if listeners.is_some() { open } else { protected };
        let template = template(open.route);
        let old_prefix = literal_prefix(&open.route.matches.path);

        for target in self.targets(protected, template) {
            let Some(rest) = target.strip_prefix(new_prefix) else { continue };
            let mut paths = vec![format!("{}{rest}", old_prefix.trim_end_matches('/'))];
            paths.extend(reverse_rewrite::request_paths(open, template, &target));
            if fixed_path(open.route).is_some() {
                paths.extend(open.paths.first().cloned());
            }
            self.spend(EXAMPLE_STEPS * paths.len());

            // An unchanged path is a matter of precedence, which `bypass` checks.
            paths.retain(|path| *path != target && forwarded_path(open.route, path) == target);
            let Some(example) = paths.iter().find_map(|path| self.request_to(open, conditions, path)) else {
                continue;
            };
            return self.report(protected.warning(
                format!(
                    "Route {protected} can be bypassed through route {open}, which {missing}. For example, \
                     {example} reaches the same upstream as {target}."
                ),
                format!("add a route that protects or rejects {}", example.path),
            ));
        }
        None
    }

    /// Upstream paths of `protected`. For `/admin` and the template `/{page*}.php`, they include
    /// `/admin/x.php`.
    fn targets(&self, protected: &Subject<'_>, template: &[Part]) -> Vec<String> {
        let Some(first) = protected.paths.first() else { return Vec::new() };
        let mut paths = vec![first.clone()];
        if let [_, .., Part::Literal(suffix)] = template {
            let below = ["", "/x"].map(|name| format!("{}{name}{suffix}", first.trim_end_matches('/')));
            let is_protected = |path: &String| {
                path.starts_with('/') && self.request_to(protected, protected, path).is_some()
            };
            paths.extend(below.into_iter().filter(is_protected));
        }
        paths.iter().map(|path| forwarded_path(protected.route, path)).collect()
    }

    /// A request for `path` that meets the conditions of both routes, if `subject` gets it.
    fn request_to<'e>(
        &self,
        subject: &'e Subject<'_>,
        other: &'e Subject<'_>,
        path: &str,
    ) -> Option<Example<'e>> {
        let paths = if subject.paths.is_empty() { &other.paths } else { &subject.paths };
        let mut example = Example::all(other, subject, paths).next()?;
        example.path = path.to_owned();
        (self.winner(&example)?.index == subject.index).then_some(example)
    }
}
