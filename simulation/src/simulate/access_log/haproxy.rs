//! The format of HAProxy's `option httplog`. The fields that `option httpslog` appends are ignored.
//!
//! ```text
//! ADDRESS:PORT [START] FRONTEND BACKEND/SERVER REQUEST/QUEUE/CONNECT/HEADERS/TOTAL STATUS … "REQUEST"
//! ```
//!
//! The times are in milliseconds, and -1 for a stage that the request did not finish.

use std::net::IpAddr;

use jiff::civil::DateTime;
use jiff::tz::TimeZone;

use super::fields::{given, host_and_path};
use super::{Entry, Format};
use crate::setup::client::ResponseTime;

/// nginx's status for a client that has left before the response, for which HAProxy can log -1.
const CLIENT_CLOSED: u16 = 499;

pub(super) fn parse(line: &str) -> Option<Entry> {
    // Captured headers precede the request, but their quotes are escaped.
    let (before_request, request) = line.split_once(" \"")?;
    let (method, target) = request.split_once(' ')?;
    // A line is cut off at 1,024 bytes, so a long target can lack its end.
    let (host, path) = host_and_path(target.split([' ', '"', '\r', '\n']).next()?);

    let words = Vec::from_iter(before_request.split(' '));
    let (time_index, started_ms) =
        words.iter().enumerate().find_map(|(index, word)| Some((index, start_ms(word)?)))?;
    let [peer, _, _, destination, timers, status, ..] = words.get(time_index.checked_sub(1)?..)? else {
        return None;
    };
    let (backend, server) = destination.split_once('/')?;
    let (address, _port) = peer.rsplit_once(':')?;

    // With `option logasap`, the total starts with `+`, and ends with the response headers.
    let timers = timers.split('/').map(|timer| timer.parse::<i32>().ok()).collect::<Option<Vec<_>>>()?;
    let timers = Vec::from_iter(timers.into_iter().map(|timer| u64::try_from(timer).ok()));
    let [request_ms, queue_ms, connect_ms, headers_ms, Some(active_ms)] = timers[..] else { return None };
    let before_upstream_ms = [request_ms, queue_ms, connect_ms].into_iter().flatten().sum();
    let total_ms = active_ms.saturating_sub(before_upstream_ms);
    let headers_ms = headers_ms.unwrap_or(total_ms).min(total_ms);

    // Such as `<NOSRV>`, if HAProxy has responded itself.
    let is_admitted = !server.starts_with('<');
    Some(Entry {
        format: Format::Haproxy,
        arrived_ms: started_ms,
        ended_ms: started_ms + active_ms.cast_signed(),
        method: method.to_owned(),
        host: given(host),
        // HAProxy writes `#22` for a quote, and likewise for `#` and for a byte that is not ASCII.
        path: Some(path.replace('#', "%")),
        address: address.parse::<IpAddr>().ok().map(|address| address.to_canonical()),
        backend: is_admitted.then(|| backend.to_owned()),
        status: if *status == "-1" { CLIENT_CLOSED } else { status.parse().ok()? },
        is_admitted,
        response_time: is_admitted.then_some(ResponseTime { total_ms, headers_ms }),
        ..Entry::default()
    })
}

/// Parses `[05/Jan/2027:12:00:09.406]`, which has no time zone, as UTC.
fn start_ms(word: &str) -> Option<i64> {
    let time = DateTime::strptime("[%d/%b/%Y:%H:%M:%S%.f]", word).ok()?;
    Some(TimeZone::UTC.to_timestamp(time).ok()?.as_millisecond())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(rest: &str) -> Option<Entry> {
        parse(&format!(
            "<134>Jan  5 12:00:09 haproxy[7]: 2001:db8::1:60816 [05/Jan/2027:12:00:09.406] {rest}"
        ))
    }

    #[test]
    fn a_served_request_has_its_backend_and_the_times_of_the_upstream() {
        let captures = "{api.example|a #22b#22 [c]}";
        let rest = format!(
            r#"web shop/s1 5/0/2/51/157 200 116 - - ---- 1/1/0/0/0 0/0 {captures} "GET /a?b=#22 HTTP/1.1""#
        );
        let entry = entry(&rest).expect("an entry");

        let arrived = jiff::Timestamp::from_millisecond(entry.arrived_ms).expect("a time");
        assert_eq!(arrived.to_string(), "2027-01-05T12:00:09.406Z");
        assert_eq!(entry.address, "2001:db8::1".parse().ok());
        assert_eq!((entry.backend.as_deref(), entry.path.as_deref()), (Some("shop"), Some("/a?b=%22")));
        assert_eq!(entry.response_time, Some(ResponseTime { total_ms: 150, headers_ms: 51 }));
    }

    #[test]
    fn http2_gives_the_host_also_with_the_fields_of_tls() {
        let start = "tls~ shop/s1 0/0/3/51/+54 200 +114 - - ---- 2/1/2/2/0 0/0";
        let rest =
            format!(r#"{start} "GET https://api.example/a HTTP/2.0" 0/0000000000000000/0/0/0 -/TLSv1.3/X"#);
        let entry = entry(&rest).expect("an entry");

        assert_eq!((entry.host.as_deref(), entry.path.as_deref()), (Some("api.example"), Some("/a")));
    }

    #[test]
    fn requests_that_failed_or_were_cut_off_are_read() {
        let failed =
            |middle: &str, request: &str| entry(&format!("web {middle} 0 - - PR-- 1/1/0/0/0 0/0 {request}"));

        let denied = failed("web/<NOSRV> 0/-1/-1/-1/0 403", r#""GET /a HTTP/1.1""#).expect("an entry");
        assert!(!denied.is_valid() && denied.backend.is_none(), "{denied:?}");

        let abandoned = failed("shop/s1 0/0/0/-1/1002 -1", "\"GET /lon\n").expect("an entry");
        assert_eq!((abandoned.status, abandoned.path.as_deref()), (CLIENT_CLOSED, Some("/lon")));
        assert_eq!(abandoned.response_time, Some(ResponseTime { total_ms: 1_002, headers_ms: 1_002 }));

        assert_eq!(failed("web/<NOSRV> -1/-1/-1/-1/0 400", r#""<BADREQ>""#), None);
    }
}
