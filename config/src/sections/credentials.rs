//! The credentials that a node sends to an identity provider, a trace collector or an alert receiver.

use std::collections::BTreeMap;

use crate::declare::section;
use crate::diagnostic::Expected;
use crate::http::parse_header_name;
use crate::identity::{SecretSource, secret_source};
use crate::kind::{Kind, map, plain_text, text};
use crate::reader::{Diagnostics, Fields};
use crate::section::{Partial, section};

/// Headers that the HTTP client sets itself, or that frame the message.
const RESERVED_HEADERS: [&str; 7] = [
    "accept-encoding",
    "connection",
    "content-length",
    "content-type",
    "host",
    "proxy-authorization",
    "transfer-encoding",
];

section! {
    /// Credentials for calls to a service. The secrets are read again for each call.
    stored pub struct Credentials checked by check_credentials {
        /// A token to send as `Authorization: Bearer`.
        bearer_token: Option<SecretSource> = secret_source().optional("none"),
        /// HTTP Basic authentication.
        basic_auth: Option<BasicAuth> = section().optional("none"),
        /// Other request headers, each with the secret that is its value.
        headers: BTreeMap<String, SecretSource> =
            map(parse_credential_header, secret_source(), 16).or_empty("none"),
    }
}

section! {
    /// HTTP Basic authentication (RFC 7617).
    stored pub struct BasicAuth {
        /// The user name.
        username: String = text(parse_username).required(),
        /// The password.
        password: SecretSource = secret_source().required(),
    }
}

pub(crate) fn credentials() -> impl Kind<Value = Credentials> {
    section::<Credentials>().named("credentials")
}

fn parse_username(name: &str) -> Result<String, Expected> {
    plain_text(name)
        .ok()
        .filter(|name| !name.contains(':'))
        .ok_or_else(|| "a user name without a colon".into())
}

fn parse_credential_header(name: &str) -> Result<String, Expected> {
    let name = parse_header_name(name)?;
    if RESERVED_HEADERS.contains(&name.as_str()) {
        return Err("a header that the gateway does not set itself, such as x-api-key".into());
    }
    Ok(name)
}

fn check_credentials(
    credentials: &mut Partial<Credentials>,
    fields: &Fields<'_>,
    diagnostics: &mut Diagnostics,
) {
    let has_header =
        credentials.headers.as_ref().is_some_and(|headers| headers.contains_key("authorization"));
    let sources = [fields.get("bearer_token").is_some(), fields.get("basic_auth").is_some(), has_header];
    if sources.into_iter().filter(|is_set| *is_set).count() > 1 {
        let expected = "only one of `bearer_token`, `basic_auth` and `headers.authorization`";
        fields.of.report_key(diagnostics, "several values for the Authorization header", expected);
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::node;

    fn is_valid(credentials: &str) -> bool {
        let text = format!(
            "name: a\n\
             data: data\n\
             cluster: {{listen: '127.0.0.1:1', plaintext: true}}\n\
             http: {{listen: '127.0.0.1:2'}}\n\
             traces: {{url: 'https://collector.test/v1/traces', credentials: {credentials}}}"
        );
        node::parse(&text, Path::new("/")).is_ok()
    }

    #[test]
    fn ambiguous_credentials_and_reserved_headers_are_rejected() {
        assert!(is_valid("{bearer_token: {env: A}, headers: {x-org: {env: B}}}"));
        assert!(is_valid("{basic_auth: {username: a, password: {env: A}}}"));
        assert!(!is_valid("{basic_auth: {username: 'a:b', password: {env: A}}}"));
        assert!(!is_valid("{bearer_token: {env: A}, headers: {authorization: {env: B}}}"));
        assert!(!is_valid("{headers: {host: {env: B}}}"));
    }
}
