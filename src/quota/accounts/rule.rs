//! Inputs and results of the account manager.

use std::sync::Arc;
use std::time::Duration;

use config::amount::Unit;
use config::gateway::GatewayConfiguration;
use config::ids::QuotaName;
use config::quota::{Mode, Quota, QuotaKind};
use state::accounts::UsageRow;
use state::holder::{Charge, Included, RejectionReason, Status};
use state::ids::{Key, LimitId};
use state::key::limit_id;

/// When to retry if other requests hold the quota, or the ledger is unreachable.
const RETRY_SOON: Duration = Duration::from_secs(1);
/// When to retry if the ledger has no room for another account.
const RETRY_KEYS_FULL: Duration = Duration::from_mins(1);
/// Only the return of the quorum or a new period helps.
const RETRY_LOCAL_SHARE_SPENT: Duration = Duration::from_secs(10);

/// A calendar quota or a concurrency limit, compiled once for each revision. Its limits are in the replicated
/// accounts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountRule {
    pub name: QuotaName,
    pub limit_id: LimitId,
    pub unit: Unit,
    pub mode: Mode,
    pub is_concurrency: bool,
    /// See [`Charge::wait`].
    pub wait: Option<Duration>,
    /// The prepaid credit that pays when this quota is exhausted.
    pub overflow: Option<Arc<AccountRule>>,
}

impl AccountRule {
    /// Compiles a quota together with its `overflow`.
    pub fn with_overflow(quota: &Quota, document: &GatewayConfiguration) -> Self {
        let credit = quota.overflow.as_ref().and_then(|name| document.quota(name.as_str()));
        Self { overflow: credit.map(Self::compile).map(Arc::new), ..Self::compile(quota) }
    }

    pub fn compile(quota: &Quota) -> Self {
        Self {
            name: quota.name.clone(),
            limit_id: limit_id(quota),
            unit: quota.unit,
            mode: quota.mode,
            is_concurrency: quota.kind() == QuotaKind::Concurrency,
            wait: quota.wait,
            overflow: None,
        }
    }
}

/// What a request reserves in one account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountCharge {
    pub rule: Arc<AccountRule>,
    pub key: Key,
    /// The key in [`AccountRule::overflow`].
    pub overflow: Option<Key>,
    /// The worst-case cost, scaled by the rule's unit, or 1 for a concurrency slot.
    pub amount: u64,
}

impl AccountCharge {
    /// The quota that a rejection's status describes. It is the credit if the request had to wait for that.
    pub(super) fn rule_of(&self, status: Status) -> &Arc<AccountRule> {
        let is_credit = status.limit.is_some() && status.period.end().is_none();
        match &self.rule.overflow {
            Some(credit) if is_credit => credit,
            _ => &self.rule,
        }
    }

    pub(super) fn for_holder(&self) -> Charge {
        Charge {
            key: self.key,
            overflow: self.overflow,
            amount: self.amount,
            is_shadow: self.rule.mode == Mode::Shadow,
            wait: self.rule.wait,
        }
    }
}

/// The state of an account for the `RateLimit` headers. An estimate: only the decision is exact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccountStatus {
    /// The limit and the grants. `None` if unlimited or unknown.
    pub limit: Option<u64>,
    /// After this request's reservation, if it was admitted.
    pub remaining: u64,
    /// Set for a soft limit, whose `up_to` is `limit`.
    pub included: Option<Included>,
    /// Seconds until the period ends, at least 1. `None` if it has no end.
    pub reset_s: Option<u64>,
    /// The length of the period in seconds.
    pub period_s: Option<u64>,
}

impl AccountStatus {
    /// The state of prepaid credit.
    pub fn of_credit(row: &UsageRow) -> Self {
        Self {
            limit: row.limit.map(|limit| limit.saturating_add(row.granted)),
            remaining: row.remaining.unwrap_or(u64::MAX),
            included: None,
            reset_s: None,
            period_s: None,
        }
    }

    pub(super) fn new(status: Status, unix_s: u64) -> Self {
        let start_s = u64::from(status.period.start()) * 60;
        let end_s = status.period.end().map(|end| u64::from(end) * 60);
        Self {
            limit: status.limit,
            remaining: status.remaining,
            included: status.included,
            reset_s: end_s.map(|end_s| end_s.saturating_sub(unix_s).max(1)),
            period_s: end_s.map(|end_s| end_s - start_s),
        }
    }
}

/// Why a request was not admitted. Nothing was reserved.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{} quota(s) denied the request: {reason:?}", violated.len())]
pub struct AccountError {
    pub reason: RejectionReason,
    /// The quotas to which `reason` applies, at least one.
    pub violated: Vec<(Arc<AccountRule>, AccountStatus)>,
    /// `None` if prepaid credit is exhausted, since waiting does not help.
    pub retry_after: Option<Duration>,
}

impl AccountError {
    pub(super) fn new(reason: RejectionReason, violated: Vec<(Arc<AccountRule>, AccountStatus)>) -> Self {
        let retry_after = match reason {
            RejectionReason::Exhausted => latest_reset(&violated),
            RejectionReason::ShareSpent => Some(RETRY_LOCAL_SHARE_SPENT),
            RejectionReason::KeysFull => Some(RETRY_KEYS_FULL),
            RejectionReason::ConcurrencyExceeded
            | RejectionReason::Reserved
            | RejectionReason::Overloaded
            | RejectionReason::Undecided => Some(RETRY_SOON),
        };
        Self { reason, violated, retry_after }
    }
}

/// The time until all of these accounts have begun a new period. `None` if one of them never does.
fn latest_reset(violated: &[(Arc<AccountRule>, AccountStatus)]) -> Option<Duration> {
    let mut latest_s = 0;
    for (_, status) in violated {
        latest_s = status.reset_s?.max(latest_s);
    }
    Some(Duration::from_secs(latest_s))
}
