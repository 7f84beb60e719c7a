//! Warns about valid policies that protect less than their author probably expects.

use std::collections::BTreeSet;

use world::UnixMs;

use super::Builder;
use crate::object::Kind;

/// One `kubectl apply` creates a policy just before the route that names it.
const UNUSED_AFTER_MS: u64 = 10_000;

impl Builder<'_> {
    /// Call it after all rules have been added.
    pub(crate) fn warn_about_policies(&mut self) {
        let mut warnings = Vec::new();
        let mut with_public_rules = BTreeSet::new();
        for rule in &self.routes.forwarding {
            let key = &rule.object;
            let Some(name) = &rule.policy else {
                with_public_rules.insert(&key.namespace);
                continue;
            };
            if rule.routes.len() > 1
                && let Ok(policy) = self.policy(&key.namespace, name)
                && let Some(quota) = policy.quota_per_route()
                && let Some(object) = self.objects.get(key.kind, &key.namespace, &key.name)
            {
                let count = rule.routes.len();
                let message = format!(
                    "A rule becomes {count} routes, and the quota {quota} gives each its full limit. For one limit, use a quota \
                     without `route` in its key."
                );
                warnings.push((object, "QuotaPerMatch", message));
            }
        }
        let recently = Some(api::rfc3339(UnixMs(self.observed.now.0.saturating_sub(UNUSED_AFTER_MS))));
        for policy in self.objects.of_kind(Kind::RoutePolicy) {
            if !self.named_policies.contains(&policy.key)
                && with_public_rules.contains(&policy.key.namespace)
                && policy.metadata.creation_timestamp < recently
            {
                let message = "No rule uses this policy, and the namespace has public rules. Name it in an `ExtensionRef` filter, or \
                               in the Ingress annotation `quorumgate.dev/policy`.";
                warnings.push((policy, "UnusedPolicy", message.to_owned()));
            }
        }
        for (object, reason, message) in warnings {
            self.warn(object, reason, message);
        }
    }
}
