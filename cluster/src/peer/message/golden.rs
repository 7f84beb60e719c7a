//! The bytes of messages and records that are newer than the last release. At a release they move to
//! `released.rs` and its data file, after which they cannot change.

pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The value is written as these bytes, and read from them.
#[allow(unused_macros, reason = "no message is new right after a release")]
macro_rules! frozen {
    ($value:expr, $type:ty, $bytes:literal) => {{
        use state::codec::{decode, encode};

        let value: $type = $value;
        assert_eq!(hex(&encode(&value)), $bytes.replace(' ', ""), stringify!($type));
        assert_eq!(decode::<$type>(&encode(&value)).expect("it was just written"), value);
    }};
}

#[test]
fn batches_with_hints_keep_their_bytes() {
    use state::ids::{ClusterTime, Key, LimitId, SessionId};
    use state::lease::{ItemHints, LeaseError, LeaseRequest, LeaseRequestItem};

    use super::over_limit::{LeaseRequestV3, LeaseResponseV4};

    let key = Key { limit: LimitId(5), tenant: 6, value: 7 };
    let rejected_at = Some(ClusterTime(9));
    let hints = ItemHints { can_wait: true, waits_for_refill: false, is_over_limit: true, rejected_at };
    let item = LeaseRequestItem {
        key,
        lid: None,
        held: 0,
        spent: 0,
        need: 0,
        min: 0,
        want: 3,
        demand_per_ks: 4,
        hints,
    };
    let request = LeaseRequest { session: SessionId(1), seq: 2, items: vec![item], shares: None };
    frozen!(request.clone().into(), LeaseRequestV3, "0102 01 050607 00 00000000 0304 00 01 010001 0109");
    assert_eq!(LeaseRequest::try_from(LeaseRequestV3::from(request.clone())).unwrap(), request);

    let reply = Err(LeaseError::NotLeader).into();
    let response = LeaseResponseV4 { reply, rejected_ago_ns: vec![None, Some(8)] };
    frozen!(response, LeaseResponseV4, "0101 00 00 00 02 00 0108");
}

#[test]
fn visitors_keep_their_bytes() {
    use world::capacity::Owner;

    let route = config::ids::RouteName::parse("r").expect("a valid name");
    frozen!(Owner::Route(route).with_address([192, 0, 2, 9].into()), Owner, "03 00 c0000209 0172");
}

#[test]
fn provisioners_and_key_imports_keep_their_bytes() {
    use state::keyring::KeyringChange;
    use state::keyring::operators::{OperatorName, Role};
    use state::snapshot::PartV1;

    let name = OperatorName::parse("a").expect("a valid name");
    frozen!(Role::Provisioner, Role, "04");
    frozen!(PartV1::OperatorScopes(vec![(name, vec!["r".to_owned()])]), PartV1, "1e 01 0161 01 0172");
    frozen!(KeyringChange::Import(Vec::new()), KeyringChange, "0b 00");
}
