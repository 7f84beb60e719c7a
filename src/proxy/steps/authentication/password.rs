//! The part of the authentication step for `access.basic_auth`.

use std::sync::Arc;

use auth::{AccessRule, AuthError, Identity};

use crate::steps::{Routed, StepServices};

impl Routed {
    /// `None`: the route has no users, or the request has no password for them.
    #[inline]
    pub(super) fn identify_user(&self) -> Option<Result<Arc<Identity>, AuthError>> {
        let AccessRule::Credential(rule) = &self.rule.access else { return None };
        rule.basic_auth.as_ref()?;
        rule.authenticate_user(&self.credential(&rule.locations).ok()?)
    }

    /// Afterwards, [`Self::identify_user`] accepts the request's password if it is correct.
    pub(super) async fn verify_password(&mut self, services: &StepServices) -> Result<(), AuthError> {
        let AccessRule::Credential(rule) = &self.rule.access else { return Ok(()) };
        let Some(users) = &rule.basic_auth else { return Ok(()) };

        let credential = self.credential(&rule.locations)?;
        let client = self.received.address().into();
        services.tokens.verify_password(&services.world, users, credential, client).await
    }
}
