//! `quorumgate endpoint-set`: replaces, lists and removes endpoint sets.

use std::net::SocketAddr;
use std::process::ExitCode;

use api::endpoint_sets::{
    EndpointSetInfo, EndpointSetList, EndpointSetQuery, LIST_ENDPOINT_SETS, SetEndpoint, WRITE_ENDPOINT_SETS,
    WriteEndpointSetsRequest,
};
use clap::Subcommand;

use super::client::{self, AdminArgs, READ_TIMEOUT, print_reply, print_value, report_unconfirmed};
use super::error::CommandError;
use super::print::Format;
use super::usage::print_warnings;

#[derive(Debug, clap::Args)]
pub struct EndpointSet {
    #[command(subcommand)]
    command: EndpointSetCommand,
}

#[derive(Debug, Subcommand)]
enum EndpointSetCommand {
    /// Create a set, or replace all its endpoints.
    Set {
        /// The set's name.
        name: String,
        /// Ready endpoints, as `IP:PORT` or `IP:PORT@ZONE`.
        #[arg(
            value_name = "ENDPOINT",
            value_parser = parse_endpoint,
            required_unless_present = "terminating"
        )]
        ready: Vec<SetEndpoint>,
        /// An endpoint that is used only while no other is available. Repeatable.
        #[arg(long, value_name = "ENDPOINT", value_parser = parse_endpoint)]
        terminating: Vec<SetEndpoint>,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// List all sets.
    List {
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Remove a set.
    Remove {
        /// The set's name.
        name: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
}

#[derive(Debug, thiserror::Error)]
#[error("expected an IP address with a port, such as 10.0.0.1:8080 or [fd00::1]:8080")]
struct InvalidEndpoint;

fn parse_endpoint(text: &str) -> Result<SetEndpoint, InvalidEndpoint> {
    let (address, zone) =
        text.split_once('@').map_or((text, None), |(address, zone)| (address, Some(zone.to_owned())));
    let address: SocketAddr = address.parse().map_err(|_| InvalidEndpoint)?;
    Ok(SetEndpoint { zone, ..SetEndpoint::ready(address) })
}

impl EndpointSet {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        match self.command {
            EndpointSetCommand::Set { name, mut ready, terminating, admin } => {
                ready.retain(|endpoint| terminating.iter().all(|other| other.address != endpoint.address));
                let terminating =
                    terminating.into_iter().map(|endpoint| SetEndpoint { terminating: true, ..endpoint });
                write(admin, &name, Some(terminating.chain(ready).collect()), format).await
            }
            EndpointSetCommand::List { admin } => list(admin, format).await,
            EndpointSetCommand::Remove { name, admin } => write(admin, &name, None, format).await,
        }
    }
}

async fn write(
    admin: AdminArgs,
    name: &str,
    endpoints: Option<Vec<SetEndpoint>>,
    format: Format,
) -> Result<ExitCode, CommandError> {
    let verb = if endpoints.is_some() { "Stored" } else { "Removed" };
    let request = WriteEndpointSetsRequest { sets: [(name.to_owned(), endpoints)].into(), wait: true };
    let reply = admin.change(&WRITE_ENDPOINT_SETS.with_body(&request)).await?;
    print_reply(format, &reply, |written| {
        if written.unchanged {
            "Nothing was changed.\n".to_owned()
        } else {
            format!("{verb} endpoint set {name}.\n")
        }
    })?;
    print_warnings(&reply.value.warnings);
    Ok(report_unconfirmed(&reply.value.unconfirmed, "Until it reconnects, it uses the previous endpoints."))
}

async fn list(admin: AdminArgs, format: Format) -> Result<ExitCode, CommandError> {
    let mut all = EndpointSetList { is_more: true, ..EndpointSetList::default() };
    while all.is_more {
        let query = EndpointSetQuery { after: all.sets.last().map(|last| last.name.clone()), limit: None };
        let page =
            client::send(admin.address, &LIST_ENDPOINT_SETS.with_query(&query), READ_TIMEOUT).await?.value;
        all.is_more = page.is_more && !page.sets.is_empty();
        all.version = page.version;
        all.sets.extend(page.sets);
    }
    print_value(format, &all, |all| match all.sets.as_slice() {
        [] => "No endpoint sets. Create one with `quorumgate endpoint-set set`.\n".to_owned(),
        sets => sets.iter().map(describe).collect(),
    })?;
    Ok(ExitCode::SUCCESS)
}

fn describe(set: &EndpointSetInfo) -> String {
    let mut lines = format!("{}{}\n", set.name, if set.endpoints.is_empty() { " (empty)" } else { "" });
    for SetEndpoint { address, terminating, zone } in &set.endpoints {
        let zone = zone.as_ref().map_or_default(|zone| format!("@{zone}"));
        lines += &format!("  {address}{zone}{}\n", if *terminating { " (terminating)" } else { "" });
    }
    lines
}
