//! `quorumgate cluster replace`: replaces a member with another node.

use std::process::ExitCode;
use std::time::Duration;

use api::cluster::{REPLACE, ReplaceRequest};
use config::ids::NodeName;

use super::follow;
use crate::command::client::AdminArgs;
use crate::command::error::CommandError;
use crate::command::print::Format;
use crate::command::{duration, node_name};

#[derive(Debug, clap::Args)]
pub struct Replace {
    /// The member to remove.
    #[arg(value_name = "OLD", value_parser = node_name)]
    old: NodeName,
    /// The node that takes its place. It must already have joined.
    #[arg(value_name = "NEW", value_parser = node_name)]
    new: NodeName,
    #[command(flatten)]
    admin: AdminArgs,
    /// How long to wait. The replacement continues after the command exits.
    #[arg(long, default_value = "15m", value_name = "DURATION", value_parser = duration)]
    timeout: Duration,
}

impl Replace {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        let request = ReplaceRequest { old: self.old.to_string(), new: self.new.to_string() };
        follow::run(self.admin.address, &REPLACE.with_body(&request), self.timeout, format).await
    }
}
