//! Log commands that change accounts, and their outcomes. These types are also the stored form and the wire
//! form, so variants are only appended.

use std::sync::Arc;

use config::protocol::Feature;
use serde::{Deserialize, Serialize};

use super::admission_terms::CostByTerms;
use super::ids::{AccountId, HolderId, Minute};
use super::keyed_reports::KeyedReport;
use super::label::Label;
use super::local_usage::LocalReport;
use super::models::ModelUsage;
use super::notices::Delivered;
use crate::PROTOCOL_MIN;
use crate::idempotency::IdempotencyStatus;
use crate::ids::{Key, LimitId, RaftId};

/// The part of a log entry that concerns accounts. The calendar changes first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountsChange {
    pub calendar: Option<CalendarChange>,
    pub commands: Vec<AccountCommand>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CalendarChange {
    /// A majority of the voters' clocks has reached this minute. Ignored unless it is later than the
    /// calendar.
    Advance(Minute),
    /// An operator repairs a calendar that ran ahead. Ignored unless it is earlier than the calendar.
    SetBack(Minute),
    /// The calendar stays, and the next part of the due tenant changes and of the renames
    /// is applied.
    CatchUp,
}

/// Applying a command twice has the same effect as applying it once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountCommand {
    Register(Registration),
    Report(Report),
    Adjust(Adjustment),
    /// Only in old logs: records that webhooks were sent for these accounts, up to this share of the limit,
    /// in millionths.
    MarkNotified(Vec<(AccountId, u32)>),
    MarkDelivered(Vec<Delivered>),
    /// Takes back what is left of the quota's grant with this ID.
    Void(LimitId, Arc<str>),
    LocalReport(LocalReport),
    /// Makes the holders return their prefetch of the account, so that a void can remove it.
    Recall(AccountId),
    KeyedReport(Box<KeyedReport>),
}

impl AccountCommand {
    /// Maximum number of accounts per command.
    pub const ITEMS_MAX: usize = 512;

    /// The protocol that a node must support in order to apply this command.
    pub fn protocol(&self) -> u16 {
        if matches!(self, Self::KeyedReport(_)) {
            Feature::KeyedReports.since()
        } else if self.report_items().iter().any(|item| !item.by_terms.is_empty()) {
            Feature::KeptGrants.since()
        } else {
            PROTOCOL_MIN
        }
    }

    /// The only node that may send this command, if it belongs to one.
    pub fn node(&self) -> Option<RaftId> {
        match self {
            Self::Register(registration) => Some(registration.node),
            Self::Report(report) => Some(report.node),
            Self::LocalReport(report) => Some(report.node),
            Self::KeyedReport(report) => Some(report.node),
            Self::Adjust(_)
            | Self::MarkNotified(_)
            | Self::MarkDelivered(_)
            | Self::Void(..)
            | Self::Recall(_) => None,
        }
    }

    /// Whether it is an operator's change, whose outcome is [`AccountOutcome::Adjusted`].
    pub fn is_adjustment(&self) -> bool {
        matches!(self, Self::Adjust(_) | Self::Void(..))
    }

    /// The items of a report of any kind. Empty for other commands.
    pub(super) fn report_items(&self) -> &[ReportItem] {
        match self {
            Self::Report(report) => &report.items,
            Self::LocalReport(report) => &report.items,
            Self::KeyedReport(report) => &report.items,
            Self::Register(_)
            | Self::Adjust(_)
            | Self::MarkNotified(_)
            | Self::MarkDelivered(_)
            | Self::Void(..)
            | Self::Recall(_) => &[],
        }
    }

    /// The number of accounts that it changes.
    pub fn items(&self) -> usize {
        match self {
            Self::Register(_) => 0,
            Self::Report(_) | Self::LocalReport(_) | Self::KeyedReport(_) => self.report_items().len(),
            Self::Adjust(_) | Self::Void(..) | Self::Recall(_) => 1,
            Self::MarkDelivered(marks) => marks.len(),
            Self::MarkNotified(marks) => marks.len(),
        }
    }

    /// Whether all lists and strings are within their bounds.
    pub fn is_within_limits(&self) -> bool {
        if self.items() > Self::ITEMS_MAX || !self.report_items().iter().all(ReportItem::is_within_limits) {
            return false;
        }

        match self {
            Self::Register(_) | Self::MarkNotified(_) | Self::MarkDelivered(_) | Self::Recall(_) => true,
            Self::Void(_, id) => id.len() <= Adjustment::ID_BYTES_MAX,
            Self::Report(_) | Self::LocalReport(_) => true,
            Self::KeyedReport(report) => report.response_bytes() <= KeyedReport::RESPONSE_BYTES_MAX,
            Self::Adjust(adjustment) => {
                adjustment.id.len() <= Adjustment::ID_BYTES_MAX && adjustment.label.is_within_limits()
            }
        }
    }

    /// The sequence number of a report, or 0 for any other command.
    pub fn seq(&self) -> u64 {
        if let Self::Report(report) = self { report.seq } else { 0 }
    }
}

/// Registers a gateway process as its node's holder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registration {
    pub node: RaftId,
    /// Random. The process finds its holder by it.
    pub nonce: u128,
    /// The node's live holder. If it has another one, the registration is stale and is ignored.
    pub replaces: Option<HolderId>,
}

/// A holder's usage since its last report, and its requests for leases. It is resent unchanged until it is
/// applied.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub node: RaftId,
    pub holder: HolderId,
    /// Increases with each report of the holder.
    pub seq: u64,
    /// A version of the accounts. The holder has reported everything that it drew under older versions,
    /// and will not act on them again.
    pub synced_version: u64,
    /// The holder has reported all requests of the periods that end by this minute. It may
    /// have leases for open requests.
    pub settled_until: Minute,
    pub items: Vec<ReportItem>,
    /// The process shuts down, and holds nothing after this report.
    pub is_last: bool,
}

/// One account in a report. Amounts are in the ledger's unit of the quota. Its stored form is in
/// `layouts::report_item`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReportItem {
    pub account: AccountId,
    /// Present if the account may not exist yet.
    pub label: Option<Label>,
    pub used: u64,
    /// The cost of requests that a shadow quota would have rejected. See also [`ReportItem::waived`].
    pub overage: u64,
    /// Reserved by requests whose cost remained unknown.
    pub lost: u64,
    /// The part of `used` and `overage` that belongs to each model.
    pub models: ModelUsage,
    /// The same by the terms that admitted the requests.
    pub by_terms: CostByTerms,
    /// The part of its lease that the holder retains: open reservations, and what it has available.
    pub retained: u64,
    /// What waiting requests lack in total.
    pub needed: u64,
    /// The smallest amount that would admit a waiting request. Less is not leased. See also
    /// [`ReportItem::rejected`].
    pub needed_min: u64,
    /// What the holder would like in addition, for future requests. See also [`ReportItem::queued_since`].
    pub prefetch: u64,
}

impl ReportItem {
    /// Set in `prefetch` if that field holds [`ReportItem::queued_since`]. The field can serve both purposes,
    /// because no amount has this bit, and a holder with a queue does not prefetch.
    pub(crate) const QUEUED: u64 = 1 << 63;

    /// The second of cluster time in which the holder's oldest queued request arrived. It is
    /// sent in `prefetch`.
    pub fn queued_since(&self) -> Option<u64> {
        self.prefetch.checked_sub(Self::QUEUED)
    }

    /// An item that returns the whole lease, and reports nothing.
    pub fn empty(account: AccountId) -> Self {
        Self {
            account,
            label: None,
            used: 0,
            overage: 0,
            lost: 0,
            models: ModelUsage::default(),
            by_terms: CostByTerms::default(),
            retained: 0,
            needed: 0,
            needed_min: 0,
            prefetch: 0,
        }
    }

    /// The amount of a request that was rejected because it did not fit the account. It is
    /// sent in `needed_min`, which is otherwise unused while no request waits.
    pub fn rejected(&self) -> Option<u64> {
        if self.needed == 0 && self.needed_min > 0 { Some(self.needed_min) } else { None }
    }

    /// The size of its label and its model names.
    pub(crate) fn name_bytes(&self) -> usize {
        let label = self.label.as_ref().map_or(0, |label| label.as_bytes().len());
        label + self.models.iter().map(|(model, _)| model.len()).sum::<usize>()
    }

    fn is_within_limits(&self) -> bool {
        self.label.as_ref().is_none_or(Label::is_within_limits)
            && self.models.is_within_limits()
            && self.by_terms.is_within_limits()
    }
}

/// An operator's grant or reset, for the current period of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adjustment {
    /// The idempotency key. It is unique within the quota, and is remembered for at least 35 days.
    pub id: Arc<str>,
    pub key: Key,
    /// Used if the account does not exist yet.
    pub label: Label,
    pub kind: AdjustmentKind,
}

impl Adjustment {
    /// Maximum length of `id`.
    pub const ID_BYTES_MAX: usize = 256;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AdjustmentKind {
    /// Adds this amount to the limit.
    Grant(u64),
    /// Grants as much as makes the whole limit available again. The billed usage does not change.
    Reset,
}

/// The result of one command. A holder reads the results of its own commands from its replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountOutcome {
    None,
    Adjusted(Result<Adjusted, AdjustError>),
    /// Of a [`KeyedReport`]. [`IdempotencyStatus::Claimed`] means that this attempt is the one that is billed.
    Reported(IdempotencyStatus),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adjusted {
    /// The account that received the amount, or from which a void took it.
    pub account: AccountId,
    pub amount: u64,
    /// An earlier command with the same ID made the change.
    pub is_repeat: bool,
}

/// Why an adjustment was rejected. Nothing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum AdjustError {
    #[error("The quota does not exist, or has no `period`.")]
    UnknownQuota,
    #[error("The cluster has not agreed on the current date yet. Retry in a few seconds.")]
    NoCalendar,
    #[error("This ID was already used for a different grant or reset of the quota. Choose another ID.")]
    Conflict,
    #[error("The grants of this period would exceed the largest supported amount.")]
    Overflow,
    #[error("Too many grants and resets were made in the last 35 days.")]
    TooManyIds,
    #[error("The cluster has no room for another account.")]
    TooManyAccounts,
    #[error("The quota has no grant with this ID. `quorumgate quota grants` lists them.")]
    UnknownGrant,
    #[error("This ID belongs to a reset, which cannot be voided. Lower the tenant's limit instead.")]
    NotAGrant,
    #[error("The grant has expired with its period, so nothing is left to take back.")]
    Expired,
}
