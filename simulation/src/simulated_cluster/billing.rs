//! The operator's billing system: grants and resets quotas, reads final periods, and reads all usage at the end of
//! the run.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use api::usage::{self, GrantRequest, ResetRequest, UsageKey, UsageQuery, UsageRow};

use super::http::call_admin_api;
use super::operator::{Operator, POLL_TIMEOUT, RETRY_INTERVAL};
use crate::history::event::{Adjustment, Event};
use crate::machine::addresses::{HostNumber, OPERATOR};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const ADJUSTMENT_ATTEMPTS: usize = 10;
/// An adjustment is sent again this long after it succeeded, as a payment provider's webhook may be.
const REPEAT_AFTER: Duration = Duration::from_millis(1_500);

impl Operator {
    /// Starts the adjustments that faults order.
    pub(super) async fn execute_adjustments(self) {
        loop {
            let ordered = std::mem::take(&mut *self.adjustments.lock().expect("the lock is not poisoned"));
            for adjustment in ordered {
                tokio::spawn(self.clone().adjust(adjustment));
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn adjust(self, adjustment: Adjustment) {
        self.recorder.record(Event::AdjustmentSent(adjustment.clone()));
        if self.send_adjustment(&adjustment, 0).await.is_none() {
            return self.recorder.skip(format!("{adjustment:?}, which no node accepted"));
        }
        self.recorder.record(Event::AdjustmentAccepted { id: adjustment.id });
        tokio::time::sleep(REPEAT_AFTER).await;
        if self.send_adjustment(&adjustment, 1).await.is_some() {
            self.recorder.count("grants and resets repeated", 1);
        }
    }

    /// Tries each node in turn. `None` if none accepted it.
    async fn send_adjustment(&self, adjustment: &Adjustment, first_turn: usize) -> Option<()> {
        let id = format!("order-{}", adjustment.id);
        let key = UsageKey { tenant: Some(adjustment.tenant.clone()), ..UsageKey::default() };
        let call = match adjustment.grant {
            Some(amount) => usage::GRANT.with_body(&GrantRequest { id, key, amount: amount.to_string() }),
            None => usage::RESET.with_body(&ResetRequest { id: Some(id), key }),
        };
        let call = call.path(&adjustment.quota);
        for turn in first_turn..first_turn + ADJUSTMENT_ATTEMPTS {
            if call_admin_api(&self.network, OPERATOR, self.member(turn), &call, POLL_TIMEOUT).await.is_ok() {
                return Some(());
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        None
    }

    /// Records every final row that is new or has changed, until the audit is due.
    pub(super) async fn watch_usage(self) {
        let mut recorded = BTreeMap::new();
        for turn in 0.. {
            let node = self.member(turn);
            if self.audit_due.load(Ordering::Relaxed) {
                if self.audit(node).await.is_some() {
                    return self.audited.store(true, Ordering::Relaxed);
                }
            } else if let Some((rows, _)) = self.usage(node, "previous").await {
                for row in rows.into_iter().filter(|row| row.is_final) {
                    let account = (row.quota.clone(), row.key.clone(), row.period.clone());
                    if recorded.insert(account, row.clone()).as_ref() != Some(&row) {
                        self.recorder.record(Event::UsageRead(Box::new(row)));
                    }
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Records all usage. `None` if the node's copy may be stale.
    async fn audit(&self, node: HostNumber) -> Option<()> {
        self.recorder.record(Event::AuditBegan);
        let (rows, _) = self.usage(node, "all").await.filter(|(_, is_current)| *is_current)?;
        rows.into_iter().for_each(|row| self.recorder.record(Event::UsageRead(Box::new(row))));
        self.recorder.record(Event::AuditEnded);
        Some(())
    }

    /// All pages of a node's usage, and whether a majority confirmed them.
    async fn usage(&self, node: HostNumber, period: &str) -> Option<(Vec<UsageRow>, bool)> {
        let mut query = UsageQuery { period: Some(period.to_owned()), ..UsageQuery::default() };
        let mut rows = Vec::new();
        let mut is_current = true;
        loop {
            let call = usage::LIST_USAGE.with_query(&query);
            let page = call_admin_api(&self.network, OPERATOR, node, &call, POLL_TIMEOUT).await.ok()?;
            rows.extend(page.usage);
            is_current &= page.quorum;
            query.after = page.next;
            if query.after.is_none() {
                return Some((rows, is_current));
            }
        }
    }
}
