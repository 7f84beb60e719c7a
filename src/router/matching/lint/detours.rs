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

/// The paths that `open` may rewrite to `target`.
pub(super) fn requests_for(open: &Subject<'_>, target: &str) -> Vec<String> {
    let new = new_prefix(open.route).unwrap_or_default();
    let Some(rest) = target.strip_prefix(new.trim_end_matches('/')) else { return Vec::new() };

    let old_prefix = literal_prefix(&open.route.matches.path);
    let mut paths = vec![format!("{}{rest}", old_prefix.trim_end_matches('/'))];
    paths.extend(reverse_rewrite::request_paths(open, template(open.route), target));
    paths
}

/// Whether `open`, whose rewritten paths begin with `prefix`, deliberately leads to the paths of `protected`,
/// whose first upstream path is `target`.
fn is_deliberate(open: &Subject<'_>, protected: &Subject<'_>, prefix: &str, target: &str) -> bool {
    let appends_text = template(open.route).len() > 2;
    if protected.route.is_blocking() {
        // It is usual to block the real name of what a rewrite publishes, such as `/v2` or `*.php`.
        let is_regex = matches!(protected.route.matches.path, Path::Regex(_));
        return prefix == target || fixed_path(open.route).is_some() || (appends_text && is_regex);
    }

    // One API may be offered to two kinds of callers, such as those with a key and those with a token.
    let has_other_callers = !protection::is_open(open.route)
        && (protection::missing(open, protected).is_some() || !open.route.matches.sources.is_empty());
    if has_other_callers && serves_all_of(open.route, protected.route) {
        return true;
    }

    // Routes share a front controller such as `/index.php`, and the root page.
    let leads_to_root_page = target.is_empty() && fixed_path(open.route).is_some();
    prefix == target && (fixed_path(protected.route).is_some() || leads_to_root_page || appends_text)
}

/// Whether `open` maps its prefix to the one below which all upstream paths of `protected` are.
fn serves_all_of(open: &Route, protected: &Route) -> bool {
    let own = new_prefix(protected).unwrap_or_else(|| protected.matches.path.text().to_owned());
    fixed_path(open).is_none()
        && new_prefix(open).is_some_and(|theirs| theirs.trim_end_matches('/') == own.trim_end_matches('/'))
}

impl Analysis<'_> {
    pub(super) fn check_detours(&self, protected: &Subject<'_>) {
        if protected.route.is_blocking() {
            for hidden in self.routes_behind(protected) {
                self.check_rewriters(protected, hidden);
            }
            return;
        }
        self.check_rewriters(protected, protected);

        // Routes often share the root, or a front controller, on purpose.
        let has_own_target = fixed_path(protected.route).is_none()
            && new_prefix(protected.route).is_some_and(|prefix| !prefix.trim_end_matches('/').is_empty());
        if has_own_target && let Some(first) = protected.paths.first() {
            let target = forwarded_path(protected.route, first);
            self.check_direct_request(protected, target.trim_end_matches('/'));
        }
    }

    /// The routes that would get the requests of `blocking` without it, and whose services it therefore
    /// guards. A block below a rewritten prefix, such as `/v1/beta`, may be meant for that prefix alone.
    fn routes_behind<'s>(&'s self, blocking: &Subject<'_>) -> Vec<&'s Subject<'s>> {
        // A block of one scheme enforces the other, and hides no path.
        if self.rewriters.is_empty() || blocking.route.matches.scheme.is_some() {
            return Vec::new();
        }

        let is_root = |subject: &Subject<'_>| subject.route.matches.path.text() == "/";
        let mut wider: Vec<&'s Subject<'s>> =
            self.rivals(blocking, |other| !other.services.is_empty() && blocking.has_paths_within(other));
        let mut closer = wider.clone();
        closer.retain(|other| !is_root(other));

        wider.retain(|route| {
            self.spend(EXAMPLE_STEPS + closer.len());
            if self.is_exhausted() || (new_prefix(route.route).is_some() && !is_root(route)) {
                return false;
            }
            let Some(example) = Example::all(blocking, route, &blocking.paths).next() else { return false };
            !closer.iter().any(|other| {
                other.host_fit(example.host).is_some()
                    && other.entry.is_match(&example.input())
                    && example.candidate(other).is_preferred_to(&example.candidate(route))
            })
        });
        wider
    }

    /// Checks the routes that rewrite paths for the service of `forwarding`. That is `protected` itself, or a
    /// route behind it if `protected` blocks its requests.
    fn check_rewriters(&self, protected: &Subject<'_>, forwarding: &Subject<'_>) {
        let Some(first) = protected.paths.first() else { return };
        let target = forwarded_path(forwarding.route, first);
        let target = target.trim_end_matches('/');

        for (prefix, open) in self.rewriters_to(forwarding, target) {
            if self.is_exhausted() || !self.report.wants(protected, Severity::Unsafe) {
                return;
            }
            self.spend(1 + protection::comparison_steps(protected.route, open.route));

            // A blocked path may be served to callers who pass further checks.
            let is_stricter =
                protected.route.is_blocking() && protection::missing(open, forwarding).is_some();
            if !is_stricter
                && protection::may_expose(protected, open)
                && protection::may_expose(forwarding, open)
            {
                self.check_rewrite_to(protected, forwarding.route, open, prefix, target);
            }
        }
    }

    /// The routes that may rewrite a path to `target` on a service of `forwarding`, each with its new prefix.
    pub(super) fn rewriters_to<'s>(
        &'s self,
        forwarding: &'s Subject<'_>,
        target: &'s str,
    ) -> impl Iterator<Item = (&'s str, &'s Subject<'s>)> {
        let services = &forwarding.services;
        let subjects: &'s [Subject<'s>] = &self.subjects;
        let rewriters = &self.rewriters;

        let prefixes = target.match_indices('/').map(move |(at, _)| &target[..at]).chain([target]);
        prefixes.flat_map(move |prefix| {
            let lists = services.iter().filter_map(move |it| rewriters.get(&(*it, prefix.to_owned())));
            lists.flatten().map(move |index| (prefix, &subjects[*index]))
        })
    }

    /// Reports that `open`, whose rewritten paths begin with `new_prefix`, reaches a path of `protected`, as
    /// a stripped `/v1` does with `/v1/admin`. `first_target` is the first upstream path of `protected`.
    fn check_rewrite_to(
        &self,
        protected: &Subject<'_>,
        forwarding: &Route,
        open: &Subject<'_>,
        new_prefix: &str,
        first_target: &str,
    ) {
        let of_conditions = protection::missing_conditions(protected.route, open.route);
        let Some(missing) = protection::missing(protected, open).or(of_conditions) else { return };
        if is_deliberate(open, protected, new_prefix, first_target) {
            return;
        }

        // A request on another listener cannot meet the conditions of the protected route.
        let conditions = if of_conditions.is_some() { open } else { protected };
        for guarded in self.guarded_paths(protected, template(open.route)) {
            let target = forwarded_path(forwarding, &guarded);
            let mut paths = requests_for(open, &target);
            if fixed_path(open.route).is_some() {
                paths.extend(open.paths.first().cloned());
            }
            self.spend(EXAMPLE_STEPS * paths.len());

            // A path that both routes forward alike is a matter of precedence, which other checks cover.
            paths.retain(|path| {
                let is_shared = protected.matches_path(path) && forwarded_path(forwarding, path) == target;
                !is_shared && *path != target && forwarded_path(open.route, path) == target
            });

            // The request gains nothing if an exception, such as one for GET, admits it to the guarded path.
            let is_guarded = |example: &Example<'_>| {
                let mut direct = example.clone();
                direct.path.clone_from(&guarded);
                of_conditions.is_some() || self.is_winner(protected, &direct)
            };
            if let Some(example) =
                paths.iter().find_map(|it| self.request_to(open, conditions, it, &is_guarded))
            {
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
                && let Some(example) = self.request_to(open, conditions, target, &|_| true)
            {
                self.report_detour(protected, open, missing, &example, target);
            }
        }
    }

    pub(super) fn report_detour(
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
        let help = if missing != Missing::RULES_BEFORE_REWRITE && serves_all_of(open.route, protected.route) {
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

    /// Paths whose requests `protected` gets. For `/admin` and the template `/{page*}.php`, they include
    /// `/admin/x.php`.
    fn guarded_paths(&self, protected: &Subject<'_>, template: &[Part]) -> Vec<String> {
        let mut paths = protected.paths.clone();
        if let ([first, ..], [_, .., Part::Literal(suffix)]) = (protected.paths.as_slice(), template) {
            let below = ["", "/x"].map(|name| format!("{}{name}{suffix}", first.trim_end_matches('/')));
            paths.extend(below);
        }

        paths.retain(|path| {
            path.starts_with('/') && self.request_to(protected, protected, path, &|_| true).is_some()
        });
        paths
    }

    /// A wanted request for `path` that meets the conditions of both routes, and that `subject` gets.
    pub(super) fn request_to<'e>(
        &self,
        subject: &'e Subject<'_>,
        other: &'e Subject<'_>,
        path: &str,
        is_wanted: &dyn Fn(&Example<'_>) -> bool,
    ) -> Option<Example<'e>> {
        // `Example::all` needs some path that lives as long as the routes.
        let placeholder = subject.paths.first().or(other.paths.first())?;
        let mut examples =
            Example::all(other, subject, std::slice::from_ref(placeholder)).map(|mut example| {
                path.clone_into(&mut example.path);
                example
            });
        examples
            .find(|example| !self.is_exhausted() && self.is_winner(subject, example) && is_wanted(example))
    }
}
