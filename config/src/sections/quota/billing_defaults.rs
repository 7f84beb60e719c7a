//! The defaults of `on_crash`, `overflow_after` and `keep_periods` that depend on how a quota is billed.
//!
//! A file with `overflow: credit` and no `overflow_after` means `included`. A stored revision without that
//! key means `overage`, on the nodes of every release. So parsing a file copies these defaults into its
//! quotas. Everything else sees effective values, and a revision keeps its meaning until the next `apply`.

use std::collections::BTreeSet;

use super::{LimitValue, OnCrash, OverflowAfter, Quota};
use crate::configuration::GatewayConfiguration;
use crate::ids::QuotaName;
use crate::period::PeriodKind;
use crate::yaml::{self, Node, Value};

/// A key of a quota whose absence can mean one thing in a file, and another in a stored revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BillingKey {
    OnCrash,
    OverflowAfter,
    KeepPeriods,
}

impl BillingKey {
    pub(crate) const ALL: [Self; 3] = [Self::OnCrash, Self::OverflowAfter, Self::KeepPeriods];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::OnCrash => "on_crash",
            Self::OverflowAfter => "overflow_after",
            Self::KeepPeriods => "keep_periods",
        }
    }

    /// The effective value, as a file would have it.
    pub(crate) fn value(self, quota: &Quota) -> String {
        match self {
            Self::OnCrash if quota.forgives_crashes() => "forgive".to_owned(),
            Self::OnCrash => "deduct".to_owned(),
            Self::OverflowAfter if quota.overflow_after == Some(OverflowAfter::Included) => {
                "included".to_owned()
            }
            Self::OverflowAfter => "overage".to_owned(),
            Self::KeepPeriods => quota.kept_periods().to_string(),
        }
    }

    pub(crate) fn is_set(self, quota: &Quota) -> bool {
        match self {
            Self::OnCrash => quota.on_crash.is_some(),
            Self::OverflowAfter => quota.overflow_after.is_some(),
            Self::KeepPeriods => quota.keep_periods.is_some(),
        }
    }

    /// Whether the YAML of a quota has the key.
    pub(crate) fn is_written(self, quota: &Node) -> bool {
        quota.get(self.name()).is_some_and(|node| !matches!(node.value, Value::Null))
    }

    fn clear(self, quota: &mut Quota) {
        match self {
            Self::OnCrash => quota.on_crash = None,
            Self::OverflowAfter => quota.overflow_after = None,
            Self::KeepPeriods => quota.keep_periods = None,
        }
    }

    /// Sets what a file without the key means.
    fn set_default(self, quota: &mut Quota) {
        match self {
            Self::OnCrash => quota.on_crash = Some(OnCrash::Forgive),
            Self::OverflowAfter => quota.overflow_after = Some(OverflowAfter::Included),
            Self::KeepPeriods => quota.keep_periods = quota.invoiced_periods(),
        }
    }

    /// Sets an absent key to what that means in a stored revision.
    fn spell_out(self, quota: &mut Quota) {
        match self {
            Self::OnCrash => quota.on_crash = quota.on_crash.or(Some(OnCrash::Deduct)),
            Self::OverflowAfter => {
                quota.overflow_after = quota.overflow_after.or(Some(OverflowAfter::Overage))
            }
            Self::KeepPeriods => quota.keep_periods = Some(quota.kept_periods()),
        }
    }
}

impl Quota {
    /// The default of `keep_periods` for usage that is invoiced. `None` if the quota has no past periods.
    ///
    /// Days and weeks last until a monthly invoice is a month late, and months and years until a yearly one is.
    /// Hours outlast a weekend. A month of hours or minutes would take too much memory.
    fn invoiced_periods(&self) -> Option<u32> {
        if !self.records_usage() {
            return None;
        }

        match self.period? {
            PeriodKind::Minute => Some(60),
            PeriodKind::Hour => Some(72),
            PeriodKind::Day => Some(62),
            PeriodKind::Week => Some(10),
            PeriodKind::Month => Some(13),
            PeriodKind::Year => Some(2),
            PeriodKind::Never => None,
        }
    }

    /// - `soft_limited`: see [`GatewayConfiguration::quotas_with_soft_limits`].
    fn is_invoiced(&self, soft_limited: &BTreeSet<&QuotaName>) -> bool {
        self.unit.is_money() || self.notify_final || soft_limited.contains(&self.name)
    }
}

/// The YAML of a quota in the tree of a file.
pub(crate) fn written_quota<'t>(file: &'t Node, name: &QuotaName) -> Option<&'t Node> {
    file.get("quotas")?.get(name.as_str())
}

impl GatewayConfiguration {
    /// The quotas that have a soft limit as their default, in a plan or in an entry of `tenants`.
    pub fn quotas_with_soft_limits(&self) -> BTreeSet<&QuotaName> {
        let defaults = self.quotas.iter().map(|quota| (&quota.name, &quota.limit));
        let of_plans = self.plans.iter().flat_map(|plan| &plan.limits);
        let of_tenants = self.tenants.iter().flat_map(|tenant| &tenant.limits);

        let is_soft = |limit: &LimitValue| limit.amount().is_some_and(|amount| amount.included().is_some());
        let limits = defaults.chain(of_plans).chain(of_tenants);
        limits.filter(|(_, limit)| is_soft(limit)).map(|(name, _)| name).collect()
    }

    /// The past periods that one of its quotas keeps once a key has used a soft limit in it. Such a limit can
    /// come from a tenant record or an API key, of which a file knows nothing.
    pub fn kept_periods_after_soft_limit(&self, quota: &Quota) -> u32 {
        // If the configuration shows that the quota is invoiced, parsing has already applied the default.
        if quota.keep_periods.is_some() || quota.is_invoiced(&self.quotas_with_soft_limits()) {
            return quota.kept_periods();
        }
        quota.invoiced_periods().unwrap_or(1)
    }

    /// The keys that have a billing default, each with the index of its quota.
    pub(crate) fn keys_with_billing_defaults(&self) -> Vec<(usize, BillingKey)> {
        let soft_limited = self.quotas_with_soft_limits();
        let mut keys = Vec::new();
        for (index, quota) in self.quotas.iter().enumerate() {
            if quota.overflow.is_some() && !quota.is_customer_balance() {
                keys.push((index, BillingKey::OnCrash));
            }
            if quota.overflow.is_some() {
                keys.push((index, BillingKey::OverflowAfter));
            }
            if quota.invoiced_periods().is_some() && quota.is_invoiced(&soft_limited) {
                keys.push((index, BillingKey::KeepPeriods));
            }
        }
        keys
    }

    /// Turns the quotas of a file into their stored form.
    pub(crate) fn apply_billing_defaults(&mut self) {
        for (index, key) in self.keys_with_billing_defaults() {
            let quota = &mut self.quotas[index];
            if !key.is_set(quota) {
                key.set_default(quota);
            } else if key == BillingKey::KeepPeriods && quota.kept_periods() == 1 {
                key.clear(quota);
            }
        }

        // The stored form omits a value that means the same as its absence.
        for quota in &mut self.quotas {
            if quota.period != Some(PeriodKind::Never) {
                quota.on_crash.take_if(|on_crash| *on_crash == OnCrash::Deduct);
            } else {
                quota.keep_periods.take_if(|periods| *periods == 1);
            }
        }
    }

    /// The inverse of [`Self::apply_billing_defaults`]: gives the quotas the keys that a file needs.
    pub(crate) fn omit_billing_defaults(&mut self) {
        for (index, key) in self.keys_with_billing_defaults() {
            let quota = &mut self.quotas[index];
            let mut with_default = quota.clone();
            key.set_default(&mut with_default);

            if key.value(quota) == key.value(&with_default) {
                key.clear(quota);
            } else {
                key.spell_out(quota);
            }
        }
    }

    /// The configuration that `text`, its YAML, describes without the billing defaults. Releases up to 0.6.0
    /// store that one.
    pub fn without_billing_defaults(&self, text: &str) -> Self {
        let mut configuration = self.clone();
        for (index, key) in self.unwritten_billing_keys(text) {
            key.clear(&mut configuration.quotas[index]);
        }
        configuration
    }

    /// The configuration with exactly those keys with billing defaults that `text`, its YAML, has. It is for
    /// comparing files, and is not the stored form.
    pub fn with_written_billing_keys(&self, text: &str) -> Self {
        let mut configuration = self.clone();
        for (index, key) in self.keys_with_billing_defaults() {
            key.spell_out(&mut configuration.quotas[index]);
        }
        for (index, key) in self.unwritten_billing_keys(text) {
            key.clear(&mut configuration.quotas[index]);
        }
        configuration
    }

    /// The part of [`Self::keys_with_billing_defaults`] that `text` lacks.
    pub(crate) fn unwritten_billing_keys(&self, text: &str) -> Vec<(usize, BillingKey)> {
        let mut keys = self.keys_with_billing_defaults();
        // Most files need not be parsed.
        if !keys.is_empty()
            && let Ok(file) = yaml::read_all(text)
        {
            keys.retain(|(index, key)| {
                written_quota(&file, &self.quotas[*index].name).is_some_and(|quota| !key.is_written(quota))
            });
        }
        keys
    }

    /// Whether `other` has each of its quotas, with the same `on_crash`, `overflow_after` and `keep_periods`.
    pub fn has_billing_settings_of(&self, other: &Self) -> bool {
        self.quotas.iter().all(|quota| {
            let Some(other) = other.quota(quota.name.as_str()) else { return false };
            BillingKey::ALL.into_iter().all(|key| key.value(quota) == key.value(other))
        })
    }

    /// Omits each `overflow_after: overage` and `on_crash: deduct` that `stored` expresses by omitting it. The
    /// YAML of such a revision then describes that very revision.
    pub fn copy_omitted_billing_keys(&mut self, stored: &Self) {
        for quota in self.quotas.iter_mut().filter(|quota| quota.overflow.is_some()) {
            let Some(known) = stored.quota(quota.name.as_str()).filter(|it| it.overflow.is_some()) else {
                continue;
            };
            if known.overflow_after.is_none() {
                quota.overflow_after.take_if(|order| *order == OverflowAfter::Overage);
            }
            if known.on_crash.is_none() && !quota.is_customer_balance() {
                quota.on_crash.take_if(|on_crash| *on_crash == OnCrash::Deduct);
            }
        }
    }
}
