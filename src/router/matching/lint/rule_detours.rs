//! Finds a rewrite that leads past a rule on the path, although both routes have that rule.
//!
//! `!request.path.startsWith('/admin')` reads the path that the client has sent. On a route that strips `/v1`,
//! it admits `/v1/admin`, which the upstream receives as `/admin`. The paths that are tried are the rule's own
//! string constants, and examples of its patterns.

use std::borrow::Cow;
use std::net::IpAddr;

use config::expressions::ExpressionKey;
use config::pattern::Pattern;
use expression::{Evaluator, Expression, Field, Inputs, Json, Pair};

use super::detours::requests_for;
use super::protection::{self, Missing};
use super::subject::Subject;
use super::upstream_paths::forwarded_path;
use super::{Analysis, EXAMPLE_STEPS};

impl Analysis<'_> {
    pub(super) fn check_rule_detours(&self, protected: &Subject<'_>) {
        if self.rewriters.is_empty() {
            return;
        }

        let rules = &protected.route.require;
        let programs =
            rules.iter().map(|(name, it)| self.programs.get(ExpressionKey::Rule(name), it.expression()));
        let mut programs = Vec::from_iter(programs.flatten());
        programs.retain(|program| program.reads().path);
        let admits = |path: &str| programs.iter().all(|program| holds_for(program, path));

        let named = Vec::from_iter(programs.iter().flat_map(|program| named_strings(program)));
        for guarded in &named {
            if self.is_exhausted() || !guarded.starts_with('/') || !protected.matches_path(guarded) {
                continue;
            }
            self.spend(EXAMPLE_STEPS);
            if admits(guarded) || self.request_to(protected, protected, guarded, &|_| true).is_none() {
                continue;
            }

            let target = forwarded_path(protected.route, guarded);
            for (_, open) in self.rewriters_to(protected, &target) {
                self.spend(EXAMPLE_STEPS);
                // A route with other rules is a plain detour, or has further rules that may cover the path.
                if self.is_exhausted()
                    || open.route.require != *rules
                    || !protection::may_expose(protected, open)
                {
                    continue;
                }

                let mut paths = requests_for(open, &target);
                paths.retain(|path| forwarded_path(open.route, path) == target && admits(path));
                if let Some(example) =
                    paths.iter().find_map(|it| self.request_to(open, protected, it, &|_| true))
                {
                    self.report_detour(protected, open, Missing::RULES_BEFORE_REWRITE, &example, &target);
                }
            }
        }
    }
}

fn named_strings(rule: &Expression) -> Vec<String> {
    let mut strings = Vec::from_iter(rule.strings().into_iter().map(str::to_owned));
    for pattern in rule.patterns().into_iter().flat_map(Pattern::parse) {
        strings.extend_from_slice(pattern.examples());
    }
    strings
}

/// A rule that fails rejects the request.
fn holds_for(rule: &Expression, path: &str) -> bool {
    Evaluator::new(&BareRequest { path }).condition(rule).unwrap_or(false)
}

/// A GET without headers or a caller.
struct BareRequest<'a> {
    path: &'a str,
}

impl Inputs for BareRequest<'_> {
    fn text(&self, field: Field) -> Option<Cow<'_, str>> {
        match field {
            Field::Path => Some(self.path.into()),
            Field::Method => Some("GET".into()),
            _ => None,
        }
    }

    fn address(&self) -> Option<IpAddr> {
        None
    }

    fn param(&self, _: &str) -> Option<Cow<'_, str>> {
        None
    }

    fn header(&self, _: &str) -> Option<Cow<'_, [u8]>> {
        None
    }

    fn query(&self) -> Vec<Pair<'_>> {
        Vec::new()
    }

    fn cookies(&self) -> Vec<Pair<'_>> {
        Vec::new()
    }

    fn json(&self) -> Option<&Json> {
        None
    }

    fn is_authenticated(&self) -> bool {
        false
    }

    fn scopes(&self) -> &[Box<str>] {
        &[]
    }

    fn claim(&self, _: &str) -> Option<&serde_json::Value> {
        None
    }
}
