//! Packs up to 32 accounts of one key into about 15 bytes each. The label is stored once, the terms only
//! where they change, and the details only for the accounts that have some.

use std::sync::Arc;

use super::account::Account;
use super::ids::{AccountId, PeriodId};
use super::label::Label;
use super::standing::Standing;
pub(super) use crate::layouts::block::RowV1 as Row;
use crate::layouts::block::{decode_rows, encode_rows};

/// Bounds the work of reading or changing one row, whatever `keep_periods` is.
pub(super) const ROWS_MAX: usize = 32;

/// Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Block {
    pub label: Label,
    pub standing: Standing,
    pub row_count: u8,
    pub bytes: Arc<[u8]>,
}

impl Block {
    /// - `rows`: up to [`ROWS_MAX`], oldest first.
    pub(super) fn new(label: Label, standing: Standing, rows: Vec<Row>) -> Self {
        let row_count = u8::try_from(rows.len()).expect("a block has few rows");
        Self { label, standing, row_count, bytes: encode_rows(rows).into() }
    }

    /// A block of one account.
    pub(super) fn of(period: PeriodId, account: &Account) -> Self {
        Self::new(account.label.clone(), account.standing, vec![Row::new(period, account, &account.label)])
    }

    /// Oldest first.
    pub(super) fn rows(&self) -> Vec<Row> {
        decode_rows(&self.bytes).expect("the digest of a snapshot covers the bytes of its blocks")
    }

    /// The memory that it takes in a table, without the allocator's overhead.
    pub(super) fn size(&self) -> usize {
        const REFERENCE_COUNTS: usize = 2 * size_of::<usize>();
        size_of::<(AccountId, Self)>() + REFERENCE_COUNTS + self.bytes.len()
    }
}
