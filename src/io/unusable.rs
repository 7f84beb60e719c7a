//! Parts of a gateway configuration that a node cannot use, such as a key whose secret is missing on that
//! node.

use std::fmt;

use config::ids::{IssuerName, UpstreamName};

/// An unusable part. Requests that need it are rejected; all others are served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unusable {
    /// Its path in the configuration, such as `issuers.dev.keys[0]`.
    pub path: String,
    /// The cause and how to fix it. Never contains a secret.
    pub why: String,
}

impl Unusable {
    /// A problem with the key at `index` in an issuer's list.
    pub fn of_key(issuer: &IssuerName, index: usize, why: String) -> Self {
        Self { path: format!("issuers.{issuer}.keys[{index}]"), why }
    }

    /// A problem with an upstream's credential.
    pub fn of_credential(upstream: &UpstreamName, why: String) -> Self {
        Self { path: format!("upstreams.{upstream}.credential"), why }
    }
}

impl fmt::Display for Unusable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.path, self.why)
    }
}

/// One line for each problem.
pub fn lines(problems: &[Unusable]) -> String {
    problems.iter().map(Unusable::to_string).collect::<Vec<_>>().join("\n")
}
