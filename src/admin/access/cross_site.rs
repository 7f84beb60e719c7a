//! Detects requests that a browser sends on behalf of another site: CSRF and DNS rebinding.

use std::net::IpAddr;

use axum::http::{HeaderMap, HeaderName, Method, header};

const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const SEC_FETCH_MODE: HeaderName = HeaderName::from_static("sec-fetch-mode");
/// What a page may send to another origin without a CORS preflight.
const FORM_MEDIA_TYPES: [&str; 3] =
    ["application/x-www-form-urlencoded", "multipart/form-data", "text/plain"];

/// A request that a browser sent on behalf of another site.
#[derive(Debug, thiserror::Error)]
pub(super) enum CrossSite {
    #[error("The Host header is not allowed: found {0:?}, wanted localhost or an address.")]
    Host(String),
    #[error("Cross-origin requests are not allowed, and this one is from {0:?}.")]
    Origin(String),
    #[error(
        "A page on another origin sent this request, possibly with the user's session. If that page is yours, \
         send `Content-Type: application/json`, and allow its origin in the CORS settings of your proxy."
    )]
    Forgeable,
}

/// A browser on this machine can reach the loopback listener from any page. `Origin` reveals a page of
/// another site, and `Host` reveals one whose DNS name was rebound to this machine.
pub(super) fn check_loopback(headers: &HeaderMap) -> Result<(), CrossSite> {
    let host = header_text(headers, header::HOST).unwrap_or_default();
    let name = host
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok())
        .map_or(&*host, |(name, _)| name);
    let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    if !(host.is_empty() || is_address || name.eq_ignore_ascii_case("localhost")) {
        return Err(CrossSite::Host(host));
    }
    check_origin(headers, &format!("http://{host}"))
}

pub(super) fn check_remote(
    method: &Method,
    headers: &HeaderMap,
    has_certificate: bool,
) -> Result<(), CrossSite> {
    // A browser presents its certificate regardless of which page makes the request.
    if has_certificate {
        let host = header_text(headers, header::HOST).unwrap_or_default();
        check_origin(headers, &format!("https://{host}"))?;
    }
    if is_forgeable(method, headers) {
        return Err(CrossSite::Forgeable);
    }
    Ok(())
}

/// Whether any page could have made a browser send this change. A proxy such as oauth2-proxy turns a session
/// cookie into a token, so a valid token does not prove that the page had it.
fn is_forgeable(method: &Method, headers: &HeaderMap) -> bool {
    if method != Method::POST || !is_from_other_origin(headers) {
        return false;
    }

    // Other media types, like other methods, need a CORS preflight, by which the proxy has allowed the page.
    let content_type = header_text(headers, header::CONTENT_TYPE).unwrap_or_default().to_ascii_lowercase();
    if !content_type.is_empty() && !FORM_MEDIA_TYPES.iter().any(|form| content_type.contains(form)) {
        return false;
    }

    // Without a cookie, a script may have brought its own token, unless its mode cannot send one.
    let mode = header_text(headers, SEC_FETCH_MODE);
    headers.contains_key(header::COOKIE) || mode.is_some_and(|mode| mode != "cors")
}

/// Prefers `Sec-Fetch-Site`, because a proxy may have replaced `Host`. Browsers send it only over HTTPS.
fn is_from_other_origin(headers: &HeaderMap) -> bool {
    if let Some(site) = header_text(headers, SEC_FETCH_SITE) {
        return site == "same-site" || site == "cross-site";
    }

    let Some(origin) = header_text(headers, header::ORIGIN) else { return false };
    let authority = origin.split_once("://").map(|(_, authority)| authority);
    authority != header_text(headers, header::HOST).as_deref()
}

fn check_origin(headers: &HeaderMap, console_origin: &str) -> Result<(), CrossSite> {
    match header_text(headers, header::ORIGIN) {
        Some(origin) if origin != console_origin => Err(CrossSite::Origin(origin)),
        _ => Ok(()),
    }
}

fn header_text(headers: &HeaderMap, name: HeaderName) -> Option<String> {
    headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cross_site_requests_are_rejected() {
        let is_accepted = |host: &str, origin: Option<&str>| {
            let mut headers = HeaderMap::new();
            headers.insert(header::HOST, host.parse().expect("a header value"));
            if let Some(origin) = origin {
                headers.insert(header::ORIGIN, origin.parse().expect("a header value"));
            }
            check_loopback(&headers).is_ok()
        };

        for (host, origin, expected) in [
            ("127.0.0.1:8201", None, true),
            ("[::1]:8201", None, true),
            ("localhost:8201", Some("http://localhost:8201"), true),
            ("localhost:8201", Some("https://shop.example"), false),
            ("localhost:8201", Some("http://localhost:3000"), false),
            ("localhost:8201", Some("null"), false),
            // DNS rebinding
            ("shop.example:8201", Some("http://shop.example:8201"), false),
            ("shop.example:8201", None, false),
        ] {
            assert_eq!(is_accepted(host, origin), expected, "{host} {origin:?}");
        }

        let headers =
            HeaderMap::from_iter([(header::ORIGIN, "https://shop.example".parse().expect("a header value"))]);
        assert!(check_origin(&headers, "https://node-1.internal:9443").is_err());
        assert!(check_origin(&headers, "https://shop.example").is_ok());
    }

    #[test]
    fn a_change_that_any_page_could_send_with_a_session_is_rejected() {
        let session = "cookie: session=1";
        for (method, site, mode, other_headers, is_accepted) in [
            // Forms and scripts of other origins
            ("POST", "same-site", "navigate", vec!["content-type: application/x-www-form-urlencoded"], false),
            ("POST", "cross-site", "navigate", vec![session, "content-type: multipart/form-data"], false),
            ("POST", "same-site", "no-cors", vec![], false),
            ("POST", "same-site", "cors", vec![session], false),
            ("POST", "same-site", "cors", vec![session, "content-type: Text/Plain; application/json"], false),
            // The console, and a link to it
            ("POST", "same-origin", "cors", vec![session], true),
            ("GET", "cross-site", "navigate", vec![session], true),
            // Pages that have passed a preflight
            ("POST", "same-site", "cors", vec![session, "content-type: application/json"], true),
            ("DELETE", "cross-site", "cors", vec![session], true),
            ("POST", "cross-site", "cors", vec![], true),
        ] {
            let lines = other_headers.iter().map(|line| line.split_once(": ").expect("a header"));
            let headers: HeaderMap = lines
                .chain([("sec-fetch-site", site), ("sec-fetch-mode", mode)])
                .map(|(name, value)| (name.parse().expect("a name"), value.parse().expect("a value")))
                .collect();

            let checked = check_remote(&method.parse().expect("a method"), &headers, false);

            assert_eq!(checked.is_ok(), is_accepted, "{method} {headers:?}");
        }
        assert!(check_remote(&Method::POST, &HeaderMap::new(), false).is_ok(), "only browsers are checked");
    }

    #[test]
    fn without_fetch_metadata_the_origin_decides() {
        for (origin, is_accepted) in
            [("http://console.example", true), ("http://blog.console.example", false), ("null", false)]
        {
            let headers = HeaderMap::from_iter([
                (header::HOST, "console.example".parse().expect("a value")),
                (header::ORIGIN, origin.parse().expect("a value")),
                (header::COOKIE, "session=1".parse().expect("a value")),
            ]);

            assert_eq!(check_remote(&Method::POST, &headers, false).is_ok(), is_accepted, "{origin}");
        }
    }
}
