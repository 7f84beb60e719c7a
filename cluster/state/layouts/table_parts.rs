//! Snapshot parts for the change rule, the removed quotas and the expired permits of limit tables.
//!
//! Removed quotas are written as differences from the previous table.

use std::collections::{BTreeMap, BTreeSet};

use config::ids::QuotaName;
use serde::{Deserialize, Serialize};

use super::ledger::{LimitV1, amount, limit};
use crate::draws::DrawVersion;
use crate::ids::{ClusterTime, LimitId, Revision};
use crate::ledger::limit_change::ChangeRule;
use crate::ledger::limits::{Table, Tables};
use crate::ledger::removed_quotas::{RemovedQuota, RemovedQuotas};
use crate::snapshot::{PART_MAX, in_parts};

/// A change that applies from one table on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TablePartV1 {
    /// The rule is [`ChangeRule::KeepSpent`].
    KeepSpent,
    /// A removed quota is kept: its last limit, and until when.
    Removed(LimitId, LimitV1, ClusterTime),
    /// At most `PART_MAX` tenant limits of that quota, by tenant hash.
    RemovedTenants(LimitId, Vec<(u64, LimitV1)>),
    /// A removed quota is no longer kept.
    Dropped(LimitId),
    /// The rule is [`ChangeRule::Draws`].
    Draws,
    /// The permits to draw that expired at this table.
    ExpiredPermits(Vec<DrawVersion>),
    /// The name by which a removed quota finds own limits in the tenants' records.
    RemovedName(LimitId, QuotaName),
    /// The rule is [`ChangeRule::Approvals`].
    Approvals,
}

/// The parts of all tables, each with the number of its table.
pub(crate) fn parts(tables: &Tables) -> impl Iterator<Item = (Revision, TablePartV1)> {
    tables.0.iter().enumerate().flat_map(|(position, table)| {
        let before = position.checked_sub(1).map(|before| &tables.0[before]);
        let rule_before = before.map_or(ChangeRule::KeepLevel, |before| before.rule);
        let rule = match table.rule {
            ChangeRule::KeepLevel | ChangeRule::KeepSpent => TablePartV1::KeepSpent,
            ChangeRule::Draws => TablePartV1::Draws,
            ChangeRule::Approvals => TablePartV1::Approvals,
        };
        let rule = (table.rule != rule_before).then_some(rule);
        let expired = (!table.expired.is_empty()).then(|| TablePartV1::ExpiredPermits(table.expired.clone()));
        let removed = changed_quotas(before, table).into_iter().flat_map(|id| quota_parts(id, table));
        rule.into_iter().chain(expired).chain(removed).map(|part| (table.revision, part))
    })
}

fn changed_quotas(before: Option<&Table>, table: &Table) -> BTreeSet<LimitId> {
    let Some(before) = before else { return table.removed.ids().collect() };
    if before.removed.is_shared_with(&table.removed) {
        return BTreeSet::new();
    }
    let all = before.removed.ids().chain(table.removed.ids());
    all.filter(|id| before.removed.get(*id) != table.removed.get(*id)).collect()
}

fn quota_parts(id: LimitId, table: &Table) -> impl Iterator<Item = TablePartV1> {
    let quota = table.removed.get(id);
    let first = match quota {
        Some(quota) => TablePartV1::Removed(id, amount(&quota.limit), quota.until),
        None => TablePartV1::Dropped(id),
    };
    let tenants = quota.into_iter().flat_map(|quota| &quota.tenants);
    let tenants = in_parts(tenants.map(|(tenant, limit)| (*tenant, amount(limit))), PART_MAX);
    let name = quota.and_then(|quota| quota.name.clone()).map(|name| TablePartV1::RemovedName(id, name));
    std::iter::once(first)
        .chain(name)
        .chain(tenants.map(move |tenants| TablePartV1::RemovedTenants(id, tenants)))
}

/// Applies the parts to tables that were rebuilt without them. The caller's digest check detects a part that
/// matches no table.
pub(crate) fn restore(tables: &mut Tables, parts: Vec<(Revision, TablePartV1)>) {
    let mut parts = parts.into_iter().peekable();
    let mut rule = ChangeRule::KeepLevel;
    let mut removed = RemovedQuotas::default();

    // The parts record only changes, so the rule and the removed quotas carry over to the next table.
    for table in &mut tables.0 {
        while let Some((_, part)) = parts.next_if(|(revision, _)| *revision == table.revision) {
            match part {
                TablePartV1::KeepSpent => rule = ChangeRule::KeepSpent,
                TablePartV1::Draws => rule = ChangeRule::Draws,
                TablePartV1::Approvals => rule = ChangeRule::Approvals,
                TablePartV1::ExpiredPermits(expired) => table.expired = expired,
                TablePartV1::Removed(id, amount, until) => {
                    let quota =
                        RemovedQuota { limit: limit(amount), tenants: BTreeMap::new(), name: None, until };
                    removed.set(id, Some(quota));
                }
                TablePartV1::RemovedTenants(id, tenants) => {
                    if let Some(quota) = removed.get_mut(id) {
                        let limits = tenants.into_iter().map(|(tenant, amount)| (tenant, limit(amount)));
                        quota.tenants.extend(limits);
                    }
                }
                TablePartV1::RemovedName(id, name) => {
                    if let Some(quota) = removed.get_mut(id) {
                        quota.name = Some(name);
                    }
                }
                TablePartV1::Dropped(id) => removed.set(id, None),
            }
        }

        table.rule = rule;
        table.removed = removed.clone();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    #[test]
    fn table_parts_keep_their_bytes() {
        let golden: [(TablePartV1, &[u8]); 6] = [
            (TablePartV1::KeepSpent, &[0]),
            (TablePartV1::Removed(LimitId(1), (2, 3, 4), ClusterTime(5)), &[1, 1, 2, 3, 4, 5]),
            (TablePartV1::RemovedTenants(LimitId(1), vec![(2, (3, 4, 5))]), &[2, 1, 1, 2, 3, 4, 5]),
            (TablePartV1::Dropped(LimitId(1)), &[3, 1]),
            (TablePartV1::Draws, &[4]),
            (
                TablePartV1::ExpiredPermits(vec![DrawVersion { constraint: 2, table: Revision(3) }]),
                &[5, 1, 2, 3],
            ),
        ];
        for (part, bytes) in golden {
            assert_eq!(codec::encode(&part), bytes, "{part:?}");
        }
    }
}
