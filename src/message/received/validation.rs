//! The checks of a request head. Pure.

use std::borrow::Cow;

use config::host::normalize;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::request::Parts;
use http::{Method, Version};
use hyper::ext::Protocol;

use crate::header_names::lookalike_of;
use crate::rejection::Rejection;

/// Rejects methods that differ from a standard one only in case, and methods that are not supported.
pub(super) fn check_method(parts: &Parts) -> Result<(), Rejection> {
    const WELL_KNOWN: [&str; 9] =
        ["GET", "POST", "PUT", "DELETE", "HEAD", "OPTIONS", "PATCH", "TRACE", "CONNECT"];
    let method = parts.method.as_str();
    if method.bytes().any(|byte| byte.is_ascii_lowercase())
        && WELL_KNOWN.iter().any(|known| known.eq_ignore_ascii_case(method))
    {
        return Err(Rejection::Malformed {
            why: "methods are case-sensitive; this one must be in upper case",
        });
    }

    match parts.method {
        Method::CONNECT if parts.extensions.get::<Protocol>().is_none() => {
            Err(Rejection::NotSupported { what: "CONNECT" })
        }
        Method::TRACE => Err(Rejection::NotSupported { what: "TRACE" }),
        // HTTP/2 also sends an authority with it.
        Method::OPTIONS if parts.uri.path() == "*" => Err(Rejection::NotSupported { what: "OPTIONS *" }),
        _ => Ok(()),
    }
}

/// Rejects names that a service may mistake for framing headers or for headers that only the gateway sets.
pub(super) fn check_names(headers: &HeaderMap) -> Result<(), Rejection> {
    let imitates_reserved = |name: &HeaderName| {
        lookalike_of(name.as_str()).is_some_and(|mistaken_for| {
            matches!(mistaken_for.as_str(), "content-length" | "transfer-encoding" | "x-request-id")
                || mistaken_for.starts_with("x-forwarded-")
                || mistaken_for.starts_with("quorumgate-")
        })
    };
    if headers.keys().any(imitates_reserved) {
        return Err(Rejection::Malformed {
            why: "a header name imitates a reserved header, with an underscore or another character for a \
                hyphen",
        });
    }
    Ok(())
}

/// Rejects values with whitespace around them. HTTP/2 can transmit it, but in HTTP/1.1 it is not part of the
/// value (RFC 9113 section 8.2.1), and a strict upstream would reject the gateway's request.
///
/// Returns the `Host` header, of which there must not be two.
pub(super) fn check_values(headers: &HeaderMap) -> Result<Option<&HeaderValue>, Rejection> {
    let mut host = None;
    for (name, value) in headers {
        if matches!(value.as_bytes(), [b' ' | b'\t', ..] | [.., b' ' | b'\t']) {
            return Err(Rejection::Malformed { why: "a header value has leading or trailing whitespace" });
        }
        if matches!(*name, header::HOST) && host.replace(value).is_some() {
            return Err(Rejection::Malformed { why: "there is more than one Host header" });
        }
    }
    Ok(host)
}

/// The host, from an absolute target (in HTTP/2, `:authority`), from `Host`, or from both. They must be
/// equal: otherwise the gateway could route by one, and the service respond for the other (RFC 9112 section
/// 3.2.2, RFC 9113 section 8.3.1).
pub(super) fn host(parts: &Parts, host_header: Option<&HeaderValue>) -> Result<Box<str>, Rejection> {
    let invalid = || Rejection::Malformed { why: "the Host header or the authority is invalid" };
    let authority = parts.uri.authority();

    let is_header_optional =
        matches!(parts.version, Version::HTTP_10 | Version::HTTP_2) && authority.is_some();
    let host_header = match host_header {
        Some(host_header) => Some(host_header.to_str().ok().and_then(host_and_port).ok_or_else(invalid)?),
        None if is_header_optional => None,
        None => return Err(Rejection::Malformed { why: "the Host header is missing" }),
    };

    let Some(authority) = authority else {
        return host_header.map(|(host, _)| host.into()).ok_or_else(invalid);
    };
    let default_port = match parts.uri.scheme_str() {
        None | Some("http") => 80,
        Some("https") => 443,
        Some(_) => return Err(Rejection::Malformed { why: "the scheme must be http or https" }),
    };
    let (host, port) = host_and_port(authority.as_str()).ok_or_else(invalid)?;

    if let Some((header_host, header_port)) = &host_header
        && (*header_host != host || header_port.unwrap_or(default_port) != port.unwrap_or(default_port))
    {
        return Err(Rejection::Malformed {
            why: "the request target and the Host header name different hosts",
        });
    }
    Ok(host.into())
}

/// Splits `host[:port]`, and normalizes the host.
pub(crate) fn host_and_port(text: &str) -> Option<(Cow<'_, str>, Option<u16>)> {
    // From the right, since an IPv6 address has colons of its own.
    let last = text.bytes().rposition(|byte| matches!(byte, b':' | b']'));
    let colon = last.filter(|at| text.as_bytes()[*at] == b':');
    let (host, rest) = text.split_at(colon.unwrap_or(text.len()));

    let port = match rest.strip_prefix(':') {
        None | Some("") => None,
        Some(digits) if digits.bytes().all(|b| b.is_ascii_digit()) => Some(digits.parse().ok()?),
        Some(_) => return None,
    };
    Some((normalize(host)?, port))
}

/// The `Content-Length`, or 0. The body's framing must be unambiguous.
pub(super) fn declared_length(headers: &HeaderMap) -> Result<u64, Rejection> {
    let coding = headers.get(header::TRANSFER_ENCODING);
    let length = headers.get(header::CONTENT_LENGTH);
    match (coding, length) {
        (Some(_), Some(_)) => Err(Rejection::Malformed {
            why: "a request must not have both Content-Length and Transfer-Encoding",
        }),
        (Some(coding), None) => {
            let is_single = headers.get_all(header::TRANSFER_ENCODING).iter().nth(1).is_none();
            if is_single && coding.as_bytes().eq_ignore_ascii_case(b"chunked") {
                Ok(0)
            } else {
                Err(Rejection::NotSupported { what: "transfer codings other than chunked" })
            }
        }
        (None, Some(length)) => one_length(headers, length).ok_or(Rejection::Malformed {
            why: "Content-Length must be a single integer without a sign or leading zeros",
        }),
        (None, None) => Ok(0),
    }
}

fn one_length(headers: &HeaderMap, length: &HeaderValue) -> Option<u64> {
    let is_repeated = headers.get_all(header::CONTENT_LENGTH).iter().nth(1).is_some();
    if is_repeated { None } else { plain_length(length.as_bytes()) }
}

/// Parses a length of digits only, without a leading zero, which some parsers read as octal. It must fit into
/// an `i64`.
pub fn plain_length(value: &[u8]) -> Option<u64> {
    if matches!(value, [] | [b'0', _, ..]) {
        return None;
    }

    let mut length: i64 = 0;
    for byte in value {
        let digit = char::from(*byte).to_digit(10)?;
        length = length.checked_mul(10)?.checked_add(digit.into())?;
    }
    u64::try_from(length).ok()
}

/// Only `100-continue` is supported (RFC 9110 section 10.1.1). The response to it is sent once the body is
/// needed.
pub(super) fn check_expectation(headers: &HeaderMap) -> Result<(), Rejection> {
    for expectation in headers.get_all(header::EXPECT) {
        if !expectation.as_bytes().eq_ignore_ascii_case(b"100-continue") {
            return Err(Rejection::ExpectationFailed);
        }
    }
    Ok(())
}
