//! Which changes of a tenant a setup can simulate.

use config::ids::PlanName;
use config::quota::{Quota, QuotaKind};
use config::reader::{Expected, nearest};

use super::Setup;
use crate::faults::TenantChange;
use crate::revision::Revision;

impl Setup {
    /// # Errors
    /// Unless `quota` is one of [`Setup::tenant_budgets`].
    pub fn check_budget(&self, quota: &str) -> Result<(), Expected> {
        let known = self.tenant_budgets();
        if known.contains(quota) {
            return Ok(());
        }
        let first_name = self.gateway.iter().find_map(|revision| revision.renames.get(quota));
        let help =
            first_name.map(|name| format!("plans refer to a renamed quota by its first name, `{name}`"));
        Err(Expected {
            expected: "a quota with a `period` and `key: tenant`".to_owned(),
            help: help.or_else(|| nearest(quota, known.iter().map(String::as_str))),
        })
    }

    /// # Errors
    /// If the change names an unknown plan or quota, or affects a rate limit. The invariants of rate limits
    /// follow only revisions.
    pub fn check_change(&self, tenant: &str, change: &TenantChange) -> Result<(), Expected> {
        let plan = match change {
            TenantChange::Plan(plan) | TenantChange::Schedule(plan) => Some(plan),
            TenantChange::ClosePeriod(plan) => plan.as_ref(),
            TenantChange::Limit(quota, _) => {
                self.check_budget(quota.as_str())?;
                None
            }
            _ => None,
        };
        if !change.writes_record() {
            return Ok(());
        }

        for revision in &self.gateway {
            if let Some(plan) = plan
                && revision.document.plan(plan).is_none()
            {
                let known = revision.document.plans.iter().map(|plan| plan.name.as_str());
                return Err(Expected {
                    expected: "a plan that every gateway configuration has".to_owned(),
                    help: nearest(plan.as_str(), known),
                });
            }

            let mut rates = revision.document.quotas.iter().filter(|quota| quota.kind() == QuotaKind::Rate);
            if let Some(quota) = rates.find(|quota| self.record_changes(revision, quota, tenant, plan)) {
                return Err(Expected {
                    expected: format!("a change that does not affect the rate limit `{}`", quota.name),
                    help: Some(
                        "change the tenant in another gateway configuration, and apply that with `revision`"
                            .to_owned(),
                    ),
                });
            }
        }
        Ok(())
    }

    /// Whether a record, which starts as a copy of the tenant's entry in any revision, can change its limit
    /// in `revision`.
    fn record_changes(
        &self,
        revision: &Revision,
        quota: &Quota,
        tenant: &str,
        plan: Option<&PlanName>,
    ) -> bool {
        self.gateway.iter().map(|other| other.tenant(tenant)).any(|entry| {
            let own = entry.and_then(|entry| entry.limits.get(&quota.name).copied());
            let limit = revision.limit_under(quota, own, plan.or_else(|| entry?.plan.as_ref()));
            Some(limit) != revision.limit_value(quota.name.as_str(), tenant)
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::plan::Plan;

    #[test]
    fn a_change_that_cannot_be_simulated_is_rejected() {
        for (workload, change, expected) in [
            ("billing", "acme plan golt", "did you mean `gold`?"),
            ("billing", "acme limit wallet 5", "by its first name, `credit`"),
            ("rate-limits", "tenant-1 anchor 2026-01-31", "does not affect the rate limit `per-tenant`"),
        ] {
            let text = format!("{{workload: {workload}, faults: [at 1s tenant {change}]}}");
            let error = Plan::parse(&text).expect_err(change).to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
