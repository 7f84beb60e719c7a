//! Endpoint URLs, and the scheme that they select for their upstream.

use super::{Endpoint, Upstream, UpstreamTls};
use crate::host::split_port;
use crate::reader::{ConfigValue, Diagnostics, Expected};
use crate::section::{Partial, defaults};
use crate::yaml::Value;

const ENDPOINT_RULE: &str = "a URL such as http://10.0.0.1:8080";

/// `http://host`, `http://host:port`, `http://[address]:port`, the same with `https`, or `host:port`. A
/// trailing `/` is allowed.
pub(super) fn parse_endpoint(text: &str) -> Result<Endpoint, Expected> {
    let invalid = || Expected::from(ENDPOINT_RULE);
    if is_unix_socket(text) {
        return Err(invalid().with_help(
            "Unix sockets are not supported; make the server listen on a loopback port, as with \
             `gunicorn --bind 127.0.0.1:8000`, and write http://127.0.0.1:8000",
        ));
    }

    let (scheme, rest) = split_scheme(text);
    let default_port = match scheme.as_deref() {
        // The SRV records supply the port.
        None if Endpoint::is_service(rest) => Some(80),
        None => None,
        Some("tcp") => return Err(invalid().with_help("write host:port, and set `protocol: tcp`")),
        Some("http") => Some(80),
        Some("https") => Some(443),
        Some("grpc" | "grpcs" | "h2c") => {
            return Err(invalid().with_help("write http:// or https://, and set `protocol: http2`"));
        }
        Some("ws" | "wss") => {
            return Err(invalid()
                .with_help("write http:// or https://, and set `upgrades: [websocket]` on the route"));
        }
        Some(_) => return Err(invalid()),
    };

    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let (host, port) = split_port(authority).ok_or_else(invalid)?;
    if !path.is_empty() {
        let help = format!("an endpoint has no base path; set `rewrite.prefix` on the route to add /{path}");
        return Err(invalid().with_help(help));
    }
    if Endpoint::is_service(host) && port.is_some() {
        return Err(invalid().with_help("remove the port, which the SRV records supply"));
    }

    let port =
        port.or(default_port).ok_or_else(|| invalid().with_help("add http:// or https://, or a port"))?;
    Ok(Endpoint::new(host, port))
}

/// Whether `text` names a Unix socket as nginx, Caddy, HAProxy or Docker would. `unix:8000` is a host and a
/// port.
fn is_unix_socket(text: &str) -> bool {
    let (scheme, rest) = split_scheme(text);
    scheme.is_some_and(|scheme| scheme.ends_with("unix"))
        || rest.starts_with('/')
        || ["unix//", "unix@"].iter().any(|prefix| rest.starts_with(prefix))
        || rest.strip_prefix("unix:").is_some_and(|path| !path.starts_with(|c: char| c.is_ascii_digit()))
}

/// The scheme in lower case, if there is one, and the rest.
fn split_scheme(text: &str) -> (Option<String>, &str) {
    text.split_once("://").map_or((None, text), |(scheme, rest)| (Some(scheme.to_ascii_lowercase()), rest))
}

/// Checks that the `endpoints` agree on a scheme, and turns on TLS for `https` ones. An endpoint without a
/// scheme follows the rest of its upstream. `has_tls`: the file has the key `tls`.
pub(super) fn check_scheme(
    upstream: &mut Partial<Upstream>,
    endpoints: &ConfigValue<'_>,
    has_tls: bool,
    diagnostics: &mut Diagnostics,
) {
    let urls: Vec<_> = urls(endpoints.value())
        .filter_map(|url| Some((split_scheme(url).0, parse_endpoint(url).ok()?)))
        .collect();
    let uses = |scheme: &str| urls.iter().any(|(written, _)| written.as_deref() == Some(scheme));

    if has_tls {
        if uses("http") {
            endpoints.report(diagnostics, "only https endpoints, because `tls` is set");
        }
    } else if uses("https") {
        upstream.tls = Some(Some(defaults::<UpstreamTls>()));
        if uses("http") {
            endpoints.report(diagnostics, "either only http or only https endpoints");
        } else if urls.iter().any(|(_, endpoint)| Endpoint::is_service(&endpoint.host)) {
            endpoints
                .report(diagnostics, "`tls: {server_name: NAME}` for an https endpoint with a DNS SRV name");
        }
    } else if urls.iter().any(|(scheme, endpoint)| scheme.is_none() && matches!(endpoint.port, 443 | 8443)) {
        endpoints.report(diagnostics, "a scheme, because this port usually serves TLS").help =
            Some("add https:// or http://".into());
    }
}

/// Whether one of the `endpoints` is written with a scheme.
pub(super) fn has_scheme(endpoints: &ConfigValue<'_>) -> bool {
    urls(endpoints.value()).any(|url| split_scheme(url).0.is_some() && parse_endpoint(url).is_ok())
}

/// The URLs of `endpoints`, as they are written.
fn urls(endpoints: &Value) -> impl Iterator<Item = &String> {
    let nodes = match endpoints {
        Value::List(nodes) => nodes.iter().map(|node| &node.value).collect(),
        single => vec![single],
    };
    nodes.into_iter().filter_map(|node| match node {
        Value::Text(text) => Some(text),
        Value::Map(entries) => entries.iter().find_map(|(key, node)| match &node.value {
            Value::Text(text) if key.text == "url" => Some(text),
            _ => None,
        }),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gateway::{self, GatewayConfiguration};
    use crate::upstream::tests::parse;

    #[test]
    fn endpoints_are_hosts_with_a_port() {
        let endpoint = |text| parse_endpoint(text).ok().map(|it| (it.host, it.port));
        assert_eq!(endpoint("http://127.0.0.1:9001"), Some(("127.0.0.1".into(), 9001)));
        assert_eq!(endpoint("http://echo.local/"), Some(("echo.local".into(), 80)));
        assert_eq!(endpoint("http://[::1]:81"), Some(("::1".into(), 81)));
        assert_eq!(endpoint("HTTPS://a"), Some(("a".into(), 443)));
        assert_eq!(endpoint("unix:8000"), Some(("unix".into(), 8000)));
        assert_eq!(endpoint("echo:1"), Some(("echo".into(), 1)));
        assert!(endpoint("http://_web._tcp.shop.internal").is_some());
        for text in ["", "http://", "ftp://a", "https://", "http://a:0", "http://a:+1", "http://[::1"] {
            assert_eq!(endpoint(text), None, "{text}");
        }
    }

    #[test]
    fn common_errors_come_with_help() {
        for (upstream, expected) in [
            ("endpoints: 'http://a/api'", "`rewrite.prefix`"),
            ("endpoints: 'grpc://a:1'", "`protocol: http2`"),
            ("endpoints: 'ws://a:1'", "`upgrades: [websocket]`"),
            ("endpoints: 'http://_web._tcp.a:81'", "remove the port"),
            ("endpoints: 'unix:/run/gunicorn.sock'", "loopback port"),
            ("endpoints: 'http://unix:/run/gunicorn.sock:/'", "loopback port"),
            ("endpoints: 'unix:///run/gunicorn.sock'", "loopback port"),
            ("endpoints: /run/gunicorn.sock", "loopback port"),
            ("endpoints: shop", "add http://"),
            ("endpoints: 'a:443'", "add https://"),
            ("endpoints: 'https://_web._tcp.a'", "server_name"),
        ] {
            let errors = parse(upstream).expect_err(upstream);
            assert!(errors.contains(expected), "{upstream}: {errors}");
        }
    }

    #[test]
    fn an_endpoint_without_a_scheme_follows_its_upstream() {
        for (upstream, has_tls) in [
            ("endpoints: 'a:81'", false),
            ("endpoints: 'a:443', tls: {ca: ca.pem}", true),
            ("endpoints: ['a:443', 'https://b']", true),
        ] {
            assert_eq!(parse(upstream).expect(upstream).upstreams[0].tls.is_some(), has_tls, "{upstream}");
        }
    }

    #[test]
    fn https_without_a_ca_is_stored_and_exported() {
        let configuration = parse("endpoints: 'https://a'").expect("it is valid");
        assert_eq!(configuration.upstreams[0].tls.as_ref().map(|tls| &tls.ca), Some(&None));
        let stored = GatewayConfiguration::from_canonical_json(&configuration.to_canonical_json());
        assert_eq!(stored.as_ref(), Ok(&configuration));
        let exported = gateway::parse(&crate::export::to_yaml(&configuration)).expect("it is valid");
        assert_eq!(exported.value, configuration);
    }
}
