//! `quorumgate cluster leave`: removes a member.

use std::process::ExitCode;
use std::time::Duration;

use api::cluster::{LEAVE, LeaveRequest};
use config::ids::NodeName;

use super::follow;
use crate::command::client::AdminArgs;
use crate::command::error::CommandError;
use crate::command::print::Format;
use crate::command::{duration, node_name};

#[derive(Debug, clap::Args)]
pub struct Leave {
    /// The member to remove. Default: the node at --admin.
    #[arg(value_name = "NODE", value_parser = node_name)]
    node: Option<NodeName>,
    #[command(flatten)]
    admin: AdminArgs,
    /// How long to wait. The removal continues after the command exits.
    #[arg(long, default_value = "2m", value_name = "DURATION", value_parser = duration)]
    timeout: Duration,
}

impl Leave {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        let request = LeaveRequest { node: self.node.as_ref().map(ToString::to_string) };
        follow::run(self.admin.address, &LEAVE.with_body(&request), self.timeout, format).await
    }
}
