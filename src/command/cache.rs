//! `quorumgate cache`: manages the response cache.

use std::process::ExitCode;

use api::cache::{CachePurgeRequest, CachePurged, PURGE_CACHE};
use config::ids::{RouteName, TenantId};

use super::client::{AdminArgs, print_reply, report_unconfirmed, report_unconfirmed_revocation};
use super::print::Format;
use super::usage::print_warnings;
use crate::command::error::CommandError;

#[derive(Debug, clap::Args)]
pub struct Cache {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Remove a route's cached and stale responses from every node.
    ///
    /// When the command returns, no node serves them. It exits with 1 if a node that has not confirmed the
    /// purge may still serve them, because the route fails open.
    Purge(Purge),
}

#[derive(Debug, clap::Args)]
struct Purge {
    /// A route with `cache` or `stale_if_error`.
    #[arg(long, value_parser = RouteName::parse)]
    route: RouteName,
    /// Remove only the responses that this tenant's callers can receive.
    #[arg(long, value_parser = TenantId::parse)]
    tenant: Option<TenantId>,
    /// Remove only the responses whose path, as clients send it, starts with this prefix.
    #[arg(long, value_name = "PREFIX")]
    path: Option<String>,
    /// Remove only the responses that have this group in `Cache-Groups`.
    #[arg(long)]
    group: Option<String>,
    #[command(flatten)]
    admin: AdminArgs,
}

impl Cache {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        let Action::Purge(Purge { route, tenant, path, group, admin }) = self.action;
        let request = CachePurgeRequest { route, tenant, path, group };
        let reply = admin.change(&PURGE_CACHE.with_body(&request)).await?;
        print_reply(format, &reply, summary)?;

        let CachePurged { unconfirmed, still_serving, warnings, .. } = &reply.value;
        print_warnings(warnings);
        if still_serving.is_empty() {
            return Ok(report_unconfirmed(
                unconfirmed,
                "It serves no stored response until it has the purge.",
            ));
        }
        Ok(report_unconfirmed_revocation(
            still_serving,
            "It may serve the old responses until it reconnects.",
        ))
    }
}

fn summary(purged: &CachePurged) -> String {
    let is_everywhere = purged.unconfirmed.is_empty() && purged.still_serving.is_empty();
    if is_everywhere { "purged on every node\n" } else { "purged on every reachable node\n" }.to_owned()
}
