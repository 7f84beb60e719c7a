//! Times in responses and webhooks that other programs read.

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use world::UnixMs;

/// Such as `2026-01-31T23:00:00Z`. Empty after the year 9999.
pub fn rfc3339(at: UnixMs) -> String {
    let at = OffsetDateTime::from_unix_timestamp_nanos(i128::from(at.0) * 1_000_000);
    at.ok().and_then(|at| at.format(&Rfc3339).ok()).unwrap_or_default()
}
