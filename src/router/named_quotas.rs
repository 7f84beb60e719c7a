//! The quotas that callers of the quota service charge by name, compiled. Pure.
//!
//! A [`Check`] is the [`ChargePhase`] of a single call, so it is charged by the same code as a route's quotas.

mod cache;

use std::collections::BTreeMap;
use std::sync::Arc;

use auth::Identity;
use config::amount::{Decimal, Unit};
use config::ids::{QuotaName, RouteName};
use config::quota::{Limit, Mode, Quota};
use config::route::Route;
use quota::accounts::AccountRule;
use quota::named_key::{KeyEntry, KeyResolver};
use quota::{Charge, QuotaRule};
use serde_json::json;
use smallvec::SmallVec;
use state::ids::LimitId;
use state::key::limit_id;

pub use self::cache::CheckCache;
use super::RouteRule;
use super::charges::{ChargePhase, ChargeRule, CostRule, CostSource};
use super::compile::Source;
use super::quota_key::QuotaKey;
use crate::rejection::{CallError, Rejection};

/// Every quota of one revision.
pub struct NamedQuotas {
    /// The route under which calls appear in metrics, logs and `explain`. It matches no request.
    pub rule: Arc<RouteRule>,
    pub cache: CheckCache,
    quotas: BTreeMap<Box<str>, NamedQuota>,
}

struct NamedQuota {
    quota: Arc<Quota>,
    counter: Counter,
    resolver: KeyResolver,
    key: QuotaKey,
}

enum Counter {
    Bucket(Arc<QuotaRule>),
    Account(Arc<AccountRule>),
}

impl std::fmt::Debug for NamedQuotas {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.quotas.keys()).finish()
    }
}

impl NamedQuotas {
    pub(super) fn compile(
        source: &Source,
        buckets: &BTreeMap<LimitId, Arc<QuotaRule>>,
        routes: &[Arc<RouteRule>],
    ) -> Self {
        let document = &*source.document;
        let mut charged_by = BTreeMap::<&QuotaName, Vec<&RouteRule>>::new();
        for rule in routes {
            rule.route
                .charges
                .iter()
                .for_each(|charge| charged_by.entry(&charge.quota).or_default().push(rule));
        }
        let mut rule = RouteRule::closed(pseudo_route(), source.revision);
        rule.responses.rate_limit_headers = document.rate_limit_headers.unwrap_or_default();
        let mut quotas = BTreeMap::new();
        for quota in &document.quotas {
            let routes = charged_by.remove(&quota.name).unwrap_or_default();
            let counter = match buckets.get(&limit_id(quota)) {
                Some(bucket) => Counter::Bucket(Arc::clone(bucket)),
                None => Counter::Account(Arc::new(AccountRule::compile(quota))),
            };
            let named = NamedQuota::compile(source, quota, counter, &routes, &rule.route.name);
            // `RouteRule::unit_of` finds the units for the `RateLimit` headers there.
            if let Counter::Bucket(bucket) = &named.counter
                && quota.unit != Unit::Requests
            {
                let bucket = Arc::clone(bucket);
                rule.charges.buckets.push(ChargeRule {
                    quota: bucket,
                    cost: named.cost(1),
                    key: named.key.clone(),
                });
            }
            quotas.insert(quota.name.as_str().into(), named);
        }
        Self { rule: Arc::new(rule), cache: CheckCache::default(), quotas }
    }

    /// An empty check. For `with_origin`, see [`KeyResolver::resolve`].
    pub fn check(&self, with_origin: bool) -> Check {
        Check {
            rule: Arc::clone(&self.rule),
            with_origin,
            names: SmallVec::new(),
            phase: ChargePhase::default(),
            identity: Arc::default(),
            costly: Vec::new(),
        }
    }
}

fn pseudo_route() -> Route {
    let route = json!({"name": "quota-service", "matches": {"path": "/"}, "respond": {"status": 200}, "access": "Public"});
    serde_json::from_value(route).expect("this is the stored form of a route")
}

impl NamedQuota {
    /// - `routes`: those that charge the quota.
    fn compile(
        source: &Source,
        quota: &Quota,
        counter: Counter,
        routes: &[&RouteRule],
        name: &RouteName,
    ) -> Self {
        let quota = Arc::new(quota.clone());
        let is_authenticated = routes.iter().any(|rule| rule.decision_headers.needs_authentication(&quota));
        let routes = routes.iter().map(|rule| &rule.route);
        let resolver =
            KeyResolver::new(&source.document, source.secret, Arc::clone(&quota), routes, is_authenticated);
        let key = QuotaKey::new(Arc::clone(&quota), name.clone(), source.secret, is_authenticated);
        Self { quota, counter, resolver, key }
    }

    fn cost(&self, amount: u64) -> Arc<CostRule> {
        let Quota { name, unit, .. } = &*self.quota;
        Arc::new(CostRule { quota: name.clone(), unit: *unit, source: CostSource::Fixed(amount) })
    }
}

/// The quotas of one call, which are charged together or not at all.
pub struct Check {
    /// See [`NamedQuotas::rule`].
    pub rule: Arc<RouteRule>,
    with_origin: bool,
    /// In the caller's order.
    pub names: SmallVec<[QuotaName; 2]>,
    pub phase: ChargePhase,
    /// The first tenant and the first client among the keys.
    pub identity: Arc<Identity>,
    /// The enforced charges of more than one token, which may exceed their bucket.
    pub costly: Vec<Charge>,
}

impl Check {
    /// As many as a route can have.
    pub const QUOTAS_MAX: usize = 8;

    /// Adds one of `all` quotas. `cost` is in its unit.
    ///
    /// # Errors
    /// A [`CallError`], or [`Rejection::ReservationTooLarge`] for a cost that no token bucket admits.
    pub fn add(
        &mut self,
        all: &NamedQuotas,
        name: &str,
        key: &[KeyEntry<'_>],
        cost: Decimal,
    ) -> Result<(), Rejection> {
        if self.names.len() == Self::QUOTAS_MAX {
            return Err(CallError::QuotaCount(Self::QUOTAS_MAX).into());
        }
        let named = all.quotas.get(name).ok_or_else(|| CallError::UnknownQuota(name.to_owned()))?;
        let Quota { name, unit, mode, .. } = &*named.quota;
        if self.names.contains(name) {
            return Err(CallError::RepeatedQuota(name.clone()).into());
        }
        self.names.push(name.clone());

        let resolved = named.resolver.resolve(key, self.with_origin);
        let resolved = resolved.map_err(|error| CallError::Key { quota: name.clone(), error })?;
        let identity = Arc::make_mut(&mut self.identity);
        identity.tenant = identity.tenant.take().or(resolved.tenant);
        identity.client = identity.client.take().or_else(|| resolved.client.map(Arc::from));
        let key = named.key.with_constant(resolved.key, resolved.label);

        let amount = unit.scale(cost).map_err(|error| CallError::Cost { quota: name.clone(), error })?;
        if amount == 0 {
            return Err(CallError::ZeroCost(name.clone()).into());
        }
        match &named.counter {
            Counter::Account(account) if account.is_concurrency => {
                return Err(CallError::NeedsCompletion(name.clone()).into());
            }
            Counter::Account(account) => {
                self.phase.accounts.push(ChargeRule {
                    quota: Arc::clone(account),
                    cost: named.cost(amount),
                    key,
                });
            }
            Counter::Bucket(bucket) => {
                let quota = Arc::clone(bucket);
                let tokens = amount.min(Limit::COST_MAX);
                if *mode == Mode::Enforce && tokens < amount {
                    return Err(Rejection::ReservationTooLarge {
                        quota,
                        reservation: amount,
                        reservation_max: tokens,
                    });
                }
                if *mode == Mode::Enforce && tokens > 1 {
                    let quota = Arc::clone(bucket);
                    self.costly.push(Charge {
                        quota,
                        key: resolved.key,
                        cost: tokens as u32,
                        is_late: false,
                    });
                }
                self.phase.add_bucket(*mode, ChargeRule { quota, cost: named.cost(tokens), key });
            }
        }
        Ok(())
    }
}
