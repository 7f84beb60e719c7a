//! A route's `identity_headers`, which pass the authenticated identity to the upstream. Pure.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use auth::Identity;
use config::access::IdentityPart;
use http::header::{HeaderMap, HeaderName};
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

use super::edits::{HeaderError, parse_name};
use super::header_names::lookalike_of;
use super::header_values;

/// The ASCII characters that are escaped. A comma separates values.
const ESCAPES: &AsciiSet = &CONTROLS.add(b',').add(b'%');
/// The headers of one route.
#[derive(Debug, Default)]
pub struct IdentityHeaders(Box<[IdentityHeader]>);

#[derive(Debug)]
struct IdentityHeader {
    name: HeaderName,
    /// Another name that a service may read as this one.
    lookalike: Option<HeaderName>,
    part: IdentityPart,
}

impl IdentityHeaders {
    /// # Errors
    /// A header name is invalid.
    pub fn compile(configured: &BTreeMap<String, IdentityPart>) -> Result<Self, HeaderError> {
        let compile = |(text, part): (&String, &IdentityPart)| {
            let name = parse_name(text)?;
            let lookalike = lookalike_of(name.as_str()).and_then(|lookalike| lookalike.parse().ok());
            Ok(IdentityHeader { name, lookalike, part: part.clone() })
        };
        configured.iter().map(compile).collect::<Result<_, _>>().map(Self)
    }

    pub fn names(&self) -> impl Iterator<Item = &HeaderName> {
        self.0.iter().map(|configured| &configured.name)
    }

    /// Replaces whatever the client has sent under these names.
    pub fn apply(&self, headers: &mut HeaderMap, identity: Option<&Identity>) {
        for IdentityHeader { name, lookalike, part } in &self.0 {
            headers.remove(name);
            if let Some(lookalike) = lookalike {
                headers.remove(lookalike);
            }

            let Some(values) = identity.and_then(|identity| values(part, identity)) else { continue };
            let separator = if *part == IdentityPart::Scopes { " " } else { "," };
            let value = header_values::value(|buffer| {
                for (index, text) in values.into_iter().enumerate() {
                    buffer.write_str(if index > 0 { separator } else { "" })?;
                    encode(text, buffer)?;
                }
                Ok(())
            });
            if let Some(value) = value {
                headers.insert(name, value);
            }
        }
    }
}

/// The values of `part`. `None`: the credential has none.
fn values<'i>(part: &IdentityPart, identity: &'i Identity) -> Option<Vec<&'i str>> {
    let token = identity.token.as_ref();
    let values = match part {
        IdentityPart::Tenant => vec![identity.tenant.as_ref()?.as_str()],
        IdentityPart::Client => vec![identity.client.as_deref()?],
        IdentityPart::Issuer => vec![token?.issuer.as_str()],
        IdentityPart::Scopes => identity.scopes.iter().map(|scope| &**scope).collect(),
        IdentityPart::Claim(name) => identity.claims.get(name.as_str())?.iter().map(|text| &**text).collect(),
    };
    if values.is_empty() { None } else { Some(values) }
}

/// Percent-encodes a value. A leading or trailing space is escaped too, because HTTP parsers strip it.
fn encode(text: &str, into: &mut impl std::fmt::Write) -> std::fmt::Result {
    let (leading, text) = text.strip_prefix(' ').map_or(("", text), |rest| ("%20", rest));
    let (trailing, text) = text.strip_suffix(' ').map_or(("", text), |rest| ("%20", rest));
    into.write_str(leading)?;
    utf8_percent_encode(text, ESCAPES).try_for_each(|chunk| into.write_str(chunk))?;
    into.write_str(trailing)
}

#[cfg(test)]
mod tests {
    use config::ids::TenantId;

    use super::*;

    fn identity() -> Identity {
        let roles: Box<[Box<str>]> = Box::new([" a,admin".into(), "Jörg M".into()]);
        Identity {
            tenant: TenantId::parse("acme").ok(),
            client: Some("ci".into()),
            scopes: Box::new(["read".into(), "write".into()]),
            claims: [("roles".into(), roles)].into(),
            ..Identity::default()
        }
    }

    #[test]
    fn only_separators_outer_spaces_and_invisible_characters_are_escaped() {
        for (text, expected) in
            [("", ""), (" ", "%20"), ("  ", "%20%20"), ("  a b  ", "%20 a b %20"), ("~%\x7f\t", "~%25%7F%09")]
        {
            let mut encoded = String::new();
            encode(text, &mut encoded).expect("writing to a String cannot fail");
            assert_eq!(encoded, expected);
        }
    }
    #[test]
    fn identity_headers_replace_whatever_the_client_sent() {
        let configured = [
            ("x-tenant", IdentityPart::Tenant),
            ("x-user_id", IdentityPart::Client),
            ("x-scopes", IdentityPart::Scopes),
            ("x-issuer", IdentityPart::Issuer),
            ("x-roles", IdentityPart::Claim("roles".into())),
            ("x-mail", IdentityPart::Claim("mail".into())),
        ];
        let configured = configured.into_iter().map(|(name, part)| (name.to_owned(), part)).collect();
        let configured = IdentityHeaders::compile(&configured).expect("valid names");

        let mut headers = HeaderMap::new();
        for name in ["x-tenant", "x-user-id", "x-user_id", "x-issuer", "x-mail", "x-other"] {
            headers.append(HeaderName::from_static(name), "forged".parse().expect("a value"));
        }

        configured.apply(&mut headers, Some(&identity()));
        let mut found: Vec<_> =
            headers.iter().map(|(name, value)| (name.as_str(), value.to_str().expect("ASCII"))).collect();
        found.sort_unstable();
        let expected = [
            ("x-other", "forged"),
            ("x-roles", "%20a%2Cadmin,J%C3%B6rg M"),
            ("x-scopes", "read write"),
            ("x-tenant", "acme"),
            ("x-user_id", "ci"),
        ];
        assert_eq!(found, expected);

        configured.apply(&mut headers, None);
        assert_eq!(headers.len(), 1);
    }
}
