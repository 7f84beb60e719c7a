//! Copy-on-write collections in key order. A clone shares everything, and a change copies one chunk of
//! entries and the path to it, however large the collection is.
//!
//! A lookup compares about 25 keys in a million, so a table that requests search by a string uses
//! [`Paged`](crate::paged::Paged) instead.

/// Entries per chunk. With entries of 16 to 40 bytes, a chunk just fits a size class of the allocator.
const CHUNK: usize = 30;

pub(crate) type OrderedMap<K, V> = immutable_chunkmap::map::Map<K, V, CHUNK>;
pub(crate) type OrderedSet<K> = immutable_chunkmap::set::Set<K, CHUNK>;
