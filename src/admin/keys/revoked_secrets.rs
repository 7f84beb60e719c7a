//! Keeps an import from making a revoked secret work again. Pure.

use api::operators::Role;
use state::keyring::ApiKey;
use state::view::View;

use crate::access::Principal;
use crate::data_loss::Loss;
use crate::rejection::AdminRejection;

/// # Errors
/// A provisioner cannot revoke, so it cannot allow this loss either.
pub(super) fn loss(
    principal: &Principal,
    view: &View,
    keys: &[ApiKey],
) -> Result<Option<Loss>, AdminRejection> {
    let mut revoked = keys.iter().filter(|key| view.keyring.is_revoked(&key.hash));
    let Some(ApiKey { name, .. }) = revoked.next() else { return Ok(None) };

    if principal.role == Role::Provisioner {
        return Err(AdminRejection::forbidden(format!(
            "The secret of API key {name} was revoked, so only the role operator can import it again. Create \
             the key with a new secret."
        )));
    }
    Ok(Some(Loss::RevokedSecrets { keys: 1 + revoked.count(), key: name.clone() }))
}
