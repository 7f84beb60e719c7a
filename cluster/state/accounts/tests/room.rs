//! Who gets an account when the table is full.

use config::ids::KeyName;
use world::UnixMs;

use super::super::room::KNOWN_TENANT_ALLOWANCE;
use super::*;
use crate::keyring::{ApiKey, KeyHash, KeyringChange};
use crate::tests::fixture::through_snapshot;

pub(super) const QUOTAS: &str = "q: {key: tenant, limit: 10000, period: month, keep_periods: 12},
    slots: {key: tenant, concurrent: 5},
    team: {key: [tenant, client], limit: 100, period: month},
    user: {key: client, limit: 100, period: month}";

/// Gives the ledger a table of 8 accounts, and `acme` an entry in the configuration.
fn shrink(mut ledger: Ledger) -> Ledger {
    ledger.configure(QUOTAS, "plans: {free: {limits: {q: 10}}}, tenants: {acme: {plan: free}}");
    ledger.state.accounts_mut().store = Store::with_capacity(8);
    ledger
}

/// As [`shrink`], and fills the table with tenants that only tokens name.
pub(super) fn fill(ledger: Ledger) -> Ledger {
    let mut ledger = shrink(ledger);
    assert_eq!((0..20).filter(|n| ledger.opens("q", &format!("token-{n}"), None)).count(), 8);
    ledger
}

fn small() -> Ledger {
    shrink(started(1, QUOTAS))
}

fn full() -> Ledger {
    fill(started(1, QUOTAS))
}

fn create_key(name: &str, tenant: &str) -> Command {
    Command::Keyring(KeyringChange::Create(ApiKey {
        name: KeyName::parse(name).expect("a valid name"),
        tenant: TenantId::parse(tenant).ok(),
        scopes: Vec::new(),
        created: UnixMs(1),
        expires: None,
        hash: KeyHash([1; 32]),
        replaced: None,
        last_used: None,
    }))
}

impl Ledger {
    /// - `client`: its name and its origin.
    pub(super) fn lease_request(
        &self,
        quota: &str,
        tenant: &str,
        client: Option<(&str, &str)>,
    ) -> ReportItem {
        let (client, origin) = client.unzip();
        let tenant = if quota == "user" { None } else { Some(tenant) };
        let values = crate::key::KeyValues { tenant, client, ..Default::default() };
        let key = crate::key::key(&SECRET, self.quota(quota), &values);
        let account = self.accounts().position(key).expect("the calendar is known").id;

        let label = Label::new(LabelParts { tenant, client, origin, ..LabelParts::default() });
        ReportItem { label: Some(label), needed: 1, needed_min: 1, ..ReportItem::empty(account) }
    }

    /// Whether a request for a lease opens an account. A holder must have predicted that.
    pub(super) fn opens(&mut self, quota: &str, tenant: &str, client: Option<(&str, &str)>) -> bool {
        let item = self.lease_request(quota, tenant, client);
        let id = item.account;
        let has_room = self.accounts().has_room(id.key, || item.label.clone().unwrap_or_default());

        self.report(0, vec![item]);
        assert_eq!(self.accounts().has_account(id), has_room);
        has_room
    }

    fn counted(&self) -> u64 {
        self.accounts().account_capacity().used
    }
}

#[test]
fn an_entry_a_record_or_an_api_key_gets_a_tenant_an_account() {
    let mut ledger = full();
    let mut record = update("plan: free");
    record.set.id = TenantId::parse("recorded").expect("a valid ID");
    ledger.stamp(Stamped { tenants: Some(TenantsChange::Merge(vec![record])), ..stamped(0) });
    let version = ledger.accounts().version();
    ledger.apply(&create_key("k", "with-key"));
    assert!(ledger.accounts().version() > version, "the holders learn of the key");

    let tenants = ["acme", "recorded", "with-key", "stranger"];
    for quota in ["q", "slots"] {
        assert_eq!(tenants.map(|tenant| ledger.opens(quota, tenant, None)), [true, true, true, false]);
    }
    assert_eq!(ledger.counted(), 8);
}

#[test]
fn a_tenant_with_usage_is_not_locked_out_by_a_new_period() {
    let mut ledger = full();
    ledger.skip_to(FEBRUARY);

    assert!(ledger.opens("q", "token-0", None));
    assert!(ledger.opens("slots", "token-1", None));
    assert!(!ledger.opens("team", "token-0", Some(("invented", "issuer:idp"))));
    assert!(!ledger.opens("q", "token-19", None));
}

#[test]
fn only_the_history_of_unknown_tenants_has_a_bound_and_it_takes_no_account() {
    let mut ledger = small();
    for month in 0..10 {
        ledger.skip_to(FEBRUARY + month * 31 * DAY);
        ledger.spend("acme", 1);
        assert_eq!(ledger.accounts().history_capacity().used, 0);
    }

    for month in 10..13 {
        ledger.skip_to(FEBRUARY + month * 31 * DAY);
        ledger.spend("token", 1);
    }
    assert_eq!((ledger.counted(), ledger.accounts().open_row_count()), (1, 1));
    assert_eq!(ledger.accounts().history_capacity().used, 6, "two rows and their block");
}

#[test]
fn kept_periods_keep_new_tenants_out_only_before_protocol_12() {
    let is_served = [11, 12].map(|protocol| {
        let mut ledger = shrink(Ledger::with_protocol(protocol, 1, QUOTAS));
        ledger.register(0);
        for month in 0..10 {
            ledger.skip_to(FEBRUARY + month * 31 * DAY);
            ledger.spend("token", 1);
        }
        ledger.opens("q", "stranger", None)
    });

    assert_eq!(is_served, [false, true]);
}

#[test]
fn the_sweep_recounts_a_tenant_that_becomes_known_or_unknown() {
    let mut ledger = small();
    ledger.spend("globex", 1);
    ledger.skip_to(FEBRUARY);
    ledger.spend("globex", 1);
    let counted = |ledger: &Ledger| (ledger.counted(), ledger.accounts().history_capacity().used);
    assert_eq!(counted(&ledger), (1, 5));

    ledger.apply(&create_key("k", "globex"));
    (1..=2).for_each(|minutes| ledger.advance(FEBRUARY + minutes));
    assert_eq!(counted(&ledger), (0, 0));

    ledger.apply(&Command::Keyring(KeyringChange::Delete(KeyName::parse("k").expect("a valid name"))));
    (3..=4).for_each(|minutes| ledger.advance(FEBRUARY + minutes));
    assert_eq!(counted(&ledger), (1, 5));
    ledger.state.check_all();
}

#[test]
fn a_restored_state_knows_the_same_tenants() {
    let mut ledger = started(1, QUOTAS);
    ledger.apply(&create_key("k", "globex"));
    ledger.spend("globex", 1);

    ledger.state = through_snapshot(&ledger.state);

    assert!(ledger.opens("slots", "globex", None));
    assert_eq!(ledger.counted(), 0);
}

#[test]
fn an_api_key_always_gets_its_own_account_but_the_client_of_a_token_does_not() {
    let mut ledger = full();
    assert!(ledger.opens("user", "", Some(("k", "api-key"))));
    assert!(!ledger.opens("user", "", Some(("invented", "issuer:idp"))));
    assert_eq!(ledger.counted(), 8);
}

#[test]
fn a_known_tenant_can_invent_only_its_allowance_and_its_share() {
    let mut ledger = small();
    for batch in 0..3 {
        let request = |n| ledger.lease_request("team", "acme", Some((&format!("{batch}-{n}"), "issuer:idp")));
        ledger.report(0, (0..500).map(request).collect());
    }

    assert_eq!(ledger.accounts().open_row_count(), KNOWN_TENANT_ALLOWANCE + 4);
    let top = ledger.accounts().account_capacity().top.expect("one owner is large");
    assert_eq!((top.owner.as_str(), top.used, top.limit), ("tenant acme", 4, 4));
    assert!(ledger.opens("team", "acme", Some(("k", "api-key"))));
    assert!(ledger.opens("q", "stranger", None));
}
