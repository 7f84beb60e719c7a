//! Lets a route compute the `Cookie` header from the client's, without losing a cookie on the way. Pure.
//!
//! An expression works on Unicode strings, and cannot see credentials. So it reads a cookie that is not UTF-8
//! as Latin-1, and what it could not carry is restored in its result.

use std::borrow::Cow;
use std::collections::BTreeMap;

use http::header::{COOKIE, HeaderMap, HeaderValue};

/// A `Cookie` header as UTF-8. Each cookie in another encoding is read as Latin-1.
pub fn to_utf8(header: Cow<'_, [u8]>) -> Cow<'_, [u8]> {
    if str::from_utf8(&header).is_ok() {
        return header;
    }

    let cookies = header.split(|byte| *byte == b';');
    let converted = cookies.map(|cookie| from_latin1(cookie).unwrap_or_else(|| cookie.to_vec()));
    Cow::Owned(Vec::from_iter(converted).join(&b';'))
}

/// Corrects the computed `Cookie` of `headers`. A cookie that [`to_utf8`] has converted gets the bytes that it
/// has in `sent`, and the cookies of `sent` that `credentials` names are added.
pub fn restore(headers: &mut HeaderMap, sent: &HeaderMap, credentials: &[String]) {
    let originals: BTreeMap<Vec<u8>, &[u8]> =
        cookies(sent).filter_map(|cookie| Some((from_latin1(cookie)?, cookie))).collect();
    let is_missing = |name: &String| cookies(headers).all(|computed| name_of(computed) != name.as_bytes());
    let missing = Vec::from_iter(credentials.iter().filter(|name| is_missing(name)).map(String::as_bytes));
    let hidden = Vec::from_iter(cookies(sent).filter(|cookie| missing.contains(&name_of(cookie))));
    if originals.is_empty() && hidden.is_empty() {
        return;
    }

    let computed = cookies(headers).map(|cookie| originals.get(cookie).copied().unwrap_or(cookie));
    let mut all = Vec::from_iter(computed);
    all.extend(hidden);
    let header = all.join(&b"; "[..]);
    if let Ok(header) = HeaderValue::from_bytes(&header)
        && !header.is_empty()
    {
        headers.insert(COOKIE, header);
    }
}

/// Each `NAME=VALUE` of the `Cookie` headers.
fn cookies(headers: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    let parts = headers.get_all(COOKIE).into_iter().flat_map(|it| it.as_bytes().split(|byte| *byte == b';'));
    parts.map(<[u8]>::trim_ascii).filter(|cookie| !cookie.is_empty())
}

fn name_of(cookie: &[u8]) -> &[u8] {
    cookie.split(|byte| *byte == b'=').next().unwrap_or_default().trim_ascii()
}

/// `None` if the cookie is UTF-8 already.
fn from_latin1(cookie: &[u8]) -> Option<Vec<u8>> {
    if str::from_utf8(cookie).is_ok() {
        return None;
    }
    Some(String::from_iter(cookie.iter().copied().map(char::from)).into_bytes())
}
