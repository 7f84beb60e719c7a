//! `quorumgate tenant close-period`: ends a tenant's billing period now.

use std::process::ExitCode;

use api::tenants::{CLOSE_PERIOD, ClosePeriod, ClosedQuotaPeriod, DryRunQuery, PeriodsClosed};
use config::ids::QuotaName;

use super::set::SettingArgs;
use crate::command::client::{AdminArgs, print_reply, report_unconfirmed};
use crate::command::error::CommandError;
use crate::command::print::Format;
use crate::command::usage::print_warnings;

#[derive(Debug, clap::Args)]
pub(super) struct ClosePeriodArgs {
    /// The tenant ID, as it appears in tokens.
    tenant: String,
    /// An idempotency key, such as the ID of the billing system's event. Without it, repeating the tenant's
    /// last `close-period` changes nothing for an hour.
    #[arg(long)]
    id: Option<String>,
    /// Close the period of this quota. Can be repeated. Default: all monthly and yearly quotas whose key
    /// includes the tenant.
    #[arg(long = "quota", value_name = "QUOTA", value_parser = QuotaName::parse)]
    quotas: Vec<QuotaName>,
    #[command(flatten)]
    settings: SettingArgs,
    /// Show the periods and the warnings, without changing anything.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    admin: AdminArgs,
}

impl ClosePeriodArgs {
    pub(super) async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        let Self { tenant, id, quotas, settings, dry_run, admin } = self;
        let set = if settings == SettingArgs::default() { None } else { Some(settings.to_patch()?) };
        let request = ClosePeriod { id, quotas, set };

        let reply =
            admin.change(&CLOSE_PERIOD.with(&DryRunQuery { dry_run }, &request).path(&tenant)).await?;
        print_warnings(&reply.value.warnings);
        print_reply(format, &reply, |result| summary(&request, result, dry_run))?;
        Ok(report_unconfirmed(&reply.value.unconfirmed, "It may still bill requests to the closed period."))
    }
}

fn summary(request: &ClosePeriod, result: &PeriodsClosed, is_dry_run: bool) -> String {
    let tenant = &result.tenant;
    let settings = request.set.as_ref().map_or_default(|patch| format!(" The next one has {patch}."));
    let mut text = if result.repeated {
        format!("The period of tenant {tenant} was already closed. Nothing was changed.\n")
    } else if is_dry_run {
        format!("Dry run: the period of tenant {tenant} would be closed.{settings}\n")
    } else {
        format!("Closed the period of tenant {tenant}.{settings}\n")
    };

    for ClosedQuotaPeriod { quota, period, period_end, .. } in &result.closed {
        text += &format!("  {quota}: period {period}, final after {period_end}\n");
    }
    text
}
