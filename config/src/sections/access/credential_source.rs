//! The entries of `credential_from`.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::declare::{choice, section};
use crate::diagnostic::Expected;
use crate::http::{parse_cookie_name, parse_header_name, parse_parameter_name, parse_subprotocol};
use crate::kind::{Boolean, Kind, short_or, text};
use crate::section::{exactly_one, section};

section! {
    /// Where to look for a credential.
    pub struct CredentialSource {
        /// Where a request carries it.
        location: CredentialLocation = exactly_one(),
        /// Whether a malformed, expired, forged or revoked credential there counts as absent, and is removed
        /// from the request. It needs `optional: true`.
        ignore_invalid: bool = Boolean.or("false"),
    }
}

impl From<CredentialLocation> for CredentialSource {
    fn from(location: CredentialLocation) -> Self {
        Self { location, ignore_invalid: false }
    }
}

choice! {
    /// Where a request may carry its credential.
    #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    pub enum CredentialLocation {
        /// `Authorization: Bearer …`. API keys may also use `Basic …`, with the key's name as the user.
        Authorization,
        /// The whole value of a header. In `authorization`, any scheme such as `Token` may precede it.
        Header(String) = "header": text(parse_header_name),
        /// A cookie. Set `SameSite` on it, because other sites can make a browser send it (CSRF).
        Cookie(String) = "cookie": text(parse_cookie_name),
        /// A query parameter. It may end up in other systems' logs.
        Query(String) = "query": text(parse_parameter_name),
        /// The WebSocket subprotocol that follows the one with this name: `new WebSocket(url, ["chat", NAME,
        /// token])`.
        WebsocketProtocol(String) = "websocket_protocol": text(parse_subprotocol),
    }
}

impl CredentialLocation {
    /// Whether it is `authorization` or `{header: authorization}`.
    pub fn is_authorization(&self) -> bool {
        *self == Self::Authorization || matches!(self, Self::Header(name) if name == "authorization")
    }
}

pub(super) fn credential_source() -> impl Kind<Value = CredentialSource> {
    short_or(text(parse_short_form).like("^authorization$"), section())
}

fn parse_short_form(text: &str) -> Result<CredentialSource, Expected> {
    if text == "authorization" {
        return Ok(CredentialLocation::Authorization.into());
    }
    Err("`authorization`, `{header: …}`, `{cookie: …}`, `{query: …}` or `{websocket_protocol: …}`".into())
}

/// The canonical form of a source. Without `ignore_invalid`, it is that of its location.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Form {
    Ignorable {
        #[serde(flatten)]
        location: CredentialLocation,
        ignore_invalid: bool,
    },
    Plain(CredentialLocation),
}

impl Serialize for CredentialSource {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { location, ignore_invalid } = self.clone();
        let form =
            if ignore_invalid { Form::Ignorable { location, ignore_invalid } } else { Form::Plain(location) };
        form.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for CredentialSource {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(match Form::deserialize(deserializer)? {
            Form::Ignorable { location, ignore_invalid } => Self { location, ignore_invalid },
            Form::Plain(location) => location.into(),
        })
    }
}
