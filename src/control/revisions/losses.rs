//! What a change of the configuration takes from tenants: credit, usage, overage, past periods and their own
//! settings.
//!
//! The figures come from this node's copy of the accounts and records. There can be millions, so each check
//! first compares the configurations, and reads only what the change can affect.

mod accounts;
mod api_keys;
mod key_names;
mod limits;
mod retention;
mod revocations;
mod settings;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use config::gateway::GatewayConfiguration;
use config::quota::Quota;
use state::accounts::{Accounts, UsageRow};
use state::ids::LimitId;
use state::key::limit_id;
use state::keyring::Keyring;
use state::tenants::Tenants;

pub use self::retention::keep_history;

/// Losses that are described. The rest are counted.
const DESCRIBED_MAX: usize = 20;

#[derive(Debug, Default)]
pub struct Losses {
    /// Deleted periods, removed or consumed credit, and lost revocations. They need `allow_data_loss`.
    destructive: Vec<String>,
    /// Usage that starts again at 0 under a new name or key, which gives its customers a second allowance. It
    /// needs `allow_data_loss` too, except in a rollback.
    restarts: Vec<String>,
    others: Vec<String>,
}

impl Losses {
    /// The renames of `after` must be resolved.
    pub fn of(
        before: &GatewayConfiguration,
        after: &GatewayConfiguration,
        tenants: &Tenants,
        keyring: &Keyring,
        accounts: &Accounts,
    ) -> Self {
        let change = Comparison {
            before,
            after,
            old_quotas: by_id(before),
            new_quotas: by_id(after),
            tenants,
            keyring,
            accounts,
        };
        let mut losses = Self::default();
        accounts::check(&change, &mut losses);
        limits::check(&change, &mut losses);
        retention::check(&change, &mut losses);
        settings::check(&change, &mut losses.others);
        api_keys::check(&change, &mut losses.others);
        losses
    }

    pub fn is_destructive(&self) -> bool {
        !self.destructive.is_empty() || !self.restarts.is_empty()
    }

    /// For a rollback, which returns to the accounts of its revision, and must not be delayed.
    pub fn accept_restarts(&mut self) {
        self.others.splice(..0, std::mem::take(&mut self.restarts));
    }

    /// The destructive losses come first.
    pub fn warnings(&self) -> Vec<String> {
        let mut all = self.destructive.iter().chain(&self.restarts).chain(&self.others);
        let mut warnings: Vec<String> = all.by_ref().take(DESCRIBED_MAX).cloned().collect();
        match all.count() {
            0 => {}
            more => warnings.push(format!("The change has {} like these.", counted(more, "more effect"))),
        }
        warnings
    }

    fn add(&mut self, is_destructive: bool, description: String) {
        let list = if is_destructive { &mut self.destructive } else { &mut self.others };
        list.push(description);
    }
}

struct Comparison<'a> {
    before: &'a GatewayConfiguration,
    after: &'a GatewayConfiguration,
    old_quotas: BTreeMap<LimitId, &'a Quota>,
    new_quotas: BTreeMap<LimitId, &'a Quota>,
    tenants: &'a Tenants,
    keyring: &'a Keyring,
    accounts: &'a Accounts,
}

/// Whether the limits that tenants and API keys have for `old` mean the same in `new`.
fn keeps_limits(old: &Quota, new: &Quota) -> bool {
    old.kind() == new.kind() && old.key == new.key && old.unit == new.unit
}

fn by_id(configuration: &GatewayConfiguration) -> BTreeMap<LimitId, &Quota> {
    configuration.quotas.iter().map(|quota| (limit_id(quota), quota)).collect()
}

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Distinct tenants, and keys without a tenant. Displayed as `5 tenants (acme, globex, initech, …)`.
#[derive(Default)]
struct Affected {
    /// Hashes, which take less memory than a million names.
    tenants: BTreeSet<u64>,
    /// The lowest names.
    named: BTreeSet<String>,
    other_keys: BTreeSet<u64>,
}

impl Affected {
    const NAMED_MAX: usize = 3;

    fn add_tenant(&mut self, tenant: &str) {
        self.tenants.insert(BuildHasherDefault::<DefaultHasher>::default().hash_one(tenant));

        if self.named.len() < Self::NAMED_MAX || self.named.last().is_some_and(|last| tenant < last.as_str())
        {
            self.named.insert(tenant.to_owned());
        }
        if self.named.len() > Self::NAMED_MAX {
            self.named.pop_last();
        }
    }

    fn add_row(&mut self, row: &UsageRow) {
        match row.label.tenant() {
            Some(tenant) => self.add_tenant(tenant),
            None => drop(self.other_keys.insert(row.id.key.value)),
        }
    }

    fn is_empty(&self) -> bool {
        self.tenants.is_empty() && self.other_keys.is_empty()
    }
}

impl fmt::Display for Affected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut named: Vec<&str> = self.named.iter().map(String::as_str).collect();
        if self.tenants.len() > named.len() {
            named.push("…");
        }

        let tenants = format!("{} ({})", counted(self.tenants.len(), "tenant"), named.join(", "));
        match self.other_keys.len() {
            0 => f.write_str(&tenants),
            keys if self.tenants.is_empty() => f.write_str(&counted(keys, "key")),
            keys => write!(f, "{tenants} and {}", counted(keys, "other key")),
        }
    }
}
