//! Counts a failed credential as a visitor.
//!
//! A limit by address with `when: "!caller.authenticated"` is charged after authentication, which a wrong
//! credential never passes. So it is charged here too.
//!
//! The charge follows the verification, and never replaces it. Otherwise one client with a wrong credential
//! would lock out the customers behind the same address. Only a limit that applies to customers too can
//! protect an auth service, and `check` warns of a route without one.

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
}

impl VisitorLimits {
    pub(super) fn of(routed: &Routed) -> Self {
        let mut limits = Self::default();
        let Routed { received, rule, .. } = routed;
        let Some(expressions) = rule.expressions.as_deref().filter(|it| it.may_limit_visitors()) else {
            return limits;
        };

        let anonymous = AuthResult::default();
        let attributes = Attributes::new(expressions, received, anonymous, None, None);
        let headers = rule.headers_for_decisions(received, anonymous);
        let source =
            KeySource { headers: &headers, address: received.address(), identity: None, model: None };

        for limit in Evaluation::new(expressions, &attributes).visitor_limits(&rule.charges) {
            let cost = u32::try_from(limit.cost.reservation(None)).unwrap_or(u32::MAX);
            limits.visits.push(Charge {
                quota: limit.quota,
                key: limit.key.of(&source),
                cost,
                is_late: false,
            });
        }
        limits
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

        let is_visit = match &rejection {
            Rejection::Auth(AuthError::ProviderUnavailable | AuthError::Unusable { .. }) => false,
            Rejection::Auth(_) | Rejection::ForwardAuthDenied { .. } | Rejection::LoginRequired { .. } => {
                true
            }
            _ => false,
        };
        if !is_visit {
            return rejection;
        }

        match Box::pin(services.quotas.admit(&self.visits)).await {
            Err(error @ QuotaError::Exceeded { .. }) => error.into(),
            Ok(_) | Err(_) => rejection,
        }
    }
}
