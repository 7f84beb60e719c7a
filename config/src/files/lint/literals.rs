//! Values that have a special meaning in another proxy, but are taken literally here.

use crate::findings::{Findings, ValuePath};
use crate::foreign_syntax::{self, UNSPECIFIED_ADDRESS};
use crate::reader::nearest;
use crate::route::Route;
use crate::template::Variable;
use crate::web_url::WebUrl;
use crate::yaml::{Node, Value};

/// What the value does, and what to write instead.
type Warning = Option<(&'static str, &'static str)>;

/// Where a check applies, and the check. The steps of a place are keys: `a|b` is either key, `*` is any, and
/// a last step `KEY` selects the keys of a map instead of its values. Lists need no step.
type Rule = (&'static str, fn(&str) -> Warning);

pub(super) const GATEWAY: &[Rule] = &[
    ("routes|route_defaults.body_bytes_max", body_limit),
    ("routes|route_defaults.upgrades", upgrade_protocol),
    ("routes.match|access.claims.*", wildcard),
    ("routes.access.scopes|any_scope", comma_list),
    ("routes|route_defaults.headers.request|response.set|always.*", empty_header),
    ("routes|route_defaults.headers.request|response.set|add|always.*", variable_as_value),
    ("routes.forward_auth.cache_by", header_wildcard),
    ("routes.partition.upstreams.KEY", catch_all_partition),
    ("routes|tcp_routes.ip_restriction.allow", unspecified_address),
    ("ip_restriction.allow", unspecified_address),
    ("issuers.*.service.cache_by", header_wildcard),
    ("issuers.*.issuer", discovery_url),
    ("issuers.*.audiences|types", wildcard),
    ("issuers.*.audiences", comma_list),
    ("issuers.*.login.scopes", comma_list),
    ("quotas.*.time_zone", fixed_offset),
    ("flags.*.tenants", wildcard),
    ("tenants.KEY", wildcard),
];

pub(super) const NODE: &[Rule] = &[
    ("limits.body_bytes_max", body_limit),
    ("http.trusted_proxies", unspecified_address),
    ("http.proxy_protocol.from", unspecified_address),
    ("access_log.file", log_destination),
    ("traces.url", collector_url),
];

pub(super) fn check(tree: &Node, rules: &[Rule], findings: &mut Findings<'_>) {
    for (place, rule) in rules {
        let steps: Vec<&str> = place.split('.').collect();
        visit(tree, &ValuePath::section(""), &steps, &mut |path, text| {
            if let Some((sentence, help)) = rule(text) {
                findings.warning(path, sentence, help);
            }
        });
    }
}

/// Reports a wildcard among the headers that the gateway must remove or replace. They would pass unchanged.
pub(super) fn check_protections(tree: &Node, findings: &mut Findings<'_>) {
    let mut check = |node: &Node, path: &ValuePath<'_>, place: &str, is_forwarded: bool| {
        let steps: Vec<&str> = place.split('.').collect();
        visit(node, path, &steps, &mut |path, name| match header_wildcard(name) {
            Some((sentence, help)) if is_forwarded => findings.unsafe_setting(path, sentence, help),
            Some((sentence, help)) => findings.warning(path, sentence, help),
            None => {}
        });
    };

    let root = ValuePath::section("");
    check(tree, &root, "route_defaults.headers.request|response.remove", true);
    check(tree, &root, "issuers.*.service.copy_headers", true);

    let Some(Value::List(routes)) = tree.get("routes").map(|routes| &routes.value) else { return };
    let section = ValuePath::section("routes");
    for (index, route) in routes.iter().enumerate() {
        let is_forwarded = ["upstream", "split", "partition"].iter().any(|key| route.get(key).is_some());
        check(route, &section.index(index), "headers.request|response.remove", is_forwarded);
        check(route, &section.index(index), "forward_auth.copy_headers", is_forwarded);
    }
}

pub(super) fn check_conditions(routes: &[Route], findings: &mut Findings<'_>) {
    let section = ValuePath::section("routes");
    for (index, route) in routes.iter().enumerate() {
        for found in foreign_syntax::conditions(&route.matches) {
            findings.warning(&section.index(index).key("match").key(&found.key), found.sentence, &found.help);
        }
    }
}

fn visit(node: &Node, path: &ValuePath<'_>, steps: &[&str], found: &mut dyn FnMut(&ValuePath<'_>, &str)) {
    match (&node.value, steps) {
        (Value::List(items), _) => {
            for (index, item) in items.iter().enumerate() {
                visit(item, &path.index(index), steps, found);
            }
        }
        (Value::Map(entries), ["KEY"]) => {
            entries.iter().for_each(|(key, _)| found(&path.key(&key.text), &key.text))
        }
        (Value::Map(entries), [step, rest @ ..]) => {
            for (key, value) in entries {
                if *step == "*" || step.split('|').any(|name| name == key.text) {
                    visit(value, &path.key(&key.text), rest, found);
                }
            }
        }
        (_, []) => node.as_text().into_iter().for_each(|text| found(path, text)),
        _ => {}
    }
}

/// In nginx and Traefik, 0 means no limit. Kong counts megabytes.
fn body_limit(text: &str) -> Warning {
    match text.parse::<u64>().ok()? {
        0 => Some((
            "A limit of 0 rejects every request that has a body.",
            "write `1024GiB` for the highest limit, or `0B` to reject all bodies",
        )),
        1..1024 => {
            Some(("A number without a unit counts bytes, not megabytes.", "add the unit `MiB`, `KiB` or `B`"))
        }
        _ => None,
    }
}

/// Any token is a valid protocol, so only likely mistakes get a warning.
fn upgrade_protocol(text: &str) -> Warning {
    const NO_CLIENT: &str = "Clients do not send this name in `Upgrade`, so it allows no upgrade.";
    let help = match text.to_ascii_lowercase().as_str() {
        "websocket" => return None,
        "ws" | "wss" | "socket.io" | "socketio" | "upgrade" | "all" | "any" => "write `websocket`",
        "spdy" => "write `spdy/3.1`",
        "grpc" | "http2" => "for gRPC and HTTP/2, set `protocol: http2` on the upstream",
        "sse" => "server-sent events need no upgrade",
        other if nearest(other, ["websocket"]).is_some() => "write `websocket`",
        _ => return None,
    };
    Some((NO_CLIENT, help))
}

fn wildcard(text: &str) -> Warning {
    (text == "*").then_some(("`*` is not a wildcard here, and matches only itself.", "list each value"))
}

fn catch_all_partition(text: &str) -> Warning {
    wildcard(text).map(|(sentence, _)| (sentence, "set `partition.default` for all other values"))
}

fn header_wildcard(name: &str) -> Warning {
    name.contains('*').then_some(("`*` is not a wildcard in a header name.", "list each header"))
}

fn comma_list(text: &str) -> Warning {
    // A distinguished name has commas too.
    (text.contains(',') && !text.contains('='))
        .then_some(("This is one value that contains a comma.", "write several values as a list: [a, b]"))
}

fn empty_header(text: &str) -> Warning {
    text.is_empty()
        .then_some(("An empty value sends an empty header.", "to drop the header, list it under `remove`"))
}

fn variable_as_value(text: &str) -> Warning {
    let mut names = text.split('{').skip(1).filter_map(|rest| Some(rest.split_once('}')?.0));
    names.any(|name| Variable::named(name).is_some()).then_some((
        "This value is sent literally, with its braces.",
        "write {template: \"…\"} to fill in variables",
    ))
}

fn unspecified_address(text: &str) -> Warning {
    matches!(text, "0.0.0.0" | "::").then_some(UNSPECIFIED_ADDRESS)
}

fn discovery_url(text: &str) -> Warning {
    text.ends_with("/.well-known/openid-configuration").then_some((
        "This is the discovery URL, but `issuer` must equal the `iss` claim of the tokens.",
        "copy the `issuer` field of the document at this URL",
    ))
}

fn fixed_offset(text: &str) -> Warning {
    let name = text.to_ascii_uppercase();
    let offset = name.strip_prefix("ETC/GMT").and_then(|offset| offset.parse::<i8>().ok());
    let sentence = match name.as_str() {
        "EST" | "MST" => "This zone has no daylight saving time.",
        _ if offset.is_some_and(|hours| hours != 0) => {
            "The sign of this zone is inverted: Etc/GMT+2 is two hours behind UTC."
        }
        _ => return None,
    };
    Some((sentence, "name a place, in the form America/New_York"))
}

fn log_destination(text: &str) -> Warning {
    let help = match text {
        "off" | "none" => "omit `access_log` to disable the access log",
        "-" | "stdout" => "omit `file` to log to standard output",
        "stderr" => "write /dev/stderr",
        _ if text.starts_with("syslog:") => "omit `file`, and forward standard output to syslog",
        _ => return None,
    };
    Some(("The access log is written to a file of this name.", help))
}

fn collector_url(text: &str) -> Warning {
    let url = WebUrl::parse(text).ok()?;
    let sentence = match url.port {
        4317 => "Port 4317 usually serves OTLP over gRPC, but spans are sent over HTTP.",
        _ if url.path == "/" => "Spans are posted to exactly this URL, and `/v1/traces` is not appended.",
        _ => return None,
    };
    Some((sentence, "write the whole OTLP/HTTP URL, such as http://collector:4318/v1/traces"))
}
