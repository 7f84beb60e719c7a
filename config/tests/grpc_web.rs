//! The key `grpc_web`.

use quorumgate_config::gateway::parse;

fn configuration(keys: &str) -> String {
    format!(
        "upstreams: {{one: {{endpoints: 'http://a'}}, two: {{endpoints: 'http://b', protocol: http2}}}}\n\
         routes: [{{name: r, access: public, match: {{path: /}}, grpc_web: true, {keys}}}]"
    )
}

#[test]
fn all_upstreams_of_the_route_need_http2() {
    for keys in [
        "upstream: one",
        "upstream: two, mirror: {upstream: one, percentage: 100%}",
        "respond: {status: 200}",
    ] {
        let errors = parse(&configuration(keys)).err().unwrap_or_default();
        assert!(errors.iter().any(|error| error.path == "routes[0].grpc_web"), "{keys}: {errors:?}");
    }
}
