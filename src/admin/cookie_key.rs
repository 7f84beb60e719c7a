//! `/v1/cluster/cookie-key`: the key that encrypts the cookies of OIDC login sessions.

use std::sync::Arc;

use api::keys::CookieKeyRotated;
use axum::Json;
use axum::body::Bytes;
use axum::extract::State;
use state::keyring::KeyringChange;
use state::secret::SecretKey;

use super::AdminState;
use super::access::dry_run;
use super::rejection::AdminRejection;

/// Replaces the key with a random one, which invalidates every session. The key is never returned.
pub async fn rotate(
    State(admin): State<Arc<AdminState>>,
    body: Bytes,
) -> Result<Json<CookieKeyRotated>, AdminRejection> {
    // Any other body, such as `null`, is ignored.
    if dry_run::is_in_body(&body) {
        return Err(dry_run::unsupported());
    }
    admin.require_cluster()?;

    let mut bytes = [0; 16];
    admin.world.rng.fill(&mut bytes);
    let change = KeyringChange::RotateCookieKey(SecretKey::new(bytes));
    let applied = admin.replica.change_keyring(change).await;
    let applied =
        applied.map_err(|error| AdminRejection::proposal(&error, "It is safe to rotate the key again."))?;
    Ok(Json(CookieKeyRotated { unconfirmed: applied.unconfirmed }))
}
