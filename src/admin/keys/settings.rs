//! Validates the limits and models of an API key against the active configuration. Pure.

use std::collections::BTreeMap;

use api::keys::KeyPatch;
use api::monitoring::QuotaLimit;
use config::diagnostic::Diagnostic;
use config::gateway::GatewayConfiguration;
use config::ids::{ModelName, QuotaName, TenantId};
use config::quota::{LimitValue, Mode, Quota, QuotaKind};
use config::reader::nearest;
use config::route::Route;
use serde_json::Value;
use state::keyring::{KeySettings, KeyUpdate};
use state::view::View;

#[derive(Debug, thiserror::Error)]
pub(super) enum InvalidSetting {
    #[error(
        "The gateway configuration has no {kind} {name:?}{}",
        .help.as_ref().map_or(".".to_owned(), |help| format!(": {help}"))
    )]
    Unknown { kind: &'static str, name: String, help: Option<String> },
    #[error(
        "Quota \"{0}\" does not count each API key as a whole, so a key cannot have its own limit in it. Use \
         a quota with `key: [tenant, client]` or `key: client`."
    )]
    NotPerClient(QuotaName),
    #[error("The limit for quota \"{quota}\" is not valid: {summary}")]
    Syntax { quota: QuotaName, summary: String },
    #[error("{limit} cannot be the limit of an API key in quota \"{quota}\", which needs {expected}.")]
    Kind { quota: QuotaName, limit: LimitValue, expected: String },
}

fn unknown<'a>(kind: &'static str, name: &str, known: impl Iterator<Item = &'a str>) -> InvalidSetting {
    InvalidSetting::Unknown { kind, name: name.to_owned(), help: nearest(name, known) }
}

/// - `current`: its limits can be removed even if their quota no longer exists.
pub(super) fn read(
    view: &View,
    patch: &KeyPatch,
    current: &KeySettings,
) -> Result<KeyUpdate, InvalidSetting> {
    let document = view.configuration.clone().unwrap_or_default();
    let mut update = KeyUpdate::default();
    for (name, value) in &patch.limits {
        if let Some(quota) = document.quota(name) {
            let limit = (!value.is_null()).then(|| read_limit(quota, value)).transpose()?;
            update.limits.insert(quota.original_name().clone(), limit.map(Into::into));
        } else if let Some(stored) = current.limits.keys().find(|it| it.as_str() == name && value.is_null()) {
            update.limits.insert(stored.clone(), None);
        } else {
            return Err(unknown("quota", name, document.quotas.iter().map(|quota| quota.name.as_str())));
        }
    }
    if let Some(models) = &patch.models {
        update.models = Some(models.as_deref().map(|names| read_models(&document, names)).transpose()?);
    }
    Ok(update)
}

fn read_limit(quota: &Quota, value: &Value) -> Result<LimitValue, InvalidSetting> {
    if !quota.is_per_client() {
        return Err(InvalidSetting::NotPerClient(quota.name.clone()));
    }
    let syntax_error = |errors: Vec<Diagnostic>| InvalidSetting::Syntax {
        quota: quota.name.clone(),
        summary: errors.first().map_or_default(Diagnostic::summary),
    };
    let limit = LimitValue::parse(&value.to_string()).map_err(syntax_error)?.value;
    if quota.accepts(limit) && limit.amount().is_none_or(|amount| amount.included().is_none()) {
        return Ok(limit);
    }
    let expected = match quota.kind() {
        QuotaKind::Rate => "a rate such as 100/s".to_owned(),
        QuotaKind::Calendar(_) | QuotaKind::Concurrency => {
            format!("an amount of {}, or `unlimited`", quota.unit)
        }
    };
    Err(InvalidSetting::Kind { quota: quota.name.clone(), limit, expected })
}

fn read_models(document: &GatewayConfiguration, names: &[String]) -> Result<Vec<ModelName>, InvalidSetting> {
    let entries = || document.models.iter().map(|model| &model.name);
    if let Some(name) = names.iter().find(|name| entries().all(|entry| entry.as_str() != *name)) {
        return Err(unknown("model", name, entries().map(ModelName::as_str)));
    }
    Ok(entries().filter(|entry| names.iter().any(|name| name == entry.as_str())).cloned().collect())
}

/// The settings that do not have their full effect.
pub(super) fn warnings(view: &View, tenant: Option<&TenantId>, settings: &KeySettings) -> Vec<String> {
    let Some(document) = &view.configuration else { return Vec::new() };
    let tenant = tenant.map_or_default(|id| view.tenants.effective(document, id));

    let mut warnings = Vec::new();
    for quota in &document.quotas {
        let Some((own, effective)) = settings.limit(quota).zip(settings.limit_override(quota, tenant)) else {
            continue;
        };

        let name = &quota.name;
        let bound = |limit: LimitValue| (limit.rate(), limit.amount().map(|amount| amount.finite()));
        if bound(own) != bound(effective) {
            warnings.push(format!(
                "The key gets {effective} instead of {own} in quota {name}, because of its tenant's limit. \
                 Raise that with `quorumgate tenant set`."
            ));
        }

        let charges_keys = |route: &Route| {
            route.access.credentials().is_some_and(|access| access.api_keys)
                && route.charges.iter().any(|charge| charge.quota == *name)
        };
        let is_credit = document.quotas.iter().any(|other| other.overflow.as_ref() == Some(name));
        if quota.mode == Mode::Shadow {
            warnings.push(format!("Quota {name} is in shadow mode, so the key's limit rejects nothing."));
        } else if !is_credit && !document.routes.iter().any(charges_keys) {
            warnings.push(format!(
                "No route that accepts API keys charges quota {name}. Add it to the `quotas` of the key's \
                 routes."
            ));
        }
    }

    let denied = settings.models.iter().flatten().filter(|model| !tenant.allows_model(model));
    warnings.extend(denied.map(|model| {
        format!("The key cannot call model {model}, because its tenant's plan does not include it.")
    }));
    warnings
}

/// The limits by the current names of their quotas.
pub(super) fn limits(view: &View, settings: &KeySettings) -> BTreeMap<String, QuotaLimit> {
    let quotas = || view.configuration.iter().flat_map(|document| &document.quotas);
    let limits = settings.limits.iter().map(|(stored, limit)| {
        let name = quotas().find(|quota| quota.original_name() == stored).map_or(stored, |quota| &quota.name);
        (name.to_string(), LimitValue::from(*limit).into())
    });
    limits.collect()
}
