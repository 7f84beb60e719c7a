//! `quorumgate tenant set`: changes some settings of one tenant, now or later.

use std::collections::BTreeMap;
use std::process::ExitCode;

use api::tenants::{GET_TENANT, TenantPatch, TenantUpdateQuery, TenantsSet, UPDATE_TENANT};
use config::ids::QuotaName;
use config::yaml;
use gateway_io::note;

use super::{IF_UNCONFIRMED, render};
use crate::command::client::{self, AdminArgs, CHANGE_TIMEOUT, print_reply, report_unconfirmed};
use crate::command::error::{CommandError, CommandFailure};
use crate::command::print::Format;
use crate::command::usage::print_warnings;

#[derive(Debug, clap::Args)]
pub(super) struct SetArgs {
    /// The tenant ID, as it appears in tokens.
    tenant: String,
    #[command(flatten)]
    settings: SettingArgs,
    /// Schedule the change for `period-end`, the end of the tenant's billing period, or for a time such as
    /// 2026-02-01T00:00Z.
    #[arg(long, value_name = "WHEN")]
    at: Option<String>,
    /// The quota whose period `--at period-end` follows. Default: a monthly or yearly quota, or else the one
    /// with the longest period.
    #[arg(long, value_name = "QUOTA", requires = "at", value_parser = QuotaName::parse)]
    period_of: Option<QuotaName>,
    /// Fail unless the tenant's settings have this version, which `tenant show` prints.
    #[arg(long = "expect-version", value_name = "VERSION")]
    expected: Option<String>,
    /// Show the warnings, without changing anything.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Clone, Debug, Default, PartialEq, clap::Args)]
pub(super) struct SettingArgs {
    /// A plan from the gateway configuration.
    #[arg(long)]
    plan: Option<String>,
    /// Remove the tenant's plan.
    #[arg(long, conflicts_with = "plan")]
    clear_plan: bool,
    /// Override the limit of a quota, such as `monthly=50000`, `monthly={included: 10000, up_to: 50000}`,
    /// `per-tenant=500/s`, `per-tenant={rate: 500/s, burst: 1000}` or `per-tenant=unlimited`. Can be
    /// repeated.
    #[arg(long = "limit", value_name = "QUOTA=LIMIT")]
    limits: Vec<String>,
    /// Remove the tenant's own limit for a quota, so that the plan's limit or the default applies. Can be
    /// repeated.
    #[arg(long = "clear-limit", value_name = "QUOTA")]
    cleared_limits: Vec<String>,
    /// Start the tenant's months and years at this date or time, such as 2026-01-31 or 2026-01-31T14:30Z.
    /// `none` starts them on the 1st. The open period then ends when the new anchor next occurs. Only
    /// `close-period` resets its usage.
    #[arg(long, value_name = "DATE")]
    billing_anchor: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum SettingError {
    #[error("--limit {0} must have the form QUOTA=LIMIT, such as per-tenant=500/s.")]
    LimitSyntax(String),
    #[error("To remove the limit, use --clear-limit {0}. To admit every request, use --limit {0}=unlimited.")]
    AmbiguousLimit(String),
    #[error("Quota {0} is given twice in --limit and --clear-limit.")]
    RepeatedLimit(String),
    #[error(
        "Specify --plan, --limit or --billing-anchor, or remove a setting with --clear-plan or \
         --clear-limit. To reset a tenant, use `quorumgate tenant remove`."
    )]
    NothingToSet,
}

impl CommandFailure for SettingError {}

impl SetArgs {
    pub(super) async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        let Self { tenant, settings, at, period_of, expected, dry_run, admin } = self;
        let patch = settings.to_patch()?;
        let query = TenantUpdateQuery { expected, at, period_of, dry_run };

        let reply = admin.change(&UPDATE_TENANT.with(&query, &patch).path(&tenant)).await?;
        print_warnings(&reply.value.warnings);
        if dry_run {
            print_reply(format, &reply, |result| dry_run_summary(&tenant, result))?;
        } else {
            let get = GET_TENANT.call().path(&tenant);
            let after = client::send(admin.address, &get, CHANGE_TIMEOUT).await?.value;
            print_reply(format, &reply, |_| render::details(&after))?;
            if reply.value.changed == 0 && query.at.is_none() {
                note!("The tenant already had these settings.");
            }
        }
        Ok(report_unconfirmed(&reply.value.unconfirmed, IF_UNCONFIRMED))
    }
}

fn dry_run_summary(tenant: &str, result: &TenantsSet) -> String {
    match &result.scheduled {
        Some(change) => format!("Dry run: tenant {tenant} would get {}.\n", render::schedule(change)),
        None if result.changed == 0 => format!("Dry run: tenant {tenant} already has these settings.\n"),
        None => format!("Dry run: tenant {tenant} would change.\n"),
    }
}

impl SettingArgs {
    pub(super) fn to_patch(&self) -> Result<TenantPatch, SettingError> {
        if *self == Self::default() {
            return Err(SettingError::NothingToSet);
        }
        let limits = limit_changes(&self.limits, &self.cleared_limits)?;
        let date = |anchor: &String| (!anchor.eq_ignore_ascii_case("none")).then(|| anchor.clone());
        Ok(TenantPatch {
            plan: if self.clear_plan { Some(None) } else { self.plan.clone().map(Some) },
            limits,
            billing_anchor: self.billing_anchor.as_ref().map(date),
        })
    }
}

/// Reads the values of `--limit` and `--clear-limit`.
pub fn limit_changes(
    flags: &[String],
    cleared: &[String],
) -> Result<BTreeMap<String, serde_json::Value>, SettingError> {
    let mut limits: BTreeMap<_, _> =
        cleared.iter().map(|quota| (quota.clone(), serde_json::Value::Null)).collect();
    for flag in flags {
        let syntax_error = || SettingError::LimitSyntax(flag.clone());
        let (quota, limit) = flag.split_once('=').ok_or_else(syntax_error)?;
        if ["", "none", "null"].contains(&limit) {
            return Err(SettingError::AmbiguousLimit(quota.to_owned()));
        }
        if limits.insert(quota.to_owned(), limit_json(limit).ok_or_else(syntax_error)?).is_some() {
            return Err(SettingError::RepeatedLimit(quota.to_owned()));
        }
    }
    Ok(limits)
}

/// Converts a limit from YAML. An amount becomes a string, which keeps it exact.
fn limit_json(limit: &str) -> Option<serde_json::Value> {
    let field = |(key, node): (yaml::Key, yaml::Node)| match node.value {
        yaml::Value::Text(text) => (key.text, text),
        other => (key.text, other.describe()),
    };
    Some(match yaml::read(limit).ok()?.value {
        yaml::Value::Map(fields) => fields.into_iter().map(field).collect(),
        yaml::Value::Text(text) => text.into(),
        _ => limit.trim().into(),
    })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use serde_json::json;

    use super::*;

    fn flags(plan: Option<&str>, limits: &[&str], billing_anchor: Option<&str>) -> SettingArgs {
        SettingArgs {
            plan: plan.map(str::to_owned),
            limits: limits.iter().map(|limit| (*limit).to_owned()).collect(),
            billing_anchor: billing_anchor.map(str::to_owned),
            ..SettingArgs::default()
        }
    }

    fn patch(plan: Option<&str>, limits: &[&str], billing_anchor: Option<&str>) -> TenantPatch {
        flags(plan, limits, billing_anchor).to_patch().expect("valid flags")
    }

    #[test]
    fn a_cleared_setting_is_null_and_cannot_also_be_set() {
        let clear = |limits| SettingArgs {
            clear_plan: true,
            cleared_limits: vec!["a".to_owned()],
            ..flags(None, limits, None)
        };
        let patch = clear(&["b=1"]).to_patch().expect("valid flags");
        assert_eq!(json!(patch), json!({"plan": null, "limits": {"a": null, "b": "1"}}));
        assert_matches!(clear(&["a=1"]).to_patch(), Err(SettingError::RepeatedLimit(_)));
        assert_matches!(clear(&["b=none"]).to_patch(), Err(SettingError::AmbiguousLimit(_)));
    }

    #[test]
    fn flags_become_a_patch() {
        let limits = ["per-tenant={rate: 500/s, burst: 9}", "all=1/s"];
        assert_eq!(
            json!(patch(Some("gold"), &limits, None)),
            json!({"plan": "gold", "limits": {"per-tenant": {"rate": "500/s", "burst": "9"}, "all": "1/s"}})
        );
        assert_eq!(
            json!(patch(None, &["monthly=10,000", "spend=10.000"], Some("none"))),
            json!({"billing_anchor": null, "limits": {"monthly": "10,000", "spend": "10.000"}})
        );
        for limits in [&[][..], &["500/s"], &["a={rate"], &["a=1", "a=2"]] {
            assert!(flags(None, limits, None).to_patch().is_err(), "{limits:?}");
        }
    }
}
