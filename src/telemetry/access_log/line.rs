//! Encodes an exchange as one line of the access log, in JSON or in the combined format.
//!
//! This runs on the worker thread for every request, so a usual line needs neither an allocation nor
//! `std::fmt`.

mod tcp;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::Write as _;
use std::time::Duration;

use config::ids::{RouteName, TenantId, UpstreamName};
use config::node::{AccessLogFile, AccessLogFormat};
use gateway_io::redactor;
use http::{HeaderValue, Version};
use message::redaction::REDACTED;
use serde::Serialize;
use world::UnixMs;

use super::billed::Billed;
use crate::exchange::{Exchange, Target};
use crate::model_calls;

/// The reusable buffers of one thread. All its lines must have the same format.
#[derive(Default)]
pub(super) struct LineEncoder {
    line: Vec<u8>,
    timestamp: Timestamp,
}

impl LineEncoder {
    /// The line for `exchange`, with its line feed.
    pub(super) fn encode(&mut self, settings: &AccessLogFile, exchange: &Exchange, now: UnixMs) -> &[u8] {
        let time = self.timestamp.format(now, settings.format);
        let target = match exchange.target.as_deref() {
            Some(target) => target,
            None => &Target::default(),
        };
        let entry = Entry { exchange, target, time, settings };

        self.line.clear();
        match (settings.format, &exchange.tcp) {
            (AccessLogFormat::Json, None) => entry.write_json(&mut self.line),
            (AccessLogFormat::Combined, None) => entry.write_combined(&mut self.line),
            (AccessLogFormat::Json, Some(details)) => {
                tcp::write_json(&mut self.line, time, exchange, details)
            }
            (AccessLogFormat::Combined, Some(details)) => {
                tcp::write_combined(&mut self.line, time, exchange, details)
            }
        }
        redactor::redact_line(&mut self.line, REDACTED);
        self.line.push(b'\n');
        &self.line
    }
}

/// The inputs of one line.
struct Entry<'e> {
    exchange: &'e Exchange,
    target: &'e Target,
    time: &'e [u8],
    settings: &'e AccessLogFile,
}

impl Entry<'_> {
    fn write_json(&self, line: &mut Vec<u8>) {
        let Self { exchange, target, time, settings } = *self;
        let us = |duration: Duration| duration.as_micros() as u64;

        line.extend_from_slice(b"{\"time\":");
        write_quoted(line, time);
        let mut json = JsonFields(line);
        json.plain("id", &exchange.arrival.id.digits());
        json.plain("trace", &exchange.trace.digits());
        json.plain("address", &address(exchange));
        json.string("tenant", exchange.tenant().map(TenantId::as_str));
        json.string("client", self.client());
        json.string("method", Some(exchange.method.as_str()));
        json.string("host", target.host.as_deref());
        json.string("path", Some(&*self.path()));
        json.string("route", exchange.route().map(RouteName::as_str));
        json.string("upstream", exchange.upstream().map(UpstreamName::as_str));
        json.string("endpoint", exchange.attempts.endpoint.as_deref());
        json.field("attempts", exchange.attempts.count);
        json.field("status", exchange.status);
        json.string("reason", exchange.reason());
        json.field("request_bytes", exchange.request_end.bytes());
        json.field("response_bytes", exchange.response_bytes);
        json.field("admitted_us", exchange.admitted_after.map(us));
        json.field("upstream_us", exchange.attempts.waited.map(us));
        json.field("head_us", us(exchange.head_after));
        json.field("total_us", us(exchange.arrival.at.elapsed()));
        json.string(
            "user_agent",
            target.user_agent.as_ref().map(|it| self.shortened(it.as_bytes())).as_deref(),
        );
        json.string("referer", self.referer().map(|it| self.shortened(it)).as_deref());

        if !settings.headers.is_empty() {
            let values =
                target.headers.iter().map(|value| value.as_ref().map(|it| self.shortened(it.as_bytes())));
            json.field("headers", BTreeMap::from_iter(settings.headers.iter().zip(values)));
        }
        if let Some(id) = exchange.variables.as_ref().and_then(|variables| variables.kept_request_id.as_ref())
        {
            json.field("proxy_request_id", id.to_str().ok());
        }
        if let Some(validation) = &exchange.validation {
            json.field("operation", validation.operation.as_deref());
            let violation = validation.violation.as_ref();
            json.field("violation", violation.map(|it| exchange.without_imported_keys(&*it.detail)));
        }
        if let Some(usage) = model_calls::usage(exchange) {
            json.field("usage", usage);
        }
        if let Some((last, failed)) =
            exchange.model_attempts.as_ref().and_then(|models| models.list.split_last())
        {
            json.field("provider_model", &last.provider_model);
            json.field("provider_request_id", &last.provider_request_id);
            if !failed.is_empty() {
                json.field("failed_models", failed);
            }
        }
        if exchange.settled().next().is_some() {
            json.field("billed", exchange.settled().map(Billed::from).collect::<Vec<_>>());
        }
        line.push(b'}');
    }

    /// `ADDRESS - CLIENT [TIME] "METHOD PATH VERSION" STATUS BYTES "REFERER" "USER_AGENT"`
    fn write_combined(&self, line: &mut Vec<u8>) {
        let Self { exchange, target, time, .. } = *self;

        line.extend_from_slice(&address(exchange));
        line.extend_from_slice(b" - ");
        match self.client().unwrap_or("-") {
            client if client.contains(' ') => write_escaped(line, client.replace(' ', "_").as_bytes()),
            client => write_escaped(line, client.as_bytes()),
        }
        line.extend_from_slice(b" [");
        line.extend_from_slice(time);
        line.extend_from_slice(b"] \"");

        line.extend_from_slice(exchange.method.as_str().as_bytes());
        line.push(b' ');
        write_escaped(line, self.path().as_bytes());
        match target.version {
            Version::HTTP_11 => line.extend_from_slice(b" HTTP/1.1\" "),
            Version::HTTP_2 => line.extend_from_slice(b" HTTP/2.0\" "),
            other => line.extend_from_slice(format!(" {other:?}\" ").as_bytes()),
        }
        write_value(line, exchange.status);
        line.push(b' ');
        write_value(line, exchange.response_bytes);

        line.extend_from_slice(b" \"");
        write_escaped(line, self.header(self.referer().unwrap_or(b"-")).as_bytes());
        line.extend_from_slice(b"\" \"");
        let user_agent = self.header(target.user_agent.as_ref().map_or(b"-", HeaderValue::as_bytes));
        write_escaped(line, user_agent.as_bytes());
        line.push(b'"');
    }

    fn client(&self) -> Option<&str> {
        self.exchange.identity.as_ref()?.client.as_deref()
    }

    /// With its query only if queries are logged.
    fn referer(&self) -> Option<&[u8]> {
        let referer = self.target.referer.as_ref()?.as_bytes();
        if self.settings.query { Some(referer) } else { referer.split(|byte| *byte == b'?').next() }
    }

    /// The path, with the query if queries are logged.
    fn path(&self) -> Cow<'_, str> {
        let uri = &self.target.uri;
        self.exchange.without_imported_keys(match uri.query() {
            Some(query) if self.settings.query => Cow::Owned([uri.path(), query].join("?")),
            _ => Cow::Borrowed(uri.path()),
        })
    }

    fn header<'v>(&self, value: &'v [u8]) -> Cow<'v, str> {
        self.exchange.without_imported_keys(String::from_utf8_lossy(value))
    }

    /// A header's value for the JSON format. All clients share the queue, so none may write long lines.
    fn shortened<'v>(&self, value: &'v [u8]) -> Cow<'v, str> {
        const BYTES_MAX: usize = 1 << 10;
        self.header(&value[..value.len().min(BYTES_MAX)])
    }
}

/// The client's IP address. That of a direct client is formatted once per connection.
fn address(exchange: &Exchange) -> Cow<'_, [u8]> {
    let caller = &exchange.arrival.caller;
    let address = exchange.address.unwrap_or(caller.peer.ip());
    if address == caller.peer.ip().to_canonical() {
        Cow::Borrowed(caller.address_field.as_bytes())
    } else {
        Cow::Owned(message::caller::text_of(address).into_bytes())
    }
}

/// Appends fields to a JSON object that already has one. serde_json would scan the constant names for
/// characters to escape on every line. The methods are inlined, so that each name is copied as a constant.
struct JsonFields<'l>(&'l mut Vec<u8>);

impl JsonFields<'_> {
    #[inline(always)]
    fn name(&mut self, name: &'static str) {
        self.0.extend_from_slice(b",\"");
        self.0.extend_from_slice(name.as_bytes());
        self.0.extend_from_slice(b"\":");
    }

    #[inline(always)]
    fn field(&mut self, name: &'static str, value: impl Serialize) {
        self.name(name);
        write_value(self.0, value);
    }

    /// Like [`Self::field`], but faster for a string that needs no escaping.
    #[inline(always)]
    fn string(&mut self, name: &'static str, value: Option<&str>) {
        self.name(name);
        write_string(self.0, value);
    }

    /// Adds a string that is known to need no escaping.
    #[inline(always)]
    fn plain(&mut self, name: &'static str, value: &[u8]) {
        self.name(name);
        write_quoted(self.0, value);
    }
}

/// Writes a value as JSON, which for an integer is its decimal digits.
fn write_value(line: &mut Vec<u8>, value: impl Serialize) {
    // Writing to memory cannot fail, and neither can serializing these values.
    let _ = serde_json::to_writer(line, &value);
}

fn write_string(line: &mut Vec<u8>, value: Option<&str>) {
    match value {
        Some(value) if is_plain(value.as_bytes()) => write_quoted(line, value.as_bytes()),
        _ => write_value(line, value),
    }
}

fn write_quoted(line: &mut Vec<u8>, value: &[u8]) {
    line.push(b'"');
    line.extend_from_slice(value);
    line.push(b'"');
}

/// Whether `value` is ASCII that neither format escapes.
fn is_plain(value: &[u8]) -> bool {
    value.iter().all(|byte| matches!(byte, b' '..=b'~') && !matches!(byte, b'"' | b'\\'))
}

/// For the combined format: escapes characters that could terminate a quoted string or the line.
fn write_escaped(line: &mut Vec<u8>, value: &[u8]) {
    if is_plain(value) {
        line.extend_from_slice(value);
        return;
    }

    for character in String::from_utf8_lossy(value).chars() {
        if matches!(character, '"' | '\\') || character.is_control() {
            // Writing to memory cannot fail.
            let _ = write!(line, "\\x{:02X}", u32::from(character));
        } else {
            line.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        }
    }
}

/// The timestamp of the previous line. Within one second, only its milliseconds change.
#[derive(Default)]
struct Timestamp {
    second: Option<u64>,
    formatted: Vec<u8>,
}

impl Timestamp {
    /// `2026-12-23T22:17:55.123Z`, or `23/Dec/2026:22:17:55 +0000`.
    fn format(&mut self, now: UnixMs, format: AccessLogFormat) -> &[u8] {
        let second = now.0 / 1_000;
        if self.second != Some(second) {
            self.second = Some(second);
            self.formatted = format_second(second, format).into_bytes();
        }

        if format == AccessLogFormat::Json
            && let Some(end) = self.formatted.last_chunk_mut::<4>()
        {
            let digit = |place: u64| b'0' + (now.0 / place % 10) as u8;
            *end = [digit(100), digit(10), digit(1), b'Z'];
        }
        &self.formatted
    }
}

#[cold]
fn format_second(second: u64, format: AccessLogFormat) -> String {
    let layout = match format {
        AccessLogFormat::Json => "%Y-%m-%dT%H:%M:%S.000Z",
        AccessLogFormat::Combined => "%d/%b/%Y:%H:%M:%S +0000",
    };
    let at = config::date::utc(second.saturating_mul(1_000)).unwrap_or(jiff::civil::DateTime::MAX);
    at.strftime(layout).to_string()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use config::units::Percentage;
    use http::{HeaderMap, Method, Uri};
    use message::body::RequestEnd;
    use message::caller::Caller;
    use message::header_set::HeaderSet;
    use message::received::Arrival;
    use message::request_id::RequestId;

    use super::*;
    use crate::exchange::{Observers, ResponseEnd};

    const NOW: UnixMs = UnixMs(1_798_064_275_023);
    const IMPORTED: &str = "sk_live_0123456789";

    fn target() -> Target {
        Target {
            uri: Uri::from_static("/orders?page=2"),
            version: Version::HTTP_11,
            host: Some("a\"b".into()),
            referer: Some(HeaderValue::from_static("/cart?step=1")),
            user_agent: None,
            headers: Vec::new(),
        }
    }

    fn line_of(
        target: Target,
        address: Option<std::net::IpAddr>,
        format: AccessLogFormat,
        query: bool,
    ) -> String {
        let observers = Arc::new(Observers {
            listeners: Vec::new(),
            traces: None,
            is_credential_valid: Box::new(|_| true),
            is_key_secret: Box::new(|text| text == IMPORTED),
            keyring_changed_at: Arc::new(1.into()),
            drain_deadline: Default::default(),
        });
        let caller = Arc::new(Caller::plain("192.0.2.1:50000".parse().expect("an address")));
        let arrival = Arrival { id: RequestId(1), caller, at: tokio::time::Instant::now() };
        let mut exchange = Exchange::begin(
            observers,
            arrival,
            Method::GET,
            &HeaderMap::new(),
            HeaderSet::default(),
            RequestEnd::default(),
        );
        exchange.target = Some(Box::new(target));
        exchange.address = address;
        exchange.status = 200;
        exchange.response_bytes = 100;
        exchange.end = ResponseEnd::Complete;

        let share = Percentage::parse("100%").expect("a percentage");
        let settings = AccessLogFile { format, file: None, query, headers: Vec::new(), share };
        String::from_utf8(LineEncoder::default().encode(&settings, &exchange, NOW).to_vec()).expect("UTF-8")
    }

    #[test]
    fn a_json_line_has_its_fields_in_a_fixed_order() {
        let line = line_of(target(), None, AccessLogFormat::Json, false);

        let (start, end) = line.split_once(r#","total_us":"#).expect("a field");
        let expected = concat!(
            r#"{"time":"2026-12-23T22:17:55.023Z","id":"00000000000000000000000000000001","#,
            r#""trace":"00000000000000000000000000000001","address":"192.0.2.1","#,
            r#""tenant":null,"client":null,"#,
            r#""method":"GET","host":"a\"b","path":"/orders","route":null,"upstream":null,"endpoint":null,"#,
            r#""attempts":0,"status":200,"reason":null,"request_bytes":0,"response_bytes":100,"#,
            r#""admitted_us":null,"upstream_us":null,"head_us":0"#,
        );
        assert_eq!(start, expected);
        assert!(end.ends_with(",\"user_agent\":null,\"referer\":\"/cart\"}\n"), "{line}");
    }

    #[test]
    fn a_combined_line_has_queries_only_if_they_are_logged() {
        assert_eq!(
            line_of(target(), None, AccessLogFormat::Combined, false),
            "192.0.2.1 - - [23/Dec/2026:22:17:55 +0000] \"GET /orders HTTP/1.1\" 200 100 \"/cart\" \"-\"\n"
        );

        let forwarded = Target { version: Version::HTTP_10, ..target() };
        assert_eq!(
            line_of(forwarded, "::1".parse().ok(), AccessLogFormat::Combined, true),
            "::1 - - [23/Dec/2026:22:17:55 +0000] \"GET /orders?page=2 HTTP/1.0\" 200 100 \"/cart?step=1\" \
             \"-\"\n"
        );
    }

    #[test]
    fn no_field_of_a_line_has_a_key_or_a_token() {
        let generated = format!("qg_{}", "a2".repeat(20));
        let formats = [AccessLogFormat::Json, AccessLogFormat::Combined];
        for (format, key) in formats.into_iter().flat_map(|it| [(it, generated.as_str()), (it, IMPORTED)]) {
            let target = Target {
                uri: format!("/v1/{key}/orders").parse().expect("a URI"),
                referer: Some(HeaderValue::from_static("/login/eyJhbGciOiJub25lIn0.eyJzdWIiOiJhIn0.c2ln")),
                user_agent: HeaderValue::from_bytes(format!("sdk ({key})").as_bytes()).ok(),
                ..target()
            };

            let line = line_of(target, None, format, false);

            for redacted in ["/v1/.../orders", "\"/login/...\"", "sdk (...)"] {
                assert!(line.contains(redacted), "{line}");
            }
        }
    }

    #[test]
    fn a_timestamp_follows_the_clock_in_both_directions() {
        let mut timestamp = Timestamp::default();
        for (later_ms, seconds) in [(0, "55.023"), (976, "55.999"), (977, "56.000"), (100, "55.123")] {
            let formatted = timestamp.format(UnixMs(NOW.0 + later_ms), AccessLogFormat::Json);
            assert_eq!(formatted, format!("2026-12-23T22:17:{seconds}Z").as_bytes());
        }
    }

    #[test]
    fn characters_that_could_forge_a_line_are_escaped() {
        let mut line = Vec::new();
        write_escaped(&mut line, b"a\" 200\n\\\xc2\x85\xff");
        assert_eq!(line, "a\\x22 200\\x0A\\x5C\\x85\u{fffd}".as_bytes());
    }
}
