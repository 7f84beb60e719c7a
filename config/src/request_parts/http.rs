//! Parsers for the HTTP names and values that appear in a configuration.

use crate::diagnostic::Expected;

/// RFC 9110 section 5.6.2: a token.
fn is_token(text: &str) -> bool {
    let plain = |b: u8| b.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&b);
    (1..=256).contains(&text.len()) && text.bytes().all(plain)
}

const HEADER_NAME_RULE: &str = "the name of a header, such as x-version";
const SUBPROTOCOL_RULE: &str = "the name of a subprotocol, such as bearer";
const METHOD_RULE: &str = "a method, such as GET";

/// Header names are case-insensitive, and are stored in lower case.
pub(crate) fn parse_header_name(name: &str) -> Result<String, Expected> {
    if is_token(name) { Ok(name.to_ascii_lowercase()) } else { Err(HEADER_NAME_RULE.into()) }
}

/// The name of a WebSocket subprotocol, which is case-sensitive.
pub(crate) fn parse_subprotocol(name: &str) -> Result<String, Expected> {
    if is_token(name) { Ok(name.to_owned()) } else { Err(SUBPROTOCOL_RULE.into()) }
}

/// The longest value of a header that routes set.
const HEADER_VALUE_BYTES_MAX: usize = 16 << 10;

pub(crate) fn parse_header_value(text: &str) -> Result<String, Expected> {
    let plain = !text.chars().any(|it| it.is_control() && it != '\t') && text.trim() == text;
    if plain && text.len() <= HEADER_VALUE_BYTES_MAX {
        return Ok(text.to_owned());
    }
    let wanted = format!(
        "a string of at most {HEADER_VALUE_BYTES_MAX} bytes without control characters and without leading \
         or trailing whitespace"
    );
    Err(wanted.as_str().into())
}

pub(crate) fn parse_cookie_name(name: &str) -> Result<String, Expected> {
    if is_token(name) { Ok(name.to_owned()) } else { Err("the name of a cookie, such as session".into()) }
}

pub(crate) fn parse_parameter_name(name: &str) -> Result<String, Expected> {
    if (1..=256).contains(&name.len()) && !name.chars().any(char::is_control) {
        return Ok(name.to_owned());
    }
    Err("the name of a query parameter: 1 to 256 bytes without control characters".into())
}

/// Methods are stored in upper case.
pub(crate) fn parse_method(method: &str) -> Result<String, Expected> {
    if (1..=32).contains(&method.len()) && method.bytes().all(|b| b.is_ascii_alphabetic() || b == b'-') {
        return Ok(method.to_ascii_uppercase());
    }
    let help =
        method.contains([',', ' ', '|']).then(|| "write several methods as a list: [GET, POST]".to_owned());
    Err(Expected { help, ..METHOD_RULE.into() })
}

pub(crate) fn parse_media_type(text: &str) -> Result<String, Expected> {
    let plain = text.bytes().all(|b| b.is_ascii_graphic() || b == b' ') && text.trim() == text;
    let parts = text.split_once('/').is_some_and(|(kind, rest)| !kind.is_empty() && !rest.is_empty());
    if plain && parts && text.len() <= 256 {
        return Ok(text.to_owned());
    }
    Err("a media type, such as text/plain or application/json".into())
}

/// An upgrade protocol: a name and an optional version (RFC 9110 section 7.8). Protocols that carry HTTP
/// requests are rejected, because traffic after an upgrade is not inspected.
pub(crate) fn parse_protocol(text: &str) -> Result<String, Expected> {
    let lower = text.to_ascii_lowercase();
    let (name, version) = lower.split_once('/').unwrap_or((&lower, "1"));
    if matches!(name, "h2" | "h2c" | "http" | "tls") {
        return Err(Expected::from("a protocol that carries no HTTP requests, such as websocket")
            .with_help("tunnelled requests would bypass authentication and quotas"));
    }
    if lower.len() <= 64 && is_token(name) && is_token(version) {
        Ok(lower)
    } else {
        Err("a protocol, such as websocket".into())
    }
}

/// A URL that needs no escaping in a `Link` header.
pub(crate) fn parse_link(text: &str) -> Result<String, Expected> {
    let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
    let plain = text.bytes().all(|b| b.is_ascii_graphic() && !matches!(b, b'<' | b'>' | b'"' | b'\\'));
    if plain && rest.is_some_and(|rest| !rest.is_empty()) && text.len() <= 1 << 10 {
        return Ok(text.to_owned());
    }
    Err("a URL such as https://api.example/v2".into())
}
