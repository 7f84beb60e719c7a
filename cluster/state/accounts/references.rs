//! Resolves a key's plan, limit and billing cycle.
//!
//! They are looked up in the tenant's record and in the quota's table of plans, so an edit of a plan visits
//! no tenant. Before protocol 11, each tenant's override holds a copy. A quota that was already removed at
//! that switch keeps its copies until it is restored.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::ids::{KeyName, PlanName};
use config::period::Cycle;
use config::quota::{KeyPart, LimitValue, Plan, Quota};

use super::Accounts;
use super::billing_terms::Terms;
use super::digested_table::DigestedTable;
use super::ids::PeriodId;
use super::overrides::TenantOverride;
use super::quotas::AccountQuota;
use super::timeline::Timeline;
use crate::digest::Digester;
use crate::ids::Key;
use crate::tenant_index::TenantIndex;
use crate::tenants::TenantRecord;

/// Two million API keys give about 120 per page.
const KEY_PAGES: usize = 1 << 14;
const SETTINGS_PAGES: usize = 1 << 14;

/// A limit in the ledger's unit of a quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Amounts {
    pub limit: u64,
    /// Set for a soft limit.
    pub included: Option<u64>,
}

impl Amounts {
    /// `None` if the limit does not suit the quota.
    pub(super) fn of(quota: &Quota, limit: LimitValue) -> Option<Self> {
        if !quota.accepts(limit) {
            return None;
        }
        let Terms { limit, included, .. } = Terms::of(quota, limit)?;
        Some(Self { limit, included })
    }

    #[inline]
    pub(super) fn included_or_limit(self) -> u64 {
        self.included.unwrap_or(self.limit)
    }

    /// The effective amounts of a key. An API key's own limit may exceed the quota's default, but not what its
    /// tenant or the plan sets.
    pub(super) fn effective(default: Self, of_tenant: Option<Self>, of_api_key: Option<u64>) -> Self {
        let inherited = of_tenant.unwrap_or(default);
        let Some(own) = of_api_key else { return inherited };

        let limit = of_tenant.map_or(own, |ceiling| ceiling.limit.min(own));
        // Usage above the included amount of a soft limit is still overage.
        Self { limit, included: inherited.included.filter(|included| *included <= limit) }
    }
}

/// What a plan sets in one quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlanTerms {
    /// `None`: the quota's default.
    pub amounts: Option<Amounts>,
}

/// All plans of the configuration by their original names, for one quota. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PlanTable {
    pub by_name: Arc<BTreeMap<PlanName, PlanTerms>>,
    digest: u64,
}

impl PlanTable {
    pub fn new(by_name: Arc<BTreeMap<PlanName, PlanTerms>>) -> Self {
        Self { digest: Digester::new().unless_default(&by_name).finish(), by_name }
    }

    pub fn of(quota: &Quota, plans: &[Plan]) -> Self {
        if !is_by_tenant(quota) {
            return Self::new(Arc::default());
        }

        let mut by_name = BTreeMap::new();
        for plan in plans {
            let amounts = plan.limits.get(&quota.name).and_then(|limit| Amounts::of(quota, *limit));
            by_name.insert(plan.original_name().clone(), PlanTerms { amounts });
        }
        Self::new(Arc::new(by_name))
    }
}

/// What a tenant's record, or an API key, sets in one quota.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OwnSettings {
    /// It need not exist in the configuration.
    pub plan: Option<PlanName>,
    pub amounts: Option<Amounts>,
    /// In a timeline: the change did not replace the settings, but closed this period.
    pub closed: Option<PeriodId>,
}

/// The progress of copying the API keys' limits into a quota; see `api_key_limits`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Backfill {
    /// The last visited key.
    pub after: Option<KeyName>,
}

/// What a quota needs in order to resolve terms on lookup, now and at earlier moments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct References {
    pub plans: PlanTable,
    /// The API keys' own limits, by the value of their quota key. They are not capped by the tenant's.
    pub key_limits: DigestedTable<u64, u64>,
    /// `None` once `key_limits` is complete.
    pub backfill: Option<Backfill>,
    /// The serial of the last change in `earlier_defaults` or `earlier_plans`.
    pub last_edit: u64,
    /// `None`: the quota was removed.
    pub earlier_defaults: Timeline<Option<Amounts>>,
    /// By [`plan_hash`]. `None`: the plan did not exist.
    pub earlier_plans: DigestedTable<u64, Timeline<Option<PlanTerms>>>,
    /// By tenant hash, and for an API key by the value of its quota key.
    pub earlier_settings: DigestedTable<u64, Timeline<OwnSettings>>,
}

impl References {
    pub fn new(plans: PlanTable, backfill: Option<Backfill>) -> Self {
        Self {
            plans,
            key_limits: DigestedTable::new(KEY_PAGES),
            backfill,
            last_edit: 0,
            earlier_defaults: Timeline::default(),
            earlier_plans: DigestedTable::new(1),
            earlier_settings: DigestedTable::new(SETTINGS_PAGES),
        }
    }

    pub fn digest(&self, into: &mut Digester) {
        into.number(self.plans.digest).number(self.key_limits.digest()).unless_default(&self.backfill);
        into.number(self.last_edit).unless_default(&self.earlier_defaults);
        into.number(self.earlier_plans.digest()).number(self.earlier_settings.digest());
    }
}

pub(super) fn plan_hash(name: &PlanName) -> u64 {
    Digester::new().bytes(name.as_str().as_bytes()).finish()
}

/// Whether the tenants' settings apply to a quota.
pub(super) fn is_by_tenant(quota: &Quota) -> bool {
    quota.key.contains(&KeyPart::Tenant)
}

/// One tenant in one quota.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TenantView<'a> {
    pub stored: &'a TenantOverride,
    pub cycle: Cycle,
    plan: Option<&'a PlanName>,
    /// Its own amounts, or else its plan's.
    amounts: Option<Amounts>,
}

impl TenantView<'_> {
    /// The real bounds of the period in an account's ID.
    pub fn bounds(self, period: PeriodId) -> PeriodId {
        self.stored.bounds(period)
    }

    /// The override with the effective cycle, for a change of the tenant's periods.
    pub fn to_override(self) -> TenantOverride {
        TenantOverride { cycle: self.cycle, ..self.stored.clone() }
    }
}

impl TenantOverride {
    /// The tenant according to the copies in this override.
    pub(crate) fn view(&self) -> TenantView<'_> {
        let amounts = self.limit.map(|limit| Amounts { limit, included: self.included });
        TenantView { stored: self, cycle: self.cycle, plan: self.plan.as_ref(), amounts }
    }

    /// Removes what the quota now looks up.
    pub(super) fn remove_copies(&mut self, references: &References) {
        self.plan = None;
        if self.moves.is_empty() {
            self.cycle = Cycle::default();
        }
        if references.backfill.is_none() {
            self.limit = None;
            self.included = None;
        }
    }
}

impl AccountQuota {
    pub fn tenant<'a>(&'a self, tenants: &'a TenantIndex, hash: u64) -> TenantView<'a> {
        let stored = self.overrides.of(hash);
        let Some(references) = &self.references else { return stored.view() };
        let record = self.record(tenants, hash);

        let plan = record.and_then(|record| references.plans.by_name.get_key_value(record.plan.as_ref()?));
        let own = record.and_then(|record| self.own_amounts(tenants, record));
        TenantView {
            stored,
            // The moved periods lead up to the cycle that is stored with them.
            cycle: if stored.moves.is_empty() { self.anchor_cycle(record) } else { stored.cycle },
            plan: plan.map(|(name, _)| name),
            amounts: own.or_else(|| plan?.1.amounts),
        }
    }

    pub fn record<'a>(&self, tenants: &'a TenantIndex, hash: u64) -> Option<&'a TenantRecord> {
        if !is_by_tenant(&self.definition) {
            return None;
        }
        tenants.get(hash).map(AsRef::as_ref)
    }

    fn own_amounts(&self, tenants: &TenantIndex, record: &TenantRecord) -> Option<Amounts> {
        Amounts::of(&self.definition, tenants.pending_renames.limit(record, &self.definition.name)?)
    }

    pub fn own_settings(&self, tenants: &TenantIndex, hash: u64) -> OwnSettings {
        let Some(record) = self.record(tenants, hash) else { return OwnSettings::default() };
        OwnSettings { plan: record.plan.clone(), amounts: self.own_amounts(tenants, record), closed: None }
    }

    /// The cycle that the tenant's billing anchor calls for.
    pub fn anchor_cycle(&self, record: Option<&TenantRecord>) -> Cycle {
        match (record.and_then(|record| record.billing_anchor), self.definition.period) {
            (Some(anchor), Some(period_kind)) => anchor.cycle(period_kind),
            _ => Cycle::default(),
        }
    }

    /// The own limit of the API key with this quota key, before it is capped.
    pub fn key_limit(&self, key: Key) -> Option<u64> {
        if !self.definition.is_per_client() {
            return None;
        }

        let references = self.references.as_ref()?;
        match references.key_limits.get(&key.value) {
            Some(limit) => Some(*limit),
            // The copy from before the protocol switch applies until the backfill reaches the key.
            None if references.backfill.is_some() => self.overrides.of(key.value).limit,
            None => None,
        }
    }

    /// The effective limit of a tenant's key, and its included amount if that is a soft limit.
    pub fn limits(&self, key: Key, tenant: TenantView<'_>) -> (u64, Option<u64>) {
        // The copy of an API key's limit is already capped by that of its tenant.
        if self.references.is_none() && self.definition.is_per_client() {
            let api_key = self.overrides.of(key.value);
            if let Some(limit) = api_key.limit {
                return (limit, api_key.included);
            }
        }

        let amounts = Amounts::effective(self.default_amounts, tenant.amounts, self.key_limit(key));
        (amounts.limit, amounts.included)
    }

    pub fn terms(&self, key: Key, tenant: TenantView<'_>) -> Terms {
        let (limit, included) = self.limits(key, tenant);
        // A concurrency limit has no bill that could name a plan.
        let plan = if self.is_concurrency() { None } else { tenant.plan.cloned() };
        Terms { plan, limit, included }
    }
}

impl Accounts {
    pub(super) fn tenant<'a>(&'a self, quota: &'a AccountQuota, hash: u64) -> TenantView<'a> {
        quota.tenant(&self.tenants, hash)
    }
}
