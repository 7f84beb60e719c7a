//! Fuzz target for snapshot files.
//!
//! The input is read as a file, and as a head and parts with a separator between them. The target adds their
//! lengths, numbers and checksums and an end record with the right digest, so that the fuzzer reaches the
//! restored state.

use std::io;

use state::codec::{self, Kind};
use state::snapshot::PartV1;

use crate::raft::machine::switch_offline;
use crate::raft::snapshot::{Content, Decoder, encode};

const SEPARATOR: &[u8] = b"\xffPART";

/// Checks that the result does not depend on how the file is split into reads, and that a restored state can
/// be converted, saved and restored again.
///
/// # Panics
/// If a property does not hold.
pub fn check(input: &[u8]) {
    assert_eq!(decode(input, 5).ok().map(|it| it.state), decode(input, usize::MAX).ok().map(|it| it.state));
    let Some(mut content) = restore(input) else { return };
    switch_offline(&mut content.state, content.meta.last_log_id.map_or(0, |id| id.index));
    let again = decode(&save(&content), 61).expect("a restored state can be saved and restored again");
    assert_eq!(again.meta, content.meta);
    assert_eq!(again.state.digest(), content.state.digest());
}

/// The snapshot of an empty state, and those that earlier versions wrote.
pub fn seeds() -> Vec<Vec<u8>> {
    let empty = save(&Content::default());
    let files: [&[u8]; 4] = [
        &empty,
        include_bytes!("../../../tests/data/kept/protocol-2/data/raft.snapshot"),
        include_bytes!("../../../tests/data/kept/protocol-3/data/raft.snapshot"),
        include_bytes!("../../../tests/data/kept/023b0637/data/raft.snapshot"),
    ];
    files.map(unframe).into()
}

fn save(content: &Content) -> Vec<u8> {
    let mut file = Vec::new();
    encode(content, |record| io::Write::write_all(&mut file, record)).expect("a state can be saved");
    file
}

fn decode(file: &[u8], read_bytes: usize) -> io::Result<Content> {
    let mut decoder = Decoder::default();
    file.chunks(read_bytes).try_for_each(|read| decoder.push(read))?;
    decoder.finish()
}

/// Decodes the input twice: the first attempt fails at the end record, and its error names the values that
/// belong there.
fn restore(input: &[u8]) -> Option<Content> {
    let error = match decode(&frame(input, &PartV1::End(0, 0)), usize::MAX) {
        Ok(content) => return Some(content),
        Err(error) => error.to_string(),
    };
    let (before, after) = error.split_once(" buckets and the digest ")?;
    let buckets = before.rsplit(' ').next()?.parse().ok()?;
    let digest = u64::from_str_radix(after.get(..16)?, 16).ok()?;
    decode(&frame(input, &PartV1::End(buckets, digest)), usize::MAX).ok()
}

/// Builds a file from an input.
fn frame(input: &[u8], end: &PartV1) -> Vec<u8> {
    let end = codec::encode(end);
    let mut file = Vec::new();
    for (number, payload) in (0_u64..).zip(split(input).into_iter().chain([end.as_slice()])) {
        let record = match number {
            0 => codec::seal(Kind::Snapshot, payload),
            _ => codec::seal(Kind::SnapshotPart, &[codec::encode(&number).as_slice(), payload].concat()),
        };
        file.extend(record.expect("a short input"));
    }
    file
}

fn split(mut input: &[u8]) -> Vec<&[u8]> {
    let mut payloads = Vec::new();
    while let Some(at) = input.windows(SEPARATOR.len()).position(|window| window == SEPARATOR) {
        payloads.push(&input[..at]);
        input = &input[at + SEPARATOR.len()..];
    }
    payloads.push(input);
    payloads
}

/// The inverse of [`frame`], for a valid file.
fn unframe(mut file: &[u8]) -> Vec<u8> {
    let mut payloads: Vec<&[u8]> = Vec::new();
    while let Some(len) = codec::record_len(file).expect("a valid file") {
        let (record, rest) = file.split_at(len);
        payloads.push(match payloads.len() as u64 {
            0 => codec::open(Kind::Snapshot, record).expect("a head"),
            number => {
                &codec::open(Kind::SnapshotPart, record).expect("a part")[codec::encode(&number).len()..]
            }
        });
        file = rest;
    }
    payloads.pop();
    payloads.join(SEPARATOR)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seeds_pass_checksums_and_digest_and_the_properties_hold() {
        for seed in seeds() {
            assert!(restore(&seed).is_some());
            check(&seed);
        }
    }
}
