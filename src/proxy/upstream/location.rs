//! Rewrites the URLs by which an endpoint refers to itself in `Location`, `Content-Location` and `Refresh`,
//! like nginx's `proxy_redirect default`. With `restore_prefix`, that includes paths, and URLs of the requested
//! host. Pure.
//!
//! A URL of the endpoint becomes a relative reference (RFC 9110 section 10.2.2). The client resolves it against the URL that
//! it requested, so it is right behind any load balancer and in a stored response.

use config::action::Scheme;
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

/// - `request`: the headers that were forwarded, which name the host that the client has requested.
pub(super) fn rewrite(
    headers: &mut HeaderMap,
    endpoint: &EndpointUrl<'_>,
    request: &HeaderMap,
    route: &Route,
) {
    // Comparing the few names of a response is cheaper than three lookups.
    if !headers.keys().any(|name| matches!(name.as_str(), "location" | "content-location" | "refresh")) {
        return;
    }

    for name in [header::LOCATION, header::CONTENT_LOCATION, header::REFRESH] {
        let Some(value) = headers.get_mut(&name) else { continue };
        let Ok(text) = std::str::from_utf8(value.as_bytes()) else { continue };
        let url_at = if name == header::REFRESH { refresh_url_at(text) } else { 0 };
        let (delay, url) = text.split_at(url_at);

        let (origin, target) = match endpoint.target_of(url) {
            Some(target) if route.rewrite_location => ("", target),
            _ if route.restore_prefix && is_own(url, endpoint.schemes[1], request) => {
                AbsoluteUrl::parse(url).map_or(("", url), |it| url.split_at(url.len() - it.target.len()))
            }
            _ => continue,
        };
        if let Ok(rewritten) =
            HeaderValue::try_from(format!("{delay}{origin}{}", public_target(target, route)).into_bytes())
        {
            *value = rewritten;
        }
    }
}

/// Where the URL begins in a value such as `5; url=http://a/`.
fn refresh_url_at(text: &str) -> usize {
    let after_delay = text.trim_start_matches(|c: char| c.is_ascii_digit() || ".;, \t".contains(c));
    let has_name = after_delay.get(..3).is_some_and(|name| name.eq_ignore_ascii_case("url"));
    let url = if has_name { after_delay[3..].trim_start_matches([' ', '\t', '=']) } else { after_delay };
    text.len() - url.trim_start_matches(['\'', '"']).len()
}

/// A URL that names a host.
struct AbsoluteUrl<'u> {
    /// `None` in `//host/path`.
    scheme: Option<Scheme>,
    authority: Authority,
    /// The path, query and fragment.
    target: &'u str,
}

impl<'u> AbsoluteUrl<'u> {
    fn parse(url: &'u str) -> Option<Self> {
        let (prefix, rest) = url.split_once("//")?;
        let scheme = match prefix.to_ascii_lowercase().as_str() {
            "" => None,
            "http:" => Some(Scheme::Http),
            "https:" => Some(Scheme::Https),
            _ => return None,
        };

        let (authority, target) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        if authority.contains('@') {
            return None;
        }
        Some(Self { scheme, authority: authority.parse().ok()?, target })
    }
}

/// Whether `url` is a path from the root, or names the requested host and port. The default ports of both
/// schemes count as one, so that a redirect to HTTPS keeps its prefix too.
fn is_own(url: &str, client_scheme: Scheme, request: &HeaderMap) -> bool {
    let Some(AbsoluteUrl { scheme, authority, .. }) = AbsoluteUrl::parse(url) else {
        return url.starts_with('/') && !begins_with_host(url);
    };
    let port = |authority: &Authority, scheme: Scheme| authority.port_u16().filter(|it| *it != scheme.port());

    let hosts = ["host", "x-forwarded-host"].into_iter().filter_map(|name| request.get(name));
    hosts.filter_map(|host| Authority::try_from(host.as_bytes()).ok()).any(|host| {
        host.host().eq_ignore_ascii_case(authority.host())
            && port(&host, client_scheme) == port(&authority, scheme.unwrap_or(client_scheme))
    })
}

/// Whether a browser reads the start of `target` as a host. It ignores tabs, and reads `\` as `/`.
fn begins_with_host(target: &str) -> bool {
    matches!(target.as_bytes(), [b'/', b'/' | b'\\' | b'\t', ..])
}

impl EndpointUrl<'_> {
    /// The path, query and fragment of a URL that names the endpoint.
    fn target_of<'u>(&self, url: &'u str) -> Option<&'u str> {
        let AbsoluteUrl { scheme, authority: named, target } = AbsoluteUrl::parse(url)?;
        // `//host/path` has the endpoint's own scheme.
        let scheme = scheme.unwrap_or(self.schemes[0]);
        if !self.schemes.contains(&scheme) {
            return None;
        }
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
    let (matched, internal) = route.replaced_prefix().unwrap_or_default();
    let mut public = String::new();
    message::paths::encode(matched.trim_end_matches('/'), &mut public);

    // A prefix must end at a segment boundary: `/v1` matches `/v1/a`, but not `/v10`.
    let below = |prefix: &str| {
        let rest = target.strip_prefix(prefix.trim_end_matches('/'))?;
        (rest.is_empty() || rest.starts_with(['/', '?', '#'])).then_some(rest)
    };
    let target = match (below(internal), below(&public)) {
        // An application that knows its prefix, as Django does with `FORCE_SCRIPT_NAME`, has written it.
        (Some(rest), Some(shorter)) if route.restore_prefix && shorter.len() < rest.len() => {
            target.to_owned()
        }
        (Some(rest), _) => public + rest,
        (None, _) => target.to_owned(),
    };

    if begins_with_host(&target) {
        format!("/.{target}")
    } else if target.starts_with('/') {
        target
    } else {
        format!("/{target}")
    }
}

#[cfg(test)]
mod tests {
    use config::action::{NewPath, Rewrite};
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
        let request = HeaderMap::from_iter([(header::HOST, HeaderValue::from_static("www.test"))]);
        rewrite(&mut headers, endpoint, &request, route);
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
    fn restore_prefix_maps_only_the_urls_of_the_same_site() {
        let route = Route { strip_prefix: true, restore_prefix: true, ..route("shop", "/shop", "shop") };
        for (name, value, expected) in [
            ("location", "/login?next=http://a/", "/shop/login?next=http://a/"),
            ("location", "/", "/shop/"),
            ("location", "/shopping", "/shop/shopping"),
            ("location", "http://WWW.test:80/a", "http://WWW.test:80/shop/a"),
            ("location", "https://www.test", "https://www.test/shop"),
            ("location", "//www.test/a", "//www.test/shop/a"),
            ("location", "http://shop.internal/shop/a", "/shop/a"),
            ("refresh", "5; url='/http'", "5; url='/shop/http'"),
        ] {
            assert_eq!(rewritten(name, value, &ENDPOINT, &route), expected);
        }

        for value in [
            "/shop/login",
            "login",
            "?page=2",
            "//other.test/a",
            "/\\other.test",
            "http://www.test:8443/a",
            "http://www.test.other.test/a",
            "http://www.test@other.test/a",
            "app://www.test/a",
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
