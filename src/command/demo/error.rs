use std::process::ExitStatus;
use std::time::Duration;

use http::StatusCode;

use super::load::ExchangeError;
use crate::command::error::CommandFailure;

/// Why the demo could not run. A failed check is part of the verdict instead.
#[derive(Debug, thiserror::Error)]
pub enum DemoError {
    #[error("--duration must be at least {min:?}.")]
    DurationTooShort { min: Duration },
    #[error("{flag} needs at least 3 nodes.")]
    TooFewNodes { flag: &'static str },
    #[error("{flag} only works with --scenario mixed.")]
    WrongScenario { flag: &'static str },
    #[error("Cannot find {count} free ports above {first}.")]
    NoFreePorts { first: u16, count: usize },
    #[error("{node} exited ({status}). Its last log lines:\n{log}")]
    NodeExited { node: String, status: ExitStatus, log: String },
    #[error("{node} did not {action} in time. Its last log lines:\n{log}")]
    NodeTimeout { node: String, action: &'static str, log: String },
    #[error("No leader was elected within {timeout:?}.")]
    NoLeader { timeout: Duration },
    #[error("This scenario needs --duration.")]
    NeedsDuration,
    #[error("--strict checks a load test, so it needs --duration.")]
    StrictNeedsDuration,
    #[error("This scenario runs a fixed sequence of steps, so it takes no --duration.")]
    UnexpectedDuration,
    #[error("A request was retried for {timeout:?}, but was not served.")]
    NoDecision { timeout: Duration },
    #[error("A request got {status}: {detail}")]
    UnexpectedResponse { status: StatusCode, detail: String },
    #[error("A request failed: {0}")]
    Request(#[from] ExchangeError),
    #[error("Interrupted.")]
    Interrupted,
}

impl CommandFailure for DemoError {}
