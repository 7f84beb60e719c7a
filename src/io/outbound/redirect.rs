//! Which redirects an outbound call follows. Pure.
//!
//! Only those within the origin: another host must receive neither the credentials nor the trust that the
//! operator gave to the configured one.

use config::web_url::WebUrl;
use http::{HeaderValue, Method, StatusCode};

pub const REDIRECTS_MAX: usize = 5;

/// Why a redirect is not followed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RedirectError {
    #[error("redirected to another origin, {0}; configure the new URL if you trust it")]
    OtherOrigin(String),
    #[error("redirected without a valid Location")]
    InvalidLocation,
    #[error("redirected more than {REDIRECTS_MAX} times")]
    TooMany,
}

/// Whether the request is repeated at the `Location`. After 301, 302 or 303, a POST would become a GET and
/// lose its body.
pub fn is_followed(method: &Method, status: StatusCode) -> bool {
    matches!(status.as_u16(), 307 | 308) || (method == Method::GET && matches!(status.as_u16(), 301..=303))
}

/// Resolves a `Location` against the URL that returned it (RFC 3986 section 5.2).
pub fn target(from: &WebUrl, location: Option<&HeaderValue>) -> Result<WebUrl, RedirectError> {
    let location = location.and_then(|value| value.to_str().ok()).ok_or(RedirectError::InvalidLocation)?;
    let location = location.split('#').next().unwrap_or_default();
    let base = from.path.split('?').next().unwrap_or_default();
    let has_scheme = location.split(['/', '?']).next().is_some_and(|first| first.contains(':'));
    let text = if has_scheme {
        location.to_owned()
    } else if location.starts_with("//") {
        format!("{}:{location}", from.scheme())
    } else if location.starts_with('/') {
        format!("{}{location}", from.origin())
    } else if location.starts_with('?') {
        format!("{}{base}{location}", from.origin())
    } else {
        format!("{}{}", from.origin(), merge(base, location))
    };
    let url = WebUrl::parse(&text).map_err(|_| RedirectError::InvalidLocation)?;
    if url.has_origin_of(from) { Ok(url) } else { Err(RedirectError::OtherOrigin(url.origin())) }
}

/// Appends a relative reference to the directory of `base`.
fn merge(base: &str, mut relative: &str) -> String {
    fn parent(path: &str) -> &str {
        path.rsplit_once('/').map_or("", |(parent, _)| parent)
    }
    let mut directory = parent(base);
    loop {
        match relative.split_once('/') {
            Some((".", rest)) => relative = rest,
            Some(("..", rest)) => {
                directory = parent(directory);
                relative = rest;
            }
            _ => return format!("{directory}/{relative}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn follow(location: &'static str) -> Result<String, RedirectError> {
        let from = WebUrl::parse("https://id.test/realm/a/old?v=1").expect("a URL");
        target(&from, Some(&HeaderValue::from_static(location))).map(|url| url.path)
    }

    #[test]
    fn every_form_of_location_is_resolved() {
        for (location, path) in [
            ("https://ID.test:443/keys#top", "/keys"),
            ("//id.test/keys", "/keys"),
            ("/keys?from=https://a", "/keys?from=https://a"),
            ("?v=2", "/realm/a/old?v=2"),
            ("keys", "/realm/a/keys"),
            ("./../keys", "/realm/keys"),
        ] {
            assert_eq!(follow(location).as_deref(), Ok(path), "{location}");
        }
    }

    #[test]
    fn another_scheme_host_or_port_is_not_followed() {
        for location in ["http://id.test/keys", "//other.test/keys", "https://id.test:8443/keys"] {
            assert_matches!(follow(location), Err(RedirectError::OtherOrigin(_)), "{location}");
        }
        assert_eq!(follow("https://id.test@other.test/"), Err(RedirectError::InvalidLocation));
    }
}
