//! Finds the expressions that a client avoids with another spelling, which no reading of the request covers.
//!
//! `request.headers.host != 'admin.example'` admits `ADMIN.example`, so it is unsafe. With `==`, the same
//! spelling only fails the rule, which is worth a warning.

use config::diagnostic::Diagnostic;
use config::expressions::ExpressionKey;
use config::gateway::GatewayConfiguration;
use config::route::{Accept, Route};
use expression::Expression;
use message::header_names::lookalike_of;

use crate::policy::trusted_headers::identity_headers;

/// Without a `route`, the expression is checked for a public route that has only `route_defaults`.
pub(super) fn check(
    document: &GatewayConfiguration,
    route: Option<&Route>,
    key: ExpressionKey<'_>,
    program: &Expression,
    path: &str,
) -> Vec<Diagnostic> {
    let (charges, accepts_other_case) = match (route, &document.route_defaults) {
        (Some(route), _) => (&route.charges, route.accepts(Accept::OtherCase)),
        (None, Some(defaults)) => (&defaults.charges, defaults.accept.contains(&Accept::OtherCase)),
        (None, None) => return Vec::new(),
    };
    let wanted = match key {
        ExpressionKey::Rule(_) => Some(true),
        ExpressionKey::When(_) => Some(false),
        ExpressionKey::Value(name) => {
            // A value in a template decides nothing here.
            if !charges.iter().flat_map(|charge| document.values_of(charge)).any(|used| used == name) {
                return Vec::new();
            }
            None
        }
    };

    let lint = SpellingCheck { document, route, accepts_other_case, program, wanted, path };
    let found = [lint.host(), lint.lookalike_header(), lint.repeated_cookie(), lint.path_search()];
    found.into_iter().flatten().collect()
}

/// A rule, or an expression that decides what a request pays.
struct SpellingCheck<'a> {
    document: &'a GatewayConfiguration,
    route: Option<&'a Route>,
    accepts_other_case: bool,
    program: &'a Expression,
    /// The result that is better for the client. `None` for a value.
    wanted: Option<bool>,
    path: &'a str,
}

impl SpellingCheck<'_> {
    fn finding(&self, is_unsafe: bool, sentence: &str, help: &str) -> Diagnostic {
        if is_unsafe {
            Diagnostic::unsafe_at(self.path, sentence, help)
        } else {
            Diagnostic::warning_at(self.path, sentence, help)
        }
    }

    fn host(&self) -> Option<Diagnostic> {
        self.program.reads().headers.contains("host").then(|| {
            self.finding(
                self.program.favors_mismatch_of_header("host", self.wanted),
                "A client can write its Host header in any letter case, and with any port.",
                "read `request.host`",
            )
        })
    }

    fn lookalike_header(&self) -> Option<Diagnostic> {
        let headers = &self.program.reads().headers;
        let pairs = headers.iter().filter_map(|name| Some((name, lookalike_of(name)?)));
        let unread = pairs.filter(|(_, other)| !headers.contains(other));
        let (is_unsafe, name, other) =
            unread.rev().map(|(name, other)| (self.is_avoided(name), name, other)).max_by_key(|it| it.0)?;

        Some(self.finding(
            is_unsafe,
            &format!("Some upstreams read the header {other} as {name}, but this expression does not."),
            &format!("read both: `request.headers[?'{other}'].or(request.headers[?'{name}'])`"),
        ))
    }

    /// A client can also send both spellings: its own tenant for the rule, and another for the upstream.
    fn is_avoided(&self, header: &String) -> bool {
        // The gateway drops the look-alikes of a header that it sets.
        if let Some(route) = self.route {
            let from_service = route.access.headers_from_service(&self.document.issuers);
            if identity_headers(route).chain(from_service).any(|name| name == header) {
                return false;
            }
        }

        self.program.favors_mismatch_of_header(header, self.wanted)
            || self.program.compares_header_with_input(header)
    }

    fn repeated_cookie(&self) -> Option<Diagnostic> {
        self.program.reads().all_cookies.then(|| {
            self.finding(
                self.program.selects_one_of_all_cookies(),
                "If a client repeats a cookie, the upstream may use another value than this expression.",
                "read `request.cookies`, which fails for different values",
            )
        })
    }

    fn path_search(&self) -> Option<Diagnostic> {
        let is_avoided = !self.accepts_other_case && self.program.favors_failed_path_search(self.wanted?);
        is_avoided.then(|| {
            Diagnostic::unsafe_at(
                self.path,
                "`indexOf` and `lastIndexOf` do not find a path in another letter case, such as /ADMIN for /admin.",
                "test the path with `contains` or `startsWith`, or write `request.path.lowerAscii()`",
            )
        })
    }
}
