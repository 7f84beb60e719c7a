//! `Max-Forwards`: how many more proxies may forward an OPTIONS request (RFC 9110 section 7.6.2). It also
//! applies to TRACE, which the gateway rejects. Pure.

use http::Method;
use http::header::{HeaderMap, HeaderValue, MAX_FORWARDS};

use super::received::Received;
use crate::rejection::Rejection;

/// The number of hops left. `None`: no limit.
///
/// # Errors
/// [`Rejection::Malformed`] if the value is invalid.
pub fn left(method: &Method, headers: &HeaderMap) -> Result<Option<u64>, Rejection> {
    if *method != Method::OPTIONS {
        return Ok(None);
    }

    let mut values = headers.get_all(MAX_FORWARDS).iter();
    let digits = match (values.next(), values.next()) {
        (None, _) => return Ok(None),
        (Some(value), None) => value.to_str().ok().filter(|it| it.bytes().all(|b| b.is_ascii_digit())),
        (Some(_), Some(_)) => None,
    };

    match digits {
        // Effectively unlimited.
        Some(digits) if digits.len() > 18 => Ok(Some(u64::MAX)),
        Some(digits) if !digits.is_empty() => Ok(digits.parse().ok()),
        _ => Err(Rejection::Malformed { why: "Max-Forwards must be a single non-negative integer" }),
    }
}

/// Whether the request must not be forwarded.
pub fn is_exhausted(received: &Received) -> bool {
    matches!(left(received.method(), received.headers()), Ok(Some(0)))
}

/// Decrements the value for the next hop.
pub fn decrement(method: &Method, headers: &mut HeaderMap) {
    if let Ok(Some(left)) = left(method, headers) {
        headers.insert(MAX_FORWARDS, HeaderValue::from(left.saturating_sub(1)));
    }
}
