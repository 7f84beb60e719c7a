//! Which keys the cluster knows, and so always gives an account (docs/internals/accounts.md, "Room").
//!
//! An account records the standing of its key when it is opened, and the sweep keeps that up to date. So
//! creating or deleting a tenant visits no account, and every replica still has the same counts.

use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::TenantId;
use config::quota::{KeyPart, Quota};
use world::bounds::SizeBound;

use super::Accounts;
use super::ids::Minute;
use super::label::Label;
use super::quotas::AccountQuota;
use super::room::Room;
use crate::State;
use crate::ids::Key;
use crate::keyring::Keyring;
use crate::tenants::Tenants;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Standing {
    /// Counts against the bound of its table. Before protocol 11, every key does.
    #[default]
    Unknown,
    /// A known tenant together with a value that the tenant can invent, such as the client of a token.
    OfKnownTenant,
    /// Operators have created every part of the key, so it needs no bound.
    Known,
}

/// The places that name tenants. They are shared with the state, and are in its digest and snapshots already.
#[derive(Clone)]
pub(crate) struct Directory {
    pub(super) tenants: Arc<Tenants>,
    /// When the first scheduled change of `tenants` is due. Each request reads it.
    pub(super) first_scheduled: Option<Minute>,
    keyring: Arc<Keyring>,
    configuration: Arc<GatewayConfiguration>,
}

impl PartialEq for Directory {
    fn eq(&self, other: &Self) -> bool {
        self.changed_at() == other.changed_at()
    }
}

impl Eq for Directory {}

impl std::fmt::Debug for Directory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Directory").field(&self.changed_at()).finish()
    }
}

impl Directory {
    fn changed_at(&self) -> [u64; 2] {
        [self.tenants.changed_at(), self.keyring.changed_at()]
    }

    fn knows(&self, tenant: &str) -> bool {
        let Ok(id) = TenantId::parse(tenant) else { return false };
        self.tenants.get(&id).is_some()
            || self.keyring.has_keys_of(&id)
            || self.configuration.tenant(&id).is_some()
    }
}

/// Whether a caller with valid credentials can make up new values of a part other than the tenant.
fn has_invented_part(quota: &Quota, label: &Label) -> bool {
    quota.key.iter().any(|part| match part {
        // The configuration lists the routes and the models.
        KeyPart::Tenant | KeyPart::Route | KeyPart::Model => false,
        KeyPart::Client => !matches!(label.origin(), Some("api-key" | "basic-auth")),
        KeyPart::Address | KeyPart::Claim(_) | KeyPart::Header(_) | KeyPart::Value(_) => true,
    })
}

impl Accounts {
    pub(super) fn standing(&self, quota: &AccountQuota, key: Key, label: &Label) -> Standing {
        let Some(directory) = &self.directory else { return Standing::Unknown };
        // Fixed windows have no labels.
        if quota.definition.is_fixed_window() {
            return Standing::Unknown;
        }

        let has_tenant = key.tenant != 0;
        if has_tenant && !label.tenant().is_some_and(|tenant| directory.knows(tenant)) {
            Standing::Unknown
        } else if !has_invented_part(&quota.definition, label) {
            Standing::Known
        } else if has_tenant {
            Standing::OfKnownTenant
        } else {
            Standing::Unknown
        }
    }

    /// Whether `key` may open another account.
    ///
    /// - `label`: called only if the table, or the key's share of it, is full.
    #[inline]
    pub(crate) fn has_room(&self, key: Key, label: impl FnOnce() -> Label) -> bool {
        let quota = self.quotas.get(key.limit);
        if quota.is_some_and(|quota| quota.definition.is_fixed_window()) {
            return self.fixed_windows.store.room().admits(key, Standing::Unknown);
        }

        self.admits(key, Standing::Unknown)
            || quota.is_some_and(|quota| self.has_room_in_full_table(quota, key, &label()))
    }

    /// What counts against the bound of the table of accounts.
    pub(super) fn account_room(&self) -> &Room {
        if self.has_history_bound { self.store.open_room() } else { self.store.room() }
    }

    #[inline]
    fn admits(&self, key: Key, standing: Standing) -> bool {
        if self.has_history_bound {
            self.store.admits(key, standing)
        } else {
            self.store.room().admits(key, standing)
        }
    }

    #[cold]
    fn has_room_in_full_table(&self, quota: &AccountQuota, key: Key, label: &Label) -> bool {
        SizeBound::Accounts.count_reached();
        if self.old_rules().before_account_history() {
            return false;
        }
        if self.admits(key, self.standing(quota, key, label)) {
            return true;
        }

        // A tenant that only tokens name is served as long as its usage is kept. It has few such keys, and
        // its accounts still count, so they keep new tenants out.
        !has_invented_part(&quota.definition, label)
            && (self.store.has_key(key) || self.store.own_keys(key.tenant).any(|own| self.store.has_key(own)))
    }
}

impl State {
    /// Must follow every log entry.
    pub(crate) fn update_directory(&mut self) {
        let Some(directory) = self.changed_directory() else { return };

        // Nodes learn only of new versions. A new configuration has started one already, and the last use of
        // an API key needs none.
        let is_news =
            self.accounts().directory.as_ref().map(Directory::changed_at) != Some(directory.changed_at());
        let accounts = if is_news { self.accounts_mut() } else { Arc::make_mut(&mut self.records.accounts) };
        accounts.directory = Some(directory);
    }

    /// Must follow the last part of a snapshot.
    pub(crate) fn restore_directory(&mut self) {
        Arc::make_mut(&mut self.records.accounts).directory = self.changed_directory();
    }

    /// `None` if the accounts have the current one, or need none.
    fn changed_directory(&self) -> Option<Directory> {
        if self.accounts().version == 0 || self.old_rules().before_account_history() {
            return None;
        }

        let configuration = self.configuration()?;
        if let Some(held) = &self.accounts().directory
            && Arc::ptr_eq(&held.tenants, self.tenants())
            && Arc::ptr_eq(&held.keyring, self.keyring())
            && Arc::ptr_eq(&held.configuration, configuration)
        {
            return None;
        }
        Some(Directory {
            tenants: Arc::clone(self.tenants()),
            first_scheduled: self.tenants().scheduled_after(None).next().map(|slot| slot.at),
            keyring: Arc::clone(self.keyring()),
            configuration: Arc::clone(configuration),
        })
    }
}
