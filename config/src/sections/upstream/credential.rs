//! The credential that the gateway sends to an upstream in place of the client's.

use crate::declare::section;
use crate::diagnostic::Expected;
use crate::headers::Edits;
use crate::http::parse_header_name;
use crate::identity::SecretSource;
use crate::kind::{Kind, text};
use crate::section::exactly_one;

section! {
    /// An upstream's API key. Each node reads the secret itself, and the configuration never contains it.
    stored pub struct UpstreamCredential {
        /// Where each node finds the secret.
        #[serde(flatten)]
        source: SecretSource = exactly_one(),
        /// The request header that carries the secret.
        header: Option<String> = text(parse_header)
            .optional(
                "`authorization`; `x-api-key` or `x-goog-api-key` if the route meters `anthropic` or \
                 `gemini`",
            ),
        /// The authentication scheme that precedes the secret, such as `Basic`.
        scheme: Option<String> = text(parse_scheme)
            .optional("`Bearer` if `header` is omitted and means `authorization`, or else none"),
    }
}

fn parse_header(name: &str) -> Result<String, Expected> {
    let name = parse_header_name(name)?;
    if Edits::may_remove(&name) {
        return Ok(name);
    }
    Err("a header that the gateway does not set itself, such as x-api-key".into())
}

fn parse_scheme(scheme: &str) -> Result<String, Expected> {
    let is_token = scheme.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    if is_token && (1..=32).contains(&scheme.len()) {
        return Ok(scheme.to_owned());
    }
    Err("an authentication scheme such as Bearer".into())
}
