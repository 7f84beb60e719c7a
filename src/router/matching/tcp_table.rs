//! Finds the TCP route of a connection, by its listener and its TLS server name. Pure.

use std::collections::BTreeMap;

use config::gateway::GatewayConfiguration;
use config::ids::RouteName;
use config::tcp_route::TcpRoute;

use crate::manager::ListenerId;

/// The TCP routes of one revision, each with a value.
#[derive(Debug)]
pub struct TcpTable<T> {
    listeners: BTreeMap<Box<str>, ListenerRoutes<T>>,
    by_name: BTreeMap<RouteName, T>,
}

/// The TCP routes of one listener.
#[derive(Debug)]
pub struct ListenerRoutes<T> {
    /// `None`: the listener belongs to the node file.
    configured: Option<ListenerId>,
    /// The route without `hosts`, which is then the only one.
    unconditional: Option<T>,
    /// A wildcard is stored without its `*`.
    hosts: BTreeMap<Box<str>, T>,
}

impl<T: Clone> TcpTable<T> {
    /// `value` gets each route with its index.
    pub fn new<'c>(
        configuration: &'c GatewayConfiguration,
        mut value: impl FnMut(usize, &'c TcpRoute) -> T,
    ) -> Self {
        let mut table = Self { listeners: BTreeMap::new(), by_name: BTreeMap::new() };
        for (index, route) in configuration.tcp_routes.iter().enumerate() {
            let value = value(index, route);
            for name in &route.matches.listeners {
                let routes = table.listeners.entry(name.as_str().into()).or_insert_with(|| ListenerRoutes {
                    configured: configuration.listener(name.as_str()).map(ListenerId::of),
                    unconditional: None,
                    hosts: BTreeMap::new(),
                });
                if route.matches.hosts.is_empty() {
                    routes.unconditional = Some(value.clone());
                }
                for host in &route.matches.hosts {
                    routes.hosts.insert(host.trim_start_matches('*').into(), value.clone());
                }
            }
            table.by_name.insert(route.name.clone(), value);
        }
        table
    }
}

impl<T> TcpTable<T> {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    pub fn get(&self, name: &RouteName) -> Option<&T> {
        self.by_name.get(name)
    }

    /// The routes of the listener with this name in this revision. `None`: it has none.
    pub fn on_name(&self, listener: &str) -> Option<&ListenerRoutes<T>> {
        self.listeners.get(listener)
    }

    /// The routes for the connections of one socket. `configured` is `None` for a listener of the node file,
    /// which does not get the routes of its namesake in the configuration.
    pub fn on(&self, listener: &str, configured: Option<&ListenerId>) -> Option<&ListenerRoutes<T>> {
        self.on_name(listener).filter(|routes| routes.configured.as_ref() == configured)
    }
}

impl<T> ListenerRoutes<T> {
    /// Whether the route depends on the ClientHello.
    pub fn needs_server_name(&self) -> bool {
        self.unconditional.is_none()
    }

    /// The route without `hosts`, or else the one with the closest host for a normalized server name.
    pub fn find(&self, server_name: Option<&str>) -> Option<&T> {
        self.unconditional.as_ref().or_else(|| {
            let name = server_name?;
            let mut domains = name.match_indices('.').map(|(dot, _)| &name[dot..]);
            self.hosts.get(name).or_else(|| domains.find_map(|domain| self.hosts.get(domain)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn configuration() -> GatewayConfiguration {
        let text = "
listeners: {postgres: {port: 5432, protocol: tcp}}
upstreams: {u: {endpoints: 'u:1', protocol: tcp}}
tcp_routes:
  - {name: wide, match: {listeners: https, hosts: '*.example'}, upstream: u, access: public}
  - {name: narrow, match: {listeners: https, hosts: '*.b.example'}, upstream: u, access: public}
  - {name: exact, match: {listeners: https, hosts: a.b.example}, upstream: u, access: public}
  - {name: db, match: {listeners: postgres}, upstream: u, access: public}
";
        config::gateway::parse(text).expect("it is valid").value
    }

    #[test]
    fn the_closest_host_wins() {
        let configuration = configuration();
        let table = TcpTable::new(&configuration, |_, route| route.name.as_str());
        let routes = table.on("https", None).expect("it has routes");

        assert!(routes.needs_server_name());
        for (name, expected) in [
            (Some("a.b.example"), Some("exact")),
            (Some("x.a.b.example"), Some("narrow")),
            (Some("b.example"), Some("wide")),
            (Some("example"), None),
            (Some("notexample"), None),
            (None, None),
        ] {
            assert_eq!(routes.find(name).copied(), expected, "{name:?}");
        }
    }

    #[test]
    fn a_socket_gets_only_the_routes_of_its_own_listener() {
        let configuration = configuration();
        let table = TcpTable::new(&configuration, |_, route| route.name.as_str());
        let own = ListenerId::of(&configuration.listeners[0]);
        let moved = ListenerId { port: 5433, ..own.clone() };

        assert_eq!(table.on("postgres", Some(&own)).and_then(|routes| routes.find(None)), Some(&"db"));
        assert!(table.on("postgres", Some(&moved)).is_none() && table.on("postgres", None).is_none());
    }
}
