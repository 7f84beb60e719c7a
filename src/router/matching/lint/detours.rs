//! Finds requests that do not match a protected route, but reach the same path of its service because one of
//! two routes rewrites paths.

use std::collections::BTreeMap;

use config::diagnostic::Severity;
use config::path::Path;
use config::route::{Match, Route};
use config::template::Part;

use super::example::Example;
use super::protection::{self, Missing};
use super::subject::Subject;
use super::upstream_paths::{fixed_path, forwarded_path, new_prefix, template};
use super::{Analysis, EXAMPLE_STEPS, reverse_rewrite};

/// The indexes of the routes that rewrite paths, by service and new prefix. A prefix has no trailing `/`.
pub(super) type Rewriters = BTreeMap<(usize, String), Vec<usize>>;

pub(super) fn rewriters(subjects: &[Subject<'_>]) -> Rewriters {
    let mut found = Rewriters::new();
    for subject in subjects {
        let Some(new) = new_prefix(subject.route) else { continue };
        for service in &subject.services {
            found.entry((*service, new.trim_end_matches('/').to_owned())).or_default().push(subject.index);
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

/// Whether `open` deliberately leads to `target`, the first upstream path of `protected`, which is also the
/// prefix of its own upstream paths.
fn shares_on_purpose(open: &Route, protected: &Route, target: &str) -> bool {
    if target.is_empty() {
        // `/paid` and `/free` may both lead to the root. But a route for `/` is meant to protect everything.
        let reaches_any_path = fixed_path(open).is_none() && template(open).len() <= 2;
        return new_prefix(protected).is_some() || !reaches_any_path;
    }
    // Routes share a front controller such as `/index.php`. A route that maps its prefix to the whole of the
    // protected one offers the same API on other terms.
    fixed_path(protected).is_some() || fixed_path(open).is_none()
}

impl Analysis<'_> {
    pub(super) fn check_detours(&self, protected: &Subject<'_>) {
        let Some(first) = protected.paths.first() else { return };
        let target = forwarded_path(protected.route, first);
        let target = target.trim_end_matches('/');

        let prefixes = target.match_indices('/').map(|(at, _)| &target[..at]).chain([target]);
        for prefix in prefixes {
            let lists =
                protected.services.iter().filter_map(|it| self.rewriters.get(&(*it, prefix.to_owned())));
            for open in lists.flatten().map(|index| &self.subjects[*index]) {
                if self.is_exhausted() || !self.report.wants(protected, Severity::Unsafe) {
                    return;
                }
                self.spend(1);
                if prefix != target || !shares_on_purpose(open.route, protected.route, target) {
                    self.check_rewrite_to(protected, open, prefix);
                }
            }
        }

        // Routes often share the root, or a front controller, on purpose.
        let has_own_target = fixed_path(protected.route).is_none()
            && new_prefix(protected.route).is_some_and(|prefix| !prefix.trim_end_matches('/').is_empty());
        if has_own_target {
            self.check_direct_request(protected, target);
        }
    }

    /// Reports that `open`, whose rewritten paths begin with `new_prefix`, reaches a path of `protected`, as a
    /// stripped `/v1` does with `/v1/admin`.
    fn check_rewrite_to(&self, protected: &Subject<'_>, open: &Subject<'_>, new_prefix: &str) {
        self.spend(protection::comparison_steps(protected.route, open.route));
        let of_conditions = protection::missing_conditions(protected.route, open.route);
        let Some(missing) = protection::missing(protected, open).or(of_conditions) else { return };
        if !protection::may_expose(protected, open) {
            return;
        }

        // A request on another listener cannot meet the conditions of the protected route.
        let conditions = if of_conditions.is_some() { open } else { protected };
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

            // An unchanged path is a matter of precedence, which `check_bypass` checks.
            paths.retain(|path| *path != target && forwarded_path(open.route, path) == target);
            if let Some(example) = paths.iter().find_map(|path| self.request_to(open, conditions, path)) {
                return self.report_detour(protected, open, missing, &example, &target);
            }
        }
    }

    /// Reports a wider route that serves `target`, to which `protected` rewrites its path, under that name.
    fn check_direct_request(&self, protected: &Subject<'_>, target: &str) {
        let route = protected
            .route_with(Match { path: Path::Prefix(target.to_owned()), ..protected.route.matches.clone() });
        let renamed = protected.replaced_by(&route);

        // A route for just this path is an exception.
        let rivals = self.rivals(&renamed, |open| {
            protection::may_expose(protected, open)
                && new_prefix(open.route).is_none()
                && open.matches_path(target)
                && !open.has_paths_within(&renamed)
        });
        for open in rivals {
            let of_conditions = protection::missing_conditions(protected.route, open.route);
            let conditions = if of_conditions.is_some() { open } else { protected };
            if let Some(missing) = protection::missing(protected, open).or(of_conditions)
                && !self.is_exhausted()
                && let Some(example) = self.request_to(open, conditions, target)
            {
                self.report_detour(protected, open, missing, &example, target);
            }
        }
    }

    fn report_detour(
        &self,
        protected: &Subject<'_>,
        open: &Subject<'_>,
        missing: Missing,
        example: &Example<'_>,
        target: &str,
    ) {
        let sentence = format!(
            "Route {protected} can be bypassed through route {open}, which {missing}. For example, \
             {example} reaches the same upstream as {target}."
        );

        let path = &example.path;
        let help = if protected.route.matches.path.text() == "/" {
            format!(
                "protect route {open} too, or confine it to its own paths, as in \
                 `rewrite: {{prefix: /public}}`"
            )
        } else if open.is_ordered() {
            format!("before route {open}, add a route with `respond: {{status: 404}}` that covers {path}")
        } else {
            let priority = Route::PRIORITY_MAX.min(open.route.priority + 1);
            format!(
                "add a route with `priority: {priority}` and `respond: {{status: 404}}` that covers {path}"
            )
        };
        self.report.add(protected, protected.finding(Severity::Unsafe, "match", sentence, help));
    }

    /// Upstream paths of `protected`. For `/admin` and the template `/{page*}.php`, they include
    /// `/admin/x.php`.
    fn targets(&self, protected: &Subject<'_>, template: &[Part]) -> Vec<String> {
        let mut paths = protected.paths.clone();
        if let ([first, ..], [_, .., Part::Literal(suffix)]) = (protected.paths.as_slice(), template) {
            let below = ["", "/x"].map(|name| format!("{}{name}{suffix}", first.trim_end_matches('/')));
            paths.extend(below);
        }

        paths.retain(|path| path.starts_with('/') && self.request_to(protected, protected, path).is_some());
        paths.iter().map(|path| forwarded_path(protected.route, path)).collect()
    }

    /// A request for `path` that meets the conditions of both routes, and that `subject` gets.
    fn request_to<'e>(
        &self,
        subject: &'e Subject<'_>,
        other: &'e Subject<'_>,
        path: &str,
    ) -> Option<Example<'e>> {
        // `Example::all` needs some path that lives as long as the routes.
        let placeholder = subject.paths.first().or(other.paths.first())?;
        let mut examples =
            Example::all(other, subject, std::slice::from_ref(placeholder)).map(|mut example| {
                path.clone_into(&mut example.path);
                example
            });
        examples.find(|example| !self.is_exhausted() && self.is_winner(subject, example))
    }
}
