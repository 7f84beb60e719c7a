//! The expression step: checks a route's `require` rules, and computes the keys, costs and template values of
//! the request.
//!
//! The quotas that are charged before authentication have evaluated their expressions already. Their values
//! are kept, so none is computed twice.

use std::fmt;
use std::sync::Arc;

use auth::Identity;
use bytes::Bytes;
use config::ids::PlanName;
use message::body_buffer::BufferBudget;
use message::rejection::Rejection;
use message::variables::{TemplateValues, Variables};
use router::charging::charges::ChargePhase;
use router::policy::approved_edits::ApprovedEdits;
use router::policy::decision_headers::AuthResult;
use router::policy::expressions::json_body::{self, INLINE_BODY_BYTES_MAX, NotJson};
use router::policy::expressions::{Attributes, ComputedValues, Evaluation, RetainedRequest};

use super::buffering::{Buffered, is_rpc_stream, off_worker};
use super::{Authenticated, Routed, StepServices, Validated, owner_of};

/// What the expressions of its route have computed for one request.
#[derive(Default)]
pub(super) struct ExpressionResults {
    values: ComputedValues,
    /// These two replace the phases of the route. `None`: the route's phase applies as it is.
    pre_auth_charges: Option<ChargePhase>,
    charges: Option<ChargePhase>,
    retained_request: Option<Arc<RetainedRequest>>,
}

/// Leaves out the values, which may be personal data.
impl fmt::Debug for ExpressionResults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ExpressionResults")
    }
}

impl Routed {
    /// The quotas that this request pays before authentication.
    #[inline]
    pub(super) fn pre_auth_charges(&self) -> &ChargePhase {
        let own = self.results.as_ref().and_then(|results| results.pre_auth_charges.as_ref());
        own.unwrap_or(&self.rule.pre_auth_charges)
    }

    /// The quotas that this request pays after authentication.
    #[inline]
    pub(super) fn charges(&self) -> &ChargePhase {
        self.results.as_ref().and_then(|results| results.charges.as_ref()).unwrap_or(&self.rule.charges)
    }

    /// What the values that read the response need from this request. `None`: the route has no such value.
    #[inline]
    pub fn retained_request(&self) -> Option<&Arc<RetainedRequest>> {
        self.results.as_ref()?.retained_request.as_ref()
    }

    /// Checks the rules that come before authentication.
    #[inline]
    pub(super) fn check_early_rules(&self) -> Result<(), Rejection> {
        let Some(expressions) = self.rule.expressions.as_deref().filter(|it| it.has_early_rules()) else {
            return Ok(());
        };
        let attributes = Attributes::new(expressions, &self.received, AuthResult::default(), None, None);
        Evaluation::new(expressions, &attributes).check_early_rules()
    }

    /// Computes the values in the `headers` of the route's `forward_auth`.
    pub(super) fn evaluate_forward_auth_values(
        &mut self,
        services: &StepServices,
        auth: AuthResult<'_>,
    ) -> Result<TemplateValues, Rejection> {
        let plan = self.plan_if_read(services, auth.identity);
        let Self { received, rule, results, .. } = self;
        let Some(expressions) = rule.expressions.as_deref() else { return Ok(TemplateValues::new()) };
        expressions.check_connection(received)?;

        let attributes = Attributes::new(expressions, received, auth, plan.as_ref(), None);
        let values = &mut results.get_or_insert_default().values;
        Evaluation::new(expressions, &attributes).forward_auth_values(values)
    }

    /// The caller's plan, which is looked up only if an expression reads it.
    fn plan_if_read(&self, services: &StepServices, identity: Option<&Identity>) -> Option<PlanName> {
        if !self.rule.expressions.as_deref()?.reads_plan() {
            return None;
        }
        services.tenants.plan(identity?.tenant.as_ref()?)
    }

    /// Evaluates the conditions, keys and costs of the quotas that are charged before authentication.
    pub(super) fn evaluate_pre_auth_charges(&mut self) -> Result<(), Rejection> {
        let Self { received, rule, results, .. } = self;
        let Some(expressions) = rule.expressions.as_deref() else { return Ok(()) };
        if expressions.has_only_rules() {
            return Ok(());
        }

        let attributes = Attributes::new(expressions, received, AuthResult::default(), None, None);
        let results = results.get_or_insert_default();
        results.pre_auth_charges =
            Evaluation::new(expressions, &attributes).charges(&rule.pre_auth_charges, &mut results.values)?;
        Ok(())
    }
}

/// A request that meets the rules of its route, and whose values are known.
#[derive(Debug)]
pub struct Evaluated(Authenticated);

impl Evaluated {
    /// Evaluates the route's expressions, if it has any.
    ///
    /// # Errors
    /// A rule is not met, a value cannot be computed, or the route reads a body that is too large or not
    /// JSON.
    pub async fn check(
        services: &StepServices,
        validated: Validated,
        buffers: &BufferBudget,
    ) -> Result<Self, Rejection> {
        let mut request = validated.into_inner();
        let Some(expressions) = request.routed().rule.expressions.as_deref() else {
            return Ok(Self(request));
        };

        let plan = request.plan_if_read(services);
        if let Some(bytes_max) = expressions.json_bytes_max() {
            return Box::pin(Self::check_with_body(services, request, plan, bytes_max, buffers)).await;
        }

        request.evaluate(plan.as_ref(), &[])?;
        Ok(Self(request))
    }

    async fn check_with_body(
        services: &StepServices,
        mut request: Authenticated,
        plan: Option<PlanName>,
        bytes_max: u64,
        buffers: &BufferBudget,
    ) -> Result<Self, Rejection> {
        let body = request.read_json(bytes_max, buffers).await?;
        if body.len() <= INLINE_BODY_BYTES_MAX {
            request.evaluate(plan.as_ref(), &body)?;
            return Ok(Self(request));
        }

        let owner = owner_of(request.identity.as_deref(), request.routed());
        let evaluate = move || request.evaluate(plan.as_ref(), &body).map(|()| Self(request));
        off_worker(services, owner, evaluate).await?
    }

    pub fn has_expressions(&self) -> bool {
        self.0.routed().rule.expressions.is_some()
    }

    pub fn routed(&self) -> &Routed {
        self.0.routed()
    }

    pub(super) fn into_inner(self) -> Authenticated {
        self.0
    }
}

impl Authenticated {
    /// The whole body, which may be empty. A part of a body is never evaluated.
    async fn read_json(&mut self, bytes_max: u64, buffers: &BufferBudget) -> Result<Bytes, Rejection> {
        let received = &mut self.limited.routed.received;
        // The stream of an extended CONNECT is not a body.
        if received.protocol().is_some() || received.body_mut().is_empty() {
            return Ok(Bytes::new());
        }
        // Its client may wait for a response before it finishes the stream.
        if is_rpc_stream(received.headers()) {
            return Err(NotJson::RpcStream.into());
        }

        match self.read_whole(bytes_max, buffers).await? {
            Buffered::Whole(body) => Ok(body),
            Buffered::OverLimit(rejection) => Err(rejection),
        }
    }

    pub(super) fn plan_if_read(&self, services: &StepServices) -> Option<PlanName> {
        self.routed().plan_if_read(services, self.identity.as_deref())
    }

    pub(super) fn evaluate(&mut self, plan: Option<&PlanName>, body: &[u8]) -> Result<(), Rejection> {
        let auth = AuthResult {
            identity: self.identity.as_deref(),
            forward_auth: self.approved_edits.as_deref().map(ApprovedEdits::copied),
        };
        let Routed { received, rule, results, .. } = &mut self.limited.routed;
        let Some(expressions) = rule.expressions.as_deref() else { return Ok(()) };
        expressions.check_connection(received)?;

        let template_values = {
            let json = json_body::parse(received.headers(), body)?;
            let attributes = Attributes::new(expressions, received, auth, plan, json.as_ref());
            let mut evaluation = Evaluation::new(expressions, &attributes);
            evaluation.check_rules()?;
            if expressions.has_only_rules() {
                return Ok(());
            }

            let results = results.get_or_insert_default();
            results.charges = evaluation.charges(&rule.charges, &mut results.values)?;
            results.retained_request = expressions.retain_for_response(&attributes).map(Arc::new);
            evaluation.template_values(&mut results.values)?
        };

        if expressions.has_template_values() {
            let known = received.variables().map_or_default(|variables| Variables::clone(variables));
            received.set_variables(known.with_values(&rule.route, template_values));
        }
        Ok(())
    }
}
