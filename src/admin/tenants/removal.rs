//! Validates the removal of a tenant record. The tenant's API keys outlive the record, so a removal that is
//! meant to end a subscription must not give them more than they had.

use api::tenants::TenantsSet;
use config::amount::{Amount, Decimal};
use config::ids::{KeyName, ModelName, TenantId};
use config::quota::{LimitValue, Mode};
use state::tenants::{TenantRecord, Tenants};
use world::UnixMs;

use super::context::TenantContext;
use super::error::TenantError;
use super::impact::{self, WriteKind};
use crate::data_loss::Loss;

pub(super) fn prepare(
    context: &TenantContext,
    id: &TenantId,
    now: UnixMs,
) -> Result<(TenantsSet, Option<Loss>), TenantError> {
    if context.view.tenants.get(id).is_none() && context.view.tenants.scheduled(id).is_none() {
        return Err(TenantError::NotFound(id.clone()));
    }

    let configured = Tenants::default().settings(&context.document, id);
    let keys = working_keys(context, id, now);
    let loss = keys.first().and_then(|&key| {
        let gain = gain(context, &context.settings(id), &configured)?;
        Some(Loss::RaisedLimit { tenant: id.clone(), key: key.clone(), gain })
    });

    let mut report = impact::report(context, &[configured], WriteKind::Removal);
    if let Some(first) = keys.first() {
        report.warnings.push(format!(
            "Tenant \"{id}\" still has {} API key(s), such as {first}. They keep working, with the limits of \
             the gateway configuration. To stop them, use `quorumgate tenant suspend` or `quorumgate key delete`.",
            keys.len()
        ));
    }
    Ok((report, loss))
}

fn working_keys<'c>(context: &'c TenantContext, id: &TenantId, now: UnixMs) -> Vec<&'c KeyName> {
    if context.view.tenants.suspension(id).is_some() {
        return Vec::new();
    }

    let keyring = &context.view.keyring;
    let valid = keyring.keys_of(id).filter(|key| key.expires.is_none_or(|expires| expires > now));
    valid.map(|key| &key.name).filter(|name| !keyring.is_paused(name)).collect()
}

/// Something that `after` allows and `before` does not, such as `1000 instead of 3 in quota monthly`.
fn gain(context: &TenantContext, before: &TenantRecord, after: &TenantRecord) -> Option<String> {
    for quota in context.quotas().filter(|quota| quota.mode != Mode::Shadow) {
        let old = context.limit(before, quota);
        let new = context.limit(after, quota);
        if is_raised(old, new) {
            return Some(format!("{new} instead of {old} in quota {}", quota.name));
        }
    }

    let allows = |settings: &TenantRecord, model: &ModelName| {
        context
            .plan(settings)
            .and_then(|plan| plan.models.as_ref())
            .is_none_or(|models| models.contains(model))
    };
    let mut models = context.document.models.iter().map(|model| &model.name);
    let model = models.find(|model| allows(after, model) && !allows(before, model))?;
    Some(format!("access to model {model}"))
}

fn is_raised(old: LimitValue, new: LimitValue) -> bool {
    /// `None` is unlimited.
    fn exceeds(new: Option<Decimal>, old: Option<Decimal>) -> bool {
        old.is_some_and(|old| new.is_none_or(|new| new > old))
    }

    match (old, new) {
        (LimitValue::Rate(old), LimitValue::Rate(new)) => {
            let is_faster = u128::from(new.tokens) * u128::from(old.per_ns)
                > u128::from(old.tokens) * u128::from(new.per_ns);
            is_faster || new.burst > old.burst
        }
        (LimitValue::Amount(old), LimitValue::Amount(new)) => {
            let without_overage = |amount: Amount| amount.included().or(amount.finite());
            exceeds(new.finite(), old.finite()) || exceeds(without_overage(new), without_overage(old))
        }
        // The only amount in a rate limit is `unlimited`.
        (LimitValue::Rate(_), LimitValue::Amount(_)) => true,
        (LimitValue::Amount(_), LimitValue::Rate(_)) => false,
    }
}
