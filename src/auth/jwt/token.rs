//! Parses a token's text before anything in it is trusted. Pure.
//!
//! Accepts only the compact form (RFC 7515 section 7.1): three parts in base64url without padding, whose
//! unused bits are zero. The signature library parses headers too leniently (for one, it accepts unknown
//! critical extensions). So the header is parsed here, and the library only gets bytes, a key, and the
//! algorithm that belongs to the *key*.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use config::identity::Algorithm;
use serde_json::{Map, Value};

use super::json;

/// The longest token that is accepted.
pub const TOKEN_LEN_BYTES_MAX: usize = 64 << 10;

/// Why a token was rejected before its signature was checked. For the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MalformedToken(pub &'static str);

/// A token in compact form. Nothing in it is trusted yet.
#[derive(Clone)]
pub struct Unverified<'a> {
    /// Header and payload as they were signed, including the dot between them.
    pub signed: &'a str,
    /// The signature as it was sent.
    pub signature: &'a str,
    /// The protected header.
    pub header: Header,
    /// The payload's bytes; claims, if it is a JWT.
    pub payload: Vec<u8>,
}

/// The members of a header that are used. Any other is either rejected or ignored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Header {
    /// Compared with the key's. It never decides how the token is verified.
    pub algorithm: Algorithm,
    /// Names the key.
    pub kid: Option<String>,
    /// The kind of token.
    pub typ: Option<String>,
}

impl std::fmt::Debug for Unverified<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Unverified").field("header", &self.header).finish_non_exhaustive()
    }
}

/// Whether `text` has three parts, of which the first is a JSON object. Any other token is opaque, whatever
/// dots it has.
pub fn looks_like_jwt(text: &str) -> bool {
    has_header_and_parts(text, 3)
}

fn has_header_and_parts(text: &str, count: usize) -> bool {
    text.splitn(count + 1, '.').count() == count && json_part(text, 0).is_some()
}

/// What about a token that cannot be parsed is valid by its standard, but not supported. `None`: it is
/// malformed.
pub(super) fn unsupported_feature(text: &str) -> Option<&'static str> {
    if has_header_and_parts(text, 5) {
        return Some("encrypted tokens (JWE) are not supported");
    }
    let header = json_part(text, 0)?;
    let is_known = Algorithm::by_name(header.get("alg")?.as_str()?).is_some();
    (!is_known).then_some("the token's algorithm (alg) is not supported")
}

/// The `iss` claim of a JWT, whatever its header says.
pub(super) fn unverified_iss(text: &str) -> Option<String> {
    Some(json_part(text, 1)?.get("iss")?.as_str()?.to_owned())
}

fn json_part(text: &str, index: usize) -> Option<Map<String, Value>> {
    json::object(&part(text.split('.').nth(index)?).ok()?)
}

impl<'a> Unverified<'a> {
    /// Parses `token`.
    ///
    /// # Errors
    /// If it is malformed or unsupported.
    pub fn parse(token: &'a str) -> Result<Self, MalformedToken> {
        if token.len() > TOKEN_LEN_BYTES_MAX {
            return Err(MalformedToken("longer than 64 KiB"));
        }
        let mut parts = token.split('.');
        let (Some(header), Some(payload), Some(signature), None) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(MalformedToken("not three parts"));
        };
        if signature.is_empty() {
            return Err(MalformedToken("no signature"));
        }
        let signed = &token[..header.len() + 1 + payload.len()];
        let header = Header::parse(&part(header)?)?;
        let payload = part(payload)?;
        part(signature)?;
        Ok(Self { signed, signature, header, payload })
    }

    /// The payload as claims, not trusted yet.
    ///
    /// # Errors
    /// If it is not one JSON object without repeated members.
    pub fn claims(&self) -> Result<Map<String, Value>, MalformedToken> {
        json::object(&self.payload)
            .ok_or(MalformedToken("the payload is not one JSON object without repeated members"))
    }
}

fn part(text: &str) -> Result<Vec<u8>, MalformedToken> {
    URL_SAFE_NO_PAD.decode(text).map_err(|_| MalformedToken("a part is not base64url without padding"))
}

impl Header {
    /// Members that would change what is signed, or require something that is not supported. Those that carry
    /// or locate a key (`jku`, `jwk`, `x5u`, `x5c`) are ignored instead: some providers send them, and only
    /// the issuer's keys are ever used.
    const FORBIDDEN: [&'static str; 4] = ["crit", "b64", "zip", "enc"];

    fn parse(text: &[u8]) -> Result<Self, MalformedToken> {
        let members = json::object(text)
            .ok_or(MalformedToken("the header is not one JSON object without repeated members"))?;
        if Self::FORBIDDEN.iter().any(|name| members.contains_key(*name)) {
            return Err(MalformedToken("the header has a forbidden member"));
        }
        let algorithm = match members.get("alg") {
            Some(Value::String(name)) => {
                Algorithm::by_name(name).ok_or(MalformedToken("the algorithm is not supported"))?
            }
            _ => return Err(MalformedToken("the header names no algorithm")),
        };
        let text = |name| match members.get(name) {
            None => Ok(None),
            Some(Value::String(text)) => Ok(Some(text.clone())),
            Some(_) => Err(MalformedToken("kid or typ is not a string")),
        };
        Ok(Self { algorithm, kid: text("kid")?, typ: text("typ")? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn token(header: &str, payload: &str) -> String {
        format!("{}.{}.c2ln", URL_SAFE_NO_PAD.encode(header), URL_SAFE_NO_PAD.encode(payload))
    }

    fn assert_rejected(header: &str) -> &'static str {
        match Unverified::parse(&token(header, "{}")) {
            Ok(token) => panic!("{header} was read as {token:?}"),
            Err(MalformedToken(reason)) => reason,
        }
    }

    #[test]
    fn a_plain_header_is_read() {
        let text = token(r#"{"alg":"ES256","kid":"k","typ":"JWT","x":1}"#, "{}");
        let read = Unverified::parse(&text).expect("a plain token");
        assert_eq!(
            read.header,
            Header { algorithm: Algorithm::ES256, kid: Some("k".into()), typ: Some("JWT".into()) }
        );
        assert_eq!(read.payload, b"{}");
    }

    #[test]
    fn critical_extensions_are_rejected() {
        assert_rejected(r#"{"alg":"HS256","crit":["b64"],"b64":true}"#);
        assert_rejected(r#"{"alg":"HS256","crit":["unknown"],"unknown":1}"#);
        assert_rejected(r#"{"alg":"HS256","crit":[]}"#);
    }

    #[test]
    fn an_unencoded_payload_is_rejected() {
        assert_rejected(r#"{"alg":"HS256","b64":false}"#);
    }

    #[test]
    fn embedded_keys_and_key_urls_are_ignored() {
        for name in ["jku", "jwk", "x5u", "x5c"] {
            let text = token(&format!(r#"{{"alg":"ES256","{name}":"https://other.example/keys"}}"#), "{}");
            let header = Unverified::parse(&text).expect(name).header;
            assert_eq!(header, Header { algorithm: Algorithm::ES256, kid: None, typ: None });
        }
    }

    #[test]
    fn a_token_without_a_known_algorithm_is_rejected() {
        for alg in [
            r#""none""#,
            r#""None""#,
            r#""NONE""#,
            r#""hs256""#,
            r#""HS512""#,
            r#""ES512""#,
            "null",
            "256",
            "[]",
        ] {
            assert_rejected(&format!(r#"{{"alg":{alg}}}"#));
        }
        assert_rejected("{}");
    }

    #[test]
    fn a_repeated_header_member_is_rejected() {
        assert_rejected(r#"{"alg":"HS256","alg":"HS256"}"#);
        assert_rejected(r#"{"alg":"HS256","kid":"a","kid":"b"}"#);
    }

    #[test]
    fn non_canonical_base64url_is_rejected() {
        let head = URL_SAFE_NO_PAD.encode(r#"{"alg":"HS256"}"#);
        for tail in [
            "e30=.c2ln",
            "e30.c2ln=",
            "e30.c2l+",
            "e30.c2 ln",
            "e31.c2ln",
            "e30.c2x",
            "e30.",
            "e30",
            "e30.a.b",
        ] {
            assert!(Unverified::parse(&format!("{head}.{tail}")).is_err(), "{tail}");
        }
    }

    #[test]
    fn an_oversized_token_is_rejected_before_it_is_decoded() {
        let long = token(r#"{"alg":"HS256"}"#, &"x".repeat(TOKEN_LEN_BYTES_MAX));
        assert_eq!(Unverified::parse(&long).expect_err("too long"), MalformedToken("longer than 64 KiB"));
    }

    proptest! {
        #[test]
        fn no_text_makes_the_parser_panic(text in ".{0,200}", header in ".{0,80}", payload in ".{0,80}") {
            let _ = Unverified::parse(&text);
            let made = token(&header, &payload);
            let _ = Unverified::parse(&made).map(|token| token.claims());
        }
    }
}
