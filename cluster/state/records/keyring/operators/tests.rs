use super::*;
use crate::command::{Command, Outcome};
use crate::keyring::KeyringChange;
use crate::snapshot::PartV1;
use crate::tests::fixture::{Cluster, through_snapshot};
use crate::{State, codec};

pub(crate) fn api_key(name: &str, hash: u8, scopes: &[&str]) -> ApiKey {
    ApiKey {
        name: KeyName::parse(name).expect("a valid name"),
        tenant: None,
        scopes: scopes.iter().map(|scope| (*scope).to_owned()).collect(),
        created: UnixMs(1),
        expires: Some(UnixMs(2)),
        hash: KeyHash([hash; 32]),
        replaced: None,
        last_used: None,
    }
}

pub(crate) fn operator(name: &str, hash: u8, role: Role) -> Operator {
    Operator {
        name: OperatorName::parse(name).expect("a valid name"),
        role,
        team: None,
        external: None,
        hash: KeyHash([hash; 32]),
        created: UnixMs(1),
        expires: Some(UnixMs(2)),
    }
}

pub(crate) fn apply(state: &mut State, change: KeyringChange) -> Result<(), KeyringError> {
    match state.apply(9, 1, &Command::Keyring(change)) {
        Outcome::Keyring(result) => result.map(drop),
        other => panic!("unexpected outcome {other:?}"),
    }
}

#[test]
fn names_and_credentials_are_unique_among_operators_and_api_keys() {
    let mut state = Cluster::bootstrapped().state;
    let add = |name, hash| KeyringChange::Operator(OperatorChange::Add(operator(name, hash, Role::Owner)));
    for change in [add("bob", 2), KeyringChange::Create(ApiKey { expires: None, ..api_key("ci", 7, &[]) })] {
        assert_eq!(apply(&mut state, change), Ok(()));
    }

    let bob = OperatorName::parse("bob").expect("a valid name");
    let ci = KeyName::parse("ci").expect("a valid name");
    let rotate = KeyringChange::Rotate {
        name: ci.clone(),
        hash: KeyHash([2; 32]),
        replaced_until: UnixMs(1),
        now: UnixMs(1),
        again: false,
    };
    for (change, error) in [
        (add("bob", 9), KeyringError::OperatorExists(bob.clone())),
        (add("carl", 7), KeyringError::KeyTaken(ci)),
        (add("carl", 2), KeyringError::CredentialTaken(bob.clone())),
        (KeyringChange::Create(api_key("app", 2, &[])), KeyringError::CredentialTaken(bob.clone())),
        (rotate, KeyringError::CredentialTaken(bob)),
    ] {
        assert_eq!(apply(&mut state, change), Err(error));
    }
}

#[test]
fn operator_entries_and_parts_keep_their_bytes() {
    let claim = ExternalCredential::Claim {
        issuer: IssuerName::parse("i").expect("a valid name"),
        claim: "c".to_owned(),
        value: "v".to_owned(),
    };
    let team = TeamName::parse("t").ok();
    let operator = Operator { team, external: Some(claim), ..operator("a", 7, Role::Operator) };
    let bytes =
        [&[1, b'a', 1, 1, 1, b't', 1, 1, 1, b'i', 1, b'c', 1, b'v'][..], &[7; 32], &[1, 1, 2]].concat();
    let encode = |change: OperatorChange| codec::encode(&KeyringChange::Operator(change));
    assert_eq!(encode(OperatorChange::Remove(operator.name.clone())), [7, 1, 1, b'a']);
    assert_eq!(encode(OperatorChange::Add(operator.clone())), [&[7, 0][..], &bytes].concat());
    assert_eq!(codec::encode(&PartV1::Operators(vec![operator])), [&[19, 1][..], &bytes].concat());
}

#[test]
fn the_scopes_of_a_provisioner_survive_a_snapshot_but_not_its_removal() {
    let mut state = Cluster::bootstrapped().state;
    let shop = operator("shop", 1, Role::Provisioner);
    let add = KeyringChange::AddProvisioner(Box::new(shop.clone()), vec!["read".to_owned()]);
    for _ in 0..2 {
        assert_eq!(apply(&mut state, add.clone()), Ok(()));
    }
    assert_eq!(through_snapshot(&state).keyring().allowed_scopes(&shop.name), ["read"]);

    let remove = KeyringChange::Operator(OperatorChange::Remove(shop.name.clone()));
    assert_eq!(apply(&mut state, remove), Ok(()));
    assert!(through_snapshot(&state).keyring().allowed_scopes(&shop.name).is_empty());
}
