//! The access log line of a TCP route's connection.

use std::time::Duration;

use config::ids::{RouteName, UpstreamName};

use super::{Billed, JsonFields, address, write_escaped, write_quoted};
use crate::exchange::{Exchange, TcpDetails};

/// The fields have the names that they have for a request.
pub(super) fn write_json(line: &mut Vec<u8>, time: &[u8], exchange: &Exchange, tcp: &TcpDetails) {
    let us = |duration: Duration| duration.as_micros() as u64;

    line.extend_from_slice(b"{\"time\":");
    write_quoted(line, time);
    let mut json = JsonFields(line);
    json.plain("id", &exchange.arrival.id.digits());
    json.plain("protocol", b"tcp");
    json.plain("address", &address(exchange));
    json.string("listener", Some(&tcp.listener));
    json.string("host", tcp.server_name.as_deref());
    json.string("route", exchange.route().map(RouteName::as_str));
    json.string("upstream", exchange.upstream().map(UpstreamName::as_str));
    json.string("endpoint", exchange.attempts.endpoint.as_deref());
    json.field("attempts", exchange.attempts.count);
    json.field("status", exchange.status);
    json.string("reason", exchange.reason());
    json.field("request_bytes", exchange.tunnel_request_bytes);
    json.field("response_bytes", exchange.response_bytes);
    json.field("admitted_us", exchange.admitted_after.map(us));
    json.field("upstream_us", exchange.attempts.waited.map(us));
    json.field("total_us", us(exchange.arrival.at.elapsed()));
    if exchange.settled().next().is_some() {
        json.field("billed", exchange.settled().map(Billed::from).collect::<Vec<_>>());
    }
    line.push(b'}');
}

/// `ADDRESS - - [TIME] "TCP LISTENER HOST" STATUS BYTES "-" "request_bytes=N seconds=S"`. Parsers of this format
/// expect a fixed set of fields, so the last one has what is not among them.
pub(super) fn write_combined(line: &mut Vec<u8>, time: &[u8], exchange: &Exchange, tcp: &TcpDetails) {
    let Exchange { status, response_bytes, tunnel_request_bytes, .. } = exchange;
    let seconds = exchange.arrival.at.elapsed().as_secs_f64();

    line.extend_from_slice(&address(exchange));
    line.extend_from_slice(b" - - [");
    line.extend_from_slice(time);
    line.extend_from_slice(format!("] \"TCP {} ", tcp.listener).as_bytes());
    write_escaped(line, tcp.server_name.as_deref().unwrap_or("-").as_bytes());
    let rest = format!(
        "\" {status} {response_bytes} \"-\" \"request_bytes={tunnel_request_bytes} seconds={seconds:.3}\""
    );
    line.extend_from_slice(rest.as_bytes());
}
