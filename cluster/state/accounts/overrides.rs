//! What plans and tenant records change about a quota.

use config::ids::PlanName;
use config::period::Cycle;
use serde::{Deserialize, Serialize};

use super::anchors::MovedPeriod;
use super::billing_terms::Terms;
use super::closed_periods::ClosedPeriod;
use super::ids::Minute;
use crate::digest::Digester;
use crate::paged::Paged;

const PAGES: usize = 1 << 10;

/// This is also the layout in snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TenantOverride {
    pub(super) limit: Option<u64>,
    pub(super) cycle: Cycle,
    /// Snapshots store it beside the override.
    #[serde(skip)]
    pub(super) billing: TenantBilling,
    /// Oldest first. Snapshots store them separately.
    #[serde(skip)]
    pub(super) closed: Vec<ClosedPeriod>,
}

/// What an override records from protocol 6. This is also the layout in snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TenantBilling {
    pub(super) plan: Option<PlanName>,
    /// The included amount, if [`TenantOverride::limit`] is a soft limit.
    pub(super) included: Option<u64>,
    /// The end of the previous period and its terms, for accounts whose first report is still on its way.
    pub(super) previous: Option<Box<(Minute, Terms)>>,
    /// Oldest first.
    pub(super) moves: Vec<MovedPeriod>,
}

static NO_OVERRIDE: TenantOverride = TenantOverride {
    limit: None,
    cycle: Cycle(0),
    billing: TenantBilling { plan: None, included: None, previous: None, moves: Vec::new() },
    closed: Vec::new(),
};

impl TenantOverride {
    fn digest(&self, tenant: u64) -> u64 {
        let mut digester = Digester::new();
        digester.number(tenant).number(self.cycle.0.into());
        if let Some(limit) = self.limit {
            digester.number(limit);
        }
        digester.unless_default(&self.billing).unless_default(&self.closed).finish()
    }
}

/// The overrides of one quota, by tenant hash. Those of API keys are stored by the value of their quota key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Overrides {
    by_tenant: Paged<u64, TenantOverride>,
    /// Wrapping sum of the overrides' digests.
    pub digest: u64,
}

impl Default for Overrides {
    fn default() -> Self {
        Self { by_tenant: Paged::new(PAGES), digest: 0 }
    }
}

impl Overrides {
    pub fn of(&self, tenant: u64) -> &TenantOverride {
        self.by_tenant.get(&tenant).unwrap_or(&NO_OVERRIDE)
    }

    pub fn iter(&self) -> impl Iterator<Item = &(u64, TenantOverride)> {
        self.by_tenant.iter()
    }

    pub fn set(&mut self, tenant: u64, new: TenantOverride) {
        let old = if new == NO_OVERRIDE {
            self.by_tenant.remove(&tenant)
        } else {
            self.digest = self.digest.wrapping_add(new.digest(tenant));
            self.by_tenant.set(tenant, new)
        };

        if let Some(old) = old {
            self.digest = self.digest.wrapping_sub(old.digest(tenant));
        }
    }

    /// One page of overrides. All pages have their turn within a day.
    pub fn due_for_sweep(&self, minute: Minute) -> &[(u64, TenantOverride)] {
        self.by_tenant.chunk(minute as usize % PAGES, None, usize::MAX)
    }
}
