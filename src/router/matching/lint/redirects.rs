//! Finds redirects that loop, and redirects to HTTPS that leave a route on plain HTTP.

use config::action::{Action, NewPath};
use config::diagnostic::Severity;
use config::path::Path;
use config::route::Route;
use message::paths;

use super::example::Example;
use super::subject::Subject;
use super::{Analysis, EXAMPLE_STEPS, outrank};

/// Redirects by one route that count as a loop.
const REDIRECTS_MAX: usize = 8;
/// ACME validates a host over plain HTTP (RFC 8555 section 8.3).
const ACME_CHALLENGES: &str = "/.well-known/acme-challenge";

impl Analysis<'_> {
    /// Warns of a redirect whose target the same route redirects again.
    pub(super) fn check_loop(&self, subject: &Subject<'_>) {
        let Route { action: Action::Redirect(redirect), matches, .. } = subject.route else { return };
        // Another port, or a host that the route does not name, may be another server.
        if redirect.port.is_some() || (redirect.host.is_some() && matches.hosts.is_empty()) {
            return;
        }
        // A new scheme comes with its own port, which may be another listener's.
        if subject.is_ordered() && redirect.scheme.is_some() {
            return;
        }
        // The new query may be what ends the loop.
        let adds_query = matches!(&redirect.path, Some(NewPath::Template(new)) if !new.query().is_empty());
        if adds_query && !matches.query.is_empty() {
            return;
        }

        // Follows the redirects of an example request for as long as this route matches them.
        let Some(first) = Example::all(subject, subject, &subject.paths).next() else { return };
        let mut next = first.clone();
        for _ in 0..REDIRECTS_MAX {
            if !self.is_winner(subject, &next) {
                return;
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
        let sentence = format!("Route {subject} matches its own target, so {first} is redirected forever.");
        self.report.add(subject, subject.warning(sentence, help));
    }

    /// Reports that `open` forwards plain HTTP requests that `redirect` would send to HTTPS.
    pub(super) fn check_https_redirect(&self, redirect: &Subject<'_>, open: &Subject<'_>) {
        if !redirect.route.redirects_to_https()
            || open.route.upstreams().next().is_none()
            || is_meant_for_plain_http(open, redirect)
            || !self.report.wants(redirect, Severity::Unsafe)
        {
            return;
        }

        self.spend(EXAMPLE_STEPS * (redirect.paths.len() + open.paths.len()));
        let paths = redirect.common_paths(open);
        let mut examples = Example::all(redirect, open, &paths).take_while(|_| !self.is_exhausted());
        let Some(example) = examples.find(|example| self.is_winner(open, example)) else { return };

        let mut help = format!("{example} is forwarded; {}", outrank(redirect, self.top_priority));
        let is_regex = matches!(redirect.route.matches.path, Path::Regex(_));
        let sentence = if is_regex || is_put_first(open, redirect) {
            format!("Route {open} takes precedence over this redirect, so it still serves plain HTTP.")
        } else {
            help += &format!("; to keep a route on plain HTTP, give route {open} the higher `priority`");
            format!(
                "Route {open} is more specific than this redirect, so it still serves plain HTTP. \
                 Give the redirect a higher `priority`."
            )
        };
        let key = if redirect.route.matches.scheme.is_some() { "match.scheme" } else { "match.listeners" };
        self.report.add(redirect, redirect.finding(Severity::Unsafe, key, sentence, help));
    }
}

/// Whether the operator, and not the rules of precedence, has put `open` ahead of `redirect`.
fn is_put_first(open: &Subject<'_>, redirect: &Subject<'_>) -> bool {
    if open.is_ordered() {
        open.index < redirect.index
    } else {
        open.route.priority > redirect.route.priority
    }
}

fn is_meant_for_plain_http(open: &Subject<'_>, redirect: &Subject<'_>) -> bool {
    let own = &open.route.matches;
    let has_own_listeners = !own.has_listeners_of(&redirect.route.matches)
        && !(own.has_listener("http") && own.has_listener("https"));
    own.scheme.is_some()
        || has_own_listeners
        || open.paths.first().is_some_and(|path| path.starts_with(ACME_CHALLENGES))
        || (is_put_first(open, redirect) && !redirect.is_within(open))
}
