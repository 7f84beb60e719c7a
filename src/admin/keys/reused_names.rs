//! Keeps a tenant's new API key from inheriting the usage and credit of another tenant's deleted key.
//!
//! A quota with `key: client` counts by the key's name alone. If a name has such an account, only the tenant
//! of its last key may use it again.

use std::collections::BTreeSet;

use config::quota::{KeyPart, Quota};
use quota::named_key::API_KEY;
use state::accounts::{Accounts, Label, UsageRow};
use state::key::{ClientOrigin, KeyValues, unshared_key_in};
use state::keyring::ApiKey;
use state::view::View;

use crate::data_loss::Loss;

/// Whether [`loss`] has anything to look at.
pub(super) fn can_be_inherited(accounts: &Accounts) -> bool {
    accounts.active_quotas().any(|(_, quota)| counts_by_name(quota))
}

fn counts_by_name(quota: &Quota) -> bool {
    quota.records_usage() && quota.key.contains(&KeyPart::Client) && !quota.key.contains(&KeyPart::Tenant)
}

/// It can visit all accounts, so it belongs on a blocking thread.
pub(super) fn loss(view: &View, accounts: &Accounts, keys: &[ApiKey]) -> Option<Loss> {
    let is_new_owner = |key: &&ApiKey| {
        view.keyring.key(&key.name).is_none()
            && key.tenant.as_ref() != view.keyring.tenant_of_deleted(&key.name)
    };
    let names: BTreeSet<&str> = keys.iter().filter(is_new_owner).map(|key| key.name.as_str()).collect();
    if names.is_empty() {
        return None;
    }

    let row = inherited_account(view, accounts, &names)?;
    Some(Loss::InheritedAccount { key: row.label.client()?.to_owned(), quota: row.quota.name.clone() })
}

fn inherited_account(view: &View, accounts: &Accounts, names: &BTreeSet<&str>) -> Option<UsageRow> {
    let secret = view.secret.as_deref()?;
    let has_name = |label: &Label| {
        label.origin() == Some(API_KEY) && label.client().is_some_and(|name| names.contains(name))
    };
    let is_inherited = |row: &UsageRow| {
        has_name(&row.label) && [row.used, row.overage, row.lost, row.reserved, row.granted] != [0; 5]
    };

    accounts.active_quotas().filter(|(_, quota)| counts_by_name(quota)).find_map(|(limit, quota)| {
        if quota.key == [KeyPart::Client] {
            let mut rows = names.iter().filter_map(|name| {
                let values = KeyValues { client: Some(*name), ..KeyValues::default() };
                let key = unshared_key_in(limit, secret, quota, &values);
                accounts.current_usage(ClientOrigin::ApiKey.qualify(key, quota))
            });
            return rows.find(is_inherited);
        }

        // The other parts of the key are unknown. Labels are much cheaper to read than rows.
        if !accounts.labels().any(has_name) {
            return None;
        }
        accounts
            .open_usage_where(None, |id| id.key.limit == limit && !accounts.has_ended(id))
            .find(is_inherited)
    })
}
