//! Detects misspelled tenants and clients. They need no record, so an unknown one is a warning and not an
//! error.
//!
//! Both checks may visit all API keys and accounts, so they belong on a blocking thread.

use config::ids::TenantId;
use config::reader::nearest;
use state::accounts::{Accounts, Label, UsageRow};
use state::key::tenant_hash;
use state::view::View;

/// A warning, if the tenant has no record, entry in the configuration, API key or usage.
pub fn unknown_tenant(view: &View, accounts: &Accounts, tenant: &TenantId) -> Option<String> {
    let configured = || view.configuration.iter().flat_map(|it| &it.tenants).map(|it| &it.id);
    let with_keys = || view.keyring.keys().filter_map(|key| key.tenant.as_ref());
    if view.tenants.get(tenant).is_some()
        || configured().chain(with_keys()).any(|id| id == tenant)
        || accounts.usage_of_tenant(hash_of(view, tenant), None).any(|row| has_requests(&row))
    {
        return None;
    }
    let named = view.tenants.all().map(|record| &record.id).chain(configured()).chain(with_keys());
    let known = named.map(TenantId::as_str).chain(accounts.labels().filter_map(Label::tenant));
    let hint = hint(tenant.as_str(), known);
    Some(format!("Tenant {tenant} is unknown: it has no API key, record or usage{hint}"))
}

/// A warning, if the label names a client that has neither an API key nor usage under the label's tenant.
pub fn unknown_client(view: &View, accounts: &Accounts, label: &Label) -> Option<String> {
    let client = label.client()?;
    let is_of_tenant = |tenant: Option<&str>| label.tenant().is_none() || label.tenant() == tenant;
    let keys = || {
        let keys = view.keyring.keys().filter(|key| is_of_tenant(key.tenant.as_ref().map(TenantId::as_str)));
        keys.map(|key| key.name.as_str())
    };
    let is_its_usage = |row: UsageRow| {
        row.label.client() == Some(client) && is_of_tenant(row.label.tenant()) && has_requests(&row)
    };
    if keys().any(|name| name == client) || accounts.usage(None).any(is_its_usage) {
        return None;
    }
    let with_accounts = accounts.labels().filter(|it| is_of_tenant(it.tenant())).filter_map(Label::client);
    let hint = hint(client, keys().chain(with_accounts));
    let owner = label.tenant().map(|tenant| format!(" of tenant {tenant}")).unwrap_or_default();
    Some(format!("Client {client}{owner} is unknown: it has no API key or usage{hint}"))
}

/// The hash under which a tenant's accounts are stored.
pub fn hash_of(view: &View, tenant: &TenantId) -> u64 {
    tenant_hash(&view.secret.as_deref().copied().unwrap_or_default(), tenant.as_str())
}

/// A grant to a misspelled name opens an account too, so only requests prove that a key exists.
pub fn has_requests(row: &UsageRow) -> bool {
    [row.used, row.overage, row.lost, row.reserved] != [0; 4]
}

/// The end of a warning's sentence.
fn hint<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> String {
    nearest(name, known.filter(|it| *it != name)).map_or_else(|| ".".to_owned(), |hint| format!("; {hint}"))
}
