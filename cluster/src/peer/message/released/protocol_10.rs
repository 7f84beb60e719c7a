//! Messages and records of protocol 10 keep the bytes that release a9cf5237 wrote.

use config::ids::RouteName;
use state::ids::{ClusterTime, Key, LimitId, SessionId};
use state::keyring::KeyringChange;
use state::keyring::operators::{OperatorName, Role};
use state::lease::{ItemHints, LeaseError, LeaseRequest, LeaseRequestItem};
use state::snapshot::PartV1;
use world::capacity::Owner;

use super::Released;
use crate::peer::message::over_limit::{LeaseRequestV3, LeaseResponseV4};
use crate::peer::message::raft::ClusterTimeV1;

const MESSAGES: &str = include_str!("../../../../../tests/data/released/a9cf5237/messages.txt");

#[test]
fn batches_with_hints_keep_their_bytes() {
    let mut released = Released::section_of(MESSAGES, "over-limit");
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
    released.check(LeaseRequestV3::from(request.clone()));
    assert_eq!(LeaseRequest::try_from(LeaseRequestV3::from(request.clone())).unwrap(), request);

    let reply = Err(LeaseError::NotLeader).into();
    released.check(LeaseResponseV4 { reply, rejected_ago_ns: vec![None, Some(8)] });
    released.finish();
}

#[test]
fn visitors_keep_their_bytes() {
    let mut released = Released::section_of(MESSAGES, "visitors");
    let route = RouteName::parse("r").expect("a valid name");
    released.check(Owner::Route(route).with_address([192, 0, 2, 9].into()));
    released.finish();
}

#[test]
fn provisioners_and_key_imports_keep_their_bytes() {
    let mut released = Released::section_of(MESSAGES, "keyring");
    let name = OperatorName::parse("a").expect("a valid name");
    released.check(Role::Provisioner);
    released.check(PartV1::OperatorScopes(vec![(name, vec!["r".to_owned()])]));
    released.check(KeyringChange::Import(Vec::new()));
    released.finish();
}

#[test]
fn clock_readings_keep_their_bytes() {
    let mut released = Released::section_of(MESSAGES, "clock");
    released.check(ClusterTimeV1 { applied: 1, time_ns: 2 });
    released.finish();
}
