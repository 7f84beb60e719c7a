//! Inputs and results of the holder.

use std::time::Duration;

use config::ids::TenantId;
use smallvec::SmallVec;

use crate::accounts::{AccountId, Amounts, Label, PeriodId};
use crate::ids::{Key, LimitId};

#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// Maximum number of accounts that this node tracks at once.
    pub keys_max: u64,
    /// Maximum number of waiting requests.
    pub waiters_max: u64,
}

/// What a request reserves in one quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Charge {
    pub key: Key,
    /// The key of the prepaid credit that pays if `key` is exhausted. It has the same label and unit.
    pub overflow: Option<Key>,
    /// The worst-case cost in the ledger's unit, or 1 for a concurrency slot.
    pub amount: u64,
    /// Admit and bill the request even if it does not fit.
    pub is_shadow: bool,
    /// How long the request waits for an amount that other requests or nodes hold. `None` selects the
    /// default.
    pub wait: Option<Duration>,
}

#[derive(Clone, Copy)]
pub struct Request<'a> {
    /// Whose share of the [`Bounds`] the request counts against. Without a tenant, it is its quota's share.
    pub tenant: Option<&'a TenantId>,
    /// Their keys must be distinct.
    pub charges: &'a [Charge],
    /// The label of the charge at an index. Called only when an account may have to be opened.
    pub label: &'a dyn Fn(usize) -> Label,
}

impl Request<'_> {
    pub(super) fn label_of(&self, charge: &Charge) -> Label {
        self.charges.iter().position(|own| own.key == charge.key).map_or_default(self.label)
    }
}

/// The owner of a share of the [`Bounds`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Owner {
    Tenant(TenantId),
    Quota(LimitId),
}

impl Owner {
    pub fn of(tenant: Option<&TenantId>, key: Key) -> Self {
        match tenant {
            Some(tenant) => Self::Tenant(tenant.clone()),
            None => Self::Quota(key.limit),
        }
    }
}

impl std::fmt::Display for Owner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Tenant(tenant) => write!(f, "tenant {tenant}"),
            Self::Quota(_) => f.write_str("callers without a tenant"),
        }
    }
}

/// An account as this node sees it. It is an estimate: only decisions are exact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    /// The limit and the grants. `None` if unlimited or unknown.
    pub limit: Option<u64>,
    /// After the request's reservation, if it was admitted.
    pub remaining: u64,
    pub included: Option<Included>,
    /// The real bounds of the period.
    pub period: PeriodId,
}

/// The part of a soft limit that is not billed as overage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Included {
    /// With the grants.
    pub limit: u64,
    /// After the request's reservation, if it was admitted.
    pub remaining: u64,
}

impl Status {
    /// The status of a quota that this node has no figures for.
    pub const UNKNOWN: Self = Self { limit: None, remaining: 0, included: None, period: PeriodId::ENDLESS };

    pub(super) fn reserve(&mut self, amount: u64) {
        self.remaining = self.remaining.saturating_sub(amount);
        if let Some(included) = &mut self.included {
            included.remaining = included.remaining.saturating_sub(amount);
        }
    }
}

/// The reservation of one charge. It must be passed to [`Holder::settle`](super::Holder::settle).
#[derive(Debug, PartialEq, Eq)]
#[cfg_attr(test, derive(Clone))]
#[must_use]
pub struct Ticket {
    pub(super) account: AccountId,
    pub(super) amount: u64,
    pub(super) status: Status,
    /// See [`Accounts::admission_terms`](crate::accounts::Accounts::admission_terms).
    pub(super) terms: Option<Amounts>,
    pub(super) overdraft: u64,
    pub(super) funding: Funding,
    pub(super) is_slot: bool,
    /// The exchange must end when its slot expires.
    pub(super) is_revocable: bool,
    pub(super) generation: u64,
    pub(super) slot_epoch: u64,
}

/// What pays for a charge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Funding {
    /// The node's lease or draw.
    Reserved,
    /// The node's local share. See [`Ticket::is_overage`] and [`Ticket::needs_journal_write`].
    Local { is_overage: bool, needs_write: bool },
    /// Nothing: a shadow quota would have denied it.
    Overage,
    /// Nothing, and no account records it.
    Uncounted,
}

impl Ticket {
    pub(super) fn uncounted(charge: &Charge) -> Self {
        Self {
            account: AccountId { key: charge.key, period: PeriodId::ENDLESS },
            amount: charge.amount,
            status: Status::UNKNOWN,
            terms: None,
            overdraft: 0,
            funding: Funding::Uncounted,
            is_slot: false,
            is_revocable: false,
            generation: 0,
            slot_epoch: 0,
        }
    }

    pub fn amount(&self) -> u64 {
        self.amount
    }

    /// What a settlement books. A concurrency slot costs nothing.
    pub(super) fn cost<'a>(&self, settlement: Option<Settlement<'a>>) -> Settlement<'a> {
        if self.is_slot { Settlement::default() } else { settlement.unwrap_or_default() }
    }

    pub(super) fn deduct_from_status(&mut self) {
        self.overdraft = self.amount.saturating_sub(self.status.remaining);
        self.status.reserve(self.amount);
    }

    /// The part of the amount that exceeded what the account had left, as this node saw it.
    pub fn overdraft(&self) -> u64 {
        self.overdraft
    }

    pub fn status(&self) -> Status {
        self.status
    }

    /// The account that pays, in the period that admitted the request. Its key may be [`Charge::overflow`].
    pub fn account(&self) -> AccountId {
        self.account
    }

    /// Whether an account records the request.
    pub fn is_counted(&self) -> bool {
        self.funding != Funding::Uncounted
    }

    /// Whether a shadow quota would have denied the request.
    pub fn is_overage(&self) -> bool {
        matches!(self.funding, Funding::Overage | Funding::Local { is_overage: true, .. })
    }

    /// Whether the node's local share pays, because it has no quorum.
    pub fn is_local(&self) -> bool {
        matches!(self.funding, Funding::Local { .. })
    }

    /// Whether the request must wait for [`Holder::last_journal_write`](super::Holder::last_journal_write)
    /// before it is admitted.
    pub fn needs_journal_write(&self) -> bool {
        matches!(self.funding, Funding::Local { needs_write: true, .. })
    }

    /// Set if the exchange must end once [`Holder::slot_epoch`](super::Holder::slot_epoch) differs from it.
    pub fn slot_epoch(&self) -> Option<u64> {
        self.is_revocable.then_some(self.slot_epoch)
    }
}

/// One per charge, in their order.
pub type Tickets = SmallVec<Ticket, 2>;

pub type Decision = Result<Tickets, HolderRejection>;

/// What an admitted request has cost. A concurrency slot ignores it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Settlement<'a> {
    /// Billed. It may exceed the reservation.
    pub used: u64,
    /// May have been spent, but is not billed.
    pub lost: u64,
    /// The part of `lost` that does not count against the limit.
    pub waived: u64,
    pub model: Option<&'a str>,
}

impl Settlement<'_> {
    /// What counts against the limit.
    pub(super) fn spent(self) -> u64 {
        self.used.saturating_add(self.lost.saturating_sub(self.waived))
    }
}

/// Why a request was not admitted. If several reasons apply, the first of these is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RejectionReason {
    /// It would not fit even if every node returned its lease.
    Exhausted,
    /// All slots were still in use after the wait.
    ConcurrencyExceeded,
    /// Other requests or nodes still held the rest of the limit after the wait.
    Reserved,
    /// The ledger has no room for another account.
    KeysFull,
    /// This node has no room for another key or waiting request.
    Overloaded,
    /// The ledger was unreachable.
    Undecided,
    /// There is no quorum, and this node has used up its local share.
    ShareSpent,
}

/// Nothing was reserved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HolderRejection {
    pub reason: RejectionReason,
    /// The indexes of the charges to which `reason` applies, with their statuses.
    pub charges: Vec<(usize, Status)>,
}

/// One quota's counters on this node. Amounts are in the ledger's unit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QuotaCounters {
    /// Admitted requests that have been settled.
    pub admitted: u64,
    /// Those of `admitted` that a shadow quota would have denied.
    pub shadow_rejected: u64,
    /// Those of `admitted` that the local share has paid.
    pub paid_by_local_share: u64,
    pub exhausted: u64,
    /// Denied after the wait, also by a concurrency limit.
    pub rejected_after_wait: u64,
    /// Denied because the ledger was unreachable or this node was overloaded.
    pub undecided: u64,
    pub keys_full: u64,
    /// The billed amount.
    pub used: u64,
    pub lost: u64,
    /// A part of `lost`.
    pub waived: u64,
    pub slots_in_use: u64,
}

impl QuotaCounters {
    pub(super) fn count_admitted(&mut self, requests: u64, used: u64) {
        self.admitted += requests;
        self.used = self.used.saturating_add(used);
    }

    pub(super) fn count_rejection(&mut self, reason: RejectionReason) {
        let counter = match reason {
            RejectionReason::Exhausted => &mut self.exhausted,
            RejectionReason::ConcurrencyExceeded | RejectionReason::Reserved => &mut self.rejected_after_wait,
            RejectionReason::KeysFull => &mut self.keys_full,
            RejectionReason::Overloaded | RejectionReason::Undecided | RejectionReason::ShareSpent => {
                &mut self.undecided
            }
        };
        *counter += 1;
    }
}
