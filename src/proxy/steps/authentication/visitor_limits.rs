//! Counts a failed credential as a visitor.
//!
//! A limit by address with `when: "!caller.authenticated"` is charged after authentication, which a wrong
//! credential never passes. So it is charged here too.
//!
//! Each such limit has a second bucket per address, which counts only wrong credentials. Once that is empty,
//! the gateway calls no auth service and hashes no password for the address. The first bucket cannot decide
//! that: ordinary visitors would empty it, and lock out the customers behind the same address.

use auth::{AuthError, Identity};
use message::rejection::Rejection;
use quota::{Charge, QuotaError};
use router::charging::quota_key::KeySource;
use router::policy::decision_headers::AuthResult;
use router::policy::expressions::{Attributes, Evaluation};

use crate::steps::{Routed, StepServices};

/// What one request pays if its authentication fails. Empty on most routes.
#[derive(Debug, Default)]
pub(super) struct VisitorLimits {
    visits: Vec<Charge>,
    failures: Vec<Charge>,
}

impl VisitorLimits {
    pub(super) fn of(services: &StepServices, routed: &Routed) -> Self {
        let mut limits = Self::default();
        let Routed { received, rule, .. } = routed;
        let Some(expressions) = rule.expressions.as_deref().filter(|it| it.may_limit_visitors()) else {
            return limits;
        };

        let anonymous = AuthResult::default();
        let attributes = Attributes::new(expressions, received, anonymous, None, None);
        let headers = rule.headers_for_decisions(received, anonymous);
        let scheme = services.quotas.key_scheme();
        let source =
            KeySource { headers: &headers, address: received.address(), identity: None, scheme, model: None };

        for limit in Evaluation::new(expressions, &attributes).visitor_limits(&rule.charges) {
            let cost = u32::try_from(limit.cost.reservation(None)).unwrap_or(u32::MAX);
            let visit = Charge { quota: limit.quota, key: limit.key.of(&source), cost, is_late: false };
            limits.failures.push(Charge { key: limit.key.twin().of(&source), ..visit.clone() });
            limits.visits.push(visit);
        }
        limits
    }

    /// Called before a costly verification.
    ///
    /// # Errors
    /// The client's address has used up a limit with wrong credentials.
    pub(super) async fn check(&self, services: &StepServices) -> Result<(), Rejection> {
        if self.failures.is_empty() {
            return Ok(());
        }
        if let Some(error) = services.quotas.cached_rejection(&self.failures) {
            return Err(error.into());
        }

        // What a node has left is only an estimate, so a real charge confirms it. Without a quorum, a node's
        // share can be empty although no credential has failed.
        let seems_empty = |charge: &Charge| services.quotas.status(charge).left < u64::from(charge.cost);
        if self.failures.iter().any(seems_empty) && !services.freshness.has_no_quorum() {
            charge(services, &self.failures).await?;
        }
        Ok(())
    }

    /// Counts a wrong credential that the route ignores. The request pays for its visit later, like any other.
    pub(super) async fn count_ignored(&self, services: &StepServices) {
        // An empty bucket takes effect in `check`.
        let _ = charge(services, &self.failures).await;
    }

    /// Charges for a failed authentication, and returns its response: `rejection`, or 429 if a limit is used
    /// up.
    /// `holder` owns the credential, if that is a genuine one.
    pub(super) async fn count(
        &self,
        services: &StepServices,
        rejection: Rejection,
        holder: Option<&Identity>,
    ) -> Rejection {
        // A customer whose token has expired must learn that, however many visitors share its address.
        if self.visits.is_empty() || holder.is_some() {
            return rejection;
        }

        let failures = match &rejection {
            Rejection::Auth(AuthError::ProviderUnavailable | AuthError::Unusable { .. }) => return rejection,
            Rejection::Auth(AuthError::Missing | AuthError::Required { .. }) => &[][..],
            Rejection::Auth(_) | Rejection::ForwardAuthDenied { .. } | Rejection::LoginRequired { .. } => {
                &self.failures
            }
            _ => return rejection,
        };
        for charges in [failures, &self.visits] {
            if let Err(over_limit) = charge(services, charges).await {
                return over_limit;
            }
        }
        rejection
    }
}

/// Fails only if a bucket is known to be empty.
async fn charge(services: &StepServices, charges: &[Charge]) -> Result<(), Rejection> {
    if charges.is_empty() {
        return Ok(());
    }

    match Box::pin(services.quotas.admit(charges)).await {
        Err(error @ QuotaError::Exceeded { .. }) => Err(error.into()),
        Ok(_) | Err(_) => Ok(()),
    }
}
