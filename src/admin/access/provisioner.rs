//! Confines the role `provisioner` to what belongs to tenants. Every check passes for the other roles.
//!
//! The same rule covers new and existing API keys, because a rotation returns a secret with the key's scopes.

use api::operators::Role;
use config::ids::KeyName;
use quota::named_key::API_KEY;
use state::accounts::Label;
use state::keyring::{ApiKey, Keyring, KeyringError};

use super::Principal;
use crate::rejection::AdminRejection;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProvisionerError {
    #[error("API key {0} has no tenant, so it requires the role operator.")]
    KeyWithoutTenant(KeyName),
    #[error(
        "API key {key} has the scope {scope:?}, which this provisioner may not use. An owner allows scopes \
         with `quorumgate operator add --scope`."
    )]
    Scope { key: KeyName, scope: String },
    #[error("This account belongs to no tenant, so it requires the role billing or operator.")]
    AccountWithoutTenant,
}

impl From<ProvisionerError> for AdminRejection {
    fn from(error: ProvisionerError) -> Self {
        Self::forbidden(error)
    }
}

pub fn check_key(principal: &Principal, key: &ApiKey) -> Result<(), ProvisionerError> {
    if principal.role != Role::Provisioner {
        return Ok(());
    }
    if key.tenant.is_none() {
        return Err(ProvisionerError::KeyWithoutTenant(key.name.clone()));
    }

    match key.scopes.iter().find(|scope| !principal.scopes.contains(scope)) {
        Some(scope) => Err(ProvisionerError::Scope { key: key.name.clone(), scope: scope.clone() }),
        None => Ok(()),
    }
}

/// Also rejects a name that is unknown here, because the leader may already have a key with that name.
pub fn check_stored_key(
    principal: &Principal,
    keyring: &Keyring,
    name: &KeyName,
) -> Result<(), AdminRejection> {
    match keyring.key(name) {
        Some(key) => check_key(principal, key).map_err(AdminRejection::from),
        None if principal.role == Role::Provisioner => {
            Err(AdminRejection::not_found(KeyringError::Unknown(name.clone())))
        }
        None => Ok(()),
    }
}

/// Authorizes a grant, reset or void. An account without a tenant may be the budget of the whole company.
pub fn check_account(
    principal: &Principal,
    keyring: &Keyring,
    label: &Label,
) -> Result<(), ProvisionerError> {
    if principal.role != Role::Provisioner || label.tenant().is_some() {
        return Ok(());
    }

    // A quota with `key: client` names only the API key.
    let key = label.client().and_then(|client| keyring.key(&KeyName::parse(client).ok()?));
    match key {
        Some(key) if label.origin() == Some(API_KEY) => check_key(principal, key),
        _ => Err(ProvisionerError::AccountWithoutTenant),
    }
}
