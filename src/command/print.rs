//! Prints the results and errors of commands, as text or as JSON.
//!
//! [`escaped`] escapes line breaks within values, which could otherwise forge a line.

use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use config::printable;
pub use gateway_io::print::{EXIT_BROKEN_PIPE, notice, output, progress, redraw};
use gateway_io::{note, say};
use serde::Serialize;
use serde_json::{Value, json};

use super::error::CommandError;

/// How a command prints its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Human-readable text.
    Text,
    /// One JSON value on one line.
    Json,
}

/// Prints a command's result: `value` as JSON, or `text`.
pub fn result(format: Format, value: &impl Serialize, text: &str) -> Result<(), CommandError> {
    match format {
        Format::Text => output(text)?,
        Format::Json => say!("{}", serde_json::to_string(value)?),
    }
    Ok(())
}

/// A copy in which every string is one printable line.
pub fn escaped(value: &Value) -> Value {
    match value {
        Value::String(text) => printable::line(text).into(),
        Value::Array(items) => items.iter().map(escaped).collect(),
        Value::Object(map) => map.iter().map(|(key, value)| (printable::line(key), escaped(value))).collect(),
        other => other.clone(),
    }
}

/// Prints a progress line. With JSON output it goes to standard error, so that standard output holds only the
/// result.
pub fn step(format: Format, line: &str) -> Result<(), CommandError> {
    match format {
        Format::Text => say!("{line}"),
        Format::Json => note!("{line}"),
    }
    Ok(())
}

/// Formats a time as an HTTP date, clamped to the end of the year 9999.
pub fn date(unix_ms: u64) -> String {
    let ms = unix_ms.min(253_402_300_799_000);
    httpdate::fmt_http_date(SystemTime::UNIX_EPOCH + Duration::from_millis(ms))
}

/// Prints a command's error, unless the pipe is closed, and returns the exit code.
pub fn failed(format: Format, why: &str) -> ExitCode {
    gateway_io::print::failed(&match format {
        Format::Text => format!("quorumgate: {why}"),
        Format::Json => json!({ "error": why.trim_end() }).to_string(),
    })
}

/// Prints an error.
pub fn error(format: Format, why: &str) {
    match format {
        Format::Text => note!("{why}"),
        Format::Json => note!("{}", json!({ "error": why })),
    }
}
