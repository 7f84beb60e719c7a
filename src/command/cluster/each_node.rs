//! Queries several nodes for data that each node keeps on its own.

use std::process::ExitCode;

use api::{Call, Payload};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::command::client::{self, AdminAddress, READ_TIMEOUT};
use crate::command::error::{CommandError, CommandFailure};
use crate::command::print::{self, Format};

#[derive(Debug, clap::Args)]
pub struct NodeList {
    /// The admin API of a node. Repeat it to query several; each node reports only its own traffic.
    #[arg(
        long = "admin",
        default_value = "127.0.0.1:9101",
        env = "QUORUMGATE_ADMIN",
        value_name = "ADDRESS"
    )]
    admins: Vec<AdminAddress>,
}

/// One error for each node that failed.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
struct NodeErrors(Vec<CommandError>);

impl CommandFailure for NodeErrors {}

impl NodeList {
    /// Prints every node's response; as JSON, in a list. If some nodes fail, prints the other responses and
    /// then fails.
    pub async fn show<R: Payload + DeserializeOwned>(
        &self,
        format: Format,
        call: &Call<R>,
        render: impl Fn(&R) -> String,
    ) -> Result<ExitCode, CommandError> {
        let mut bodies = Vec::<Value>::new();
        let mut errors = Vec::new();
        for admin in &self.admins {
            match client::send(*admin, call, READ_TIMEOUT).await {
                Ok(reply) if format == Format::Json => bodies.push(serde_json::from_slice(&reply.body)?),
                Ok(reply) => client::print_reply(format, &reply, &render)?,
                Err(error) => errors.push(error),
            }
        }
        if !bodies.is_empty() {
            print::output(&format!("{}\n", Value::Array(bodies)))?;
        }
        if errors.is_empty() { Ok(ExitCode::SUCCESS) } else { Err(NodeErrors(errors).into()) }
    }
}
