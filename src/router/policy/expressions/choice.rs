//! Chooses one quota of several by the class of a request.

use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::QuotaName;
use config::quota::Mode;
use config::route::{Charge, QuotaChoice};
use message::rejection::{ExpressionRejection, Rejection};

use super::NamedProgram;

#[derive(Debug)]
pub(super) struct Choice {
    /// Results in the class.
    pub(super) value: NamedProgram,
    /// Only the quotas that the route charges. For an anonymous caller, a class whose quota needs an identity
    /// is therefore unlisted, instead of unlimited.
    classes: QuotaChoice,
    is_enforced: bool,
}

impl Choice {
    /// - `charges`: those of `choice` that the route has.
    pub(super) fn compile(
        document: &GatewayConfiguration,
        choice: &QuotaChoice,
        charges: &[Charge],
        value: NamedProgram,
    ) -> Arc<Self> {
        let is_charged = |name: &QuotaName| charges.iter().any(|charge| charge.quota == *name);
        let mut classes = choice.clone();
        classes.quotas.retain(|_, quota| is_charged(quota));
        classes.default = classes.default.filter(is_charged);

        let mut quotas = charges.iter().filter_map(|charge| document.quota(charge.quota.as_str()));
        Arc::new(Self { value, classes, is_enforced: quotas.any(|quota| quota.mode == Mode::Enforce) })
    }

    /// `None` if the class has no quota, and the whole choice is in shadow mode.
    ///
    /// # Errors
    /// The class has no quota.
    pub(super) fn quota_of(&self, class: Option<&str>) -> Result<Option<&QuotaName>, Rejection> {
        match self.classes.quota_of(class) {
            None if self.is_enforced => {
                Err(ExpressionRejection::UnlistedClass { name: self.value.name.to_string() }.into())
            }
            quota => Ok(quota),
        }
    }
}
