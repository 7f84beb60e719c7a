//! Inputs and results of the account manager.

use std::sync::Arc;
use std::time::Duration;

use config::amount::Unit;
use config::ids::QuotaName;
use config::quota::{Mode, Quota, QuotaKind};
use state::holder::{Charge, RejectionReason, Status};
use state::ids::{Key, LimitId};
use state::key::limit_id;

/// When to retry if other requests hold the quota, or the ledger is unreachable.
const RETRY_SOON: Duration = Duration::from_secs(1);
/// When to retry if the ledger has no room for another account.
const RETRY_KEYS_FULL: Duration = Duration::from_secs(60);

/// A calendar quota or a concurrency limit, compiled once for each revision. Its limits are in the replicated accounts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountRule {
    pub name: QuotaName,
    pub limit_id: LimitId,
    pub unit: Unit,
    pub mode: Mode,
    pub is_concurrency: bool,
    /// See [`Charge::wait`].
    pub wait: Option<Duration>,
}

impl AccountRule {
    pub fn compile(quota: &Quota) -> Self {
        Self {
            name: quota.name.clone(),
            limit_id: limit_id(quota),
            unit: quota.unit,
            mode: quota.mode,
            is_concurrency: quota.kind() == QuotaKind::Concurrency,
            wait: quota.wait,
        }
    }
}

/// What a request reserves in one account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountCharge {
    pub rule: Arc<AccountRule>,
    pub key: Key,
    /// The worst-case cost, scaled by the rule's unit, or 1 for a concurrency slot.
    pub amount: u64,
}

impl AccountCharge {
    pub(super) fn for_holder(&self) -> Charge {
        Charge {
            key: self.key,
            overflow: None,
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
    /// Seconds until the period ends, at least 1. `None` if it has no end.
    pub reset_s: Option<u64>,
    /// The length of the period in seconds.
    pub period_s: Option<u64>,
}

impl AccountStatus {
    pub(super) fn new(status: Status, unix_s: u64) -> Self {
        let start_s = u64::from(status.period.start()) * 60;
        let end_s = status.period.end().map(|end| u64::from(end) * 60);
        Self {
            limit: status.limit,
            remaining: status.remaining,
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
            RejectionReason::Exhausted => {
                let latest =
                    violated.iter().try_fold(0, |latest: u64, (_, status)| Some(latest.max(status.reset_s?)));
                latest.map(Duration::from_secs)
            }
            RejectionReason::KeysFull => Some(RETRY_KEYS_FULL),
            RejectionReason::ConcurrencyExceeded
            | RejectionReason::Reserved
            | RejectionReason::Overloaded
            | RejectionReason::Undecided => Some(RETRY_SOON),
        };
        Self { reason, violated, retry_after }
    }
}
