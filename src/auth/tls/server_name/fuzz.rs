//! Fuzz target for the server name of a ClientHello. The input is the start of a connection.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::FutureExt;
use tokio::io::{AsyncRead, ReadBuf};

use super::{Greeting, HELLO_BYTES_MAX, read_greeting};

const RECORD_HEADER_BYTES: usize = 5;

/// Checks that the bytes are kept unchanged and bounded, that a name comes from the input, and that the split
/// into segments does not change the name.
///
/// # Panics
/// If a property does not hold.
pub fn check(input: &[u8]) {
    let whole = read(input, &[]);
    let step = input.last().map_or(1, |byte| usize::from(*byte) + 1);
    let split = read(input, &Vec::from_iter((step..input.len()).step_by(step)));

    assert_eq!(whole.server_name, split.server_name, "the name depends on the segments");
    for Greeting { bytes, server_name } in [whole, split] {
        assert!(input.starts_with(&bytes) && bytes.len() <= HELLO_BYTES_MAX);
        let Some(name) = server_name else { continue };
        // Record headers may interrupt the name.
        let mut rest = bytes.iter().map(u8::to_ascii_lowercase);
        assert!(name.bytes().all(|byte| rest.any(|it| it == byte)), "{name} was not sent");
    }
}

/// A ClientHello with and without a name, and one in several records.
pub fn seeds() -> Vec<Vec<u8>> {
    let large = client_hello(Some("db.example"), 1_553);
    vec![
        in_records(&client_hello(Some("ID.example."), 200), &[]),
        in_records(&client_hello(None, 200), &[]),
        in_records(&large, &[2, 60, 1_000]),
    ]
}

/// A handshake message of RFC 8446, section 4.1.2, that is padded to fill one record of `record_bytes`.
pub(super) fn client_hello(server_name: Option<&str>, record_bytes: usize) -> Vec<u8> {
    let sized = |bytes: &[u8]| [&(bytes.len() as u16).to_be_bytes(), bytes].concat();
    let extension = |kind: u8, body: &[u8]| [&[0, kind], sized(body).as_slice()].concat();
    let message = |padding: usize| {
        let mut extensions = [extension(21, &vec![0; padding]), extension(13, &sized(&[4, 3]))].concat();
        if let Some(name) = server_name {
            extensions.extend(extension(0, &sized(&[&[0], sized(name.as_bytes()).as_slice()].concat())));
        }
        // The version, the random, no session, one cipher suite, and no compression.
        let body = [&[3, 3][..], &[7; 32], &[0], &sized(&[0x13, 1]), &[1, 0], &sized(&extensions)].concat();
        [&[1, 0], sized(&body).as_slice()].concat()
    };
    message(record_bytes - RECORD_HEADER_BYTES - message(0).len())
}

/// `message` in handshake records that end at these offsets, and at its own end.
pub(super) fn in_records(message: &[u8], ends: &[usize]) -> Vec<u8> {
    let record = |part: &[u8]| [&[22, 3, 1][..], &(part.len() as u16).to_be_bytes(), part].concat();
    split(message, ends).into_iter().flat_map(record).collect()
}

/// Reads `input` from a stream whose reads end at these offsets.
pub(super) fn read(input: &[u8], segment_ends: &[usize]) -> Greeting {
    let mut stream = Segments(split(input, segment_ends));
    read_greeting(&mut stream)
        .now_or_never()
        .expect("the stream never waits")
        .expect("the stream never fails")
}

fn split<'b>(bytes: &'b [u8], ends: &[usize]) -> VecDeque<&'b [u8]> {
    let starts = [0].into_iter().chain(ends.iter().copied());
    starts.zip(ends.iter().copied().chain([bytes.len()])).map(|(start, end)| &bytes[start..end]).collect()
}

struct Segments<'b>(VecDeque<&'b [u8]>);

impl AsyncRead for Segments<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let segment = self.0.pop_front().unwrap_or_default();
        let (now, later) = segment.split_at(segment.len().min(buf.remaining()));
        buf.put_slice(now);
        if !later.is_empty() {
            self.0.push_front(later);
        }
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seeds_are_read_and_the_properties_hold() {
        let names = Vec::from_iter(seeds().iter().map(|seed| read(seed, &[]).server_name));
        assert_eq!(names, [Some("id.example".into()), None, Some("db.example".into())]);
        seeds().iter().for_each(|seed| check(seed));
    }
}
