//! A [`Receipt`] in snapshots and in the digest: a layout of protocol 4, and beside it one for the fields of
//! protocol 6.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::accounts::receipts::Receipt;
use crate::accounts::{AccountId, AdjustmentId, Minute};
use crate::digest::Digester;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReceiptV1 {
    account: AccountId,
    amount: u64,
    is_reset: bool,
    applied_at: Minute,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GrantEntryV1 {
    id: Option<Arc<str>>,
    granted_before: u64,
    voided: Option<(Minute, u64)>,
}

impl From<&Receipt> for ReceiptV1 {
    fn from(&Receipt { account, amount, is_reset, applied_at, .. }: &Receipt) -> Self {
        Self { account, amount, is_reset, applied_at }
    }
}

impl From<&Receipt> for GrantEntryV1 {
    fn from(receipt: &Receipt) -> Self {
        Self { id: receipt.id.clone(), granted_before: receipt.granted_before, voided: receipt.voided }
    }
}

impl ReceiptV1 {
    pub(crate) fn restore(self, entry: GrantEntryV1) -> Receipt {
        let Self { account, amount, is_reset, applied_at } = self;
        let GrantEntryV1 { id, granted_before, voided } = entry;
        Receipt { id, account, amount, is_reset, applied_at, granted_before, voided }
    }
}

impl Receipt {
    pub(crate) fn digest(&self, id: AdjustmentId) -> u64 {
        let mut digester = Digester::new();
        self.account.digest(&mut digester);
        digester.number(id.0[0]).number(id.0[1]).number(self.amount);
        digester.number(self.is_reset.into()).number(self.applied_at.into());
        digester.unless_default(&GrantEntryV1::from(self)).finish()
    }
}
