//! Warns of trusted proxies that cannot report the client's address.

use crate::findings::{Findings, ValuePath};
use crate::node::HttpFile;

pub(super) fn check(file: &HttpFile, findings: &mut Findings<'_>) {
    let Some(names) = &file.trusted_headers else { return };
    let has_address = names.iter().any(|name| name == "x-forwarded-for" || name == "forwarded");
    if has_address || file.trusted_proxies.is_empty() {
        return;
    }

    findings.warning(
        &ValuePath::section("http").key("trusted_headers"),
        "No header in this list has the client's address, so all clients get that of the proxy.",
        "add `x-forwarded-for`, or `forwarded`",
    );
}
