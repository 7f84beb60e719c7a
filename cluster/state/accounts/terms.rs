//! The plan and the limit under which an account is billed, and the division of its bill into `used` and `overage`.
//!
//! An amount is overage if it was above the included amount and the grants when it was booked, and still is. So an upgrade or a
//! top-up reduces the overage, but a downgrade never turns earlier usage into overage.

use config::ids::PlanName;
use config::quota::{LimitValue, Mode, Quota};
use serde::{Deserialize, Serialize};

use super::UNLIMITED;
use super::account::Account;
use super::ids::Minute;

/// An account remembers its first terms and the latest ones, up to this number.
const EARLIER_TERMS_MAX: usize = 16;

/// Amounts are in the ledger's unit of the quota.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    pub plan: Option<PlanName>,
    pub(super) limit: u64,
    /// Set for a soft limit.
    pub included: Option<u64>,
}

impl Terms {
    /// `None` if the limit does not suit the quota.
    pub(super) fn of(quota: &Quota, limit: LimitValue) -> Option<Self> {
        let amount = limit.amount()?;
        let scale = |amount| quota.unit.scale(amount);
        let limit = amount.finite().map_or(Ok(UNLIMITED), scale).ok()?;
        Some(Self { plan: None, limit, included: amount.included().map(scale).transpose().ok()? })
    }

    /// The amount beyond which requests are rejected, without grants. `None` if unlimited.
    pub fn limit(&self) -> Option<u64> {
        (self.limit != UNLIMITED).then_some(self.limit)
    }
}

/// Terms that were replaced during the account's period.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EarlierTerms {
    pub terms: Terms,
    pub until: Minute,
    /// The account's whole bill at that time.
    pub billed: u64,
}

impl Account {
    pub(super) fn terms(&self) -> Terms {
        let billing = self.billing();
        Terms { plan: billing.plan.clone(), limit: self.limit, included: billing.included }
    }

    pub(super) fn set_terms(&mut self, terms: Terms) {
        self.limit = terms.limit;
        if terms != self.terms() {
            let billing = self.billing_mut();
            billing.plan = terms.plan;
            billing.included = terms.included;
        }
    }

    /// Remembers the current terms, if `new` replaces them.
    pub(super) fn end_terms(&mut self, new: &Terms, until: Minute) {
        let terms = self.terms();
        // Accounts from before protocol 6 lack their plan.
        if terms == *new || terms == (Terms { plan: None, ..*new }) {
            return;
        }
        let billed = self.billed();
        let earlier = &mut self.billing_mut().earlier_terms;
        if earlier.len() == EARLIER_TERMS_MAX {
            earlier.remove(1);
        }
        earlier.push(EarlierTerms { terms, until, billed });
    }

    pub(super) fn billed(&self) -> u64 {
        self.used.saturating_add(self.details().overage)
    }

    /// How much can be used without overage.
    pub(super) fn covered(&self) -> u64 {
        self.billing().included.unwrap_or(self.limit).saturating_add(self.details().granted)
    }

    /// The part of [`Account::billed`] that is overage.
    pub(super) fn overage(&self) -> u64 {
        self.details()
            .overage
            .saturating_add(self.billing().overage_before_reset + self.overage_since_reset())
    }

    fn overage_since_reset(&self) -> u64 {
        self.billing().excess.min(self.used.saturating_sub(self.covered()))
    }

    /// Must precede a reset, which does not change the bill.
    pub(super) fn freeze_overage(&mut self) {
        let overage = self.overage_since_reset();
        let billing = self.billing_mut();
        billing.overage_before_reset += overage;
        billing.excess = 0;
    }

    /// Adds to the bill of a calendar quota. An overrun of an enforced hard limit is not overage.
    pub(super) fn bill(&mut self, quota: &Quota, amount: u64) {
        // Before protocol 6, every request that a shadow quota would have rejected was overage, so it is billed again here.
        let shadowed = self.details().overage;
        if shadowed > 0 {
            self.details_mut().overage = 0;
        }
        let within = self.used.max(self.covered());
        self.used = self.used.saturating_add(amount).saturating_add(shadowed);
        let is_dry_run = quota.mode == Mode::Shadow || shadowed > 0;
        if self.used > within && (is_dry_run || self.billing().included.is_some()) {
            self.add_excess(self.used - within, is_dry_run);
        }
    }

    /// The overage of a dry run is not invoiced, so it is never added to real overage. If an account has both, it counts as `used`.
    fn add_excess(&mut self, amount: u64, is_dry_run: bool) {
        let billing = self.billing_mut();
        if billing.is_dry_run != is_dry_run {
            if is_dry_run && (billing.excess > 0 || billing.overage_before_reset > 0) {
                return;
            }
            billing.is_dry_run = is_dry_run;
            billing.excess = 0;
            billing.overage_before_reset = 0;
        }
        billing.excess += amount;
    }
}
