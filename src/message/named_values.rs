//! Cookies and query parameters. Pure.
//!
//! A name may have several values. A value that is not UTF-8, or has an invalid percent-encoding, is `None`.

use std::borrow::Cow;

use http::header::{self, HeaderMap, HeaderValue};
use percent_encoding::percent_decode_str;

/// The decoded values of a query parameter. A parameter without `=` has an empty value.
pub fn parameters<'a>(query: Option<&'a str>, name: &'a str) -> impl Iterator<Item = Option<Cow<'a, str>>> {
    parts(query)
        .filter(move |part| has_name(part, name))
        .map(|part| decode(part.split_once('=').map_or("", |it| it.1)))
}

/// All query parameters, as for [`parameters`]. A name that cannot be decoded stays as it was sent.
pub fn all_parameters(query: Option<&str>) -> impl Iterator<Item = (Cow<'_, str>, Option<Cow<'_, str>>)> {
    parts(query).map(|part| {
        let (name, value) = part.split_once('=').unwrap_or((part, ""));
        (decode(name).unwrap_or(Cow::Borrowed(name)), decode(value))
    })
}

/// The query without the parameters of this name. `None`: it has none.
pub fn without_parameter(query: &str, name: &str) -> Option<String> {
    let kept: Vec<&str> = query.split('&').filter(|part| !has_name(part, name)).collect();
    (kept.len() < query.split('&').count()).then(|| kept.join("&"))
}

fn parts(query: Option<&str>) -> impl Iterator<Item = &str> {
    query.unwrap_or("").split('&').filter(|part| !part.is_empty())
}

fn has_name(part: &str, name: &str) -> bool {
    decode(part.split_once('=').map_or(part, |it| it.0)).is_some_and(|key| key == name)
}

/// The values of a cookie, as they were sent (RFC 6265 section 4.2.1).
pub fn cookies<'a>(headers: &'a HeaderMap, name: &'a str) -> impl Iterator<Item = Option<Cow<'a, str>>> {
    let named = cookie_pairs(headers).filter(move |(key, _)| *key == name.as_bytes());
    named.map(|(_, value)| std::str::from_utf8(value).ok().map(Cow::Borrowed))
}

/// [`cookies`] without the repetitions of the first value. A browser repeats a cookie that is set for two
/// paths or domains.
pub fn distinct_cookies<'a>(
    headers: &'a HeaderMap,
    name: &'a str,
) -> impl Iterator<Item = Option<Cow<'a, str>>> {
    let mut values = cookies(headers, name);
    let first = values.next();
    first.clone().into_iter().chain(values.filter(move |value| Some(value) != first.as_ref()))
}

/// All cookies, as for [`cookies`].
pub fn all_cookies(headers: &HeaderMap) -> impl Iterator<Item = (Cow<'_, str>, Option<Cow<'_, str>>)> {
    cookie_pairs(headers).map(|(name, value)| {
        (String::from_utf8_lossy(name), std::str::from_utf8(value).ok().map(Cow::Borrowed))
    })
}

fn cookie_pairs(headers: &HeaderMap) -> impl Iterator<Item = (&[u8], &[u8])> {
    let fields = headers.get_all(header::COOKIE).into_iter();
    let parts = fields.flat_map(|field| field.as_bytes().split(|byte| *byte == b';'));
    parts.filter_map(|part| {
        let at = part.iter().position(|byte| *byte == b'=')?;
        Some((part[..at].trim_ascii(), part[at + 1..].trim_ascii()))
    })
}

/// Removes the cookies of this name.
pub fn remove_cookie(headers: &mut HeaderMap, name: &str) {
    remove_cookies(headers, |it| it == name.as_bytes());
}

/// Removes the cookies whose name matches.
pub fn remove_cookies(headers: &mut HeaderMap, is_match: impl Fn(&[u8]) -> bool) {
    let name =
        |part: &[u8]| part.iter().position(|byte| *byte == b'=').map(|at| part[..at].trim_ascii().to_vec());
    let mut parts =
        headers.get_all(header::COOKIE).into_iter().flat_map(|it| it.as_bytes().split(|b| *b == b';'));
    if !parts.any(|part| name(part).is_some_and(|name| is_match(&name))) {
        return;
    }

    // Rebuild each `Cookie` header from its remaining cookies. A header without any is dropped.
    let is_kept = |part: &&[u8]| {
        let key = part.split(|byte| *byte == b'=').next().unwrap_or_default();
        !part.trim_ascii().is_empty() && !is_match(key.trim_ascii())
    };
    let fields: Vec<HeaderValue> = headers.get_all(header::COOKIE).iter().cloned().collect();
    headers.remove(header::COOKIE);
    for field in fields {
        let kept: Vec<&[u8]> =
            field.as_bytes().split(|byte| *byte == b';').filter(is_kept).map(<[u8]>::trim_ascii).collect();
        if !kept.is_empty()
            && let Ok(field) = HeaderValue::from_bytes(&kept.join(&b"; "[..]))
        {
            headers.append(header::COOKIE, field);
        }
    }
}

/// Decodes percent-encoding, and `+` as a space. `None`: the encoding is invalid, or the result is not UTF-8.
pub fn decode(text: &str) -> Option<Cow<'_, str>> {
    if !text.bytes().any(|byte| matches!(byte, b'%' | b'+')) {
        return Some(Cow::Borrowed(text));
    }

    // The library would pass an invalid escape through unchanged.
    let is_escape =
        |rest: &str| rest.as_bytes().get(..2).is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit));
    if !text.split('%').skip(1).all(is_escape) {
        return None;
    }

    let decoded = percent_decode_str(&text.replace('+', " ")).decode_utf8().ok()?.into_owned();
    Some(Cow::Owned(decoded))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_is_decoded_or_is_none() {
        for (text, expected) in [("a", "a"), ("", ""), ("a+b%20c", "a b c"), ("%C3%a4", "ä"), ("%2B", "+")] {
            assert_eq!(decode(text).as_deref(), Some(expected), "{text}");
        }
        for text in ["%", "%4", "%zz", "%+1", "a%", "%ff", "%C3"] {
            assert_eq!(decode(text), None, "{text}");
        }
    }

    #[test]
    fn a_parameter_is_removed_however_its_name_is_encoded() {
        let without = |query| without_parameter(query, "key");
        assert_eq!(without("a=1&key=2&b=3&%6bey=4").as_deref(), Some("a=1&b=3"));
        assert_eq!(without("key").as_deref(), Some(""));
        assert_eq!(without("a=1&keys=2"), None);
    }

    #[test]
    fn removing_a_cookie_leaves_the_others_unchanged() {
        let mut headers = HeaderMap::new();
        for field in ["a=1; sid=x;b=\"2\"", "sid=y", "c=3"] {
            headers.append(header::COOKIE, HeaderValue::from_static(field));
        }
        remove_cookie(&mut headers, "sid");
        let left: Vec<&HeaderValue> = headers.get_all(header::COOKIE).iter().collect();
        assert_eq!(left, ["a=1; b=\"2\"", "c=3"]);
    }
}
