//! The quotas that callers of the quota service charge by name, compiled. Pure.

mod cache;
mod check;
mod descriptors;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use config::amount::Unit;
use config::ids::{QuotaName, RouteName};
use config::quota::{Mode, Quota};
use config::route::Route;
use quota::QuotaRule;
use quota::accounts::AccountRule;
use quota::named_key::KeyResolver;
use serde_json::json;
use state::ids::LimitId;
use state::key::limit_id;

pub use self::cache::CheckCache;
pub use self::check::{Check, CheckEntry, Purpose};
pub use self::descriptors::DescriptorTree;
use super::charges::{ChargeRule, CostRule, CostSource};
use super::quota_key::QuotaKey;
use crate::RouteRule;
use crate::compile::Source;

/// Every quota of one revision.
pub struct NamedQuotas {
    /// The route under which calls appear in metrics, logs and `explain`. It matches no request.
    pub rule: Arc<RouteRule>,
    pub cache: CheckCache,
    /// The descriptor rules, by domain.
    pub domains: BTreeMap<String, DescriptorTree>,
    /// Also by their previous names, because callers cannot change at the instant of a rename.
    quotas: BTreeMap<Box<str>, Arc<NamedQuota>>,
    has_warned: AtomicBool,
}

struct NamedQuota {
    quota: Arc<Quota>,
    counter: Counter,
    resolver: KeyResolver,
    key: QuotaKey,
    /// Its `overflow` credit, which resolves keys by the same routes.
    credit: Option<Box<NamedQuota>>,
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
    pub(crate) fn compile(
        source: &Source,
        buckets: &BTreeMap<LimitId, Arc<QuotaRule>>,
        routes: &[Arc<RouteRule>],
    ) -> Self {
        let document = &*source.document;
        let mut charged_by = BTreeMap::<&QuotaName, Vec<&RouteRule>>::new();
        for rule in routes {
            for charge in &rule.route.charges {
                charged_by.entry(&charge.quota).or_default().push(rule);
            }
        }

        // Calls have no route, so a placeholder that matches no request represents them in metrics and logs.
        let mut rule = RouteRule::closed(pseudo_route(), source.revision);
        rule.responses.rate_limit_headers = document.rate_limit_headers.unwrap_or_default();

        let mut quotas = BTreeMap::new();
        for quota in &document.quotas {
            let routes = charged_by.remove(&quota.name).unwrap_or_default();
            let counter = match buckets.get(&limit_id(quota)) {
                Some(bucket) => Counter::Bucket(Arc::clone(bucket)),
                None => Counter::Account(Arc::new(AccountRule::with_overflow(quota, document))),
            };
            let named = NamedQuota::compile(source, quota, counter, &routes, &rule.route.name);

            // For the `RateLimit` headers, `RouteRule::unit_of` looks up a unit among the route's charges.
            if let Counter::Bucket(bucket) = &named.counter
                && quota.unit != Unit::Requests
            {
                let bucket = Arc::clone(bucket);
                rule.charges.buckets.push(ChargeRule {
                    quota: bucket,
                    cost: named.cost(CostSource::Fixed(1)),
                    key: named.key.clone(),
                });
            }

            // A quota's current name takes precedence over another quota's previous name.
            let named = Arc::new(named);
            quotas.entry(quota.original_name().as_str().into()).or_insert_with(|| Arc::clone(&named));
            quotas.insert(quota.name.as_str().into(), named);
        }

        Self {
            rule: Arc::new(rule),
            cache: CheckCache::default(),
            domains: DescriptorTree::by_domain(&document.descriptors),
            quotas,
            has_warned: AtomicBool::new(false),
        }
    }

    /// True once per revision.
    pub fn should_warn_of_unbilled_cost(&self) -> bool {
        !self.has_warned.load(Relaxed) && !self.has_warned.swap(true, Relaxed)
    }
}

fn pseudo_route() -> Route {
    let route = json!({
        "name": "quota-service",
        "matches": {"path": "/"},
        "respond": {"status": 200},
        "access": "Public",
    });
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
        let credit = if quota.mode == Mode::Enforce
            && let Some(overflow) = &quota.overflow
            && let Some(credit) = source.document.quota(overflow.as_str())
            && credit.overflow.is_none()
        {
            let counter = Counter::Account(Arc::new(AccountRule::compile(credit)));
            Some(Box::new(Self::compile(source, credit, counter, routes, name)))
        } else {
            None
        };

        let quota = Arc::new(quota.clone());
        let is_authenticated = routes.iter().any(|rule| rule.decision_headers.needs_authentication(&quota));
        let routes = routes.iter().map(|rule| &rule.route);
        let resolver =
            KeyResolver::new(&source.document, source.secret, Arc::clone(&quota), routes, is_authenticated);
        let key = QuotaKey::new(Arc::clone(&quota), name.clone(), source.secret, is_authenticated)
            .with_overflow(&source.document);

        Self { quota, counter, resolver, key, credit }
    }

    fn cost(&self, source: CostSource) -> Arc<CostRule> {
        let Quota { name, unit, .. } = &*self.quota;
        Arc::new(CostRule {
            quota: name.clone(),
            unit: *unit,
            source,
            excludes_cached: false,
            counts_free_tokens: false,
        })
    }
}
