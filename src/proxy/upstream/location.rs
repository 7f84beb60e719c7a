//! Rewrites the URLs by which an endpoint refers to itself in `Location`, `Content-Location` and `Refresh`,
//! like nginx's `proxy_redirect default`. Pure.
//!
//! The result is a relative reference (RFC 9110 section 10.2.2). The client resolves it against the URL that
//! it requested, so it is right behind any load balancer and in a stored response.

use config::action::{NewPath, Scheme};
use config::path::Path;
use config::route::Route;
use http::header::{self, HeaderMap, HeaderValue};
use http::uri::Authority;

/// How the endpoint that responded may refer to itself.
pub(super) struct EndpointUrl<'a> {
    /// Its address, its name and the route's `rewrite.host`, each with an optional port.
    pub authorities: [Option<&'a [u8]>; 3],
    pub port: u16,
    /// Its own scheme, and the client's, which it reads from `X-Forwarded-Proto`. A URL with any other scheme
    /// asks for a change of scheme, and would redirect forever as a relative reference.
    pub schemes: [Scheme; 2],
}

pub(super) fn rewrite(headers: &mut HeaderMap, endpoint: &EndpointUrl<'_>, route: &Route) {
    // Comparing the few names of a response is cheaper than three lookups.
    if !headers.keys().any(|name| matches!(name.as_str(), "location" | "content-location" | "refresh")) {
        return;
    }

    for name in [header::LOCATION, header::CONTENT_LOCATION, header::REFRESH] {
        let Some(value) = headers.get_mut(&name) else { continue };
        let Ok(text) = std::str::from_utf8(value.as_bytes()) else { continue };
        let url_at = if name == header::REFRESH { refresh_url_at(text) } else { 0 };
        let (delay, url) = text.split_at(url_at);
        let Some(target) = endpoint.target_of(url) else { continue };
        if let Ok(rewritten) = HeaderValue::try_from(format!("{delay}{}", public_target(target, route))) {
            *value = rewritten;
        }
    }
}

/// Where the URL begins in a value such as `5; url=http://a/`.
fn refresh_url_at(text: &str) -> usize {
    text.to_ascii_lowercase().find("http").unwrap_or(0)
}

impl EndpointUrl<'_> {
    /// The path, query and fragment of a URL that names the endpoint.
    fn target_of<'u>(&self, url: &'u str) -> Option<&'u str> {
        let (prefix, rest) = url.split_once("//")?;
        let scheme = match prefix {
            // `//host/path` has the endpoint's own scheme.
            "" => self.schemes[0],
            _ => {
                let name = prefix.strip_suffix(':')?;
                self.schemes.into_iter().find(|scheme| scheme.as_str().eq_ignore_ascii_case(name))?
            }
        };

        let (authority, target) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        if authority.contains('@') {
            return None;
        }
        let named: Authority = authority.parse().ok()?;
        let port = named.port_u16().unwrap_or(scheme.port());

        let is_named = |own: Authority| {
            own.host().eq_ignore_ascii_case(named.host())
                && (port == self.port || port == own.port_u16().unwrap_or(scheme.port()))
        };
        let mut own = self.authorities.into_iter().flatten().filter_map(|own| Authority::try_from(own).ok());
        own.any(is_named).then_some(target)
    }
}

/// The target under which a client reaches the endpoint's `target`: reverses `strip_prefix` and
/// `rewrite.prefix`.
fn public_target(target: &str, route: &Route) -> String {
    let new_path = route.rewrite.as_ref().and_then(|rewrite| rewrite.path.as_ref());
    let (public, internal) = match (&route.matches.path, new_path) {
        (Path::Prefix(matched), Some(NewPath::Prefix(new))) => (matched.as_str(), new.as_str()),
        _ => (route.prefix_to_strip().unwrap_or_default(), ""),
    };

    // The prefix must end at a segment boundary: `/v1` matches `/v1/a`, but not `/v10`.
    let below = target.strip_prefix(internal.trim_end_matches('/'));
    let target = match below.filter(|rest| rest.is_empty() || rest.starts_with(['/', '?', '#'])) {
        Some(rest) => {
            let mut text = String::new();
            message::paths::encode(public.trim_end_matches('/'), &mut text);
            text + rest
        }
        None => target.to_owned(),
    };

    match target.as_bytes() {
        // A browser would read what follows as a host. It ignores tabs, and reads `\` as `/`.
        [b'/', b'/' | b'\\' | b'\t', ..] => format!("/.{target}"),
        [b'/', ..] => target,
        _ => format!("/{target}"),
    }
}

#[cfg(test)]
mod tests {
    use config::action::Rewrite;
    use router::testing::route;

    use super::*;

    const ENDPOINT: EndpointUrl<'static> = EndpointUrl {
        authorities: [Some(b"[fd00::7]:8080"), Some(b"shop.svc:8080"), Some(b"shop.internal")],
        port: 8080,
        schemes: [Scheme::Http, Scheme::Http],
    };

    fn rewritten(name: &'static str, value: &str, endpoint: &EndpointUrl<'_>, route: &Route) -> String {
        let mut headers = HeaderMap::new();
        headers.insert(name, value.parse().expect("a header value"));
        rewrite(&mut headers, endpoint, route);
        headers[name].to_str().expect("ASCII").to_owned()
    }

    #[test]
    fn a_url_that_names_the_endpoint_becomes_relative() {
        let route = route("shop", "/", "shop");
        for (name, value, expected) in [
            ("location", "http://shop.svc:8080/a/?b=//c#d", "/a/?b=//c#d"),
            ("location", "HTTP://Shop.Svc:8080", "/"),
            ("location", "http://shop.svc:8080?a", "/?a"),
            ("location", "//shop.svc:8080/a", "/a"),
            ("location", "http://[fd00::7]:8080/a", "/a"),
            ("location", "http://shop.internal/a", "/a"),
            ("location", "http://shop.internal:80/a", "/a"),
            ("location", "http://shop.internal:8080/a", "/a"),
            ("location", "http://shop.svc:8080//other.test", "/.//other.test"),
            ("location", "http://shop.svc:8080/\\other.test", "/./\\other.test"),
            ("content-location", "http://shop.svc:8080/a.json", "/a.json"),
            ("refresh", "5; URL=http://shop.svc:8080/a", "5; URL=/a"),
        ] {
            assert_eq!(rewritten(name, value, &ENDPOINT, &route), expected, "{value}");
        }
    }

    #[test]
    fn other_urls_are_unchanged() {
        let route = Route { strip_prefix: true, ..route("shop", "/shop", "shop") };
        for value in [
            "/a",
            "a//shop.svc:8080/",
            "/login?next=http://shop.svc:8080/a",
            "http://shop.svc:9090/a",
            "http://shop.svc/a",
            "http://shop.internal.other.test/a",
            "http://shop.internal@other.test/a",
            "https://shop.internal/a",
            "app://shop.internal/a",
        ] {
            assert_eq!(rewritten("location", value, &ENDPOINT, &route), value);
        }
    }

    #[test]
    fn the_endpoint_may_use_the_scheme_of_the_client() {
        let endpoint = EndpointUrl { schemes: [Scheme::Http, Scheme::Https], ..ENDPOINT };
        for value in ["https://shop.svc:8080/a", "https://shop.internal/a"] {
            assert_eq!(rewritten("location", value, &endpoint, &route("shop", "/", "shop")), "/a");
        }
    }

    #[test]
    fn the_prefix_of_the_route_is_restored() {
        let stripping = Route { strip_prefix: true, ..route("shop", "/shop", "shop") };
        let rewrite = Rewrite { path: Some(NewPath::Prefix("/v2".into())), host: None };
        let replacing = Route { rewrite: Some(Box::new(rewrite)), ..route("shop", "/shop", "shop") };
        for (route, target, expected) in [
            (&stripping, "/cart/", "/shop/cart/"),
            (&stripping, "/", "/shop/"),
            (&replacing, "/v2/cart", "/shop/cart"),
            (&replacing, "/v2?a", "/shop?a"),
            (&replacing, "/v22/cart", "/v22/cart"),
        ] {
            assert_eq!(public_target(target, route), expected);
        }
    }
}
