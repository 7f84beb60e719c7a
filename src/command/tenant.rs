//! `quorumgate tenant`: assigns plans, per-tenant limits and billing anchors, closes periods, and suspends
//! tenants.

mod close_period;
mod import;
mod list;
mod render;
pub(super) mod set;

use std::path::PathBuf;
use std::process::ExitCode;

use api::Call;
use api::tenants::{
    DELETE_TENANT, DataLossQuery, GET_TENANT, RESUME_TENANT, SUSPEND_TENANT, TenantStatusChanged,
    TenantSuspension, UNSCHEDULE_TENANT,
};
use clap::Subcommand;
use loader::input::Input;

use super::client::{
    self, AdminArgs, READ_TIMEOUT, print_reply, report_unconfirmed, report_unconfirmed_revocation,
};
use super::error::CommandError;
use super::print::Format;
use super::usage::print_warnings;

const IF_UNCONFIRMED: &str = "It may still use the previous limits.";
const IF_STATUS_UNCONFIRMED: &str = "It may still treat the tenant as before.";

#[derive(Debug, clap::Args)]
pub struct Tenant {
    #[command(subcommand)]
    command: TenantCommand,
}

#[derive(Debug, Subcommand)]
enum TenantCommand {
    /// Set a tenant's plan, limits or billing anchor. Settings that are not given stay unchanged.
    Set(set::SetArgs),
    /// End a tenant's billing period now, so that its usage becomes final and the next period starts at 0. A
    /// plan, limit or billing anchor that is given applies from the next period. Safe to repeat.
    ClosePeriod(close_period::ClosePeriodArgs),
    /// Import tenants from CSV with a header row such as `tenant,plan`, or from YAML with a `tenants`
    /// section. A missing CSV column leaves its setting unchanged. A YAML entry replaces the whole record,
    /// and needs `null` to remove a limit or the billing anchor.
    Import {
        /// The file, or `-` for standard input.
        file: PathBuf,
        /// Show how many tenants would change and what they would lose, without changing anything.
        #[arg(long)]
        dry_run: bool,
        /// Remove the plans, limits and billing anchors that a YAML entry omits.
        #[arg(long)]
        allow_data_loss: bool,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// List tenant records, in the format that `import` reads. Comments show suspensions and scheduled
    /// changes.
    List {
        /// List only the tenants that are on this plan, or are scheduled to move to it.
        #[arg(long)]
        plan: Option<String>,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Show a tenant's effective limits, its suspension and its scheduled change.
    Show {
        /// The tenant ID.
        tenant: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Reject all requests of a tenant. Its settings, usage and credit are kept.
    Suspend {
        /// The tenant ID.
        tenant: String,
        /// One line that the tenant's clients see in the error response.
        #[arg(long)]
        reason: Option<String>,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Lift a tenant's suspension.
    Resume {
        /// The tenant ID.
        tenant: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Cancel the change that `set --at` has scheduled.
    Unschedule {
        /// The tenant ID.
        tenant: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Reset a tenant to the limits of the gateway configuration.
    Remove {
        /// The tenant ID.
        tenant: String,
        /// Remove the record even if that raises a limit of the tenant's API keys.
        #[arg(long)]
        allow_data_loss: bool,
        #[command(flatten)]
        admin: AdminArgs,
    },
}

impl Tenant {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        match self.command {
            TenantCommand::Set(args) => args.run(format).await,
            TenantCommand::ClosePeriod(args) => args.run(format).await,
            TenantCommand::Import { file, dry_run, allow_data_loss, admin } => {
                import::run(
                    admin,
                    &Input::load_list(&file)?,
                    DataLossQuery { allow_data_loss, dry_run },
                    format,
                )
                .await
            }
            TenantCommand::List { plan, admin } => list::run(admin, plan.as_deref(), format).await,
            TenantCommand::Show { tenant, admin } => {
                let reply =
                    client::send(admin.address, &GET_TENANT.call().path(&tenant), READ_TIMEOUT).await?;
                print_warnings(&reply.value.warnings);
                print_reply(format, &reply, |details| {
                    format!("{}version {}\n", render::details(details), details.version)
                })?;
                Ok(ExitCode::SUCCESS)
            }
            TenantCommand::Suspend { tenant, reason, admin } => {
                let call = SUSPEND_TENANT.with_body(&TenantSuspension { reason }).path(&tenant);
                let status = change_status(admin, &call, "Suspended", format).await?;
                let exit_code = report_unconfirmed_revocation(&status.unconfirmed, IF_STATUS_UNCONFIRMED);
                Ok(if status.missed { ExitCode::FAILURE } else { exit_code })
            }
            TenantCommand::Resume { tenant, admin } => {
                let call = RESUME_TENANT.call().path(&tenant);
                let status = change_status(admin, &call, "Resumed", format).await?;
                let exit_code = report_unconfirmed(&status.unconfirmed, IF_STATUS_UNCONFIRMED);
                // Lifting the suspension of a misspelled tenant is intended.
                Ok(if status.missed && status.unchanged { ExitCode::FAILURE } else { exit_code })
            }
            TenantCommand::Unschedule { tenant, admin } => {
                let call = UNSCHEDULE_TENANT.call().path(&tenant);
                let status = change_status(admin, &call, "Cancelled the scheduled change of", format).await?;
                Ok(report_unconfirmed(&status.unconfirmed, IF_STATUS_UNCONFIRMED))
            }
            TenantCommand::Remove { tenant, allow_data_loss, admin } => {
                remove(admin, &tenant, allow_data_loss, format).await
            }
        }
    }
}

async fn change_status(
    admin: AdminArgs,
    call: &Call<TenantStatusChanged>,
    action: &str,
    format: Format,
) -> Result<TenantStatusChanged, CommandError> {
    let reply = admin.change(call).await?;
    print_warnings(&reply.value.warnings);
    print_reply(format, &reply, |status| {
        if status.unchanged {
            "Nothing was changed.\n".to_owned()
        } else {
            format!("{action} tenant {}.\n", status.tenant)
        }
    })?;
    Ok(reply.value)
}

async fn remove(
    admin: AdminArgs,
    tenant: &str,
    allow_data_loss: bool,
    format: Format,
) -> Result<ExitCode, CommandError> {
    let query = DataLossQuery { allow_data_loss, dry_run: false };
    let reply = admin.change(&DELETE_TENANT.with_query(&query).path(tenant)).await?;
    print_warnings(&reply.value.warnings);
    print_reply(format, &reply, |_| {
        format!("Reset tenant {tenant} to the limits of the gateway configuration.\n")
    })?;
    Ok(report_unconfirmed(&reply.value.unconfirmed, IF_UNCONFIRMED))
}
