//! The accounts of a [`Block`]. Its bytes are the same in memory and in snapshots, so
//! writing and restoring a block is a copy.

use serde::{Deserialize, Serialize};

use super::account::KeptGrantsV1;
use crate::accounts::account::{Account, Constraint, Details, Lease};
use crate::accounts::block::Block;
use crate::accounts::earlier_limits::EarlierLimits;
use crate::accounts::grant_transfer::GrantTransfer;
use crate::accounts::history::HistorySweep;
use crate::accounts::notices::{EventState, Events};
use crate::accounts::standing::Standing;
use crate::accounts::{AccountId, EarlierTerms, Label, Minute, ModelUsage, PeriodId, SettledLosses, Terms};
use crate::blob::Blob;
use crate::codec::{self, CodecError};
use crate::digest::Digester;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlockV1 {
    first: AccountId,
    label: Label,
    standing: Standing,
    row_count: u8,
    /// See [`encode_rows`].
    bytes: Blob,
}

/// An account without the label and the standing of its block.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RowV1<T = Terms> {
    pub period: PeriodId,
    terms: T,
    used: u64,
    crashes: u32,
    /// Whether the webhook for the final bill was delivered.
    pub is_announced: bool,
    extras: Option<Box<ExtrasV1>>,
    /// It is stored after the rows; see [`encode_rows`].
    #[serde(skip)]
    kept_grants: Option<Box<KeptGrantsV1>>,
}

/// What an ordinary account does not have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct ExtrasV1 {
    /// Set if it differs from the block's.
    label: Option<Label>,
    leases: Vec<Lease>,
    constraint: Option<Constraint>,
    lost: u64,
    settled_losses: SettledLosses,
    granted: u64,
    restored: u64,
    earlier_terms: Vec<EarlierTerms>,
    models: ModelUsage,
    paid_by_credit: u64,
    excess: u64,
    overage_before_reset: u64,
    is_shadow_overage: bool,
    overage: u64,
    overage_at: Minute,
    reached: u32,
    notified: u32,
    /// Set unless [`RowV1::is_announced`] is all that they record.
    events: Option<Events>,
}

/// Encodes a `Vec<RowV1<Option<Terms>>>`, in which `None` repeats the terms of the preceding row. If
/// any row has `kept_grants`, a `Vec<Option<KeptGrantsV1>>` follows, with one item for each row.
pub(crate) fn encode_rows(rows: Vec<RowV1>) -> Vec<u8> {
    let mut previous = None;
    let mut if_changed = |terms: Terms| {
        if previous.as_ref() == Some(&terms) {
            return None;
        }
        previous = Some(terms);
        previous.clone()
    };

    let stored: Vec<_> = rows.into_iter().map(|row| row.with_terms(&mut if_changed)).collect();
    let mut bytes = codec::encode(&stored);
    if stored.iter().any(|row| row.kept_grants.is_some()) {
        bytes.extend(codec::encode(&Vec::from_iter(stored.iter().map(|row| &row.kept_grants))));
    }
    bytes
}

/// `None` unless the bytes come from [`encode_rows`].
pub(crate) fn decode_rows(bytes: &[u8]) -> Option<Vec<RowV1>> {
    let (stored, kept_grants): (Vec<RowV1<Option<Terms>>>, Vec<_>) = match codec::decode_stored(bytes) {
        Ok(stored) => (stored, Vec::new()),
        Err(CodecError::Rest { .. }) => codec::decode_stored(bytes).ok()?,
        Err(_) => return None,
    };
    let mut kept_grants = kept_grants.into_iter();

    let mut rows: Vec<RowV1> = Vec::with_capacity(stored.len());
    for mut row in stored {
        let terms = match row.terms.take() {
            Some(terms) => terms,
            None => rows.last()?.terms.clone(),
        };
        row.kept_grants = kept_grants.next().flatten();
        rows.push(row.with_terms(|_| terms));
    }
    Some(rows)
}

fn ordinary_events(is_announced: bool) -> Events {
    let finalized = if is_announced { EventState::Delivered } else { EventState::Idle };
    Events { finalized, ..Events::NONE }
}

impl<T> RowV1<T> {
    fn with_terms<U>(self, convert: impl FnOnce(T) -> U) -> RowV1<U> {
        let Self { period, terms, used, crashes, is_announced, extras, kept_grants } = self;
        RowV1 { period, terms: convert(terms), used, crashes, is_announced, extras, kept_grants }
    }
}

impl RowV1 {
    /// - `label`: that of the block which will hold the row.
    pub fn new(period: PeriodId, account: &Account, label: &Label) -> Self {
        let details = account.details();
        let is_announced = details.events.finalized == EventState::Delivered;
        let extras = ExtrasV1 {
            label: if account.label == *label { None } else { Some(account.label.clone()) },
            leases: details.leases.clone(),
            constraint: details.constraint,
            lost: details.lost,
            settled_losses: details.settled_losses,
            granted: details.granted,
            restored: details.restored,
            earlier_terms: details.earlier_terms.clone(),
            models: details.models.clone(),
            paid_by_credit: details.paid_by_credit,
            excess: details.excess,
            overage_before_reset: details.overage_before_reset,
            is_shadow_overage: details.is_shadow_overage,
            overage: details.overage,
            overage_at: details.overage_at,
            reached: details.reached,
            notified: details.notified,
            events: if details.events == ordinary_events(is_announced) { None } else { Some(details.events) },
        };

        Self {
            period,
            terms: Terms { plan: account.plan.clone(), limit: account.limit, included: account.included },
            used: account.used,
            crashes: account.crashes,
            is_announced,
            extras: if extras == ExtrasV1::default() { None } else { Some(Box::new(extras)) },
            kept_grants: KeptGrantsV1::of(details).map(Box::new),
        }
    }

    /// - `block`: the block that holds the row.
    pub fn restore(self, block: &Block) -> Account {
        let mut account = Account::new(block.label.clone(), self.terms);
        account.standing = block.standing;
        account.used = self.used;
        account.crashes = self.crashes;
        if self.extras.is_none() && self.kept_grants.is_none() && !self.is_announced {
            return account;
        }

        let extras = self.extras.map_or_default(|extras| *extras);
        if let Some(label) = extras.label {
            account.label = label;
        }
        *account.details_mut() = Details {
            leases: extras.leases,
            // It is derived from the pledges.
            pledged: 0,
            constraint: extras.constraint,
            lost: extras.lost,
            settled_losses: extras.settled_losses,
            granted: extras.granted,
            restored: extras.restored,
            earlier_limits: EarlierLimits::NONE,
            grant_transfer: GrantTransfer::NONE,
            earlier_terms: extras.earlier_terms,
            models: extras.models,
            paid_by_credit: extras.paid_by_credit,
            excess: extras.excess,
            overage_before_reset: extras.overage_before_reset,
            is_shadow_overage: extras.is_shadow_overage,
            overage: extras.overage,
            overage_at: extras.overage_at,
            reached: extras.reached,
            notified: extras.notified,
            events: extras.events.unwrap_or(ordinary_events(self.is_announced)),
        };
        if let Some(kept_grants) = self.kept_grants {
            kept_grants.restore_into(account.details_mut());
        }
        account
    }
}

impl BlockV1 {
    pub(crate) fn new(first: AccountId, block: &Block) -> Self {
        let Block { label, standing, row_count, bytes } = block.clone();
        Self { first, label, standing, row_count, bytes: Blob(bytes.to_vec()) }
    }

    /// Roughly its encoded size.
    pub(crate) fn size(&self) -> usize {
        size_of::<AccountId>() + self.label.as_bytes().len() + self.bytes.0.len()
    }

    pub(crate) fn restore(self) -> (AccountId, Block) {
        let Self { first, label, standing, row_count, bytes } = self;
        (first, Block { label, standing, row_count, bytes: bytes.0.into() })
    }

    /// The block's first account. `None` if the block is damaged.
    pub(crate) fn restore_account(self) -> Option<(AccountId, Account)> {
        let (id, block) = self.restore();
        let row = decode_rows(&block.bytes)?.into_iter().next()?;
        Some((id, row.restore(&block)))
    }
}

impl Block {
    pub(crate) fn digest(&self, first: AccountId) -> u64 {
        let mut digester = Digester::new();
        first.digest(&mut digester);
        digester.bytes(self.label.as_bytes()).unless_default(&self.standing);
        digester.number(self.row_count.into()).bytes(&self.bytes).finish()
    }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Standing")]
enum StandingV1 {
    Unknown,
    OfKnownTenant,
    Known,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "HistorySweep")]
struct HistorySweepV1 {
    after: Option<AccountId>,
    packed_until: Minute,
}

stored_as! {
    Standing => StandingV1,
    HistorySweep => HistorySweepV1,
}
