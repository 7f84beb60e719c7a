//! The CLI's client for the admin API: sends typed calls, and prints their responses.

use std::process::ExitCode;
use std::time::Duration;

use admin_client::TransportError;
pub use admin_client::{AdminAddress, CHANGE_TIMEOUT, ConnectOptions, Download, READ_TIMEOUT, round_trip};
use api::{ApiError, Call, Payload, ProblemDetails, Reply};
use gateway_io::note;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::print::{self, Format};
use crate::command::error::{CommandError, CommandFailure};

/// The `--admin` flag.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct AdminArgs {
    /// The admin API of any node: a loopback address, or https://HOST:PORT with a token in QUORUMGATE_TOKEN.
    #[arg(
        long = "admin",
        default_value = "127.0.0.1:9101",
        env = "QUORUMGATE_ADMIN",
        value_name = "ADDRESS"
    )]
    pub address: AdminAddress,
}

#[derive(Debug, thiserror::Error)]
enum ChangeError {
    #[error("Nothing was changed: {0}")]
    NotSent(TransportError),
    #[error("The change may or may not have been made: {0}")]
    OutcomeUnknown(TransportError),
}

impl CommandFailure for ChangeError {}

impl AdminArgs {
    /// Sends a read-only call, and prints the response.
    ///
    /// # Errors
    /// See [`send`].
    pub async fn show<R: Payload + DeserializeOwned>(
        self,
        format: Format,
        call: &Call<R>,
        render: impl FnOnce(&R) -> String,
    ) -> Result<ExitCode, CommandError> {
        print_reply(format, &send(self.address, call, READ_TIMEOUT).await?, render)?;
        Ok(ExitCode::SUCCESS)
    }

    /// Sends a call that makes a change.
    ///
    /// # Errors
    /// See [`send`]. A transport error says whether the change may have been made.
    pub async fn change<R: Payload>(self, call: &Call<R>) -> Result<Reply<R>, CommandError> {
        send(self.address, call, CHANGE_TIMEOUT).await.map_err(|error| match error {
            CommandError::Transport(error) if error.may_have_arrived => {
                ChangeError::OutcomeUnknown(error).into()
            }
            CommandError::Transport(error) => ChangeError::NotSent(error).into(),
            error => error,
        })
    }

    /// Sends a call whose response may be too large to buffer, and returns its body.
    ///
    /// # Errors
    /// See [`send`].
    pub async fn download<R: Payload>(self, call: &Call<R>) -> Result<Download, CommandError> {
        let request = call.request().map_err(CommandError::other)?;
        let (head, body) =
            admin_client::start(self.address, &ConnectOptions::default(), request, CHANGE_TIMEOUT)
                .await?
                .into_parts();
        if head.status.is_success() {
            return Ok(body);
        }
        let problem = ProblemDetails::from_response(head.status, &body.collect().await?);
        Err(ApiError::Problem(problem).into())
    }
}

/// Sends `call` on a new connection, and decodes the response.
///
/// # Errors
/// If there is no response within `timeout`, or it is not a successful one.
pub async fn send<R: Payload>(
    node: impl Into<AdminAddress>,
    call: &Call<R>,
    timeout: Duration,
) -> Result<Reply<R>, CommandError> {
    let request = call.request().map_err(CommandError::other)?;
    let (head, body) =
        round_trip(node.into(), &ConnectOptions::default(), request, timeout).await?.into_parts();
    Ok(call.decode(head.status, body)?)
}

/// Warns about each node that did not acknowledge a change. The change is committed, so the exit code is 0.
/// `consequence` is a sentence about what such a node does meanwhile.
pub fn report_unconfirmed(nodes: &[String], consequence: &str) -> ExitCode {
    for node in nodes {
        note!("{node} has not confirmed it, and may be down or partitioned. {consequence}");
    }
    ExitCode::SUCCESS
}

/// Like [`report_unconfirmed`] for a change that withdraws access. The exit code is 1 if a node may still
/// grant that access.
pub fn report_unconfirmed_revocation(nodes: &[String], consequence: &str) -> ExitCode {
    let success = report_unconfirmed(nodes, consequence);
    if nodes.is_empty() { success } else { ExitCode::FAILURE }
}

/// Prints a response: as the JSON that the node sent, or as the text that `render` makes of a copy with
/// escaped strings.
///
/// # Errors
/// If standard output cannot be written.
pub fn print_reply<R: DeserializeOwned>(
    format: Format,
    reply: &Reply<R>,
    render: impl FnOnce(&R) -> String,
) -> Result<(), CommandError> {
    print_json(format, &serde_json::from_slice(&reply.body)?, render)
}

/// Like [`print_reply`], for a result that the command has built itself.
///
/// # Errors
/// If standard output cannot be written.
pub fn print_value<T: Serialize + DeserializeOwned>(
    format: Format,
    value: &T,
    render: impl FnOnce(&T) -> String,
) -> Result<(), CommandError> {
    print_json(format, &serde_json::to_value(value)?, render)
}

fn print_json<T: DeserializeOwned>(
    format: Format,
    json: &Value,
    render: impl FnOnce(&T) -> String,
) -> Result<(), CommandError> {
    let text = match format {
        // `from_value` would compile a second deserializer for every response type.
        Format::Text => render(&serde_json::from_str(&print::escaped(json).to_string())?),
        Format::Json => format!("{json}\n"),
    };
    Ok(print::output(&text)?)
}
