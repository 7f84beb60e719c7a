//! Serialization of peer messages and stored records. The only module that uses bincode.
//!
//! Everything on the wire and on disk is a versioned struct (`…V1`), encoded by bincode 2 in its standard
//! configuration through serde. Decoding has a byte limit, so that a hostile length cannot force an
//! allocation. A released struct is never edited: a change adds a `…V2`. The golden-byte tests of
//! `peer::message` freeze the format, so that a maintained implementation can replace bincode.
//!
//! Records on disk have a frame around them: `magic, format, kind, length, payload, crc32`. Only a broken
//! frame is damage. Every format keeps the length and the checksum in their places, so a record with a valid
//! checksum and another format, or with contents that cannot be decoded, was written by another version.

use bincode::config::{self, Configuration};
use bincode::error::DecodeError;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The largest message accepted from a peer.
pub(crate) const WIRE_BYTES_MAX: usize = 16 << 20;
/// The largest record read from disk.
pub const DISK_BYTES_MAX: usize = 64 << 20;

const MAGIC: u8 = 0x51;
const FORMAT: u8 = 1;
const HEAD: usize = 8;
const CRC: usize = 4;

/// Why a message or record could not be decoded or framed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The bytes do not encode the expected type.
    #[error("cannot decode {len} bytes as {wanted}: {why}")]
    Unreadable {
        /// The expected type.
        wanted: &'static str,
        len: usize,
        /// The decoder's error.
        why: String,
    },
    /// Bytes follow a complete value.
    #[error("{rest} trailing bytes after {wanted}; a newer version may have written it")]
    Rest { wanted: &'static str, rest: usize },
    /// A record on disk has a frame format that this version does not know.
    #[error("record format {0} is unknown to this version, which reads format {FORMAT}")]
    UnknownFormat(u8),
    /// A record on disk has a corrupt frame, or is too long for one.
    #[error("corrupt record: found {found}, expected {wanted}")]
    Frame { found: String, wanted: String },
}

impl CodecError {
    /// Whether a record on disk is damaged, rather than intact and in a format that this version cannot read.
    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Frame { .. })
    }
}

/// `InvalidData` for damage, `Unsupported` for an unknown format.
impl From<CodecError> for std::io::Error {
    fn from(error: CodecError) -> Self {
        use std::io::ErrorKind::{InvalidData, Unsupported};
        Self::new(if error.is_damage() { InvalidData } else { Unsupported }, error)
    }
}

/// The type of a record on disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum Kind {
    Entry = 1,
    Vote = 2,
    /// The last committed or last purged log ID.
    LogId = 3,
    /// A snapshot's header.
    Snapshot = 4,
    Identity = 5,
    /// A record after a snapshot's header.
    SnapshotPart = 6,
    /// A backup's header.
    Backup = 7,
    /// A backup's trailer.
    BackupEnd = 8,
    /// [`crate::holder::LastReports`].
    LastReports = 9,
    /// [`crate::holder::JournalRecord`].
    Journal = 10,
    /// The age of a node's view.
    ViewAge = 11,
    /// The local shares of rate limits.
    LocalShares = 12,
    /// What a node has admitted without a quorum.
    Outages = 13,
    /// The last uses of API keys that a node has not reported.
    KeyUses = 14,
}

/// Encodes a versioned struct.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    // bincode fails only on maps and sequences of unknown length, which these structs do not contain.
    bincode::serde::encode_to_vec(value, config::standard())
        .expect("versioned structs hold only what bincode writes")
}

/// Like [`encode`], without an allocation. `None` if `buffer` is too short.
pub(crate) fn encode_into<'a, T: Serialize>(value: &T, buffer: &'a mut [u8]) -> Option<&'a [u8]> {
    let len = bincode::serde::encode_into_slice(value, buffer, config::standard()).ok()?;
    Some(&buffer[..len])
}

/// Decodes a versioned struct from a peer.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    read(bytes, config::standard().with_limit::<WIRE_BYTES_MAX>())
}

/// Decodes a versioned struct from disk.
pub fn decode_stored<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    read(bytes, config::standard().with_limit::<DISK_BYTES_MAX>())
}

fn read<T: DeserializeOwned, const MAX: usize>(
    bytes: &[u8],
    config: Configuration<config::LittleEndian, config::Varint, config::Limit<MAX>>,
) -> Result<T, CodecError> {
    let wanted = std::any::type_name::<T>();
    let (value, used) = bincode::serde::decode_from_slice(bytes, config)
        .map_err(|e: DecodeError| CodecError::Unreadable { wanted, len: bytes.len(), why: e.to_string() })?;
    match bytes.len() - used {
        0 => Ok(value),
        rest => Err(CodecError::Rest { wanted, rest }),
    }
}

/// Frames `payload` as a record on disk.
///
/// # Errors
/// [`CodecError::Frame`] if it is too long to be read back.
pub fn seal(kind: Kind, payload: &[u8]) -> Result<Vec<u8>, CodecError> {
    let len = check_len(payload.len())?;
    let mut record = Vec::with_capacity(HEAD + payload.len() + CRC);
    record.extend_from_slice(&[MAGIC, FORMAT]);
    record.extend_from_slice(&(kind as u16).to_le_bytes());
    record.extend_from_slice(&len.to_le_bytes());
    record.extend_from_slice(payload);
    record.extend_from_slice(&crc32fast::hash(&record).to_le_bytes());
    Ok(record)
}

fn check_len(len: usize) -> Result<u32, CodecError> {
    match u32::try_from(len) {
        Ok(checked) if len <= DISK_BYTES_MAX => Ok(checked),
        _ => Err(CodecError::Frame {
            found: format!("a record of {len} bytes"),
            wanted: format!("at most {DISK_BYTES_MAX}"),
        }),
    }
}

/// The framed length of the record that starts at `begin`, or `None` if its header is incomplete.
///
/// # Errors
/// [`CodecError`] if the header is invalid or the length exceeds the limit.
pub fn record_len(begin: &[u8]) -> Result<Option<usize>, CodecError> {
    let Some([magic, _, _, _, l0, l1, l2, l3]) = begin.first_chunk::<HEAD>() else { return Ok(None) };
    check_magic(*magic)?;
    let len = u32::from_le_bytes([*l0, *l1, *l2, *l3]) as usize;
    check_len(len)?;
    Ok(Some(HEAD + len + CRC))
}

fn check_magic(magic: u8) -> Result<(), CodecError> {
    if magic != MAGIC {
        return Err(CodecError::Frame {
            found: format!("magic {magic:#x}"),
            wanted: format!("magic {MAGIC:#x}"),
        });
    }
    Ok(())
}

/// Whether a record's header names `kind`. Verifies nothing.
pub fn has_kind(record: &[u8], kind: Kind) -> bool {
    record.get(2..4) == Some(&(kind as u16).to_le_bytes())
}

/// Verifies a record's frame and returns its payload.
pub fn open(kind: Kind, record: &[u8]) -> Result<&[u8], CodecError> {
    let frame = |found: String, wanted: String| Err(CodecError::Frame { found, wanted });
    let Some((body, crc)) = record.split_last_chunk::<CRC>().filter(|(body, _)| body.len() >= HEAD) else {
        return frame(format!("{} bytes", record.len()), format!("at least {}", HEAD + CRC));
    };
    let (head, payload) = body.split_at(HEAD);
    let [magic, format, k0, k1, l0, l1, l2, l3] = *head else {
        return frame(format!("a header of {} bytes", head.len()), HEAD.to_string());
    };
    check_magic(magic)?;
    let found = crc32fast::hash(body);
    let stored = u32::from_le_bytes(*crc);
    if found != stored {
        return frame(format!("checksum {found:#010x}"), format!("{stored:#010x}"));
    }
    if format != FORMAT {
        return Err(CodecError::UnknownFormat(format));
    }
    if u16::from_le_bytes([k0, k1]) != kind as u16 {
        return frame(format!("kind {}", u16::from_le_bytes([k0, k1])), format!("{kind:?}"));
    }
    let len = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
    if len != payload.len() {
        return frame(format!("{} bytes", payload.len()), len.to_string());
    }
    Ok(payload)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_hostile_length_is_refused_without_allocating() {
        // given bytes that claim a string of 2^60 bytes
        let mut bytes = vec![253];
        bytes.extend_from_slice(&(1u64 << 60).to_le_bytes());
        // when they are decoded, then that fails
        assert_matches!(decode::<String>(&bytes), Err(CodecError::Unreadable { .. }));
    }

    #[test]
    fn bytes_that_follow_a_complete_value_are_refused() {
        // given a value and one byte more
        let mut bytes = encode(&7u64);
        bytes.push(0);
        // when they are decoded, then the extra byte is an error
        assert_matches!(decode::<u64>(&bytes), Err(CodecError::Rest { rest: 1, .. }));
    }

    #[test]
    fn a_record_that_could_not_be_read_again_is_not_written() {
        let payload = vec![0; DISK_BYTES_MAX + 1];
        let longest = seal(Kind::Entry, &payload[1..]).expect("it fits");
        assert_eq!(record_len(&longest), Ok(Some(longest.len())));
        let error = seal(Kind::Entry, &payload).expect_err("one byte too many");
        assert!(error.to_string().contains("expected at most"), "{error}");
    }

    #[test]
    fn an_intact_record_of_another_format_is_not_damage() {
        let mut record = seal(Kind::Entry, b"payload").expect("short");
        record.truncate(record.len() - CRC);
        record[1] = FORMAT + 1;
        record.extend(crc32fast::hash(&record).to_le_bytes());

        assert_eq!(record_len(&record), Ok(Some(record.len())));
        assert_eq!(open(Kind::Entry, &record), Err(CodecError::UnknownFormat(FORMAT + 1)));
    }

    #[test]
    fn a_record_with_one_flipped_bit_is_damage() {
        // given a record
        let record = seal(Kind::Entry, b"payload").expect("short");
        assert_eq!(open(Kind::Entry, &record), Ok(&b"payload"[..]));
        // when any one bit is flipped, then it does not open
        for bit in 0..record.len() * 8 {
            let mut damaged = record.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(open(Kind::Entry, &damaged).is_err_and(|error| error.is_damage()), "bit {bit}");
        }
        // and it does not open as another kind, or truncated
        assert!(open(Kind::Vote, &record).is_err());
        assert!(open(Kind::Entry, &record[..record.len() - 1]).is_err());
    }
}
