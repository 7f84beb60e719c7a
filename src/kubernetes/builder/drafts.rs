//! Decides what each match of a rule becomes: the route that it describes, or one that responds with 500.

use std::sync::Arc;

use super::Builder;
use crate::budget::{Portion, Resource};
use crate::names;
use crate::object::{Kind, ObjectKey};
use crate::policy::{Policy, PolicyError};
use crate::rule::{Handling, Precedence, Rule, RuleError, RuleMatch};
use crate::validation::{self, RouteTemplate};

/// What compiling a regular expression counts as.
const REGEX_VALIDATION_BYTES: usize = 16 << 10;

/// The valid route for one match.
pub(super) struct Draft {
    pub template: Arc<RouteTemplate>,
    /// The `match` in JSON.
    pub conditions: String,
    pub precedence: Precedence,
    /// See [`Resource::StringBytes`].
    pub string_bytes: usize,
}

/// How to translate the rules of an object. The later modes are for objects that exceed the share of their
/// namespace.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Attempt {
    Serve,
    Close,
    CloseProtected,
    CloseProtectedPrefixes,
}

impl Attempt {
    pub(super) fn portion(self) -> Portion {
        if matches!(self, Self::Serve | Self::Close) { Portion::Half } else { Portion::TwoThirds }
    }
}

impl Builder<'_> {
    /// Routes that serve the rule. `None` if it has no backend.
    pub(super) fn open_drafts(
        &mut self,
        namespace: &str,
        rule: &Rule,
    ) -> Result<Option<Vec<Draft>>, RuleError> {
        if let Some(failure) = &rule.failure {
            return Err(RuleError::Failure(failure.clone()));
        }

        let policy = match &rule.policy {
            None => self.public_policy.clone(),
            Some(name) => self.policy(namespace, name)?,
        };
        let handling = match policy.connections_max {
            Some(connections_max) => rule.with_connections_max(connections_max).handling(),
            None => rule.handling(),
        };
        let Some(handling) = handling else { return Ok(None) };

        let upstream_names = handling.bindings.iter().map(|binding| &binding.upstream);
        let string_bytes =
            rule.chosen_bytes() + policy.bytes + upstream_names.map(String::len).sum::<usize>();
        let mut drafts = Vec::new();
        for conditions in &rule.matches {
            let mut draft = self.draft(namespace, Portion::Half, conditions, &handling, Some(&policy))?;
            self.check_default_quota_keys(namespace, &draft.template.route)?;
            self.check_default_inputs(namespace, &draft.template.route)?;
            draft.string_bytes += string_bytes;
            drafts.push(draft);
        }
        Ok(Some(drafts))
    }

    pub(crate) fn policy(&self, namespace: &str, name: &str) -> Result<Arc<Policy>, RuleError> {
        let policy = self.policies.get(&ObjectKey::new(Kind::RoutePolicy, namespace, name)).cloned();
        policy
            .unwrap_or(Err(PolicyError::NotFound))
            .map_err(|error| RuleError::Policy(name.to_owned(), error))
    }

    /// Routes that respond with 500, and the error of a match that cannot be expressed. Such a match is
    /// dropped, unless the rule is protected and the match can be widened.
    pub(super) fn closed_drafts(
        &mut self,
        namespace: &str,
        rule: &Rule,
        attempt: Attempt,
    ) -> (Vec<Draft>, Option<RuleError>) {
        let handling = Handling::respond(500);
        let mut drafts = Vec::new();
        let mut last_error = None;
        for conditions in &rule.matches {
            let mut candidates = vec![(conditions.clone(), conditions.precedence())];
            if rule.is_protected() {
                let precedence = conditions.precedence().widened();
                candidates.extend(conditions.widened().into_iter().map(|wider| (wider, precedence)));
            }

            // The candidates go from narrow to wide, and the first valid one is used.
            let skipped = if attempt == Attempt::CloseProtectedPrefixes { candidates.len() - 1 } else { 0 };
            for (candidate, precedence) in candidates.into_iter().skip(skipped) {
                match self.draft(namespace, attempt.portion(), &candidate, &handling, None) {
                    Ok(draft) => {
                        drafts.push(Draft { precedence, ..draft });
                        break;
                    }
                    Err(error @ RuleError::Limit(_)) => return (drafts, Some(error)),
                    Err(error) => last_error = Some(error),
                }
            }
        }
        (drafts, last_error)
    }

    pub(super) fn draft(
        &mut self,
        namespace: &str,
        portion: Portion,
        rule_match: &RuleMatch,
        handling: &Handling,
        policy: Option<&Policy>,
    ) -> Result<Draft, RuleError> {
        if rule_match.has_semicolon() {
            return Err(RuleError::Semicolon);
        }

        let (mut route, upstreams) = self.with_profile(handling, policy);
        route["match"] = rule_match.to_value();
        let conditions = route["match"].to_string();

        let values =
            rule_match.headers.values().chain(rule_match.query.values()).chain([&route["match"]["path"]]);
        let regexes = values.filter(|value| value.get("regex").is_some()).count();
        let source = validation::source(route, &upstreams, &handling.quotas);
        let bytes = source.len() + policy.map_or(0, |policy| policy.bytes) + regexes * REGEX_VALIDATION_BYTES;
        self.budget.take(namespace, portion, &[(Resource::ValidationBytes, bytes)])?;

        // The route is validated with placeholders for its upstreams, so rules that differ only in their
        // backends share one validation.
        let mut key = vec![source.as_str(), policy.map_or("", |policy| &policy.digest)];
        let cache = &mut self.memos.routes;
        let unbound =
            cache.get(names::digest(&key), || self.validator.template(&source, policy).map(Arc::new))?;
        let bindings = handling
            .bindings
            .iter()
            .map(|binding| format!("{} {:?}", binding.upstream, binding.cluster_address));
        let bindings = Vec::from_iter(bindings);
        key.extend(bindings.iter().map(String::as_str));
        let template = cache.get(names::digest(&key), || {
            Ok(Arc::new(unbound.bind(&handling.bindings, &self.validator.base)))
        })?;

        self.check_protocol(&template)?;
        Ok(Draft {
            template,
            string_bytes: conditions.len(),
            conditions,
            precedence: rule_match.precedence(),
        })
    }
}
