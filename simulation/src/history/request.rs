//! What a client sends: a request for a route, with a token, over a protocol.

use std::collections::BTreeMap;
use std::fmt;

use config::meter::Api;
use http::{HeaderMap, HeaderName, HeaderValue};

/// Identifies a request of a run.
pub type RequestNumber = u64;

/// Precedes the name of an [input](crate::setup::client::Input) in its header.
pub const INPUT_PREFIX: &str = "x-simulated-input-";

/// The values of each custom claim.
pub type Claims = BTreeMap<String, Vec<String>>;

/// The token or API key that a client sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Token {
    Good,
    /// No token.
    None,
    /// Signed with an unknown key.
    Forged,
    /// Expired long ago.
    Expired,
    /// Valid, but without the scopes that the route requires.
    Unscoped,
}

impl Token {
    /// The names in plan files.
    pub const WORDS: [(&str, Self); 5] = [
        ("good", Self::Good),
        ("none", Self::None),
        ("forged", Self::Forged),
        ("expired", Self::Expired),
        ("unscoped", Self::Unscoped),
    ];

    pub fn word(self) -> &'static str {
        Self::WORDS.iter().find(|(_, token)| *token == self).expect("every token has a word").0
    }

    /// Whether its issuer signed it, and it has not expired.
    pub fn is_genuine(self) -> bool {
        matches!(self, Self::Good | Self::Unscoped)
    }
}

/// The language model that a client calls.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestedModel {
    pub name: String,
    pub api: Api,
}

/// A request target. The history shows only the route's name and the inputs.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Target {
    /// The route that matches it.
    pub route: String,
    /// In upper case.
    pub method: String,
    pub host: String,
    /// Without a query.
    pub path: String,
    pub query: Option<String>,
    /// The headers and cookies that the route matches on, and the inputs.
    pub headers: HeaderMap,
    pub claims: Claims,
    /// Whether it arrives as from a proxy that has terminated TLS.
    pub is_https: bool,
    /// The entry of `models` that it calls, or empty.
    pub model: String,
}

impl fmt::Debug for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.route)?;
        for (name, value) in &self.headers {
            if let Some(input) = name.as_str().strip_prefix(INPUT_PREFIX) {
                write!(f, " {input}={value:?}")?;
            }
        }
        Ok(())
    }
}

impl Target {
    /// Adds a header for each name and value.
    pub fn with_inputs<'i>(&self, inputs: impl IntoIterator<Item = (&'i str, &'i str)>) -> Self {
        let mut target = self.clone();
        for (name, value) in inputs {
            let name =
                HeaderName::try_from(format!("{INPUT_PREFIX}{name}")).expect("a plan's input is valid");
            target
                .headers
                .insert(name, HeaderValue::from_bytes(value.as_bytes()).expect("a plan's input is valid"));
        }
        target
    }

    /// Source: RFC 9110 section 9.2.2.
    pub fn is_idempotent(&self) -> bool {
        matches!(self.method.as_str(), "GET" | "HEAD" | "OPTIONS" | "TRACE" | "PUT" | "DELETE")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// One request at a time on each connection.
    Http1,
    /// All requests to a node on one connection.
    Http2,
}

impl Protocol {
    /// The names in plan files.
    pub const WORDS: [(&str, Self); 2] = [("http1", Self::Http1), ("http2", Self::Http2)];

    pub fn word(self) -> &'static str {
        match self {
            Self::Http1 => "http1",
            Self::Http2 => "http2",
        }
    }
}
