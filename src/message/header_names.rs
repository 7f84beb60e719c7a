//! Header names that a service may mistake for others. Pure.
//!
//! CGI, WSGI and PHP pass headers on as variables, with `_` for every `-`; some servers also replace other
//! special characters. So a service may read a client's `X_Admin` as the `X-Admin` that the route removes.
//!
//! A few names also collide with a server's own variables. gunicorn cuts the value of `SCRIPT_NAME` off the
//! path, so a request that was routed as `/x/admin` is served as `/admin`.

use std::collections::BTreeSet;
use std::sync::Arc;

use http::HeaderName;

/// Letters, digits and `-`. A table, because every header name of every request is checked.
const IS_PLAIN: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte: u8 = 0;
    while byte < 128 {
        table[byte as usize] = byte.is_ascii_alphanumeric() || byte == b'-';
        byte += 1;
    }
    table
};

/// CGI turns this header into `HTTP_PROXY`, which sends a service's own requests to the client's proxy
/// (httpoxy).
pub const PROXY: &str = "proxy";
/// Some PHP frameworks serve the path in this header instead of the path that was routed.
pub const REWRITE_URL: &str = "x-rewrite-url";

/// Variables that describe the target, the client, the server or its proxy, as [`lookalike_of`] spells them.
/// A header that is itself written with `-`, such as Authelia's `Remote-User`, is an ordinary header.
const SERVER_VARIABLES: [&str; 19] = [
    "document-root",
    "document-uri",
    "http-proxy",
    "https-proxy",
    "path-info",
    "path-translated",
    "query-string",
    "remote-addr",
    "remote-host",
    "remote-ident",
    "remote-port",
    "remote-user",
    "request-method",
    "request-uri",
    "script-filename",
    "script-name",
    "server-name",
    "server-port",
    "server-protocol",
];

pub(super) fn is_plain(name: &str) -> bool {
    name.bytes().all(|byte| IS_PLAIN[usize::from(byte)])
}

/// The name that a service may read instead of this one. `None`: it is unambiguous.
///
/// - `name`: in lower case.
pub fn lookalike_of(name: &str) -> Option<String> {
    (!is_plain(name)).then(|| name.replace(|char: char| !char.is_ascii_alphanumeric(), "-"))
}

/// Whether a server may read this header as one of its own variables. Every route drops such a header.
pub fn is_server_variable(name: &HeaderName) -> bool {
    match lookalike_of(name.as_str()) {
        Some(mistaken_for) => SERVER_VARIABLES.contains(&mistaken_for.as_str()),
        None => matches!(name.as_str(), PROXY | REWRITE_URL),
    }
}

/// Decides which client headers are removed because a service may mistake them for others.
#[derive(Clone, Debug, Default)]
pub struct Lookalikes {
    /// Whether names with `_` may pass. By default they are removed, since most services read `_` as `-`.
    pub keeps_underscores: bool,
    /// Names that the gateway configuration reads, removes or sets. Names that may be mistaken for them are
    /// always removed.
    pub known: Arc<BTreeSet<String>>,
}

impl Lookalikes {
    /// Headers that the gateway always handles itself. Requests that imitate its other headers are rejected.
    const RESERVED_PREFIXES: [&str; 10] = [
        "content-",
        "grpc-",
        "http2-settings",
        "keep-alive",
        "max-forwards",
        "proxy-",
        "sec-websocket-",
        "x-real-ip",
        REWRITE_URL,
        "x-script-name",
    ];

    /// Whether this header is removed.
    pub fn drops(&self, name: &HeaderName) -> bool {
        let name = name.as_str();
        let Some(mistaken_for) = lookalike_of(name) else { return matches!(name, PROXY | REWRITE_URL) };
        if name.contains('_') && !self.keeps_underscores {
            return true;
        }

        self.known.contains(&mistaken_for)
            || SERVER_VARIABLES.contains(&mistaken_for.as_str())
            || Self::RESERVED_PREFIXES.iter().any(|prefix| mistaken_for.starts_with(prefix))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookalike_headers_are_dropped() {
        let known = Arc::new(["x-admin".to_owned()].into());
        let [dropping, keeping] = [false, true]
            .map(|keeps_underscores| Lookalikes { keeps_underscores, known: Arc::clone(&known) });

        for (name, dropped, dropped_of_kept) in [
            ("x-admin", false, false),
            ("content-type", false, false),
            ("my.header", false, false),
            ("x_admin", true, true),
            ("x.admin", true, true),
            ("content_type", true, true),
            ("proxy_authorization", true, true),
            ("x_real_ip", true, true),
            ("x.real.ip", true, true),
            ("script_name", true, true),
            ("path.info", true, true),
            ("x_script_name", true, true),
            ("x-rewrite-url", true, true),
            ("proxy", true, true),
            ("remote-user", false, false),
            ("script_name_id", true, false),
            ("my_header", true, false),
            ("x-my_header", true, false),
        ] {
            let name = HeaderName::from_static(name);
            assert_eq!((dropping.drops(&name), keeping.drops(&name)), (dropped, dropped_of_kept), "{name}");
        }
    }
}
