//! `quorumgate tenant`: assigns plans, per-tenant limits and billing anchors.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::ExitCode;

use api::config::{GET_CONFIG, RevisionQuery};
use api::monitoring::QuotaLimit;
use api::tenants::{
    DELETE_TENANT, GET_TENANT, LIST_TENANTS, SET_TENANTS, TenantDetails, TenantPatch, TenantPrecondition,
    TenantQuery, TenantSettings, TenantsSet, TenantsYaml, UPDATE_TENANT,
};
use clap::Subcommand;
use config::amount::Amount;
use config::ids::{PlanName, TenantId};
use config::yaml;
use gateway_io::note;
use http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::client::{self, AdminArgs, CHANGE_TIMEOUT, print_reply, print_value, report_unconfirmed};
use super::input::Input;
use super::print::{self, Format};
use crate::command::error::{CommandError, CommandFailure};

/// Tenants per request of an import. A node accepts bodies of up to 4 MiB.
const BATCH_SIZE: usize = 10_000;
const FILE_BYTES_MAX: usize = 256 << 20;
const IF_UNCONFIRMED: &str = "It may still use the previous limits.";

#[derive(Debug, clap::Args)]
pub struct Tenant {
    #[command(subcommand)]
    command: TenantCommand,
}

#[derive(Debug, Subcommand)]
enum TenantCommand {
    /// Set a tenant's plan, limits or billing anchor. Settings that are not given stay unchanged.
    Set {
        /// The tenant ID, as it appears in tokens.
        tenant: String,
        #[command(flatten)]
        settings: SettingArgs,
        /// Fail unless the tenant's settings have this version, which `tenant show` prints.
        #[arg(long = "expect-version", value_name = "VERSION")]
        expected: Option<String>,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Import tenants from CSV with a header row such as `tenant,plan`, or from YAML with a `tenants` section.
    Import {
        /// The file, or `-` for standard input.
        file: PathBuf,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// List tenant records, in the format that `import` reads.
    List {
        /// List only the tenants on this plan.
        #[arg(long)]
        plan: Option<String>,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Show a tenant's effective limits.
    Show {
        /// The tenant ID.
        tenant: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Reset a tenant to the limits of the gateway configuration.
    Remove {
        /// The tenant ID.
        tenant: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
}

#[derive(Clone, Debug, Default, PartialEq, clap::Args)]
struct SettingArgs {
    /// A plan from the gateway configuration.
    #[arg(long)]
    plan: Option<String>,
    /// Override the limit of a quota, such as `monthly=50000`, `monthly=unlimited`, `per-tenant=500/s` or
    /// `per-tenant={rate: 500/s, burst: 1000}`. Can be repeated.
    #[arg(long = "limit", value_name = "QUOTA=LIMIT")]
    limits: Vec<String>,
    /// Start the tenant's monthly quotas on the day of this date, such as 2026-01-31. `none` starts them on the 1st. Another day
    /// starts a new period at once.
    #[arg(long, value_name = "DATE")]
    billing_anchor: Option<String>,
}

#[derive(Debug, thiserror::Error)]
enum TenantError {
    #[error("--limit {0} must have the form QUOTA=LIMIT, such as per-tenant=500/s.")]
    LimitSyntax(String),
    #[error("--limit is given twice for quota {0}.")]
    RepeatedLimit(String),
    #[error("Nothing was changed: the node runs an older version, which does not support --expect-version.")]
    VersionUnsupported,
    #[error(
        "Specify --plan, --limit or --billing-anchor. To reset a tenant, use `quorumgate tenant remove`."
    )]
    NothingToSet,
    #[error("{name} has {len} bytes, which exceeds the limit of {FILE_BYTES_MAX}.")]
    FileTooLarge { name: String, len: usize },
    #[error("No tenants were set: {0}")]
    ConfigUnavailable(CommandError),
    #[error("No tenants were set: this version cannot parse the active gateway configuration.")]
    ConfigUnsupported,
    #[error("{diagnostics}")]
    Invalid { diagnostics: String },
    #[error("The import failed after {set} of {total} tenants, and is safe to repeat: {source}")]
    Interrupted { set: usize, total: usize, source: CommandError },
}

impl CommandFailure for TenantError {}

/// The result of `tenant list`: all pages together.
#[derive(Serialize, Deserialize)]
struct AllTenants {
    tenants: BTreeMap<String, TenantSettings>,
}

impl Tenant {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        match self.command {
            TenantCommand::Set { tenant, settings, expected, admin } => {
                set(admin, &tenant, settings, expected, format).await
            }
            TenantCommand::Import { file, admin } => import(admin, &Input::load(&file)?, format).await,
            TenantCommand::List { plan, admin } => list(admin, plan.as_deref(), format).await,
            TenantCommand::Show { tenant, admin } => {
                admin
                    .show(format, &GET_TENANT.call().path(&tenant), |details| {
                        limit_lines(&tenant, details) + &version_line(details)
                    })
                    .await
            }
            TenantCommand::Remove { tenant, admin } => {
                let reply = admin.change(&DELETE_TENANT.call().path(&tenant)).await?;
                print_reply(format, &reply, |_| {
                    format!("Reset tenant {tenant} to the limits of the gateway configuration.\n")
                })?;
                Ok(report_unconfirmed(&reply.value.unconfirmed, IF_UNCONFIRMED))
            }
        }
    }
}

async fn set(
    admin: AdminArgs,
    tenant: &str,
    settings: SettingArgs,
    expected: Option<String>,
    format: Format,
) -> Result<ExitCode, CommandError> {
    let patch = settings.to_patch()?;
    let precondition = TenantPrecondition { expected };
    let get = GET_TENANT.call().path(tenant);
    let reply = match admin.change(&UPDATE_TENANT.with(&precondition, &patch).path(tenant)).await {
        Err(error) if error.status() == Some(StatusCode::METHOD_NOT_ALLOWED) => {
            if precondition.expected.is_some() {
                return Err(TenantError::VersionUnsupported.into());
            }
            note!(
                "warning: the node runs an older version, so a simultaneous change of this tenant may be lost."
            );
            let before = client::send(admin.address, &get, CHANGE_TIMEOUT).await?.value;
            admin.change(&SET_TENANTS.with_body(&merge_current(&before, patch).to_import(tenant))).await?
        }
        reply => reply?,
    };
    let after = client::send(admin.address, &get, CHANGE_TIMEOUT).await?.value;
    print_reply(format, &reply, |_| limit_lines(tenant, &after))?;
    Ok(report_unconfirmed(&reply.value.unconfirmed, IF_UNCONFIRMED))
}

/// Older nodes report no version.
fn version_line(TenantDetails { version, .. }: &TenantDetails) -> String {
    if version.is_empty() { String::new() } else { format!("version {version}\n") }
}

fn limit_lines(tenant: &str, details: &TenantDetails) -> String {
    let plan = details.record.as_ref().and_then(|record| record.plan.as_ref());
    let plan = plan.map(|plan| format!(", on the plan {plan}")).unwrap_or_default();
    let anchor =
        details.record.as_ref().or(details.configured.as_ref()).and_then(|it| it.billing_anchor.as_ref());
    let anchor = anchor.map(|anchor| format!(", with the billing anchor {anchor}")).unwrap_or_default();
    let limits = details.effective.iter().map(|(quota, limit)| format!("  {quota}: {}\n", limit_yaml(limit)));
    format!("{tenant}{plan}{anchor}\n{}", limits.collect::<String>())
}

/// Merges for a node that cannot: adds the tenant's current settings that `patch` does not replace. Limits for quotas that no longer
/// exist, or that have changed between a rate and an amount, are dropped.
fn merge_current(details: &TenantDetails, mut patch: TenantPatch) -> TenantPatch {
    let Some(current) = details.record.as_ref().or(details.configured.as_ref()) else {
        return patch;
    };
    let is_amount = |limit: &QuotaLimit| Amount::parse(&limit_yaml(limit)).is_ok();
    for (quota, limit) in &current.limits {
        if details.effective.get(quota).is_some_and(|effective| is_amount(effective) == is_amount(limit)) {
            patch.limits.entry(quota.clone()).or_insert_with(|| json!(limit));
        }
    }
    patch.plan = patch.plan.or_else(|| current.plan.clone().map(Some));
    patch.billing_anchor = patch.billing_anchor.or_else(|| current.billing_anchor.clone().map(Some));
    patch
}

impl SettingArgs {
    fn to_patch(&self) -> Result<TenantPatch, TenantError> {
        if *self == Self::default() {
            return Err(TenantError::NothingToSet);
        }
        let mut limits = BTreeMap::new();
        for flag in &self.limits {
            let parsed = flag.split_once('=').and_then(|(quota, limit)| Some((quota, limit_json(limit)?)));
            let (quota, limit) = parsed.ok_or_else(|| TenantError::LimitSyntax(flag.clone()))?;
            if limits.insert(quota.to_owned(), limit).is_some() {
                return Err(TenantError::RepeatedLimit(quota.to_owned()));
            }
        }
        let date = |anchor: &String| (!anchor.eq_ignore_ascii_case("none")).then(|| anchor.clone());
        Ok(TenantPatch {
            plan: self.plan.clone().map(Some),
            limits,
            billing_anchor: self.billing_anchor.as_ref().map(date),
        })
    }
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

/// Validates the whole file before it sends the first batch.
async fn import(admin: AdminArgs, input: &Input, format: Format) -> Result<ExitCode, CommandError> {
    if input.text.len() > FILE_BYTES_MAX {
        return Err(TenantError::FileTooLarge { name: input.name.clone(), len: input.text.len() }.into());
    }
    let active =
        client::send(admin.address, &GET_CONFIG.with_query(&RevisionQuery::default()), CHANGE_TIMEOUT).await;
    let active = active.map_err(TenantError::ConfigUnavailable)?.value;
    let active = config::gateway::parse(&active.0).map_err(|_| TenantError::ConfigUnsupported)?.value;
    let checked = config::tenants::parse_yaml_or_csv(&input.text, &active).map_err(|errors| {
        TenantError::Invalid { diagnostics: config::diagnostic::render(&input.name, &input.text, &errors) }
    })?;
    print::notice(&input.warnings);
    print::notice(&config::diagnostic::render(&input.name, &input.text, &checked.warnings));
    let tenants = checked.value;
    let total = tenants.len();
    let mut set = 0;
    let mut unconfirmed = BTreeSet::new();
    for batch in tenants.chunks(BATCH_SIZE) {
        let reply = admin.change(&SET_TENANTS.with_body(&TenantsYaml(config::tenants::write(batch)))).await;
        unconfirmed.extend(
            reply.map_err(|source| TenantError::Interrupted { set, total, source })?.value.unconfirmed,
        );
        set += batch.len();
        if total > BATCH_SIZE {
            note!("{set} of {total}");
        }
    }
    let result = TenantsSet { set, unconfirmed: unconfirmed.into_iter().collect() };
    print_value(format, &result, |_| format!("Tenants imported: {total}\n"))?;
    Ok(report_unconfirmed(&result.unconfirmed, IF_UNCONFIRMED))
}

async fn list(admin: AdminArgs, plan: Option<&str>, format: Format) -> Result<ExitCode, CommandError> {
    let plan = plan.map(PlanName::parse).transpose().map_err(CommandError::other)?;
    let mut query = TenantQuery { plan, ..TenantQuery::default() };
    let mut tenants = BTreeMap::new();
    loop {
        let page = client::send(admin.address, &LIST_TENANTS.with_query(&query), CHANGE_TIMEOUT).await?.value;
        let last = page.tenants.keys().next_back();
        query.after = last.map(|id| TenantId::parse(id)).transpose().map_err(CommandError::other)?;
        tenants.extend(page.tenants);
        if query.after.is_none() || !page.is_more {
            break;
        }
    }
    print_value(format, &AllTenants { tenants }, |all| {
        let lines = all
            .tenants
            .iter()
            .map(|(id, settings)| format!("  {}: {}\n", quoted(id), settings_yaml(settings)));
        format!("tenants:\n{}", lines.collect::<String>())
    })?;
    Ok(ExitCode::SUCCESS)
}

/// A JSON string, which is also a double-quoted YAML scalar.
fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

/// Flow-style YAML. Plan and quota names need no quotes.
fn settings_yaml(settings: &TenantSettings) -> String {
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
        QuotaLimit::RateAndBurst { rate, burst } => format!("{{burst: {burst}, rate: {rate}}}"),
        QuotaLimit::AtMost { at_most, burst: None } => format!("{{at_most: {at_most}}}"),
        QuotaLimit::AtMost { at_most, burst: Some(burst) } => {
            format!("{{at_most: {at_most}, burst: {burst}}}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags(plan: Option<&str>, limits: &[&str], billing_anchor: Option<&str>) -> SettingArgs {
        SettingArgs {
            plan: plan.map(str::to_owned),
            limits: limits.iter().map(|limit| (*limit).to_owned()).collect(),
            billing_anchor: billing_anchor.map(str::to_owned),
        }
    }

    fn patch(plan: Option<&str>, limits: &[&str], billing_anchor: Option<&str>) -> TenantPatch {
        flags(plan, limits, billing_anchor).to_patch().expect("valid flags")
    }

    #[test]
    fn settings_without_a_flag_are_kept() {
        let limits =
            json!({"all": "1/s", "gone": "3/s", "monthly": "5", "now-daily": "9/d", "per-tenant": "2/s"});
        let details = json!({"record": null, "configured": {"plan": "gold", "limits": limits, "billing_anchor": "2026-01-31"},
                             "in_force": {"all": "1/s", "monthly": "5", "now-daily": "100", "per-tenant": "2/s"}});
        let details: TenantDetails = serde_json::from_value(details).expect("tenant details");
        assert_eq!(
            merge_current(&details, patch(None, &["all=9/s"], None)),
            patch(Some("gold"), &["all=9/s", "monthly=5", "per-tenant=2/s"], Some("2026-01-31"))
        );
        let details = TenantDetails { record: Some(TenantSettings::default()), ..details };
        assert_eq!(merge_current(&details, patch(Some("free"), &[], None)), patch(Some("free"), &[], None));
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
