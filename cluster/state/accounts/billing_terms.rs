//! The plan and the limit under which an account is billed, and their changes during its period.

use config::ids::PlanName;
use config::quota::{LimitValue, Quota};

use super::account::Account;
use super::ids::{Minute, PeriodId};
use super::overrides::TenantOverride;
use super::quotas::AccountQuota;
use super::{Accounts, UNLIMITED};
use crate::ids::Key;

/// An account remembers its first terms and the latest ones, up to this number.
const EARLIER_TERMS_MAX: usize = 16;

/// Amounts are in the ledger's unit of the quota.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Terms {
    pub plan: Option<PlanName>,
    pub(crate) limit: u64,
    /// Set for a soft limit.
    pub included: Option<u64>,
}

impl Terms {
    /// Converts a configured limit to the ledger's unit. `None` if the limit does not suit the quota.
    pub(crate) fn of(quota: &Quota, limit: LimitValue) -> Option<Self> {
        let amount = limit.amount()?;
        let limit = match amount.finite() {
            Some(limit) => quota.unit.scale(limit).ok()?,
            None => UNLIMITED,
        };
        let included = match amount.included() {
            Some(included) => Some(quota.unit.scale(included).ok()?),
            None => None,
        };
        Some(Self { plan: None, limit, included })
    }

    /// The amount beyond which requests are rejected, without grants. `None` if unlimited.
    pub fn limit(&self) -> Option<u64> {
        (self.limit != UNLIMITED).then_some(self.limit)
    }
}

/// Terms that were replaced during the account's period.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EarlierTerms {
    pub terms: Terms,
    pub until: Minute,
    /// The account's whole bill at that time.
    pub billed: u64,
}

impl TenantOverride {
    /// The terms of the period that ended at `end`, if they were recorded before a change.
    ///
    /// - `includes_closed`: selects the closed periods whose terms count.
    pub(super) fn recorded_terms(
        &self,
        end: Minute,
        includes_closed: impl Fn(PeriodId) -> bool,
    ) -> Option<&Terms> {
        let closed = self
            .closed
            .iter()
            .filter(|closed| includes_closed(closed.id))
            .map(|closed| (closed.end, &closed.terms));
        let previous = self.previous.as_deref().map(|(until, terms)| (*until, terms));

        let later = closed.chain(previous).filter(|(until, _)| *until >= end);
        later.min_by_key(|(until, _)| *until).map(|(_, terms)| terms)
    }
}

impl Accounts {
    /// The terms with which a key's period ended, for an account whose first report arrives after that.
    /// For a quota whose overrides hold copies.
    pub(crate) fn terms_at_end(&self, quota: &AccountQuota, key: Key, end: Minute) -> Terms {
        let tenant = quota.overrides.of(key.tenant);
        let terms =
            tenant.recorded_terms(end, |_| true).cloned().unwrap_or_else(|| quota.terms(key, tenant.view()));
        if self.old_rules().before_subscriptions() || !quota.definition.is_per_client() {
            return terms;
        }

        // An API key's own limit has precedence over that of its tenant.
        let api_key = quota.overrides.of(key.value);
        match (api_key.recorded_terms(end, |_| true), api_key.limit) {
            (Some(recorded), _) => Terms { plan: terms.plan, ..*recorded },
            (None, Some(limit)) => Terms { plan: terms.plan, limit, included: api_key.included },
            (None, None) => terms,
        }
    }
}

impl Account {
    pub(super) fn terms(&self) -> Terms {
        Terms { plan: self.plan.clone(), limit: self.limit, included: self.included }
    }

    pub(super) fn has_soft_limit(&self) -> bool {
        self.included.is_some()
    }

    pub(super) fn included_or_limit(&self) -> u64 {
        self.included.unwrap_or(self.limit)
    }

    #[inline]
    pub(super) fn has_amounts(&self, limit: u64, included: Option<u64>) -> bool {
        self.limit == limit && self.included == included
    }

    pub(super) fn set_terms(&mut self, terms: Terms) {
        self.plan = terms.plan;
        self.limit = terms.limit;
        self.included = terms.included;
    }

    /// Adds the current terms and the bill so far to `earlier_terms`, if `new` differs. It does not set
    /// `new`.
    pub(super) fn archive_terms_if_changed(&mut self, new: &Terms, until: Minute) {
        let terms = self.terms();
        // Accounts from before protocol 6 lack their plan, so filling it in is not a change of terms.
        let new_without_plan = Terms { plan: None, ..*new };
        if terms == *new || terms == new_without_plan {
            return;
        }

        let billed = self.billed();
        let earlier = &mut self.details_mut().earlier_terms;
        if earlier.len() == EARLIER_TERMS_MAX {
            // The terms with which the account began are always kept.
            earlier.remove(1);
        }
        earlier.push(EarlierTerms { terms, until, billed });
    }
}
