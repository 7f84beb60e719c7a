//! Formats a tenant's settings and status as text.

use api::monitoring::QuotaLimit;
use api::tenants::{ScheduledTenantChange, TenantDetails, TenantSettings, TenantStatus};

pub(super) fn details(details: &TenantDetails) -> String {
    let own = details.record.as_ref().or(details.configured.as_ref()).cloned().unwrap_or_default();
    let plan = own.plan.map_or_default(|plan| format!(", on the plan {plan}"));
    let anchor = own.billing_anchor.map_or_default(|anchor| format!(", with the billing anchor {anchor}"));
    let limits = details.effective.iter().map(|(quota, limit)| {
        let source = if own.limits.get(quota) == Some(limit) { " (own limit)" } else { "" };
        format!("  {quota}: {}{source}", limit_yaml(limit))
    });
    let lines: String = limits.chain(status_lines(&details.status)).map(|line| line + "\n").collect();
    format!("{}{plan}{anchor}\n{lines}", details.tenant)
}

pub(super) fn status_lines(status: &TenantStatus) -> impl Iterator<Item = String> {
    let suspended = status.suspended.iter().map(|suspension| match &suspension.reason {
        Some(reason) => format!("suspended: {reason}"),
        None => "suspended".to_owned(),
    });
    let scheduled = status.scheduled.iter().map(|change| format!("scheduled: {}", schedule(change)));
    let ignored = status.ignored_limits.iter().map(|(quota, limit)| {
        format!("ignored: {quota}={}, because the quota was removed or changed", limit_yaml(limit))
    });
    suspended.chain(scheduled).chain(ignored)
}

pub(super) fn schedule(change: &ScheduledTenantChange) -> String {
    match &change.period_of {
        Some(quota) => format!("{change}, when the period of quota {quota} ends"),
        None => change.to_string(),
    }
}

/// Flow-style YAML. Plan and quota names need no quotes.
pub(super) fn settings_yaml(settings: &TenantSettings) -> String {
    let limits: Vec<String> =
        settings.limits.iter().map(|(quota, limit)| format!("{quota}: {}", limit_yaml(limit))).collect();
    let limits = (!limits.is_empty()).then(|| format!("limits: {{{}}}", limits.join(", ")));
    let plan = settings.plan.as_ref().map(|plan| format!("plan: {plan}"));
    let anchor = settings.billing_anchor.as_ref().map(|anchor| format!("billing_anchor: {anchor}"));
    format!("{{{}}}", limits.into_iter().chain(plan).chain(anchor).collect::<Vec<_>>().join(", "))
}

fn limit_yaml(limit: &QuotaLimit) -> String {
    match limit {
        QuotaLimit::Rate(rate) => rate.clone(),
        QuotaLimit::Soft { included, up_to } => format!("{{included: {included}, up_to: {up_to}}}"),
        QuotaLimit::RateAndBurst { rate, burst } => format!("{{burst: {burst}, rate: {rate}}}"),
        QuotaLimit::AtMost { at_most, burst: None } => format!("{{at_most: {at_most}}}"),
        QuotaLimit::AtMost { at_most, burst: Some(burst) } => {
            format!("{{at_most: {at_most}, burst: {burst}}}")
        }
    }
}
