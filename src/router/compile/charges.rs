//! Compiles a route's quotas into the phases before and after authentication.

use std::sync::Arc;

use config::quota::Quota;
use config::route::Route;
use quota::accounts::AccountRule;
use state::key::limit_id;

use super::Compiler;
use crate::charging::charges::{ChargePhase, ChargeRule, CostRule};
use crate::charging::phases::{early_quotas, needs_authentication, validates_first};
use crate::charging::quota_key::QuotaKey;
use crate::error::RouteError;
use crate::policy::decision_headers::DecisionHeaders;
use crate::policy::expressions::RouteExpressions;
use crate::rule::RouteRule;

impl Compiler<'_> {
    /// The route's quotas before and after authentication.
    pub(super) fn charges(
        &self,
        route: &Route,
        headers: &DecisionHeaders,
        expressions: Option<&RouteExpressions>,
    ) -> Result<(ChargePhase, ChargePhase), RouteError> {
        let mut all = ChargePhase::default();
        for (index, charge) in route.charges.iter().enumerate() {
            let quota = self.quotas.get(&charge.quota);
            let quota = quota.ok_or_else(|| RouteError::undefined("quota", &charge.quota))?;
            if route.charges[..index].iter().any(|earlier| earlier.quota == charge.quota) {
                return Err(RouteError::DuplicateQuota { quota: charge.quota.clone() });
            }

            let cost = Arc::new(CostRule::compile(quota, &charge.cost)?);
            let key = QuotaKey::new(
                Arc::clone(quota),
                route.name.clone(),
                self.source.secret,
                headers.needs_authentication(quota),
            );

            // A rate limit has a bucket, and any other quota has an account.
            match self.rules.get(&limit_id(quota)) {
                Some(bucket) => {
                    all.add_bucket(quota.mode, ChargeRule { quota: Arc::clone(bucket), cost, key })
                }
                None => {
                    let mut account = AccountRule::with_overflow(quota, &self.source.document);
                    if cost.is_metered() && route.meter.as_ref().is_some_and(|meter| meter.is_llm()) {
                        account.wait.get_or_insert(Quota::QUEUE_WAIT_MAX);
                    }
                    let key = key.with_overflow(&self.source.document);
                    all.accounts.push(ChargeRule { quota: Arc::new(account), cost, key });
                }
            }
        }

        let early = early_quotas(route, |name| self.quotas.get(name).map(Arc::as_ref), headers, expressions);
        let is_early = |quota: &Quota| early.contains(&quota.name);
        Ok((all.filtered(|quota, _| is_early(quota)), all.filtered(|quota, _| !is_early(quota))))
    }

    /// `variant` with the route's own cost in each rate limit that needs nothing from authentication. Such a
    /// limit counts requests whatever their operation, in either phase.
    pub(super) fn with_flood_limits_of(rule: &RouteRule, variant: &Route) -> Route {
        let mut variant = variant.clone();
        if validates_first(&rule.route) {
            return variant;
        }

        for bucket in rule.charges.buckets.iter().chain(&rule.charges.shadow_buckets) {
            let quota = bucket.key.quota();
            let charges = variant.charges.iter_mut().zip(&rule.route.charges);
            for (charge, own) in charges.filter(|(_, own)| own.quota == quota.name) {
                if !needs_authentication(
                    quota,
                    &own.cost,
                    &rule.decision_headers,
                    rule.expressions.as_deref(),
                ) {
                    charge.cost = own.cost.clone();
                }
            }
        }
        variant
    }
}
