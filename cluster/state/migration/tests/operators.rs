use std::sync::Arc;

use config::ids::{IssuerName, TeamName};

use super::upgrade;
use crate::State;
use crate::keyring::operators::tests::{api_key, apply, operator};
use crate::keyring::operators::{ExternalCredential, Operator, OperatorChange, Role};
use crate::keyring::{ApiKey, KeyHash, KeyringChange};
use crate::migration::operators::decode;
use crate::tests::fixture::{Cluster, through_snapshot};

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

/// A cluster of protocol 3 with the released operators and the API key `ci`.
fn released_cluster() -> State {
    let mut state = Cluster::with_protocol(3).state;
    for key in released().map(|(_, key)| key).into_iter().chain([api_key("ci", 7, &["read"])]) {
        assert_eq!(apply(&mut state, KeyringChange::Create(key)), Ok(()));
    }
    state
}

fn upgraded(mut state: State) -> State {
    upgrade(&mut state);
    state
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
fn a_malformed_key_is_not_an_operator() {
    for key in [
        api_key("ci", 1, &["role owner"]),
        api_key("operator.a", 1, &["role root"]),
        api_key("operator.a", 1, &["role operator", "team Not Valid"]),
        api_key("operator.a", 1, &["role owner", "with password"]),
    ] {
        assert_eq!(decode(&key), None, "{key:?}");
    }
}

#[test]
pub(super) fn the_switch_converts_the_keys_of_operators_into_records() {
    let before = released_cluster();
    assert_eq!(before.keyring().keys().count(), 4);

    let after = through_snapshot(&upgraded(before));

    let keyring = after.keyring();
    let expected = released().map(|(operator, _)| Arc::new(operator));
    assert_eq!(keyring.operators(), expected);
    for operator in &expected {
        assert_eq!(keyring.operator(&operator.name).as_ref(), Some(operator));
        assert_eq!(keyring.find_operator(&operator.hash).as_ref(), Some(operator));
    }
    assert_eq!(keyring.find_operator(&KeyHash([7; 32])), None, "an API key is not an operator");
    assert_eq!(keyring.keys().count(), 1);
}

#[test]
fn entries_of_both_forms_have_the_same_effect_after_the_switch() {
    let [(anna, key_of_anna), (bob, key_of_bob), (shop, _)] = released();
    let carl = operator("carl", 4, Role::Viewer);
    // The first change of each form retries an entry from before the switch.
    let as_keys = [
        KeyringChange::Create(key_of_anna),
        KeyringChange::Create(api_key("operator.carl", 4, &["role viewer"])),
        KeyringChange::Delete(key_of_bob.name),
    ];
    let as_records = [
        OperatorChange::Add(anna.clone()),
        OperatorChange::Add(carl.clone()),
        OperatorChange::Remove(bob.name),
    ];

    let [old_form, new_form] = [as_keys, as_records.map(KeyringChange::Operator)].map(|changes| {
        let mut state = upgraded(released_cluster());
        for change in changes {
            assert_eq!(apply(&mut state, change), Ok(()));
        }
        state
    });

    assert_eq!(old_form, new_form);
    assert_eq!(new_form.keyring().operators(), [anna, carl, shop].map(Arc::new));
}
