//! Finds conditions that look like access control, but only select a route. A request that fails one goes to
//! the next matching route, which may forward it to the same service.

use config::action::Scheme;
use config::diagnostic::{Diagnostic, Severity};
use config::ip_restriction::IpRestriction;
use config::route::Match;

use super::example::Example;
use super::subject::Subject;
use super::{Analysis, EXAMPLE_STEPS, protection};
use crate::policy::ip_restriction::admits_excluded;

/// A condition that keeps some requests away from a route.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Restriction {
    Scheme,
    Sources,
    Listeners,
    Hosts,
    Claims,
}

/// Whether `other` serves clients that the sources or the listeners of `subject` exclude. These two conditions
/// protect even a public route.
pub(super) fn is_less_restricted(other: &Subject<'_>, subject: &Subject<'_>) -> bool {
    [Restriction::Sources, Restriction::Listeners].iter().any(|it| it.is_lifted_by(subject, other))
}

impl Restriction {
    const ALL: [Self; 5] = [Self::Scheme, Self::Sources, Self::Listeners, Self::Hosts, Self::Claims];

    /// Whether `subject` has this condition, and `other` admits requests that fail it.
    fn is_lifted_by(self, subject: &Subject<'_>, other: &Subject<'_>) -> bool {
        let own = &subject.route.matches;
        let theirs = &other.route.matches;
        let both_admit = !subject.services.is_empty() && !other.services.is_empty();
        match self {
            // It is usual to block a path for plain HTTP only.
            Self::Scheme if subject.route.is_blocking() => {
                own.scheme == Some(Scheme::Https) && theirs.scheme.is_none()
            }
            Self::Scheme => own.scheme.is_some() && theirs.scheme.is_none(),
            Self::Sources => both_admit && !own.sources.is_empty() && theirs.sources.is_empty(),
            // Different sites on different listeners are the usual case.
            Self::Listeners => !own.has_listeners_of(theirs) && subject.shares_a_service(other),
            Self::Hosts => both_admit && !own.hosts.is_empty() && own.hosts != theirs.hosts,
            Self::Claims => both_admit && !own.claims.is_empty() && theirs.claims.is_empty(),
        }
    }

    /// Whether the requests that fail this condition of `subject` may go to `other` by accident.
    fn may_fall_through(self, subject: &Subject<'_>, other: &Subject<'_>) -> bool {
        let shares_listeners = self == Self::Listeners || subject.is_ordered() == other.is_ordered();
        if !shares_listeners || !self.is_lifted_by(subject, other) || !subject.has_paths_within(other) {
            return false;
        }

        // A second route for the same path is written for the other requests. But `/` is also the path of a
        // route for all other sites.
        let is_alternative = match subject.route.matches.path.text() {
            "/" => other.is_within(subject),
            _ => other.has_paths_within(subject),
        };
        let is_exposed =
            || protection::may_expose(subject, other) && protection::missing(subject, other).is_some();
        match self {
            Self::Scheme => is_exposed(),
            Self::Sources => {
                let sources =
                    IpRestriction { allow: subject.route.matches.sources.clone(), deny: Vec::new() };
                !is_alternative && admits_excluded(other.route.ip_restriction.as_ref(), &[], &sources)
            }
            Self::Listeners => !is_alternative,
            Self::Hosts => subject.is_within(other) && !other.has_paths_within(subject) && is_exposed(),
            Self::Claims => !is_alternative && is_exposed(),
        }
    }

    fn removed_from(self, matches: &Match) -> Match {
        let mut matches = matches.clone();
        match self {
            Self::Scheme => matches.scheme = None,
            Self::Sources => matches.sources.clear(),
            Self::Listeners => matches.listeners.clear(),
            Self::Hosts => matches.hosts.clear(),
            Self::Claims => matches.claims.clear(),
        }
        matches
    }

    /// `example` fails this condition of `subject`, and goes to `other`.
    fn finding(
        self,
        subject: &Subject<'_>,
        other: &Subject<'_>,
        example: &Example<'_>,
    ) -> Option<Diagnostic> {
        let (key, condition, help) = match self {
            Self::Sources => return Some(other_networks(subject, other, example)),
            Self::Listeners => return Some(other_listeners(subject, other, example)),
            Self::Scheme if example.scheme == Scheme::Http => (
                "match",
                "only HTTPS",
                "remove `scheme`, or add a route with `scheme: http` that redirects to HTTPS".to_owned(),
            ),
            Self::Scheme => ("match", "only plain HTTP", "remove `scheme`".to_owned()),
            Self::Hosts => (
                "match.hosts",
                "only some hosts",
                format!("give route {subject} the `hosts` of route {other}, or none if that route has none"),
            ),
            Self::Claims => (
                "match.claims",
                "only some tokens",
                format!("move `claims` from `match` to `access`; {}", for_other_clients(subject)),
            ),
        };

        let severity = protection::severity(subject, other, &example.path);
        let missing = protection::missing(subject, other).filter(|_| severity == Severity::Unsafe)?;
        let sentence = format!(
            "Route {subject} matches {condition}, so {example} goes to route {other}, which {missing}."
        );
        Some(subject.finding(severity, key, sentence, help))
    }
}

fn other_networks(subject: &Subject<'_>, other: &Subject<'_>, example: &Example<'_>) -> Diagnostic {
    let sentence = format!(
        "Clients outside these networks are not rejected: their requests fall through to route {other}. \
         To reject them, use `ip_restriction: {{allow: […]}}` instead."
    );
    let networks = Vec::from_iter(subject.route.matches.sources.iter().map(ToString::to_string));
    let help = format!(
        "remove `sources`, and give the route `ip_restriction: {{allow: {networks:?}}}`; {}",
        for_other_clients(subject)
    );
    subject.finding(severity_for_clients(subject, other, example), "match.sources", sentence, help)
}

fn other_listeners(subject: &Subject<'_>, other: &Subject<'_>, example: &Example<'_>) -> Diagnostic {
    let sentence = format!(
        "Clients of other listeners are not rejected: their requests fall through to route {other}. \
         To reject them, add a route for this path with `respond: {{status: 404}}`."
    );
    let place = if other.is_ordered() {
        format!("before route {other}, with its `listeners`")
    } else {
        "without `listeners`".to_owned()
    };
    let help = format!(
        "{example} is forwarded; add a route {place}, and with the path and hosts of route {subject}; \
         give it `respond: {{status: 404}}`, or the upstream if those clients may use this path"
    );

    // It is usual to publish some paths on the main ports, and all of them on an additional one.
    let has_main_port =
        |it: &Subject<'_>| ["http", "https"].iter().any(|name| it.route.matches.has_listener(name));
    let severity = if has_main_port(subject) && !has_main_port(other) {
        Severity::Warning
    } else {
        severity_for_clients(subject, other, example)
    };
    subject.finding(severity, "match.listeners", sentence, help)
}

fn for_other_clients(subject: &Subject<'_>) -> String {
    format!(
        "if other clients may use this path, add a route for them with the path and hosts of route {subject}"
    )
}

/// A route that only exempts some clients from the protections of a wider route guards nothing itself.
fn severity_for_clients(subject: &Subject<'_>, other: &Subject<'_>, example: &Example<'_>) -> Severity {
    let is_exemption =
        protection::missing(other, subject).is_some() && protection::missing(subject, other).is_none();
    if is_exemption { Severity::Warning } else { protection::severity(subject, other, &example.path) }
}

impl Analysis<'_> {
    pub(super) fn check_fall_through(&self, subject: &Subject<'_>, rivals: &[&Subject<'_>]) {
        for restriction in Restriction::ALL {
            let wider = rivals.iter().copied().filter(|other| restriction.may_fall_through(subject, other));
            let wider = Vec::from_iter(wider);
            if wider.is_empty() {
                continue;
            }

            let route = subject.route_with(restriction.removed_from(&subject.route.matches));
            let unrestricted = subject.replaced_by(&route);
            for other in wider.into_iter().filter(|other| self.should_compare(subject, other)) {
                if let Some(example) = self.request_past(subject, &unrestricted, other)
                    && let Some(finding) = restriction.finding(subject, other, &example)
                {
                    self.report.add(subject, finding);
                }
            }
        }
    }

    /// A request that matches `unrestricted` but not `subject`, and goes to `other`.
    fn request_past<'e>(
        &self,
        subject: &Subject<'_>,
        unrestricted: &'e Subject<'_>,
        other: &'e Subject<'_>,
    ) -> Option<Example<'e>> {
        self.spend(EXAMPLE_STEPS + unrestricted.hosts.len() * other.hosts.len());
        let is_excluded = |example: &Example<'_>| {
            subject.host_fit(example.host).is_none()
                || subject.entry.unmet(&example.input()).is_some()
                || !example.has_claims_of(&subject.entry)
        };

        // An example has only the first listener of `other`, which `subject` may have too.
        let listeners = other.route.matches.listeners.iter().map(|name| name.as_str());
        let listeners = Vec::from_iter(listeners.filter(|name| {
            unrestricted.route.matches.has_listener(name) && !subject.route.matches.has_listener(name)
        }));

        for example in Example::all(unrestricted, other, &unrestricted.paths) {
            self.spend(1);
            if self.is_exhausted() {
                break;
            }
            let elsewhere = listeners.iter().filter_map(|name| example.on_listener(name));
            let mut candidates = elsewhere.chain([example.clone()]);
            if let Some(found) = candidates.find(|it| is_excluded(it) && self.is_winner(other, it)) {
                return Some(found);
            }
        }
        None
    }
}
