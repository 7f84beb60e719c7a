//! Selects the accounts that a route with `usage: true` shows to its caller. Pure.
//!
//! A caller sees only accounts that its own credential names. Quotas that all callers share would reveal the traffic of
//! others, and quotas in shadow mode are not advertised.

use std::sync::Arc;

use cluster::secret::SecretKey;
use config::gateway::GatewayConfiguration;
use config::quota::{KeyPart, Mode, Quota};

use super::quota_key::{KeySource, QuotaKey};

/// The calendar quotas that some route charges by tenant, client or claim.
pub struct UsageRule {
    /// One for each quota, or for each of its routes if it counts by route.
    keys: Box<[QuotaKey]>,
}

impl UsageRule {
    pub(super) fn compile(document: &GatewayConfiguration, secret: SecretKey) -> Self {
        let is_shown =
            |quota: &&Quota| quota.period.is_some() && quota.mode == Mode::Enforce && !quota.is_pre_auth();
        let mut keys = Vec::new();
        for quota in document.quotas.iter().filter(is_shown) {
            let routes = document.routes.iter();
            let routes = routes.filter(|route| route.charges.iter().any(|charge| charge.quota == quota.name));
            let count = if quota.key.contains(&KeyPart::Route) { usize::MAX } else { 1 };
            let quota = Arc::new(quota.clone());
            let key = |route: &config::route::Route| {
                QuotaKey::new(Arc::clone(&quota), route.name.clone(), secret, false)
            };
            keys.extend(routes.take(count).map(key));
        }
        Self { keys: keys.into() }
    }

    /// The caller's keys. It has none in a quota that counts by something that its credential lacks.
    pub fn keys<'r>(&'r self, caller: &'r KeySource<'_>) -> impl Iterator<Item = &'r QuotaKey> {
        self.keys.iter().filter(|key| key.is_complete(caller))
    }
}
