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
fn key_edits_and_revoked_secrets_keep_their_bytes() {
    use config::ids::{KeyName, TenantId};
    use state::keyring::{KeyEdit, KeyHash, KeyUpdate, KeyringChange, RevokedSecret};
    use state::snapshot::PartV1;
    use world::UnixMs;

    let name = || KeyName::parse("k").expect("a valid name");
    let edit =
        KeyEdit { scopes: Some(vec!["r".to_owned()]), expires: Some(Some(UnixMs(5))), paused: Some(true) };
    frozen!(
        KeyringChange::Edit(name(), edit, KeyUpdate::default()),
        KeyringChange,
        "0c 016b 01010172 010105 0101 0000"
    );
    frozen!(
        KeyringChange::RevokeSecret(KeyHash([7; 32])),
        KeyringChange,
        "0d 0707070707070707070707070707070707070707070707070707070707070707"
    );
    frozen!(
        KeyringChange::RevokeKeys {
            tenant: TenantId::parse("t").expect("an ID"),
            cutoff: UnixMs(5),
            names: vec![name()]
        },
        KeyringChange,
        "0e 0174 05 01016b"
    );

    let secret = RevokedSecret { tenant: TenantId::parse("t").ok(), index: 9 };
    frozen!(PartV1::PausedKeys(vec![name()]), PartV1, "1f 01 016b");
    frozen!(
        PartV1::RevokedSecrets(vec![(KeyHash([7; 32]), secret)]),
        PartV1,
        "20 01 0707070707070707070707070707070707070707070707070707070707070707 010174 09"
    );
}

#[test]
fn scheduled_changes_in_parts_keep_their_bytes() {
    use config::ids::TenantId;
    use state::accounts::CalendarChange;
    use state::snapshot::PartV1;
    use state::tenants::{PeriodEndPass, Slot};

    frozen!(CalendarChange::CatchUp, CalendarChange, "02");

    let slot = Slot { at: 7, page_order: 9, tenant: TenantId::parse("t").expect("a valid ID") };
    frozen!(
        PartV1::PeriodEndPass(PeriodEndPass { since: 5, after: Some(slot) }),
        PartV1,
        "21 05 01 07 09 0174"
    );
}

#[test]
fn a_recall_keeps_its_bytes() {
    use state::accounts::{AccountCommand, AccountId, PeriodId};
    use state::ids::{Key, LimitId};

    let key = Key { limit: LimitId(1), tenant: 2, value: 3 };
    frozen!(
        AccountCommand::Recall(AccountId { key, period: PeriodId::ENDLESS }),
        AccountCommand,
        "07 010203 000000"
    );
}

#[test]
fn an_extended_watch_keeps_its_bytes() {
    use super::raft::{WatchResponseV2, WatchV2};

    frozen!(WatchV2 { term: 2, gap_ms: 65, hold_max_ms: 200 }, WatchV2, "02 41 c8");
    frozen!(WatchResponseV2 { leads: true, held_ms: 70 }, WatchResponseV2, "01 46");
}
