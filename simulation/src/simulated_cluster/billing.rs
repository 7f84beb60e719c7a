//! The operator's billing system: grants, resets and voids, reads final periods, and reads all usage at the
//! end of the run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use api::usage::{self, GrantRequest, ResetRequest, UsageKey, UsageQuery, UsageRow, VoidRequest};
use api::{Call, Payload};

use super::http::call_admin_api;
use super::operator::{Operator, POLL_TIMEOUT, RETRY_INTERVAL};
use crate::faults::TenantChange;
use crate::history::event::{Adjustment, Event};
use crate::machine::addresses::{HostNumber, OPERATOR};
use crate::revision::renames;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const CURRENT_USAGE_INTERVAL: Duration = Duration::from_millis(1_500);
const WATCHED_QUOTAS_MAX: usize = 8;
const ADJUSTMENT_ATTEMPTS: usize = 10;
/// An adjustment is sent again this long after it succeeded, as a payment provider's webhook may be.
pub(super) const REPEAT_AFTER: Duration = Duration::from_millis(1_500);
/// A void first waits up to 2 s for nodes to return their leases.
const VOID_TIMEOUT: Duration = Duration::from_secs(4);

pub enum BillingOrder {
    Adjust(Adjustment),
    Void(Adjustment),
    Tenant { id: u64, tenant: String, change: TenantChange },
}

fn order_id(adjustment: &Adjustment) -> String {
    format!("order-{}", adjustment.id)
}

impl Operator {
    /// Starts what faults order.
    pub(super) async fn execute_billing_orders(self) {
        loop {
            let orders = std::mem::take(&mut *self.billing_orders.lock().expect("the lock is not poisoned"));
            for order in orders {
                let operator = self.clone();
                match order {
                    BillingOrder::Adjust(adjustment) => tokio::spawn(operator.adjust(adjustment)),
                    BillingOrder::Void(grant) => tokio::spawn(operator.void(grant)),
                    BillingOrder::Tenant { id, tenant, change } => {
                        tokio::spawn(operator.change_tenant(id, tenant, change))
                    }
                };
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

    async fn send_adjustment(&self, adjustment: &Adjustment, first_turn: usize) -> Option<()> {
        let call = || {
            let id = order_id(adjustment);
            let key = UsageKey { tenant: Some(adjustment.tenant.clone()), ..UsageKey::default() };
            match adjustment.grant {
                Some(amount) => usage::GRANT.with_body(&GrantRequest { id, key, amount: amount.to_string() }),
                None => usage::RESET.with_body(&ResetRequest { id: Some(id), key, allow_data_loss: true }),
            }
        };
        self.send_to_quota(&adjustment.quota, call, POLL_TIMEOUT, first_turn).await.map(drop)
    }

    async fn void(self, grant: Adjustment) {
        self.recorder.record(Event::VoidSent { id: grant.id });
        let call = || usage::VOID.with_body(&VoidRequest { id: order_id(&grant) });
        for turn in 0..2 {
            match self.send_to_quota(&grant.quota, call, VOID_TIMEOUT, turn).await {
                Some(voided) => {
                    self.recorder.record(Event::VoidAccepted { id: grant.id, amount: voided.amount })
                }
                None if turn == 0 => {
                    return self.recorder.skip(format!("the void of {grant:?}, which no node accepted"));
                }
                None => {}
            }
            tokio::time::sleep(REPEAT_AFTER).await;
        }
    }

    /// Tries each node in turn, and each name of the quota. `None` if no node accepted the request.
    async fn send_to_quota<R: Payload>(
        &self,
        quota: &str,
        call: impl Fn() -> Call<R>,
        timeout: Duration,
        first_turn: usize,
    ) -> Option<R> {
        for turn in first_turn..first_turn + ADJUSTMENT_ATTEMPTS {
            for name in self.names_of(quota) {
                match call_admin_api(&self.network, OPERATOR, self.member(turn), &call().path(name), timeout)
                    .await
                {
                    Ok(response) => return Some(response),
                    Err(error) if error.is_rejection() => {}
                    Err(_) => break,
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        None
    }

    /// All names that a quota has during the run.
    pub(super) fn names_of<'a>(&'a self, quota: &'a str) -> Vec<&'a str> {
        renames::names_of(&self.renames, quota)
    }

    /// Records every row of the previous period that is pending, new or changed, until the audit is due.
    pub(super) async fn watch_usage(self) {
        let mut recorded = BTreeMap::new();
        for turn in 0.. {
            let node = self.member(turn);
            if self.audit_due.load(Ordering::Relaxed) {
                if self.audit(node).await.is_some() {
                    return self.audited.store(true, Ordering::Relaxed);
                }
            } else if let Some((rows, _)) = self.usage(node, "previous").await {
                for row in rows {
                    let account = (row.quota.clone(), row.key.clone(), row.period_start.clone());
                    if !row.is_final {
                        self.recorder.record(Event::UsagePending(Box::new(row)));
                    } else if recorded.insert(account, row.clone()).as_ref() != Some(&row) {
                        self.recorder.record(Event::UsageRead(Box::new(row)));
                    }
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Records the largest bills of the current period, so that the effect of each command on them can be
    /// checked.
    pub(super) async fn watch_current_usage(self) {
        let quotas = self.setup.gateway.iter().flat_map(|revision| &revision.document.quotas);
        let quotas = quotas.filter(|quota| quota.period.is_some() && quota.records_usage());
        let quotas = BTreeSet::from_iter(quotas.map(|quota| quota.name.as_str()));
        for turn in 0.. {
            tokio::time::sleep(CURRENT_USAGE_INTERVAL).await;
            for quota in quotas.iter().take(WATCHED_QUOTAS_MAX) {
                if self.audit_due.load(Ordering::Relaxed) {
                    return;
                }
                let Some(rows) = self.largest_bills(self.member(turn), quota).await else { break };
                for row in rows {
                    self.recorder.record(Event::CurrentUsageRead(Box::new(self.with_first_name(row))));
                }
            }
        }
    }

    /// `None` if the node does not respond, or has no quorum.
    async fn largest_bills(&self, node: HostNumber, quota: &str) -> Option<Vec<UsageRow>> {
        for name in self.names_of(quota) {
            let query = serde_urlencoded::from_str(&format!("quota={name}&sort=usage&limit=4"))
                .expect("a valid query");
            match call_admin_api(
                &self.network,
                OPERATOR,
                node,
                &usage::LIST_USAGE.with_query(&query),
                POLL_TIMEOUT,
            )
            .await
            {
                Ok(page) => return page.quorum.then_some(page.usage),
                Err(error) if error.is_rejection() => {}
                Err(_) => return None,
            }
        }
        Some(Vec::new())
    }

    fn with_first_name(&self, mut row: UsageRow) -> UsageRow {
        if let Some(first) = self.renames.get(&row.quota) {
            self.recorder.count("rows of renamed quotas", 1);
            row.quota = first.to_string();
        }

        let earlier = row.earlier_terms.iter_mut().map(|terms| &mut terms.plan);
        for plan in earlier.chain([&mut row.plan]).flatten() {
            if let Some(first) = self.plan_renames.get(plan) {
                self.recorder.count("rows of renamed plans", 1);
                *plan = first.to_string();
            }
        }
        row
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
            rows.extend(page.usage.into_iter().map(|row| self.with_first_name(row)));
            is_current &= page.quorum;
            query.after = page.next;
            if query.after.is_none() {
                return Some((rows, is_current));
            }
        }
    }
}
