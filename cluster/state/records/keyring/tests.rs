use std::assert_matches;

use config::ids::IssuerName;

use super::*;
use crate::PROTOCOL_MAX;
use crate::ids::ClusterTime;

pub(crate) const DAY: u64 = 86_400_000;

pub(crate) fn entry(index: u64, protocol: u16) -> EntryContext {
    EntryContext { index, protocol, now: ClusterTime(0), secret: None }
}

impl Keyring {
    fn change(&mut self, index: u64, change: &KeyringChange) -> Result<u64, KeyringError> {
        self.apply(change, entry(index, PROTOCOL_MAX))
    }
}

fn name(text: &str) -> KeyName {
    KeyName::parse(text).expect("a valid name")
}

pub(crate) fn key(text: &str, hash: u8) -> ApiKey {
    ApiKey {
        name: name(text),
        tenant: TenantId::parse("acme").ok(),
        scopes: vec!["read".to_owned()],
        created: UnixMs(DAY),
        expires: None,
        hash: KeyHash([hash; 32]),
        replaced: None,
        last_used: None,
    }
}

pub(crate) fn with(keys: &[ApiKey]) -> Keyring {
    let mut keyring = Keyring::default();
    for (index, key) in (1..).zip(keys) {
        assert_eq!(keyring.change(index, &KeyringChange::Create(key.clone())), Ok(index));
    }
    keyring
}

fn expiry(keyring: &Keyring, hash: u8) -> Option<Option<u64>> {
    keyring.find(&KeyHash([hash; 32])).map(|(_, expiry)| expiry.map(|expiry| expiry.0))
}

#[test]
fn a_key_is_found_until_it_is_deleted() {
    let mut keyring = with(&[key("ci", 1), key("app", 2)]);
    assert_eq!((expiry(&keyring, 1), expiry(&keyring, 3)), (Some(None), None));
    // Repeating a change has no effect.
    assert_eq!(keyring.change(3, &KeyringChange::Create(key("ci", 1))), Ok(3));
    assert_eq!(keyring.change(4, &KeyringChange::Delete(name("ci"))), Ok(4));
    assert_eq!(keyring.change(5, &KeyringChange::Delete(name("ci"))), Ok(5));
    assert_eq!((expiry(&keyring, 1), expiry(&keyring, 2)), (None, Some(None)));
    assert_eq!((keyring.keys().count(), keyring.changed_at()), (1, 5));
}

#[test]
fn names_and_secrets_are_unique() {
    let mut keyring = with(&[key("ci", 1)]);
    let mut make = |key| keyring.change(2, &KeyringChange::Create(key));
    assert_eq!(make(key("ci", 2)), Err(KeyringError::NameTaken(name("ci"))));
    assert_eq!(make(key("app", 1)), Err(KeyringError::KeyTaken(name("ci"))));
}

#[test]
fn a_rotated_key_accepts_both_secrets_during_the_grace_period() {
    let mut keyring = with(&[key("ci", 1)]);
    let rotate = |hash, until, now, again| KeyringChange::Rotate {
        name: name("ci"),
        hash: KeyHash([hash; 32]),
        replaced_until: UnixMs(until * DAY),
        now: UnixMs(now * DAY),
        again,
    };
    assert!(keyring.change(2, &rotate(2, 3, 1, false)).is_ok());
    assert!(keyring.change(3, &rotate(2, 9, 1, false)).is_ok(), "the same change does nothing");
    assert_eq!((expiry(&keyring, 1), expiry(&keyring, 2)), (Some(Some(3 * DAY)), Some(None)));
    // A third secret does not invalidate the first one.
    assert_eq!(keyring.change(4, &rotate(3, 5, 2, false)), Err(KeyringError::Rotating(name("ci"))));
    assert!(keyring.change(4, &rotate(3, 5, 2, true)).is_ok());
    let ends = [1, 2, 3].map(|hash| expiry(&keyring, hash));
    assert_eq!(ends, [Some(Some(3 * DAY)), None, Some(None)]);
    // After the grace period, a plain rotation works again.
    assert!(keyring.change(5, &rotate(4, 9, 3, false)).is_ok());
    let ends = [1, 3, 4].map(|hash| expiry(&keyring, hash));
    assert_eq!(ends, [None, Some(Some(9 * DAY)), Some(None)]);
}

#[test]
fn a_missing_or_expired_key_cannot_be_rotated() {
    let mut keyring = with(&[ApiKey { expires: Some(UnixMs(DAY)), ..key("old", 1) }]);
    let rotate = |text| KeyringChange::Rotate {
        name: name(text),
        hash: KeyHash([9; 32]),
        replaced_until: UnixMs(0),
        now: UnixMs(DAY),
        again: false,
    };
    assert_eq!(keyring.change(2, &rotate("x")), Err(KeyringError::Unknown(name("x"))));
    assert_eq!(keyring.change(2, &rotate("old")), Err(KeyringError::Expired(name("old"))));
}

fn token(issued: Option<u64>) -> TokenFacts {
    TokenFacts {
        issuer: IssuerName::parse("main").expect("a valid name"),
        source: IssuerSource::default(),
        tenant: TenantId::parse("acme").ok(),
        subject: Some("ann".into()),
        id: Some("7".into()),
        issued: issued.map(UnixMs),
    }
}

pub(crate) fn revoke(
    issuer: Option<&str>,
    whose: RevocationScope,
    until: u64,
    kept: u64,
    now: u64,
) -> KeyringChange {
    KeyringChange::Revoke {
        revoked: RevocationTarget {
            issuer: issuer.and_then(|name| IssuerName::parse(name).ok()),
            scope: whose,
        },
        issued_until: UnixMs(until),
        kept_until: UnixMs(kept),
        now: UnixMs(now),
    }
}

#[test]
fn revocations_match_by_claims_and_issue_time() {
    let acme = || RevocationScope::Tenant(TenantId::parse("acme").expect("a tenant"));
    let subject = |text: &str| RevocationScope::Subject(text.into());
    let id = |text: &str| RevocationScope::Token(text.into());
    for (issuer, whose, is_covered) in [
        (None, RevocationScope::All, true),
        (Some("main"), RevocationScope::All, true),
        (Some("other"), RevocationScope::All, false),
        (None, acme(), true),
        (None, subject("ann"), true),
        (Some("main"), subject("ann"), true),
        (Some("other"), subject("ann"), false),
        (None, subject("bob"), false),
        (None, id("7"), true),
        (None, id("ann"), false),
    ] {
        let mut keyring = Keyring::default();
        assert!(keyring.change(1, &revoke(issuer, whose.clone(), 5 * DAY, 9 * DAY, 5 * DAY)).is_ok());
        let revokes = [Some(5 * DAY), None, Some(5 * DAY + 1)].map(|issued| keyring.revokes(&token(issued)));
        assert_eq!(revokes, [is_covered, is_covered, false], "{issuer:?} {whose:?}");
    }
}

#[test]
fn a_revocation_is_never_shortened_and_is_dropped_only_to_make_room() {
    let mut keyring = Keyring::default();
    let ann = || RevocationScope::Subject("ann".into());
    assert!(keyring.change(1, &revoke(None, ann(), 5 * DAY, 9 * DAY, 5 * DAY)).is_ok());
    assert!(keyring.change(2, &revoke(None, ann(), 3 * DAY, 4 * DAY, 6 * DAY)).is_ok());
    let other =
        |number: usize, now| revoke(None, RevocationScope::Subject(format!("u{number}")), now, 99 * DAY, now);
    for number in 1..Keyring::REVOCATIONS_MAX {
        assert!(keyring.change(3, &other(number, 20 * DAY)).is_ok());
    }
    assert!(keyring.revokes(&token(Some(4 * DAY))));
    // When the store is full, only expired revocations make room.
    assert_eq!(keyring.change(4, &other(0, 8 * DAY)), Err(KeyringError::RevocationsFull));
    assert!(keyring.change(4, &other(0, 9 * DAY)).is_ok());
    assert!(!keyring.revokes(&token(Some(4 * DAY))));
}

#[test]
fn a_revocation_can_be_undone() {
    let mut keyring = Keyring::default();
    let ann = RevocationScope::Subject("ann".into());
    assert!(keyring.change(1, &revoke(None, ann.clone(), 5 * DAY, 9 * DAY, 5 * DAY)).is_ok());
    let restored = KeyringChange::Restore(RevocationTarget { issuer: None, scope: ann });
    assert_eq!(keyring.change(2, &restored), Ok(2));
    assert!(!keyring.revokes(&token(None)));
}

#[test]
fn revoking_a_tenant_revokes_its_api_keys() {
    let other = ApiKey { tenant: None, ..key("other", 2) };
    let later = ApiKey { created: UnixMs(8 * DAY), ..key("later", 3) };
    let mut keyring = with(&[key("ci", 1), other, later]);
    let acme = RevocationScope::Tenant(TenantId::parse("acme").expect("a tenant"));
    assert!(keyring.change(4, &revoke(Some("main"), acme.clone(), 5 * DAY, 9 * DAY, 5 * DAY)).is_ok());
    assert_eq!(expiry(&keyring, 1), Some(None), "only tokens of an issuer");
    assert!(keyring.change(5, &revoke(None, acme, 5 * DAY, 9 * DAY, 5 * DAY)).is_ok());
    assert_eq!(
        (expiry(&keyring, 1), expiry(&keyring, 2), expiry(&keyring, 3)),
        (Some(Some(0)), Some(None), Some(None))
    );
}

#[test]
fn token_revocations_do_not_block_those_of_a_subject_or_a_tenant() {
    let mut keyring = Keyring::default();
    let of = |whose| revoke(None, whose, DAY, 9 * DAY, DAY);
    for number in 0..Keyring::REVOCATIONS_MAX {
        assert!(keyring.change(1, &of(RevocationScope::Token(number.to_string()))).is_ok());
    }
    assert_eq!(
        keyring.change(2, &of(RevocationScope::Token("more".into()))),
        Err(KeyringError::RevocationsFull)
    );
    let acme = of(RevocationScope::Tenant(TenantId::parse("acme").expect("a tenant")));

    assert_eq!(keyring.change(2, &acme), Ok(2));
    assert_eq!(keyring.change(3, &of(RevocationScope::Subject("ann".into()))), Ok(3));
    let used = |kind, day| keyring.revocation_usage(kind, UnixMs(day * DAY)).used;
    assert_eq!([used(RevocationKind::Token, 1), used(RevocationKind::Tenant, 1)], [10_000, 1]);
    assert_eq!(used(RevocationKind::Token, 9), 0, "expired ones make room");
}

pub(crate) fn numbered_key(number: usize, tenant: Option<&str>) -> ApiKey {
    let mut hash = [0; 32];
    hash[..8].copy_from_slice(&(number as u64).to_le_bytes());
    let tenant = tenant.and_then(|tenant| TenantId::parse(tenant).ok());
    ApiKey { tenant, hash: KeyHash(hash), ..key(&format!("k{number}"), 0) }
}

#[test]
fn one_tenant_cannot_take_all_api_keys() {
    let greedy = TenantId::parse("greedy").expect("a tenant");
    let check = |used, held: Option<u64>| KeyCapacity::MAX.check(used, held.map(|held| (&greedy, held)));
    let half = KeyCapacity::MAX.0 / 2;

    assert_eq!(check(half - 1, Some(half as u64 - 1)), Ok(()));
    assert_matches!(check(half, Some(half as u64)), Err(KeyringError::KeyShareFull { .. }));
    assert_eq!(check(half, Some(0)), Ok(()));
    // Keys without a tenant may use the rest.
    assert_eq!(check(2 * half - 1, None), Ok(()));
    let full = check(2 * half, None).expect_err("it is full").to_string();
    assert!(full.contains("limit of 2000000"), "{full}");
}

#[test]
fn certificates_are_revoked_by_tenant_or_name_unless_an_issuer_is_named() {
    let acme = TenantId::parse("acme").expect("a tenant");
    for (issuer, whose, is_revoked) in [
        (None, RevocationScope::Tenant(acme.clone()), true),
        (None, RevocationScope::Subject("billing".into()), true),
        (None, RevocationScope::Subject("shipping".into()), false),
        (Some("main"), RevocationScope::Tenant(acme.clone()), false),
        (Some("main"), RevocationScope::All, false),
    ] {
        let mut keyring = Keyring::default();
        assert!(keyring.change(1, &revoke(issuer, whose.clone(), DAY, 9 * DAY, DAY)).is_ok());
        let revokes = [DAY, DAY + 1]
            .map(|issued| keyring.revokes_certificate(Some(&acme), Some("billing"), UnixMs(issued)));
        assert_eq!(revokes, [is_revoked, false], "{issuer:?} {whose:?}");
    }
}

#[test]
fn an_import_creates_all_keys_or_none_and_can_be_repeated() {
    let mut keyring = with(&[key("ci", 1)]);
    for (conflicting, error) in [
        (key("ci", 3), KeyringError::NameTaken(name("ci"))),
        (ApiKey { tenant: None, ..key("ci", 1) }, KeyringError::NameTaken(name("ci"))),
        (key("copy", 2), KeyringError::KeyTaken(name("app"))),
    ] {
        assert_eq!(keyring.change(2, &KeyringChange::Import(vec![key("app", 2), conflicting])), Err(error));
        assert_eq!(keyring.keys().count(), 1);
    }

    let again = ApiKey { created: UnixMs(2 * DAY), ..key("ci", 1) };
    assert_eq!(keyring.change(2, &KeyringChange::Import(vec![again, key("app", 2)])), Ok(2));
    assert_eq!(keyring, with(&[key("ci", 1), key("app", 2)]));
}

fn change_now(keyring: &mut Keyring, change: &KeyringChange) -> Result<u64, KeyringError> {
    keyring.change(keyring.changed_at() + 1, change)
}

fn edit(text: &str, edit: KeyEdit) -> KeyringChange {
    KeyringChange::Edit(name(text), edit, KeyUpdate::default())
}

#[test]
fn an_edit_keeps_the_secret_and_what_it_does_not_name() {
    let mut keyring = with(&[key("ci", 1)]);
    let scopes = vec!["write".to_owned()];
    for change in [
        KeyEdit { paused: Some(true), ..KeyEdit::default() },
        KeyEdit { scopes: Some(scopes.clone()), ..KeyEdit::default() },
        KeyEdit { expires: Some(Some(UnixMs(DAY))), ..KeyEdit::default() },
    ] {
        change_now(&mut keyring, &edit("ci", change)).expect("the key exists");
    }

    let expected = ApiKey { scopes, expires: Some(UnixMs(DAY)), ..key("ci", 1) };
    assert_eq!(keyring.key(&name("ci")).map(|key| &**key), Some(&expected));
    assert!(keyring.is_paused(&name("ci")));

    // A new key does not inherit the pause of its namesake.
    change_now(&mut keyring, &KeyringChange::Delete(name("ci"))).expect("it is deleted");
    assert_eq!(keyring.paused, PausedKeys::default());
}

#[test]
fn a_revoked_secret_cannot_be_extended_and_is_remembered_after_its_key() {
    let mut keyring = with(&[key("ci", 1), key("app", 2)]);
    change_now(&mut keyring, &KeyringChange::RevokeSecret(KeyHash([1; 32]))).expect("it is revoked");
    assert_eq!([1, 2].map(|hash| expiry(&keyring, hash)), [Some(Some(0)), Some(None)]);

    let extend = edit("ci", KeyEdit { expires: Some(None), ..KeyEdit::default() });
    assert_eq!(change_now(&mut keyring, &extend), Err(KeyringError::Revoked(name("ci"))));

    for text in ["ci", "app"] {
        change_now(&mut keyring, &KeyringChange::Delete(name(text))).expect("it is deleted");
    }
    assert_eq!([1, 2].map(|hash| keyring.is_revoked(&KeyHash([hash; 32]))), [true, false]);
}

#[test]
fn a_previous_secret_is_revoked_alone() {
    let rotated = ApiKey { replaced: Some((KeyHash([1; 32]), UnixMs(9 * DAY))), ..key("ci", 2) };
    let mut keyring = with(&[rotated]);
    change_now(&mut keyring, &KeyringChange::RevokeSecret(KeyHash([1; 32]))).expect("it is revoked");
    assert_eq!([1, 2].map(|hash| expiry(&keyring, hash)), [Some(Some(0)), Some(None)]);
}

#[test]
fn pauses_and_revoked_secrets_survive_a_snapshot() {
    let mut keyring = with(&[key("ci", 1), key("app", 2)]);
    for change in [
        edit("app", KeyEdit { paused: Some(true), ..KeyEdit::default() }),
        KeyringChange::RevokeSecret(KeyHash([1; 32])),
        KeyringChange::Delete(name("ci")),
    ] {
        change_now(&mut keyring, &change).expect("it is valid");
    }

    let mut restored = Keyring::default();
    for part in keyring.parts() {
        assert_eq!(restored.restore(part), None);
    }
    assert!(restored.is_paused(&name("app")) && restored.is_revoked(&KeyHash([1; 32])));
    assert_eq!(restored, keyring);
}

#[test]
fn keys_are_listed_by_name_and_by_tenant() {
    let tenants = [Some("a"), Some("b"), None];
    let mut keyring = with(&Vec::from_iter((0..200).map(|number| numbered_key(number, tenants[number % 3]))));
    let b = TenantId::parse("b").expect("a tenant");
    let models = KeyUpdate { models: Some(Some(Vec::new())), ..KeyUpdate::default() };
    for text in ["k0", "k1", "k4"] {
        assert!(change_now(&mut keyring, &KeyringChange::Update(name(text), models.clone())).is_ok());
    }

    assert!(change_now(&mut keyring, &KeyringChange::Delete(name("k1"))).is_ok());

    let after = || std::ops::Bound::Excluded(name("k91"));
    let of_b: Vec<_> = keyring.keys_of_from(&b, after()).map(|key| key.name.as_str()).collect();
    assert_eq!(of_b, ["k94", "k97"]);
    assert_eq!(keyring.keys_from(after()).count(), 8);
    assert!(keyring.keys().map(|key| &key.name).is_sorted());
    assert_eq!((keyring.keys_of(&b).count(), keyring.key_count_of(&b)), (66, 66));
    let with_settings: Vec<_> = keyring.keys_with_settings_of(&b).map(|(key, _)| key.name.as_str()).collect();
    assert_eq!(with_settings, ["k4"]);
    assert_eq!(keyring.key_usage().top.map(|top| (top.owner, top.used)), Some(("tenant a".to_owned(), 67)));

    let mut restored = Keyring::default();
    keyring.parts().for_each(|part| assert_eq!(restored.restore(part), None));
    assert_eq!(restored, keyring);
}

#[test]
fn the_keys_of_a_large_tenant_are_revoked_in_parts() {
    let count = 2 * KeyringChange::KEYS_MAX + 1;
    let mut keys = Vec::from_iter((0..count).map(|number| numbered_key(number, Some("acme"))));
    keys.push(ApiKey { created: UnixMs(2 * DAY), ..key("newer", 255) });
    let mut keyring = with(&keys);
    let acme = TenantId::parse("acme").expect("a tenant");
    let revocation = revoke(None, RevocationScope::Tenant(acme.clone()), DAY, 9 * DAY, DAY);
    let revoked = |keyring: &Keyring| keyring.keys().filter(|key| key.is_revoked()).count();

    assert!(change_now(&mut keyring, &revocation).is_ok());
    assert_eq!(revoked(&keyring), KeyringChange::KEYS_MAX);
    let parts = keyring.remaining_revocations(&acme, UnixMs(DAY));
    assert_eq!(parts.len(), 2);
    parts.iter().for_each(|part| assert!(change_now(&mut keyring, part).is_ok()));
    assert_eq!(revoked(&keyring), count);

    // The name may belong to another tenant's key by the time a part is applied.
    let mut reused = with(&[numbered_key(999, Some("other"))]);
    parts.iter().for_each(|part| assert!(change_now(&mut reused, part).is_ok()));
    assert_eq!(revoked(&reused), 0);
}
