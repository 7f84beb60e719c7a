//! The errors of CLI commands.

use std::error::Error;
use std::io;

use admin_client::TransportError;
use api::ApiError;
use gateway_io::print::OutputError;
use http::StatusCode;
use loader::LoadError;
use loader::contract_files::ContractError;
use loader::input::InputError;
use loader::validation::ValidationError;

/// Why a command failed. It is printed to standard error, and the exit code is 2.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    /// The node did not respond.
    #[error(transparent)]
    Transport(#[from] TransportError),
    /// The node responded with an error.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// A local file, socket or stream failed.
    #[error("Cannot {action}: {source}")]
    Io {
        /// Such as `read standard input`.
        action: String,
        /// The error of the operating system.
        source: io::Error,
    },
    /// An error that is specific to one command.
    #[error(transparent)]
    Command(Box<dyn Error + Send + Sync>),
}

/// Lets `?` convert a command's own error enum into [`CommandError::Command`].
pub trait CommandFailure: Error + Send + Sync + 'static {}

impl CommandFailure for serde_json::Error {}
impl CommandFailure for OutputError {}
impl CommandFailure for InputError {}
impl CommandFailure for ContractError {}
impl CommandFailure for ValidationError {}
impl CommandFailure for LoadError {}

impl<E: CommandFailure> From<E> for CommandError {
    fn from(error: E) -> Self {
        Self::Command(Box::new(error))
    }
}

impl CommandError {
    /// For `map_err`. `action` completes the sentence "Cannot …".
    pub fn io(action: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { action: action.into(), source }
    }

    /// Wraps an error of another crate, or of a module that does not know about commands.
    pub fn other(error: impl Error + Send + Sync + 'static) -> Self {
        Self::Command(Box::new(error))
    }

    /// The error status, if the node responded with one.
    pub fn status(&self) -> Option<StatusCode> {
        match self {
            Self::Api(error) => error.status(),
            _ => None,
        }
    }
}
