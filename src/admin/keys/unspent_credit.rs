//! The credit that a deleted API key leaves in quotas that are keyed by client.

use std::collections::BTreeSet;

use config::ids::TenantId;
use config::quota::KeyPart;
use quota::named_key::API_KEY;
use state::accounts::{Accounts, UsageRow};
use state::key::limit_id;

use crate::AdminState;
use crate::offload::Lane;
use crate::usage::latest_accounts;

/// The accounts that are described. The rest are counted.
const DESCRIBED_MAX: usize = 20;
const UNCHECKED: &str =
    "The node is too busy to check whether the key had unspent credit. Run `quorumgate quota grants`.";

/// Never fails, because the key is already deleted.
pub(super) async fn warnings(admin: &AdminState, name: String, tenant: Option<TenantId>) -> Vec<String> {
    let view = admin.replica.view();
    let quotas: BTreeSet<_> = view
        .configuration
        .iter()
        .flat_map(|configuration| &configuration.quotas)
        .filter(|quota| quota.records_usage() && quota.key.contains(&KeyPart::Client))
        .map(limit_id)
        .collect();
    if quotas.is_empty() {
        return Vec::new();
    }

    let (accounts, _) = latest_accounts(admin).await;
    let scan = move || {
        let is_of_key = |UsageRow { label, .. }: &UsageRow| {
            label.client() == Some(&name)
                && label.origin() == Some(API_KEY)
                && label.tenant().is_none_or(|id| Some(id) == tenant.as_ref().map(TenantId::as_str))
        };
        let rows =
            accounts.open_usage_where(None, |id| quotas.contains(&id.key.limit) && !accounts.has_ended(id));
        let mut all = rows.filter(is_of_key).filter_map(|row| warning(&accounts, &name, &row));

        let mut warnings: Vec<_> = all.by_ref().take(DESCRIBED_MAX).collect();
        let more = all.count();
        if more > 0 {
            warnings.push(format!("The key has unspent credit in {more} more of its accounts."));
        }
        Ok(warnings)
    };
    admin.offload.run(Lane::Reports, scan).await.unwrap_or_else(|_| vec![UNCHECKED.to_owned()])
}

fn warning(accounts: &Accounts, name: &str, row: &UsageRow) -> Option<String> {
    let left = Some(unspent(accounts, row)).filter(|left| *left > 0)?;
    let unit = row.quota.unit;
    let route = row.label.route().map_or_default(|route| format!(" on route {route}"));
    Some(format!(
        "API key {name} leaves {} {unit} of unspent credit in quota {}{route}, which no other key can spend. \
         To keep the credit, create a key with the same name and tenant. To move it, find its grants with \
         `quorumgate quota grants`, void them, and grant the amount to another key.",
        unit.unscale(left),
        row.quota.name,
    ))
}

/// What is left of the account's grants. The limit is spent first, and a reset is not credit.
fn unspent(accounts: &Accounts, row: &UsageRow) -> u64 {
    if row.granted == 0 {
        return 0;
    }
    let resets =
        accounts.grants(None, |key| key == row.id.key).filter(|it| it.is_reset && it.account == row.id);
    row.unspent_grants().min(row.granted.saturating_sub(resets.map(|reset| reset.amount).sum()))
}
