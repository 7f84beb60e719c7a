//! Keeps an import from making a revoked secret work again. Pure.

use api::operators::Role;
use state::keyring::ApiKey;
use state::view::View;

use crate::access::Principal;
use crate::rejection::{ALLOW_DATA_LOSS, AdminRejection};

/// A provisioner cannot revoke, so it cannot allow this either.
pub(super) fn check(
    principal: &Principal,
    view: &View,
    keys: &[ApiKey],
    allow_data_loss: bool,
) -> Result<(), AdminRejection> {
    let mut revoked = keys.iter().filter(|key| view.keyring.is_revoked(&key.hash));
    let Some(ApiKey { name, .. }) = revoked.next() else { return Ok(()) };

    if principal.role == Role::Provisioner {
        return Err(AdminRejection::forbidden(format!(
            "The secret of API key {name} was revoked, so only the role operator can import it again. Create \
             the key with a new secret."
        )));
    }
    if allow_data_loss {
        return Ok(());
    }
    Err(AdminRejection::conflict(format!(
        "The secret of {} API key(s), such as {name}, was revoked, and would work again. Leave these keys out, \
         or create them with new secrets. {ALLOW_DATA_LOSS}",
        1 + revoked.count()
    )))
}
