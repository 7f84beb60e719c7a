//! Snapshot parts for the references of limit tables to the tenants' records.
//!
//! The newest table refers to the current records, which the snapshot has anyway. Each older table is written
//! as its differences from the next one.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::ids::QuotaName;
use serde::{Deserialize, Serialize};

use crate::ids::{LimitId, Revision};
use crate::ledger::Ledger;
use crate::ledger::default_buckets::Backfill;
use crate::ledger::limits::{Table, TenantLimitKey};
use crate::ledger::references::References;
use crate::snapshot::{PART_MAX, in_parts};
use crate::tenant_index::TenantIndex;
use crate::tenants::{TenantRecord, TenantsChange};

/// A part of one table. The parts of the newest table come first.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReferencePartV1 {
    /// The table has references: the names of its quotas, and the pending renames. It precedes the table's
    /// other parts.
    Names(Vec<(LimitId, QuotaName)>, Vec<(QuotaName, QuotaName)>),
    /// The quotas that list the limits of API keys, as canonical JSON, if they differ in the next table.
    KeyQuotas(Vec<(LimitId, String)>),
    /// The settings of a few tenants, by hash, that differ in the next table.
    Tenants(Vec<(u64, Option<TenantRecord>)>),
    /// The quota and tenant of at most `PART_MAX` API keys that differ in the next table.
    KeyTenants(Vec<(u64, Option<TenantLimitKey>)>),
    /// A backfill of default buckets began at this table, and has last visited this tenant.
    Backfill(Option<u64>),
}

pub(crate) fn parts(ledger: &Ledger) -> impl Iterator<Item = (Revision, ReferencePartV1)> {
    let tables = &ledger.tables.0;
    let of_tables = (0..tables.len()).rev().flat_map(move |position| {
        let table = &tables[position];
        table_parts(table, tables.get(position + 1)).map(|part| (table.revision, part))
    });

    let backfill = ledger.default_buckets.backfill;
    of_tables.chain(backfill.map(|backfill| (backfill.table, ReferencePartV1::Backfill(backfill.after))))
}

fn table_parts<'a>(table: &'a Table, next: Option<&'a Table>) -> impl Iterator<Item = ReferencePartV1> {
    table.limits.references.iter().flat_map(move |references| {
        let next = match next.and_then(|next| next.limits.references.as_ref()) {
            Some(next) => next.clone(),
            None => References::new(references.tenants.clone()),
        };

        let names = references.names.iter().map(|(id, name)| (*id, name.clone())).collect();
        let key_quotas = if references.key_quotas == next.key_quotas {
            None
        } else {
            let json = |quota| serde_json::to_string(quota).expect("a quota is plain data");
            Some(references.key_quotas.iter().map(|(id, quota)| (*id, json(quota))).collect())
        };
        let tenants = references.tenants.differences(&next.tenants).into_iter();
        let tenants =
            tenants.map(|hash| (hash, references.tenants.get(hash).map(|it| TenantRecord::clone(it))));
        let keys = references.key_tenants.differences(&next.key_tenants).into_iter();
        let keys = keys.map(|key| (key, references.key_tenants.get(key)));

        std::iter::once(ReferencePartV1::Names(names, references.tenants.pending_renames.to_vec()))
            .chain(key_quotas.map(ReferencePartV1::KeyQuotas))
            .chain(in_parts(tenants, TenantsChange::TENANTS_MAX).map(ReferencePartV1::Tenants))
            .chain(in_parts(keys, PART_MAX).map(ReferencePartV1::KeyTenants))
    })
}

/// Adds the references to tables that were rebuilt without them.
///
/// - `current`: the index of the restored records.
pub(crate) fn restore(
    ledger: &mut Ledger,
    current: &TenantIndex,
    parts: Vec<(Revision, ReferencePartV1)>,
) -> serde_json::Result<()> {
    let mut by_table = BTreeMap::new();
    let mut references = References::new(current.clone());

    for (table, part) in parts {
        match part {
            ReferencePartV1::Names(names, renames) => {
                references.names = Arc::new(names.into_iter().collect());
                references.tenants.pending_renames = renames.into_iter().collect();
            }
            ReferencePartV1::KeyQuotas(quotas) => {
                let parsed = quotas.into_iter().map(|(id, json)| Ok((id, serde_json::from_str(&json)?)));
                references.key_quotas = Arc::new(parsed.collect::<serde_json::Result<_>>()?);
            }
            ReferencePartV1::Tenants(tenants) => {
                for (hash, record) in tenants {
                    references.tenants.set(hash, record.map(Arc::new));
                }
            }
            ReferencePartV1::KeyTenants(keys) => {
                for (key, tenant) in keys {
                    references.key_tenants.set(key, tenant);
                }
            }
            ReferencePartV1::Backfill(after) => {
                ledger.default_buckets.backfill = Some(Backfill { table, after });
                continue;
            }
        }
        by_table.insert(table, references.clone());
    }

    for table in &mut ledger.tables.0 {
        if let Some(references) = by_table.remove(&table.revision) {
            Arc::make_mut(&mut table.limits).references = Some(references);
        }
    }
    Ok(())
}
