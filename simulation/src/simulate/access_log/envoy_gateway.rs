//! The default JSON format of Envoy Gateway.
//!
//! Its newer versions write numbers, and `null` for a missing value. Older ones write only strings, and `-`.

use jiff::Timestamp;
use serde::Deserialize;

use super::fields::{client_address, given, request_id};
use super::{Entry, Format};
use crate::setup::client::ResponseTime;

#[derive(Deserialize)]
struct Line {
    start_time: String,
    method: String,
    #[serde(rename = "x-envoy-origin-path")]
    path: String,
    #[serde(rename = ":authority")]
    authority: Option<String>,
    response_code: Number,
    duration: Number,
    #[serde(rename = "x-envoy-upstream-service-time")]
    upstream_service_time: Option<Number>,
    #[serde(rename = "x-forwarded-for")]
    forwarded_for: Option<String>,
    downstream_remote_address: Option<String>,
    #[serde(rename = "x-request-id")]
    request_id: Option<String>,
    upstream_host: Option<String>,
    /// Such as `httproute/NAMESPACE/NAME/rule/0/match/0/HOST`.
    route_name: Option<String>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Number {
    Plain(u32),
    Quoted(String),
}

impl Number {
    fn value(&self) -> Option<u64> {
        match self {
            Self::Plain(number) => Some(u64::from(*number)),
            Self::Quoted(text) => text.parse::<u32>().ok().map(u64::from),
        }
    }
}

/// `None` also for a TCP connection, which has no method.
pub(super) fn parse(text: &str) -> Option<Entry> {
    let line: Line = serde_json::from_str(&text[text.find('{')?..]).ok()?;
    let arrived_ms = line.start_time.parse::<Timestamp>().ok()?.as_millisecond();

    let total_ms = line.duration.value()?;
    let upstream_ms = line.upstream_service_time.as_ref().and_then(Number::value);
    let headers_ms = upstream_ms.unwrap_or(total_ms).min(total_ms);
    let is_admitted = line.upstream_host.as_deref().and_then(given).is_some();

    let hops = [line.forwarded_for, line.downstream_remote_address].map(Option::unwrap_or_default);
    Some(Entry {
        format: Format::Envoy,
        arrived_ms,
        ended_ms: arrived_ms + total_ms.cast_signed(),
        id: line.request_id.as_deref().and_then(request_id),
        method: given(&line.method)?,
        host: line.authority.as_deref().and_then(given),
        path: Some(line.path),
        http_route: line.route_name.as_deref().and_then(http_route),
        address: client_address(&hops.join(",")),
        status: u16::try_from(line.response_code.value()?).ok()?,
        is_admitted,
        response_time: is_admitted.then_some(ResponseTime { total_ms, headers_ms }),
        ..Entry::default()
    })
}

fn http_route(route_name: &str) -> Option<String> {
    route_name.strip_prefix("httproute/")?.split('/').nth(1).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVED: &str = r#"{":authority":"api.example","downstream_remote_address":"192.0.2.1:38584","duration":153,
        "method":"GET","response_code":200,"route_name":null,"start_time":"2027-01-05T12:00:09.349Z",
        "upstream_host":"10.1.0.4:80","x-envoy-origin-path":"/a?b=1","x-envoy-upstream-service-time":"54",
        "x-forwarded-for":null,"x-request-id":"01ddd39b-ad14-457c-a749-60aade2e5850"}"#;

    #[test]
    fn numbers_and_missing_values_are_read_in_both_spellings() {
        let entry = parse(&format!("[pod/envoy-1/envoy] {SERVED}")).expect("an entry");
        assert_eq!((entry.host.as_deref(), entry.path.as_deref()), (Some("api.example"), Some("/a?b=1")));
        assert_eq!(entry.address, "192.0.2.1".parse().ok());
        assert_eq!(entry.response_time, Some(ResponseTime { total_ms: 153, headers_ms: 54 }));

        let older =
            SERVED.replace("null", r#""-""#).replace(":153", r#":"153""#).replace(":200", r#":"200""#);
        assert_eq!(parse(&older), Some(entry));
    }

    #[test]
    fn a_request_without_an_upstream_was_not_admitted() {
        for missing in ["null", r#""-""#] {
            let line = SERVED.replace(r#""10.1.0.4:80""#, missing).replace(r#""54""#, missing);
            let entry = parse(&line).expect(missing);
            assert!(!entry.is_admitted && entry.response_time.is_none(), "{entry:?}");

            assert_eq!(parse(&SERVED.replace(r#""GET""#, missing)), None);
        }
    }
}
