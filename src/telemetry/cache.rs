//! What the response cache has done for the requests of a route.

use serde::{Deserialize, Serialize};

/// The outcome of one request on a route with `cache`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CacheResult {
    /// A stored response was served without an upstream request.
    Hit,
    Miss,
    /// The upstream has confirmed an expired response with 304.
    Revalidated,
    /// An expired response has replaced an upstream failure.
    Stale,
    /// The request was not looked up.
    Bypass,
}

impl CacheResult {
    /// The label in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Hit => "hit",
            Self::Miss => "miss",
            Self::Revalidated => "revalidated",
            Self::Stale => "stale",
            Self::Bypass => "bypass",
        }
    }
}

/// The lookups of one route. Every lookup that has led to an upstream request is a miss.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct CacheLookups {
    pub hits: u64,
    pub misses: u64,
}

impl CacheLookups {
    pub(crate) fn count(&mut self, result: CacheResult) {
        match result {
            CacheResult::Hit => self.hits += 1,
            CacheResult::Miss | CacheResult::Revalidated | CacheResult::Stale => self.misses += 1,
            CacheResult::Bypass => {}
        }
    }
}
