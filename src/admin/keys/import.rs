//! `PATCH /v1/keys`: adds many existing API keys by their hashes, in one log entry.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::keys::{HashedKey, KeyImport, KeyRoom, KeysImported};
use api::tenants::DataLossQuery;
use auth::api_key;
use axum::Json;
use axum::extract::{Query, State};
use state::accounts::Accounts;
use state::keyring::{ApiKey, KeyCapacity, KeyringChange, KeyringError};
use state::view::View;
use world::UnixMs;

use super::{
    InvalidKey, commit, normalize_scopes, parse_expiry, parse_name, parse_tenant, reused_names,
    revoked_secrets, scopes,
};
use crate::access::{Principal, provisioner};
use crate::extract::JsonBody;
use crate::offload::Lane;
use crate::rejection::AdminRejection;
use crate::{AdminState, data_loss, time};

#[derive(Debug, thiserror::Error)]
enum KeyImportError {
    #[error("One request can import at most {} API keys.", KeyImport::KEYS_MAX)]
    TooMany,
    #[error("API key {name:?} is not valid: {cause}")]
    Key { name: String, cause: InvalidKey },
    #[error("The import does not fit into the cluster, which has {used} API keys. {cause}")]
    NoRoom { used: usize, cause: KeyringError },
}

pub async fn import(
    State(admin): State<Arc<AdminState>>,
    Query(query): Query<DataLossQuery>,
    principal: Principal,
    JsonBody(request): JsonBody<KeyImport>,
) -> Result<Json<KeysImported>, AdminRejection> {
    let now = time::of_issue(&admin, false).await?;
    let view = admin.replica.view();
    let accounts = admin.monitor.accounts();
    let validate = move || prepare(&principal, &view, &accounts, request, now, query.allow_data_loss);
    let (keys, mut response) = admin.offload.run(Lane::Configuration, validate).await?;

    if !query.dry_run {
        response.room = None;
        response.unconfirmed = commit(&admin, KeyringChange::Import(keys)).await?;
    }
    Ok(Json(response))
}

fn prepare(
    principal: &Principal,
    view: &View,
    accounts: &Accounts,
    request: KeyImport,
    now: UnixMs,
    allow_data_loss: bool,
) -> Result<(Vec<ApiKey>, KeysImported), AdminRejection> {
    if request.keys.len() > KeyImport::KEYS_MAX {
        return Err(AdminRejection::invalid(KeyImportError::TooMany));
    }

    let mut keys = Vec::new();
    for entry in request.keys {
        let name = entry.name.clone();
        let key = parse(entry, now)
            .map_err(|cause| AdminRejection::invalid(KeyImportError::Key { name, cause }))?;
        provisioner::check_key(principal, &key)?;
        keys.push(key);
    }
    // Finds the conflicts that the leader would find, so that a dry run reports them too.
    view.keyring.with_imported(&keys).map_err(|error| conflict(view, error))?;

    let losses = [revoked_secrets::loss(principal, view, &keys)?, reused_names::loss(view, accounts, &keys)];
    data_loss::check(losses.into_iter().flatten(), allow_data_loss)?;

    let warnings = scopes::warnings(view, keys.iter().flat_map(|key| &key.scopes));

    let new_names = keys.iter().map(|key| &key.name).filter(|name| view.keyring.key(name).is_none());
    let created = BTreeSet::from_iter(new_names).len();
    let response = KeysImported {
        created,
        unchanged: keys.len() - created,
        unconfirmed: Vec::new(),
        warnings,
        room: Some(room(view, &keys)),
    };
    Ok((keys, response))
}

fn conflict(view: &View, cause: KeyringError) -> AdminRejection {
    if matches!(cause, KeyringError::KeysFull { .. } | KeyringError::KeyShareFull { .. }) {
        return AdminRejection::conflict(KeyImportError::NoRoom { used: view.keyring.key_count(), cause });
    }
    AdminRejection::conflict(cause)
}

fn room(view: &View, keys: &[ApiKey]) -> KeyRoom {
    let keyring = &view.keyring;
    let tenants = keys.iter().filter_map(|key| key.tenant.as_ref()).filter(|id| keyring.has_keys_of(id));
    let existing = keys.iter().filter(|key| keyring.key(&key.name).is_some());
    KeyRoom {
        capacity: KeyCapacity::MAX.0,
        used: keyring.key_count(),
        used_by_tenant: tenants.map(|id| (id.to_string(), keyring.key_count_of(id))).collect(),
        existing: existing.map(|key| key.name.to_string()).collect(),
    }
}

fn parse(entry: HashedKey, now: UnixMs) -> Result<ApiKey, InvalidKey> {
    Ok(ApiKey {
        name: parse_name(&entry.name)?,
        tenant: parse_tenant(entry.tenant.as_deref())?,
        scopes: normalize_scopes(entry.scopes)?,
        created: now,
        expires: entry.expires_at.map(parse_expiry).transpose()?,
        hash: api_key::parse_hash(&entry.sha256)?,
        replaced: None,
        last_used: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expiry_is_a_date_or_has_an_offset_and_may_come_from_postgresql() {
        for (text, expected) in [
            ("1970-01-01T00:00:01Z", Some(UnixMs(1_000))),
            ("1970-01-01 01:00:01.5+01", Some(UnixMs(1_500))),
            ("1970-01-01T00:00:00Z", None),
            ("1970-01-02", Some(UnixMs(86_400_000))),
            ("1970-01-01", None),
            ("2030-01-31T10:00:00", None),
        ] {
            assert_eq!(parse_expiry(text.to_owned()).ok(), expected, "{text}");
        }
    }
}
