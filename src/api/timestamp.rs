//! Times in responses and webhooks that other programs read.

use world::UnixMs;

/// Such as `2026-01-31T23:00:00Z`. Empty after the year 9999.
pub fn rfc3339(at: UnixMs) -> String {
    config::date::rfc3339(at.0)
}
