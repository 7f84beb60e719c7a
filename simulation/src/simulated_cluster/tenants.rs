//! The operator's changes of tenants.

use api::tenants::{self, ClosePeriod, DryRunQuery, TenantPatch, TenantSuspension, TenantUpdateQuery};
use config::ids::PlanName;

use super::billing::REPEAT_AFTER;
use super::http::AdminError;
use super::operator::{Operator, RETRY_INTERVAL};
use crate::faults::TenantChange;
use crate::history::event::Event;
use crate::machine::addresses::HostNumber;

const ATTEMPTS: usize = 15;

impl Operator {
    /// Tries each node in turn. Consecutive changes start at different nodes.
    pub(super) async fn change_tenant(self, id: u64, tenant: String, change: TenantChange) {
        self.recorder.record(Event::TenantChangeSent { id, tenant: tenant.clone(), change: change.clone() });
        let mut may_recur = false;
        let first_turn = usize::try_from(id).expect("a plan has few faults");
        for attempt in 0..ATTEMPTS {
            match self.send_change(self.member(first_turn + attempt), id, attempt, &tenant, &change).await {
                Ok(()) => {
                    self.recorder.record(Event::TenantChangeAccepted { id, may_recur });
                    if let TenantChange::ClosePeriod(plan) = &change {
                        tokio::time::sleep(REPEAT_AFTER).await;
                        let other_node = self.member(first_turn + attempt + 1);
                        if self.close_period(other_node, id, &tenant, plan.as_ref()).await.is_ok() {
                            self.recorder.count("closures repeated", 1);
                        }
                    }
                    return;
                }
                Err(error) => may_recur |= !error.is_rejection(),
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        self.recorder.skip(format!("`tenant {tenant} {change}`, which no node accepted"));
    }

    async fn close_period(
        &self,
        node: HostNumber,
        id: u64,
        tenant: &str,
        plan: Option<&PlanName>,
    ) -> Result<(), AdminError> {
        let set =
            plan.map(|plan| TenantPatch { plan: Some(Some(plan.to_string())), ..TenantPatch::default() });
        let request = ClosePeriod { id: Some(format!("event-{id}")), quotas: Vec::new(), set };
        let response = self
            .send(node, &tenants::CLOSE_PERIOD.with(&DryRunQuery::default(), &request).path(tenant))
            .await?;

        for closed in response.closed {
            let quota = self.renames.get(&closed.quota).map_or(closed.quota, ToString::to_string);
            self.recorder.record(Event::PeriodClosed { id, quota, end: closed.period_end });
        }
        Ok(())
    }

    async fn send_change(
        &self,
        node: HostNumber,
        id: u64,
        attempt: usize,
        tenant: &str,
        change: &TenantChange,
    ) -> Result<(), AdminError> {
        // Some changes have an operation of their own. The others patch the tenant's record.
        let mut patch = TenantPatch::default();
        match change {
            TenantChange::ClosePeriod(plan) => {
                return self.close_period(node, id, tenant, plan.as_ref()).await;
            }
            TenantChange::Suspend => {
                let call = tenants::SUSPEND_TENANT.with_body(&TenantSuspension { reason: None });
                return self.send(node, &call.path(tenant)).await.map(drop);
            }
            TenantChange::Resume => {
                return self.send(node, &tenants::RESUME_TENANT.call().path(tenant)).await.map(drop);
            }
            TenantChange::Unschedule => {
                return self.send(node, &tenants::UNSCHEDULE_TENANT.call().path(tenant)).await.map(drop);
            }

            TenantChange::Plan(plan) | TenantChange::Schedule(plan) => {
                patch.plan = Some(Some(plan.to_string()))
            }
            TenantChange::Anchor(anchor) => patch.billing_anchor = Some(Some(anchor.to_string())),
            TenantChange::Limit(quota, amount) => {
                let names = self.names_of(quota.as_str());
                // Each node gets every name in turn.
                let round = attempt / self.members.all().len();
                patch.limits.insert(names[round % names.len()].to_owned(), amount.to_string().into());
            }
        }

        let at = if matches!(change, TenantChange::Schedule(_)) { Some("period-end".into()) } else { None };
        let call =
            tenants::UPDATE_TENANT.with(&TenantUpdateQuery { at, ..TenantUpdateQuery::default() }, &patch);
        self.send(node, &call.path(tenant)).await.map(drop)
    }
}
