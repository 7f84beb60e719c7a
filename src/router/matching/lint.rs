//! Finds routes that are valid, but do not get the requests that they were written for. Pure.
//!
//! It builds example requests from the routes, and looks them up in the real route table. So precedence is
//! defined in one place, and every warning comes with a request that shows the problem. The examples are a
//! sample: a conflict on an unusual path can go unnoticed.

mod detours;
mod example;
mod ordered;
mod protection;
mod reverse_rewrite;
mod subject;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use config::action::Action;
use config::diagnostic::{DIAGNOSTICS_MAX, Diagnostic};
use config::listener::Listener;
use config::path::{Path, PathPattern};
use config::route::Route;
use message::paths;

use self::example::Example;
use self::subject::Subject;
use crate::matching::entry::{Candidate, HostFit};
use crate::matching::table::Table;

/// Bounds the analysis, which is quadratic in the routes that overlap. A step is about one comparison of two
/// routes.
const STEPS_MAX: usize = 20_000_000;
/// The steps that building one example request counts as.
const EXAMPLE_STEPS: usize = 20;
/// Redirects by one route that count as a loop.
const REDIRECTS_MAX: usize = 8;

/// At most one warning per route, without positions.
pub fn warnings(listeners: &[Listener], routes: &[Route]) -> Vec<Diagnostic> {
    Analysis::new(listeners, routes, STEPS_MAX).run()
}

/// Like [`warnings`], but continues past a suppressed warning, which therefore does not hide the route's next
/// one.
pub fn warnings_except(
    listeners: &[Listener],
    routes: &[Route],
    is_suppressed: &dyn Fn(&Diagnostic) -> bool,
) -> Vec<Diagnostic> {
    let mut analysis = Analysis::new(listeners, routes, STEPS_MAX);
    analysis.is_suppressed = is_suppressed;
    analysis.run()
}

struct Analysis<'a> {
    subjects: Vec<Subject<'a>>,
    /// Its values are indexes in `subjects`.
    table: Table<usize>,
    rewriters: detours::Rewriters<'a>,
    steps_left: Cell<usize>,
    is_suppressed: &'a dyn Fn(&Diagnostic) -> bool,
}

impl<'a> Analysis<'a> {
    fn new(listeners: &[Listener], routes: &'a [Route], steps: usize) -> Self {
        let table = Table::with_listeners(listeners, routes.iter().zip(0..));
        let subject = |(index, route): (usize, &'a Route)| {
            let mut subject = Subject::new(index, route);
            subject.entry.position = table.is_ordered(&route.matches).then_some(index);
            subject
        };
        Self {
            subjects: routes.iter().enumerate().map(subject).collect(),
            table,
            rewriters: detours::rewriters(routes),
            steps_left: Cell::new(steps),
            is_suppressed: &|_: &Diagnostic| false,
        }
    }

    fn run(&self) -> Vec<Diagnostic> {
        let mut by_route = BTreeMap::new();
        for subject in &self.subjects {
            if self.is_exhausted() || by_route.len() > DIAGNOSTICS_MAX {
                break;
            }
            if subject.entry.position.is_some() {
                by_route.extend(self.check_ordered(subject).map(|warning| (subject.index, warning)));
                continue;
            }

            let own = self
                .never_wins(subject)
                .or_else(|| self.stops_short(subject))
                .or_else(|| self.open_over_http(subject))
                .or_else(|| self.open_through_rewrite(subject))
                .or_else(|| self.loops(subject));
            if let Some(warning) = own {
                by_route.insert(subject.index, warning);
            }

            self.add_bypasses(subject, &mut by_route);
            if let Some(warning) = self.loses_to_prefix(subject) {
                by_route.entry(subject.index).or_insert(warning);
            }
        }

        let mut warnings = Vec::new();
        if self.is_exhausted() {
            warnings.push(Diagnostic::warning_at(
                "routes",
                "Too many routes overlap, so only some were checked for conflicts.",
                "give the routes distinct hosts or path prefixes, or select upstreams with `partition`",
            ));
        }
        warnings.extend(by_route.into_values());
        warnings
    }

    /// Checks in both directions whether the subject and an overlapping route bypass each other's
    /// protections. A route that already has a warning keeps it.
    fn add_bypasses(&self, subject: &Subject<'a>, by_route: &mut BTreeMap<usize, Diagnostic>) {
        let has_other_protections = |other: &Route| {
            self.spend(protection::comparison_steps(subject.route, other));
            protection::missing(subject.route, other).or(protection::missing(other, subject.route)).is_some()
        };

        for other in self.rivals(subject, has_other_protections) {
            for (protected, open) in [(subject, other), (other, subject)] {
                if by_route.len() <= DIAGNOSTICS_MAX && !by_route.contains_key(&protected.index) {
                    by_route.extend(self.bypass(protected, open).map(|warning| (protected.index, warning)));
                }
            }
        }
    }

    /// `None` if the warning is suppressed.
    fn report(&self, warning: Diagnostic) -> Option<Diagnostic> {
        (!(self.is_suppressed)(&warning)).then_some(warning)
    }

    fn spend(&self, steps: usize) {
        self.steps_left.set(self.steps_left.get().saturating_sub(steps));
    }

    fn is_exhausted(&self) -> bool {
        self.steps_left.get() == 0
    }

    /// The route that gets the request.
    fn winner(&self, example: &Example<'_>) -> Option<&Subject<'a>> {
        let (found, compared) =
            self.table.search(&example.input(), &mut |entry| example.has_claims_of(entry));
        self.spend(EXAMPLE_STEPS + compared);
        found.best.map(|best| &self.subjects[best.entry.value])
    }

    /// Warns if other routes get all requests of this one.
    fn never_wins(&self, subject: &Subject<'_>) -> Option<Diagnostic> {
        let mut first = None;
        let mut priority = subject.route.priority;
        for example in Example::all(subject, subject, &subject.paths) {
            let winner = self.winner(&example)?;
            if winner.index == subject.index || !subject.implies_conditions_of(winner) || self.is_exhausted()
            {
                return None;
            }
            priority = priority.max(winner.route.priority);
            first.get_or_insert((example, winner));
        }
        let (example, winner) = first?;
        let mut sentence =
            format!("Route {subject} never gets a request. {}", describe_loss(&example, winner, subject));
        if let Some(missing) = protection::missing(subject.route, winner.route) {
            sentence += &format!(" Route {winner} {missing}.");
        }
        self.report(
            subject.warning(sentence, format!("{}, or remove route {subject}", outrank(subject, priority))),
        )
    }

    /// Warns of a regular expression that never wins on some host, because of that host's route for the
    /// prefix around it.
    fn loses_to_prefix(&self, subject: &Subject<'_>) -> Option<Diagnostic> {
        let Route { matches, priority, .. } = subject.route;
        if !matches!(matches.path, Path::Regex(_)) {
            return None;
        }
        let is_prefix = |other: &Route| {
            matches!(other.matches.path, Path::Prefix(_))
                && other.priority == *priority
                && !other.matches.hosts.is_empty()
        };
        self.rivals(subject, is_prefix).into_iter().take_while(|_| !self.is_exhausted()).find_map(|prefix| {
            let example = Example::all(subject, prefix, &subject.paths).next()?;
            self.winner(&example)
                .filter(|it| it.index == prefix.index && subject.implies_conditions_of(prefix))?;
            let loss = describe_loss(&example, prefix, subject);
            let sentence =
                format!("Route {subject} loses to a wider route on the host {}. {loss}", example.host);
            let help = format!("{}, or limit its `match.hosts` to other hosts", outrank(subject, *priority));
            self.report(subject.warning(sentence, help))
        })
    }

    /// Warns of a regular expression that was probably meant to match the paths below it too, as in nginx and
    /// Kong.
    fn stops_short(&self, subject: &Subject<'_>) -> Option<Diagnostic> {
        let path = &subject.route.matches.path;
        let regex = path.text();
        if !matches!(path, Path::Regex(_)) || regex.ends_with('$') {
            return None;
        }
        let below = [format!("{}/x", subject.paths.first()?.trim_end_matches('/'))];
        if subject.matches_path(&below[0]) {
            return None;
        }
        let examples = || Example::all(subject, subject, &below).take_while(|_| !self.is_exhausted());
        let mut winners = BTreeSet::new();
        let exposed = examples().filter_map(|example| {
            let winner = self.winner(&example).filter(|winner| winners.insert(winner.index))?;
            let missing = protection::missing(subject.route, winner.route)?;
            Some(format!("{example} goes to route {winner}, which {missing}"))
        });
        let mut outcomes: Vec<String> = exposed.collect();
        if outcomes.is_empty() {
            if !regex.ends_with('/') {
                return None;
            }
            outcomes.push(format!("{} does not match route {subject}", examples().next()?));
        }

        let covers = |suffix: &&str| {
            PathPattern::parse(&format!("{regex}{suffix}")).is_ok_and(|it| it.is_match(&below[0]))
        };
        let fix = match ["(/.*)?", ".*"].into_iter().find(covers) {
            Some(suffix) => format!("append `{suffix}`"),
            None => "end each alternative with `.*`".to_owned(),
        };
        let report = |outcome: String| {
            self.report(subject.warning(
                format!("A regular expression must match the whole path, so {outcome}."),
                format!("{fix} to match the paths below it too, or append `$` if this is intended"),
            ))
        };
        outcomes.into_iter().find_map(report)
    }

    /// Warns of a redirect whose target the same route redirects again.
    fn loops(&self, subject: &Subject<'_>) -> Option<Diagnostic> {
        let Route { action: Action::Redirect(redirect), matches, .. } = subject.route else { return None };
        // Another port, or a host that the route does not name, may be another server.
        if redirect.port.is_some() || (redirect.host.is_some() && matches.hosts.is_empty()) {
            return None;
        }
        // The new query may be what ends the loop.
        let adds_query =
            matches!(&redirect.path, Some(config::action::NewPath::Template(new)) if !new.query().is_empty());
        if adds_query && !matches.query.is_empty() {
            return None;
        }

        // Follows the redirects of an example request for as long as this route matches them.
        let first = Example::all(subject, subject, &subject.paths).next()?;
        let mut next = first.clone();
        for _ in 0..REDIRECTS_MAX {
            if self.winner(&next)?.index != subject.index {
                return None;
            }
            next.scheme = redirect.scheme.unwrap_or(next.scheme);
            next.host = redirect.host.as_deref().unwrap_or(next.host);
            if redirect.status <= 303 {
                next.method = "GET";
            }
            if let Some(new) = &redirect.path {
                next.path = paths::rewrite(new, &matches.path, &next.path);
            }
        }

        let help = if next.scheme == first.scheme {
            "narrow `match` so that it excludes the target, or add a route for the target"
        } else {
            "add `scheme: http` to `match`"
        };
        self.report(subject.warning(
            format!("Route {subject} matches its own target, so {first} is redirected forever."),
            help,
        ))
    }

    /// The routes that pass `is_rival`, and whose paths can overlap the subject's, and are no longer. In
    /// configuration order.
    fn rivals(&self, subject: &Subject<'_>, is_rival: impl Fn(&Route) -> bool) -> Vec<&Subject<'a>> {
        let matches = &subject.route.matches;
        let has_exact_hosts =
            !matches.hosts.is_empty() && !matches.hosts.iter().any(|host| host.starts_with('*'));

        let mut rivals = Vec::new();
        let mut consider = |entry: usize| {
            self.spend(1);
            let other = &self.subjects[self.table.entries[entry].value];
            if is_rival(other.route) {
                rivals.push(other);
            }
        };

        for bucket in self.table.buckets_along(&matches.path) {
            self.spend(1);
            if has_exact_hosts {
                let lists = matches.hosts.iter().flat_map(|host| bucket.of_host(host));
                lists.flat_map(|(_, entries)| entries).copied().for_each(&mut consider);
            } else {
                bucket.all().for_each(&mut consider);
            }
        }

        rivals.sort_by_key(|rival| rival.index);
        rivals.dedup_by_key(|rival| rival.index);
        rivals
    }

    /// Warns if `open` takes requests from `protected`, and is not written as an exception to it.
    fn bypass(&self, protected: &Subject<'_>, open: &Subject<'_>) -> Option<Diagnostic> {
        let missing = protection::missing(protected.route, open.route)?;
        // `open` takes nothing if it loses even with the closest possible host.
        let at_best = Candidate::new(&open.entry, HostFit::EXACT, "GET");
        if self.is_exhausted() || at_best.compare(&Candidate::of_any_host(&protected.entry)).0.is_gt() {
            return None;
        }

        self.spend(open.hosts.len() * protected.hosts.len());
        let hosts = open.common_hosts(protected);
        if hosts.iter().all(|host| protection::is_exception(open, protected, host)) {
            return None;
        }

        // The warning needs a request that both routes match, and that `open` wins.
        self.spend(EXAMPLE_STEPS * (protected.paths.len() + open.paths.len()));
        let paths = protected.common_paths(open);
        let example =
            Example::all(protected, open, &paths).take_while(|_| !self.is_exhausted()).find(|example| {
                self.winner(example).is_some_and(|winner| winner.index == open.index)
                    && !protection::is_exception(open, protected, example.host)
            })?;

        let mut help = outrank(protected, open.route.priority);
        if open.host_fit(example.host) < protected.host_fit(example.host) {
            help = format!("list the hosts of route {open} in its `match.hosts`, or {help}");
        }
        if open.route.priority == protected.route.priority && !protected.is_within(open) {
            help += &format!("; if this is intended, {}", outrank(open, protected.route.priority));
        }
        let sentence = format!("Route {protected} can be bypassed through route {open}, which {missing}.");
        self.report(
            protected.warning(format!("{sentence} {}", describe_loss(&example, open, protected)), help),
        )
    }
}

fn describe_loss(example: &Example<'_>, winner: &Subject<'_>, loser: &Subject<'_>) -> String {
    let (_, reason) = example.candidate(winner).compare(&example.candidate(loser));
    format!("For example, {example} goes to route {winner}, because {reason}.")
}

/// How to put a route ahead of those with this priority.
fn outrank(subject: &Subject<'_>, priority: i16) -> String {
    if subject.entry.position.is_some() {
        format!("move route {subject} before the other route")
    } else if priority < Route::PRIORITY_MAX {
        format!("give route {subject} `priority: {}`", priority + 1)
    } else {
        format!("give the other route a lower `priority` than route {subject}")
    }
}

#[cfg(test)]
mod tests;
