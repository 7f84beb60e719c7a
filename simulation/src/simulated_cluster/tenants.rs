//! The operator's changes of tenants.

use api::tenants::{self, ClosePeriod, DryRunQuery, TenantPatch, TenantSuspension, TenantUpdateQuery};
use api::{Call, Payload};
use config::ids::PlanName;

use super::billing::REPEAT_AFTER;
use super::http::AdminError;
use super::operator::{Operator, RETRY_INTERVAL};
use crate::faults::TenantChange;
use crate::history::event::Event;
use crate::machine::addresses::HostNumber;
use crate::revision::renames;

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
        let call = |plan: Option<&str>| {
            let set =
                plan.map(|plan| TenantPatch { plan: Some(Some(plan.to_owned())), ..TenantPatch::default() });
            let request = ClosePeriod { id: Some(format!("event-{id}")), quotas: Vec::new(), set };
            tenants::CLOSE_PERIOD.with(&DryRunQuery::default(), &request).path(tenant)
        };
        let response = self.send_with_plan(node, plan, call).await?;

        for closed in response.closed {
            let quota = self.renames.get(&closed.quota).map_or(closed.quota, ToString::to_string);
            self.recorder.record(Event::PeriodClosed { id, quota, end: closed.period_end });
        }
        Ok(())
    }

    /// Tries each name that `plan` has during the run, until the node knows one.
    async fn send_with_plan<R: Payload>(
        &self,
        node: HostNumber,
        plan: Option<&PlanName>,
        call: impl Fn(Option<&str>) -> Call<R>,
    ) -> Result<R, AdminError> {
        let Some(plan) = plan else { return self.send(node, &call(None)).await };

        for name in &renames::names_of(&self.plan_renames, plan.as_str())[1..] {
            match self.send(node, &call(Some(name))).await {
                Err(error) if error.status() == Some(422) => {}
                result => return result,
            }
        }
        self.send(node, &call(Some(plan.as_str()))).await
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
        let mut new_plan = None;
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

            TenantChange::Plan(plan) | TenantChange::Schedule(plan) => new_plan = Some(plan),
            TenantChange::Anchor(anchor) => patch.billing_anchor = Some(Some(anchor.to_string())),
            TenantChange::Limit(quota, amount) => {
                let names = self.names_of(quota.as_str());
                // Each node gets every name in turn.
                let round = attempt / self.members.all().len();
                patch.limits.insert(names[round % names.len()].to_owned(), amount.to_string().into());
            }
        }

        let at = if matches!(change, TenantChange::Schedule(_)) { Some("period-end".into()) } else { None };
        let query = TenantUpdateQuery { at, ..TenantUpdateQuery::default() };
        let call = |plan: Option<&str>| {
            let patch = TenantPatch { plan: plan.map(|plan| Some(plan.to_owned())), ..patch.clone() };
            tenants::UPDATE_TENANT.with(&query, &patch).path(tenant)
        };
        self.send_with_plan(node, new_plan, call).await.map(drop)
    }
}
