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
