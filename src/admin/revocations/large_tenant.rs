//! Completes the revocation of a tenant that has more API keys than one log entry revokes.

use axum::http::StatusCode;
use config::ids::TenantId;
use state::keyring::{Keyring, KeyringChange, RevocationScope, RevocationTarget};

use crate::AdminState;
use crate::offload::Lane;
use crate::rejection::AdminRejection;

pub(super) fn is_large(keyring: &Keyring, tenant: &TenantId) -> bool {
    keyring.key_count_of(tenant) > KeyringChange::KEYS_MAX as u64
}

/// Must follow the commit of `change`. Returns the nodes that did not acknowledge the last part, or `None` if
/// no part was needed.
pub(super) async fn revoke_remaining_keys(
    admin: &AdminState,
    change: KeyringChange,
) -> Result<Option<Vec<String>>, AdminRejection> {
    let KeyringChange::Revoke { revoked, issued_until, .. } = change else { return Ok(None) };
    let RevocationTarget { issuer: None, scope: RevocationScope::Tenant(tenant) } = revoked.clone() else {
        return Ok(None);
    };
    let view = admin.replica.view();
    if !is_large(&view.keyring, &tenant) {
        return Ok(None);
    }

    // A view from before the revocation may lack keys that it covers.
    if view.keyring.revoked_until(&revoked) < Some(issued_until) {
        return Err(incomplete(&tenant, "This node has not applied it yet."));
    }

    let id = tenant.clone();
    let find_parts = move || Ok(view.keyring.remaining_revocations(&id, issued_until));
    let parts = admin.offload.run(Lane::Configuration, find_parts).await;
    let parts = parts.map_err(|_| incomplete(&tenant, "This node is busy with other admin requests."))?;

    let mut unconfirmed = None;
    for part in parts {
        match admin.replica.change_keyring(part).await {
            // A node that has confirmed this part also has the earlier ones.
            Ok(applied) => unconfirmed = Some(applied.unconfirmed),
            Err(error) => return Err(incomplete(&tenant, &format!("The next part failed: {error}."))),
        }
    }
    Ok(unconfirmed)
}

/// It is also logged, because the client may have disconnected.
fn incomplete(tenant: &TenantId, cause: &str) -> AdminRejection {
    tracing::warn!(%tenant, cause, "the revocation of a tenant is incomplete, so some API keys may still be valid; repeat it");
    let detail = format!("Some API keys of the tenant may still be valid, so repeat the revocation. {cause}");
    AdminRejection::new(StatusCode::GATEWAY_TIMEOUT, detail)
}
