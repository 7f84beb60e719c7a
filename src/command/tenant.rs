//! `quorumgate tenant`: assigns plans, per-tenant limits and billing anchors.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::ExitCode;

use api::config::{GET_CONFIG, RevisionQuery};
use api::monitoring::QuotaLimit;
use api::tenants::{
    DELETE_TENANT, GET_TENANT, LIST_TENANTS, SET_TENANTS, TenantDetails, TenantQuery, TenantSettings,
    TenantsSet, TenantsYaml,
};
use clap::Subcommand;
use config::amount::Amount;
use config::ids::{PlanName, TenantId};
use gateway_io::note;
use serde::{Deserialize, Serialize};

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
            TenantCommand::Set { tenant, settings, admin } => set(admin, &tenant, settings, format).await,
            TenantCommand::Import { file, admin } => import(admin, &Input::load(&file)?, format).await,
            TenantCommand::List { plan, admin } => list(admin, plan.as_deref(), format).await,
            TenantCommand::Show { tenant, admin } => {
                admin
                    .show(format, &GET_TENANT.call().path(&tenant), |details| limit_lines(&tenant, details))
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
    format: Format,
) -> Result<ExitCode, CommandError> {
    // Validates the flags before any request is sent.
    record_yaml(tenant, &settings)?;
    let get = GET_TENANT.call().path(tenant);
    let before = client::send(admin.address, &get, CHANGE_TIMEOUT).await?.value;
    let yaml = TenantsYaml(record_yaml(tenant, &merge_current(&before, settings))?);
    let reply = admin.change(&SET_TENANTS.with_body(&yaml)).await?;
    let after = client::send(admin.address, &get, CHANGE_TIMEOUT).await?.value;
    print_reply(format, &reply, |_| limit_lines(tenant, &after))?;
    Ok(report_unconfirmed(&reply.value.unconfirmed, IF_UNCONFIRMED))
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

/// Adds the tenant's current settings that the flags do not replace. Limits for quotas that no longer exist, or that have changed
/// between a rate and an amount, are dropped.
fn merge_current(details: &TenantDetails, mut flags: SettingArgs) -> SettingArgs {
    let Some(current) = details.record.as_ref().or(details.configured.as_ref()) else {
        return flags;
    };
    let is_replaced = |quota: &str| {
        flags.limits.iter().any(|limit| limit.split_once('=').is_some_and(|(name, _)| name == quota))
    };
    let is_amount = |limit: &QuotaLimit| Amount::parse(&limit_yaml(limit)).is_ok();
    let applies = |quota: &str, limit: &QuotaLimit| {
        details.effective.get(quota).is_some_and(|effective| is_amount(effective) == is_amount(limit))
    };
    let kept: Vec<String> = current
        .limits
        .iter()
        .filter(|(quota, limit)| applies(quota, limit) && !is_replaced(quota))
        .map(|(quota, limit)| format!("{quota}={}", limit_yaml(limit)))
        .collect();
    flags.limits.extend(kept);
    flags.plan = flags.plan.or_else(|| current.plan.clone());
    flags.billing_anchor = flags.billing_anchor.or_else(|| current.billing_anchor.clone());
    flags
}

/// An import file with one tenant.
fn record_yaml(tenant: &str, settings: &SettingArgs) -> Result<String, TenantError> {
    let mut keys = Vec::from_iter(settings.plan.as_ref().map(|plan| format!("plan: {}", quoted(plan))));
    if let Some(anchor) = &settings.billing_anchor {
        let anchor = if anchor.eq_ignore_ascii_case("none") { "null".to_owned() } else { quoted(anchor) };
        keys.push(format!("billing_anchor: {anchor}"));
    }
    let mut overrides = Vec::new();
    for flag in &settings.limits {
        let (quota, limit) = flag.split_once('=').ok_or_else(|| TenantError::LimitSyntax(flag.clone()))?;
        // In a flow mapping, `10,000` would be two entries.
        let is_split = limit.contains(',') && !limit.trim_start().starts_with('{');
        let limit = if is_split { quoted(limit) } else { limit.to_owned() };
        overrides.push(format!("{}: {limit}", quoted(quota)));
    }
    if !overrides.is_empty() {
        keys.push(format!("limits: {{{}}}", overrides.join(", ")));
    }
    if keys.is_empty() {
        return Err(TenantError::NothingToSet);
    }
    Ok(format!("tenants: {{{}: {{{}}}}}", quoted(tenant), keys.join(", ")))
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
    use serde_json::json;

    use super::*;

    fn flags(plan: Option<&str>, limits: &[&str], billing_anchor: Option<&str>) -> SettingArgs {
        SettingArgs {
            plan: plan.map(str::to_owned),
            limits: limits.iter().map(|limit| (*limit).to_owned()).collect(),
            billing_anchor: billing_anchor.map(str::to_owned),
        }
    }

    #[test]
    fn settings_without_a_flag_are_kept() {
        let limits =
            json!({"all": "1/s", "gone": "3/s", "monthly": "5", "now-daily": "9/d", "per-tenant": "2/s"});
        let details = json!({"record": null, "configured": {"plan": "gold", "limits": limits, "billing_anchor": "2026-01-31"},
                             "in_force": {"all": "1/s", "monthly": "5", "now-daily": "100", "per-tenant": "2/s"}});
        let details: TenantDetails = serde_json::from_value(details).expect("tenant details");
        assert_eq!(
            merge_current(&details, flags(None, &["all=9/s"], None)),
            flags(Some("gold"), &["all=9/s", "monthly=5", "per-tenant=2/s"], Some("2026-01-31"))
        );
        let details = TenantDetails { record: Some(TenantSettings::default()), ..details };
        assert_eq!(merge_current(&details, flags(Some("free"), &[], None)), flags(Some("free"), &[], None));
    }

    #[test]
    fn flags_become_an_import_file() {
        let limits = ["per-tenant={rate: 500/s, burst: 9}", "all=1/s"];
        assert_eq!(
            record_yaml("a:b", &flags(Some("gold"), &limits, None)).expect("valid flags"),
            "tenants: {\"a:b\": {plan: \"gold\", limits: {\"per-tenant\": {rate: 500/s, burst: 9}, \"all\": 1/s}}}"
        );
        assert_eq!(
            record_yaml("a", &flags(None, &["monthly=10,000"], Some("none"))).expect("valid flags"),
            "tenants: {\"a\": {billing_anchor: null, limits: {\"monthly\": \"10,000\"}}}"
        );
        assert!(record_yaml("a", &SettingArgs::default()).is_err());
        assert!(record_yaml("a", &flags(None, &["500/s"], None)).is_err());
    }
}
