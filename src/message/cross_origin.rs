//! Recognizes the requests by which a page of another origin can act as a browser's user. Pure.
//!
//! `SameSite=Lax` keeps a cookie from other sites, but not from other hosts of the same site. Browsers name
//! the page's origin in every unsafe request and every upgrade, so a request that names none is not a page's.

use http::Method;
use http::header::{self, HeaderMap};

use crate::readings;
use crate::received::Received;

/// Whether a page of another origin has sent this request, and it has an unsafe method or is an upgrade.
pub fn is_unsafe_from_other_origin(received: &Received) -> bool {
    let headers = received.headers();
    let is_upgrade = received.protocol().is_some() || headers.contains_key(header::UPGRADE);
    if received.method().is_safe() && !is_upgrade && !has_unsafe_override(received) {
        return false;
    }
    is_from_other_origin(headers, || received.visit().origin)
}

/// A link or an image can have `?_method=DELETE`.
fn has_unsafe_override(received: &Received) -> bool {
    let is_safe = |name: &String| Method::from_bytes(name.as_bytes()).is_ok_and(|method| method.is_safe());
    readings::may_override_method(received.headers(), received.query())
        && !received.method_overrides().iter().all(is_safe)
}

/// Prefers `Sec-Fetch-Site`, which also identifies an own form whose `Origin` is `null`. Browsers send it
/// only over HTTPS, and not all of them with an upgrade.
fn is_from_other_origin(headers: &HeaderMap, own_origin: impl FnOnce() -> String) -> bool {
    if let Some(site) = headers.get("sec-fetch-site") {
        return site != "same-origin" && site != "none";
    }

    let Some(origin) = headers.get(header::ORIGIN) else { return false };
    !origin.to_str().is_ok_and(|origin| is_same_origin(origin, &own_origin()))
}

fn is_same_origin(page: &str, own: &str) -> bool {
    let Some((page_scheme, page_host)) = page.split_once("://") else { return false };
    let Some((own_scheme, own_host)) = own.split_once("://") else { return false };

    // Behind a proxy that ends TLS and is not trusted, a request over HTTPS arrives as one over HTTP.
    let default_port = match page_scheme {
        "https" => ":443",
        "http" if own_scheme == "http" => ":80",
        _ => return false,
    };
    page_host.eq_ignore_ascii_case(own_host.trim_suffix(default_port))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    fn is_foreign(site: Option<&'static str>, origin: Option<&'static str>, own: &str) -> bool {
        let mut headers = HeaderMap::new();
        for (name, value) in [("sec-fetch-site", site), ("origin", origin)] {
            if let Some(value) = value {
                headers.insert(name, HeaderValue::from_static(value));
            }
        }
        is_from_other_origin(&headers, || own.to_owned())
    }

    #[test]
    fn fetch_metadata_decides_before_the_origin() {
        let own = "https://app.test";
        assert!(!is_foreign(Some("same-origin"), Some("null"), own));
        assert!(!is_foreign(Some("none"), None, own));
        assert!(is_foreign(Some("same-site"), None, own));
        assert!(is_foreign(Some("cross-site"), Some("https://app.test"), own));
        assert!(!is_foreign(None, None, own));
    }

    #[test]
    fn without_fetch_metadata_the_origin_must_be_the_requested_one() {
        for (page, own, expected) in [
            ("https://app.test", "https://App.test:443", false),
            ("http://app.test:8080", "http://app.test:8080", false),
            ("https://app.test", "http://app.test", false),
            ("http://app.test", "https://app.test", true),
            ("https://app.test:8443", "https://app.test", true),
            ("https://blog.app.test", "https://app.test", true),
            ("capacitor://app.test", "https://app.test", true),
            ("null", "https://app.test", true),
        ] {
            assert_eq!(is_foreign(None, Some(page), own), expected, "{page} at {own}");
        }
    }
}
