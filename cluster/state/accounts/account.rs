//! One stored account. Most accounts have only a label and a usage, so everything else is allocated on
//! demand.

use std::sync::Arc;

use config::ids::PlanName;
use serde::{Deserialize, Serialize};

use super::billing_terms::{EarlierTerms, Terms};
use super::ids::{AccountId, HolderId, Minute};
use super::label::Label;
use super::losses::SettledLosses;
use super::models::ModelUsage;
use super::notices::Events;
use crate::digest::Digester;
use crate::ids::ClusterTime;

/// This is also the layout in snapshots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    pub(super) label: Label,
    /// The effective limit when the account was last updated during its period. It applies once the period
    /// has ended.
    pub(super) limit: u64,
    /// What is billed and counts against the limit, including the overage of a soft limit.
    pub(super) used: u64,
    /// The number of crashed holders whose draw the account has lost. Recorded once the period is final, so
    /// that those holders can be forgotten.
    pub(super) crashes: u32,
    details: Option<Arc<Details>>,
    /// Snapshots store it beside the account.
    #[serde(skip)]
    pub(super) billing: Option<Arc<Billing>>,
}

/// What an account records from protocol 6. This is also the layout in snapshots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Billing {
    pub(super) plan: Option<PlanName>,
    pub(super) included: Option<u64>,
    /// Oldest first.
    pub(super) earlier_terms: Vec<EarlierTerms>,
    /// What was beyond [`Account::covered`] when it was booked, since the last reset.
    pub(super) excess: u64,
    pub(super) overage_before_reset: u64,
    /// Whether `excess` and `overage_before_reset` were booked in shadow mode.
    pub(super) is_shadow_overage: bool,
    pub(super) events: Events,
    /// What was billed to the key's credit instead of this account. Snapshots store it separately.
    #[serde(skip)]
    pub(super) paid_by_credit: u64,
}

static NO_BILLING: Billing = Billing {
    plan: None,
    included: None,
    earlier_terms: Vec::new(),
    excess: 0,
    overage_before_reset: 0,
    is_shadow_overage: false,
    events: Events::NONE,
    paid_by_credit: 0,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Details {
    /// What a shadow quota would have rejected. From protocol 6, only concurrency limits add to it.
    pub overage: u64,
    /// The calendar when overage was last booked.
    pub overage_at: Minute,
    pub lost: u64,
    /// A part of `lost`. Snapshots store it separately.
    #[serde(skip)]
    pub settled_losses: SettledLosses,
    pub granted: u64,
    /// The part of `granted` that came from resets.
    pub restored: u64,
    /// Sorted by holder.
    pub leases: Vec<Lease>,
    /// In prepaid credit: the sum of its pledges to other accounts. It is derived from their table.
    #[serde(skip)]
    pub pledged: u64,
    pub constraint: Option<Constraint>,
    pub models: ModelUsage,
    /// The highest share of `notify_at` that the usage has reached, in millionths.
    pub reached: u32,
    /// The highest share for which webhooks were sent.
    pub notified: u32,
}

static NO_DETAILS: Details = Details {
    overage: 0,
    overage_at: 0,
    lost: 0,
    settled_losses: SettledLosses::NONE,
    granted: 0,
    restored: 0,
    leases: Vec::new(),
    pledged: 0,
    constraint: None,
    models: ModelUsage::EMPTY,
    reached: 0,
    notified: 0,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Lease {
    pub holder: HolderId,
    pub amount: u64,
    /// For concurrency slots: the version since which the holder has waited without receiving one. For a
    /// budget: [`ReportItem::queued_since`](super::ReportItem::queued_since).
    pub waiting_since: Option<u64>,
}

/// Marks an account that is nearly used up. Holders stop drawing, and return what they do not need.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Constraint {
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

    fn digest(&self, into: &mut Digester) {
        into.number(self.overage).number(self.lost).number(self.granted).number(self.restored);
        into.number(self.reached.into()).number(self.notified.into()).number(self.overage_at.into());
        into.unless_default(&self.settled_losses);

        if let Some(constraint) = self.constraint {
            into.number(constraint.version).number(constraint.since.0);
        }
        for lease in &self.leases {
            into.number(lease.holder.0).number(lease.amount).number(lease.waiting_since.unwrap_or(0));
        }
        for (model, amount) in self.models.iter() {
            into.bytes(model.as_bytes()).number(amount);
        }
    }
}

impl Account {
    pub(super) fn new(label: Label, terms: Terms) -> Self {
        let mut account = Self { label, limit: 0, used: 0, crashes: 0, details: None, billing: None };
        account.set_terms(terms);
        account
    }

    pub(super) fn billing(&self) -> &Billing {
        self.billing.as_deref().unwrap_or(&NO_BILLING)
    }

    pub(super) fn billing_mut(&mut self) -> &mut Billing {
        Arc::make_mut(self.billing.get_or_insert_with(|| Arc::new(NO_BILLING.clone())))
    }

    pub(super) fn details(&self) -> &Details {
        self.details.as_deref().unwrap_or(&NO_DETAILS)
    }

    pub(super) fn details_mut(&mut self) -> &mut Details {
        Arc::make_mut(self.details.get_or_insert_with(|| Arc::new(NO_DETAILS.clone())))
    }

    pub(super) fn limit_with_grants(&self) -> i128 {
        i128::from(self.limit) + i128::from(self.details().granted)
    }

    /// Frees the details if they are all at their defaults.
    pub(super) fn compact(&mut self) {
        self.details.take_if(|details| **details == NO_DETAILS);
        self.billing.take_if(|billing| **billing == NO_BILLING);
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
        self.details().reached > self.details().notified || self.billing().events.is_any_due()
    }

    pub(super) fn digest(&self, id: AccountId) -> u64 {
        let mut digester = Digester::new();
        id.digest(&mut digester);
        digester.bytes(self.label.as_bytes());
        digester.number(self.limit).number(self.used).number(self.crashes.into());
        if let Some(details) = &self.details {
            details.digest(&mut digester);
        }
        digester.unless_default(&self.billing().paid_by_credit);
        digester.unless_default(&self.billing).finish()
    }
}
