//! What requests need to know about their tenant: whether it is suspended, which rate limits it is exempt
//! from, and the settings of its API keys.
//!
//! Each worker thread has its own cache, so requests do not contend for the lock of the cluster's view. Every
//! read checks the view's version, so a change applies as soon as this node confirms it to the leader.

use std::sync::Arc;

use auth::Identity;
use config::gateway::GatewayConfiguration;
use config::ids::{PlanName, TenantId};
use message::rejection::Rejection;
use parking_lot::{Mutex, MutexGuard};
use state::ids::Key;
use state::keyring::{KeySettings, Keyring};
use state::limits::EffectiveLimits;
use state::tenants::{Suspension, Tenants};
use state::view::View;
use tokio::sync::watch;

use crate::charging::charges::ChargePhase;
use crate::charging::quota_key::{KeySource, QuotaKey};

#[derive(Debug)]
pub struct TenantCache(Mutex<Cached>);

#[derive(Debug)]
struct Cached {
    views: watch::Receiver<Arc<View>>,
    records: Arc<Tenants>,
    keyring: Arc<Keyring>,
    limits: Arc<EffectiveLimits>,
    configuration: Option<Arc<GatewayConfiguration>>,
    /// Whether a plan or a tenant of the configuration lifts a rate limit.
    has_exemptions: bool,
}

impl TenantCache {
    pub fn new(views: watch::Receiver<Arc<View>>) -> Self {
        let mut cached = Cached {
            views,
            records: Arc::default(),
            keyring: Arc::default(),
            limits: Arc::default(),
            configuration: None,
            has_exemptions: false,
        };
        cached.reload();
        Self(Mutex::new(cached))
    }

    /// Releases outdated versions of the tenants and keys. Without it, an idle worker would keep them in
    /// memory, and its next request would have to free them.
    pub fn refresh(&self) {
        self.0.lock().reload();
    }

    pub fn suspension(&self, tenant: &TenantId) -> Option<Suspension> {
        self.current().records.suspension(tenant).cloned()
    }

    /// # Errors
    /// [`Rejection::TenantSuspended`].
    pub fn reject_suspended(&self, tenant: &TenantId) -> Result<(), Rejection> {
        match self.suspension(tenant) {
            Some(Suspension { reason }) => Err(Rejection::TenantSuspended { reason }),
            None => Ok(()),
        }
    }

    /// The plan in the tenant's record, or else in its entry of the configuration.
    pub fn plan(&self, tenant: &TenantId) -> Option<PlanName> {
        let cached = self.current();
        let plan = cached.records.effective(cached.configuration.as_ref()?, tenant).plan()?;
        Some(plan.name.clone())
    }

    pub fn has_scheduled_change(&self, tenant: &TenantId) -> bool {
        self.current().records.scheduled(tenant).is_some()
    }

    /// `None` unless the credential is an API key with settings.
    pub fn key_settings(&self, identity: &Identity) -> Option<Arc<KeySettings>> {
        let hash = identity.key.as_ref()?;
        let keyring = &self.current().keyring;
        keyring.settings(&keyring.find(hash)?.0.name).cloned()
    }

    /// A request's bucket in a rate limit.
    #[inline]
    pub fn bucket(&self, key: &QuotaKey, request: &KeySource<'_>) -> Key {
        let bucket = key.of(request);
        if !key.quota().is_per_client() || request.identity.is_some_and(|it| it.token.is_some()) {
            return bucket;
        }

        // An API key with its own limit has a separate bucket.
        self.current().limits.own_bucket(bucket).unwrap_or(bucket)
    }

    /// `phase` without the rate limits that are `unlimited` for the tenant. `None` if it has no such limit.
    /// The own limit of an API key still applies.
    pub fn without_exemptions(
        &self,
        phase: &ChargePhase,
        tenant: &TenantId,
        bucket_of: impl Fn(&QuotaKey) -> Option<Key>,
    ) -> Option<Box<ChargePhase>> {
        let cached = self.current();
        if !cached.has_exemptions && !cached.records.has_unlimited() {
            return None;
        }
        let configuration = cached.configuration.as_ref()?;

        let has_own_limit = |key: &QuotaKey| {
            key.quota().is_per_client()
                && bucket_of(key).is_some_and(|bucket| cached.limits.own_bucket(bucket).is_some())
        };
        let is_exempt = |key: &QuotaKey| {
            let tenant = key.named_tenant().unwrap_or(tenant);
            cached.records.effective(configuration, tenant).is_exempt_from(key.quota()) && !has_own_limit(key)
        };
        phase.without_buckets(is_exempt).map(Box::new)
    }

    fn current(&self) -> MutexGuard<'_, Cached> {
        let mut cached = self.0.lock();
        if cached.views.has_changed().unwrap_or(false) {
            cached.reload();
        }
        cached
    }
}

impl Cached {
    #[cold]
    fn reload(&mut self) {
        let view = Arc::clone(&self.views.borrow_and_update());
        self.records = Arc::clone(&view.tenants);
        self.keyring = Arc::clone(&view.keyring);
        self.limits = Arc::clone(&view.limits);

        // Finding exemptions visits every plan and tenant, so it is done only for a new configuration.
        if self.configuration.as_ref().map(Arc::as_ptr) != view.configuration.as_ref().map(Arc::as_ptr) {
            self.configuration = view.configuration.clone();
            self.has_exemptions = view.configuration.as_deref().is_some_and(has_exemptions);
        }
    }
}

fn has_exemptions(configuration: &GatewayConfiguration) -> bool {
    let of_plans = configuration.plans.iter().flat_map(|plan| &plan.limits);
    let of_tenants = configuration.tenants.iter().flat_map(|tenant| &tenant.limits);
    of_plans.chain(of_tenants).any(|(name, limit)| {
        configuration.quota(name.as_str()).is_some_and(|quota| quota.is_lifted_by(*limit))
    })
}
