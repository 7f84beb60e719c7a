//! The `Retry-After` header in a service's response.

use std::time::{Duration, UNIX_EPOCH};

use http::{HeaderMap, header};
use world::UnixMs;

const RETRY_AFTER_MAX: Duration = Duration::from_mins(5);

/// The requested delay, at most 5 minutes.
pub fn retry_after(headers: &HeaderMap, now: UnixMs) -> Option<Duration> {
    Some(uncapped_retry_after(headers, now)?.min(RETRY_AFTER_MAX))
}

/// The requested delay. The header is a number of seconds or a date.
pub fn uncapped_retry_after(headers: &HeaderMap, now: UnixMs) -> Option<Duration> {
    let text = headers.get(header::RETRY_AFTER)?.to_str().ok()?;
    if let Ok(seconds) = text.parse() {
        return Some(Duration::from_secs(seconds));
    }
    httpdate::parse_http_date(text).ok()?.duration_since(UNIX_EPOCH + Duration::from_millis(now.0)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_may_be_a_date_and_is_capped() {
        for (value, seconds) in
            [("Thu, 01 Jan 1970 00:00:40 GMT", Some(30)), ("86400", Some(300)), ("soon", None)]
        {
            let headers =
                HeaderMap::from_iter([(header::RETRY_AFTER, http::HeaderValue::from_static(value))]);
            assert_eq!(retry_after(&headers, UnixMs(10_000)), seconds.map(Duration::from_secs), "{value}");
        }
    }
}
