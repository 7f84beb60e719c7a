//! Books a cost under the terms that admitted its request (docs/internals/accounts.md, "Costs under replaced terms").
//!
//! A node admits 30 requests under a soft limit that is used up, and a hard limit replaces it before the node
//! reports them. They are still overage. Likewise, an unlimited plan pays for what it has admitted, and not the
//! grant that outlasts it. Only the node knows by which terms it has admitted, so its reports name them.

use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::Accounts;
use super::account::Account;
use super::balance::Position;
use super::billing_terms::Terms;
use super::change::ReportItem;
use super::quotas::AccountQuota;
use super::references::Amounts;

/// The costs of requests by the terms that admitted them. An entry of 0 stands for requests that have only a
/// loss. Any other cost is booked under the account's current terms.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CostByTerms(SmallVec<(Amounts, u64), 1>);

impl CostByTerms {
    /// Maximum number of different terms.
    const TERMS_MAX: usize = 4;

    pub(crate) fn add(&mut self, terms: Amounts, cost: u64) {
        if let Some((_, total)) = self.0.iter_mut().find(|(known, _)| *known == terms) {
            *total = total.saturating_add(cost);
        } else if self.0.len() < Self::TERMS_MAX {
            self.0.push((terms, cost));
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The costs under terms that pay for more than the `current` ones.
    pub(crate) fn before_downgrade(&self, current: Amounts) -> impl Iterator<Item = u64> {
        let higher =
            self.0.iter().filter(move |(terms, _)| terms.included_or_limit() > current.included_or_limit());
        higher.map(|(_, cost)| *cost)
    }

    pub(super) fn is_within_limits(&self) -> bool {
        self.0.len() <= Self::TERMS_MAX
    }
}

/// The terms under which to book a cost that `admitted` has admitted. `None` for the `current` ones.
///
/// An upgrade also pays for the usage before it, so the result never includes less than the current terms.
fn booking_terms(admitted: Amounts, current: Amounts) -> Option<Amounts> {
    let included = admitted.included_or_limit().max(current.included_or_limit());
    let terms = if admitted.included.is_some() {
        Amounts { limit: admitted.limit.max(current.limit), included: Some(included) }
    } else if included > current.included_or_limit() {
        admitted
    } else {
        current
    };
    if terms == current { None } else { Some(terms) }
}

impl ReportItem {
    /// Splits the item into one for the `current` terms, which keeps the losses, and one for each of the replaced
    /// terms that matter. `None` if there are no such terms.
    pub(super) fn split_by_terms(&self, current: Amounts) -> Option<(Self, Vec<(Amounts, Self)>)> {
        let mut rest: Option<Self> = None;
        let mut replaced = Vec::new();
        for &(admitted, cost) in &self.by_terms.0 {
            let Some(terms) = booking_terms(admitted, current) else { continue };

            let whole = rest.as_ref().unwrap_or(self);
            let kept = whole.cost().saturating_sub(cost);
            let part = Self {
                used: whole.cost() - kept,
                models: whole.models.beyond(kept),
                ..Self::empty(self.account)
            };
            replaced.push((terms, part));
            rest = Some(whole.with_cost(kept));
        }
        Some((rest?, replaced))
    }
}

impl Account {
    pub(super) fn amounts(&self) -> Amounts {
        Amounts { limit: self.limit, included: self.included }
    }

    /// Changes the limit for the time of a booking. Unlike a change of the terms, it does not appear on the bill.
    pub(super) fn switch_amounts(&mut self, quota: &AccountQuota, Amounts { limit, included }: Amounts) {
        let terms = Terms { limit, included, ..self.terms() };
        self.record_limit_before(quota, &terms);
        self.set_terms(terms);
    }
}

impl Accounts {
    /// The terms to report with the cost of a request that is admitted by `position` now. `None` if the cost
    /// follows the account's terms.
    #[inline]
    pub(crate) fn admission_terms(&self, position: &Position<'_>) -> Option<Amounts> {
        if !self.keeps_grants() || !position.quota.records_usage() || self.has_outdated_terms(position) {
            return None;
        }
        Some(position.amounts())
    }

    /// Whether the tenant may still have terms that belong to another period, because the backlog of scheduled
    /// changes has not reached it. They must not affect this period's bill.
    #[inline]
    fn has_outdated_terms(&self, position: &Position<'_>) -> bool {
        if self.replay.horizon.has_pending_set_back {
            return true;
        }

        let Some(directory) = &self.directory else { return false };
        let start = position.period.start().min(self.calendar.minute);
        if directory.first_scheduled.is_none_or(|at| at > start) {
            return false;
        }

        // Without a record, only the hash of the tenant is known.
        let Some(record) = self.tenants.get(position.id.key.tenant) else { return true };
        directory.tenants.scheduled(&record.id).is_some_and(|change| change.at <= start)
    }
}
