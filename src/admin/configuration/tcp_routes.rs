//! Warnings about a change to `tcp_routes` that depend on the active revision or on the node file.

use std::collections::BTreeMap;

use config::gateway::{GatewayConfiguration, newly_passed_through};
use config::node::{HttpsFile, NodeFile};
use config::tcp_route::TcpRoute;

/// Per kind of warning.
const WARNINGS_MAX: usize = 5;

/// The listeners of a node file on which a TCP route does not do what it seems to, each with the reason.
#[derive(Clone, Debug, Default)]
pub struct PassthroughCaveats(BTreeMap<String, &'static str>);

impl PassthroughCaveats {
    pub fn of(file: &NodeFile) -> Self {
        const PLAINTEXT: &str = "serves plaintext HTTP, so the route gets no connections there";
        const MUTUAL: &str = "requires client certificates, but the route's clients need none";

        let requires_certificates = file.https.as_ref().is_some_and(HttpsFile::requires_client_certificates);
        let mut caveats = BTreeMap::new();
        if requires_certificates {
            caveats.insert("https".to_owned(), MUTUAL);
        }
        for (name, listener) in &file.listeners {
            if !listener.tls {
                caveats.insert(name.to_string(), PLAINTEXT);
            } else if requires_certificates || listener.client_ca.is_some() {
                caveats.insert(name.to_string(), MUTUAL);
            }
        }
        Self(caveats)
    }
}

pub fn warnings(
    before: &GatewayConfiguration,
    after: &GatewayConfiguration,
    caveats: &PassthroughCaveats,
) -> Vec<String> {
    let misplaced = after.tcp_routes.iter().filter_map(|route| {
        let (listener, caveat) =
            route.matches.listeners.iter().find_map(|it| caveats.0.get_key_value(it.as_str()))?;
        Some(format!("TCP route \"{}\" names the listener \"{listener}\", which {caveat}.", route.name))
    });

    let unprotected = newly_passed_through(before, after).into_iter().map(|(host, route)| {
        format!(
            "Connections for {host} now skip the checks of the HTTP route \"{route}\", which served that host. \
             The upstream of its TCP route must authenticate clients itself."
        )
    });

    let new: BTreeMap<_, _> = after.tcp_routes.iter().map(|route| (&route.name, route)).collect();
    let drained = before.tcp_routes.iter().filter_map(|old| {
        let is_renamed = |new: &&TcpRoute| new.matches == old.matches && new.action == old.action;
        let clients = match new.get(&old.name).copied().or_else(|| after.tcp_routes.iter().find(is_renamed)) {
            None => "",
            Some(new) if new.ip_restriction.is_some() && new.ip_restriction != old.ip_restriction => EXCLUDED,
            Some(_) if after.ip_restriction.is_some() && after.ip_restriction != before.ip_restriction => {
                EXCLUDED
            }
            Some(_) => return None,
        };
        Some(format!(
            "The open connections of TCP route \"{}\"{clients} are closed after `limits.drain_timeout`.",
            old.name
        ))
    });

    let warnings = unprotected.take(WARNINGS_MAX).chain(misplaced.take(WARNINGS_MAX));
    warnings.chain(drained.take(WARNINGS_MAX)).collect()
}

const EXCLUDED: &str = " whose clients the new IP lists exclude";

#[cfg(test)]
mod tests {
    use super::*;

    fn configuration(route: &str) -> GatewayConfiguration {
        let text = format!(
            "upstreams: {{u: {{endpoints: 'u:1', protocol: tcp}}}}\n\
             tcp_routes: [{{upstream: u, access: public, {route}}}]"
        );
        config::gateway::parse(&text).expect("it is valid").value
    }

    #[test]
    fn a_host_that_leaves_a_protected_route_gets_a_warning_once() {
        let after = configuration("name: a, match: {listeners: https, hosts: id.a.test}");
        let warned = |before: &GatewayConfiguration| {
            warnings(before, &after, &PassthroughCaveats::default()).concat().contains("id.a.test now skip")
        };
        for (matches, access, expected) in [
            ("path: /", "{api_keys: true}", true),
            ("path: /, hosts: '*.a.test'", "{api_keys: true}", true),
            ("path: /, hosts: id.a.test", "{api_keys: true}", true),
            ("path: /, hosts: b.test", "{api_keys: true}", false),
            ("path: /, scheme: http", "{api_keys: true}", false),
            ("path: /", "public", false),
        ] {
            let text = format!(
                "upstreams: {{shop: {{endpoints: 'shop:1'}}}}\n\
                 routes: [{{name: r, match: {{{matches}}}, upstream: shop, access: {access}}}]"
            );
            let mut before = config::gateway::parse(&text).expect("it is valid").value;
            assert_eq!(warned(&before), expected, "{text}");

            before.tcp_routes = after.tcp_routes.clone();
            assert!(!warned(&before), "{text}");
        }
    }

    #[test]
    fn a_change_that_closes_connections_gets_a_warning() {
        let before = configuration("name: a, match: {listeners: https, hosts: a.test}");
        for (after, expected) in [
            ("name: b, match: {listeners: https, hosts: b.test}", Some("\"a\" are closed")),
            (
                "name: a, match: {listeners: https, hosts: a.test}, ip_restriction: {deny: 10.0.0.1}",
                Some("IP lists"),
            ),
            ("name: b, match: {listeners: https, hosts: a.test}", None),
            ("name: a, match: {listeners: https, hosts: b.test}", None),
        ] {
            let found = warnings(&before, &configuration(after), &PassthroughCaveats::default()).concat();
            assert!(expected.map_or(found.is_empty(), |text| found.contains(text)), "{after}: {found}");
        }
    }
}
