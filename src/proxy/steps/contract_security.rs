//! Applies the security requirements of a contract to operations that need another credential, or several.

use std::sync::Arc;

use auth::{AccessRule, AuthError, CredentialRule, Identity};
use message::credential;
use message::rejection::Rejection;
use openapi::contract::Operation;
use openapi::contract::security::{Presented, SecurityPolicy};

use super::authentication::allows_introspection;
use super::{Authenticated, Routed, StepServices};

impl Routed {
    /// Verifies the credential at one of the route's sources, or with `None` the client certificate.
    async fn verify_at(
        &mut self,
        services: &StepServices,
        rule: &CredentialRule,
        source: Option<usize>,
    ) -> Result<Option<Arc<Identity>>, AuthError> {
        let places = match source {
            Some(index) => &rule.locations[index..=index],
            None => &[],
        };
        let found = credential::find(places, self.received.headers(), self.received.query());
        if source.is_some() && found.is_err() {
            return Ok(None);
        }

        let now = services.world.clock.wall();
        let mut verification =
            services.tokens.verify_for_routing(&rule.verifiers, &rule.locations, found.clone(), now);
        if verification.needs_introspection() && allows_introspection(rule) {
            let client = self.received.address().into();
            verification =
                services.tokens.introspect(&rule.verifiers, &rule.locations, found.clone(), client).await;
        }

        let certificate = self.client_certificate();
        let identity = services.tokens.authenticate(
            &self.rule.access,
            |_| found,
            Some(verification),
            certificate,
            now,
        )?;
        Ok(identity.filter(|identity| !identity.is_id_token))
    }
}

impl Authenticated {
    /// Whether the credential that authenticated the request is enough for `operation`.
    pub(super) fn meets(&self, policy: &SecurityPolicy, operation: &Operation) -> bool {
        self.first_credential().is_none_or(|first| policy.check(&operation.security, &[first]).is_ok())
    }

    fn first_credential(&self) -> Option<Presented> {
        Some(Presented { identity: self.identity.clone()?, source: self.limited.routed.verified_source() })
    }

    /// Verifies the request's other credentials too. The first one that the operation uses becomes the
    /// caller's identity, so nothing is done in the name of one credential with the rights of another.
    ///
    /// # Errors
    /// They meet none of the operation's requirements.
    pub(super) async fn select_credentials(
        &mut self,
        services: &StepServices,
        policy: &SecurityPolicy,
        operation: &Operation,
    ) -> Result<(), Rejection> {
        let route = Arc::clone(&self.limited.routed.rule);
        let (AccessRule::Credential(rule), Some(first)) = (&route.access, self.first_credential()) else {
            return Ok(());
        };

        // The source `None` stands for the client certificate.
        let routed = &mut self.limited.routed;
        let others = (0..rule.locations.len()).map(Some).filter(|source| *source != first.source);
        let sources: Vec<Option<usize>> = others.chain([None]).collect();
        let mut presented = vec![first];
        let mut failure = None;
        for source in sources {
            match routed.verify_at(services, rule, source).await {
                Ok(identity) => presented.extend(identity.map(|identity| Presented { identity, source })),
                Err(AuthError::Missing | AuthError::NeedsIntrospection) => {}
                Err(error) => failure = Some(error),
            }
        }

        // The indexes in `presented` of the credentials that the operation uses.
        let used = match (policy.check(&operation.security, &presented), failure) {
            (Ok(used), _) => used,
            (Err(_), Some(invalid_credential)) => return Err(invalid_credential.into()),
            (Err(unmet_requirement), None) => return Err(unmet_requirement),
        };
        for index in &used {
            routed.reject_suspended(services, Some(&presented[*index].identity))?;
        }

        // If the operation does not use the first credential, the identity changes.
        if let Some(index) = used.iter().min()
            && *index > 0
        {
            // Auth services and routing by claims have decided for the first credential, so no other one may
            // replace it.
            if self.approved_edits.is_some() || !route.route.matches.claims.is_empty() {
                return policy.check(&operation.security, &presented[..1]).map(drop);
            }
            self.identity = Some(Arc::clone(&presented[*index].identity));
            routed.session = None;
        }

        routed.selected_sources = Some(used.iter().filter_map(|index| presented[*index].source).collect());
        Ok(())
    }
}
