//! What a quota stores per tenant: its moved and closed periods. Before protocol 11, also a copy of its
//! plan and its limit; see `references`.

use config::ids::PlanName;
use config::period::Cycle;

use super::anchors::MovedPeriod;
use super::billing_terms::Terms;
use super::closed_periods::ClosedPeriod;
use super::ids::Minute;
use crate::paged::Paged;

const PAGES: usize = 1 << 10;

/// How one tenant, or one API key, differs from the defaults of a quota.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TenantOverride {
    pub plan: Option<PlanName>,
    pub limit: Option<u64>,
    /// The included amount, if `limit` is a soft limit.
    pub included: Option<u64>,
    pub cycle: Cycle,
    /// The end of the previous period and its terms, for accounts whose first report is still on its way.
    pub previous: Option<Box<(Minute, Terms)>>,
    /// Oldest first.
    pub moves: Vec<MovedPeriod>,
    /// Oldest first.
    pub closed: Vec<ClosedPeriod>,
}

static NO_OVERRIDE: TenantOverride = TenantOverride {
    plan: None,
    limit: None,
    included: None,
    cycle: Cycle(0),
    previous: None,
    moves: Vec::new(),
    closed: Vec::new(),
};

/// The overrides of one quota, by tenant hash. Those of API keys are stored by the value of their quota key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Overrides {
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
