//! Evaluates the expressions of a route for one request.
//!
//! A value is computed when it is first needed. So a quota whose `when` is false cannot reject a request that
//! lacks the quota's key.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use config::amount::Decimal;
use config::ids::QuotaName;
use expression::{Evaluator, Expression, Inputs, Scalar, ValueResults};
use http::StatusCode;
use message::rejection::{ExpressionRejection, Rejection};
use message::variables::TemplateValues;
use quota::QuotaRule;

use super::choice::Choice;
use super::quotas::{CostExpression, QuotaExpressions};
use super::{CompiledRule, NamedProgram, Place, RouteExpressions, TemplateValue, reads_address};
use crate::charging::charges::{ChargePhase, ChargeRule, ChargeTerms};
use crate::charging::phases::counts_by_address;

/// The limit of a value that is not only for headers.
const SHORT_VALUE_BYTES_MAX: usize = 4 << 10;

/// The values that one request has needed so far, by name.
#[derive(Debug, Default)]
pub struct ComputedValues(Vec<(Arc<str>, ValueResults)>);

impl ComputedValues {
    /// Each value for the request as it was sent, followed by its results for other readings. `None` is an
    /// empty optional.
    pub fn iter(&self) -> impl Iterator<Item = (&str, Option<String>)> {
        self.0.iter().map(|(name, results)| (&**name, describe(results)))
    }
}

fn describe(results: &ValueResults) -> Option<String> {
    let as_sent = results.as_sent.as_ref().map(Scalar::to_string);
    match results.others.iter().chain(&results.substituted).flatten().flatten().next() {
        Some(other) => Some(format!("{} (in another reading: {other})", as_sent.unwrap_or_default())),
        None => as_sent,
    }
}

/// Why a result cannot be used in its place.
#[derive(Debug, thiserror::Error)]
enum UnusableValue {
    #[error("a cost must be a number from 0 to {max}")]
    Cost { max: Decimal },
    #[error("a part of the path must not be empty or only dots, or contain a slash or a control character")]
    PathSegment,
    #[error("the expression returns more than {SHORT_VALUE_BYTES_MAX} bytes")]
    TooLong,
    #[error("the class is another one with the method override, or with the parameters of the path")]
    AmbiguousClass,
}

/// One phase of one request. Its expressions share one budget of work.
pub struct Evaluation<'a> {
    expressions: &'a RouteExpressions,
    attributes: &'a dyn Inputs,
    evaluator: Evaluator<'a>,
    /// The latest choice and its result, which all of its quotas need in turn.
    chosen: Option<(&'a Arc<Choice>, Option<&'a QuotaName>)>,
}

impl<'a> Evaluation<'a> {
    #[inline]
    pub fn new(expressions: &'a RouteExpressions, attributes: &'a dyn Inputs) -> Self {
        Self { expressions, attributes, evaluator: Evaluator::new(attributes), chosen: None }
    }

    /// # Errors
    /// The first rule that is false or fails.
    #[inline]
    pub fn check_rules(&mut self) -> Result<(), Rejection> {
        let expressions = self.expressions;
        expressions.rules.iter().try_for_each(|rule| self.check_rule(rule))
    }

    /// Checks the rules that come before authentication. [`Self::check_rules`] includes them, because a request
    /// may be routed again in between.
    ///
    /// # Errors
    /// The first rule that is false or fails.
    pub fn check_early_rules(&mut self) -> Result<(), Rejection> {
        let RouteExpressions { rules, sources, .. } = self.expressions;
        rules.iter().filter(|rule| rule.is_early(sources)).try_for_each(|rule| self.check_rule(rule))
    }

    #[inline]
    fn check_rule(&mut self, rule: &'a CompiledRule) -> Result<(), Rejection> {
        let CompiledRule { rule: NamedProgram { name, program }, response } = rule;
        let error = match self.evaluator.holds(program) {
            Ok(true) if !program.reads().address || self.holds_for_unverified_clients(program) => {
                return Ok(());
            }
            Ok(_) => None,
            Err(error) => Some(error.into()),
        };

        // A challenge would reveal what another status hides.
        let is_forbidden = response.is_none_or(|response| response.status == StatusCode::FORBIDDEN);
        let scopes = if is_forbidden { self.scopes_to_request(program) } else { Vec::new() };
        Err(ExpressionRejection::Rule { name: name.to_string(), error, scopes, response: *response }.into())
    }

    /// Behind an unlisted load balancer, a rule must not admit every client by the balancer's address.
    fn holds_for_unverified_clients(&self, rule: &Expression) -> bool {
        let others = self.attributes.with_unverified_addresses();
        others.iter().all(|other| matches!(Evaluator::new(other.as_ref()).holds(rule), Ok(true)))
    }

    /// Likewise, a condition must not exempt every client from a quota.
    fn may_hold_for_unverified_client(&self, when: &Expression) -> bool {
        let others = self.attributes.with_unverified_addresses();
        others.iter().any(|other| !matches!(Evaluator::new(other.as_ref()).may_hold(when), Ok(false)))
    }

    /// A client replaces its token with one that has just these scopes, so they include the route's.
    #[cold]
    fn scopes_to_request(&mut self, rule: &'a Expression) -> Vec<String> {
        if !rule.reads().scopes || !self.attributes.is_authenticated() {
            return Vec::new();
        }

        let mut scopes = self.evaluator.scopes_to_meet(rule);
        if !scopes.is_empty() {
            let is_granted = |scope: &&String| self.attributes.scopes().iter().any(|own| **own == ***scope);
            scopes.extend(self.expressions.access_scopes.iter().filter(is_granted).cloned());
        }
        scopes.into_iter().collect()
    }

    /// The rate limits in `phase` that this request pays by its address if it has no identity. The attributes
    /// must be those of an anonymous caller.
    pub fn visitor_limits(&mut self, phase: &ChargePhase) -> Vec<ChargeRule<QuotaRule>> {
        let mut values = ComputedValues::default();
        let mut limits = Vec::new();
        for bucket in phase.buckets.iter().filter(|it| it.key.is_pre_auth() && !it.cost.is_late()) {
            let name = &bucket.quota.name;
            if !self.expressions.of_quota(name).is_some_and(|quota| quota.may_count_visitors) {
                continue;
            }

            let terms = match self.terms(name, &mut values) {
                Ok(Some(terms)) => terms,
                Ok(None) => continue,
                // Making an expression fail must not make a guess free.
                Err(_) => ChargeTerms { cost: Some(1), ..ChargeTerms::default() },
            };
            if terms.has_address || counts_by_address(bucket.key.quota()) {
                let mut limit = bucket.clone();
                limit.set_terms(terms);
                limits.push(limit);
            }
        }
        limits
    }

    /// What this request pays in `phase`. `None` if that does not depend on the request.
    ///
    /// # Errors
    /// See [`Self::terms`].
    pub fn charges(
        &mut self,
        phase: &ChargePhase,
        values: &mut ComputedValues,
    ) -> Result<Option<ChargePhase>, Rejection> {
        let expressions = self.expressions;
        let mut skipped = Vec::new();
        let mut charged = Vec::new();
        for quota in expressions.quotas.iter().map(|it| &it.quota).filter(|quota| phase.has(quota)) {
            match self.terms(quota, values)? {
                None => skipped.push(quota),
                Some(terms) if terms == ChargeTerms::default() => {}
                Some(terms) => charged.push((quota, terms)),
            }
        }
        if skipped.is_empty() && charged.is_empty() {
            return Ok(None);
        }

        let mut own = phase.filtered(|quota, _| !skipped.contains(&&quota.name));
        for (quota, terms) in charged {
            own.set_terms(quota, terms);
        }
        Ok(Some(own))
    }

    /// The key and the cost of this request in one of the route's quotas. `None` if it skips the quota.
    ///
    /// # Errors
    /// The condition or a value fails, the class has no quota, or the cost is out of range.
    pub fn terms(
        &mut self,
        quota: &QuotaName,
        values: &mut ComputedValues,
    ) -> Result<Option<ChargeTerms>, Rejection> {
        let mut terms = ChargeTerms::default();
        let all = self.expressions;
        let Some(expressions) = all.of_quota(quota) else { return Ok(Some(terms)) };

        let applies = match &expressions.choice {
            Some(choice) => self.choose(expressions, choice, values)? == Some(quota),
            None => self.meets_condition(expressions)?,
        };
        if !applies {
            return Ok(None);
        }

        if let Some(cost) = &expressions.cost {
            match self.cost(cost, values)? {
                0 => return Ok(None),
                cost => terms.cost = Some(cost),
            }
        }

        for value in &expressions.key {
            let results = self.value(value, values)?;
            value.check_length(results)?;
            let mut part = key_part(results);
            if let Some(text) = &mut part
                && reads_address(value.program.reads())
                && let Some(address) = self.attributes.address()
            {
                terms.has_address |= widen_to_network(text, address);
            }
            terms.key_values.push(part);
        }
        Ok(Some(terms))
    }

    fn meets_condition(&mut self, expressions: &'a QuotaExpressions) -> Result<bool, Rejection> {
        let Some(when) = &expressions.when else { return Ok(true) };
        if when.reads().address && self.may_hold_for_unverified_client(when) {
            return Ok(true);
        }
        self.evaluator.may_hold(when).map_err(|error| {
            ExpressionRejection::Condition { quota: expressions.quota.clone(), error: error.into() }.into()
        })
    }

    /// The quota of `choice` that this request pays, if any. `expressions` are those of any of its quotas.
    fn choose(
        &mut self,
        expressions: &'a QuotaExpressions,
        choice: &'a Arc<Choice>,
        values: &mut ComputedValues,
    ) -> Result<Option<&'a QuotaName>, Rejection> {
        if let Some((latest, quota)) = self.chosen
            && Arc::ptr_eq(latest, choice)
        {
            return Ok(quota);
        }

        let mut quota = None;
        if self.meets_condition(expressions)? {
            quota = choice.quota_of(self.class(&choice.value, values)?.as_deref())?;
        }
        self.chosen = Some((choice, quota));
        Ok(quota)
    }

    /// The class in the reading that matches. Unlike in a key, a repeated header does not make it missing,
    /// because a bot could then reach the `default` by sending its `User-Agent` twice.
    fn class(
        &mut self,
        value: &'a NamedProgram,
        values: &mut ComputedValues,
    ) -> Result<Option<String>, Rejection> {
        let results = self.value(value, values)?;
        // A request pays only one of the quotas, and must not choose it with an override or a parameter.
        if results.substituted.iter().any(|other| !results.others.contains(other)) {
            return Err(value.rejection(UnusableValue::AmbiguousClass));
        }

        let class = match results.others.first() {
            Some(other) => other.as_ref().map_err(|error| value.rejection(error.clone()))?,
            None => &results.as_sent,
        };
        Ok(class.as_ref().map(Scalar::to_string))
    }

    /// # Errors
    /// A value fails, or would change the structure of the upstream's path.
    pub fn template_values(&mut self, values: &mut ComputedValues) -> Result<TemplateValues, Rejection> {
        self.for_templates(&self.expressions.template_values, values)
    }

    /// The values in the `headers` of the route's `forward_auth`.
    ///
    /// # Errors
    /// A value fails.
    pub fn forward_auth_values(&mut self, values: &mut ComputedValues) -> Result<TemplateValues, Rejection> {
        self.for_templates(&self.expressions.forward_auth_values, values)
    }

    fn for_templates(
        &mut self,
        wanted: &'a [TemplateValue],
        values: &mut ComputedValues,
    ) -> Result<TemplateValues, Rejection> {
        let mut results = TemplateValues::new();
        for TemplateValue { value, place } in wanted {
            let computed = self.value(value, values)?;
            if *place != Place::Header {
                value.check_length(computed)?;
            }
            let text = computed.as_sent.as_ref().map(Scalar::to_string);
            if *place == Place::Path && !text.as_deref().is_some_and(is_segment) {
                return Err(value.rejection(UnusableValue::PathSegment));
            }
            results.extend(text.map(|text| (value.name.to_string(), text)));
        }
        Ok(results)
    }

    /// The highest cost of any reading of the request.
    fn cost(&mut self, cost: &'a CostExpression, values: &mut ComputedValues) -> Result<u64, Rejection> {
        let results = self.value(&cost.value, values)?;

        let mut highest = cost.scale(results.as_sent.as_ref())?;
        for other in results.others.iter().chain(&results.substituted) {
            let other = other.as_ref().map_err(|error| cost.value.rejection(error.clone()))?;
            highest = highest.max(cost.scale(other.as_ref())?);
        }
        Ok(highest)
    }

    fn value<'v>(
        &mut self,
        value: &'a NamedProgram,
        values: &'v mut ComputedValues,
    ) -> Result<&'v ValueResults, Rejection> {
        let index = match values.0.iter().position(|(name, _)| *name == value.name) {
            Some(index) => index,
            None => {
                let results =
                    self.evaluator.values(&value.program).map_err(|error| value.rejection(error))?;
                values.0.push((Arc::clone(&value.name), results));
                values.0.len() - 1
            }
        };
        Ok(&values.0[index].1)
    }
}

impl CostExpression {
    /// Scales a result to the quota's unit. A fraction of a request or a token counts as a whole one.
    fn scale(&self, result: Option<&Scalar>) -> Result<u64, Rejection> {
        let Self { value, unit, max } = self;
        let scaled = match result {
            Some(number @ (Scalar::Int(_) | Scalar::Double(_))) => {
                unit.parse_rounded(&number.to_string()).ok()
            }
            Some(Scalar::String(_)) | None => None,
        };
        match scaled {
            Some(scaled) if unit.unscale(scaled) <= *max => Ok(scaled),
            _ => Err(value.rejection(UnusableValue::Cost { max: *max })),
        }
    }
}

/// `/PAID` gets the key of `/paid`. Conflicting inputs count as missing, like a repeated header in a quota's
/// `key`, so that a second value opens no new bucket. Neither does a method override or a parameter in the path.
fn key_part(results: &ValueResults) -> Option<String> {
    let result = match results.others.first() {
        _ if results.has_conflict => None,
        Some(Ok(other)) => other.as_ref(),
        Some(Err(_)) => None,
        None => results.as_sent.as_ref(),
    };
    result.map(Scalar::to_string)
}

/// Replaces the client's IPv6 address in a key with its /64, as `key: address` does. False if `key` does not
/// contain the address.
fn widen_to_network(key: &mut String, address: IpAddr) -> bool {
    let address = address.to_canonical();
    let text = address.to_string();
    if !key.contains(&text) {
        return false;
    }

    if let IpAddr::V6(address) = address {
        let network = Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64));
        *key = key.replace(&text, &format!("{network}/64"));
    }
    true
}

impl NamedProgram {
    fn check_length(&self, results: &ValueResults) -> Result<(), Rejection> {
        match &results.as_sent {
            Some(Scalar::String(text)) if text.len() > SHORT_VALUE_BYTES_MAX => {
                Err(self.rejection(UnusableValue::TooLong))
            }
            _ => Ok(()),
        }
    }

    fn rejection(&self, error: impl std::error::Error + Send + Sync + 'static) -> Rejection {
        ExpressionRejection::Value { name: self.name.to_string(), error: Box::new(error) }.into()
    }
}

/// Whether `text` stays one segment at an upstream that decodes a path before it resolves it.
fn is_segment(text: &str) -> bool {
    let name = text.split(';').next().unwrap_or_default();
    name.contains(|c: char| c != '.' && c != ' ')
        && !text.contains(|c: char| matches!(c, '/' | '\\') || c.is_control())
}
