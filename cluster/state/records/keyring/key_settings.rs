//! The limits and models of single API keys. They belong to the key's name, so a rotation keeps them.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use config::amount::{Amount, SoftLimit};
use config::ids::{KeyName, ModelName, QuotaName, TenantId};
use config::quota::{Limit, LimitValue, Quota};
use serde::{Deserialize, Serialize};

use super::by_tenant::NamesByTenant;
use super::{ApiKey, Keyring, KeyringError};
use crate::digest::Digester;
use crate::ordered::OrderedMap;
use crate::tenants::EffectiveTenant;

/// A [`LimitValue`] for binary formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyLimit {
    Rate(Limit),
    Amount(Amount),
}

impl From<LimitValue> for KeyLimit {
    fn from(limit: LimitValue) -> Self {
        match limit {
            LimitValue::Rate(rate) => Self::Rate(rate),
            LimitValue::Amount(amount) => Self::Amount(amount),
        }
    }
}

impl From<KeyLimit> for LimitValue {
    fn from(limit: KeyLimit) -> Self {
        match limit {
            KeyLimit::Rate(rate) => Self::Rate(rate),
            KeyLimit::Amount(amount) => Self::Amount(amount),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeySettings {
    /// By [`Quota::original_name`], so a renamed quota keeps them. None of them is a soft limit.
    pub limits: BTreeMap<QuotaName, KeyLimit>,
    /// `None`: all models that the key's tenant may call.
    pub models: Option<Vec<ModelName>>,
}

impl KeySettings {
    pub const LIMITS_MAX: usize = 16;
    pub const MODELS_MAX: usize = 64;

    /// The key's own limit. It is ignored if the quota has since changed its key, kind or unit.
    pub fn limit(&self, quota: &Quota) -> Option<LimitValue> {
        let limit = (*self.limits.get(quota.original_name())?).into();
        (quota.is_per_client() && quota.accepts(limit)).then_some(limit)
    }

    /// The limit that replaces the tenant's. It may exceed the quota's default, but not what the tenant or
    /// its plan sets.
    pub fn limit_override(&self, quota: &Quota, tenant: EffectiveTenant<'_>) -> Option<LimitValue> {
        let ceiling = if tenant.is_exempt_from(quota) { None } else { tenant.limit_override(quota) };

        match (self.limit(quota)?, ceiling) {
            (LimitValue::Rate(own), Some(LimitValue::Rate(ceiling))) => {
                Some(capped_rate(own, ceiling).into())
            }
            (LimitValue::Amount(own), ceiling) => {
                let hard = |amount: Amount| amount.finite().map_or(Amount::Unlimited, Amount::Finite);
                let bound = ceiling.and_then(LimitValue::amount).map_or(own, |it| hard(it).min(own));
                // Usage above the included amount of a soft limit is still overage.
                let included = tenant.limit(quota).amount().and_then(Amount::included);
                let soft = included.and_then(|it| SoftLimit::new(Amount::Finite(it), bound).ok());
                Some(soft.map_or(bound, Amount::Soft).into())
            }
            (own, _) => Some(own),
        }
    }

    pub fn allows_model(&self, model: &ModelName) -> bool {
        self.models.as_ref().is_none_or(|models| models.contains(model))
    }

    fn digest(&self, name: &KeyName) -> u64 {
        Digester::new().bytes(name.as_str().as_bytes()).unless_default(self).finish()
    }
}

/// The slower of two rates, with the smaller of their bursts.
pub(crate) fn capped_rate(own: Limit, ceiling: Limit) -> Limit {
    let scaled = |a: Limit, b: Limit| u128::from(a.tokens) * u128::from(b.per_ns);
    let slower = if scaled(own, ceiling) <= scaled(ceiling, own) { own } else { ceiling };
    Limit { burst: own.burst.min(ceiling.burst), ..slower }
}

/// Changes some settings and keeps the others, so that simultaneous changes do not overwrite each other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyUpdate {
    /// `None` removes a limit.
    pub limits: BTreeMap<QuotaName, Option<KeyLimit>>,
    /// Replaces [`KeySettings::models`].
    pub models: Option<Option<Vec<ModelName>>>,
}

impl KeyUpdate {
    /// # Errors
    /// The key would have too many limits or models.
    pub fn applied_to(&self, mut settings: KeySettings) -> Result<KeySettings, KeyringError> {
        for (quota, limit) in &self.limits {
            match limit {
                Some(limit) => settings.limits.insert(quota.clone(), *limit),
                None => settings.limits.remove(quota),
            };
        }
        settings.models = self.models.clone().unwrap_or(settings.models);
        let fits = settings.limits.len() <= KeySettings::LIMITS_MAX
            && settings.models.as_ref().map_or(0, Vec::len) <= KeySettings::MODELS_MAX;
        if fits { Ok(settings) } else { Err(KeyringError::TooManySettings) }
    }
}

/// The settings of the keys that have any.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SettingsTable {
    by_name: OrderedMap<KeyName, Arc<KeySettings>>,
    by_tenant: NamesByTenant,
    /// The number of keys with a limit for each quota.
    limit_counts: OrderedMap<QuotaName, u64>,
    /// Wrapping sum of the settings' digests.
    pub digest: u64,
}

impl SettingsTable {
    fn set(&mut self, key: &ApiKey, new: KeySettings) {
        let name = &key.name;
        let is_empty = new == KeySettings::default();
        for quota in new.limits.keys() {
            *self.limit_counts.get_or_default_cow(quota.clone()) += 1;
        }

        let old = if is_empty {
            self.by_name.remove_cow(name)
        } else {
            self.digest = self.digest.wrapping_add(new.digest(name));
            self.by_name.insert_cow(name.clone(), Arc::new(new))
        };
        if let Some(old) = old {
            self.digest = self.digest.wrapping_sub(old.digest(name));
            old.limits.keys().for_each(|quota| self.uncount_limit(quota));
        }

        match &key.tenant {
            Some(tenant) if is_empty => self.by_tenant.remove(tenant, name),
            Some(tenant) => self.by_tenant.insert(tenant, name),
            None => {}
        }
    }

    fn uncount_limit(&mut self, quota: &QuotaName) {
        let count = self.limit_counts.get_mut_cow(quota).expect("every stored limit is counted");
        *count -= 1;
        if *count == 0 {
            self.limit_counts.remove_cow(quota);
        }
    }
}

impl Keyring {
    pub fn settings(&self, name: &KeyName) -> Option<&Arc<KeySettings>> {
        self.settings.by_name.get(name)
    }

    /// Whether any key has a limit under this quota's name.
    pub(crate) fn has_limits_for(&self, quota: &Quota) -> bool {
        self.settings.limit_counts.get(quota.original_name()).is_some()
    }

    /// The keys that have settings, by name.
    pub fn keys_with_settings(&self) -> impl Iterator<Item = (&ApiKey, &KeySettings)> {
        let all = (&self.settings.by_name).into_iter();
        all.filter_map(|(name, settings)| Some((&**self.key(name)?, &**settings)))
    }

    /// A tenant's keys that have settings, by name. It visits no other key.
    pub fn keys_with_settings_of<'a>(
        &'a self,
        tenant: &TenantId,
    ) -> impl Iterator<Item = (&'a ApiKey, &'a KeySettings)> + use<'a> {
        let names = self.settings.by_tenant.range(tenant, Bound::Unbounded);
        names.filter_map(|name| Some((&**self.key(name)?, &**self.settings(name)?)))
    }

    /// Does nothing unless the key exists.
    pub(super) fn set_settings(&mut self, name: &KeyName, settings: KeySettings) {
        if let Some(key) = self.key(name).cloned() {
            self.settings.set(&key, settings);
        }
    }

    /// The keys that have settings and follow `after`, by name.
    pub fn keys_with_settings_after(
        &self,
        after: Option<KeyName>,
    ) -> impl Iterator<Item = (&ApiKey, &KeySettings)> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let following = self.settings.by_name.range::<KeyName, _>((start, Bound::Unbounded));
        following.filter_map(|(name, settings)| Some((&**self.key(name)?, &**settings)))
    }

    pub(super) fn update_key(&mut self, name: &KeyName, update: &KeyUpdate) -> Result<(), KeyringError> {
        self.key(name).ok_or_else(|| KeyringError::Unknown(name.clone()))?;
        let old = self.settings(name).map_or_default(|old| KeySettings::clone(old));
        self.set_settings(name, update.applied_to(old)?);
        Ok(())
    }
}
