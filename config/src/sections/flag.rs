//! Feature flags, which the gateway evaluates and sends to upstreams.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::declare::section;
use crate::findings::{Findings, ValuePath};
use crate::http::parse_header_name;
use crate::ids::{BadName, NAME_LEN_BYTES_MAX, TenantId};
use crate::kind::{Kind, name, text, texts};
use crate::reader::{ConfigValue, Diagnostics};
use crate::section::OwnName;
use crate::shape::Shape;
use crate::units::Percentage;

const TENANTS_MAX: usize = 10_000;

/// The name of a flag: 1 to 64 bytes of `a-z`, `0-9`, `-`, `_`, `.`; the first a letter, so that it is a
/// token in a header (RFC 9651 section 3.3.4).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct FlagName(Arc<str>);

impl FlagName {
    /// # Errors
    /// [`BadName`] if `text` breaks the rule above.
    pub fn parse(text: &str) -> Result<Self, BadName> {
        let plain = |b: u8| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.');
        let begins = text.as_bytes().first().is_some_and(u8::is_ascii_alphabetic);
        if begins && text.len() <= NAME_LEN_BYTES_MAX && text.bytes().all(plain) {
            return Ok(Self(text.into()));
        }
        let wanted = "1 to 64 of a-z, 0-9, '-', '_', '.', beginning with a letter";
        Err(BadName { found: text.to_owned(), expected: wanted })
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for FlagName {
    type Error = BadName;
    fn try_from(text: String) -> Result<Self, BadName> {
        Self::parse(&text)
    }
}

impl From<FlagName> for String {
    fn from(name: FlagName) -> String {
        name.0.as_ref().to_owned()
    }
}

impl std::fmt::Display for FlagName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

section! {
    /// A feature flag. It is enabled if any of its conditions holds, and disabled if it has none.
    stored pub struct Flag {
        /// The name that upstreams receive.
        name: FlagName = OwnName(FlagName::parse),
        /// Enables the flag for these tenants.
        tenants: BTreeSet<TenantId> = Tenants.or_empty("none"),
        /// Enables the flag for this percentage of tenants, or of client addresses where there is no tenant.
        /// Raising it never disables the flag for a caller.
        share as "percentage": Option<Percentage> = text(Percentage::parse).optional("none"),
        /// Enables the flag for requests that list it in this header. Meant for testing; it is not access
        /// control.
        header: Option<String> = text(parse_header_name).optional("none"),
    }
}

struct Tenants;

impl Kind for Tenants {
    type Value = BTreeSet<TenantId>;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<BTreeSet<TenantId>> {
        Some(texts(name(TenantId::parse), TENANTS_MAX).read(value, diagnostics)?.into_iter().collect())
    }

    fn shape(&self) -> Shape {
        texts(name(TenantId::parse), TENANTS_MAX).shape()
    }

    fn check(&self, tenants: &BTreeSet<TenantId>, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
        if tenants.len() > TENANTS_MAX {
            findings.error(path, format!("{} entries", tenants.len()), format!("at most {TENANTS_MAX}"));
        }
    }
}
