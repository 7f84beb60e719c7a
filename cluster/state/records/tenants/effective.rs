//! A tenant's effective settings, resolved from its record, its entry in the configuration, and its plan.

use config::gateway::GatewayConfiguration;
use config::ids::{ModelName, TenantId};
use config::period::BillingAnchor;
use config::quota::{KeyPart, LimitValue, Plan, Quota, Tenant};

use super::{PendingRenames, TenantRecord, Tenants};
use crate::keyring::KeySettings;

/// The settings that apply to one tenant. The default is a tenant without a record or an entry.
#[derive(Clone, Copy, Debug, Default)]
pub struct EffectiveTenant<'a> {
    record: Option<(&'a TenantRecord, &'a PendingRenames)>,
    /// `None` if there is a record, which replaces the whole entry.
    entry: Option<&'a Tenant>,
    plan: Option<&'a Plan>,
    key: Option<&'a KeySettings>,
}

impl Tenants {
    /// Resolves a tenant's settings under `document`.
    pub fn effective<'a>(&'a self, document: &'a GatewayConfiguration, id: &TenantId) -> EffectiveTenant<'a> {
        let record = self.get(id).map(AsRef::as_ref);
        let entry = if record.is_some() { None } else { document.tenant(id) };
        let plan = match record {
            Some(TenantRecord { plan, .. }) => {
                plan.as_ref().and_then(|name| document.plan_by_original_name(name))
            }
            None => entry.and_then(|entry| document.plan(entry.plan.as_ref()?)),
        };
        let record = record.map(|record| (record, &self.pending_renames));
        EffectiveTenant { record, entry, plan, key: None }
    }
}

impl<'a> EffectiveTenant<'a> {
    /// Restricts the models to those of the caller's API key.
    pub fn with_key(self, key: Option<&'a KeySettings>) -> Self {
        Self { key, ..self }
    }

    pub fn plan(&self) -> Option<&'a Plan> {
        self.plan
    }

    /// The tenant's own limit, or else its plan's. `None` if the quota's default applies.
    ///
    /// A record can outlive a change of the quota's kind or unit. Its limit is then ignored.
    pub fn limit_override(&self, quota: &Quota) -> Option<LimitValue> {
        self.limits(quota).find(|limit| quota.accepts(*limit))
    }

    /// Whether the tenant's own limit, or else its plan's, is `unlimited` for this rate limit. Gateways then
    /// skip the charge.
    pub fn is_exempt_from(&self, quota: &Quota) -> bool {
        let limit = self.limits(quota).find(|limit| quota.accepts(*limit) || quota.is_lifted_by(*limit));
        limit.is_some_and(|limit| quota.is_lifted_by(limit))
    }

    /// The tenant's own limit and its plan's, in this order.
    fn limits(&self, quota: &Quota) -> impl Iterator<Item = LimitValue> {
        let own = match self.record {
            Some((record, renames)) => renames.limit(record, &quota.name),
            None => self.entry.and_then(|entry| entry.limits.get(&quota.name).copied()),
        };
        let of_plan = self.plan.and_then(|plan| plan.limits.get(&quota.name).copied());

        let limits = if quota.key.contains(&KeyPart::Tenant) { [own, of_plan] } else { [None, None] };
        limits.into_iter().flatten()
    }

    /// The limit that applies. It is of the quota's kind, and an amount is valid in the quota's unit.
    pub fn limit(&self, quota: &Quota) -> LimitValue {
        self.limit_override(quota).unwrap_or(quota.limit)
    }

    /// It applies only to quotas whose key includes the tenant.
    pub fn billing_anchor(&self) -> Option<BillingAnchor> {
        self.record.map_or_else(|| self.entry?.billing_anchor, |(record, _)| record.billing_anchor)
    }

    /// The `models` that lack `model`, and their plan. Without a plan, they are those of the API key.
    pub fn models_without(&self, model: &ModelName) -> Option<(Option<&Plan>, &[ModelName])> {
        let of_plan = self.plan.and_then(|plan| Some((Some(plan), plan.models.as_deref()?)));
        let of_key = self.key.and_then(|key| Some((None, key.models.as_deref()?)));
        of_plan.into_iter().chain(of_key).find(|(_, models)| !models.contains(model))
    }

    pub fn allows_model(&self, model: &ModelName) -> bool {
        self.plan.and_then(|plan| plan.models.as_ref()).is_none_or(|models| models.contains(model))
            && self.key.is_none_or(|key| key.allows_model(model))
    }
}
