//! The snapshot file format: framed, checksummed records that are written and read one at a time.
//!
//! ```text
//! header (log ID, membership, state header) │ part 1 │ part 2 │ … │ part n, the end record
//! ```
//! Parts are numbered, to detect missing, duplicate and reordered ones. The end record holds the state's
//! digest, to detect a mix of two snapshots.

use std::io;

use state::State;
use state::codec::{self, CodecError, Kind};
use state::snapshot::{HeadV1, PartV1, StateBuilder, parts};

use crate::peer::message::raft::{SnapshotFileV1, SnapshotPartV1};
use crate::raft::types::{SnapshotMeta, StoredMembership};

/// The contents of a snapshot.
#[derive(Clone, Debug, Default)]
pub struct Content {
    /// The last entry and the membership.
    pub meta: SnapshotMeta,
    /// The state after that entry.
    pub state: State,
}

/// Encodes `content`, passing one record at a time to `write`.
pub fn encode(content: &Content, mut write: impl FnMut(&[u8]) -> io::Result<()>) -> io::Result<()> {
    records(content).try_for_each(|record| write(&record?))
}

/// The records of `content`. They are encoded lazily.
pub(crate) fn records(content: &Content) -> impl Iterator<Item = io::Result<Vec<u8>>> + Send {
    let head = SnapshotFileV1 {
        last: content.meta.last_log_id.map(Into::into),
        membership_at: content.meta.last_membership.log_id().map(Into::into),
        membership: content.meta.last_membership.membership().into(),
        state: HeadV1::from(&content.state),
    };
    let head = codec::seal(Kind::Snapshot, &codec::encode(&head));
    let seal =
        |(number, part)| codec::seal(Kind::SnapshotPart, &codec::encode(&SnapshotPartV1 { number, part }));
    let parts = (1..).zip(parts(&content.state)).map(seal);
    std::iter::once(head).chain(parts).map(|record| Ok(record?))
}

/// A streaming decoder for chunks of any size. Buffers at most one record.
#[derive(Debug, Default)]
pub struct Decoder {
    /// A partial record.
    rest: Vec<u8>,
    /// Its offset in the file.
    at: u64,
    /// Records so far.
    number: u64,
    begun: Option<(SnapshotMeta, StateBuilder)>,
    done: Option<Content>,
}

impl Decoder {
    /// Decodes the next bytes.
    ///
    /// # Errors
    /// `InvalidData` if the file is damaged, `Unsupported` if this version cannot interpret it. Both name the
    /// position.
    pub fn push(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut rest = std::mem::take(&mut self.rest);
        rest.extend_from_slice(bytes);
        let mut used = 0;
        loop {
            let next = &rest[used..];
            let len = codec::record_len(next).map_err(|why| self.unreadable(&why))?;
            let Some(record) = len.and_then(|len| next.get(..len)) else { break };
            self.record(record)?;
            self.number += 1;
            self.at += record.len() as u64;
            used += record.len();
        }
        rest.drain(..used);
        self.rest = rest;
        Ok(())
    }

    fn record(&mut self, record: &[u8]) -> io::Result<()> {
        if self.done.is_some() {
            return Err(self.damaged("trailing data after the end record"));
        }
        let Some((meta, mut rebuilt)) = self.begun.take() else {
            let head = codec::open(Kind::Snapshot, record).and_then(codec::decode_stored);
            let head = head.map_err(|why| self.unreadable(&why))?;
            self.begun = Some(begin(head).map_err(|why| self.unsupported(why))?);
            return Ok(());
        };
        let part = codec::open(Kind::SnapshotPart, record).and_then(codec::decode_stored);
        let SnapshotPartV1::<PartV1> { number, part } = part.map_err(|why| self.unreadable(&why))?;
        if number != self.number {
            return Err(self.damaged(format!("found part {number}, expected part {}", self.number)));
        }
        match rebuilt.add(part).map_err(|why| self.unsupported(why))? {
            Some(state) => self.done = Some(Content { meta, state }),
            None => self.begun = Some((meta, rebuilt)),
        }
        Ok(())
    }

    /// Returns the decoded contents.
    ///
    /// # Errors
    /// `InvalidData` if the file is truncated or has trailing data.
    pub fn finish(mut self) -> io::Result<Content> {
        match self.done.take() {
            Some(content) if self.rest.is_empty() => Ok(content),
            Some(_) => Err(self.damaged("trailing data after the end record")),
            None => Err(self.damaged("the file is truncated: the end record is missing")),
        }
    }

    fn unreadable(&self, why: &CodecError) -> io::Error {
        if why.is_damage() { self.damaged(why) } else { self.unsupported(why) }
    }

    /// For records that are intact and in order.
    fn unsupported(&self, why: impl std::fmt::Display) -> io::Error {
        let message =
            format!("the snapshot has an unknown format at byte {}, record {}: {why}", self.at, self.number);
        io::Error::new(io::ErrorKind::Unsupported, message)
    }

    fn damaged(&self, why: impl std::fmt::Display) -> io::Error {
        damaged(self.at, self.number, why)
    }
}

/// Verifies the frames and checksums of a file that this process has written or loaded, without decoding it.
/// Takes chunks of any size, and buffers at most one record.
#[derive(Debug, Default)]
pub(super) struct ChecksumVerifier {
    /// A partial record.
    rest: Vec<u8>,
    /// Its offset in the file.
    at: u64,
    /// Records so far.
    number: u64,
}

impl ChecksumVerifier {
    pub fn push(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.rest.extend_from_slice(bytes);
        let mut used = 0;
        loop {
            let next = &self.rest[used..];
            let len = codec::record_len(next).map_err(|why| damaged(self.at, self.number, why))?;
            let Some(record) = len.and_then(|len| next.get(..len)) else { break };
            let kind = if self.number == 0 { Kind::Snapshot } else { Kind::SnapshotPart };
            codec::open(kind, record).map_err(|why| damaged(self.at, self.number, why))?;

            self.number += 1;
            self.at += record.len() as u64;
            used += record.len();
        }
        self.rest.drain(..used);
        Ok(())
    }

    /// Fails unless the bytes so far end with a whole record.
    pub fn finish(&self) -> io::Result<()> {
        if self.rest.is_empty() {
            return Ok(());
        }
        Err(damaged(self.at, self.number, "the record extends beyond the end of the file"))
    }
}

fn damaged(at: u64, record: u64, why: impl std::fmt::Display) -> io::Error {
    let text = format!("the snapshot is damaged at byte {at}, record {record}: {why}");
    io::Error::new(io::ErrorKind::InvalidData, text)
}

fn begin(head: SnapshotFileV1<HeadV1>) -> io::Result<(SnapshotMeta, StateBuilder)> {
    let membership = StoredMembership::new(head.membership_at.map(Into::into), head.membership.try_into()?);
    let meta = SnapshotMeta { last_log_id: head.last.map(Into::into), last_membership: membership };
    Ok((meta, StateBuilder::new(head.state).map_err(io::Error::other)?))
}
