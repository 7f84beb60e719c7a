//! The sections `log`, `access_log` and `traces`.

use std::path::PathBuf;

use super::values::FilePath;
use crate::credentials::{Credentials, credentials};
use crate::declare::section;
use crate::kind::{Boolean, Kind, Words, any_text, text};
use crate::section::defaults;
use crate::units::Percentage;
use crate::web_url::WebUrl;

section! {
    /// Log level and format.
    pub struct LogFile {
        /// A log level such as `info`, or per-module levels such as `info,quorumgate=debug`.
        filter: String = any_text().or("info"),
        /// Plain text, or one JSON object per line.
        json as "format": bool = Words(&[("text", false), ("json", true)]).or("text"),
    }
}

impl Default for LogFile {
    fn default() -> Self {
        defaults()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessLogFormat {
    /// One JSON object per line.
    Json,
    /// The combined log format of Apache and nginx.
    Combined,
}

section! {
    /// The access log.
    pub struct AccessLogFile {
        /// One JSON object per line, or the combined log format of Apache and nginx.
        format: AccessLogFormat =
            Words(&[("json", AccessLogFormat::Json), ("combined", AccessLogFormat::Combined)]).or("json"),
        /// The log file. It is recreated if it is moved, for example by logrotate.
        file: Option<PathBuf> = FilePath.optional("standard output"),
        /// Whether to log query strings. Values that look like secrets are redacted.
        query: bool = Boolean.or("false"),
        /// Percentage of requests with a status below 400 that are logged. All other requests are always
        /// logged.
        share as "sample_rate" alias "share": Percentage = text(Percentage::parse).or("100%"),
    }
}

section! {
    /// OpenTelemetry trace export.
    pub struct TracesFile {
        /// A collector that accepts OTLP over HTTP with JSON encoding.
        url: WebUrl = text(WebUrl::parse).required(),
        /// PEM file of the CAs that verify the collector's certificate.
        ca: Option<String> = any_text().optional("the system's CAs"),
        /// Credentials for the collector.
        credentials: Option<Credentials> = credentials().optional("none"),
        /// Percentage of requests that are traced. If a client sends `traceparent`, its sampling flag
        /// decides.
        share as "sample_rate" alias "share": Percentage = text(Percentage::parse).or("1%"),
    }
}
