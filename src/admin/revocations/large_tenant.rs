//! Completes the revocation of a tenant that has more API keys than one log entry revokes.

use axum::http::StatusCode;
use config::protocol::{Feature, ProtocolVersion};
use state::keyring::{KeyringChange, RevocationScope, RevocationTarget};

use crate::AdminState;
use crate::offload::Lane;
use crate::rejection::AdminRejection;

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
    if view.keyring.key_count_of(&tenant) <= KeyringChange::KEYS_MAX as u64 {
        return Ok(None);
    }

    // A view from before the revocation may lack keys that it covers.
    if !view.keyring.revocations().any(|(stored, until, _)| *stored == revoked && until >= issued_until) {
        let detail = "This node has not applied the revocation yet.";
        return Err(incomplete(AdminRejection::new(StatusCode::SERVICE_UNAVAILABLE, detail)));
    }
    if !view.protocol.supports(Feature::MillionTenants) {
        return Ok(None);
    }

    let find_parts = move || Ok(view.keyring.remaining_revocations(&tenant, issued_until));
    let mut unconfirmed = None;
    for part in admin.offload.run(Lane::Configuration, find_parts).await.map_err(incomplete)? {
        let applied = admin.replica.change_keyring(part).await;
        // A node that has confirmed this part also has the earlier ones.
        unconfirmed =
            Some(applied.map_err(|error| incomplete(AdminRejection::proposal(&error, "")))?.unconfirmed);
    }
    Ok(unconfirmed)
}

fn incomplete(mut rejection: AdminRejection) -> AdminRejection {
    rejection.detail = format!(
        "Some API keys of the tenant may still be valid, so repeat the revocation. {}",
        rejection.detail.trim_end()
    );
    rejection
}
