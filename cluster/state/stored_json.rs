//! The form in which the log, the history and snapshots hold the canonical JSON of a configuration.
//!
//! A revision is one log entry, which must fit into one peer message. The proposing node therefore
//! compresses the JSON. The released layouts have a string there, so the compressed form is a
//! string too: `zstd:` and a frame in base64.
//!
//! The state machine only decompresses. Unlike compression, that has the same result with every version of
//! the library.

use std::borrow::Cow;
use std::io;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use config::gateway::GatewayConfiguration;

/// Maximum size of the stored form and the YAML source of one revision together.
pub const REVISION_BYTES_MAX: usize = 7 << 19;
/// Shorter JSON is not worth compressing.
const COMPRESSED_FROM_BYTES: usize = 1 << 10;
const PREFIX: &str = "zstd:";
const LEVEL: i32 = 1;

/// A configuration that cannot be replicated. Each variant has the size in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TooLarge {
    #[error(
        "the configuration has {0} bytes as JSON, but may have at most {max}",
        max = GatewayConfiguration::JSON_BYTES_MAX
    )]
    Json(usize),
    #[error(
        "the configuration has {0} bytes in the compressed form in which it is replicated, but may have at \
         most {REVISION_BYTES_MAX}"
    )]
    Compressed(usize),
}

/// The stored form of `json`.
pub fn pack(json: &str) -> Result<Arc<str>, TooLarge> {
    if json.len() > GatewayConfiguration::JSON_BYTES_MAX {
        return Err(TooLarge::Json(json.len()));
    }
    let stored: Arc<str> =
        if json.len() >= COMPRESSED_FROM_BYTES { compress(json).into() } else { json.into() };
    check_size(&stored, None)?;
    Ok(stored)
}

/// Checks that a stored form and its YAML source fit into a log entry.
pub fn check_size(stored: &str, source: Option<&str>) -> Result<(), TooLarge> {
    let bytes = stored.len() + source.map_or(0, str::len);
    if bytes > REVISION_BYTES_MAX { Err(TooLarge::Compressed(bytes)) } else { Ok(()) }
}

fn compress(json: &str) -> String {
    let frame = zstd::bulk::compress(json.as_bytes(), LEVEL).expect("the buffer fits the worst case");
    let mut stored = PREFIX.to_owned();
    STANDARD.encode_string(frame, &mut stored);
    stored
}

/// The JSON of a stored form. Allocates at most [`GatewayConfiguration::JSON_BYTES_MAX`] for it.
pub(crate) fn unpack(stored: &str) -> io::Result<Cow<'_, str>> {
    let Some(encoded) = stored.strip_prefix(PREFIX) else { return Ok(Cow::Borrowed(stored)) };
    let json =
        decompress(encoded).ok_or_else(|| io::Error::other("the compressed JSON is corrupt or too large"))?;
    Ok(Cow::Owned(json))
}

fn decompress(encoded: &str) -> Option<String> {
    let frame = STANDARD.decode(encoded).ok()?;
    let len = zstd::zstd_safe::get_frame_content_size(&frame).ok()??;
    let len = usize::try_from(len).ok().filter(|len| *len <= GatewayConfiguration::JSON_BYTES_MAX)?;
    String::from_utf8(zstd::bulk::decompress(&frame, len).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use world::UnixMs;

    use super::*;
    use crate::command::{ConfigChange, ConfigChangeError, Stamped};
    use crate::digest::Digester;
    use crate::ids::Revision;
    use crate::revisions::{ChangeKind, RevisionNote};
    use crate::tests::fixture::{Cluster, document, limit, stamped, through_snapshot};

    fn change(json: &str, request_id: u128) -> Stamped {
        let lasting = ChangeKind::Permanent;
        let note =
            RevisionNote { at: UnixMs(0), by: "a".to_owned(), message: String::new(), text: None, lasting };
        let change =
            ConfigChange { json: json.into(), expected: None, request_id, note: Some(Arc::new(note)) };
        Stamped { document: Some(change), ..stamped(0) }
    }

    #[test]
    fn only_long_json_is_compressed() {
        let json = " ".repeat(COMPRESSED_FROM_BYTES);
        assert_eq!(pack(&json[1..]).as_deref(), Ok(&json[1..]));
        let stored = pack(&json).expect("it fits");
        assert!(stored.len() < 100 && unpack(&stored).expect("intact") == json);
    }

    #[test]
    fn json_that_does_not_compress_enough_is_rejected() {
        let noise = (0..400_000).flat_map(|number| Digester::new().number(number).finish().to_le_bytes());
        let json = STANDARD.encode(noise.collect::<Vec<u8>>());
        assert_matches!(pack(&json), Err(TooLarge::Compressed(_)));
    }

    #[test]
    fn both_forms_of_a_configuration_are_one_revision() {
        let json = document(limit(1, 1), &[]).to_canonical_json();
        for forms in [[json.clone(), compress(&json)], [compress(&json), json.clone()]] {
            let mut cluster = Cluster::bootstrapped();
            for (form, request_id) in forms.iter().zip(1..) {
                assert_eq!(cluster.apply(change(form, request_id)).document, Some(Ok(Revision(1))));
            }
            assert_eq!(through_snapshot(&cluster.state).revisions().history()[0].json(), json);
        }
    }

    #[test]
    fn a_corrupt_or_oversized_frame_changes_nothing() {
        let json = document(limit(1, 1), &[]).to_canonical_json();
        let oversized = compress(&(json.clone() + &" ".repeat(GatewayConfiguration::JSON_BYTES_MAX)));
        let mut cluster = Cluster::bootstrapped();
        for stored in ["zstd:", "zstd:!", &compress(&json)[..45], &oversized] {
            let outcome = cluster.apply(change(stored, 1)).document;
            assert_matches!(outcome, Some(Err(ConfigChangeError::Unreadable(_))));
        }
        assert_eq!(cluster.state.revision(), Revision(0));
    }
}
