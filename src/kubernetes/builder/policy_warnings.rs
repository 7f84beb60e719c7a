//! Warns about valid policies that protect less than their author probably expects.

use std::collections::{BTreeMap, BTreeSet};

use config::path::Path;
use world::UnixMs;

use super::Builder;
use super::routes::ForwardingRule;
use crate::object::{Kind, ObjectKey};
use crate::rule::literal_beginning;

/// One `kubectl apply` creates a policy just before the route that names it.
const UNUSED_AFTER_MS: u64 = 10_000;

/// Objects with their messages.
type Warnings = Vec<(ObjectKey, String)>;

impl Builder<'_> {
    /// Call it after all rules have been added.
    pub(crate) fn warn_about_policies(&mut self) {
        let by_reason = [
            ("UnusedPolicy", self.unused_policies()),
            ("QuotaPerMatch", self.quotas_per_match()),
            ("Shadowed", self.prefixes_behind_public_expressions()),
        ];
        for (reason, warnings) in by_reason {
            for (key, message) in warnings {
                if let Some(object) = self.objects.get(key.kind, &key.namespace, &key.name) {
                    self.warn(object, reason, message);
                }
            }
        }
    }

    fn unused_policies(&self) -> Warnings {
        let public = self.routes.forwarding.iter().filter(|rule| rule.policy.is_none());
        let with_public_rules: BTreeSet<&String> = public.map(|rule| &rule.object.namespace).collect();
        let recently = Some(api::rfc3339(UnixMs(self.observed.now.0.saturating_sub(UNUSED_AFTER_MS))));
        let unused = self.objects.of_kind(Kind::RoutePolicy).filter(|policy| {
            !self.named_policies.contains(&policy.key)
                && with_public_rules.contains(&policy.key.namespace)
                && policy.metadata.creation_timestamp < recently
        });
        let message = "No rule uses this policy, and the namespace has public rules. Name it in an \
                       `ExtensionRef` filter, or in the annotation `quorumgate.dev/policy`.";
        unused.map(|policy| (policy.key.clone(), message.to_owned())).collect()
    }

    fn quotas_per_match(&self) -> Warnings {
        let warning = |rule: &ForwardingRule| {
            let policy = self.policy(&rule.object.namespace, rule.policy.as_ref()?).ok()?;
            let quota = policy.quota_per_route()?;
            let message = format!(
                "A rule becomes {} routes, and the quota {quota} gives each its full limit. For one limit, \
                 use a quota without `route` in its key.",
                rule.routes.len()
            );
            Some((rule.object.clone(), message))
        };
        self.routes.forwarding.iter().filter(|rule| rule.routes.len() > 1).filter_map(warning).collect()
    }

    /// An expression precedes every prefix of an HTTPRoute, so a public `/.*` takes the requests of a
    /// protected `/admin`. A public `/admin/static/.*` is a deliberate exception.
    fn prefixes_behind_public_expressions(&self) -> Warnings {
        let mut public_expressions: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let mut protected_prefixes = Vec::new();
        for rule in self.routes.forwarding.iter().filter(|rule| rule.object.kind == Kind::HttpRoute) {
            for (_, route) in &self.routes.routes[rule.routes.clone()] {
                match (&route.matches.path, &rule.policy) {
                    (path @ Path::Regex(_), None) => {
                        let beginning = format!("/{}", literal_beginning(path.text())).to_ascii_lowercase();
                        let of_namespace = public_expressions.entry(&rule.object.namespace).or_default();
                        of_namespace.push((rule, path.text(), beginning));
                    }
                    (Path::Prefix(prefix), Some(_)) if prefix != "/" => {
                        protected_prefixes.push((rule, prefix))
                    }
                    _ => {}
                }
            }
        }

        let warning = |(protected, prefix): (&ForwardingRule, &String)| {
            let lower_case = prefix.to_ascii_lowercase();
            let mut candidates = public_expressions.get(&protected.object.namespace)?.iter();
            let (public, expression, _) = candidates.find(|(public, _, beginning)| {
                lower_case.starts_with(beginning) && shares_host_and_workload(public, protected)
            })?;

            let message = format!(
                "Requests below {prefix} skip their policy if they match the public expression {expression} \
                 of {}, which takes precedence. Narrow that expression, or replace it with a PathPrefix.",
                public.object
            );
            Some((protected.object.clone(), message))
        };
        protected_prefixes.into_iter().filter_map(warning).collect()
    }
}

fn shares_host_and_workload(a: &ForwardingRule, b: &ForwardingRule) -> bool {
    a.workloads.iter().any(|workload| b.may_reach(workload))
        && a.hosts
            .iter()
            .any(|(listener, hosts)| b.hosts.get(listener).is_some_and(|other| !hosts.is_disjoint(other)))
}
