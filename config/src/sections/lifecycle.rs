//! API versions: deprecation, sunset and successor.

use crate::declare::section;
use crate::http::parse_link;
use crate::ids::VersionName;
use crate::kind::{Kind, name, text};
use crate::reader::{Diagnostics, Fields};
use crate::section::Partial;
use crate::units::UnixS;

section! {
    /// The API version that a route serves. Its responses get `Deprecation`, `Sunset` and `Link` headers.
    stored pub struct Lifecycle checked by check_lifecycle {
        /// The version's name in metrics and reports.
        version: VersionName = name(VersionName::parse).required(),
        /// When the version is deprecated. A date means its first second in UTC.
        deprecated: Option<UnixS> = text(UnixS::parse).optional("never"),
        /// When the version is retired, no earlier than `deprecated`. From then on, requests get 410.
        sunset: Option<UnixS> = text(UnixS::parse).optional("never"),
        /// The URL of a page about the deprecation and sunset.
        info: Option<String> = text(parse_link).like("^https?://").optional("none"),
        /// The URL of the version that replaces this one.
        successor: Option<String> = text(parse_link).like("^https?://").optional("none"),
    }
}

fn check_lifecycle(lifecycle: &mut Partial<Lifecycle>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    let dates = (fields.get("sunset"), lifecycle.deprecated.flatten(), lifecycle.sunset.flatten());
    if let (Some(value), Some(deprecated), Some(sunset)) = dates
        && sunset < deprecated
    {
        value.report(diagnostics, "a date that is not before `deprecated`");
    }
    if let (Some(value), None, None) = (fields.get("info"), fields.get("deprecated"), fields.get("sunset")) {
        let expected = "`deprecated` or `sunset` to be set";
        value.report_key(diagnostics, "`info` for a version that is not being retired", expected);
    }
}
