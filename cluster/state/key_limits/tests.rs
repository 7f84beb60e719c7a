use std::assert_matches;

use config::amount::Amount;
use config::ids::{KeyName, QuotaName};
use config::quota::Limit;
use world::UnixMs;

use super::*;
use crate::PROTOCOL_MAX;
use crate::accounts::fixture::Ledger;
use crate::command::{Command, Outcome};
use crate::keyring::{KeyHash, KeyUpdate};
use crate::tests::fixture::{S, SECRET};

const QUOTAS: &str =
    "spend: {key: [tenant, client], limit: 20, period: month}, rate: {key: [tenant, client], limit: 20/s}";

fn name() -> KeyName {
    KeyName::parse("ci").expect("a name")
}

fn update(quota: &str, limit: Option<LimitValue>) -> KeyringChange {
    let limits = [(QuotaName::parse(quota).expect("a name"), limit.map(Into::into))].into();
    KeyringChange::Update(name(), KeyUpdate { limits, models: None })
}

fn change(ledger: &mut Ledger, change: KeyringChange) {
    assert_matches!(ledger.apply(&Command::Keyring(change)), Outcome::Keyring(Ok(_)));
}

/// The API key `ci` of the tenant `acme` has a limit of 50 in both quotas.
fn ledger() -> Ledger {
    let mut ledger = Ledger::with_protocol(PROTOCOL_MAX, 1, QUOTAS);
    let key = ApiKey {
        name: name(),
        tenant: TenantId::parse("acme").ok(),
        scopes: Vec::new(),
        created: UnixMs(1),
        expires: None,
        hash: KeyHash([1; 32]),
        replaced: None,
        last_used: None,
    };
    change(&mut ledger, KeyringChange::Create(key));
    change(&mut ledger, update("spend", Some(Amount::whole(50).into())));
    change(&mut ledger, update("rate", Some(Limit { tokens: 50, per_ns: S, burst: 50 }.into())));
    ledger
}

/// The burst and the monthly limit of one of acme's keys.
fn limits(ledger: &Ledger, client: &str) -> [u64; 2] {
    ledger.state.check_all();
    ledger.through_snapshot();
    let values = KeyValues { tenant: Some("acme"), client: Some(client), ..KeyValues::default() };
    let quotas = &ledger.state.configuration().expect("it is configured").quotas;
    let [bucket, account] = [false, true].map(|has_period| {
        let quota = quotas.iter().find(|quota| quota.period.is_some() == has_period).expect("a quota");
        ClientOrigin::ApiKey.qualify(key(&SECRET, quota, &values), quota)
    });
    let bucket = ledger.state.ledger().effective_limits().own_bucket(bucket).unwrap_or(bucket);
    let limit = ledger.accounts().position(account).expect("an account").balance.limit;
    assert_eq!(ledger.accounts().current_usage(account).expect("a row").limit, Some(limit));
    [ledger.state.limit(bucket).expect("a bucket").burst, limit]
}

#[test]
fn a_key_may_exceed_the_default_but_not_its_tenant() {
    let mut ledger = ledger();
    assert_eq!([limits(&ledger, "ci"), limits(&ledger, "other")], [[50, 50], [20, 20]]);
    for (of_tenant, expected) in [(30, 30), (90, 50)] {
        ledger.configure(
            QUOTAS,
            &format!("tenants: {{acme: {{limits: {{spend: {of_tenant}, rate: {of_tenant}/s}}}}}}"),
        );
        assert_eq!([limits(&ledger, "ci"), limits(&ledger, "other")], [[expected; 2], [of_tenant; 2]]);
    }
}

#[test]
fn limits_survive_a_rotation_a_rename_and_a_rollback() {
    let mut ledger = ledger();
    let now = UnixMs(2);
    change(
        &mut ledger,
        KeyringChange::Rotate {
            name: name(),
            hash: KeyHash([2; 32]),
            replaced_until: now,
            now,
            again: false,
        },
    );
    ledger.configure(&QUOTAS.replace("spend: {", "budget: {renamed_from: spend, "), "");
    assert_eq!(limits(&ledger, "ci"), [50, 50]);
    ledger.configure("", "");
    ledger.configure(QUOTAS, "");
    assert_eq!(limits(&ledger, "ci"), [50, 50]);
}

#[test]
fn a_limit_ends_with_its_removal_or_with_its_key() {
    let mut ledger = ledger();
    change(&mut ledger, update("rate", None));
    assert_eq!(limits(&ledger, "ci"), [20, 50]);
    // The key is deleted while the quota is removed.
    ledger.configure("", "");
    change(&mut ledger, KeyringChange::Delete(name()));
    ledger.configure(QUOTAS, "");
    assert_eq!(limits(&ledger, "ci"), [20, 20]);
}
