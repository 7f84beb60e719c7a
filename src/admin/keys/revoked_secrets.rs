//! Keeps an import from silently making a revoked secret work again. Pure.

use api::operators::Role;
use state::keyring::ApiKey;
use state::view::View;

use crate::access::Principal;
use crate::rejection::AdminRejection;

/// A warning if one of `keys` has a revoked secret.
///
/// # Errors
/// For a provisioner, which cannot revoke, and so may not undo a revocation either.
pub(super) fn check(
    principal: &Principal,
    view: &View,
    keys: &[ApiKey],
) -> Result<Option<String>, AdminRejection> {
    let mut revoked = keys.iter().filter(|key| view.keyring.is_revoked(&key.hash));
    let Some(ApiKey { name, .. }) = revoked.next() else { return Ok(None) };

    if principal.role == Role::Provisioner {
        return Err(AdminRejection::forbidden(format!(
            "The secret of API key {name} was revoked, so only the role operator can import it again. Create \
             the key with a new secret."
        )));
    }
    Ok(Some(format!(
        "{} API key(s), such as {name}, have a secret that was revoked, and that works again with this \
         import. If it has leaked, run `quorumgate key rotate {name} --overlap 0s`.",
        1 + revoked.count()
    )))
}
