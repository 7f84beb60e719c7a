//! The request to end a tenant's period now, and to start the next one with other settings.

use std::collections::BTreeSet;

use config::gateway::GatewayConfiguration;
use config::ids::TenantId;
use serde::{Deserialize, Serialize};

use super::{ScheduledChange, TenantCapacity, TenantUpdate, Tenants, TenantsError};
use crate::accounts::{AccountId, Accounts, CloseError, ClosureFingerprint};
use crate::digest::Digester;
use crate::ids::{Key, LimitId};
use crate::key::tenant_hash;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeriodClosure {
    pub tenant: TenantId,
    /// Calendar quotas whose key includes the tenant.
    pub quotas: BTreeSet<LimitId>,
    /// The idempotency key. Only its hash is stored.
    pub id: Option<String>,
    /// The settings that change with the next period.
    pub update: Option<TenantUpdate>,
}

impl PeriodClosure {
    pub const ID_BYTES_MAX: usize = 256;

    /// For each quota, a key that has the tenant's periods.
    pub fn keys(&self, secret: &[u8; 16]) -> Vec<Key> {
        let tenant = tenant_hash(secret, self.tenant.as_str());
        self.quotas.iter().map(|&limit| Key { limit, tenant, value: tenant }).collect()
    }

    /// The periods that this request has already closed. If there are any, applying it changes nothing.
    ///
    /// # Errors
    /// Its ID was used with other settings.
    pub fn closed_periods(
        &self,
        accounts: &Accounts,
        secret: &[u8; 16],
    ) -> Result<Vec<AccountId>, CloseError> {
        let fingerprint = self.fingerprint();
        self.keys(secret)
            .into_iter()
            .filter_map(|key| accounts.closed_by(key, fingerprint).transpose())
            .collect()
    }

    /// The tenant's scheduled change, if it waits for the end of a period that this request closes.
    pub fn due_change<'a>(&self, tenants: &'a Tenants) -> Option<&'a ScheduledChange> {
        let change = tenants.scheduled(&self.tenant)?;
        self.quotas.contains(&change.period_of?).then_some(change)
    }

    /// The records with which the next period starts: the due change is applied first, and then the update.
    ///
    /// # Errors
    /// The update is rejected.
    pub fn next_records(
        &self,
        tenants: &Tenants,
        document: &GatewayConfiguration,
    ) -> Result<Tenants, TenantsError> {
        self.next_records_within(tenants, document, TenantCapacity::MAX)
    }

    pub(crate) fn next_records_within(
        &self,
        tenants: &Tenants,
        document: &GatewayConfiguration,
        capacity: TenantCapacity,
    ) -> Result<Tenants, TenantsError> {
        let mut next = tenants.clone();
        if let Some(change) = self.due_change(tenants) {
            next.put_all(&[change.update.merge(tenants, document)], capacity)?;
            next.edit_status(&self.tenant, |status| status.scheduled = None);
        }
        if let Some(update) = &self.update {
            tenants.check_update(update, document)?;
            let record = update.merge(&next, document);
            next.put_all(&[record], capacity)?;
        }
        Ok(next)
    }

    pub(crate) fn fingerprint(&self) -> ClosureFingerprint {
        ClosureFingerprint {
            id: self.id.as_ref().map(|id| Digester::new().bytes(id.as_bytes()).finish()),
            settings: Digester::new().unless_default(&self.update).finish(),
        }
    }
}
