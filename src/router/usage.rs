//! Selects the accounts that a route with `usage: true` shows to its caller. Pure.
//!
//! A caller sees only accounts that its own credential names. Quotas that all callers share would reveal the traffic of
//! others, and quotas in shadow mode are not advertised.

use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::quota::{KeyPart, Mode, Quota};
use config::route::Route;
use state::secret::SecretKey;

use super::quota_key::{KeySource, QuotaKey};

/// The calendar quotas that are charged by tenant, client or claim.
pub struct UsageRule {
    /// One for each quota, or for each of its routes if it counts by route.
    keys: Box<[UsageKey]>,
}

pub struct UsageKey {
    pub key: QuotaKey,
    /// If not, only the quota service can charge it, and it may not apply to the caller.
    pub has_route: bool,
}

impl UsageRule {
    pub(super) fn compile(document: &GatewayConfiguration, secret: SecretKey) -> Self {
        let is_shown =
            |quota: &&Quota| quota.period.is_some() && quota.mode == Mode::Enforce && !quota.is_pre_auth();
        let mut keys = Vec::new();
        for quota in document.quotas.iter().filter(is_shown) {
            let routes = document.routes.iter();
            let mut routes =
                routes.filter(|route| route.charges.iter().any(|charge| charge.quota == quota.name));
            let shared = Arc::new(quota.clone());
            let key = |route: &Route, has_route| UsageKey {
                key: QuotaKey::new(Arc::clone(&shared), route.name.clone(), secret, false),
                has_route,
            };
            if quota.key.contains(&KeyPart::Route) {
                keys.extend(routes.map(|route| key(route, true)));
            } else {
                // The route's name is not a part of this key.
                keys.extend(document.routes.first().map(|any| key(any, routes.next().is_some())));
            }
        }
        Self { keys: keys.into() }
    }

    /// The caller's keys. It has none in a quota that counts by something that its credential lacks.
    pub fn keys<'r>(&'r self, caller: &'r KeySource<'_>) -> impl Iterator<Item = &'r UsageKey> {
        self.keys.iter().filter(|usage| usage.key.is_complete(caller))
    }
}
