//! `PATCH /v1/keys/{name}`: changes or pauses an API key, and keeps its secret.

use std::sync::Arc;

use api::keys::{KeyChanged, KeyPatch};
use api::rfc3339;
use axum::Json;
use axum::extract::{Path, State};
use config::units::{BadUnit, parse_duration};
use state::keyring::{ApiKey, KeyEdit, KeySettings, KeyringChange, KeyringError};
use state::view::View;
use world::UnixMs;

use super::{InvalidKey, commit, normalize_scopes, parse_expiry, parse_name, scopes, settings, why_rejected};
use crate::access::{Principal, authorization, provisioner};
use crate::extract::{JsonBody, later};
use crate::rejection::AdminRejection;
use crate::{AdminState, stale_nodes, time};

#[derive(Debug, thiserror::Error)]
enum InvalidPatch {
    #[error("Specify `scopes`, `valid_for`, `expires_at`, `paused`, `limits` or `models`.")]
    Empty,
    #[error("Specify either `valid_for` or `expires_at`, not both.")]
    TwoExpiries,
    #[error("`valid_for` is not valid: {0}.")]
    Lifetime(#[from] BadUnit),
    #[error(
        "The new expiry, {}, is not in the future. To stop the key now, pause or delete it.",
        rfc3339(*.0)
    )]
    PastExpiry(UnixMs),
    #[error(transparent)]
    Key(#[from] InvalidKey),
}

pub async fn update(
    State(admin): State<Arc<AdminState>>,
    Path(name): Path<String>,
    principal: Principal,
    JsonBody(patch): JsonBody<KeyPatch>,
) -> Result<Json<KeyChanged>, AdminRejection> {
    if patch == KeyPatch::default() {
        return Err(AdminRejection::invalid(InvalidPatch::Empty));
    }
    authorization::check_key_patch(&principal, &patch)?;
    let key_name = parse_name(&name)?;
    // Only a new expiry depends on the voters' clocks, so a key can be paused while they disagree.
    let now = if patch.valid_for.is_some() {
        time::of_issue(&admin, true).await?
    } else {
        admin.world.clock.wall()
    };

    let view = admin.replica.view();
    let Some(key) = view.keyring.key(&key_name) else {
        return Err(AdminRejection::not_found(KeyringError::Unknown(key_name)));
    };
    let edit = read_edit(&patch, now).map_err(AdminRejection::invalid)?;
    let edited = edit.applied_to(key);
    provisioner::check_key(&principal, key)?;
    provisioner::check_key(&principal, &edited)?;

    let current = view.keyring.settings(&key_name).map_or_default(|it| KeySettings::clone(it));
    let update = settings::read(&view, &patch, &current).map_err(AdminRejection::invalid)?;
    let settings = update.applied_to(current.clone()).map_err(AdminRejection::invalid)?;
    let keeps_pause = edit.paused.is_none_or(|paused| paused == view.keyring.is_paused(&key_name));
    let unchanged = edited == **key && settings == current && keeps_pause;

    let mut warnings =
        Vec::from_iter(unchanged.then(|| format!("API key {name} already had these settings.")));
    warnings.extend(settings::warnings(&view, key.tenant.as_ref(), &settings));
    warnings.extend(scope_warnings(&view, key, &edited));

    let is_pause = edit.paused == Some(true);
    let loses_scope = key.scopes.iter().any(|scope| !edited.scopes.contains(scope));
    let expires_sooner = edited.expires.is_some_and(|new| key.expires.is_none_or(|old| new < old));

    // Proposed even if it seems unchanged, because this node's view may lag.
    let change = if edit == KeyEdit::default() {
        KeyringChange::Update(key_name.clone(), update)
    } else {
        KeyringChange::Edit(key_name.clone(), edit, update)
    };
    let unconfirmed = commit(&admin, change).await?;

    if is_pause || loses_scope || expires_sooner {
        let (stale_nodes, _) = stale_nodes::find(&admin, &unconfirmed).await;
        let accepted = if is_pause { "the key" } else { "the key's previous scopes and expiry" };
        warnings.extend(stale_nodes.iter().map(|node| node.warning(accepted)));
    }
    if !is_pause {
        let view = admin.replica.view();
        warnings.extend(view.keyring.key(&key_name).and_then(|key| why_rejected(&view, key, now)));
    }
    Ok(Json(KeyChanged { name, unchanged, warnings, unconfirmed, ..KeyChanged::default() }))
}

fn read_edit(patch: &KeyPatch, now: UnixMs) -> Result<KeyEdit, InvalidPatch> {
    let expires = match (&patch.valid_for, &patch.expires_at) {
        (Some(_), Some(_)) => return Err(InvalidPatch::TwoExpiries),
        (Some(valid_for), None) => Some(Some(later(now, parse_duration(valid_for)?))),
        (None, Some(expires_at)) => Some(expires_at.clone().map(parse_expiry).transpose()?),
        (None, None) => None,
    };
    if let Some(Some(expires)) = expires
        && expires <= now
    {
        return Err(InvalidPatch::PastExpiry(expires));
    }

    let scopes = patch.scopes.clone().map(normalize_scopes).transpose().map_err(InvalidKey::from)?;
    Ok(KeyEdit { scopes, expires, paused: patch.paused })
}

/// A list of scopes replaces the previous one, which surprises an operator who meant to add a scope.
fn scope_warnings(view: &View, before: &ApiKey, after: &ApiKey) -> Vec<String> {
    let added = after.scopes.iter().filter(|scope| !before.scopes.contains(scope));
    let mut warnings = scopes::warnings(view, added);

    let removed = before.scopes.iter().filter(|scope| !after.scopes.contains(scope));
    let removed: Vec<&str> = removed.map(String::as_str).collect();
    if !removed.is_empty() {
        warnings.push(format!(
            "The key no longer has the scope(s) {}, because the new list replaces the previous one.",
            removed.join(", ")
        ));
    }
    warnings
}
