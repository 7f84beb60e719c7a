//! Compiles a route's quotas, and decides which of them are charged before authentication.

use std::collections::BTreeSet;
use std::sync::Arc;

use config::ids::QuotaName;
use config::quota::Quota;
use config::route::{Charge, Route};
use quota::QuotaRule;
use quota::accounts::AccountRule;
use state::key::limit_id;

use super::Compiler;
use crate::charging::charges::{ChargePhase, ChargeRule, CostRule};
use crate::charging::phases::{is_open_to_strangers, validates_first};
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
        let mut early = Vec::new();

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

            // A rate limit has a bucket. Any other quota has an account, which is charged after
            // authentication.
            match self.rules.get(&limit_id(quota)) {
                Some(bucket) => {
                    let bucket = ChargeRule { quota: Arc::clone(bucket), cost, key };
                    let is_first =
                        is_open_to_strangers(route, quota) && !needs_authentication(&bucket, expressions);
                    early.extend(is_first.then_some(&charge.quota));
                    all.add_bucket(quota.mode, bucket);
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

        // The quotas of a choice share the latest phase that any of them needs.
        let entries = Charge::entries(&route.charges);
        let early = entries.filter(|entry| entry.iter().all(|charge| early.contains(&&charge.quota)));
        let early: BTreeSet<&QuotaName> = early.flatten().map(|charge| &charge.quota).collect();
        let is_early = |quota: &Quota| early.contains(&quota.name);
        Ok((all.filtered(|quota, _| is_early(quota)), all.filtered(|quota, _| !is_early(quota))))
    }

    /// `variant` with the route's own cost in each rate limit that needs nothing from authentication. Such a
    /// limit counts requests whatever their operation, in either phase.
    pub(super) fn with_flood_limits_of(rule: &RouteRule, variant: &Route) -> Route {
        let mut variant = variant.clone();
        for bucket in rule.charges.buckets.iter().chain(&rule.charges.shadow_buckets) {
            if !validates_first(&rule.route) && !needs_authentication(bucket, rule.expressions.as_deref()) {
                let charges = variant.charges.iter_mut().zip(&rule.route.charges);
                for (charge, own) in charges.filter(|(_, own)| own.quota == bucket.quota.name) {
                    charge.cost = own.cost.clone();
                }
            }
        }
        variant
    }
}

/// Whether the key, the cost or the condition of a rate limit is unknown before authentication.
fn needs_authentication(bucket: &ChargeRule<QuotaRule>, expressions: Option<&RouteExpressions>) -> bool {
    !bucket.key.is_pre_auth()
        || bucket.cost.is_late()
        || expressions.is_some_and(|expressions| expressions.delays(&bucket.quota.name))
}
