//! The sections `log`, `access_log` and `traces`.

use std::path::PathBuf;

use super::values::FilePath;
use crate::access::ForwardAuth;
use crate::credentials::{Credentials, credentials};
use crate::declare::section;
use crate::diagnostic::Expected;
use crate::http::parse_header_name;
use crate::kind::{Boolean, Kind, Words, any_text, text, texts};
use crate::reader::{Diagnostics, Fields};
use crate::section::{Partial, defaults};
use crate::units::Percentage;
use crate::web_url::WebUrl;

section! {
    /// Log level and format.
    pub struct LogFile {
        /// A log level (`off`, `error`, `warn`, `info`, `debug`, `trace`), or per-module levels such as
        /// `info,quorumgate=debug`. Names from other programs, such as `warning`, `notice` and `crit`, select
        /// the nearest level.
        filter: String = any_text().or("info"),
        /// Plain text, or one JSON object per line.
        json as "format": bool = Words(&[("text", false), ("json", true)]).or("text"),
    }
}

impl LogFile {
    /// The filter in the logger's syntax. The logger would take the level names of syslog and nginx for
    /// module names.
    pub fn directives(&self) -> String {
        let translate = |directive: &str| match directive.rsplit_once('=') {
            Some((module, name)) => format!("{}={}", module.trim(), level(name).unwrap_or(name)),
            None => level(directive).unwrap_or(directive.trim()).to_owned(),
        };
        self.filter.split(',').map(translate).collect::<Vec<_>>().join(",")
    }

    /// Whether the filter sets a level for all of the gateway's modules.
    pub(crate) fn covers_all_modules(&self) -> bool {
        self.directives()
            .split(',')
            .any(|it| level(it).is_some() || it.split('=').next() == Some("quorumgate"))
    }
}

fn level(name: &str) -> Option<&'static str> {
    Some(match name.trim().to_ascii_lowercase().as_str() {
        "off" | "0" | "none" => "off",
        "error" | "1" | "err" | "crit" | "critical" | "alert" | "emerg" | "fatal" | "panic" => "error",
        "warn" | "2" | "warning" => "warn",
        "info" | "3" | "notice" => "info",
        "debug" | "4" => "debug",
        "trace" | "5" => "trace",
        _ => return None,
    })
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
    pub struct AccessLogFile checked by check_access_log {
        /// One JSON object per line, or the combined log format of Apache and nginx.
        format: AccessLogFormat =
            Words(&[("json", AccessLogFormat::Json), ("combined", AccessLogFormat::Combined)]).or("json"),
        /// The log file. It is recreated if it is moved, for example by logrotate.
        file: Option<PathBuf> = FilePath.optional("standard output"),
        /// Whether to log query strings. Values that look like secrets are redacted.
        query: bool = Boolean.or("false"),
        /// Further request headers for the JSON format, beside `User-Agent` and `Referer`. Headers that carry
        /// credentials are not allowed.
        headers: Vec<String> = texts(text(parse_logged_header), 16).or_empty("none"),
        /// Percentage of requests with a status below 400 that are logged. All other requests are always
        /// logged.
        share as "sample_rate": Percentage = text(Percentage::parse).or("100%"),
    }
}

fn parse_logged_header(text: &str) -> Result<String, Expected> {
    let name = parse_header_name(text)?;
    if ForwardAuth::may_be_credential_header(&name) {
        return Err(Expected::from("a header name that does not suggest a credential")
            .with_help("the fields `tenant` and `client` identify the caller"));
    }
    Ok(name)
}

fn check_access_log(log: &mut Partial<AccessLogFile>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    if log.format == Some(AccessLogFormat::Combined)
        && let Some(headers) = fields.get("headers")
    {
        headers.report_key(diagnostics, "`headers`", "it only with `format: json`").help =
            Some("parsers of the combined format expect a fixed set of fields".into());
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
        share as "sample_rate": Percentage = text(Percentage::parse).or("1%"),
    }
}
