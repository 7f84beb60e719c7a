//! The fallback for a node that can only replace whole records: the CLI merges a change into the current
//! settings.

use std::collections::BTreeMap;

use api::Reply;
use api::monitoring::QuotaLimit;
use api::tenants::{DryRunQuery, SET_TENANTS, TenantPatch, TenantPatches, TenantSettings, TenantsSet};
use config::amount::Amount;
use gateway_io::note;
use http::StatusCode;
use serde_json::json;

use super::render::limit_yaml;
use crate::command::client::AdminArgs;
use crate::command::error::{CommandError, CommandFailure};

#[derive(Debug, thiserror::Error)]
#[error("Nothing was changed: the node runs an older version, which does not support {0}.")]
pub(super) struct UnsupportedFlag(pub &'static str);

impl CommandFailure for UnsupportedFlag {}

/// Whether a `PATCH` failed because the node lacks the operation. Such a node rejects a large body before it
/// checks the method.
pub(super) fn is_cause_of(error: &CommandError) -> bool {
    matches!(error.status(), Some(StatusCode::METHOD_NOT_ALLOWED | StatusCode::PAYLOAD_TOO_LARGE))
}

pub(super) async fn replace(
    admin: AdminArgs,
    records: &TenantPatches,
) -> Result<Reply<TenantsSet>, CommandError> {
    note!(
        "warning: the node runs an older version. It does not report removed settings, another billing \
         anchor starts a new period, and a simultaneous change of the same tenant may be lost."
    );
    admin.change(&SET_TENANTS.with(&DryRunQuery::default(), &records.to_import())).await
}

/// Adds the `current` settings that `patch` does not name. The node rejects limits for quotas that are not in
/// `quotas`, or that have changed between a rate and an amount, so those are dropped.
pub(super) fn merge(
    patch: &mut TenantPatch,
    current: &TenantSettings,
    quotas: &BTreeMap<String, QuotaLimit>,
) {
    let is_amount = |limit: &QuotaLimit| Amount::parse(&limit_yaml(limit)).is_ok();
    for (quota, limit) in &current.limits {
        if quotas.get(quota).is_some_and(|known| is_amount(known) == is_amount(limit)) {
            patch.limits.entry(quota.clone()).or_insert_with(|| json!(limit));
        }
    }
    patch.plan = patch.plan.take().or_else(|| current.plan.clone().map(Some));
    patch.billing_anchor = patch.billing_anchor.take().or_else(|| current.billing_anchor.clone().map(Some));
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;

    #[test]
    fn settings_that_the_patch_does_not_name_are_kept() {
        let limits = json!({"all": "1/s", "gone": "3/s", "monthly": "5", "now-daily": "9/d"});
        let current = json!({"plan": "gold", "limits": limits, "billing_anchor": "2026-01-31"});
        let quotas = json!({"all": "1/s", "monthly": "5", "now-daily": "100"});
        let mut patch = from_value(json!({"plan": null, "limits": {"all": "9/s"}})).expect("a patch");
        merge(&mut patch, &from_value(current).expect("settings"), &from_value(quotas).expect("limits"));
        assert_eq!(
            json!(patch),
            json!({"plan": null, "limits": {"all": "9/s", "monthly": "5"}, "billing_anchor": "2026-01-31"})
        );
    }
}
