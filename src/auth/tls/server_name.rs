//! Reads the server name (SNI) of a ClientHello without taking part in the handshake, for TLS passthrough.
//!
//! rustls parses a copy of the bytes, so that clients face only one TLS parser. It needs the
//! `signature_algorithms` extension, which every client of TLS 1.2 or 1.3 sends.

#[cfg(any(test, fuzzing))]
pub mod fuzz;

use std::io;

use rustls::server::Acceptor;
use tokio::io::{AsyncRead, AsyncReadExt};

use super::{HELLO_BYTES_MAX, normalize_server_name};

/// The beginning of a connection.
#[derive(Debug, PartialEq, Eq)]
pub struct Greeting {
    /// Everything that was read, which may go beyond the ClientHello. At most 16 KiB.
    pub bytes: Vec<u8>,
    /// Normalized. `None`: the ClientHello has none, or the bytes do not begin with a valid ClientHello.
    pub server_name: Option<Box<str>>,
}

/// Reads until the ClientHello is complete, across segments and records, or until it is clear that there is
/// none. It writes nothing. The caller must limit the wait.
///
/// # Errors
/// If the stream fails.
pub async fn read_greeting(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Greeting> {
    let mut acceptor = Acceptor::default();
    let mut bytes = Vec::new();
    let mut buffer = [0; 1 << 10];

    let server_name = loop {
        let room = buffer.len().min(HELLO_BYTES_MAX - bytes.len());
        let count = if room == 0 { 0 } else { stream.read(&mut buffer[..room]).await? };
        if count == 0 {
            break None;
        }
        bytes.extend_from_slice(&buffer[..count]);

        let mut copy = &buffer[..count];
        while !copy.is_empty() {
            acceptor.read_tls(&mut copy)?;
        }
        match acceptor.accept() {
            Ok(Some(hello)) => break hello.client_hello().server_name().map(normalize_server_name),
            Ok(None) => {}
            Err(_) => break None,
        }
    };
    Ok(Greeting { bytes, server_name })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::fuzz::{client_hello, in_records, read};
    use super::*;

    /// As long as that of OpenSSL with a post-quantum key share.
    fn hello() -> Vec<u8> {
        let message = client_hello(Some("DB.Example"), 1_553);
        assert_eq!(in_records(&message, &[]).len(), 1_553);
        message
    }

    #[track_caller]
    fn assert_found(sent: &[u8], segment_ends: &[usize]) {
        let expected = Greeting { bytes: sent.to_vec(), server_name: Some("db.example".into()) };
        assert_eq!(read(sent, segment_ends), expected, "{segment_ends:?}");
    }

    #[test]
    fn a_client_hello_may_be_split_at_every_position_into_segments_and_records() {
        let message = hello();
        for position in 1..message.len() {
            assert_found(&in_records(&message, &[]), &[position]);
            assert_found(&in_records(&message, &[position]), &[]);
            assert_found(&in_records(&message, &[position]), &[position + 5]);
        }
    }

    #[test]
    fn a_client_hello_may_arrive_one_byte_at_a_time() {
        let message = hello();
        let sent = in_records(&message, &Vec::from_iter(1..message.len()));
        assert_found(&sent, &Vec::from_iter(1..sent.len()));
    }

    proptest! {
        #[test]
        fn any_combination_of_splits_gives_the_name_and_the_same_bytes(
            record_ends in prop::collection::btree_set(1..1_548_usize, 0..20),
            segment_ends in prop::collection::btree_set(1..1_553_usize, 0..20),
        ) {
            let sent = in_records(&hello(), &Vec::from_iter(record_ends));
            assert_found(&sent, &Vec::from_iter(segment_ends));
        }
    }

    #[test]
    fn early_data_behind_the_client_hello_is_kept() {
        let change_cipher_spec = [20, 3, 3, 0, 1, 1];
        let early_data = [23, 3, 3, 0, 2, 7, 7];
        assert_found(&[in_records(&hello(), &[]).as_slice(), &change_cipher_spec, &early_data].concat(), &[]);
    }

    #[test]
    fn the_limit_is_16_kib() {
        let sent = |bytes| in_records(&client_hello(Some("db.example"), bytes), &[]);
        assert_found(&sent(HELLO_BYTES_MAX), &[]);

        let greeting = read(&sent(HELLO_BYTES_MAX + 1), &[]);
        assert_eq!((greeting.server_name, greeting.bytes.len()), (None, HELLO_BYTES_MAX));
    }

    #[test]
    fn other_bytes_have_no_name_and_are_kept() {
        let truncated = in_records(&hello(), &[])[..700].to_vec();
        let nameless = in_records(&client_hello(None, 300), &[]);
        for sent in [b"GET / HTTP/1.1\r\n\r\n".to_vec(), Vec::new(), truncated, nameless] {
            assert_eq!(read(&sent, &[]), Greeting { bytes: sent, server_name: None });
        }
    }
}
