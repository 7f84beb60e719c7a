//! The snapshot parts of calendar quotas and concurrency limits. `accounts::snapshot` writes and restores
//! them.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::account::{AccountV1, BillingV1};
use super::block::BlockV1;
use super::quota::{OverrideBillingV1, OverrideV1, QuotaHistoryV1, ScheduleV1};
use super::receipt::{GrantEntryV1, ReceiptV1};
use super::terms_parts::TermsPartV1;
use crate::accounts::absences::Absences;
use crate::accounts::calendar::Calendar;
use crate::accounts::closed_periods::ClosedPeriod;
use crate::accounts::history::HistorySweep;
use crate::accounts::holders::Holders;
use crate::accounts::pledges::Pledge;
use crate::accounts::retention::Retention;
use crate::accounts::sweep::Sweep;
use crate::accounts::{
    AccountId, AdjustmentId, CalendarJump, Gap, HolderId, HolderRecord, Minute, SettledLosses,
};
use crate::ids::{ClusterTime, Key, LimitId, RaftId};
use crate::secret::SecretKey;

/// Variants are only appended. `Overrides`, `Accounts`, `Receipts`, `AccountsV2` and `PaidByCredit` occur
/// only in old snapshots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountsPartV1 {
    Head(Box<AccountsHeadV1>),
    /// A quota, with its definition as canonical JSON.
    Quota(LimitId, String, ScheduleV1),
    /// Overrides of a preceding quota, by tenant hash.
    Overrides(LimitId, Vec<(u64, OverrideV1)>),
    Accounts(Vec<(AccountId, AccountV1)>),
    Receipts(Vec<(AdjustmentId, ReceiptV1)>),
    /// The accounts follow the rules of protocol 6, which introduced this variant and the next four.
    Billing(Vec<Gap>),
    QuotaHistory(LimitId, QuotaHistoryV1),
    OverridesV2(LimitId, Vec<(u64, OverrideV1, OverrideBillingV1)>),
    AccountsV2(Vec<(AccountId, AccountV1, Option<BillingV1>)>),
    ReceiptsV2(Vec<(AdjustmentId, ReceiptV1, GrantEntryV1)>),
    /// Protocol 9 introduced this variant and the next seven.
    LargeDrawsFrom(Minute),
    FixedWindows(Vec<(AccountId, AccountV1, Option<BillingV1>)>),
    FixedWindowCursor(AccountId),
    Journals(Arc<Vec<(u128, u64)>>),
    /// The accounts follow the rules of protocol 9 for waived losses.
    Waivers,
    /// Of preceding accounts.
    SettledLosses(Vec<(AccountId, SettledLosses)>),
    /// The closed periods of a preceding override.
    ClosedPeriods(LimitId, u64, Vec<ClosedPeriod>),
    /// What credit has paid for preceding accounts.
    PaidByCredit(Vec<(AccountId, u64)>),
    /// The accounts follow the rules of protocol 10, which introduced this variant and the next two.
    CreditPledges(SecretKey, Absences),
    /// To and from preceding accounts.
    Pledges(Vec<(AccountId, Pledge)>),
    PledgeCursor(AccountId),
    /// A block for each open account.
    OpenAccounts(Vec<BlockV1>),
    /// Packed final accounts.
    History(Vec<BlockV1>),
    HistorySweep(HistorySweep),
    /// What the preceding quotas need in order to look up terms.
    Terms(TermsPartV1),
    /// Of a preceding quota. Protocol 12 introduced this variant and the next.
    Retention(LimitId, Retention),
    /// The serial of the last change of terms that could take a grant.
    KeepsGrantsAfter(u64),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountsHeadV1 {
    pub(crate) version: u64,
    pub(crate) constrained_version: u64,
    pub(crate) now: ClusterTime,
    pub(crate) calendar: Calendar,
    pub(crate) holders: Holders,
    pub(crate) sweep: Sweep,
    pub(crate) receipt_cursor: Option<AdjustmentId>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Calendar")]
struct CalendarV1 {
    minute: Minute,
    final_until: Minute,
    last_jump: Option<CalendarJump>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "CalendarJump")]
struct CalendarJumpV1 {
    from: Minute,
    to: Minute,
    at: ClusterTime,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Holders")]
struct HoldersV1 {
    records: Vec<HolderRecord>,
    last_id: HolderId,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "HolderRecord")]
struct HolderRecordV1 {
    id: HolderId,
    node: RaftId,
    nonce: u128,
    seq: u64,
    synced_version: u64,
    settled_until: Minute,
    first_minute: Minute,
    last_minute: Minute,
    reported_at: ClusterTime,
    may_draw: bool,
    has_crashed: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Sweep")]
struct SweepV1 {
    after: Option<AccountId>,
    final_until: Minute,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Gap")]
struct GapV1 {
    from: Minute,
    to: Option<Minute>,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Absences")]
struct AbsencesV1 {
    holders: Vec<HolderId>,
    minute_began_at: ClusterTime,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Pledge")]
struct PledgeV1 {
    credit: Key,
    amount: u64,
}

stored_as! {
    Calendar => CalendarV1,
    CalendarJump => CalendarJumpV1,
    Holders => HoldersV1,
    HolderRecord => HolderRecordV1,
    Sweep => SweepV1,
    Gap => GapV1,
    Absences => AbsencesV1,
    Pledge => PledgeV1,
}
