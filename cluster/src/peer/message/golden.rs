//! The bytes of messages and records that are newer than the last release. At a release they move to
//! `released.rs` and its data file, after which they cannot change.

pub(super) fn hex(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(bytes)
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
fn an_idempotency_claim_with_credentials_keeps_its_bytes() {
    use config::ids::{RouteName, TenantId};
    use state::idempotency::{Fingerprint, IdempotencyChange, IdempotencyKey, Origin};
    use world::capacity::Owner;

    let route = RouteName::parse("r").expect("a valid name");
    let owner = Owner::Tenant(TenantId::parse("t").expect("an ID"));
    frozen!(
        IdempotencyChange::BeginWithCredentials {
            key: IdempotencyKey([7; 32]),
            fingerprint: Fingerprint::new([8; 32], [9; 32]),
            attempt: 1,
            within_ns: 2,
            keep_ns: 3,
            origin: Origin { route, owner },
        },
        IdempotencyChange,
        "06 0707070707070707070707070707070707070707070707070707070707070707 \
         08080808080808080808080808080808 09090909090909090909090909090909 01 02 03 0172 00 0174"
    );
}
