//! Finds requests that match a route, but go to another that takes precedence.

use config::diagnostic::Severity;
use config::path::Path;
use config::route::Route;

use super::example::Example;
use super::subject::Subject;
use super::{Analysis, EXAMPLE_STEPS, describe_loss, outrank, protection};
use crate::matching::entry::{Candidate, HostFit};

impl Analysis<'_> {
    /// Reports a route whose requests all go to other routes.
    pub(super) fn check_never_wins(&self, subject: &Subject<'_>) {
        let mut shown = None;
        let mut priority = subject.route.priority;
        for example in Example::all(subject, subject, &subject.paths) {
            let Some(winner) = self.winner(&example) else { return };
            if winner.index == subject.index || !subject.implies_conditions_of(winner) || self.is_exhausted()
            {
                return;
            }
            priority = priority.max(winner.route.priority);

            let severity = severity_of_total_loss(subject, winner, &example.path);
            let is_worse =
                |(.., before): &(_, _, Severity)| *before != severity && severity == Severity::Unsafe;
            if shown.as_ref().is_none_or(is_worse) {
                shown = Some((example, winner, severity));
            }
        }

        let Some((example, winner, severity)) = shown else { return };
        if self.report.is_accepted(subject, winner) {
            return;
        }
        let mut sentence =
            format!("Route {subject} never gets a request. {}", describe_loss(&example, winner, subject));
        if let Some(missing) = protection::missing(subject, winner) {
            sentence += &format!(" Route {winner} {missing}.");
        }
        let help = format!("{}, or remove route {subject}", outrank(subject, priority));
        self.report.add_total_loss(subject, winner, subject.finding(severity, "match", sentence, help));
    }

    /// Warns of a regular expression that never wins on some host, because of that host's route for the
    /// prefix around it.
    pub(super) fn check_loss_to_prefix(&self, subject: &Subject<'_>) {
        let Route { matches, priority, .. } = subject.route;
        let is_regex = matches!(matches.path, Path::Regex(_));
        if !is_regex || subject.is_ordered() || !self.report.wants(subject, Severity::Warning) {
            return;
        }

        let is_prefix = |other: &Subject<'_>| {
            matches!(other.route.matches.path, Path::Prefix(_))
                && other.route.priority == *priority
                && !other.route.matches.hosts.is_empty()
        };
        for prefix in self.rivals(subject, is_prefix) {
            if self.is_exhausted() || !self.report.wants(subject, Severity::Warning) {
                return;
            }
            let Some(example) = Example::all(subject, prefix, &subject.paths).next() else { continue };
            if !self.is_winner(prefix, &example) || !subject.implies_conditions_of(prefix) {
                continue;
            }

            let loss = describe_loss(&example, prefix, subject);
            let sentence =
                format!("Route {subject} loses to a wider route on the host {}. {loss}", example.host);
            let help = format!("{}, or limit its `match.hosts` to other hosts", outrank(subject, *priority));
            self.report.add(subject, subject.warning(sentence, help));
        }
    }

    /// Reports that `open` takes requests from `protected`, unless it is written as an exception.
    pub(super) fn check_bypass(&self, protected: &Subject<'_>, open: &Subject<'_>) {
        let Some(missing) = protection::missing(protected, open) else { return };
        // `open` takes nothing if it loses even with the closest possible host.
        let best_fit = if open.route.matches.hosts.is_empty() { HostFit::ANY } else { HostFit::EXACT };
        let at_best = Candidate::new(&open.entry, best_fit, "GET");
        let always_loses = at_best.compare(&Candidate::of_any_host(&protected.entry)).0.is_gt();
        if always_loses || !self.should_compare(protected, open) {
            return;
        }

        self.spend(open.hosts.len() * protected.hosts.len());
        let hosts = open.common_hosts(protected);
        if hosts.iter().all(|host| protection::is_exception(open, protected, host)) {
            return;
        }

        // The finding needs a request that both routes match, and that `open` wins.
        self.spend(EXAMPLE_STEPS * (protected.paths.len() + open.paths.len()));
        let paths = protected.common_paths(open);
        let mut examples = Example::all(protected, open, &paths).take_while(|_| !self.is_exhausted());
        let is_bypass = |example: &Example<'_>| {
            self.is_winner(open, example) && !protection::is_exception(open, protected, example.host)
        };
        let Some(example) = examples.find(is_bypass) else { return };

        let sentence = format!(
            "Route {protected} can be bypassed through route {open}, which {missing}. {}",
            describe_loss(&example, open, protected)
        );
        let severity = protection::severity(protected, open, &example.path);
        let help = bypass_help(protected, open, example.host);
        self.report.add(protected, protected.finding(severity, "match", sentence, help));
    }

    /// Warns if one of an ordered route's listeners gives it no host.
    pub(super) fn check_virtual_hosts(&self, subject: &Subject<'_>) {
        if !subject.is_ordered() {
            return;
        }

        let serves = |listener: &str, host: &str| {
            subject.host_fit(host).is_some_and(|fit| self.table.scope(listener, host).admits(fit))
        };
        for listener in &subject.route.matches.listeners {
            if !subject.hosts.iter().any(|host| serves(listener.as_str(), host)) {
                let sentence = format!("Route {subject} never gets a request on the listener `{listener}`.");
                let help = format!("list hosts in `match.hosts` that `listeners.{listener}.hosts` covers");
                self.report.add(subject, subject.warning(sentence, help));
            }
        }
    }
}

fn severity_of_total_loss(subject: &Subject<'_>, winner: &Subject<'_>, path: &str) -> Severity {
    // Such a route is only a default for the requests that no other route takes.
    let is_fallback =
        subject.route.is_blocking() && winner.is_within(subject) && winner.implies_conditions_of(subject);
    // Such a route leaves the callers without its claims to other routes anyway.
    let has_claims = !subject.route.matches.claims.is_empty();
    if is_fallback || has_claims || protection::missing(subject, winner).is_none() {
        return Severity::Warning;
    }
    protection::severity(subject, winner, path)
}

fn bypass_help(protected: &Subject<'_>, open: &Subject<'_>, host: &str) -> String {
    let mut help = outrank(protected, open.route.priority);
    if protected.is_ordered() {
        if open.host_fit(host) > protected.host_fit(host) {
            help = format!(
                "add the hosts of route {open} to the `match.hosts` of route {protected}, and {help}"
            );
        }
        return help;
    }

    if open.host_fit(host) < protected.host_fit(host) {
        help = format!("list the hosts of route {open} in its `match.hosts`, or {help}");
    }
    if open.route.priority == protected.route.priority && !protected.is_within(open) {
        help += &format!("; if this is intended, {}", outrank(open, protected.route.priority));
    }
    help
}
