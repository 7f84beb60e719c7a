//! The gateway's member of `Cache-Status` (RFC 9211). Pure.

use std::fmt;

use http::header::{HeaderMap, HeaderName, HeaderValue};
use message::cache_bypass::Bypass;
use message::header_values;
use telemetry::cache::CacheResult;

use super::freshness::NotStored;

pub(super) const CACHE_STATUS: HeaderName = HeaderName::from_static("cache-status");

/// What the cache has done for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CacheStatus {
    Hit,
    Miss(Storage),
    Revalidated(Storage),
    Bypass(Bypass),
    /// The cluster has not confirmed the purge of a write yet.
    PurgePending,
}

/// What has become of the upstream's response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Storage {
    Stored,
    /// Stored, but not shared as widely as the route's key allows.
    StoredForCaller,
    NotStored(NotStored),
}

impl CacheStatus {
    /// Appends it to the members of the upstream's own caches.
    pub fn add_to(self, response: &mut HeaderMap) {
        let value = match self {
            Self::Hit => Some(HeaderValue::from_static("quorumgate; hit")),
            _ => header_values::display(self),
        };
        if let Some(value) = value {
            response.append(CACHE_STATUS, value);
        }
    }

    pub fn result(self) -> CacheResult {
        match self {
            Self::Hit => CacheResult::Hit,
            Self::Miss(_) => CacheResult::Miss,
            Self::Revalidated(_) => CacheResult::Revalidated,
            Self::Bypass(_) | Self::PurgePending => CacheResult::Bypass,
        }
    }
}

impl fmt::Display for CacheStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("quorumgate; ")?;
        match self {
            Self::Hit => f.write_str("hit"),
            Self::Miss(storage) => write!(f, "fwd=miss; {storage}"),
            Self::Revalidated(storage) => write!(f, "fwd=stale; fwd-status=304; {storage}"),
            Self::Bypass(Bypass::Method) => f.write_str("fwd=method"),
            Self::Bypass(bypass) => write!(f, "fwd=bypass; detail={}", bypass.detail()),
            Self::PurgePending => f.write_str("fwd=method; detail=purge-pending"),
        }
    }
}

impl fmt::Display for Storage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stored => f.write_str("stored"),
            Self::StoredForCaller => f.write_str("stored; detail=per-caller"),
            Self::NotStored(reason) => write!(f, "detail={}", reason.detail()),
        }
    }
}
