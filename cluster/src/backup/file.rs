//! The backup file format.
//!
//! ```text
//! magic │ header record │ the records of a snapshot │ trailer record: a hash of all records before it
//! ```
//! Each record has its own checksum. The trailer detects missing ones, so a file can be verified without
//! decoding the state, in constant memory, and by a version that does not know its contents.

use std::hash::Hasher;
use std::io;

use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;
use state::codec::{self, CodecError, Kind};
use world::UnixMs;

use crate::raft::snapshot::{Content, records};

const MAGIC: &[u8] = b"quorumgate backup\n";

/// The header of a backup. This is its stored form, which never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupInfo {
    /// The cluster's protocol. A version that supports it can restore the backup.
    pub protocol: u16,
    /// The version of the node that wrote it.
    pub version: String,
    /// By that node's clock.
    pub created: UnixMs,
    /// The name of that node.
    pub node: String,
    pub cluster_id: u128,
    /// The last log entry that it includes.
    pub index: u64,
    /// The active configuration revision.
    pub revision: u64,
}

impl BackupInfo {
    pub fn new(node: String, created: UnixMs, content: &Content) -> Self {
        Self {
            protocol: content.state.protocol(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            created,
            node,
            cluster_id: content.state.cluster_id().unwrap_or_default(),
            index: content.meta.last_log_id.map_or(0, |id| id.index),
            revision: content.state.revision().0,
        }
    }
}

/// Why a file cannot be restored.
#[derive(Debug, thiserror::Error)]
pub enum InvalidBackup {
    #[error("it is not a file that `quorumgate cluster backup` wrote")]
    NotBackup,
    #[error("the backup is truncated after {bytes} bytes")]
    Truncated { bytes: u64 },
    #[error("the backup is damaged at byte {offset}: {reason}")]
    Damaged { offset: u64, reason: String },
    #[error(
        "the backup is from version {version} with protocol {protocol}, which this version does not \
         support; use that version or a later one"
    )]
    Newer { version: String, protocol: u16 },
    /// The records are intact, but this version cannot decode them.
    #[error("{0}; use the version that wrote the backup, or a later one")]
    State(io::Error),
}

/// Encodes a backup lazily, one record at a time.
pub fn chunks<'a>(
    info: &BackupInfo,
    content: &'a Content,
) -> impl Iterator<Item = io::Result<Vec<u8>>> + Send + use<'a> {
    let header = codec::seal(Kind::Backup, &codec::encode(info)).map_err(io::Error::from);
    let mut records = std::iter::once(header).chain(records(content));
    let mut hasher = Some(SipHasher13::new());
    let mut prefix = MAGIC;

    std::iter::from_fn(move || {
        let unfinished = hasher.as_mut()?;
        let Some(record) = records.next() else {
            let hash = hasher.take()?.finish();
            return Some(codec::seal(Kind::BackupEnd, &hash.to_le_bytes()).map_err(io::Error::from));
        };
        Some(record.map(|record| {
            unfinished.write(&record);
            [std::mem::take(&mut prefix), record.as_slice()].concat()
        }))
    })
}

/// Checks that a backup is complete and intact. Takes chunks of any size, and buffers at most one record.
#[derive(Debug, Default)]
pub struct Verifier {
    /// A partial record.
    buffer: Vec<u8>,
    /// Its offset in the file.
    offset: u64,
    hasher: SipHasher13,
    info: Option<BackupInfo>,
    is_complete: bool,
}

impl Verifier {
    /// Checks the next bytes.
    ///
    /// # Errors
    /// If they are not those of a backup. The verifier must then be discarded.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), InvalidBackup> {
        self.push_with(bytes, |_, _| Ok(()))
    }

    /// The header, once it has been pushed.
    pub fn header(&self) -> Option<&BackupInfo> {
        self.info.as_ref()
    }

    /// Like [`Self::push`], and passes each intact snapshot record to `on_record`.
    pub(super) fn push_with(
        &mut self,
        bytes: &[u8],
        mut on_record: impl FnMut(&BackupInfo, &[u8]) -> Result<(), InvalidBackup>,
    ) -> Result<(), InvalidBackup> {
        let mut buffer = std::mem::take(&mut self.buffer);
        buffer.extend_from_slice(bytes);

        let mut rest = buffer.as_slice();
        while let Some(len) = self.next_len(rest)?.filter(|len| *len <= rest.len()) {
            if self.offset > 0 {
                self.check_record(&rest[..len], &mut on_record)?;
            }
            self.offset += len as u64;
            rest = &rest[len..];
        }

        let used = buffer.len() - rest.len();
        buffer.drain(..used);
        self.buffer = buffer;
        Ok(())
    }

    /// The length of the magic or record at the start of `bytes`, if it is known yet.
    fn next_len(&self, bytes: &[u8]) -> Result<Option<usize>, InvalidBackup> {
        if self.offset == 0 {
            let is_magic = bytes.starts_with(MAGIC) || MAGIC.starts_with(bytes);
            return if is_magic { Ok(Some(MAGIC.len())) } else { Err(InvalidBackup::NotBackup) };
        }
        if self.is_complete && !bytes.is_empty() {
            return Err(self.damaged("trailing data after its end"));
        }
        codec::record_len(bytes).map_err(|error| self.damaged(error))
    }

    fn check_record(
        &mut self,
        record: &[u8],
        on_record: &mut impl FnMut(&BackupInfo, &[u8]) -> Result<(), InvalidBackup>,
    ) -> Result<(), InvalidBackup> {
        let damaged = |error: CodecError| self.damaged(error);
        let kind = [Kind::Snapshot, Kind::BackupEnd]
            .into_iter()
            .find(|kind| codec::has_kind(record, *kind))
            .unwrap_or(Kind::SnapshotPart);

        match &self.info {
            None => {
                let info =
                    codec::open(Kind::Backup, record).and_then(codec::decode_stored).map_err(damaged)?;
                self.info = Some(info);
            }
            Some(_) if kind == Kind::BackupEnd => {
                if codec::open(kind, record).map_err(damaged)? != self.hasher.finish().to_le_bytes() {
                    return Err(self.damaged("the checksum of the whole file does not match"));
                }
                self.is_complete = true;
            }
            Some(info) => {
                codec::open(kind, record).map_err(damaged)?;
                on_record(info, record)?;
            }
        }

        self.hasher.write(record);
        Ok(())
    }

    /// Returns the header.
    ///
    /// # Errors
    /// If the file is empty or truncated.
    pub fn finish(self) -> Result<BackupInfo, InvalidBackup> {
        match (self.info, self.offset + self.buffer.len() as u64) {
            (Some(info), _) if self.is_complete => Ok(info),
            (_, 0) => Err(InvalidBackup::NotBackup),
            (_, bytes) => Err(InvalidBackup::Truncated { bytes }),
        }
    }

    fn damaged(&self, reason: impl ToString) -> InvalidBackup {
        InvalidBackup::Damaged { offset: self.offset, reason: reason.to_string() }
    }
}
