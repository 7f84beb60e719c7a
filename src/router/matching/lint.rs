//! Finds routes that are valid, but do not get the requests that they were written for. Pure.
//!
//! It builds example requests from the routes, and looks them up in the real route table. So precedence is
//! defined in one place, and every finding has a request that shows the problem. The examples are a sample: a
//! conflict on an unusual path can go unnoticed.
//!
//! A finding is an unsafe setting if its request avoids a protection and reaches the protected service.
//! Otherwise it is a warning.

mod detours;
mod example;
mod fall_through;
mod missed_requests;
mod precedence;
mod protection;
mod redirects;
mod report;
mod reverse_rewrite;
mod rule_detours;
mod subject;
mod upstream_paths;

use std::cell::Cell;

use config::action::Action;
use config::diagnostic::{Diagnostic, Severity};
use config::gateway::GatewayConfiguration;
use config::route::Route;

use self::example::Example;
use self::report::Report;
use self::subject::Subject;
use crate::matching::table::Table;
use crate::matching::table::variants::service_numbers;
use crate::policy::expressions::Programs;

/// Bounds the analysis, which is quadratic in the routes that overlap. A step is about one comparison of two
/// routes.
const STEPS_MAX: usize = 20_000_000;
/// The steps that building one example request counts as.
const EXAMPLE_STEPS: usize = 20;
/// In [`Subject::services`], whatever is behind the proxy that calls the quota service.
const BEHIND_QUOTA_SERVICE: usize = usize::MAX;

/// At most one finding per route, without positions: an unsafe setting if the route has one. The analysis
/// continues past a suppressed finding, which therefore does not hide the route's next one.
pub fn findings(
    configuration: &GatewayConfiguration,
    programs: &Programs,
    is_suppressed: &dyn Fn(&Diagnostic) -> bool,
) -> Vec<Diagnostic> {
    Analysis::new(configuration, programs, is_suppressed, STEPS_MAX).run()
}

struct Analysis<'a> {
    subjects: Vec<Subject<'a>>,
    /// Its values are indexes in `subjects`.
    table: Table<usize>,
    /// The same routes in one tree, whatever their listeners. It only finds routes that overlap.
    by_path: Table<usize>,
    rewriters: detours::Rewriters,
    programs: &'a Programs,
    /// The highest priority of a route with an upstream.
    top_priority: i16,
    steps_left: Cell<usize>,
    report: Report<'a>,
}

impl<'a> Analysis<'a> {
    fn new(
        configuration: &'a GatewayConfiguration,
        programs: &'a Programs,
        is_suppressed: &'a dyn Fn(&Diagnostic) -> bool,
        steps: usize,
    ) -> Self {
        let routes = &configuration.routes;
        let table = Table::with_listeners(&configuration.listeners, routes.iter().zip(0..));
        let forwarding = routes.iter().filter(|route| route.upstreams().next().is_some());
        let top_priority = forwarding.map(|route| route.priority).max();

        let numbers = service_numbers(&configuration.upstreams);
        let mut subjects = Vec::new();
        for (index, route) in routes.iter().enumerate() {
            let services = if is_approval(route, top_priority.is_some()) {
                vec![BEHIND_QUOTA_SERVICE]
            } else {
                route.upstreams().filter_map(|name| numbers.get(name.as_str()).copied()).collect()
            };
            subjects.push(Subject::new(index, route, table.is_ordered(&route.matches), services));
        }

        Self {
            rewriters: detours::rewriters(&subjects),
            programs,
            subjects,
            table,
            by_path: Table::new(routes.iter().zip(0..)),
            top_priority: top_priority.unwrap_or_default(),
            steps_left: Cell::new(steps),
            report: Report::new(is_suppressed),
        }
    }

    fn run(self) -> Vec<Diagnostic> {
        // The first finding of each severity is kept. A comparison can report either of two routes, so the
        // checks of single routes, which explain more, must all have run before.
        let continues = |_: &&Subject<'a>| !self.is_exhausted() && !self.report.is_full();
        for subject in self.subjects.iter().take_while(continues) {
            self.check_alone(subject);
        }
        for subject in self.subjects.iter().take_while(continues) {
            self.compare_with_rivals(subject);
        }

        let mut findings = Vec::from_iter(self.is_exhausted().then(|| self.incomplete()));
        findings.extend(self.report.finish());
        findings
    }

    fn check_alone(&self, subject: &Subject<'a>) {
        self.check_virtual_hosts(subject);
        self.check_foreign_syntax(subject);
        self.check_never_wins(subject);
        self.check_paths_below(subject);
        self.check_detours(subject);
        self.check_rule_detours(subject);
        self.check_loop(subject);
    }

    fn compare_with_rivals(&self, subject: &Subject<'a>) {
        let rivals = self.rivals(subject, |other| {
            self.spend(protection::comparison_steps(subject.route, other.route));
            protection::missing(subject, other).or(protection::missing(other, subject)).is_some()
                || subject.route.redirects_to_https() != other.route.redirects_to_https()
                || fall_through::is_less_restricted(other, subject)
        });
        self.check_fall_through(subject, &rivals);
        for other in rivals.into_iter().filter(|other| other.is_ordered() == subject.is_ordered()) {
            // The other route does not find this one if its own path is shorter.
            for (protected, open) in [(subject, other), (other, subject)] {
                self.check_bypass(protected, open);
                self.check_https_redirect(protected, open);
            }
        }
        self.check_loss_to_prefix(subject);
    }

    /// The routes that were not compared may have any hole, unless they all admit the same requests.
    fn incomplete(&self) -> Diagnostic {
        let sentence = "Too many routes overlap, so only some were checked for conflicts.";
        let help = "give the routes distinct hosts or path prefixes, or select upstreams with `partition`";

        let first = self.subjects.iter().find(|subject| !subject.services.is_empty());
        let differs = |subject: &Subject<'_>, first: &Subject<'_>| {
            protection::missing(subject, first).or(protection::missing(first, subject)).is_some()
                || subject.route.redirects_to_https()
                || fall_through::is_less_restricted(first, subject)
                || fall_through::is_less_restricted(subject, first)
        };
        if first.is_some_and(|first| self.subjects.iter().any(|subject| differs(subject, first))) {
            Diagnostic::unsafe_at("routes", sentence, help)
        } else {
            Diagnostic::warning_at("routes", sentence, help)
        }
    }

    fn spend(&self, steps: usize) {
        self.steps_left.set(self.steps_left.get().saturating_sub(steps));
    }

    fn is_exhausted(&self) -> bool {
        self.steps_left.get() == 0
    }

    /// Whether it is worth looking for a request that `open` takes from `protected`.
    fn should_compare(&self, protected: &Subject<'_>, open: &Subject<'_>) -> bool {
        let worst =
            if protection::may_expose(protected, open) { Severity::Unsafe } else { Severity::Warning };
        !self.is_exhausted()
            && self.report.wants(protected, worst)
            && !self.report.is_accepted(protected, open)
    }

    /// The route that gets the request.
    fn winner(&self, example: &Example<'_>) -> Option<&Subject<'a>> {
        let (found, compared) =
            self.table.search(&example.input(), &mut |entry| example.has_claims_of(entry));
        self.spend(EXAMPLE_STEPS + compared);
        found.best.map(|best| &self.subjects[best.entry.value])
    }

    fn is_winner(&self, subject: &Subject<'_>, example: &Example<'_>) -> bool {
        self.winner(example).is_some_and(|winner| winner.index == subject.index)
    }

    /// The other routes that pass `is_rival`, and whose paths can overlap the subject's, and are no longer. In
    /// configuration order.
    fn rivals(&self, subject: &Subject<'_>, is_rival: impl Fn(&Subject<'a>) -> bool) -> Vec<&Subject<'a>> {
        let matches = &subject.route.matches;
        let has_exact_hosts =
            !matches.hosts.is_empty() && !matches.hosts.iter().any(|host| host.starts_with('*'));

        let mut rivals = Vec::new();
        let mut consider = |entry: usize| {
            self.spend(1);
            let other = &self.subjects[self.by_path.entries[entry].value];
            if other.index != subject.index && is_rival(other) {
                rivals.push(other);
            }
        };

        for bucket in self.by_path.buckets_along(&matches.path) {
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
}

/// Whether the route's response tells the proxy that calls the quota service to forward the request.
fn is_approval(route: &Route, any_route_forwards: bool) -> bool {
    let names_quota_service = route.matches.listeners.iter().any(|name| name.as_str() == "quota-service");
    matches!(&route.action, Action::Respond(it) if it.status == 200 && it.body.is_empty())
        && (names_quota_service || !any_route_forwards)
}

fn describe_loss(example: &Example<'_>, winner: &Subject<'_>, loser: &Subject<'_>) -> String {
    let (_, reason) = example.candidate(winner).compare(&example.candidate(loser));
    format!("For example, {example} goes to route {winner}, because {reason}.")
}

/// How to put a route ahead of those with this priority.
fn outrank(subject: &Subject<'_>, priority: i16) -> String {
    if subject.is_ordered() {
        format!("move route {subject} before the other route")
    } else if priority < Route::PRIORITY_MAX {
        format!("give route {subject} `priority: {}`", priority + 1)
    } else {
        format!("give the other route a lower `priority` than route {subject}")
    }
}

#[cfg(test)]
mod tests;
