//! Detects misspelled tenants and clients. They need no record, so an unknown one is only a warning, unless it
//! is a [`Lookalike`].
//!
//! The search for a similar name takes milliseconds, and a look-up by usage can visit all accounts, so both
//! belong on a blocking thread.

use std::ops::Bound;

use config::folding::folded;
use config::ids::{KeyName, TenantId};
use config::quota::KeyPart;
use state::accounts::{Accounts, Label, UsageRow};
use state::ids::Key;
use state::key::tenant_hash;
use state::keyring::ApiKey;
use state::view::View;

use crate::lookalikes::{Lookalike, LookalikeSearch};
use crate::similar_names::{COMPARED_MAX, case_spellings, similar, spellings};

/// Every place that names tenants and clients.
#[derive(Clone, Copy)]
pub struct KnownTenants<'a> {
    pub view: &'a View,
    pub accounts: &'a Accounts,
    /// The tenants of this node's recent requests. A tenant of tokens may appear nowhere else.
    pub recent: &'a [TenantId],
}

impl<'a> KnownTenants<'a> {
    pub fn contains(self, tenant: &TenantId) -> bool {
        is_declared(self.view, tenant)
            || self.recent.contains(tenant)
            || self.accounts.usage_of_tenant(hash_of(self.view, tenant), None).any(|row| has_requests(&row))
    }

    /// Up to [`COMPARED_MAX`] from each table, with repetitions.
    fn first_ids(self) -> impl Iterator<Item = &'a str> {
        let recorded = self.view.tenants.all().take(COMPARED_MAX).map(|record| &record.id);
        let configured = self.view.configuration.iter().flat_map(|it| &it.tenants).map(|it| &it.id);
        let with_keys = self.first_keys().filter_map(|key| key.tenant.as_ref());
        let named = recorded.chain(configured).chain(with_keys).chain(self.recent);
        named.map(TenantId::as_str).chain(self.first_labels().filter_map(Label::tenant))
    }

    fn first_keys(self) -> impl Iterator<Item = &'a ApiKey> {
        self.view.keyring.keys().take(COMPARED_MAX).map(|key| &**key)
    }

    fn first_labels(self) -> impl Iterator<Item = &'a Label> {
        self.accounts.labels().take(COMPARED_MAX)
    }

    /// Whether a table has more names than are compared.
    fn is_large(self) -> bool {
        self.view.tenants.count() > COMPARED_MAX
            || self.view.keyring.key_count() > COMPARED_MAX
            || self.accounts.labels().nth(COMPARED_MAX).is_some()
    }

    /// Whether a look-up without a search finds the tenant.
    fn is_indexed(self, id: &str) -> bool {
        let Ok(tenant) = TenantId::parse(id) else { return false };
        if is_declared(self.view, &tenant) {
            return true;
        }

        let hash = hash_of(self.view, &tenant);
        let by_tenant = self.accounts.quotas().filter(|(_, quota)| quota.key == [KeyPart::Tenant]);
        let mut keys = by_tenant.map(|(limit, _)| Key { limit, tenant: hash, value: hash });
        keys.any(|key| self.accounts.usage_of_key(key).next().is_some())
    }

    /// The spellings of `name` that exist, if comparing the first names could miss them.
    fn existing_spellings(self, name: &str, exists: impl Fn(&str) -> bool) -> Vec<String> {
        let mut found = if self.is_large() { spellings(name) } else { Vec::new() };
        found.retain(|spelling| exists(spelling));
        found
    }

    /// The nearest of the tenants that `is_candidate` selects.
    fn nearest_tenant(self, tenant: &TenantId, is_candidate: impl Fn(&str) -> bool) -> Option<String> {
        let spellings = self.existing_spellings(tenant.as_str(), |id| self.is_indexed(id));
        let mut ids: Vec<&str> = self.first_ids().collect();
        ids.extend(spellings.iter().map(String::as_str));
        similar(tenant.as_str(), ids.into_iter().filter(|id| is_candidate(id)))
    }

    /// Such as ``did you mean `acme`?``.
    pub fn similar_to(self, tenant: &TenantId) -> Option<String> {
        self.nearest_tenant(tenant, |_| true)
    }

    /// Like [`Self::similar_to`], for the name of an API key.
    pub fn similar_key(self, name: &KeyName) -> Option<String> {
        let spellings = self.existing_spellings(name.as_str(), |name| self.key(name).is_some());
        let mut names: Vec<&str> = self.first_keys().map(|key| key.name.as_str()).collect();
        names.extend(spellings.iter().map(String::as_str));
        similar(name.as_str(), names.into_iter())
    }

    fn key(self, name: &str) -> Option<&'a ApiKey> {
        Some(self.view.keyring.key(&KeyName::parse(name).ok()?)?)
    }

    /// The warning for a tenant that should exist, and does not.
    pub fn unknown(self, tenant: &TenantId) -> String {
        format!(
            "Tenant {tenant} is unknown: it has no API key, record or usage{}",
            end(self.similar_to(tenant))
        )
    }

    /// A warning if a new tenant resembles a known one. IDs that differ only in digits are numbered, and not
    /// misspelled.
    pub fn similarity_warning(self, tenant: &TenantId) -> Option<String> {
        fn without_digits(id: &str) -> impl Iterator<Item = u8> {
            id.bytes().filter(|byte| !byte.is_ascii_digit())
        }
        let hint =
            self.nearest_tenant(tenant, |id| without_digits(id).ne(without_digits(tenant.as_str())))?;
        Some(format!("Tenant {tenant} is new: it had no API key, record or usage; {hint}"))
    }

    /// One of `requested` that is unknown, and differs from a known tenant only in case or invisible characters.
    pub fn lookalike(self, requested: &[TenantId]) -> Option<Lookalike> {
        let view = self.view;
        let search = LookalikeSearch::new(requested.iter().filter(|id| !is_declared(view, id)));
        if search.is_empty() {
            return None;
        }

        let entries = view.configuration.as_ref().map_or(&[][..], |active| &active.tenants);
        let mut found = search.search(|cursor| view.tenants.ids_from(cursor).next());
        found.extend(search.search(|cursor| view.keyring.tenants_from(cursor).next()));
        found.extend(search.search(|cursor| {
            let skipped = entries
                .partition_point(|entry| matches!(&cursor, Bound::Excluded(last) if entry.id <= *last));
            entries.get(skipped).map(|entry| &entry.id)
        }));

        // A tenant of tokens may have only usage. Accounts are stored by hash, so they have no order to search.
        let with_usage = self.first_labels().filter_map(Label::tenant);
        for known in self.recent.iter().map(TenantId::as_str).chain(with_usage) {
            found.extend(search.compare(known));
        }
        if self.accounts.labels().nth(COMPARED_MAX).is_some() {
            for id in search.requested() {
                let folded = folded(id.as_str());
                let spellings = case_spellings(&folded).into_iter().filter(|id| self.is_indexed(id));
                found.extend(spellings.flat_map(|known| search.compare(&known)));
            }
        }

        // This comes last, because it can search the accounts.
        found.sort_by(|a, b| (&a.requested, &a.known).cmp(&(&b.requested, &b.known)));
        found.dedup();
        found.into_iter().find(|pair| self.contains(&pair.known) && !self.contains(&pair.requested))
    }

    /// A warning, if the client has neither an API key nor usage, under `tenant` if that is given.
    pub fn unknown_client(self, tenant: Option<&TenantId>, client: &str) -> Option<String> {
        let is_of_tenant = |other: Option<&str>| tenant.is_none_or(|tenant| Some(tenant.as_str()) == other);
        let has_key = |name: &str| {
            self.key(name).is_some_and(|key| is_of_tenant(key.tenant.as_ref().map(TenantId::as_str)))
        };
        if has_key(client) || self.has_client_usage(tenant, client) {
            return None;
        }

        let spellings = self.existing_spellings(client, has_key);
        let mut names: Vec<&str> = spellings.iter().map(String::as_str).collect();
        match tenant {
            Some(tenant) => {
                names.extend(
                    self.view.keyring.keys_of(tenant).take(COMPARED_MAX).map(|key| key.name.as_str()),
                );
            }
            None => names.extend(self.first_keys().map(|key| key.name.as_str())),
        }
        names.extend(
            self.first_labels().filter(|label| is_of_tenant(label.tenant())).filter_map(Label::client),
        );
        let hint = similar(client, names.into_iter());
        let owner = tenant.map_or_default(|tenant| format!(" of tenant {tenant}"));
        Some(format!("Client {client}{owner} is unknown: it has no API key or usage{}", end(hint)))
    }

    fn has_client_usage(self, tenant: Option<&TenantId>, client: &str) -> bool {
        let is_its_usage = |row: UsageRow| row.label.client() == Some(client) && has_requests(&row);
        match tenant {
            Some(tenant) => self.accounts.usage_of_tenant(hash_of(self.view, tenant), None).any(is_its_usage),
            // Labels are much cheaper to read than rows.
            None => {
                self.accounts.labels().any(|label| label.client() == Some(client))
                    && self.accounts.usage(None).any(is_its_usage)
            }
        }
    }
}

/// Whether the tenant has a record, an entry in the configuration or an API key. It needs no search.
pub fn is_declared(view: &View, tenant: &TenantId) -> bool {
    view.tenants.get(tenant).is_some()
        || view.configuration.as_ref().is_some_and(|active| active.tenant(tenant).is_some())
        || view.keyring.has_keys_of(tenant)
}

/// The hash under which a tenant's accounts are stored.
pub fn hash_of(view: &View, tenant: &TenantId) -> u64 {
    tenant_hash(&view.secret.as_deref().copied().unwrap_or_default(), tenant.as_str())
}

/// A grant to a misspelled name opens an account too, so only requests prove that a key exists.
fn has_requests(row: &UsageRow) -> bool {
    [row.used, row.overage, row.lost, row.reserved] != [0; 4]
}

/// The end of a warning's sentence.
pub fn end(hint: Option<String>) -> String {
    hint.map_or_else(|| ".".to_owned(), |hint| format!("; {hint}"))
}

#[cfg(test)]
mod tests {
    use control::testing::TestCluster;

    use super::*;

    fn id(text: &str) -> TenantId {
        TenantId::parse(text).expect("a valid ID")
    }

    #[test]
    fn a_tenant_is_known_by_its_requests_and_a_near_match_is_named() {
        let mut cluster = TestCluster::new("quotas: {q: {key: tenant, limit: unlimited, period: month}}");
        cluster.spend("acme", 1, 0);
        cluster.spend("amce", 0, 0);
        let recent = [id("customer-1041")];
        let known = KnownTenants { view: &cluster.view, accounts: cluster.accounts(), recent: &recent };

        let ids = ["acme", "customer-1041", "amce"];
        assert_eq!(ids.map(|text| known.contains(&id(text))), [true, true, false]);
        assert!(known.unknown(&id("amce")).ends_with("did you mean `acme`?"));

        // A new tenant is suspicious only if it resembles another, and not if it has the next number.
        let ids = ["Acme", "Customer-1041", "umbrella", "customer-1042"];
        assert_eq!(ids.map(|text| known.similarity_warning(&id(text)).is_some()), [true, true, false, false]);
    }

    #[test]
    fn a_lookalike_is_an_unknown_tenant_beside_a_known_one() {
        let mut cluster = TestCluster::new(
            "quotas: {q: {key: tenant, limit: unlimited, period: month}}\ntenants: {globex: {}, hooli: {}}",
        );
        cluster.add_tenants(["initech".to_owned()].into_iter());
        for (tenant, used) in [("acme", 1), ("umbrella", 0), ("INITECH", 1)] {
            cluster.spend(tenant, used, 0);
        }
        let known = KnownTenants { view: &cluster.view, accounts: cluster.accounts(), recent: &[] };

        for (requested, expected) in [
            ("Acme", Some("acme")),
            ("Hooli", Some("hooli")),
            ("Initech", Some("INITECH")),
            ("INITECH", None),
            ("Umbrella", None),
            ("acne", None),
        ] {
            let found = known.lookalike(&[id("new"), id(requested)]);
            assert_eq!(found.map(|found| found.known), expected.map(id), "{requested}");
        }
    }

    #[test]
    fn a_near_match_is_named_even_if_it_is_not_among_the_compared_tenants() {
        let mut cluster = TestCluster::new("");
        cluster.add_tenants((0..COMPARED_MAX + 10).map(|number| format!("shop-{number}")));
        let known = KnownTenants { view: &cluster.view, accounts: cluster.accounts(), recent: &[] };
        let last = cluster.view.tenants.all().last().expect("a record").id.as_str();
        assert!(known.first_ids().all(|id| id != last));

        let warning = known.unknown(&id(&last.replace("shop", "shpo")));
        assert!(warning.ends_with(&format!("did you mean `{last}`?")), "{warning}");

        let lookalike = known.lookalike(&[id(&last.replace("shop", "sHoP"))]).expect("a lookalike");
        assert_eq!(lookalike.known.as_str(), last);
    }
}
