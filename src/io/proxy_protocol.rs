//! The PROXY protocol, versions 1 and 2: a TCP proxy announces the address of its client.
//!
//! The header comes before everything else, even TLS. It is required from the sources listed in the node
//! configuration, and not accepted from others. On the health port, it is optional for those sources. The
//! gateway sends version 2 to the upstreams that have `proxy_protocol`.

#[cfg(any(test, fuzzing))]
pub mod fuzz;

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::timeout;

use crate::stream::read_ahead::ReadAhead;

const SIGNATURE: &[u8; 12] = b"\r\n\r\n\0\r\nQUIT\n";
/// Signature, command, family and length.
const HEAD_BYTES: usize = 16;
/// The longest line of version 1, including its line end.
const LINE_BYTES_MAX: usize = 107;
/// The shortest line of version 1: `PROXY UNKNOWN` and its line end.
const LINE_BYTES_MIN: usize = 15;
/// The limit for addresses and extensions of version 2.
const REST_BYTES_MAX: usize = 4096;

/// The result of parsing the bytes so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Parsed {
    /// At least this many more bytes are needed.
    More(usize),
    /// Complete. `None`: the proxy connects for itself, or for a client without an IP address.
    Done(Option<SocketAddr>),
    /// Not a PROXY header.
    Bad,
}

/// Reads the header. Returns the client's address.
///
/// # Errors
/// The reason, as a metric label: the header is invalid, or timed out.
pub async fn read_header(
    stream: &mut (impl AsyncRead + Unpin),
    deadline: Duration,
) -> Result<Option<SocketAddr>, &'static str> {
    let read = async {
        let mut bytes = Vec::with_capacity(LINE_BYTES_MAX);
        loop {
            match parse(&bytes) {
                Parsed::Done(source) => return Ok(source),
                Parsed::Bad => return Err("proxy-header"),
                Parsed::More(count) => {
                    let begin = bytes.len();
                    bytes.resize(begin + count, 0);
                    let read = stream.read_exact(&mut bytes[begin..]).await;
                    read.map_err(|_| "proxy-header")?;
                }
            }
        }
    };
    timeout(deadline, read).await.unwrap_or(Err("proxy-header-late"))
}

/// Discards the header if `stream` begins with one. Any other bytes are replayed. The caller must limit the
/// wait.
///
/// # Errors
/// If the stream fails, or closes before its first bytes are conclusive.
pub async fn skip_optional_header<S: AsyncRead + Unpin>(mut stream: S) -> io::Result<ReadAhead<S>> {
    let mut bytes = Vec::with_capacity(LINE_BYTES_MAX);
    loop {
        match parse(&bytes) {
            Parsed::Done(_) => return Ok(ReadAhead::new(stream, Default::default())),
            Parsed::Bad => return Ok(ReadAhead::new(stream, bytes.into())),
            Parsed::More(count) => {
                let begin = bytes.len();
                bytes.resize(begin + count, 0);
                match stream.read(&mut bytes[begin..]).await? {
                    0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                    read => bytes.truncate(begin + read),
                }
            }
        }
    }
}

/// The header of version 2 for a client at `source` that has connected to `destination`.
pub fn header(source: SocketAddr, destination: SocketAddr) -> Vec<u8> {
    const PROXY: u8 = 0x21;
    const TCP_OVER_IPV4: u8 = 0x11;
    const TCP_OVER_IPV6: u8 = 0x21;
    let mapped = |address: IpAddr| match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().octets(),
        IpAddr::V6(address) => address.octets(),
    };

    // Both addresses must be of one family. They differ if a load balancer has announced the client.
    let (family, addresses) = match (source.ip().to_canonical(), destination.ip().to_canonical()) {
        (IpAddr::V4(from), IpAddr::V4(to)) => (TCP_OVER_IPV4, [from.octets(), to.octets()].concat()),
        (IpAddr::V4(from), IpAddr::V6(_)) => (TCP_OVER_IPV4, [from.octets(), [0; 4]].concat()),
        (from, to) => (TCP_OVER_IPV6, [mapped(from), mapped(to)].concat()),
    };
    let ports = [source.port().to_be_bytes(), destination.port().to_be_bytes()].concat();
    let length = (addresses.len() + ports.len()) as u16;
    [SIGNATURE.as_slice(), &[PROXY, family], &length.to_be_bytes(), &addresses, &ports].concat()
}

/// The header of version 2 for a connection of the proxy itself, such as a health check.
pub fn local_header() -> Vec<u8> {
    const LOCAL: u8 = 0x20;
    [SIGNATURE.as_slice(), &[LOCAL, 0, 0, 0]].concat()
}

fn parse(bytes: &[u8]) -> Parsed {
    let same = |start: &[u8]| bytes.iter().zip(start).all(|(found, expected)| found == expected);
    if same(SIGNATURE) && bytes.first() != Some(&b'P') {
        if bytes.len() < LINE_BYTES_MIN {
            return Parsed::More(LINE_BYTES_MIN - bytes.len());
        }
        return parse_binary(bytes);
    }
    if !same(b"PROXY ") {
        return Parsed::Bad;
    }
    parse_line(bytes)
}

/// Version 1.
fn parse_line(bytes: &[u8]) -> Parsed {
    if bytes.len() < LINE_BYTES_MIN {
        return Parsed::More(LINE_BYTES_MIN - bytes.len());
    }
    if bytes.last() != Some(&b'\n') {
        return if bytes.len() < LINE_BYTES_MAX { Parsed::More(1) } else { Parsed::Bad };
    }

    let line = bytes.strip_suffix(b"\r\n").and_then(|line| std::str::from_utf8(line).ok());
    let Some(line) = line.filter(|line| !line.contains(['\r', '\n'])) else { return Parsed::Bad };
    let mut words = line.split(' ').skip(1);
    let family = words.next();
    if family == Some("UNKNOWN") {
        return Parsed::Done(None);
    }
    let words: Vec<&str> = words.collect();
    let [source, target, source_port, target_port] = words[..] else { return Parsed::Bad };

    let is_of_family = |address: &IpAddr| match family {
        Some("TCP4") => address.is_ipv4(),
        Some("TCP6") => address.is_ipv6(),
        _ => false,
    };
    let address = |text: &str| text.parse::<IpAddr>().ok().filter(is_of_family);
    let port = |text: &str| text.parse::<u16>().ok().filter(|port| port.to_string() == text);
    match (address(source), address(target), port(source_port), port(target_port)) {
        (Some(source), Some(_), Some(port), Some(_)) => Parsed::Done(Some(SocketAddr::new(source, port))),
        _ => Parsed::Bad,
    }
}

/// Version 2. Extensions after the addresses are ignored.
fn parse_binary(bytes: &[u8]) -> Parsed {
    if bytes.len() < HEAD_BYTES {
        return Parsed::More(HEAD_BYTES - bytes.len());
    }

    let command = bytes[12];
    let family = bytes[13];
    let length = usize::from(u16::from_be_bytes([bytes[14], bytes[15]]));
    if length > REST_BYTES_MAX || !matches!(command, LOCAL | PROXY) {
        return Parsed::Bad;
    }

    let rest = &bytes[HEAD_BYTES..];
    if rest.len() < length {
        return Parsed::More(length - rest.len());
    }

    // The layout is: source address, target address, source port, target port.
    let port = |at: usize| Some(u16::from_be_bytes(*rest.get(at..)?.first_chunk()?));
    let source: Option<(IpAddr, u16)> = match (command, family) {
        (LOCAL, _) => return Parsed::Done(None),
        (_, TCP4) if length >= 12 => {
            rest.first_chunk::<4>().zip(port(8)).map(|(ip, port)| (Ipv4Addr::from(*ip).into(), port))
        }
        (_, TCP6) if length >= 36 => {
            rest.first_chunk::<16>().zip(port(32)).map(|(ip, port)| (Ipv6Addr::from(*ip).into(), port))
        }
        (_, UNSPECIFIED | UNIX) => return Parsed::Done(None),
        _ => None,
    };
    match source {
        Some((ip, port)) => Parsed::Done(Some(SocketAddr::new(ip, port))),
        None => Parsed::Bad,
    }
}

/// Version and command.
const LOCAL: u8 = 0x20;
const PROXY: u8 = 0x21;
/// Address families.
const UNSPECIFIED: u8 = 0x00;
const TCP4: u8 = 0x11;
const TCP6: u8 = 0x21;
const UNIX: u8 = 0x31;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tokio::io::AsyncWriteExt;

    use super::*;

    #[test]
    fn a_written_header_has_the_clients_address_in_its_own_family() {
        let address = |text: &str| text.parse::<SocketAddr>().expect("an address");
        for (source, destination, read) in [
            ("192.0.2.7:4660", "10.0.0.1:443", "192.0.2.7:4660"),
            ("[::ffff:192.0.2.7]:1", "[::ffff:10.0.0.1]:443", "192.0.2.7:1"),
            ("192.0.2.7:1", "[2001:db8::1]:443", "192.0.2.7:1"),
            ("[2001:db8::7]:1", "10.0.0.1:443", "[2001:db8::7]:1"),
        ] {
            let written = header(address(source), address(destination));
            assert_eq!(parse(&written), Parsed::Done(Some(address(read))), "{source}");
        }
        assert_eq!(parse(&local_header()), Parsed::Done(None));
    }

    fn binary(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
        let length = u16::try_from(rest.len()).expect("short").to_be_bytes();
        [SIGNATURE.as_slice(), &[command, family], &length, rest].concat()
    }

    /// A version 2 header for 192.0.2.7:4660, with an extension.
    fn tcp4() -> Vec<u8> {
        binary(PROXY, TCP4, &[192, 0, 2, 7, 10, 0, 0, 1, 0x12, 0x34, 0, 80, 3, 0, 4, 1, 2, 3, 4])
    }

    fn source(text: &str) -> Parsed {
        Parsed::Done(Some(text.parse().expect("an address")))
    }

    #[test]
    fn both_versions_yield_the_client_address() {
        let mut six = Ipv6Addr::LOCALHOST.octets().to_vec();
        six.extend([0; 16]);
        six.extend([0x12, 0x34, 0, 80]);
        let good = [
            (b"PROXY TCP4 192.0.2.7 10.0.0.1 4660 80\r\n".to_vec(), source("192.0.2.7:4660")),
            (b"PROXY TCP6 ::1 :: 4660 80\r\n".to_vec(), source("[::1]:4660")),
            (b"PROXY UNKNOWN\r\n".to_vec(), Parsed::Done(None)),
            (b"PROXY UNKNOWN ff:: :: 1 2 and more\r\n".to_vec(), Parsed::Done(None)),
            (tcp4(), source("192.0.2.7:4660")),
            (binary(PROXY, TCP6, &six), source("[::1]:4660")),
            (binary(LOCAL, TCP4, &[1, 2]), Parsed::Done(None)),
            (binary(PROXY, UNSPECIFIED, &[]), Parsed::Done(None)),
            (binary(PROXY, UNIX, &[0; 216]), Parsed::Done(None)),
        ];
        for (bytes, expected) in good {
            assert_eq!(parse(&bytes), expected);
            // and every shorter prefix is incomplete, and requests no more than the rest
            for length in 0..bytes.len() {
                let Parsed::More(more) = parse(&bytes[..length]) else { panic!("{length}") };
                assert!((1..=bytes.len() - length).contains(&more), "{length} and {more}");
            }
        }
    }

    #[test]
    fn malformed_headers_are_rejected() {
        let long = format!("PROXY UNKNOWN {}", "x".repeat(100));
        let bad = [
            b"GET / HTTP/1.1\r\nhost".to_vec(),
            b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03\0\0\0\0\0\0".to_vec(),
            b"PROXY TCP4 ::1 10.0.0.1 1 2\r\n".to_vec(),
            b"PROXY TCP4 192.0.2.7 10.0.0.1 01 2\r\n".to_vec(),
            b"PROXY TCP4 192.0.2.7 10.0.0.1 65536 2\r\n".to_vec(),
            b"PROXY TCP4  192.0.2.7 10.0.0.1 1 2\r\n".to_vec(),
            b"PROXY TCP4 192.0.2.7 10.0.0.1 1\r\n".to_vec(),
            b"PROXY TCP5 192.0.2.7 10.0.0.1 1 2\r\n".to_vec(),
            b"PROXY TCP4 192.0.2.7 10.0.0.1 1 2\n".to_vec(),
            long.into_bytes(),
            binary(0x11, TCP4, &[0; 12]),
            binary(0x22, TCP4, &[0; 12]),
            binary(PROXY, TCP4, &[0; 11]),
            binary(PROXY, 0x12, &[0; 12]),
            [SIGNATURE.as_slice(), &[PROXY, TCP4, 0xff, 0xff]].concat(),
        ];
        for bytes in bad {
            assert_eq!(parse(&bytes), Parsed::Bad, "{:?}", String::from_utf8_lossy(&bytes));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn exactly_the_header_is_consumed_and_an_incomplete_one_fails() {
        let deadline = Duration::from_secs(5);
        for header in [tcp4(), b"PROXY TCP4 192.0.2.7 10.0.0.1 4660 80\r\n".to_vec()] {
            let (mut client, mut stream) = tokio::io::duplex(1 << 10);
            client.write_all(&[&header, b"GET".as_slice()].concat()).await.expect("open");
            let source = read_header(&mut stream, deadline).await;
            assert_eq!(source, Ok(Some("192.0.2.7:4660".parse().expect("an address"))));
            let mut next = [0; 3];
            stream.read_exact(&mut next).await.expect("what comes after it");
            assert_eq!(&next, b"GET");
            // and an incomplete header times out, or fails at EOF
            let (mut client, mut stream) = tokio::io::duplex(1 << 10);
            client.write_all(&header[..20]).await.expect("open");
            assert_eq!(read_header(&mut stream, deadline).await, Err("proxy-header-late"));
            let (mut client, mut stream) = tokio::io::duplex(1 << 10);
            client.write_all(&header[..20]).await.expect("open");
            drop(client);
            assert_eq!(read_header(&mut stream, deadline).await, Err("proxy-header"));
        }
    }

    proptest! {
            #[test]
            fn parsing_any_bytes_terminates(
                start in prop::sample::select(vec![
                    b"".to_vec(),
                    b"PROXY ".to_vec(),
                    b"PROXY TCP4 1.1.1.1 ".to_vec(),
                    SIGNATURE.to_vec(),
                    tcp4(),
                ]),
                rest in prop::collection::vec(any::<u8>(), 0..200),
            ) {
                let bytes = [start, rest].concat();
                // then the parser never requests more than the longest header
                let mut length = 0;
                while let Parsed::More(more) = parse(&bytes[..length]) {
                    prop_assert!(more > 0);
                    length += more;
                    prop_assert!(length <= HEAD_BYTES + REST_BYTES_MAX);
                    if length > bytes.len() {
                        break;
                    }
                }
            }

            #[test]
            fn version_1_headers_round_trip(source: SocketAddr, target: SocketAddr) {
                prop_assume!(source.is_ipv4() == target.is_ipv4());
                let source = SocketAddr::new(source.ip(), source.port());
                let family = if source.is_ipv4() { "TCP4" } else { "TCP6" };
                let from = source.ip();
    let to = target.ip();
                let line = format!("PROXY {family} {from} {to} {} {}\r\n", source.port(), target.port());
                prop_assert_eq!(parse(line.as_bytes()), Parsed::Done(Some(source)));
            }
        }
}
