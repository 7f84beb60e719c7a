//! Books the costs of a report to the quota service in the entry that stores its `Idempotency-Key`.
//!
//! No crash can separate the two, so a repeat finds either a record whose costs are billed, or no record and no
//! bill. The costs have been incurred, so they need no lease and no holder.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Accounts;
use super::change::ReportItem;
use super::constraint::Demand;
use super::ids::AccountId;
use crate::State;
use crate::idempotency::{CompletedCall, IdempotencyStatus};
use crate::ids::RaftId;
use crate::secret::SecretKey;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyedReport {
    /// The node that has received it.
    pub node: RaftId,
    pub call: CompletedCall,
    /// Only their accounts, labels and used amounts count.
    pub items: Vec<ReportItem>,
}

impl KeyedReport {
    /// The response lists at most eight quotas.
    pub(super) const RESPONSE_BYTES_MAX: usize = 8 << 10;

    pub(crate) fn response_bytes(&self) -> usize {
        self.call.response.bytes()
    }
}

impl State {
    /// Stores the report's key. Returns its status if the costs must not be booked.
    pub(super) fn record_report_key(&mut self, report: &KeyedReport) -> Option<IdempotencyStatus> {
        let now = self.cluster_time();
        Arc::make_mut(&mut self.records.idempotency).insert_completed(&report.call, now).err()
    }
}

impl Accounts {
    /// Must follow a [`State::record_report_key`] that has stored the key.
    pub(super) fn book_keyed_report(&mut self, report: &KeyedReport, secret: Option<SecretKey>) {
        for item in &report.items {
            self.book_reported_cost(item, secret);
        }
    }

    fn book_reported_cost(&mut self, item: &ReportItem, secret: Option<SecretKey>) {
        let Some(quota) = self.quotas.get(item.account.key.limit) else { return };
        let Some(id) = self.account_for_reported_cost(item.account) else { return };
        if quota.is_concurrency() || (quota.definition.is_fixed_window() && self.has_window_expired(id)) {
            return;
        }

        let mut account = self.open(quota, id, item.label.as_ref());
        let cost = ReportItem { used: item.used, ..ReportItem::empty(id) };
        let credit = self.book_with_credit(quota, &mut account, &cost, secret);

        if !self.has_ended(id) {
            self.update_constraint(quota, id, &mut account, Demand::Met);
        }
        self.save(id, account);
        self.save_credit(id, credit);
    }

    /// The account of the period in which the report arrived, or the current one if that bill may be final.
    fn account_for_reported_cost(&self, reported: AccountId) -> Option<AccountId> {
        if !self.is_settled(reported) {
            return Some(reported);
        }
        Some(AccountId { period: self.period_of(reported.key, 0)?, ..reported })
    }
}
