//! Validated names and identifiers.

use serde::{Deserialize, Serialize};

use crate::printable;

/// An invalid name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("found {found:?}, expected {expected}")]
pub struct BadName {
    pub found: String,
    /// A description of valid names.
    pub expected: &'static str,
}

macro_rules! names {
    ($($(#[$doc:meta])* $name:ident),+ $(,)?) => {$(
        $(#[$doc])*
        ///
        /// 1 to 64 bytes of `a-z`, `0-9`, `-`, `_`, `.`; the first a letter or a digit.
        #[derive(Clone, Debug, Eq, Serialize, Deserialize)]
        #[serde(try_from = "String", into = "String")]
        pub struct $name(std::sync::Arc<str>);

        // A request's names are usually clones of the map keys that they are compared with.
        impl PartialEq for $name {
            #[inline]
            fn eq(&self, other: &Self) -> bool {
                std::sync::Arc::ptr_eq(&self.0, &other.0) || self.0 == other.0
            }
        }

        impl Ord for $name {
            #[inline]
            fn cmp(&self, other: &Self) -> std::cmp::Ordering {
                if std::sync::Arc::ptr_eq(&self.0, &other.0) {
                    std::cmp::Ordering::Equal
                } else {
                    self.0.cmp(&other.0)
                }
            }
        }

        impl PartialOrd for $name {
            fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
                Some(self.cmp(other))
            }
        }

        impl std::hash::Hash for $name {
            fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
                self.0.hash(state);
            }
        }

        impl $name {
            /// # Errors
            /// [`BadName`] if `text` breaks the rule above.
            pub fn parse(text: &str) -> Result<Self, BadName> {
                let plain = |b: u8| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.');
                let begins = text.as_bytes().first().is_some_and(u8::is_ascii_alphanumeric);
                if begins && text.len() <= NAME_LEN_BYTES_MAX && text.bytes().all(plain) {
                    Ok(Self(text.into()))
                } else {
                    Err(BadName { found: text.to_owned(), expected: NAME_RULE })
                }
            }

            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl TryFrom<String> for $name {
            type Error = BadName;
            fn try_from(text: String) -> Result<Self, BadName> {
                Self::parse(&text)
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> String {
                name.0.as_ref().to_owned()
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                &self.0
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(&self.0)
            }
        }
    )+};
}

/// The longest name, in bytes.
pub const NAME_LEN_BYTES_MAX: usize = 64;
const NAME_RULE: &str = "1 to 64 of a-z, 0-9, '-', '_', '.', beginning with a letter or a digit";

names! {
    /// A node's name. It is chosen by the operator, never changes, and appears in the node's certificate.
    NodeName,
    /// A client listener of a node.
    ListenerName,
    /// A route.
    RouteName,
    /// A set of endpoints that serve the same thing.
    UpstreamName,
    /// Endpoints that the cluster stores outside the configuration.
    EndpointSetName,
    /// A quota.
    QuotaName,
    /// A plan: a set of limits that tenants subscribe to.
    PlanName,
    /// An API version.
    VersionName,
    /// A token issuer's name in the configuration (not its `iss`).
    IssuerName,
    /// An API key.
    KeyName,
    /// An OpenAPI contract.
    ContractName,
    /// A team of operators.
    TeamName,
}

impl ListenerName {
    /// The listeners that have a section of their own in the node file.
    pub(crate) const BUILT_IN: [&str; 3] = ["http", "https", "quota-service"];
}

impl NodeName {
    /// The DNS name of the certificate that all non-voters share. No node may have it as its name.
    pub const NON_VOTER_CERTIFICATE: &str = "non-voter.quorumgate.invalid";

    /// [`Self::NON_VOTER_CERTIFICATE`].
    pub fn non_voter_certificate() -> Self {
        Self(Self::NON_VOTER_CERTIFICATE.into())
    }
}

/// A tenant ID, as in its tokens: 1 to 128 bytes of printable UTF-8, with spaces only inside. IDs are
/// compared byte by byte.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct TenantId(std::sync::Arc<str>);

impl TenantId {
    /// The longest tenant id, in bytes.
    pub const LEN_BYTES_MAX: usize = 128;

    /// # Errors
    /// [`BadName`] if `text` breaks the rule above.
    pub fn parse(text: &str) -> Result<Self, BadName> {
        let fits = (1..=Self::LEN_BYTES_MAX).contains(&text.len());
        let is_invisible = |c: char| printable::is_unprintable(c) || matches!(c, '\u{200b}' | '\u{feff}');
        if fits && text.trim() == text && !text.chars().any(is_invisible) {
            return Ok(Self(text.into()));
        }
        let expected = "1 to 128 bytes without control characters, and without a space at either end";
        Err(BadName { found: text.to_owned(), expected })
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for TenantId {
    type Error = BadName;
    fn try_from(text: String) -> Result<Self, BadName> {
        Self::parse(&text)
    }
}

impl From<TenantId> for String {
    fn from(tenant: TenantId) -> String {
        tenant.0.as_ref().to_owned()
    }
}

impl std::fmt::Display for TenantId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

/// A model's name at its provider, such as `gpt-4.1` or `meta/llama:8b`: 1 to 128 letters, digits and
/// `-_.:/@+`. A pattern also has one `*`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ModelName(std::sync::Arc<str>);

impl ModelName {
    /// # Errors
    /// [`BadName`] if `text` breaks the rule above.
    pub fn parse(text: &str) -> Result<Self, BadName> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:/@+*".contains(&byte);
        if (1..=128).contains(&text.len()) && text.matches('*').count() <= 1 && text.bytes().all(is_plain) {
            return Ok(Self(text.into()));
        }
        Err(BadName {
            found: text.to_owned(),
            expected: "1 to 128 letters, digits and characters of `-_.:/@+`, with at most one `*`",
        })
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl std::fmt::Display for ModelName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl TryFrom<String> for ModelName {
    type Error = BadName;
    fn try_from(text: String) -> Result<Self, BadName> {
        Self::parse(&text)
    }
}

impl From<ModelName> for String {
    fn from(name: ModelName) -> String {
        name.0.as_ref().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_id_may_be_a_company_name() {
        for text in ["a+b&c", "Acme Ltd", "Zoé GmbH", "株式会社"] {
            assert_eq!(TenantId::parse(text).expect(text).as_str(), text);
        }
        for text in ["", " a", "a\u{a0}", "a\tb", "a\nb", "a\u{202e}b", "\u{feff}a", "é".repeat(65).as_str()]
        {
            assert!(TenantId::parse(text).is_err(), "{text:?}");
        }
    }
}
