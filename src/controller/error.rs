//! The errors of the controller's commands.

use std::error::Error;
use std::io;

use gateway_io::print::OutputError;
use kubernetes::ManifestError;
use loader::LoadError;
use loader::input::InputError;

/// Why a command failed. It is printed to standard error, and the exit code is 2.
#[derive(Debug, thiserror::Error)]
pub enum ControllerError {
    #[error("{file}: {source}")]
    Manifest { file: String, source: ManifestError },
    #[error("The manifests have no Gateway, route, Ingress or RoutePolicy.")]
    NothingToCheck,
    #[error("--config: the directory has no .yaml or .json files.")]
    EmptyConfiguration,
    #[error("The name {0:?} has the form of the names that the controller generates. Choose another one.")]
    ReservedName(String),
    #[error(transparent)]
    Configuration(#[from] LoadError),
    #[error(transparent)]
    Input(#[from] InputError),
    #[error(transparent)]
    Output(#[from] OutputError),
    #[error("Cannot {action}: {source}")]
    Io { action: String, source: io::Error },
    /// The log filter is invalid, or the client of the API server cannot be set up.
    #[error(transparent)]
    Startup(Box<dyn Error + Send + Sync>),
}

impl ControllerError {
    /// For `map_err`. `action` completes the sentence "Cannot …".
    pub fn io(action: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Io { action: action.into(), source }
    }

    pub fn startup(error: impl Error + Send + Sync + 'static) -> Self {
        Self::Startup(Box::new(error))
    }
}
