use std::assert_matches;

use config::ids::TenantId;

use crate::PROTOCOL_MIN;
use crate::keyring::tests::{DAY, entry, key, numbered_key, revoke, with};
use crate::keyring::{ApiKey, KeyHash, Keyring, KeyringChange, KeyringError, RevocationScope};
use crate::records::Record;

fn apply(keyring: &mut Keyring, protocol: u16, change: &KeyringChange) -> Result<(), KeyringError> {
    keyring.apply(change, entry(1, protocol)).map(drop)
}

fn revoke_acme() -> KeyringChange {
    let acme = TenantId::parse("acme").expect("a tenant");
    revoke(None, RevocationScope::Tenant(acme), DAY, 9 * DAY, DAY)
}

#[test]
pub(super) fn protocol_3_has_one_capacity_for_all_kinds_of_revocation() {
    let mut keyring = Keyring::default();
    for number in 0..Keyring::REVOCATIONS_MAX {
        let of_token = revoke(None, RevocationScope::Token(number.to_string()), DAY, 9 * DAY, DAY);
        assert_eq!(apply(&mut keyring, 3, &of_token), Ok(()));
    }

    assert_eq!(apply(&mut keyring, 3, &revoke_acme()), Err(KeyringError::RevocationsFull));
    assert_eq!(apply(&mut keyring, 4, &revoke_acme()), Ok(()));
}

#[test]
fn protocol_10_has_room_for_100_000_api_keys_and_protocol_3_has_no_shares() {
    let mut keyring = Keyring::default();
    let create = |number, tenant| KeyringChange::Create(numbered_key(number, tenant));
    for number in 0..50_000 {
        assert_eq!(apply(&mut keyring, 4, &create(number, Some("greedy"))), Ok(()));
    }
    let one_more = create(50_000, Some("greedy"));
    assert_matches!(apply(&mut keyring, 4, &one_more), Err(KeyringError::KeyShareFull { .. }));
    assert_eq!(apply(&mut keyring, 3, &one_more), Ok(()));

    for number in 50_001..100_000 {
        assert_eq!(apply(&mut keyring, 10, &create(number, None)), Ok(()));
    }
    let one_more = create(100_000, None);
    assert_matches!(apply(&mut keyring, 10, &one_more), Err(KeyringError::KeysFull { .. }));
    let operator = ApiKey { tenant: None, scopes: vec!["role owner".to_owned()], ..key("operator.ann", 255) };
    assert_eq!(apply(&mut keyring, 10, &KeyringChange::Create(operator)), Ok(()));
    assert_eq!(apply(&mut keyring, PROTOCOL_MIN, &one_more), Ok(()));
}

#[test]
pub(super) fn protocol_10_revokes_all_keys_of_a_large_tenant_at_once() {
    let keys = Vec::from_iter((0..=KeyringChange::KEYS_MAX).map(|number| numbered_key(number, Some("acme"))));
    let mut keyring = with(&keys);

    assert_eq!(apply(&mut keyring, 10, &revoke_acme()), Ok(()));

    assert!(keyring.keys().all(|key| key.is_revoked()));
}

#[test]
pub(super) fn protocol_10_forgets_a_revoked_secret_with_its_key() {
    let revoked = ApiKey { expires: Some(ApiKey::REVOKED), ..key("ci", 1) };

    let is_remembered = [10, PROTOCOL_MIN].map(|protocol| {
        let mut keyring = with(std::slice::from_ref(&revoked));
        assert_eq!(apply(&mut keyring, protocol, &KeyringChange::Delete(revoked.name.clone())), Ok(()));
        keyring.is_revoked(&KeyHash([1; 32]))
    });

    assert_eq!(is_remembered, [false, true]);
}
