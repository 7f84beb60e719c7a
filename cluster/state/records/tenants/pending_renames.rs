//! Quotas that were renamed while some records still hold their limits by the old name.
//!
//! A million tenants may have their own limit in `rate` when it becomes `burst`. One entry cannot rewrite them
//! all, so the following entries do. Meanwhile a limit for `rate` is read as one for `burst`.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::ids::QuotaName;
use config::quota::LimitValue;

use super::TenantRecord;

/// The new names by the old ones. No record has a limit under two names of one quota. Cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PendingRenames(Arc<BTreeMap<QuotaName, QuotaName>>);

impl FromIterator<(QuotaName, QuotaName)> for PendingRenames {
    fn from_iter<I: IntoIterator<Item = (QuotaName, QuotaName)>>(renames: I) -> Self {
        Self(Arc::new(renames.into_iter().collect()))
    }
}

impl PendingRenames {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Each old name with the new one.
    pub fn iter(&self) -> impl Iterator<Item = (&QuotaName, &QuotaName)> {
        self.0.iter()
    }

    pub fn to_vec(&self) -> Vec<(QuotaName, QuotaName)> {
        self.iter().map(|(old, new)| (old.clone(), new.clone())).collect()
    }

    pub fn new_name(&self, old: &QuotaName) -> Option<&QuotaName> {
        self.0.get(old)
    }

    /// The record's own limit for a quota, under its current or an old name.
    #[inline]
    pub fn limit(&self, record: &TenantRecord, quota: &QuotaName) -> Option<LimitValue> {
        let mut old_names = self.iter().filter(|(_, new)| *new == quota);
        record.limit(quota).or_else(|| old_names.find_map(|(old, _)| record.limit(old)))
    }

    /// The record as it will be rewritten.
    pub fn apply(&self, record: &Arc<TenantRecord>) -> Arc<TenantRecord> {
        if !record.all_limits().any(|(name, _)| self.0.contains_key(name)) {
            return Arc::clone(record);
        }

        let mut renamed = TenantRecord::clone(record);
        self.rename(&mut renamed.limits);
        self.rename(&mut renamed.amounts);
        Arc::new(renamed)
    }

    fn rename<T>(&self, limits: &mut Vec<(QuotaName, T)>) {
        // A change that was proposed before the rename can add the old name. The current name then prevails.
        limits.sort_by_key(|(name, _)| self.0.contains_key(name));
        for (name, _) in limits.iter_mut() {
            if let Some(new) = self.new_name(name) {
                name.clone_from(new);
            }
        }
        limits.sort_by(|a, b| a.0.cmp(&b.0));
        limits.dedup_by(|a, b| a.0 == b.0);
    }
}
