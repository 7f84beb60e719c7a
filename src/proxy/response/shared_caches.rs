//! Keeps one caller's response out of the shared caches in front of the gateway, such as a CDN. Pure.
//!
//! Such a cache sees only the client's request. It cannot follow `Vary: X-Tenant` if the gateway sets that
//! header, and it takes a request with an API key or a session cookie for an anonymous one.

use http::StatusCode;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use message::header_values;

use crate::upstream::cache_control::Directives;

const SURROGATE_CONTROL: HeaderName = HeaderName::from_static("surrogate-control");
/// The directives of `Cache-Control` that let any cache reuse a response.
const LIFETIMES: [&str; 4] = ["max-age", "stale-while-revalidate", "stale-if-error", "immutable"];

/// Whether a response has a header that tells a cache what to store. One pass costs less than their lookups.
pub fn has_cache_headers(response: &HeaderMap) -> bool {
    response.keys().any(|name| {
        matches!(*name, header::CACHE_CONTROL | header::EXPIRES | header::LAST_MODIFIED | header::VARY)
            || is_targeted(name)
    })
}

/// Whether `Vary` covers one of `names`. A service may spell `-` as `_`.
pub fn varies_by(response: &HeaderMap, names: &[HeaderName]) -> bool {
    let mut varied = response.get_all(header::VARY).iter().flat_map(header_values::items);
    varied.any(|item| names.iter().any(|name| item == "*" || is_spelling_of(item, name)))
}

fn is_spelling_of(item: &str, name: &HeaderName) -> bool {
    let fold = |byte: u8| if byte == b'_' { b'-' } else { byte.to_ascii_lowercase() };
    item.bytes().map(fold).eq(name.as_str().bytes().map(fold))
}

/// For a response that depends on its caller, whatever its directives allow.
pub fn make_private(response: &mut HeaderMap) {
    add_private(response);
    disable_targeted(response, |_| true);
}

/// For an authenticated caller. As with `Authorization` (RFC 9111 section 3.5), only `public` and `s-maxage`
/// let a shared cache use a lifetime.
pub fn make_private_unless_shared(status: StatusCode, response: &mut HeaderMap) {
    // A cache derives a lifetime from `Last-Modified`. A 304 without directives leaves the stored ones alone.
    let implies_lifetime = |name: &HeaderName| {
        name == header::EXPIRES
            || (name == header::LAST_MODIFIED && status != StatusCode::NOT_MODIFIED)
            || is_targeted(name)
    };
    let has_implied_lifetime = response.keys().any(implies_lifetime);

    let needs_private = match Directives::parse(response) {
        Some(directives) if directives.has("no-store") => false,
        // `private="x-user"` covers only that header.
        Some(directives) if directives.has("private") && !directives.has_argument("private") => false,
        Some(directives) if directives.allows_sharing() => return,
        Some(directives) => has_implied_lifetime || LIFETIMES.into_iter().any(|name| directives.has(name)),
        None => true,
    };
    if needs_private {
        add_private(response);
    }
    disable_targeted(response, |directives| !directives.is_some_and(Directives::allows_sharing));
}

/// For a response that no cache may store, not even the client's own.
pub fn forbid_storing(response: &mut HeaderMap) {
    response.insert(header::CACHE_CONTROL, HeaderValue::from_static("private, no-store"));
    response.remove(header::EXPIRES);
    disable_targeted(response, |_| true);
}

/// Keeps the directives for the client's own cache.
fn add_private(response: &mut HeaderMap) {
    if Directives::parse(response).is_none() {
        return forbid_storing(response);
    }

    let is_replaced = |directive: &str| {
        let name = directive.split('=').next().unwrap_or_default().trim();
        ["", "private", "public", "s-maxage"].iter().any(|replaced| name.eq_ignore_ascii_case(replaced))
    };
    let directives = response.get_all(header::CACHE_CONTROL).iter().flat_map(header_values::items);
    let kept = directives.filter(|directive| !is_replaced(directive));
    let value = list("private", kept);
    response.insert(header::CACHE_CONTROL, value);
}

/// Whether some shared caches follow this header instead of `Cache-Control`, like `CDN-Cache-Control`
/// (RFC 9213).
fn is_targeted(name: &HeaderName) -> bool {
    let name = name.as_str();
    name.ends_with("-cache-control")
        || matches!(name, "surrogate-control" | "edge-control" | "x-accel-expires")
}

/// Removes the targeted headers for whose directives `is_disabled` holds, so that `Cache-Control` applies.
fn disable_targeted(response: &mut HeaderMap, is_disabled: impl Fn(Option<&Directives<'_>>) -> bool) {
    let targeted = response.keys().filter(|name| is_targeted(name));
    let disabled: Vec<HeaderName> = targeted
        .filter(|name| is_disabled(Directives::parse_from(response, name).as_ref()))
        .cloned()
        .collect();

    for name in disabled {
        // `content="ESI/1.0"` makes the cache assemble the page, which it must still do.
        let directives = response.get_all(&name).iter().flat_map(header_values::items);
        let processing: Vec<&str> =
            directives.filter(|directive| directive.starts_with("content=")).collect();
        if name == SURROGATE_CONTROL && !processing.is_empty() {
            let value = list("no-store", processing.into_iter());
            response.insert(name, value);
        } else {
            response.remove(name);
        }
    }
}

fn list<'a>(first: &'static str, others: impl Iterator<Item = &'a str>) -> HeaderValue {
    let text = others.fold(first.to_owned(), |text, item| text + ", " + item);
    HeaderValue::try_from(text).unwrap_or_else(|_| HeaderValue::from_static(first))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(lines: &str) -> HeaderMap {
        let pairs = lines.split('|').filter_map(|line| line.split_once(": "));
        pairs.map(|(name, value)| (name.parse().expect("a name"), value.parse().expect("a value"))).collect()
    }

    fn for_authenticated_caller(status: StatusCode, lines: &str) -> HeaderMap {
        let mut response = headers(lines);
        if has_cache_headers(&response) {
            make_private_unless_shared(status, &mut response);
        }
        response
    }

    #[test]
    fn every_kind_of_lifetime_becomes_private() {
        for (sent, expected) in [
            (
                "cache-control: max-age=60|cache-control: no-transform",
                "cache-control: private, max-age=60, no-transform",
            ),
            ("cache-control: private=\"x-a\", max-age=60", "cache-control: private, max-age=60"),
            ("cache-control: no-cache=\"a, public\", max-age=60", "cache-control: private, no-store"),
            ("expires: 1", "expires: 1|cache-control: private"),
            ("last-modified: 1", "last-modified: 1|cache-control: private"),
            ("cdn-cache-control: max-age=60|x-accel-expires: 60", "cache-control: private"),
            ("cache-control: no-store|vercel-cdn-cache-control: max-age=60", "cache-control: no-store"),
            (
                "surrogate-control: max-age=60, content=\"ESI/1.0\"",
                "surrogate-control: no-store, content=\"ESI/1.0\"|cache-control: private",
            ),
            (
                "cache-control: max-age=5|cdn-cache-control: public, max-age=60",
                "cache-control: private, max-age=5|cdn-cache-control: public, max-age=60",
            ),
        ] {
            assert_eq!(for_authenticated_caller(StatusCode::OK, sent), headers(expected), "{sent}");
        }
    }

    #[test]
    fn a_response_that_is_meant_to_be_shared_or_has_no_lifetime_is_unchanged() {
        for sent in [
            "etag: \"1\"",
            "vary: accept",
            "cache-control: no-cache",
            "cache-control: max-age=60, private",
            "cache-control: Public, max-age=60|surrogate-control: max-age=600",
            "cache-control: s-maxage=60|expires: 1",
        ] {
            assert_eq!(for_authenticated_caller(StatusCode::OK, sent), headers(sent), "{sent}");
        }

        let confirmation = "last-modified: 1";
        assert_eq!(for_authenticated_caller(StatusCode::NOT_MODIFIED, confirmation), headers(confirmation));
    }

    #[test]
    fn a_response_that_depends_on_its_caller_loses_every_permission_to_share_it() {
        let mut response =
            headers("cache-control: public, S-Maxage=600, max-age=60|cdn-cache-control: public");

        make_private(&mut response);

        assert_eq!(response, headers("cache-control: private, max-age=60"));
    }

    #[test]
    fn vary_names_a_header_in_any_spelling() {
        let names = [HeaderName::from_static("x-tenant")];
        let found = ["vary: accept|vary: a, X-Tenant", "vary: X_TENANT", "vary: *", "vary: x-tenants", ""]
            .map(|lines| varies_by(&headers(lines), &names));

        assert_eq!(found, [true, true, true, false, false]);
    }
}
