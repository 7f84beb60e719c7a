//! Finds requests that do not match a protected route, but reach the same path of its upstream through another route.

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
use super::{Analysis, protection};

/// The indexes of the routes that replace their prefix, by upstream and new prefix. A prefix has no trailing `/`.
pub(super) type Rewriters<'a> = BTreeMap<(&'a UpstreamName, String), Vec<usize>>;

pub(super) fn rewriters(routes: &[Route]) -> Rewriters<'_> {
    let mut found = Rewriters::new();
    for (index, route) in routes.iter().enumerate() {
        let prefix = literal_prefix(&route.matches.path);
        let new =
            match (route.rewrite.as_ref().and_then(|rewrite| rewrite.path.as_ref()), &route.matches.path) {
                (Some(NewPath::Template(template)), _) => match template.path() {
                    [Part::Literal(new), Part::Placeholder { .. }] => new.clone(),
                    _ => continue,
                },
                (_, Path::Prefix(_)) => forwarded_path(route, &prefix),
                _ => continue,
            };
        for upstream in route.upstreams().filter(|_| new != prefix) {
            found.entry((upstream, new.trim_end_matches('/').to_owned())).or_default().push(index);
        }
    }
    found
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
        Some(protected.warning(
            format!(
                "Route {protected} matches only HTTPS, so {example} goes to route {open}, which {missing}."
            ),
            "remove `scheme`, or add a route with `scheme: http` that redirects to HTTPS",
        ))
    }

    /// Warns if a wider route rewrites some request to this route's path, as a stripped `/v1` does with `/v1/admin`.
    pub(super) fn open_through_rewrite(&self, protected: &Subject<'_>) -> Option<Diagnostic> {
        let target = forwarded_path(protected.route, protected.paths.first()?);
        for (at, _) in target.trim_end_matches('/').match_indices('/') {
            let (prefix, rest) = target.split_at(at);
            let lists = protected
                .route
                .upstreams()
                .filter_map(|upstream| self.rewriters.get(&(upstream, prefix.to_owned())));
            for open in
                lists.flatten().map(|index| &self.subjects[*index]).take_while(|_| !self.is_exhausted())
            {
                self.spend(1);
                let listeners = protection::missing_listeners(protected.route, open.route);
                let Some(missing) = protection::missing(protected.route, open.route).or(listeners) else {
                    continue;
                };
                // A request on another listener cannot meet the conditions of the protected route.
                let conditions = if listeners.is_some() { open } else { protected };
                let path =
                    format!("{}{rest}", literal_prefix(&open.route.matches.path).trim_end_matches('/'));
                self.spend(super::EXAMPLE_STEPS);
                let Some(example) = Example::all(conditions, open, std::slice::from_ref(&path)).next() else {
                    continue;
                };
                if forwarded_path(open.route, &path) == target
                    && self.winner(&example).is_some_and(|winner| winner.index == open.index)
                {
                    return Some(protected.warning(
                        format!(
                            "Route {protected} can be bypassed through route {open}, which {missing}. For example, {example} \
                             reaches the same upstream as {target}."
                        ),
                        format!("add a route that protects or rejects {path}"),
                    ));
                }
            }
        }
        None
    }
}
