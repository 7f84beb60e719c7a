//! The bytes of messages and records that are newer than the last release. At a release they move to `released.rs` and its data
//! file, after which they cannot change.

pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The value is written as these bytes, and read from them.
macro_rules! frozen {
    ($value:expr, $type:ty, $bytes:literal) => {{
        use state::codec::{decode, encode};

        let value: $type = $value;
        assert_eq!(hex(&encode(&value)), $bytes.replace(' ', ""), stringify!($type));
        assert_eq!(decode::<$type>(&encode(&value)).expect("it was just written"), value);
    }};
}

#[test]
fn draws_keep_their_bytes() {
    use state::draws::{DrawReport, DrawVersion, DrawsChange, ReportPace};
    use state::ids::{Key, LimitId, Revision, SessionId};
    use state::lease::LeaseError;

    use super::draws::LeaseResponseV3;
    use super::log::{CommandV1, StampedV1};

    let key = Key { limit: LimitId(5), tenant: 6, value: 7 };
    let synced = DrawVersion { constraint: 3, table: Revision(4) };
    let report = DrawReport { session: SessionId(1), seq: 2, synced, is_last: false, draws: vec![(key, 8)] };
    frozen!((report.clone(), ReportPace::Regular), (DrawReport, ReportPace), "0102 0304 00 0105060708 02");

    let stamped = StampedV1 { term: 1, stamp: 2, document: None, registers: vec![], batches: vec![] };
    let change = DrawsChange { reports: vec![report], constrained: vec![key] };
    frozen!(
        CommandV1::Draws(stamped, None, vec![], change),
        CommandV1,
        "13 0102000000 00 00 01 0102 0304 00 0105060708 01050607"
    );
    frozen!(Err(LeaseError::NotLeader).into(), LeaseResponseV3, "0101 00 00 00");
}
