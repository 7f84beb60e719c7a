//! Fuzz target for the PROXY protocol. The input is the start of a connection.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};

use crate::proxy_protocol::read_header;

const V2_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

/// Checks that an accepted header is consumed to its last byte and no further, and that the address is the
/// one that it contains.
///
/// # Panics
/// If a property does not hold.
pub fn check(input: &[u8]) {
    let Some((source, len)) = read(input) else { return };
    let header = &input[..len];
    assert_eq!(read(header), Some((source, len)), "the result depends on bytes after the header");
    assert_eq!(read(&header[..len - 1]), None, "a truncated header is accepted");
    let expected = if header.starts_with(V2_SIGNATURE) { v2_source(header) } else { v1_source(header) };
    assert_eq!(source, expected);
}

/// A header of each version and address family, followed by a request.
pub fn seeds() -> Vec<Vec<u8>> {
    let v2 = |command: u8, family: u8, len: u8| {
        let addresses: Vec<u8> = (1..=len).collect();
        [V2_SIGNATURE, &[command, family, 0, len], &addresses].concat()
    };
    let headers = [
        b"PROXY TCP4 192.0.2.7 10.0.0.1 4660 80\r\n".to_vec(),
        b"PROXY TCP6 2001:db8::7 ::ffff:10.0.0.1 65535 443\r\n".to_vec(),
        b"PROXY UNKNOWN\r\n".to_vec(),
        v2(0x21, 0x11, 19),
        v2(0x21, 0x21, 36),
        v2(0x20, 0x00, 0),
    ];
    headers.map(|header| [header.as_slice(), b"GET / HTTP/1.1\r\n"].concat()).into()
}

/// The source address and the number of bytes consumed. `None`: the header is rejected.
fn read(input: &[u8]) -> Option<(Option<SocketAddr>, usize)> {
    thread_local! {
        static RUNTIME: Runtime = Builder::new_current_thread().enable_time().build().expect("a runtime");
    }
    let mut rest = input;
    let source = RUNTIME.with(|runtime| runtime.block_on(read_header(&mut rest, Duration::from_hours(1))));
    Some((source.ok()?, input.len() - rest.len()))
}

fn v1_source(header: &[u8]) -> Option<SocketAddr> {
    assert!(header.len() <= 107);
    let text = std::str::from_utf8(header).expect("UTF-8");
    let (line, rest) = text.split_once("\r\n").expect("a line end");
    assert_eq!(rest, "");
    match line.split(' ').collect::<Vec<_>>()[..] {
        ["PROXY", "UNKNOWN", ..] => None,
        ["PROXY", "TCP4", ip, _, port, _] => Some(format!("{ip}:{port}").parse().expect("IPv4")),
        ["PROXY", "TCP6", ip, _, port, _] => Some(format!("[{ip}]:{port}").parse().expect("IPv6")),
        _ => panic!("an invalid line is accepted: {line:?}"),
    }
}

fn v2_source(header: &[u8]) -> Option<SocketAddr> {
    let number = |at: usize| u16::from_be_bytes([header[at], header[at + 1]]);
    assert_eq!(header.len(), 16 + usize::from(number(14)));
    let addresses = &header[16..];
    match (header[12], header[13]) {
        (0x20, _) | (0x21, 0x00 | 0x31) => None,
        (0x21, 0x11) => Some((IpAddr::from(*addresses.first_chunk::<4>()?), number(24)).into()),
        (0x21, 0x21) => Some((IpAddr::from(*addresses.first_chunk::<16>()?), number(48)).into()),
        other => panic!("an invalid command or family is accepted: {other:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seeds_are_accepted_and_the_properties_hold() {
        for seed in seeds() {
            assert!(read(&seed).is_some(), "{}", seed.escape_ascii());
            check(&seed);
        }
    }
}
