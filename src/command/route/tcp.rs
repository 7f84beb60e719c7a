//! Matches a connection with the TCP routes, which come before any HTTP route of its listener.

use config::cost::Cost;
use config::gateway::GatewayConfiguration;
use config::listener::ListenerProtocol;
use config::tcp_route::TcpRoute;
use router::matching::tcp_table::TcpTable;

use super::explanation::{Explanation, OtherRoute};
use super::matching::{check_address, describe_charge};
use super::request::Request;

/// `None`: the gateway serves the connection as HTTP. The host of `request` is the TLS server name.
pub(super) fn explain(document: &GatewayConfiguration, request: &Request) -> Option<Explanation> {
    let listener = request.listener.as_ref().map_or(request.scheme.as_str(), |name| name.as_str());
    let host = request.host.as_deref().and_then(|host| host.split(':').next());
    let server_name = host.and_then(config::host::normalize);

    let table = TcpTable::new(document, |_, route| route);
    let winner = table.on_name(listener).and_then(|routes| routes.find(server_name.as_deref())).copied();
    let is_tcp = document.listener(listener).is_some_and(|it| it.protocol == ListenerProtocol::Tcp);
    if winner.is_none() && !is_tcp {
        return None;
    }

    let mut explanation = match winner {
        Some(route) => describe(document, route, request),
        None => Explanation {
            summary: "No TCP route matches, so the connection is closed".to_owned(),
            ..Explanation::default()
        },
    };
    let on_listener = |route: &&TcpRoute| route.matches.listeners.iter().any(|it| it.as_str() == listener);
    for route in document.tcp_routes.iter().filter(on_listener).filter(|route| Some(*route) != winner) {
        let name = server_name.as_deref().unwrap_or("no server name");
        let covers = |host: &String| host.strip_prefix('*').is_some_and(|domain| name.ends_with(domain));
        let reason = match winner {
            Some(winner) if route.matches.hosts.iter().any(covers) => {
                format!("{} takes precedence: its host is closer", winner.name)
            }
            _ => format!("hosts: found {name}, expected {}", route.matches.hosts.join(" or ")),
        };
        explanation.others.push(OtherRoute { route: route.name.to_string(), reason });
    }
    Some(explanation)
}

fn describe(document: &GatewayConfiguration, route: &TcpRoute, request: &Request) -> Explanation {
    let by = if route.matches.hosts.is_empty() { "its listener" } else { "the TLS server name" };
    let mut summary = format!("The TCP route {} matches, by {by}", route.name);
    let mut charges = Vec::new();
    match check_address(document, route.ip_restriction.as_ref(), request.source) {
        Ok(()) => {
            let upstreams = Vec::from_iter(route.action.upstreams().map(ToString::to_string));
            summary += &format!(", and forwards the connection to {}", upstreams.join(" or "));
            let quotas = route.quotas.iter().filter_map(|name| document.quota(name.as_str()));
            charges.extend(quotas.map(|quota| describe_charge(&Cost::ONE, quota)));
        }
        Err(rejection) => summary += &format!(", but closes the connection: {rejection}"),
    }
    Explanation { route: Some(route.name.to_string()), summary, charges, ..Explanation::default() }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::super::explanation::render;
    use super::*;

    #[derive(Parser)]
    struct Arguments {
        #[command(flatten)]
        request: Request,
    }

    fn explained(arguments: &str) -> Option<String> {
        let text = "
listeners: {postgres: {port: 5432, protocol: tcp}, brokers: {port: 8883, protocol: tcp}}
upstreams: {u: {endpoints: 'u:1', protocol: tcp}}
quotas: {open: {key: all, concurrent: 90}}
tcp_routes:
  - {name: db, match: {listeners: postgres}, upstream: u, access: public, quotas: open, ip_restriction: {deny: 10.0.0.1}}
  - {name: any, match: {listeners: [https, brokers], hosts: '*.example'}, upstream: u, access: public}
  - {name: login, match: {listeners: https, hosts: id.example}, upstream: u, access: public}";
        let document = config::gateway::parse(text).expect("it is valid").value;
        let request = Arguments::parse_from(["explain"].into_iter().chain(arguments.split(' '))).request;
        explain(&document, &request).as_ref().map(render)
    }

    #[test]
    fn a_connection_is_explained_by_its_listener_and_server_name() {
        for (arguments, expected) in [
            (
                "--listener postgres",
                "The TCP route db matches, by its listener, and forwards the connection to u\n  \
                 charges open: cost 1, default limit 90 concurrent requests\n",
            ),
            (
                "--scheme https --host ID.example:443 --path /admin",
                "The TCP route login matches, by the TLS server name, and forwards the connection to u\n  \
                 not any: login takes precedence: its host is closer\n",
            ),
            (
                "--listener brokers --host a.test",
                "No TCP route matches, so the connection is closed\n  \
                 not any: hosts: found a.test, expected *.example\n",
            ),
        ] {
            assert_eq!(explained(arguments).as_deref(), Some(expected));
        }
        assert!(
            explained("--listener postgres --source 10.0.0.1").is_some_and(|it| it.contains("but closes"))
        );
    }

    #[test]
    fn other_hosts_and_plaintext_requests_are_left_to_the_http_routes() {
        assert_eq!(explained("--scheme https --host a.test --path /"), None);
        assert_eq!(explained("--host id.example --path /"), None);
    }
}
