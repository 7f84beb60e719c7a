//! Rewrites the attributes of an upstream's cookies, like nginx's `proxy_cookie_path`, `proxy_cookie_domain`
//! and `proxy_cookie_flags`. Pure.

use config::headers::RewriteCookies;
use http::header::{Entry, HeaderMap, HeaderValue, SET_COOKIE};

/// `may_be_public` recognizes the cookies whose path may be public already, such as the gateway's own.
pub(super) fn rewrite(
    rules: &RewriteCookies,
    headers: &mut HeaderMap,
    may_be_public: impl Fn(&HeaderValue) -> bool,
) {
    let Entry::Occupied(mut cookies) = headers.entry(SET_COOKIE) else { return };
    for cookie in cookies.iter_mut() {
        // Browsers reject a `__Host-` cookie unless its path is `/`.
        if cookie.as_bytes().starts_with(b"__Host-") {
            continue;
        }

        let may_be_public = may_be_public(cookie);
        let mut parts = cookie.as_bytes().split(|byte| *byte == b';');
        let mut rewritten = parts.next().unwrap_or_default().to_vec();
        for attribute in parts {
            match replacement(rules, attribute, may_be_public) {
                Some(new) => rewritten.extend(new.bytes()),
                None => rewritten.extend(b";".iter().chain(attribute)),
            }
        }
        if let Ok(rewritten) = HeaderValue::try_from(rewritten) {
            *cookie = rewritten;
        }
    }
}

/// Adds `Secure` to each cookie that lacks it.
pub(super) fn add_secure(headers: &mut HeaderMap) {
    let is_secure = |attribute: &[u8]| {
        let name = attribute.split(|byte| *byte == b'=').next().unwrap_or_default();
        name.trim_ascii().eq_ignore_ascii_case(b"secure")
    };

    let Entry::Occupied(mut cookies) = headers.entry(SET_COOKIE) else { return };
    for cookie in cookies.iter_mut() {
        let text = cookie.as_bytes();
        if !text.split(|byte| *byte == b';').skip(1).any(is_secure)
            && let Ok(secured) = HeaderValue::try_from([text.trim_suffix(b";"), b"; Secure"].concat())
        {
            *cookie = secured;
        }
    }
}

/// The new attribute with its `;`, or an empty string to remove it. `None`: it is unchanged.
fn replacement(rules: &RewriteCookies, attribute: &[u8], may_be_public: bool) -> Option<String> {
    let (name, value) = std::str::from_utf8(attribute).ok()?.split_once('=')?;
    let value = value.trim();
    let new = match name.trim().to_ascii_lowercase().as_str() {
        "path" if may_be_public && is_public(rules, value) => return None,
        "path" => new_path(rules, value)?,
        "domain" => rules.domain.get(&value.trim_start_matches('.').to_ascii_lowercase())?.clone(),
        _ => return None,
    };
    Some(if new.is_empty() { new } else { format!(";{name}={new}") })
}

/// Whether `path` matches a replacement more closely than any prefix to replace, as `/shop` does with
/// `{/: /shop}`.
fn is_public(rules: &RewriteCookies, path: &str) -> bool {
    let matched_bytes = |prefix: &String| {
        let rest = path.strip_prefix(prefix.trim_end_matches('/'))?;
        (rest.is_empty() || rest.starts_with('/')).then_some(path.len() - rest.len())
    };
    rules.path.values().filter_map(matched_bytes).max() > rules.path.keys().filter_map(matched_bytes).max()
}

/// Replaces the longest configured prefix of `path` that ends at a segment boundary. `None`: there is none.
fn new_path(rules: &RewriteCookies, path: &str) -> Option<String> {
    if !path.starts_with('/') {
        return None;
    }

    // Of the prefixes of one path, the longest sorts last.
    for (old, new) in rules.path.iter().rev() {
        let Some(rest) = path.strip_prefix(old.trim_end_matches('/')) else { continue };
        if rest.is_empty() || path == old {
            return Some(new.clone());
        }
        if rest.starts_with('/') {
            return Some(format!("{}{rest}", new.trim_end_matches('/')));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_of_an_own_cookie_is_rewritten_unless_it_is_public_already() {
        for (old, new, configured, expected) in [
            ("/", "/shop", "/shop", "/shop"),
            ("/", "/shop/", "/shop/cart", "/shop/cart"),
            ("/", "/shop", "/", "/shop"),
            ("/", "/shop", "/shopping", "/shop/shopping"),
            ("/app", "/", "/app", "/"),
        ] {
            let rules = RewriteCookies {
                path: [(old.to_owned(), new.to_owned())].into(),
                domain: Default::default(),
                secure: false,
            };
            let cookie = HeaderValue::try_from(format!("s=1; Path={configured}")).expect("a header value");
            let mut headers = HeaderMap::from_iter([(SET_COOKIE, cookie)]);
            rewrite(&rules, &mut headers, |_| true);
            assert_eq!(headers[SET_COOKIE], format!("s=1; Path={expected}"));
        }
    }

    #[test]
    fn secure_is_added_once() {
        for (sent, expected) in [
            ("a=1", "a=1; Secure"),
            ("secure=secure; Path=/secure;", "secure=secure; Path=/secure; Secure"),
            ("a=1;SECURE ; Path=/", "a=1;SECURE ; Path=/"),
            ("a=1; Secure=true", "a=1; Secure=true"),
        ] {
            let mut headers = HeaderMap::from_iter([(SET_COOKIE, HeaderValue::from_static(sent))]);
            add_secure(&mut headers);
            assert_eq!(headers[SET_COOKIE], expected);
        }
    }

    #[test]
    fn only_matching_attributes_of_each_cookie_change() {
        let map = |pairs: [(&str, &str); 2]| pairs.map(|(old, new)| (old.to_owned(), new.to_owned())).into();
        let rules = RewriteCookies {
            path: map([("/", "/shop"), ("/app", "/")]),
            domain: map([("shop.internal", "shop.example"), ("localhost", "")]),
            secure: false,
        };
        let cases = [
            ("a=1; Path=/; HttpOnly", "a=1; Path=/shop; HttpOnly"),
            ("a=é;PATH = /cart/", "a=é;PATH =/shop/cart/"),
            ("a=1; Path=/app", "a=1; Path=/"),
            ("a=1; Path=/app/x", "a=1; Path=/x"),
            ("a=1; Path=/apple", "a=1; Path=/shop/apple"),
            ("path=/; Path=", "path=/; Path="),
            ("a=1; domain=.Shop.Internal", "a=1; domain=shop.example"),
            ("a=1; Domain=localhost; Secure", "a=1; Secure"),
            ("a=1; Domain=eu.shop.internal", "a=1; Domain=eu.shop.internal"),
            ("__Host-a=1; Path=/; Secure", "__Host-a=1; Path=/; Secure"),
        ];
        let header =
            |text: &str| (SET_COOKIE, HeaderValue::from_bytes(text.as_bytes()).expect("a header value"));
        let mut headers = HeaderMap::from_iter(cases.map(|(sent, _)| header(sent)));
        rewrite(&rules, &mut headers, |_| false);
        assert_eq!(headers, HeaderMap::from_iter(cases.map(|(_, expected)| header(expected))));
    }
}
