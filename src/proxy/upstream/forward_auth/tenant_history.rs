//! Detects a cache key that is too narrow: the service names two tenants for callers that the key does not
//! tell apart. Pure.
//!
//! A cache hit never reaches the service, so the evidence comes from misses: the same request after its
//! approval has expired, or another URL. A URL may select the tenant itself, and is in the key. So two URLs
//! count only if they do not contain their tenants, and the requests also differ in a header.

use std::time::Duration;

use auth::caller_id::hash;
use http::HeaderName;
use router::policy::forward_auth::NewApproval;
use tokio::time::Instant;
use world::capacity::Owner;

use super::store::FairStore;
use crate::upstream::cache::variant;

/// How long a caller is remembered after its approval has expired.
const RETENTION: Duration = Duration::from_secs(3_600);
/// The headers that are compared per request.
const HEADERS_MAX: usize = 16;

type Digest = [u8; 32];

/// The last approval of each caller.
pub(super) struct TenantHistory(FairStore<Observation>);

struct Observation {
    request: Digest,
    tenant: Digest,
    is_tenant_in_target: bool,
    /// Of the names and values of the headers that may have selected the tenant.
    headers: Vec<Digest>,
}

impl TenantHistory {
    pub(super) fn new(callers_max: usize) -> Self {
        Self(FairStore::new(callers_max))
    }

    /// Records an approval. If the key is too narrow, returns the request's headers that have changed since
    /// the caller's last approval.
    pub(super) fn record<'a>(
        &mut self,
        new: &NewApproval<'a>,
        vary: &[HeaderName],
        owner: Owner,
        now: Instant,
    ) -> Option<Vec<&'a HeaderName>> {
        let tenant = new.tenant();
        if tenant.is_empty() {
            return None;
        }

        let key = new.key.varied_by(vary, new.request);
        let mut headers: Vec<(&HeaderName, Digest)> = (new.request.iter())
            .filter(|(name, _)| may_select_tenant(name.as_str()))
            .take(HEADERS_MAX)
            .map(|(name, value)| (name, hash(&[name.as_str().as_bytes(), value.as_bytes()])))
            .collect();
        headers.sort_by_key(|&(name, _)| name.as_str());
        let current = Observation {
            request: key.request,
            tenant: hash(&tenant),
            is_tenant_in_target: tenant.iter().all(|value| contains(new.target(), value)),
            headers: headers.iter().map(|(_, digest)| *digest).collect(),
        };

        let conflicting = self.0.get(&key.caller, now).filter(|last| last.conflicts_with(&current));
        let changed = conflicting.map(|last| {
            let changed = headers.iter().filter(|(_, digest)| !last.headers.contains(digest));
            changed.map(|(name, _)| *name).collect()
        });

        self.0.insert(key.caller, owner, current, new.service.settings.cache_for + RETENTION, now);
        changed
    }
}

impl Observation {
    fn conflicts_with(&self, other: &Self) -> bool {
        if self.tenant == other.tenant {
            return false;
        }
        let is_selected_by_target = self.is_tenant_in_target && other.is_tenant_in_target;
        self.request == other.request || (!is_selected_by_target && self.headers != other.headers)
    }
}

/// False for the headers that the gateway writes, and for those that differ between any two requests.
fn may_select_tenant(name: &str) -> bool {
    let prefixes = ["accept", "content-", "quorumgate-", "x-forwarded-", "x-original-"];
    !variant::is_unkeyed(name)
        && !prefixes.iter().any(|prefix| name.starts_with(prefix))
        && !matches!(name, "idempotency-key" | "x-auth-request-redirect" | "x-real-ip")
}

fn contains(text: &[u8], part: &[u8]) -> bool {
    !part.is_empty() && text.windows(part.len()).any(|window| window == part)
}
