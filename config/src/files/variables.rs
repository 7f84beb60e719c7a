//! Detects values that the author expects a shell or another proxy to interpret: `${NAME}`, `$remote_addr`,
//! `~/data`. Nothing is expanded in a gateway configuration, because it must mean the same on every node. A
//! node file expands only `${NAME}`.

use crate::access::{BasicAccess, HtpasswdEntry};
use crate::diagnostic::limits::{push_bounded, truncate};
use crate::diagnostic::{Diagnostic, Position, Severity};
use crate::lookalike::{has_invisible_edge, is_in_typographic_quotes};
use crate::yaml::{Node, Value};

/// The longest name that is shown, in characters.
const NAME_CHARS_MAX: usize = 256;

/// The keys whose values name files. Elsewhere, `~` may start one of Kong's regular expressions.
const FILE_KEYS: [&str; 7] = ["ca", "certificate", "client_ca", "data", "file", "files", "key"];

/// Variables of nginx. `$filter` and the like are not listed, because OData uses them literally.
const NGINX_NAMES: [&str; 15] = [
    "args",
    "binary_remote_addr",
    "connection_upgrade",
    "document_uri",
    "host",
    "hostname",
    "is_args",
    "msec",
    "query_string",
    "request",
    "scheme",
    "status",
    "time_iso8601",
    "time_local",
    "uri",
];
const NGINX_PREFIXES: [&str; 10] = [
    "arg_",
    "cookie_",
    "http_",
    "jwt_claim_",
    "proxy_",
    "remote_",
    "request_",
    "server_",
    "ssl_",
    "upstream_",
];
/// How placeholders of Envoy, Kong, Caddy and HAProxy start.
const PLACEHOLDERS: [&str; 8] = [
    "%DOWNSTREAM_",
    "%UPSTREAM_",
    "%REQ(",
    "$(headers",
    "$(uri_captures",
    "{http.request.",
    "{remote_host}",
    "%[src]",
];

/// What the file's parser expands.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expansion {
    Nothing,
    /// `${NAME}`.
    Environment,
}

/// Adds help to errors in values that contain a variable, and warns about valid values that contain one.
pub(crate) fn check(tree: &Node, expansion: Expansion, diagnostics: &mut Vec<Diagnostic>) {
    check_value("", tree, expansion, diagnostics);
}

fn check_value(key: &str, tree: &Node, expansion: Expansion, diagnostics: &mut Vec<Diagnostic>) {
    match &tree.value {
        Value::Text(text) => check_string(key, text, tree.position, expansion, diagnostics),
        Value::List(items) => {
            for item in items {
                check_value(key, item, expansion, diagnostics);
            }
        }
        Value::Map(entries) => {
            for (key, value) in entries {
                check_value(&key.text, value, expansion, diagnostics);
            }
        }
        _ => {}
    }
}

fn check_string(
    key: &str,
    text: &str,
    position: Position,
    expansion: Expansion,
    diagnostics: &mut Vec<Diagnostic>,
) {
    let Some((found, expected, help)) = describe(key, text, expansion) else { return };

    // A value that is already reported gets only the help.
    let Position { line, column } = position;
    let reported =
        diagnostics.iter_mut().find(|diagnostic| (diagnostic.line, diagnostic.column) == (line, column));
    if let Some(reported) = reported {
        reported.help = Some(help);
        return;
    }

    let diagnostic = Diagnostic::error(position, "", found, expected);
    push_bounded(diagnostics, Diagnostic { severity: Severity::Warning, help: Some(help), ..diagnostic });
}

/// What was found, what is expected, and the help. Only a name is quoted: the rest of the value may be a
/// secret.
fn describe(key: &str, text: &str, expansion: Expansion) -> Option<(String, &'static str, String)> {
    if expansion == Expansion::Environment && text.contains("${") {
        return None;
    }
    // `$` separates the fields of a password hash.
    if key == "users" && is_htpasswd(text) {
        return None;
    }

    if let Some(name) = first(text) {
        let name = truncate(name, NAME_CHARS_MAX);
        let help = match expansion {
            Expansion::Environment => format!("write `${{{name}}}` to expand it"),
            Expansion::Nothing => format!(
                "variables are not expanded; preprocess the file, for example with `envsubst`, \
                 or give a `secret` as `{{env: {name}}}`"
            ),
        };
        return Some((format!("the variable {name}"), "its value", help));
    }

    if let Some(name) = proxy_variable(text) {
        let help = proxy_variable_help(key, name);
        return Some((
            format!("the variable {}", truncate(name, NAME_CHARS_MAX)),
            "a literal value",
            format!("variables are not expanded; {help}"),
        ));
    }

    if text.starts_with("~/") && FILE_KEYS.contains(&key) {
        let help = "`~` is not expanded, so this names a directory called `~`; write the full path";
        return Some((
            "a path that starts with `~`".to_owned(),
            "an absolute or relative path",
            help.to_owned(),
        ));
    }

    if has_invisible_edge(text) {
        let found = "a no-break space or an invisible character at the start or end";
        return Some((found.to_owned(), "the value alone", "type the value again".to_owned()));
    }

    if is_in_typographic_quotes(text) {
        let help = "they become part of the value; replace them with \"";
        return Some(("typographic quotes".to_owned(), "plain quotes", help.to_owned()));
    }
    None
}

/// What to write instead of another proxy's variable `name`, in the value of `key`.
fn proxy_variable_help(key: &str, name: &str) -> &'static str {
    match name {
        "$host" | "$http_host" if key.eq_ignore_ascii_case("host") => {
            "a redirect keeps the host by default, and an upstream receives it with `preserve_host: true`"
        }
        "$http_upgrade" | "$connection_upgrade" => "set `upgrades: [websocket]` on the route instead",
        "$remote_addr" => "in a header, write {template: \"{client_address}\"}",
        "$request_uri" => {
            "a redirect keeps the path and query; in a header, write {template: \"{request_uri}\"}"
        }
        _ if name.len() == 2 => {
            "name the group, as in `(?<id>[0-9]+)`, and write {id} in a template, such as `rewrite.template`"
        }
        _ => {
            "upstreams already receive `x-forwarded-for` with the client's address, `x-forwarded-proto`, \
             `x-forwarded-host` and `x-request-id`, and a `template` can reuse parts of the request"
        }
    }
}

/// Whether `text` has a valid htpasswd entry, or only comments.
fn is_htpasswd(text: &str) -> bool {
    let mut entries = HtpasswdEntry::parse_file(text).take(BasicAccess::USERS_MAX).peekable();
    entries.peek().is_none() || entries.any(|(_, entry)| entry.is_ok())
}

/// The first variable of another proxy in `text`, or a capture group as in `/$1`.
fn proxy_variable(text: &str) -> Option<&str> {
    let nginx = text.match_indices('$').find_map(|(at, _)| {
        let rest = &text[at + 1..];
        let name = &rest[..rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(rest.len())];
        let is_capture = matches!(name.as_bytes(), [b'1'..=b'9']) && text[..at].ends_with('/');
        let is_known =
            NGINX_NAMES.contains(&name) || NGINX_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        (is_capture || is_known).then(|| &text[at..=at + name.len()])
    });
    nginx.or_else(|| PLACEHOLDERS.into_iter().find(|start| text.contains(start)))
}

/// The name of the first variable in `text`: `${NAME}`, or `$NAME` in capitals, as `$HOME`.
pub(crate) fn first(text: &str) -> Option<&str> {
    text.match_indices('$').find_map(|(at, _)| {
        let rest = &text[at + 1..];
        let (rest, braced) = rest.strip_prefix('{').map_or((rest, false), |rest| (rest, true));
        let part = |c: char| c == '_' || c.is_ascii_uppercase() || (braced && c.is_ascii_lowercase());
        let end = rest.find(|c: char| !part(c) && !c.is_ascii_digit()).unwrap_or(rest.len());
        let name = &rest[..end];
        let ends = !braced || rest[end..].starts_with(['}', ':']);
        (name.len() > usize::from(!braced) && name.starts_with(part) && ends).then_some(name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_of_other_proxies_are_recognized() {
        for (text, name) in [
            ("for=$remote_addr;", Some("$remote_addr")),
            ("$scheme://$host", Some("$scheme")),
            ("/v2/$1", Some("$1")),
            ("%REQ(x-user)%", Some("%REQ(")),
            ("/odata/$metadata", None),
            ("costs $5", None),
            ("^/v1$", None),
        ] {
            assert_eq!(proxy_variable(text), name, "{text}");
        }
    }

    #[test]
    fn variables_are_distinguished_from_other_dollar_signs() {
        for (text, name) in [
            ("${REGION}", Some("REGION")),
            ("http://${host}:80", Some("host")),
            ("${PORT:-80}", Some("PORT")),
            ("$HOME/data", Some("HOME")),
            ("^/v1$", None),
            ("US$100", None),
            ("/a$b", None),
            ("a{2}$", None),
            ("${", None),
            ("${1}", None),
        ] {
            assert_eq!(first(text), name, "{text}");
        }
    }
}
