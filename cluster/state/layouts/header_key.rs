//! How a [`Key`] identifies the buckets of a quota that counts by a header (`ledger::header_keys`).
//!
//! A key is three numbers in every released message and snapshot. These keys have no tenant, so that number
//! marks their kind:
//!
//! | bucket | `tenant` | `value` |
//! | --- | --- | --- |
//! | slot | 0 | the slot's number |
//! | header value | [`VALUE_MARK`] | its slot's number in the highest bits, then the rest of its hash |
//! | merged bucket | [`MERGED_MARK`] | a slot's number modulo [`MERGED_MAX`] |

use crate::ids::Key;

const VALUE_MARK: u64 = 0x48_4452;
/// It must sort first: the sweep reads a page ahead, and would otherwise undo a merge into the same page.
const MERGED_MARK: u64 = VALUE_MARK - 1;
/// The most merged buckets of one quota. It divides the number of slots, so each slot has one merged bucket.
pub(crate) const MERGED_MAX: u64 = Key::SHARED_SLOTS / 4;
/// The slot is in the highest bits, so that the values of a slot are adjacent.
const SLOT_SHIFT: u32 = u64::BITS - Key::SHARED_SLOTS.ilog2();

/// The key of a header value, given its whole hash. It sorts after [`before_values_of`] its slot, because its
/// lowest bit is set.
pub(crate) fn value_key(hashed: Key) -> Key {
    Key { tenant: VALUE_MARK, value: hashed.value.rotate_left(SLOT_SHIFT) | 1, ..hashed }
}

/// The key of the merged bucket to which the values of `slot` map.
pub(crate) fn merged_key(slot: Key) -> Key {
    Key { tenant: MERGED_MARK, value: slot.value % MERGED_MAX, ..slot }
}

/// A key of no bucket, which sorts directly before the keys of the values of `slot`.
pub(crate) fn before_values_of(slot: Key) -> Key {
    Key { tenant: VALUE_MARK, value: slot.value << SLOT_SHIFT, ..slot }
}

/// Whether the key is that of a header value or of a merged bucket.
pub(crate) fn is_header_key(key: Key) -> bool {
    matches!(key.tenant, VALUE_MARK | MERGED_MARK)
}

pub(crate) fn is_slot(key: Key) -> bool {
    key.tenant == 0 && key.value < Key::SHARED_SLOTS
}

/// The slot of a header value. `None` for any other key.
pub(crate) fn slot_of(key: Key) -> Option<Key> {
    if key.tenant != VALUE_MARK {
        return None;
    }
    Some(Key { tenant: 0, value: key.value >> SLOT_SHIFT, ..key })
}
