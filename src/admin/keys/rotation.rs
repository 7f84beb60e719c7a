//! Replaces the secret of an API key, and reports how long the previous and the new secret are accepted.

use std::sync::Arc;
use std::time::Duration;

use api::keys::{KeySecret, RotateKeyRequest};
use api::rfc3339;
use auth::api_key;
use axum::Json;
use axum::extract::{Path, State};
use config::ids::KeyName;
use state::keyring::KeyringChange;
use world::UnixMs;

use super::{commit, parse_name, why_rejected};
use crate::access::{Principal, provisioner};
use crate::extract::{JsonBody, later, optional_duration};
use crate::rejection::AdminRejection;
use crate::{AdminState, stale_nodes, time};

/// The period in which a key accepts its previous secret.
struct Overlap {
    until: UnixMs,
    outlasts_key: bool,
}

pub async fn rotate(
    State(admin): State<Arc<AdminState>>,
    Path(name): Path<String>,
    principal: Principal,
    JsonBody(request): JsonBody<RotateKeyRequest>,
) -> Result<Json<KeySecret>, AdminRejection> {
    let key_name = parse_name(&name)?;
    provisioner::check_stored_key(&principal, &admin.replica.view().keyring, &key_name)?;
    if admin.replica.view().keyring.key(&key_name).is_some_and(|key| key.is_revoked()) {
        return Err(AdminRejection::conflict(format!(
            "API key {key_name} was revoked, so it cannot be rotated. Delete it and create a new one."
        )));
    }

    let requested = optional_duration(request.overlap.as_deref())?;
    let duration = requested.unwrap_or_default();
    let now = time::of_issue(&admin, !duration.is_zero()).await?;

    // A rotation that is dated at the end of the running overlap drops the previous secret. It would fail if
    // the key has expired by then.
    let ends_overlap = request.again && requested == Some(Duration::ZERO);
    let dated = match running_overlap(&admin, &key_name, now) {
        Some(overlap) if ends_overlap && !overlap.outlasts_key => overlap.until,
        _ => now,
    };

    let secret = api_key::generate(admin.world.rng.as_ref());
    let change = KeyringChange::Rotate {
        name: key_name.clone(),
        hash: api_key::hash(&secret),
        replaced_until: later(now, duration),
        now: dated,
        again: request.again,
    };
    let unconfirmed = commit(&admin, change).await?;
    // An operator may have replaced the key meanwhile, with other scopes.
    provisioner::check_stored_key(&principal, &admin.replica.view().keyring, &key_name)?;

    let mut warnings = if let Some(overlap) = running_overlap(&admin, &key_name, now) {
        vec![overlap.warning(&key_name)]
    } else {
        let (stale_nodes, _) = stale_nodes::find(&admin, &unconfirmed).await;
        stale_nodes.iter().map(|node| node.warning("the previous secret")).collect()
    };
    warnings.extend(super::auth_service_warning(&admin));

    let view = admin.replica.view();
    if let Some(key) = view.keyring.key(&key_name) {
        warnings.extend(key.expires.map(|expires| expiry_warning(&key_name, expires)));
        warnings.extend(why_rejected(&view, key, now));
    }
    Ok(Json(KeySecret { name, key: secret, warnings, unconfirmed, ..KeySecret::default() }))
}

fn expiry_warning(name: &KeyName, expires: UnixMs) -> String {
    format!(
        "The new secret expires at {}, because a rotation keeps the key's expiry. To extend it, run \
         `quorumgate key set {name} --valid-for DURATION`.",
        rfc3339(expires)
    )
}

fn running_overlap(admin: &AdminState, name: &KeyName, now: UnixMs) -> Option<Overlap> {
    let view = admin.replica.view();
    let key = view.keyring.key(name)?;
    let (_, until) = key.replaced.filter(|(_, until)| *until > now)?;
    Some(Overlap { until, outlasts_key: key.expires.is_some_and(|expires| expires <= until) })
}

impl Overlap {
    fn warning(&self, name: &KeyName) -> String {
        if self.outlasts_key {
            return "The previous secret is accepted until the key expires. If it has leaked, revoke it with \
                    `quorumgate revoke --token-from-stdin`, or delete the key."
                .to_owned();
        }
        format!(
            "The previous secret is accepted until {}. If it has leaked, run `quorumgate key rotate {name} \
             --again --overlap 0s`.",
            rfc3339(self.until)
        )
    }
}
