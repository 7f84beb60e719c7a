//! Evaluates the expressions of a route for one request.
//!
//! A value is computed when it is first needed. So a quota whose `when` is false cannot reject a request that
//! lacks the quota's key.

use std::sync::Arc;

use config::amount::Decimal;
use config::ids::QuotaName;
use expression::{Evaluator, Inputs, Scalar};
use message::rejection::{ExpressionRejection, Rejection};
use message::variables::TemplateValues;

use super::{CostExpression, NamedProgram, RouteExpressions, TemplateValue};
use crate::charging::charges::{ChargePhase, ChargeTerms};

/// The values that one request has needed so far, by name. `None` is an empty optional.
#[derive(Debug, Default)]
pub struct ComputedValues(Vec<(Arc<str>, Option<Scalar>)>);

impl ComputedValues {
    pub fn iter(&self) -> impl Iterator<Item = (&str, Option<String>)> {
        self.0.iter().map(|(name, value)| (&**name, value.as_ref().map(Scalar::to_string)))
    }
}

/// Why a result cannot be used in its place.
#[derive(Debug, thiserror::Error)]
enum UnusableValue {
    #[error("a cost must be a number from 0 to {max}")]
    Cost { max: Decimal },
    #[error("a part of the path must not be empty or only dots, or contain a slash or a control character")]
    PathSegment,
}

/// One phase of one request. Its expressions share one budget of work.
pub struct Evaluation<'a> {
    expressions: &'a RouteExpressions,
    evaluator: Evaluator<'a>,
}

impl<'a> Evaluation<'a> {
    #[inline]
    pub fn new(expressions: &'a RouteExpressions, attributes: &'a dyn Inputs) -> Self {
        Self { expressions, evaluator: Evaluator::new(attributes) }
    }

    /// # Errors
    /// The first rule that is false or fails.
    #[inline]
    pub fn check_rules(&mut self) -> Result<(), Rejection> {
        let expressions = self.expressions;
        for NamedProgram { name, program } in &expressions.rules {
            let error = match self.evaluator.condition(program) {
                Ok(true) => continue,
                Ok(false) => None,
                Err(error) => Some(error.into()),
            };
            return Err(ExpressionRejection::Rule { name: name.to_string(), error }.into());
        }
        Ok(())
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
    /// The condition or a value fails, or the cost is out of range.
    pub fn terms(
        &mut self,
        quota: &QuotaName,
        values: &mut ComputedValues,
    ) -> Result<Option<ChargeTerms>, Rejection> {
        let mut terms = ChargeTerms::default();
        let all = self.expressions;
        let Some(expressions) = all.of_quota(quota) else { return Ok(Some(terms)) };

        if let Some(when) = &expressions.when {
            let applies = self.evaluator.condition(when).map_err(|error| ExpressionRejection::Condition {
                quota: quota.clone(),
                error: error.into(),
            })?;
            if !applies {
                return Ok(None);
            }
        }

        if let Some(cost) = &expressions.cost {
            match self.cost(cost, values)? {
                0 => return Ok(None),
                cost => terms.cost = Some(cost),
            }
        }

        for value in &expressions.key {
            terms.key_values.push(self.value(value, values)?.map(|value| value.to_string()));
        }
        Ok(Some(terms))
    }

    /// # Errors
    /// A value fails, or would change the structure of the upstream's path.
    pub fn template_values(&mut self, values: &mut ComputedValues) -> Result<TemplateValues, Rejection> {
        let expressions = self.expressions;
        let mut results = TemplateValues::new();
        for TemplateValue { value, is_in_path } in &expressions.template_values {
            let text = self.value(value, values)?.map(|value| value.to_string());
            if *is_in_path && !text.as_deref().is_some_and(is_segment) {
                return Err(value.rejection(UnusableValue::PathSegment));
            }
            results.extend(text.map(|text| (value.name.to_string(), text)));
        }
        Ok(results)
    }

    /// Scaled to the quota's unit. A fraction of a request or a token counts as a whole one.
    fn cost(&mut self, cost: &'a CostExpression, values: &mut ComputedValues) -> Result<u64, Rejection> {
        let CostExpression { value, unit, max } = cost;
        let scaled = match self.value(value, values)? {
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

    fn value(
        &mut self,
        value: &'a NamedProgram,
        values: &mut ComputedValues,
    ) -> Result<Option<Scalar>, Rejection> {
        if let Some((_, known)) = values.0.iter().find(|(name, _)| *name == value.name) {
            return Ok(known.clone());
        }

        let result = self.evaluator.value(&value.program).map_err(|error| value.rejection(error))?;
        values.0.push((Arc::clone(&value.name), result.clone()));
        Ok(result)
    }
}

impl NamedProgram {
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
