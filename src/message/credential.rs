//! Extracts the token or API key from a request, and removes it before the request goes upstream. Pure.

use std::borrow::Cow;

use auth::{AuthError, Credential};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use config::access::CredentialLocation;
use http::header::{self, HeaderMap, HeaderValue};
use http::request::Parts;

use super::head::replace_query;
use super::named_values::{cookies, distinct_cookies, parameters, remove_cookie, without_parameter};

/// The longest credential that is accepted.
const LEN_BYTES_MAX: usize = auth::jwt::token::TOKEN_LEN_BYTES_MAX;

/// The credential from the first source that has one. An empty cookie yields to a later credential.
///
/// # Errors
/// [`AuthError::Missing`], or [`AuthError::Malformed`] if that source has several or an invalid one.
pub fn find<'r>(
    locations: &[CredentialLocation],
    headers: &'r HeaderMap,
    query: Option<&'r str>,
) -> Result<Credential<'r>, AuthError> {
    for location in locations {
        match read_location(location, headers, query) {
            Ok(Some(credential)) if credential.text.len() > LEN_BYTES_MAX => {
                return Err(AuthError::Malformed { reason: "longer than 64 KiB" });
            }
            Ok(Some(credential)) => return Ok(credential),
            Err(error) if !is_skipped(location, locations, headers, query) => return Err(error),
            Ok(None) | Err(_) => {}
        }
    }
    Err(AuthError::Missing)
}

/// Whether the locations hold nothing, or only empty cookies.
pub fn is_absent(locations: &[CredentialLocation], headers: &HeaderMap, query: Option<&str>) -> bool {
    locations.iter().all(|location| {
        is_empty_cookie(location, headers) || matches!(read_location(location, headers, query), Ok(None))
    })
}

/// A logout often leaves an empty cookie, which the browser keeps sending beside another credential.
#[cold]
fn is_skipped(
    location: &CredentialLocation,
    all: &[CredentialLocation],
    headers: &HeaderMap,
    query: Option<&str>,
) -> bool {
    is_empty_cookie(location, headers) && !is_absent(all, headers, query)
}

fn is_empty_cookie(location: &CredentialLocation, headers: &HeaderMap) -> bool {
    let CredentialLocation::Cookie(name) = location else { return false };
    cookies(headers, name).all(|value| value.as_deref() == Some(""))
}

/// The credential at one location. `None`: the request has none there.
fn read_location<'r>(
    location: &CredentialLocation,
    headers: &'r HeaderMap,
    query: Option<&'r str>,
) -> Result<Option<Credential<'r>>, AuthError> {
    let text = match location {
        CredentialLocation::Authorization => return authorization(headers),
        CredentialLocation::Header(_) if location.is_authorization() => {
            return authorization_of_any_scheme(headers);
        }
        CredentialLocation::Header(name) => {
            let values = headers.get_all(name.as_str()).iter();
            single_value(values.map(|value| std::str::from_utf8(value.as_bytes()).ok().map(Cow::Borrowed)))?
        }
        // Owned, because the iterators also borrow the route's name, which has a shorter lifetime.
        CredentialLocation::Cookie(name) => single_value(distinct_cookies(headers, name).map(owned))?,
        CredentialLocation::Query(name) => single_value(parameters(query, name).map(owned))?,
        CredentialLocation::WebsocketProtocol(name) => {
            // The token is the subprotocol after `name`: `Sec-WebSocket-Protocol: NAME, TOKEN`.
            let tokens = offers(headers).zip(offers(headers).skip(1)).filter(|(before, _)| before == name);
            single_value(tokens.map(|(_, token)| Some(Cow::Owned(token.to_owned()))))?
        }
    };

    Ok(text.map(|text| Credential { text, user: None }))
}

fn owned(value: Option<Cow<'_, str>>) -> Option<Cow<'static, str>> {
    value.map(|value| Cow::Owned(value.into_owned()))
}

/// The single value of a source. `None`: it has none.
fn single_value<'v>(
    mut values: impl Iterator<Item = Option<Cow<'v, str>>>,
) -> Result<Option<Cow<'v, str>>, AuthError> {
    match (values.next(), values.next()) {
        (None, _) => Ok(None),
        (Some(Some(value)), None) if !value.is_empty() => Ok(Some(value)),
        (Some(_), None) => Err(AuthError::Malformed { reason: "the credential is empty or not valid UTF-8" }),
        (Some(_), Some(_)) => Err(AuthError::Malformed {
            reason: "more than one credential in the same header, cookie or parameter",
        }),
    }
}

/// `Bearer` (RFC 6750 section 2.1) or `Basic` (RFC 7617). Other schemes are ignored.
fn authorization(headers: &HeaderMap) -> Result<Option<Credential<'_>>, AuthError> {
    let mut fields = headers.get_all(header::AUTHORIZATION).iter();
    let field = match (fields.next(), fields.next()) {
        (None, _) => return Ok(None),
        (Some(field), None) => field,
        (Some(_), Some(_)) => {
            return Err(AuthError::Malformed { reason: "more than one Authorization header" });
        }
    };

    // Tokens are long, and `to_str` checks one byte at a time. A header value never has control characters.
    let text = std::str::from_utf8(field.as_bytes()).ok();

    // The fast path, for a JWT with the usual spelling of the scheme.
    if let Some(text) = text
        && let Some(token) = text.strip_prefix("Bearer ")
        && is_long_token(token)
    {
        return Ok(Some(Credential { text: token.into(), user: None }));
    }

    let text =
        text.filter(|text| text.is_ascii()).ok_or(AuthError::Malformed { reason: "not visible ASCII" })?;
    let (scheme, rest) = text.split_once(' ').unwrap_or((text, ""));
    let value = rest.trim_matches(' ');
    if scheme.eq_ignore_ascii_case("basic") {
        return basic(value).map(Some);
    }
    if !scheme.eq_ignore_ascii_case("bearer") {
        return Ok(None);
    }

    if value.is_empty() || memchr::memchr3(b' ', b'\t', b',', value.as_bytes()).is_some() {
        return Err(AuthError::Malformed { reason: "Bearer must be followed by exactly one token" });
    }
    Ok(Some(Credential { text: value.into(), user: None }))
}

/// Like [`authorization`], but also accepts a credential after any other scheme, or without a scheme.
fn authorization_of_any_scheme(headers: &HeaderMap) -> Result<Option<Credential<'_>>, AuthError> {
    if let Some(credential) = authorization(headers)? {
        return Ok(Some(credential));
    }

    let Some(value) = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()) else {
        return Ok(None);
    };
    let text = match value.split_once(' ') {
        Some((_scheme, rest)) => rest.trim_start(),
        None => value,
    };
    Ok(Some(Credential { text: text.into(), user: None }))
}

/// Whether `text` has at least 32 bytes, all from `-` to the end of ASCII, as a JWT does. Whole blocks are
/// checked in parallel.
fn is_long_token(text: &str) -> bool {
    // As signed numbers, non-ASCII bytes are negative, so one comparison checks both bounds.
    let is_plain = |block: &[u8; 32]| {
        block.iter().fold(true, |all, byte| all & (byte.cast_signed() > b','.cast_signed()))
    };

    // The last 32 bytes cover the remainder that does not fill a block.
    text.as_bytes().last_chunk().is_some_and(is_plain) && text.as_bytes().as_chunks().0.iter().all(is_plain)
}

fn basic(value: &str) -> Result<Credential<'static>, AuthError> {
    let text = STANDARD.decode(value).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    let pair = text.as_deref().and_then(|text| text.split_once(':'));
    let (user, key) =
        pair.ok_or(AuthError::Malformed { reason: "Basic must be followed by name:key in base64" })?;
    Ok(Credential { text: Cow::Owned(key.to_owned()), user: Some(user.to_owned()) })
}

/// The subprotocols that a WebSocket client offers.
fn offers(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let fields =
        headers.get_all(header::SEC_WEBSOCKET_PROTOCOL).iter().filter_map(|field| field.to_str().ok());
    fields.flat_map(|field| field.split(',')).map(str::trim)
}

/// The index of the source from which [`find`] reads the credential.
pub fn position(locations: &[CredentialLocation], headers: &HeaderMap, query: Option<&str>) -> Option<usize> {
    locations.iter().position(|location| match read_location(location, headers, query) {
        Ok(credential) => credential.is_some(),
        Err(_) => !is_skipped(location, locations, headers, query),
    })
}

/// A set of indexes into a route's credential locations, of which there are at most eight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sources(u8);

impl Sources {
    pub fn contains(self, index: usize) -> bool {
        self.0 & (1 << index) != 0
    }
}

impl FromIterator<usize> for Sources {
    fn from_iter<I: IntoIterator<Item = usize>>(indexes: I) -> Self {
        Self(indexes.into_iter().fold(0, |all, index| all | (1 << index)))
    }
}

/// Removes credentials from a request, so that its upstream does not get them.
///
/// - `kept`: the sources to keep. Take the [`position`] in the request as it was received: once headers are
///   removed, the first credential may be one that was never verified.
pub fn remove(locations: &[CredentialLocation], kept: Sources, parts: &mut Parts) {
    let headers = &mut parts.headers;
    for (index, location) in locations.iter().enumerate() {
        if kept.contains(index) {
            continue;
        }

        match location {
            CredentialLocation::Authorization => drop(headers.remove(header::AUTHORIZATION)),
            CredentialLocation::Header(name) => drop(headers.remove(name.as_str())),
            CredentialLocation::Cookie(name) => remove_cookie(headers, name),
            CredentialLocation::Query(name) => {
                if let Some(query) = parts.uri.query().and_then(|query| without_parameter(query, name)) {
                    replace_query(&mut parts.uri, &query);
                }
            }
            CredentialLocation::WebsocketProtocol(name) => remove_websocket_token(headers, name),
        }
    }
}

/// Removes the token that follows the subprotocol `name`. The name stays, because a browser requires the
/// server to select one of its subprotocols.
fn remove_websocket_token(headers: &mut HeaderMap, name: &str) {
    let mut kept = Vec::new();
    let mut previous = "";
    for offer in offers(headers) {
        if previous != name {
            kept.push(offer);
        }
        previous = offer;
    }

    if let Ok(value) = HeaderValue::from_bytes(kept.join(", ").as_bytes())
        && !value.is_empty()
    {
        headers.insert(header::SEC_WEBSOCKET_PROTOCOL, value);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn request(target: &str, fields: &[(&str, &str)]) -> Parts {
        let mut request = http::Request::get(target);
        for (name, value) in fields {
            request = request.header(*name, value.as_bytes());
        }
        request.body(()).expect("a good request").into_parts().0
    }

    #[test]
    fn every_byte_of_a_long_bearer_token_is_checked() {
        for at in 1..70 {
            for (inserted, is_valid) in
                [("-", true), ("+", true), (",", false), (" ", false), ("\t", false), ("ä", false)]
            {
                let mut token = "a".repeat(70);
                token.insert_str(at, inserted);
                let found = found("/", &[("authorization", &format!("Bearer {token}"))]);
                assert_eq!(found.is_ok(), is_valid, "{token}");
            }
        }
    }

    fn places() -> Vec<CredentialLocation> {
        vec![
            CredentialLocation::Authorization,
            CredentialLocation::Header("x-api-key".into()),
            CredentialLocation::Cookie("sid".into()),
            CredentialLocation::Query("key".into()),
            CredentialLocation::WebsocketProtocol("bearer".into()),
        ]
    }

    fn found(target: &str, fields: &[(&str, &str)]) -> Result<String, AuthError> {
        let parts = request(target, fields);
        find(&places(), &parts.headers, parts.uri.query()).map(|found| match found.user {
            Some(user) => format!("{user}/{}", found.text),
            None => found.text.into_owned(),
        })
    }

    #[test]
    fn the_first_source_with_a_credential_wins() {
        let all = [
            ("sec-websocket-protocol", "chat, bearer, e"),
            ("cookie", "a=1; sid=c"),
            ("x-api-key", "b"),
            ("authorization", "bearer a"),
        ];
        for (count, expected) in [(1, "d"), (2, "c"), (3, "b"), (4, "a")] {
            assert_eq!(found("/?key=d", &all[..count]).as_deref(), Ok(expected));
        }
        assert_eq!(found("/", &all[..1]).as_deref(), Ok("e"));
        assert_eq!(found("/", &[("authorization", "Basic Y2k6cWdfeA==")]).as_deref(), Ok("ci/qg_x"));
        // other schemes are ignored
        assert_eq!(found("/?key=d", &[("authorization", "Digest x")]).as_deref(), Ok("d"));
        assert_eq!(found("/", &[("authorization", "Digest x")]), Err(AuthError::Missing));
    }

    #[test]
    fn equal_repeats_of_a_cookie_are_one_credential() {
        assert_eq!(found("/", &[("cookie", "sid=a; b=1; sid=a")]).as_deref(), Ok("a"));
        assert!(found("/", &[("cookie", "sid=a; sid=a; sid=b")]).is_err());
    }

    #[test]
    fn an_empty_cookie_yields_to_a_later_credential() {
        for cookie in ["sid=", "sid=; a=1; sid="] {
            let fields = [("cookie", cookie)];
            let parts = request("/?key=d", &fields);

            assert_eq!(found("/?key=d", &fields).as_deref(), Ok("d"), "{cookie}");
            assert_eq!(position(&places(), &parts.headers, parts.uri.query()), Some(3), "{cookie}");
            for target in ["/", "/?key=d&key=e"] {
                assert_matches!(found(target, &fields), Err(AuthError::Malformed { .. }), "{target}");
            }
        }
    }

    #[test]
    fn a_key_in_the_authorization_header_may_follow_any_scheme() {
        for value in ["k", "Token k", "Bearer k", "Basic YTpr"] {
            let parts = request("/", &[("authorization", value)]);
            let found = find(&[CredentialLocation::Header("authorization".into())], &parts.headers, None);
            assert_eq!(found.map(|it| it.text), Ok("k".into()), "{value}");
        }
    }

    #[test]
    fn a_malformed_credential_is_rejected_without_trying_the_next_source() {
        for fields in [
            &[("authorization", "Bearer a"), ("authorization", "Bearer b")][..],
            &[("authorization", "Bearer")],
            &[("authorization", "Bearer a b")],
            &[("authorization", "Bearer a,b")],
            &[("authorization", "Basic !")],
            &[("authorization", "Basic YQ==")],
            &[("x-api-key", "a"), ("x-api-key", "b")],
            &[("x-api-key", "")],
            &[("cookie", "sid=a; sid=b")],
            &[("cookie", "sid=; sid=b")],
        ] {
            assert_matches!(found("/?key=d", fields), Err(AuthError::Malformed { .. }));
        }
        assert!(found("/", &[("sec-websocket-protocol", "bearer, a, bearer, b")]).is_err());
        assert!(found("/?key=%ff", &[]).is_err());
        assert!(found("/", &[("x-api-key", &"x".repeat(65 << 10))]).is_err());
    }

    #[test]
    fn credentials_are_removed_from_every_source() {
        let fields = [
            ("authorization", "Bearer a"),
            ("x-api-key", "b"),
            ("cookie", "a=1; sid=c"),
            ("sec-websocket-protocol", "chat, bearer, e"),
        ];
        let mut parts = request("/a?b=1&key=d&c=2", &fields);
        remove(&places(), Sources::default(), &mut parts);
        assert_eq!(parts.uri, "/a?b=1&c=2");
        assert_eq!(parts.headers.len(), 2);
        assert_eq!(parts.headers["cookie"], "a=1");
        assert_eq!(parts.headers["sec-websocket-protocol"], "chat, bearer");
        let mut parts = request("/a?key=d", &[]);
        remove(&places(), Sources::default(), &mut parts);
        assert_eq!(parts.uri, "/a");
    }

    #[test]
    fn forwarding_the_credential_removes_unverified_ones() {
        let mut parts = request("/a?key=d", &[("cookie", "sid=c"), ("x-api-key", "b")]);
        let kept = position(&places(), &parts.headers, parts.uri.query());
        remove(&places(), Sources::from_iter(kept), &mut parts);
        assert_eq!((parts.uri.to_string(), parts.headers.len()), ("/a".to_owned(), 1));
        assert_eq!(parts.headers["x-api-key"], "b");
    }
}
