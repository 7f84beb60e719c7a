//! Each tenant's settings by the hash under which the ledger and the accounts know the tenant.
//!
//! The index is derived from the tenant records and the configuration's entries, under every protocol. It is
//! therefore neither stored nor part of the digest, and it is complete when the ledger begins to
//! refer to it.

use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::{PlanName, TenantId};

use crate::State;
use crate::key::tenant_hash;
use crate::paged::Paged;
use crate::tenants::{PendingRenames, TenantRecord, Tenants};

/// A million tenants give about 60 per page.
const PAGES: usize = 1 << 14;

/// Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TenantIndex {
    by_hash: Arc<Paged<u64, Arc<TenantRecord>>>,
    pub pending_renames: PendingRenames,
}

impl Default for TenantIndex {
    fn default() -> Self {
        Self { by_hash: Arc::new(Paged::new(PAGES)), pending_renames: PendingRenames::default() }
    }
}

impl TenantIndex {
    /// The tenant's record, or else its entry of the configuration in the form of a record.
    pub fn get(&self, hash: u64) -> Option<&Arc<TenantRecord>> {
        self.by_hash.get(&hash)
    }

    /// The tenants that follow the hash `after`, in an order that never changes.
    pub fn after(&self, after: Option<u64>) -> impl Iterator<Item = &(u64, Arc<TenantRecord>)> {
        self.by_hash.iter_after(after)
    }

    pub fn set(&mut self, hash: u64, record: Option<Arc<TenantRecord>>) {
        // A write copies a shared page, even if it changes nothing.
        if self.get(hash) == record.as_ref() {
            return;
        }

        let by_hash = Arc::make_mut(&mut self.by_hash);
        match record {
            Some(record) => by_hash.set(hash, record),
            None => by_hash.remove(&hash),
        };
    }

    /// The hashes of the tenants whose settings differ in `other`. If one index was derived from the other,
    /// the cost is proportional to their number.
    pub fn differences(&self, other: &Self) -> Vec<u64> {
        self.by_hash.differences(&other.by_hash)
    }

    /// A fast check that no version between the two has changed this tenant. It may return false negatives.
    pub fn shares_tenant_with(&self, other: &Self, hash: u64) -> bool {
        self.by_hash.shares_page(&other.by_hash, &hash)
    }
}

fn settings(
    tenants: &Tenants,
    document: Option<&GatewayConfiguration>,
    id: &TenantId,
) -> Option<Arc<TenantRecord>> {
    if let Some(record) = tenants.get(id) {
        return Some(Arc::clone(record));
    }
    let document = document?;
    Some(Arc::new(TenantRecord::of_entry(document.tenant(id)?.clone(), document)))
}

fn renamed_plans(document: &GatewayConfiguration) -> impl Iterator<Item = (&PlanName, &PlanName)> {
    document.plans.iter().filter_map(|plan| Some((&plan.name, plan.renamed_from.as_ref()?)))
}

impl State {
    /// Must follow every change of these tenants' records or entries.
    pub(crate) fn index_tenants<'a>(&mut self, ids: impl IntoIterator<Item = &'a TenantId>) {
        let Some(secret) = self.secret() else { return };
        let document = self.configuration().cloned();

        self.tenant_index.pending_renames = self.tenants().pending_renames.clone();
        for id in ids {
            let settings = settings(&self.records.tenants, document.as_deref(), id);
            self.tenant_index.set(tenant_hash(&secret, id.as_str()), settings);
        }
    }

    /// Must follow every change of the configuration. `previous` was active before it.
    pub(crate) fn index_entries(&mut self, previous: Option<&GatewayConfiguration>) {
        let Some(active) = self.configuration().cloned() else { return };

        // After a rename, an unchanged entry can name another plan.
        let has_renames = previous.is_some_and(|previous| renamed_plans(previous).ne(renamed_plans(&active)));
        let previous = previous.map_or(&[][..], |previous| &previous.tenants);
        if previous != active.tenants || has_renames {
            self.index_tenants(previous.iter().chain(&active.tenants).map(|entry| &entry.id));
        }
    }

    /// Builds the index of a restored state.
    pub(crate) fn index_all_tenants(&mut self) {
        let tenants = Arc::clone(self.tenants());
        self.index_tenants(tenants.all().map(|record| &record.id));
        self.index_entries(None);
    }
}
