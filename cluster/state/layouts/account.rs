//! An [`Account`] in snapshots and in the digest.
//!
//! | layout | from protocol | content |
//! | --- | --- | --- |
//! | [`AccountV1`] | 4 | usage, leases, grants and thresholds |
//! | [`BillingV1`], beside it | 6 | plan, soft limit, overage and events |
//! | parts of their own | 9 | `settled_losses` and `paid_by_credit` |
//! | none | 10 | `pledged`, which is derived from the pledges |
//! | [`BlockV1`](super::block::BlockV1) | 11 | all of the above and `standing`; fixed windows keep the older layouts |
//! | [`KeptGrantsV1`], after the rows of a block | 12 | `earlier_limits` and `grant_transfer` |

use config::ids::PlanName;
use serde::{Deserialize, Serialize};

use crate::accounts::account::{Account, Constraint, Details, Lease};
use crate::accounts::earlier_limits::EarlierLimits;
use crate::accounts::grant_transfer::GrantTransfer;
use crate::accounts::notices::{EventState, Events, Shortfall};
use crate::accounts::{AccountId, EarlierTerms, HolderId, Label, Minute, ModelUsage, SettledLosses, Terms};
use crate::digest::Digester;
use crate::ids::ClusterTime;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountV1 {
    label: Label,
    limit: u64,
    used: u64,
    crashes: u32,
    details: Option<DetailsV1>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct DetailsV1 {
    overage: u64,
    overage_at: Minute,
    lost: u64,
    granted: u64,
    restored: u64,
    leases: Vec<Lease>,
    constraint: Option<Constraint>,
    models: ModelUsage,
    reached: u32,
    notified: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BillingV1 {
    plan: Option<PlanName>,
    included: Option<u64>,
    earlier_terms: Vec<EarlierTerms>,
    excess: u64,
    overage_before_reset: u64,
    is_shadow_overage: bool,
    events: Events,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeptGrantsV1 {
    earlier_limits: EarlierLimits,
    grant_transfer: GrantTransfer,
}

impl KeptGrantsV1 {
    /// `None` if both fields are at their defaults.
    pub(super) fn of(&Details { earlier_limits, grant_transfer, .. }: &Details) -> Option<Self> {
        let is_default = earlier_limits == EarlierLimits::NONE && grant_transfer == GrantTransfer::NONE;
        if is_default { None } else { Some(Self { earlier_limits, grant_transfer }) }
    }

    pub(super) fn restore_into(self, details: &mut Details) {
        details.earlier_limits = self.earlier_limits;
        details.grant_transfer = self.grant_transfer;
    }
}

impl From<&Account> for AccountV1 {
    fn from(account: &Account) -> Self {
        Self {
            label: account.label.clone(),
            limit: account.limit,
            used: account.used,
            crashes: account.crashes,
            details: DetailsV1::of(account.details()),
        }
    }
}

impl AccountV1 {
    pub(crate) fn restore(self, billing: Option<BillingV1>) -> Account {
        let mut account = Account::new(self.label, Terms { plan: None, limit: self.limit, included: None });
        account.used = self.used;
        account.crashes = self.crashes;

        if let Some(details) = self.details {
            details.restore_into(account.details_mut());
        }
        if let Some(billing) = billing {
            billing.restore_into(&mut account);
        }
        account
    }
}

impl DetailsV1 {
    /// Whether the layout and the digest have these details. Settled losses and pledges count, although the
    /// layout has no field for them.
    fn is_present(details: &Details) -> bool {
        [details.overage, details.lost, details.granted, details.restored, details.pledged] != [0; 5]
            || [details.overage_at, details.reached, details.notified] != [0; 3]
            || details.settled_losses != SettledLosses::NONE
            || details.constraint.is_some()
            || !details.leases.is_empty()
            || !details.models.is_empty()
    }

    fn of(details: &Details) -> Option<Self> {
        if !Self::is_present(details) {
            return None;
        }

        Some(Self {
            overage: details.overage,
            overage_at: details.overage_at,
            lost: details.lost,
            granted: details.granted,
            restored: details.restored,
            leases: details.leases.clone(),
            constraint: details.constraint,
            models: details.models.clone(),
            reached: details.reached,
            notified: details.notified,
        })
    }

    fn restore_into(self, details: &mut Details) {
        details.overage = self.overage;
        details.overage_at = self.overage_at;
        details.lost = self.lost;
        details.granted = self.granted;
        details.restored = self.restored;
        details.leases = self.leases;
        details.constraint = self.constraint;
        details.models = self.models;
        details.reached = self.reached;
        details.notified = self.notified;
    }
}

impl BillingV1 {
    /// `None` if every field is at its default, and credit has paid nothing for the account.
    pub(crate) fn of(account: &Account) -> Option<Self> {
        let details = account.details();
        let billing = Self {
            plan: account.plan.clone(),
            included: account.included,
            earlier_terms: details.earlier_terms.clone(),
            excess: details.excess,
            overage_before_reset: details.overage_before_reset,
            is_shadow_overage: details.is_shadow_overage,
            events: details.events,
        };

        let has_terms = billing.plan.is_some() || billing.included.is_some();
        if has_terms || billing.has_details() || details.paid_by_credit > 0 { Some(billing) } else { None }
    }

    /// Whether it has a value that an account keeps in its [`Details`].
    fn has_details(&self) -> bool {
        !self.earlier_terms.is_empty()
            || self.excess > 0
            || self.overage_before_reset > 0
            || self.is_shadow_overage
            || self.events != Events::NONE
    }

    fn restore_into(self, account: &mut Account) {
        if self.has_details() {
            let details = account.details_mut();
            details.earlier_terms = self.earlier_terms;
            details.excess = self.excess;
            details.overage_before_reset = self.overage_before_reset;
            details.is_shadow_overage = self.is_shadow_overage;
            details.events = self.events;
        }
        account.plan = self.plan;
        account.included = self.included;
    }
}

impl Account {
    pub(crate) fn digest(&self, id: AccountId) -> u64 {
        let mut digester = Digester::new();
        id.digest(&mut digester);
        digester.bytes(self.label.as_bytes());
        digester.number(self.limit).number(self.used).number(self.crashes.into());

        let details = self.details();
        if DetailsV1::is_present(details) {
            digest_details(details, &mut digester);
        }
        digester.unless_default(&self.standing).unless_default(&details.paid_by_credit);
        digester.unless_default(&BillingV1::of(self)).unless_default(&KeptGrantsV1::of(details)).finish()
    }
}

fn digest_details(details: &Details, into: &mut Digester) {
    into.number(details.overage).number(details.lost).number(details.granted).number(details.restored);
    into.number(details.reached.into()).number(details.notified.into()).number(details.overage_at.into());
    into.unless_default(&details.settled_losses);

    if let Some(constraint) = details.constraint {
        into.number(constraint.version).number(constraint.since.0);
    }
    for lease in &details.leases {
        into.number(lease.holder.0).number(lease.amount).number(lease.waiting_since.unwrap_or(0));
    }
    for (model, amount) in details.models.iter() {
        into.bytes(model.as_bytes()).number(amount);
    }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Lease")]
struct LeaseV1 {
    holder: HolderId,
    amount: u64,
    waiting_since: Option<u64>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Constraint")]
struct ConstraintV1 {
    version: u64,
    since: ClusterTime,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "SettledLosses")]
struct SettledLossesV1 {
    waived: u64,
    deducted: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Terms")]
struct TermsV1 {
    plan: Option<PlanName>,
    limit: u64,
    included: Option<u64>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "EarlierTerms")]
struct EarlierTermsV1 {
    terms: Terms,
    until: Minute,
    billed: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Events")]
struct EventsV1 {
    round: u32,
    baseline: u64,
    shortfall: Option<Shortfall>,
    exhausted: EventState,
    finalized: EventState,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "EventState")]
enum EventStateV1 {
    Idle,
    Due,
    Delivered,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Shortfall")]
struct ShortfallV1 {
    amount: u64,
    remaining: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "EarlierLimits")]
struct EarlierLimitsV1 {
    used: u64,
    consumed: u64,
    beyond: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "GrantTransfer")]
struct GrantTransferV1 {
    is_source: bool,
    left_behind: u64,
}

stored_as! {
    EarlierLimits => EarlierLimitsV1,
    GrantTransfer => GrantTransferV1,
    Lease => LeaseV1,
    Constraint => ConstraintV1,
    SettledLosses => SettledLossesV1,
    Terms => TermsV1,
    EarlierTerms => EarlierTermsV1,
    Events => EventsV1,
    EventState => EventStateV1,
    Shortfall => ShortfallV1,
}
