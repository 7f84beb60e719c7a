//! Checks an ordered route. It looks up only the route's own examples, and compares no pairs of routes.

use std::collections::BTreeSet;

use config::action::Action;
use config::diagnostic::Diagnostic;

use super::example::Example;
use super::subject::Subject;
use super::{Analysis, describe_loss, outrank, protection};

impl Analysis<'_> {
    pub(super) fn check_ordered(&self, subject: &Subject<'_>) -> Option<Diagnostic> {
        // A new scheme comes with its own port, which may be another listener's.
        let may_loop = matches!(&subject.route.action, Action::Redirect(it) if it.scheme.is_none());
        self.lacks_virtual_host(subject)
            .or_else(|| self.never_wins(subject))
            .or_else(|| self.follows_open_route(subject))
            .or_else(|| self.stops_short(subject))
            .or_else(|| if may_loop { self.loops(subject) } else { None })
    }

    /// Warns if one of the route's listeners gives it no host.
    fn lacks_virtual_host(&self, subject: &Subject<'_>) -> Option<Diagnostic> {
        let serves = |listener: &str, host: &str| {
            subject.host_fit(host).is_some_and(|fit| self.table.scope(listener, host).admits(fit))
        };
        let listeners = subject.route.matches.listeners.iter();
        let mut unserved =
            listeners.filter(|name| !subject.hosts.iter().any(|host| serves(name.as_str(), host)));
        unserved.find_map(|listener| {
            self.report(subject.warning(
                format!("Route {subject} never gets a request on the listener `{listener}`."),
                format!("list hosts in `match.hosts` that `listeners.{listener}.hosts` covers"),
            ))
        })
    }

    /// Warns if a wider route with less protection comes first.
    fn follows_open_route(&self, subject: &Subject<'_>) -> Option<Diagnostic> {
        let mut seen = BTreeSet::new();
        Example::all(subject, subject, &subject.paths).take_while(|_| !self.is_exhausted()).find_map(
            |example| {
                let open = self.winner(&example).filter(|open| open.route.matches.methods != ["OPTIONS"])?;
                let missing = protection::missing(subject.route, open.route)?;
                if !seen.insert(open.index) || !subject.is_within(open) || open.is_within(subject) {
                    return None;
                }
                let loss = describe_loss(&example, open, subject);
                let sentence =
                    format!("Route {subject} can be bypassed through route {open}, which {missing}. {loss}");
                self.report(subject.warning(sentence, outrank(subject, 0)))
            },
        )
    }
}
