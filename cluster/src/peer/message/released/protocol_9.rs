//! Messages and records of protocol 9 keep the bytes that release c3ed611e wrote.

use state::draws::{DrawReport, DrawVersion, DrawsChange, ReportPace};
use state::ids::{Key, LimitId, Revision, SessionId};
use state::lease::LeaseError;

use super::Released;
use crate::peer::message::draws::LeaseResponseV3;
use crate::peer::message::log::{CommandV1, StampedV1};

const MESSAGES: &str = include_str!("../../../../../tests/data/released/c3ed611e/messages.txt");

#[test]
fn draws_keep_their_bytes() {
    let mut released = Released::section_of(MESSAGES, "draws");
    let key = Key { limit: LimitId(5), tenant: 6, value: 7 };
    let synced = DrawVersion { constraint: 3, table: Revision(4) };
    let report = DrawReport {
        session: SessionId(1),
        seq: 2,
        synced,
        is_last: false,
        draws: vec![(key, 8)],
        approvals: Default::default(),
    };
    released.check((report.clone(), ReportPace::Regular));

    let stamped = StampedV1 { term: 1, stamp: 2, document: None, registers: vec![], batches: vec![] };
    let change = DrawsChange { reports: vec![report], constrained: vec![key] };
    released.check(CommandV1::Draws(stamped, None, vec![], change));
    released.check::<LeaseResponseV3>(Err(LeaseError::NotLeader).into());
    released.finish();
}
