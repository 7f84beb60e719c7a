//! The default formats of nginx, ingress-nginx and Envoy. Fields that follow these are ignored.
//!
//! ```text
//! nginx          ADDRESS - USER [END] "REQUEST" STATUS BYTES "REFERER" "AGENT"
//! its image      the same, and "FORWARDED-FOR"
//! ingress-nginx  the same, and BYTES SECONDS [BACKEND] [CANARY] ENDPOINTS BYTES SECONDS STATUSES ID
//! Envoy          [START] "REQUEST" STATUS FLAGS BYTES BYTES MS UPSTREAM-MS "FORWARDED-FOR" "AGENT" "ID"
//!                "HOST" "ENDPOINT"
//! ```

use jiff::Timestamp;

use super::fields::{client_address, given, host_and_path, request_id};
use super::{Entry, Format};
use crate::setup::client::ResponseTime;

pub(super) fn parse(line: &str) -> Option<Entry> {
    let time_end = line.find("] \"")?;
    let (start, time) = line[..time_end].rsplit_once('[')?;
    let fields = split_fields(&line[time_end + 1..])?;
    let [request, status, rest @ ..] = &fields[..] else { return None };

    let (method, target) = request.split_once(' ')?;
    let (target, _version) = target.rsplit_once(" HTTP/")?;
    let (host, path) = host_and_path(target);
    let entry = Entry {
        host: given(host),
        method: method.to_owned(),
        // nginx writes `\xC3` for a byte that is not ASCII.
        path: Some(path.replace("\\x", "%")),
        status: status.parse().ok()?,
        ..Entry::default()
    };

    match Timestamp::strptime("%d/%b/%Y:%H:%M:%S %z", time) {
        Ok(ended) => nginx(entry, start, ended, rest),
        Err(_) => envoy(entry, time.parse().ok()?, rest),
    }
}

/// Words and quoted strings, without their quotes. `None` if the line ends within a string.
fn split_fields(text: &str) -> Option<Vec<&str>> {
    let mut fields = Vec::new();
    let mut rest = text.trim();
    while !rest.is_empty() {
        let (field, after) = match rest.strip_prefix('"') {
            // Envoy does not escape the quotes in a header.
            Some(quoted) => quoted.split_once("\" ").or_else(|| Some((quoted.strip_suffix('"')?, "")))?,
            None => rest.split_once(' ').unwrap_or((rest, "")),
        };
        fields.push(field);
        rest = after.trim_start();
    }
    Some(fields)
}

/// `start` precedes the time, and `fields` follow the status.
fn nginx(mut entry: Entry, start: &str, ended: Timestamp, fields: &[&str]) -> Option<Entry> {
    let (before_user, user) = start.trim_end().rsplit_once(" - ")?;
    let peer = before_user.rsplit([' ', '\t']).next()?;
    entry.format = Format::Combined;
    entry.tenant = given(user);
    entry.address = client_address(peer);
    // The middle of the logged second.
    entry.ended_ms = ended.as_millisecond() + 500;
    entry.arrived_ms = entry.ended_ms;

    match fields {
        [] => return None,
        [_, _, _, _, seconds, backend, upstream @ ..] if backend.starts_with('[') => {
            entry.format = Format::IngressNginx;
            entry.arrived_ms -= milliseconds(seconds)?.cast_signed();
            entry.backend = given(backend.trim_matches(['[', ']']));
            entry.id = upstream.last().and_then(|id| request_id(id));

            // After a retry, each of these fields is a list. The last attempt has responded.
            let total_ms = upstream.iter().rev().find_map(|field| milliseconds(field));
            entry.is_admitted = total_ms.is_some();
            entry.response_time = total_ms.map(|total_ms| {
                let is_tunnel = entry.status == 101;
                ResponseTime { total_ms, headers_ms: if is_tunnel { 0 } else { total_ms } }
            });
        }
        [_, _, _, forwarded_for, ..] => entry.address = client_address(&format!("{forwarded_for},{peer}")),
        _ => {}
    }
    Some(entry)
}

fn envoy(entry: Entry, arrived: Timestamp, fields: &[&str]) -> Option<Entry> {
    // Istio adds three fields after the flags.
    let skipped = if fields.get(1)?.parse::<u64>().is_ok() { 1 } else { 4 };
    let [_, _, total, headers, forwarded_for, _, id, host, endpoint, ..] = fields.get(skipped..)? else {
        return None;
    };

    let total_ms = u64::from(total.parse::<u32>().ok()?);
    let headers_ms = if *headers == "-" { total_ms } else { total_ms.min(headers.parse().ok()?) };
    let is_admitted = *endpoint != "-";
    Some(Entry {
        format: Format::Envoy,
        arrived_ms: arrived.as_millisecond(),
        ended_ms: arrived.as_millisecond() + total_ms.cast_signed(),
        id: request_id(id),
        host: given(host),
        address: client_address(forwarded_for),
        is_admitted,
        response_time: is_admitted.then_some(ResponseTime { total_ms, headers_ms }),
        ..entry
    })
}

/// Parses seconds with three decimals.
fn milliseconds(field: &str) -> Option<u64> {
    let (seconds, part) = field.split_once('.')?;
    if part.len() != 3 {
        return None;
    }
    Some(u64::from(seconds.parse::<u32>().ok()?) * 1_000 + part.parse::<u64>().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NGINX: &str = r#"10.0.0.7 - jo ann [05/Jan/2027:13:00:09 +0100] "POST /caf\xC3\xA9?a={b} HTTP/2.0" 201 5 "-" "a b""#;

    fn arrival(entry: &Entry) -> String {
        Timestamp::from_millisecond(entry.arrived_ms).expect("a time").to_string()
    }

    #[test]
    fn nginx_gives_the_user_and_the_address_behind_a_private_proxy() {
        let entry = parse(&format!("[pod/web-1/nginx] {NGINX}")).expect("an entry");
        assert_eq!(arrival(&entry), "2027-01-05T12:00:09.5Z");
        assert_eq!(entry.path.as_deref(), Some("/caf%C3%A9?a={b}"));
        assert_eq!(entry.tenant.as_deref(), Some("jo ann"));
        assert_eq!(entry.address, "10.0.0.7".parse().ok());

        let entry = parse(&format!("{NGINX} \"192.0.2.66, 192.0.2.1, 10.0.0.2\"")).expect("an entry");
        assert_eq!(entry.address, "192.0.2.1".parse().ok());
    }

    #[test]
    fn ingress_nginx_gives_the_time_of_the_last_attempt() {
        let more = "90 2.250 [default-shop-80] [] 10.1.0.4:80, 10.1.0.5:80 0, 5 1.000, 1.249 502, 201 7f";
        let entry = parse(&format!("{NGINX} {more}")).expect("an entry");

        assert_eq!(arrival(&entry), "2027-01-05T12:00:07.25Z");
        assert_eq!(entry.backend.as_deref(), Some("default-shop-80"));
        assert_eq!(entry.response_time, Some(ResponseTime { total_ms: 1_249, headers_ms: 1_249 }));
    }

    #[test]
    fn envoy_gives_the_host_and_both_times() {
        for flags in ["-", r#"- via_upstream - "-""#] {
            let start = r#"[2027-01-05T12:00:09.123Z] "GET /a HTTP/1.1" 200"#;
            let end = r#"0 5 900 80 "2001:db8::1" "curl" "id" "api.example:8080" "10.1.0.4:80""#;
            let entry = parse(&format!("{start} {flags} {end}")).expect(flags);

            assert_eq!(arrival(&entry), "2027-01-05T12:00:09.123Z");
            assert_eq!(entry.host.as_deref(), Some("api.example:8080"));
            assert_eq!(entry.address, "2001:db8::1".parse().ok());
            assert_eq!(entry.response_time, Some(ResponseTime { total_ms: 900, headers_ms: 80 }));
        }
    }
}
