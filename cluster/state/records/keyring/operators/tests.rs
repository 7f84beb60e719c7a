use config::protocol::Feature;

use super::*;
use crate::command::{Command, Outcome};
use crate::snapshot::{PartV1, parts};
use crate::tests::fixture::{Cluster, through_snapshot};
use crate::{State, codec};

fn api_key(name: &str, hash: u8, scopes: &[&str]) -> ApiKey {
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

fn operator(name: &str, hash: u8, role: Role) -> Operator {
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

/// Operators, each with the API key that release 6884261 stores for it.
fn released() -> [(Operator, ApiKey); 3] {
    let certificate = ExternalCredential::Certificate("issuer main".to_owned());
    let group = ExternalCredential::Claim {
        issuer: IssuerName::parse("staff").expect("a valid name"),
        claim: "my groups".to_owned(),
        value: "a=b c".to_owned(),
    };
    let team = TeamName::parse("shop").ok();
    [
        (operator("-anna", 1, Role::Owner), api_key("operator.-anna", 1, &["role owner"])),
        (
            Operator { external: Some(certificate), ..operator("bob", 2, Role::Viewer) },
            api_key("operator.bob", 2, &["role viewer", "with certificate issuer main"]),
        ),
        (
            Operator { team, external: Some(group), ..operator("shop", 3, Role::Operator) },
            api_key("operator.shop", 3, &["role operator", "team shop", "with issuer staff my groups=a=b c"]),
        ),
    ]
}

fn apply(state: &mut State, change: KeyringChange) -> Result<(), KeyringError> {
    match state.apply(9, 1, &Command::Keyring(change)) {
        Outcome::Keyring(result) => result.map(drop),
        other => panic!("unexpected outcome {other:?}"),
    }
}

/// A cluster of protocol 3 with the released operators and the API key `ci`.
fn released_cluster() -> State {
    let mut state = Cluster::with_protocol(3).state;
    for key in released().map(|(_, key)| key).into_iter().chain([api_key("ci", 7, &["read"])]) {
        assert_eq!(apply(&mut state, KeyringChange::Create(key)), Ok(()));
    }
    state
}

fn upgraded(mut state: State) -> State {
    state.apply(10, 1, &Command::SetProtocol(Feature::OperatorRecords.since()));
    state
}

fn has_operator_parts(state: &State) -> bool {
    parts(state).any(|part| matches!(part, PartV1::Operators(_)))
}

#[test]
fn released_operators_are_the_same_before_and_after_the_migration() {
    let before = released_cluster();
    let after = upgraded(before.clone());
    let expected = released().map(|(operator, _)| Arc::new(operator));
    for state in [&before, &after, &through_snapshot(&before), &through_snapshot(&after)] {
        let keyring = state.keyring();
        assert_eq!(keyring.operators(), expected);
        for operator in &expected {
            assert_eq!(keyring.operator(&operator.name).as_ref(), Some(operator));
            assert_eq!(keyring.find_operator(&operator.hash).as_ref(), Some(operator));
        }
        assert_eq!(keyring.find_operator(&KeyHash([7; 32])), None, "an API key is not an operator");
    }
    assert_eq!([&before, &after].map(has_operator_parts), [false, true]);
    assert_eq!([&before, &after].map(|state| state.keyring().keys().count()), [4, 1]);
}

#[test]
fn protocol_3_gets_only_released_entries() {
    for (operator, key) in released() {
        let remove = OperatorChange::Remove(operator.name.clone());
        assert_eq!(remove.clone().for_protocol(3), KeyringChange::Delete(key.name.clone()));
        assert_eq!(OperatorChange::Add(operator).for_protocol(3), KeyringChange::Create(key));
        assert_eq!(Command::Keyring(remove.for_protocol(4)).protocol(), 4);
    }
}

#[test]
fn a_replica_restored_from_a_snapshot_migrates_like_one_that_replays_the_log() {
    let replayed = upgraded(released_cluster());
    let restored = upgraded(through_snapshot(&released_cluster()));
    assert_eq!(restored, replayed);
    assert_eq!(restored.digest(), replayed.digest());
    assert_eq!(upgraded(replayed.clone()), replayed, "a repeated switch changes nothing");
}

#[test]
fn entries_of_both_protocols_have_the_same_effect_after_the_switch() {
    let [(anna, _), (bob, _), (shop, _)] = released();
    let carl = operator("carl", 4, Role::Viewer);
    let [old_form, new_form] = [3, 4].map(|protocol| {
        let mut state = upgraded(released_cluster());
        let changes = [
            // A retry of an entry from before the switch.
            OperatorChange::Add(anna.clone()),
            OperatorChange::Add(carl.clone()),
            OperatorChange::Remove(bob.name.clone()),
        ];
        for change in changes {
            assert_eq!(apply(&mut state, change.for_protocol(protocol)), Ok(()));
        }
        state
    });
    assert_eq!(old_form, new_form);
    assert_eq!(new_form.keyring().find_operator(&bob.hash), None);
    assert_eq!(new_form.keyring().operators(), [anna, carl, shop].map(Arc::new));
}

#[test]
fn names_and_credentials_are_unique_among_operators_and_api_keys() {
    let mut state = upgraded(released_cluster());
    let add = |name, hash| OperatorChange::Add(operator(name, hash, Role::Owner)).for_protocol(4);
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
fn a_malformed_key_is_not_an_operator() {
    for key in [
        api_key("ci", 1, &["role owner"]),
        api_key("operator.a", 1, &["role root"]),
        api_key("operator.a", 1, &["role operator", "team Not Valid"]),
        api_key("operator.a", 1, &["role owner", "with password"]),
    ] {
        assert_eq!(legacy::decode(&key), None, "{key:?}");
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
    let encode = |change: OperatorChange| codec::encode(&change.for_protocol(4));
    assert_eq!(encode(OperatorChange::Remove(operator.name.clone())), [7, 1, 1, b'a']);
    assert_eq!(encode(OperatorChange::Add(operator.clone())), [&[7, 0][..], &bytes].concat());
    assert_eq!(codec::encode(&PartV1::Operators(vec![operator])), [&[19, 1][..], &bytes].concat());
}

#[test]
fn the_scopes_of_a_provisioner_survive_a_snapshot_but_not_its_removal() {
    let mut state = Cluster::with_protocol(Feature::Provisioners.since()).state;
    let shop = operator("shop", 1, Role::Provisioner);
    let add = KeyringChange::AddProvisioner(Box::new(shop.clone()), vec!["read".to_owned()]);
    for _ in 0..2 {
        assert_eq!(apply(&mut state, add.clone()), Ok(()));
    }
    assert_eq!(through_snapshot(&state).keyring().allowed_scopes(&shop.name), ["read"]);

    let remove = KeyringChange::Operator(OperatorChange::Remove(shop.name.clone()));
    assert_eq!(apply(&mut state, remove), Ok(()));
    assert!(through_snapshot(&state).keyring().allowed_scopes(&shop.name).is_empty());
    assert!(!Role::Provisioner.exists_in(Feature::Provisioners.since() - 1));
}
