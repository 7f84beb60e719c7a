//! Capacity of the bounded resources that all tenants share, and the alert that fires when one is nearly
//! full.

use std::collections::BTreeMap;

use api::monitoring::{Alert, AlertRule, ResourceUsage};
use config::node::Severity;
use state::endpoint_sets::{ENDPOINTS_MAX, SETS_MAX};
use state::keyring::RevocationKind;
use state::tenants::TenantCapacity;
use state::view::View;
use telemetry::upstreams::UpstreamResource;
use world::capacity::Usage;

use super::{Monitor, Sources};

/// Usage, in percent, at which an alert fires.
pub(super) const ALERT_PERCENT: u64 = 80;
/// Usage, in percent, below which a firing alert is resolved.
pub(super) const RESOLVE_PERCENT: u64 = 75;

/// The tables that reject paying customers with `too-many-keys`, so that a full share is critical too.
const ACCOUNT_TABLES: [&str; 2] = ["accounts", "fixed_windows"];
/// Usage, in percent, from which such a table may reject an owner that is too small to be reported.
const ACCOUNT_TABLE_FULL_PERCENT: u64 = 99;

const REVOCATION_REMEDY: &str =
    "Remove revocations with `quorumgate revoke --undo`, and give new ones a shorter `--keep`";
const INTROSPECTION_REMEDY: &str =
    "Check the identity provider's latency, or raise `introspection.cache_for`";
const TOKEN_ENDPOINT_REMEDY: &str = "Check the latency of the identity provider's token endpoint";

/// A bounded resource that all tenants share.
pub struct Resource {
    /// Its name in metrics, alerts and reports to peers.
    pub name: &'static str,
    /// How an operator frees it. `None` for a cache, which is normally full and raises no alert.
    remedy: Option<&'static str>,
    usage: fn(&Sources, &View) -> Usage,
}

impl Resource {
    /// Whether it evicts entries when it is full, instead of rejecting requests.
    pub fn evicts(&self) -> bool {
        self.remedy.is_none()
    }
}

const ENDPOINT_SET_REMEDY: &str = "Delete unused sets with `quorumgate endpoint-set remove`";

const RESOURCES: &[Resource] = &[
    Resource {
        name: "idempotency_bytes",
        remedy: Some("Free it with `quorumgate idempotency purge`, or shorten `idempotency_keys.keep_for`"),
        usage: |_, view| view.idempotency_usage.clone(),
    },
    Resource {
        name: "api_keys",
        remedy: Some("Delete unused keys with `quorumgate key delete`"),
        usage: |_, view| view.keyring.key_usage(),
    },
    Resource {
        name: "token_revocations",
        remedy: Some(REVOCATION_REMEDY),
        usage: |node, view| view.keyring.revocation_usage(RevocationKind::Token, node.world.clock.wall()),
    },
    Resource {
        name: "subject_revocations",
        remedy: Some(REVOCATION_REMEDY),
        usage: |node, view| view.keyring.revocation_usage(RevocationKind::Subject, node.world.clock.wall()),
    },
    Resource {
        name: "tenant_revocations",
        remedy: Some(REVOCATION_REMEDY),
        usage: |node, view| view.keyring.revocation_usage(RevocationKind::Tenant, node.world.clock.wall()),
    },
    Resource {
        name: "tenant_records",
        remedy: Some("Delete unused records with `quorumgate tenant remove`"),
        usage: |_, view| Usage::undivided(view.tenants.count() as u64, TenantCapacity::MAX.0 as u64),
    },
    Resource {
        name: "endpoint_sets",
        remedy: Some(ENDPOINT_SET_REMEDY),
        usage: |_, view| Usage::undivided(view.endpoint_sets.set_count() as u64, SETS_MAX as u64),
    },
    Resource {
        name: "set_endpoints",
        remedy: Some(ENDPOINT_SET_REMEDY),
        usage: |_, view| Usage::undivided(view.endpoint_sets.endpoint_count() as u64, ENDPOINTS_MAX as u64),
    },
    Resource {
        name: "ledger_buckets",
        remedy: Some("Add `tenant` to the quota's key, or shorten its period so that buckets refill sooner"),
        usage: |_, view| view.bucket_usage.clone(),
    },
    Resource {
        name: "accounts",
        remedy: Some("Give the tenants a record with `quorumgate tenant set`, or count by fewer key parts"),
        usage: |node, _| node.accounts().account_capacity(),
    },
    Resource {
        name: "usage_history",
        remedy: Some(
            "When it is full, the oldest periods are deleted early, so export them. Give the tenants a record \
             with `quorumgate tenant set`, lower `keep_periods`, or count by fewer key parts",
        ),
        usage: |node, _| node.accounts().history_capacity(),
    },
    Resource {
        name: "fixed_windows",
        remedy: Some("Shorten the quota's `period`, or add a rate limit that slows down new keys"),
        usage: |node, _| node.accounts().fixed_window_capacity(),
    },
    Resource {
        name: "grant_ids",
        remedy: Some("Make fewer and larger grants; an ID is remembered for 35 days"),
        usage: |node, _| node.accounts().adjustment_capacity(),
    },
    Resource {
        name: "quota_keys",
        remedy: Some("Raise `limits.quota_keys_max`, or revoke the tenant"),
        usage: |node, _| node.quota_manager.key_usage(),
    },
    Resource {
        name: "quota_waiters",
        remedy: Some("Raise `limits.quota_waiters_max`, or shorten the quota's `wait`"),
        usage: |node, _| node.quota_manager.waiter_usage(),
    },
    Resource {
        name: "account_keys",
        remedy: Some("Raise `limits.quota_keys_max`, or revoke the tenant"),
        usage: |node, _| node.account_manager.key_usage(),
    },
    Resource {
        name: "account_waiters",
        remedy: Some("Raise `limits.quota_waiters_max`, or shorten the quota's `wait`"),
        usage: |node, _| node.account_manager.waiter_usage(),
    },
    Resource {
        name: "client_connections",
        remedy: Some("Raise `limits.connections_max`, or shorten `limits.idle_timeout`"),
        usage: |node, _| node.connections.usage(),
    },
    Resource {
        name: "upstream_requests",
        remedy: Some("Raise the upstream's `connections_max`, or add a quota to the route"),
        usage: |node, _| node.upstreams.usage(UpstreamResource::UpstreamRequests),
    },
    Resource {
        name: "long_lived_connections",
        remedy: Some(
            "Raise the upstream's `long_lived_max` or the limit on open files, or shorten \
             `stream_idle_timeout`",
        ),
        usage: |node, _| node.upstreams.usage(UpstreamResource::LongLivedConnections),
    },
    Resource {
        name: "mirrored_requests",
        remedy: Some("Raise `limits.mirrors_max`, or lower the mirror's `percentage` or `timeout`"),
        usage: |node, _| node.upstreams.usage(UpstreamResource::MirroredRequests),
    },
    Resource {
        name: "detached_requests",
        remedy: Some(
            "Look for an upstream that hangs, add a concurrency limit to the routes with late costs, or set \
             `on_disconnect: cancel`",
        ),
        usage: |node, _| node.upstreams.usage(UpstreamResource::DetachedRequests),
    },
    Resource {
        name: "metered_body_bytes",
        remedy: Some(
            "Lower `body_bytes_max` of meters and contracts, or add a concurrency limit or a quota by \
             address",
        ),
        usage: |node, _| node.upstreams.usage(UpstreamResource::BufferedBodies),
    },
    Resource {
        name: "idempotency_proposals",
        remedy: Some("Add a quota to the routes with `idempotency_keys`, or check the leader's disk latency"),
        usage: |node, _| node.upstreams.usage(UpstreamResource::IdempotencyProposals),
    },
    Resource {
        name: "introspection_calls",
        remedy: Some(INTROSPECTION_REMEDY),
        usage: |node, _| node.tokens.introspection_usage(),
    },
    Resource {
        name: "introspection_waiters",
        remedy: Some(INTROSPECTION_REMEDY),
        usage: |node, _| node.tokens.introspection_waiter_usage(),
    },
    Resource {
        name: "login_exchanges",
        remedy: Some(TOKEN_ENDPOINT_REMEDY),
        usage: |node, _| node.logins.code_usage(),
    },
    Resource {
        name: "session_renewals",
        remedy: Some(TOKEN_ENDPOINT_REMEDY),
        usage: |node, _| node.logins.renewal_usage(),
    },
    Resource {
        name: "jwks_waiters",
        remedy: Some(
            "Check the identity provider's JWKS endpoint; tokens with forged key IDs also cause this",
        ),
        usage: |node, _| node.new_keys.usage(),
    },
    Resource { name: "explain_records", remedy: None, usage: |node, _| node.telemetry.record_usage() },
    Resource { name: "cached_tokens", remedy: None, usage: |node, _| node.tokens.cache_usage() },
    Resource {
        name: "last_good_bytes",
        remedy: None,
        usage: |node, _| node.upstreams.usage(UpstreamResource::ResponseCache),
    },
    Resource {
        name: "forward_auth_results",
        remedy: None,
        usage: |node, _| node.upstreams.usage(UpstreamResource::ForwardAuthResults),
    },
];

impl Monitor {
    /// The usage of this node's resources, and of its copy of the replicated ones.
    pub(super) fn capacities(&self) -> impl Iterator<Item = (&'static Resource, Usage)> {
        let view = self.node.replica.view();
        RESOURCES.iter().map(move |resource| (resource, (resource.usage)(&self.node, &view)))
    }
}

/// An alert for each resource, and each share of one, that is nearly full on any node.
pub(super) fn alerts<'a>(nodes: impl Iterator<Item = &'a BTreeMap<String, ResourceUsage>>) -> Vec<Alert> {
    // For each subject, the percentage and the alert of the node on which it is fullest.
    let mut fullest = BTreeMap::<String, (u64, Alert)>::new();
    for (name, usage) in nodes.flatten() {
        let resource = RESOURCES.iter().find(|resource| resource.name == name);
        let Some(remedy) = resource.and_then(|resource| resource.remedy) else { continue };
        let (full_percent, full_share) = if ACCOUNT_TABLES.contains(&name.as_str()) {
            (ACCOUNT_TABLE_FULL_PERCENT, Severity::Critical)
        } else {
            (100, Severity::Warning)
        };

        let mut check = |subject: String, description: String, used: u64, limit: u64, is_share: bool| {
            let percent = (used.saturating_mul(100) / limit.max(1)).min(100);
            let is_fullest = fullest.get(&subject).is_none_or(|(highest, _)| percent > *highest);
            if percent < RESOLVE_PERCENT || !is_fullest {
                return;
            }

            let severity = match percent {
                100 if is_share => full_share,
                _ if !is_share && percent >= full_percent => Severity::Critical,
                _ => Severity::Warning,
            };
            let summary = format!("{description} is {percent}% full ({used} of {limit})");
            let alert = Alert::new(AlertRule::Capacity, &subject, severity, &summary).with_detail(remedy);
            fullest.insert(subject, (percent, Alert { is_fading: percent < ALERT_PERCENT, ..alert }));
        };

        let description = format!("The shared resource {name}");
        check(name.clone(), description, usage.used, usage.limit, false);
        if let Some(top) = &usage.top {
            let description = format!("The share of {} in {name}", top.owner);
            check(format!("{name}/share"), description, top.used, top.limit, true);
        }
    }

    fullest.into_values().map(|(_, alert)| alert).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each node is given as its total usage and one tenant's usage, out of 100.
    fn firing(resource: &str, nodes: &[(u64, u64)]) -> Vec<(Severity, String)> {
        let report = |&(used, of_acme): &(u64, u64)| {
            BTreeMap::from([(
                resource.to_owned(),
                Usage::new(used, 100, Some(("tenant acme", of_acme))).into(),
            )])
        };
        let nodes: Vec<_> = nodes.iter().map(report).collect();
        let alerts = alerts(nodes.iter()).into_iter().filter(|alert| !alert.is_fading);
        alerts.map(|alert| (alert.severity, alert.summary)).collect()
    }

    #[test]
    fn alert_fires_before_a_share_or_a_resource_is_full() {
        assert_eq!(firing("quota_keys", &[(39, 39)]), []);
        let share = "The share of tenant acme in quota_keys is 84% full (42 of 50)";
        assert_eq!(firing("quota_keys", &[(40, 40), (42, 42)]), [(Severity::Warning, share.to_owned())]);
        let total = "The shared resource api_keys is 80% full (80 of 100)";
        assert_eq!(firing("api_keys", &[(80, 1)]), [(Severity::Warning, total.to_owned())]);
        assert_eq!(firing("api_keys", &[(100, 1)])[0].0, Severity::Critical);
    }

    #[test]
    fn a_table_of_accounts_that_rejects_new_keys_is_critical() {
        let severity = |resource, usage| firing(resource, &[usage])[0].0;
        for table in ACCOUNT_TABLES {
            let severities = [(49, 49), (50, 50), (98, 0), (99, 0)].map(|usage| severity(table, usage));
            assert_eq!(severities, [Severity::Warning, Severity::Critical].repeat(2)[..]);
        }
        assert_eq!(severity("quota_keys", (50, 50)), Severity::Warning);
    }

    #[test]
    fn full_cache_raises_no_alert() {
        assert_eq!(firing("cached_tokens", &[(100, 100)]), []);
    }
}
