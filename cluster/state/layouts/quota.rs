//! The schedule of a calendar quota and the overrides of its tenants, in snapshots and in the digest. Each
//! has a layout of protocol 4, and beside it one for the fields of protocol 6.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::ids::PlanName;
use config::period::Cycle;
use serde::{Deserialize, Serialize};

use crate::accounts::anchors::MovedPeriod;
use crate::accounts::closed_periods::ClosedPeriod;
use crate::accounts::overrides::TenantOverride;
use crate::accounts::quotas::Schedule;
use crate::accounts::retention::Retention;
use crate::accounts::{ClosureFingerprint, Minute, PeriodId, Terms};
use crate::digest::Digester;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleV1 {
    current: Vec<PeriodId>,
    kept_after: Minute,
    removed_at: Option<Minute>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaHistoryV1 {
    moved_length_max: Minute,
    deleted_until: Minute,
}

impl From<&Schedule> for ScheduleV1 {
    fn from(schedule: &Schedule) -> Self {
        Self {
            current: schedule.current.clone(),
            kept_after: schedule.kept_after,
            removed_at: schedule.removed_at,
        }
    }
}

impl From<ScheduleV1> for Schedule {
    fn from(ScheduleV1 { current, kept_after, removed_at }: ScheduleV1) -> Self {
        Self { current, kept_after, removed_at, ..Self::default() }
    }
}

impl From<&Schedule> for QuotaHistoryV1 {
    fn from(schedule: &Schedule) -> Self {
        Self { moved_length_max: schedule.moved_length_max, deleted_until: schedule.deleted_until }
    }
}

impl QuotaHistoryV1 {
    pub(crate) fn restore_into(self, schedule: &mut Schedule) {
        schedule.moved_length_max = self.moved_length_max;
        schedule.deleted_until = self.deleted_until;
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverrideV1 {
    limit: Option<u64>,
    cycle: Cycle,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverrideBillingV1 {
    plan: Option<PlanName>,
    included: Option<u64>,
    previous: Option<Box<(Minute, Terms)>>,
    moves: Vec<MovedPeriod>,
}

impl From<&TenantOverride> for OverrideV1 {
    fn from(tenant: &TenantOverride) -> Self {
        Self { limit: tenant.limit, cycle: tenant.cycle }
    }
}

impl From<&TenantOverride> for OverrideBillingV1 {
    fn from(tenant: &TenantOverride) -> Self {
        Self {
            plan: tenant.plan.clone(),
            included: tenant.included,
            previous: tenant.previous.clone(),
            moves: tenant.moves.clone(),
        }
    }
}

impl OverrideV1 {
    /// Closed periods follow in a part of their own.
    pub(crate) fn restore(self, billing: OverrideBillingV1) -> TenantOverride {
        let Self { limit, cycle } = self;
        let OverrideBillingV1 { plan, included, previous, moves } = billing;
        TenantOverride { plan, limit, included, cycle, previous, moves, closed: Vec::new() }
    }
}

impl TenantOverride {
    pub(crate) fn digest(&self, tenant: u64) -> u64 {
        let mut digester = Digester::new();
        digester.number(tenant).number(self.cycle.0.into());
        if let Some(limit) = self.limit {
            digester.number(limit);
        }
        digester.unless_default(&OverrideBillingV1::from(self)).unless_default(&self.closed).finish()
    }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "MovedPeriod")]
struct MovedPeriodV1 {
    id: PeriodId,
    bounds: PeriodId,
    cycle_before: Cycle,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "ClosedPeriod")]
struct ClosedPeriodV1 {
    id: PeriodId,
    end: Minute,
    terms: Terms,
    request: ClosureFingerprint,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "ClosureFingerprint")]
struct ClosureFingerprintV1 {
    id: Option<u64>,
    settings: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Retention")]
struct RetentionV1 {
    has_soft_limits: bool,
    evicted_until: Minute,
    oldest_spared: Option<Minute>,
    evicted_tenants: Arc<BTreeMap<u64, Minute>>,
}

stored_as! {
    Retention => RetentionV1,
    MovedPeriod => MovedPeriodV1,
    ClosedPeriod => ClosedPeriodV1,
    ClosureFingerprint => ClosureFingerprintV1,
}
