//! The quotas of a route, compiled: which are charged in which phase, and what a request costs in each.
//!
//! Only token buckets can be charged before authentication; see [`super::phases`]. Accounts and late costs
//! always come after it, so a request with an invalid credential is never billed and holds no reservation.

use std::sync::Arc;

use config::amount::Unit;
use config::cost::{Cost, Settle};
use config::ids::{QuotaName, TenantId};
use config::quota::{Limit, Mode, Quota, QuotaKind};
use http::HeaderName;
use quota::accounts::AccountRule;
use quota::{QuotaRule, cost};

use super::quota_key::QuotaKey;
use crate::error::RouteError;

/// The quotas that are charged together or not at all. Each list is in the configuration's order.
#[derive(Default)]
pub struct ChargePhase {
    /// Enforced token buckets.
    pub buckets: Vec<ChargeRule<QuotaRule>>,
    pub shadow_buckets: Vec<ChargeRule<QuotaRule>>,
    /// Calendar quotas and concurrency limits.
    pub accounts: Vec<ChargeRule<AccountRule>>,
}

/// One quota of a route.
#[derive(Clone)]
pub struct ChargeRule<Q> {
    pub quota: Arc<Q>,
    pub cost: Arc<CostRule>,
    pub key: QuotaKey,
}

/// What the route's expressions have decided about one request's charge.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ChargeTerms {
    /// One for each value in the quota's key. `None` is a missing part.
    pub key_values: Vec<Option<String>>,
    /// Scaled, and above 0. `None`: the cost is not computed.
    pub cost: Option<u64>,
    /// Whether one of `key_values` contains the client's address.
    pub has_address: bool,
}

impl<Q> ChargeRule<Q> {
    pub(crate) fn set_terms(&mut self, terms: ChargeTerms) {
        self.key.set_values(terms.key_values);
        if let Some(cost) = terms.cost {
            Arc::make_mut(&mut self.cost).source = CostSource::Fixed(cost);
        }
    }
}

impl ChargePhase {
    pub fn is_empty(&self) -> bool {
        self.buckets.is_empty() && self.shadow_buckets.is_empty() && self.accounts.is_empty()
    }

    /// The tenants in the keys of a call to the quota service.
    pub fn named_tenants(&self) -> impl Iterator<Item = &TenantId> {
        let buckets = self.buckets.iter().chain(&self.shadow_buckets).map(|rule| &rule.key);
        buckets.chain(self.accounts.iter().map(|rule| &rule.key)).filter_map(QuotaKey::named_tenant)
    }

    /// The phase without the token buckets that `is_exempt` selects. `None` if it selects none.
    pub(crate) fn without_buckets(&self, is_exempt: impl Fn(&QuotaKey) -> bool) -> Option<Self> {
        let has_exemption = self.buckets.iter().chain(&self.shadow_buckets).any(|rule| is_exempt(&rule.key));
        if !has_exemption {
            return None;
        }

        let kept = |rules: &[ChargeRule<QuotaRule>]| {
            rules.iter().filter(|rule| !is_exempt(&rule.key)).cloned().collect()
        };
        Some(Self {
            buckets: kept(&self.buckets),
            shadow_buckets: kept(&self.shadow_buckets),
            accounts: self.accounts.clone(),
        })
    }

    /// The phase with only the quotas that `is_kept` selects.
    pub fn filtered(&self, is_kept: impl Fn(&Quota, &CostRule) -> bool) -> Self {
        let kept = |rules: &[ChargeRule<QuotaRule>]| {
            rules.iter().filter(|rule| is_kept(rule.key.quota(), &rule.cost)).cloned().collect()
        };
        let accounts = self.accounts.iter().filter(|rule| is_kept(rule.key.quota(), &rule.cost));
        Self {
            buckets: kept(&self.buckets),
            shadow_buckets: kept(&self.shadow_buckets),
            accounts: accounts.cloned().collect(),
        }
    }

    /// Completes the charge of `quota` in one request's copy of the phase.
    pub(crate) fn set_terms(&mut self, quota: &QuotaName, terms: ChargeTerms) {
        let mut buckets = self.buckets.iter_mut().chain(&mut self.shadow_buckets);
        if let Some(rule) = buckets.find(|rule| rule.quota.name == *quota) {
            rule.set_terms(terms);
        } else if let Some(rule) = self.accounts.iter_mut().find(|rule| rule.quota.name == *quota) {
            rule.set_terms(terms);
        }
    }

    /// Whether the phase charges this quota.
    pub fn has(&self, quota: &QuotaName) -> bool {
        self.buckets.iter().chain(&self.shadow_buckets).any(|rule| rule.quota.name == *quota)
            || self.accounts.iter().any(|rule| rule.quota.name == *quota)
    }

    pub(crate) fn add_bucket(&mut self, mode: Mode, bucket: ChargeRule<QuotaRule>) {
        match mode {
            Mode::Enforce => self.buckets.push(bucket),
            Mode::Shadow => self.shadow_buckets.push(bucket),
        }
    }

    /// Whether a hedged request would escape a limit: it would share one concurrency slot, or have a cost
    /// that no response reports.
    pub(crate) fn forbids_hedging(&self) -> bool {
        self.needing_completion().is_some()
    }

    /// An enforced quota that depends on how the request ends: a concurrency limit, or one with a late cost.
    pub fn needing_completion(&self) -> Option<&QuotaName> {
        let accounts = self.accounts.iter().filter(|rule| rule.quota.mode == Mode::Enforce);
        let mut costs = accounts.map(|rule| &rule.cost).chain(self.buckets.iter().map(|rule| &rule.cost));
        costs.find(|cost| !matches!(cost.source, CostSource::Fixed(_))).map(|cost| &cost.quota)
    }
}

/// What a request costs in one quota.
#[derive(Clone, Debug)]
pub struct CostRule {
    pub quota: QuotaName,
    pub unit: Unit,
    pub source: CostSource,
    /// [`Quota::exclude_cached`].
    pub excludes_cached: bool,
    /// A rate limit of tokens protects the provider's capacity, so it also counts what is not billed.
    pub counts_free_tokens: bool,
}

/// Amounts are scaled as by [`Unit::scale`].
#[derive(Clone, Debug)]
pub enum CostSource {
    Fixed(u64),
    /// A response header or trailer has the cost.
    Header {
        reservation: u64,
        name: HeaderName,
    },
    /// The route's meter measures it.
    Meter,
    /// A concurrency slot, which is returned when the exchange ends.
    Slot,
}

impl CostRule {
    /// # Errors
    /// The cost is not valid in the quota's unit, or is out of a token bucket's range.
    pub(crate) fn compile(quota: &Quota, cost: &Cost) -> Result<Self, RouteError> {
        let invalid = || RouteError::Cost { quota: quota.name.clone() };
        let scale = |amount| quota.unit.scale(amount).map_err(|_| invalid());

        let source = match cost {
            _ if quota.kind() == QuotaKind::Concurrency => CostSource::Slot,
            Cost::Fixed(cost) => CostSource::Fixed(scale(*cost)?),
            // Each request replaces it with its own cost; see `ChargeTerms`.
            Cost::Computed(cost) => CostSource::Fixed(scale(cost.max)?),
            Cost::Late(late) => {
                let Settle::Header(name) = &late.settle;
                let name = name.parse().map_err(|_| RouteError::invalid("header name", name))?;
                CostSource::Header { reservation: scale(late.reserve)?, name }
            }
            Cost::Metered => CostSource::Meter,
        };

        if let CostSource::Fixed(cost) = source
            && quota.kind() == QuotaKind::Rate
            && !(1..=Limit::COST_MAX).contains(&cost)
        {
            return Err(invalid());
        }

        Ok(Self {
            quota: quota.name.clone(),
            unit: quota.unit,
            source,
            excludes_cached: quota.exclude_cached,
            counts_free_tokens: quota.kind() == QuotaKind::Rate && quota.unit == Unit::Tokens,
        })
    }

    /// Whether only the response reveals the cost.
    pub fn is_late(&self) -> bool {
        matches!(self.source, CostSource::Header { .. } | CostSource::Meter)
    }

    pub fn is_metered(&self) -> bool {
        matches!(self.source, CostSource::Meter)
    }

    /// What a request for a language model reserves in a rate limit that can hold `burst` tokens.
    ///
    /// With a burst of 100,000, an estimate of 10,000 is reserved in full, one of 80,000 is lowered to a
    /// quarter of the burst, and one of 400,000 reserves the minimum, which is an eighth of the estimate.
    ///
    /// Reserving the whole estimate would reject prompts that fit: the estimate can exceed the burst, and a
    /// busy bucket is never full. What the request uses beyond its reservation delays later requests.
    pub fn rate_reservation(&self, estimate: u64, burst: u64) -> u64 {
        let least = estimate.div_ceil(Limit::ESTIMATE_DIVISOR);
        if self.excludes_cached { least } else { (burst / 4).clamp(least, estimate) }
    }

    /// What a response has used in this quota.
    pub fn measured(&self, measurement: &cost::Measurement) -> Option<u64> {
        let excluded = if self.excludes_cached { measurement.cached_tokens } else { 0 };
        let free = if self.counts_free_tokens { measurement.free_tokens } else { 0 };
        Some(measurement.cost.in_unit(self.unit)?.saturating_add(free).saturating_sub(excluded))
    }

    /// What a request reserves. `metered` is the worst case according to the route's meter.
    pub fn reservation(&self, metered: Option<&cost::Cost>) -> u64 {
        match self.source {
            CostSource::Fixed(reservation) | CostSource::Header { reservation, .. } => reservation,
            CostSource::Meter => metered.and_then(|cost| cost.in_unit(self.unit)).unwrap_or(0),
            CostSource::Slot => 1,
        }
    }
}
