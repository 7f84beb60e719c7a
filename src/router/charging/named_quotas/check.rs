//! One call to the quota service, compiled into [`ChargePhase`]s, so that the same code charges it and a
//! route's quotas. Pure.

use std::sync::Arc;

use auth::Identity;
use config::ids::QuotaName;
use config::quota::{Limit, Mode};
use message::rejection::{CallError, Rejection};
use quota::accounts::AccountRule;
use quota::named_key::{KeyEntry, NamedKey};
use quota::{Charge, QuotaRule};
use smallvec::SmallVec;
use state::ids::Key;

use super::{Counter, NamedQuota, NamedQuotas};
use crate::RouteRule;
use crate::charging::charges::{ChargePhase, ChargeRule, CostSource};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Before the work: the costs are charged if all of them fit.
    Admit,
    /// After the work: the costs are charged in any case.
    Report,
}

/// The quotas of one call, which are charged together or not at all.
pub struct Check {
    /// See [`NamedQuotas::rule`].
    pub rule: Arc<RouteRule>,
    pub purpose: Purpose,
    /// In the caller's order.
    pub entries: SmallVec<CheckEntry, 2>,
    /// For each descriptor of a call from Envoy, its index in `entries`. `None`: it is unlimited.
    pub descriptors: SmallVec<Option<usize>, 2>,
    pub phase: ChargePhase,
    /// The quotas with a cost of 0. Each reserves its smallest amount, which must be refunded.
    pub probes: ChargePhase,
    /// Costs that no token bucket admits. They deny the call unless their tenant is exempt.
    pub oversized: ChargePhase,
    /// The calendar quotas of a report, each followed by its `overflow` credit. Its buckets are in `phase`.
    pub reported: Vec<Vec<ChargeRule<AccountRule>>>,
    /// The first tenant and the first client among the keys.
    pub identity: Arc<Identity>,
    /// The enforced charges of more than one token, which may exceed their bucket.
    pub costly: Vec<Charge>,
    /// The enforced buckets of `probes`.
    pub probed: Vec<Charge>,
    /// Whether it may be a report that its caller has not marked as one.
    pub may_be_report: bool,
}

pub struct CheckEntry {
    pub quota: QuotaName,
    /// The quota's `overflow`.
    pub credit: Option<QuotaName>,
    key: Key,
}

impl Check {
    /// As many as a route can have.
    pub const QUOTAS_MAX: usize = 8;

    /// An empty check.
    pub fn new(all: &NamedQuotas, purpose: Purpose) -> Self {
        Self {
            rule: Arc::clone(&all.rule),
            purpose,
            entries: SmallVec::new(),
            descriptors: SmallVec::new(),
            phase: ChargePhase::default(),
            probes: ChargePhase::default(),
            oversized: ChargePhase::default(),
            reported: Vec::new(),
            identity: Arc::default(),
            costly: Vec::new(),
            probed: Vec::new(),
            may_be_report: false,
        }
    }

    /// Whether it only probes its quotas.
    pub fn is_free(&self) -> bool {
        self.phase.is_empty() && self.reported.is_empty()
    }

    /// Adds one of `all` quotas. `cost` is a number in its unit.
    ///
    /// # Errors
    /// A [`CallError`].
    pub fn add(
        &mut self,
        all: &NamedQuotas,
        name: &str,
        key: &[KeyEntry<'_>],
        cost: &str,
    ) -> Result<(), Rejection> {
        if self.entries.len() == Self::QUOTAS_MAX {
            return Err(CallError::QuotaCount(Self::QUOTAS_MAX).into());
        }

        let named = all.quotas.get(name).ok_or_else(|| CallError::UnknownQuota(name.to_owned()))?;
        let name = &named.quota.name;
        let resolved = self.resolve(named, key)?;

        // The call is attributed to the first tenant and the first client that it names.
        let identity = Arc::make_mut(&mut self.identity);
        if identity.tenant.is_none() {
            identity.tenant = resolved.tenant.clone();
        }
        if identity.client.is_none() {
            identity.client = resolved.client.map(Arc::from);
        }

        if self.entries.iter().any(|entry| entry.key == resolved.key) {
            return Err(CallError::RepeatedQuota(name.clone()).into());
        }
        self.entries.push(CheckEntry {
            quota: name.clone(),
            credit: named.quota.overflow.clone(),
            key: resolved.key,
        });

        let amount = named.quota.unit.parse_rounded(cost);
        let amount = amount.map_err(|error| CallError::Cost { quota: name.clone(), error })?;
        match &named.counter {
            // The caller never reports the end of its request, so a slot could not be returned.
            Counter::Account(account) if account.is_concurrency => {
                Err(CallError::NeedsCompletion(name.clone()).into())
            }
            Counter::Account(_) if self.purpose == Purpose::Report => self.add_reported(named, key, amount),
            Counter::Account(account) => self.add_account(named, account, key, resolved, amount),
            Counter::Bucket(bucket) => {
                self.add_bucket(named, bucket, resolved, amount);
                Ok(())
            }
        }
    }

    fn resolve<'a>(&self, named: &NamedQuota, key: &[KeyEntry<'a>]) -> Result<NamedKey<'a>, CallError> {
        let resolved = named.resolver.resolve(key);
        resolved.map_err(|error| CallError::Key { quota: named.quota.name.clone(), error })
    }

    fn add_account(
        &mut self,
        named: &NamedQuota,
        account: &Arc<AccountRule>,
        key: &[KeyEntry<'_>],
        resolved: NamedKey<'_>,
        amount: u64,
    ) -> Result<(), Rejection> {
        let credit_key = match &named.credit {
            Some(credit) => Some(self.resolve(credit, key)?.key),
            None => None,
        };

        // A cost of 0 is a probe, which reserves the smallest amount to find out whether anything is left.
        let mut rule = named.charge_rule(account, resolved, CostSource::Fixed(amount.max(1)));
        rule.key = rule.key.with_constant_overflow(credit_key);

        let phase = if amount == 0 { &mut self.probes } else { &mut self.phase };
        phase.accounts.push(rule);
        Ok(())
    }

    /// Adds a reported cost to a calendar quota and its `overflow` credit.
    fn add_reported(
        &mut self,
        named: &NamedQuota,
        key: &[KeyEntry<'_>],
        amount: u64,
    ) -> Result<(), Rejection> {
        let mut accounts = Vec::new();
        for named in std::iter::once(named).chain(named.credit.as_deref()) {
            if let Counter::Account(account) = &named.counter {
                let resolved = self.resolve(named, key)?;
                accounts.push(named.charge_rule(account, resolved, CostSource::Fixed(amount)));
            }
        }
        self.reported.push(accounts);
        Ok(())
    }

    /// Adds a rate limit's charge to `probes` if it only tests for tokens, to `oversized` if no bucket could
    /// admit it, and otherwise to `phase`.
    fn add_bucket(
        &mut self,
        named: &NamedQuota,
        bucket: &Arc<QuotaRule>,
        resolved: NamedKey<'_>,
        amount: u64,
    ) {
        let mode = named.quota.mode;
        let is_enforced = mode == Mode::Enforce;
        let cost = u32::try_from(amount).unwrap_or(u32::MAX);
        let charge = Charge { quota: Arc::clone(bucket), key: resolved.key, cost, is_late: false };

        if self.purpose == Purpose::Report {
            self.phase.add_bucket(mode, named.charge_rule(bucket, resolved, CostSource::Fixed(amount)));
        } else if amount == 0 {
            if is_enforced {
                self.probed.push(charge);
            }
            // A probe must be refunded, which only a late cost can be. A metered cost is late, and reserves
            // one token if there is no meter.
            self.probes.add_bucket(mode, named.charge_rule(bucket, resolved, CostSource::Meter));
        } else if is_enforced && amount > Limit::COST_MAX {
            self.oversized.add_bucket(mode, named.charge_rule(bucket, resolved, CostSource::Fixed(amount)));
        } else {
            if is_enforced && amount > 1 {
                // Kept to explain a rejection, in case the cost exceeds the burst.
                self.costly.push(charge);
            }
            let cost = CostSource::Fixed(amount.min(Limit::COST_MAX));
            self.phase.add_bucket(mode, named.charge_rule(bucket, resolved, cost));
        }
    }
}

impl NamedQuota {
    fn charge_rule<Q>(&self, counter: &Arc<Q>, resolved: NamedKey<'_>, cost: CostSource) -> ChargeRule<Q> {
        let key = self.key.with_constant(resolved.key, resolved.label).of_tenant(resolved.tenant);
        ChargeRule { quota: Arc::clone(counter), cost: self.cost(cost), key }
    }
}
