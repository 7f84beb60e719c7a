//! The operator's changes of tenants.

use api::tenants::{self, TenantPatch, TenantSuspension, TenantUpdateQuery};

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
            match self.send_change(self.member(first_turn + attempt), attempt, &tenant, &change).await {
                Ok(()) => return self.recorder.record(Event::TenantChangeAccepted { id, may_recur }),
                Err(error) => may_recur |= !error.is_rejection(),
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        self.recorder.skip(format!("`tenant {tenant} {change}`, which no node accepted"));
    }

    async fn send_change(
        &self,
        node: HostNumber,
        attempt: usize,
        tenant: &str,
        change: &TenantChange,
    ) -> Result<(), AdminError> {
        let mut patch = TenantPatch::default();
        match change {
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
        let at = matches!(change, TenantChange::Schedule(_)).then(|| "period-end".into());
        let call =
            tenants::UPDATE_TENANT.with(&TenantUpdateQuery { at, ..TenantUpdateQuery::default() }, &patch);
        self.send(node, &call.path(tenant)).await.map(drop)
    }
}
