//! The released layouts of the replicated state, and their conversions from and to the working types.
//!
//! Nodes of different releases exchange snapshots and compare digests, so no layout here ever changes. The
//! working types derive no encoding, and are free to change. A layout has one of two forms:
//!
//! * A struct with conversions, such as [`account::AccountV1`], if its fields differ from the working type's.
//! * A `#[serde(remote)]` definition, if they are the same. It fixes their order and types, costs no copy, and
//!   no longer compiles when the working type changes. `stored_as!` makes it that type's encoding.
//!
//! # Adding a field to a working type
//!
//! 1. Let the released layout restore it to its default. A remote definition lists it with `#[serde(skip)]`.
//! 2. Append a snapshot part for the values that are not at the default. Only a cluster that has switched to
//!    the field's protocol may have such values.
//! 3. Add it to the digest with `Digester::unless_default`.
//!
//! Log commands are their own layouts, and so are the values that a command stores unchanged, such as an
//! audit entry. The golden-byte tests of `peer::message` freeze those.

/// Implements `Serialize` and `Deserialize` for working types, each by its remote definition.
macro_rules! stored_as {
    ($($working:ty => $layout:ty,)+) => {$(
        impl serde::Serialize for $working {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                <$layout>::serialize(self, serializer)
            }
        }

        impl<'de> serde::Deserialize<'de> for $working {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                <$layout>::deserialize(deserializer)
            }
        }
    )+};
}

pub(crate) mod account;
pub(crate) mod accounts_parts;
pub(crate) mod block;
pub(crate) mod draw_parts;
pub(crate) mod header_key;
pub(crate) mod ledger;
pub(crate) mod quota;
pub(crate) mod receipt;
pub(crate) mod records;
pub(crate) mod reference_parts;
mod report_item;
pub(crate) mod share_parts;
pub(crate) mod snapshot;
pub(crate) mod table_parts;
pub(crate) mod tenant_records_v1;
pub(crate) mod terms_parts;
