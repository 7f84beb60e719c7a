//! Rejections by calendar quotas and concurrency limits, and their explanation for the client.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quota::accounts::{
    AccountCharge, AccountError, AccountManager, AccountRule, AccountStatus, RejectionReason,
};

use super::{Fault, ProblemType};

/// Why a calendar quota or a concurrency limit did not admit a request.
#[derive(Debug)]
pub struct AccountRejection {
    pub reason: RejectionReason,
    pub violations: Vec<AccountViolation>,
    /// `None`: waiting does not help, as with prepaid credit.
    pub retry_after: Option<Duration>,
}

#[derive(Clone, Debug)]
pub struct AccountViolation {
    pub rule: Arc<AccountRule>,
    pub status: AccountStatus,
    /// What the request would have reserved.
    pub amount: u64,
    /// The limit without grants, if it is less than `amount`. The next period would then reject the request
    /// too.
    insufficient_limit: Option<u64>,
    /// The state of the quota's overflow, which could not pay either.
    credit: Option<AccountStatus>,
}

impl AccountRejection {
    pub fn new(error: AccountError, charges: &[AccountCharge]) -> Self {
        let violation = |(rule, status): (Arc<AccountRule>, AccountStatus)| {
            let charge = charges.iter().find(|charge| charge.rule.limit_id == rule.limit_id);
            let amount = charge.map_or(0, |charge| charge.amount);
            AccountViolation { rule, status, amount, insufficient_limit: None, credit: None }
        };
        let violations = error.violated.into_iter().map(violation).collect();
        Self { reason: error.reason, violations, retry_after: error.retry_after }
    }

    /// Adds the credit of each exhausted quota, and removes the reset time if the request would not fit the
    /// next period either.
    ///
    /// - `may_change`: the tenant has a scheduled change, so its next period may have another limit.
    pub fn explained(
        mut self,
        charges: &[AccountCharge],
        accounts: &AccountManager,
        may_change: bool,
    ) -> Self {
        if self.reason != RejectionReason::Exhausted {
            return self;
        }

        for violation in &mut self.violations {
            // A quota that never resets has no next period.
            if violation.status.reset_s.is_none() {
                continue;
            }
            let charge = charges.iter().find(|charge| charge.rule.limit_id == violation.rule.limit_id);
            let Some(charge) = charge else { continue };

            let credit = charge.overflow.and_then(|key| accounts.usage_after_rejection(key, charge.amount));
            violation.credit = credit.as_ref().map(AccountStatus::of_credit);

            let Some(row) = accounts.usage_after_rejection(charge.key, charge.amount) else { continue };
            let required = row.quota.required_for(charge.amount);
            violation.insufficient_limit = row.limit.filter(|limit| *limit < required && !may_change);
            if violation.insufficient_limit.is_some() {
                violation.status.reset_s = None;
                self.retry_after = None;
            }
        }
        self
    }

    pub(super) fn problem_type(&self) -> ProblemType {
        match self.reason {
            RejectionReason::Exhausted => ProblemType::QuotaExhausted,
            RejectionReason::Reserved => ProblemType::QuotaReserved,
            RejectionReason::ConcurrencyExceeded => ProblemType::ConcurrencyExceeded,
            RejectionReason::Undecided | RejectionReason::ShareSpent => ProblemType::QuotaUndecided,
            RejectionReason::KeysFull => ProblemType::TooManyKeys,
            RejectionReason::Overloaded => ProblemType::Overloaded,
        }
    }

    pub(super) fn fault(&self) -> Fault {
        if self.problem_type().status().is_client_error() { Fault::Client } else { Fault::Gateway }
    }

    /// Whether the client has reached a limit. Otherwise the gateway could not check it.
    pub fn is_over_limit(&self) -> bool {
        matches!(
            self.reason,
            RejectionReason::Exhausted | RejectionReason::Reserved | RejectionReason::ConcurrencyExceeded
        )
    }
}

/// For logs and for the client: one sentence or more per quota.
impl fmt::Display for AccountRejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.reason == RejectionReason::Overloaded {
            return f.write_str("Too many requests are waiting for quotas.");
        }

        for (index, violation) in self.violations.iter().enumerate() {
            let separator = if index == 0 { "" } else { " " };
            write!(f, "{separator}Quota \"{}\" ", violation.rule.name)?;
            match self.reason {
                RejectionReason::Exhausted => violation.write_exhausted(f)?,
                RejectionReason::Reserved => f.write_str("is reserved by requests in progress.")?,
                RejectionReason::ConcurrencyExceeded => {
                    write!(
                        f,
                        "limits concurrent requests to {}.",
                        violation.status.limit.unwrap_or_default()
                    )?;
                }
                RejectionReason::KeysFull => f.write_str("has reached its maximum number of keys.")?,
                RejectionReason::ShareSpent => f.write_str(
                    "is only partly available during an outage of the gateway, and that part is used up.",
                )?,
                RejectionReason::Undecided | RejectionReason::Overloaded => {
                    f.write_str("could not be checked in time.")?
                }
            }
        }
        Ok(())
    }
}

impl AccountViolation {
    /// The quota's overflow, which could not pay either.
    pub fn credit(&self) -> Option<(&AccountRule, AccountStatus)> {
        self.rule.overflow.as_deref().zip(self.credit)
    }

    fn write_exhausted(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let unit = self.rule.unit;
        match self.insufficient_limit {
            Some(0) => write!(f, "has a limit of 0 {unit}, so waiting does not help.")?,
            Some(limit) => write!(
                f,
                "allows {} {unit} per period, but the request may cost {}, so waiting does not help.",
                unit.unscale(limit),
                unit.unscale(self.amount)
            )?,
            None => {
                self.write_remaining(f, self.status.remaining)?;
                if let Some((included, up_to)) = self.status.included.zip(self.status.limit) {
                    let [included, up_to] = [included.limit, up_to].map(|amount| unit.unscale(amount));
                    write!(f, " It includes {included} {unit}, and allows up to {up_to} with overage.")?;
                }
                match self.status.reset_s {
                    Some(seconds) => write!(f, " It resets in {}.", approximate(seconds))?,
                    None => f.write_str(" It does not reset.")?,
                }
            }
        }

        let Some((credit, status)) = self.credit() else { return Ok(()) };
        write!(f, " Prepaid quota \"{}\" ", credit.name)?;
        self.write_remaining(f, status.remaining)
    }

    fn write_remaining(&self, f: &mut fmt::Formatter<'_>, remaining: u64) -> fmt::Result {
        if !(1..self.amount).contains(&remaining) {
            return f.write_str("is exhausted.");
        }
        let unit = self.rule.unit;
        let [remaining, cost] = [remaining, self.amount].map(|amount| unit.unscale(amount));
        write!(f, "has {remaining} {unit} left, but the request may cost {cost}.")
    }
}

/// The two largest units of a duration, such as `1 h 23 min`.
fn approximate(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{} s", seconds.max(1)),
        60..3_600 => format!("{} min {} s", seconds / 60, seconds % 60),
        3_600..86_400 => format!("{} h {} min", seconds / 3_600, seconds % 3_600 / 60),
        _ => format!("{} d {} h", seconds / 86_400, seconds % 86_400 / 3_600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_shows_its_two_largest_units() {
        assert_eq!(
            [0, 59, 61, 4_979, 270_000].map(approximate),
            ["1 s", "59 s", "1 min 1 s", "1 h 22 min", "3 d 3 h"]
        );
    }
}
