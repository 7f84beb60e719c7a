//! One stored account. Most accounts have only a label, their terms and a usage, so everything else is
//! allocated on demand.

use std::sync::Arc;

use config::ids::PlanName;

use super::billing_terms::{EarlierTerms, Terms};
use super::earlier_limits::EarlierLimits;
use super::grant_transfer::GrantTransfer;
use super::ids::{HolderId, Minute};
use super::label::Label;
use super::losses::SettledLosses;
use super::models::ModelUsage;
use super::notices::Events;
use super::standing::Standing;
use crate::ids::ClusterTime;

/// The usage of one key in one period.
///
/// `plan`, `limit` and `included` are the effective [`Terms`] when the account was last updated during its
/// period. They apply once the period has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Account {
    pub label: Label,
    pub plan: Option<PlanName>,
    pub limit: u64,
    /// Set for a soft limit.
    pub included: Option<u64>,
    /// What is billed and counts against the limit, including the overage of a soft limit.
    pub used: u64,
    /// The number of crashed holders whose draw the account has lost. Recorded once the period is final, so
    /// that those holders can be forgotten.
    pub crashes: u32,
    pub standing: Standing,
    details: Option<Arc<Details>>,
}

/// The fields of an [`Account`] that are usually at their defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Details {
    /// Sorted by holder.
    pub leases: Vec<Lease>,
    /// In prepaid credit: the sum of its pledges to other accounts. It is derived from their table.
    pub pledged: u64,
    pub constraint: Option<Constraint>,

    pub lost: u64,
    /// A part of `lost`.
    pub settled_losses: SettledLosses,
    pub granted: u64,
    /// The part of `granted` that came from resets.
    pub restored: u64,
    pub earlier_limits: EarlierLimits,
    pub grant_transfer: GrantTransfer,

    /// Oldest first.
    pub earlier_terms: Vec<EarlierTerms>,
    pub models: ModelUsage,
    /// What was billed to the key's credit instead of this account.
    pub paid_by_credit: u64,

    /// What was beyond [`Account::covered`] when it was booked, since the last reset.
    pub excess: u64,
    pub overage_before_reset: u64,
    /// Whether `excess` and `overage_before_reset` were booked in shadow mode.
    pub is_shadow_overage: bool,
    /// What a shadow quota would have rejected. From protocol 6, only concurrency limits add to it.
    pub overage: u64,
    /// The calendar when `overage` was last booked.
    pub overage_at: Minute,

    /// The highest share of `notify_at` that the usage has reached, in millionths.
    pub reached: u32,
    /// The highest share for which webhooks were sent.
    pub notified: u32,
    pub events: Events,
}

static NO_DETAILS: Details = Details {
    leases: Vec::new(),
    pledged: 0,
    constraint: None,
    lost: 0,
    settled_losses: SettledLosses::NONE,
    granted: 0,
    restored: 0,
    earlier_limits: EarlierLimits::NONE,
    grant_transfer: GrantTransfer::NONE,
    earlier_terms: Vec::new(),
    models: ModelUsage::EMPTY,
    paid_by_credit: 0,
    excess: 0,
    overage_before_reset: 0,
    is_shadow_overage: false,
    overage: 0,
    overage_at: 0,
    reached: 0,
    notified: 0,
    events: Events::NONE,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lease {
    pub holder: HolderId,
    pub amount: u64,
    /// For concurrency slots: the version since which the holder has waited without receiving one. For a
    /// budget: [`ReportItem::queued_since`](super::ReportItem::queued_since).
    pub waiting_since: Option<u64>,
}

/// Marks an account that is nearly used up. Holders stop drawing, and return what they do not need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Constraint {
    /// The version of the accounts in which it began.
    pub version: u64,
    pub since: ClusterTime,
}

/// The details of an account that may not exist.
pub(super) fn details_of(account: Option<&Account>) -> &Details {
    account.map_or(&NO_DETAILS, Account::details)
}

impl Details {
    /// The sum of the grants, without resets.
    pub fn topped_up(&self) -> u64 {
        self.granted - self.restored
    }

    /// [`Details::topped_up`], and what closed periods have kept of the same grants. The `granted_before` of a
    /// receipt is a part of this sum.
    pub fn all_grants(&self) -> u64 {
        self.topped_up().saturating_add(self.grant_transfer.left_behind)
    }

    pub fn lease(&self, holder: HolderId) -> Option<&Lease> {
        self.leases.iter().find(|lease| lease.holder == holder)
    }

    /// The amount of a holder's lease, or 0.
    pub fn leased_to(&self, holder: HolderId) -> u64 {
        self.lease(holder).map_or(0, |lease| lease.amount)
    }

    /// See [`Lease::waiting_since`]. `None` if the holder is not waiting.
    pub fn waiting_since(&self, holder: HolderId) -> Option<u64> {
        self.lease(holder)?.waiting_since
    }
}

impl Account {
    pub fn new(label: Label, terms: Terms) -> Self {
        let Terms { plan, limit, included } = terms;
        Self { label, plan, limit, included, used: 0, crashes: 0, standing: Standing::Unknown, details: None }
    }

    pub fn details(&self) -> &Details {
        self.details.as_deref().unwrap_or(&NO_DETAILS)
    }

    /// Allocates the details, or copies them if a clone of the account shares them.
    pub fn details_mut(&mut self) -> &mut Details {
        Arc::make_mut(self.details.get_or_insert_with(|| Arc::new(NO_DETAILS.clone())))
    }

    pub(super) fn limit_with_grants(&self) -> i128 {
        i128::from(self.details().bound_under(self.limit)) + i128::from(self.details().granted)
    }

    /// Frees the details if they are all at their defaults.
    pub(super) fn compact(&mut self) {
        self.details.take_if(|details| **details == NO_DETAILS);
    }

    /// Replaces the lease of `lease.holder`. A lease of 0 is stored only if its holder is waiting.
    pub(super) fn set_lease(&mut self, lease: Lease) {
        let is_empty = lease.amount == 0 && lease.waiting_since.is_none();
        let found = self.details().leases.binary_search_by_key(&lease.holder, |lease| lease.holder);
        match found {
            Ok(position) if is_empty => drop(self.details_mut().leases.remove(position)),
            Ok(position) => self.details_mut().leases[position] = lease,
            Err(_) if is_empty => {}
            Err(position) => self.details_mut().leases.insert(position, lease),
        }
    }

    /// Whether the account has no amounts, leases or constraint, like a new account.
    pub(super) fn is_blank(&self) -> bool {
        let Details { overage, lost, granted, leases, constraint, .. } = self.details();
        [self.used, *overage, *lost, *granted] == [0; 4] && leases.is_empty() && constraint.is_none()
    }

    pub(super) fn is_notice_pending(&self) -> bool {
        self.details().reached > self.details().notified || self.details().events.is_any_due()
    }
}
