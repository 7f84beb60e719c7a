//! `quorumgate quota`: grants credit to one key of a calendar quota, resets it, and lists and voids grants.

mod grants;

use std::process::ExitCode;

use api::usage::{
    GRANT, GrantRequest, GrantVoided, QuotaAdjusted, RESET, ResetRequest, UsageKey, VOID, VoidRequest,
};
use config::ids::QuotaName;

use super::client::{AdminArgs, print_reply, report_unconfirmed};
use super::print::Format;
use super::usage::{print_warnings, remaining};
use super::{claim, quota_name};
use crate::command::error::CommandError;

#[derive(Debug, clap::Args)]
pub struct Quota {
    #[command(subcommand)]
    command: QuotaCommand,
}

#[derive(Debug, clap::Subcommand)]
enum QuotaCommand {
    /// Add credit to one key of a calendar quota. It expires with the current period.
    Grant {
        /// The name of the quota.
        #[arg(value_parser = quota_name)]
        quota: QuotaName,
        /// The amount in the quota's unit, such as 1000 or 2.50.
        #[arg(allow_negative_numbers = true)]
        amount: String,
        /// The idempotency key, such as an order number. For 35 days, repeating the command grants nothing
        /// more.
        #[arg(long)]
        id: String,
        #[command(flatten)]
        key: KeyArgs,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Make the whole limit available again to one key of a calendar quota. Its usage is still billed.
    Reset {
        /// The name of the quota.
        #[arg(value_parser = quota_name)]
        quota: QuotaName,
        /// The idempotency key. For 35 days, repeating the command changes nothing.
        #[arg(long)]
        id: Option<String>,
        /// Also reset a quota with `period: never`, which gives back all credit that was spent.
        #[arg(long)]
        allow_data_loss: bool,
        #[command(flatten)]
        key: KeyArgs,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// List grants and resets, with what is left of each grant.
    Grants(grants::Grants),
    /// Void what is left of a grant. It is safe to repeat.
    Void {
        /// The name of the quota.
        #[arg(value_parser = quota_name)]
        quota: QuotaName,
        /// The ID with which the grant was made.
        #[arg(long)]
        id: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
}

// One flag for each part of the quota's key, and none for `key: all`.
#[derive(Debug, clap::Args)]
struct KeyArgs {
    /// The tenant, if the quota's key has one.
    #[arg(long)]
    tenant: Option<String>,
    /// The client of a token, or the name of an API key or certificate, if the quota's key has one.
    #[arg(long)]
    client: Option<String>,
    /// What authenticates the client: api-key, certificate or issuer:NAME. Required if the quota's routes
    /// accept several.
    #[arg(long)]
    origin: Option<String>,
    /// The route, if the quota's key has one.
    #[arg(long)]
    route: Option<String>,
    /// A claim in the quota's key. Can be repeated.
    #[arg(long = "claim", value_name = "NAME=VALUE", value_parser = claim)]
    claims: Vec<(String, String)>,
    /// The model, if the quota's key has one.
    #[arg(long)]
    model: Option<String>,
}

impl From<KeyArgs> for UsageKey {
    fn from(KeyArgs { tenant, client, origin, route, claims, model }: KeyArgs) -> Self {
        Self { tenant, client, origin, route, claims: claims.into_iter().collect(), model }
    }
}

impl Quota {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        let reply = match self.command {
            QuotaCommand::Grant { quota, amount, id, key, admin } => {
                let request = GrantRequest { id, key: key.into(), amount };
                admin.change(&GRANT.with_body(&request).path(quota.as_str())).await?
            }
            QuotaCommand::Reset { quota, id, allow_data_loss, key, admin } => {
                let request = ResetRequest { id, key: key.into(), allow_data_loss };
                admin.change(&RESET.with_body(&request).path(quota.as_str())).await?
            }
            QuotaCommand::Grants(grants) => return grants.run(format).await,
            QuotaCommand::Void { quota, id, admin } => {
                let reply = admin.change(&VOID.with_body(&VoidRequest { id }).path(quota.as_str())).await?;
                print_reply(format, &reply, describe_void)?;
                return Ok(finish(&reply.value.warnings, &reply.value.unconfirmed));
            }
        };
        print_reply(format, &reply, describe)?;
        Ok(finish(&reply.value.warnings, &reply.value.unconfirmed))
    }
}

fn finish(warnings: &[String], unconfirmed: &[String]) -> ExitCode {
    print_warnings(warnings);
    report_unconfirmed(
        unconfirmed,
        "Until it has caught up, it admits at most its local share of the previous amount.",
    )
}

fn describe_void(GrantVoided { id, repeated, amount, spent, grant, usage, .. }: &GrantVoided) -> String {
    let outcome = if *repeated {
        format!("Nothing was changed: grant {id} was already voided, which removed")
    } else {
        format!("Voided grant {id}: removed")
    };
    format!(
        "{outcome} {amount} of {} {} from {} ({spent} spent).\n{}\n",
        grant.amount,
        grant.unit,
        grant.key,
        remaining(usage)
    )
}

fn describe(QuotaAdjusted { id, repeated, amount, usage, .. }: &QuotaAdjusted) -> String {
    let grant = format!("{amount} {} of quota {} to {}", usage.unit, usage.quota, usage.key);
    let outcome = if *repeated {
        format!("Nothing was changed: ID {id} has already granted {grant}.")
    } else if amount.trim_matches(['0', '.']).is_empty() {
        format!("There was nothing to reset in quota {} for {}.", usage.quota, usage.key)
    } else {
        format!("Granted {grant}.")
    };
    format!("{outcome}\n{}\n", remaining(usage))
}
