//! Finds requests that a route was probably meant to match, and would match in another proxy.

use std::collections::BTreeSet;

use config::diagnostic::Severity;
use config::foreign_syntax;
use config::path::{Path, PathPattern};

use super::example::Example;
use super::subject::Subject;
use super::{Analysis, EXAMPLE_STEPS, outrank, protection};

impl Analysis<'_> {
    /// Reports a condition such as `/users/:id` if the requests that it was meant for are served without the
    /// route's protection. The parser has already warned of it.
    pub(super) fn check_foreign_syntax(&self, subject: &Subject<'_>) {
        for condition in foreign_syntax::conditions(&subject.route.matches) {
            let Some(matches) = condition.intended else { continue };
            let route = subject.route_with(matches);
            let intended = subject.replaced_by(&route);

            let hole = self.examples_among_rivals(&intended, &intended.paths).find_map(|example| {
                let open = self.winner(&example)?;
                let missing = protection::missing(subject, open)?;
                let is_unsafe = protection::severity(&intended, open, &example.path) == Severity::Unsafe;
                is_unsafe.then_some((example, open, missing))
            });
            let Some((example, open, missing)) = hole else { continue };

            let mut help = format!("{example} goes to route {open}, which {missing}; {}", condition.help);
            if example.candidate(open).is_preferred_to(&example.candidate(&intended)) {
                help += &format!("; also {}", outrank(subject, open.route.priority));
            }
            let key = format!("match.{}", condition.key);
            let finding = subject.finding(Severity::Unsafe, &key, condition.sentence, help);
            self.report.add_total_loss(subject, open, finding);
        }
    }

    /// Reports a regular expression that was probably meant to match the paths below it too, as in nginx and
    /// Kong.
    pub(super) fn check_paths_below(&self, subject: &Subject<'_>) {
        let path = &subject.route.matches.path;
        let regex = path.text();
        if !matches!(path, Path::Regex(_)) || is_anchored(regex) {
            return;
        }
        let mut below = subject.paths.iter().map(|path| format!("{}/x", path.trim_end_matches('/')));
        let Some(below) = below.find(|path| !subject.matches_path(path)) else { return };
        let below = [below];

        let covers = |suffix: &&str| {
            PathPattern::parse(&format!("{regex}{suffix}")).is_ok_and(|it| it.is_match(&below[0]))
        };
        let fix = match ["(/.*)?", ".*"].into_iter().find(covers) {
            Some(suffix) => format!("append `{suffix}`"),
            None => "end each alternative with `.*`".to_owned(),
        };
        let report = |severity: Severity, outcome: String| {
            let sentence = format!("A regular expression must match the whole path, so {outcome}.");
            let help = format!("{fix} to match the paths below it too, or append `$` if this is intended");
            self.report.add(subject, subject.finding(severity, "match", sentence, help));
        };

        let mut less_protected = BTreeSet::new();
        for example in self.examples_among_rivals(subject, &below) {
            let Some(winner) = self.winner(&example) else { continue };
            let Some(missing) = protection::missing(subject, winner) else { continue };
            if less_protected.insert(winner.index) && self.should_compare(subject, winner) {
                let severity = protection::severity(subject, winner, &example.path);
                report(severity, format!("{example} goes to route {winner}, which {missing}"));
            }
        }

        if less_protected.is_empty()
            && regex.ends_with('/')
            && let Some(example) = Example::all(subject, subject, &below).next()
        {
            report(Severity::Warning, format!("{example} does not match route {subject}"));
        }
    }

    /// Requests for `paths` that meet the other conditions of `subject`: first those alone, and then also the
    /// conditions of each route that could expose it. Ends once the route has an unsafe setting.
    fn examples_among_rivals<'e>(
        &'e self,
        subject: &'e Subject<'e>,
        paths: &'e [String],
    ) -> impl Iterator<Item = Example<'e>> {
        let mut partners: Vec<&'e Subject<'e>> = self.rivals(subject, |other| {
            protection::may_expose(subject, other) && protection::missing(subject, other).is_some()
        });
        partners.insert(0, subject);

        let examples = partners.into_iter().flat_map(move |other| {
            self.spend(EXAMPLE_STEPS);
            Example::all(subject, other, paths)
        });
        examples.take_while(move |_| !self.is_exhausted() && self.report.wants(subject, Severity::Unsafe))
    }
}

/// Whether the expression says where the path ends. `(/|$)` does not.
fn is_anchored(regex: &str) -> bool {
    let inner = regex.trim_end_matches(')');
    regex.ends_with('$') || (inner.ends_with('$') && !inner.ends_with("|$"))
}
