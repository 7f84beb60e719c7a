//! Upstreams with `protocol: tcp`: which keys they have, and their own default.

use std::time::Duration;

use super::{Balance, Endpoint, HashBy, Protocol, Upstream, endpoint_url};
use crate::ids::UpstreamName;
use crate::reader::{Diagnostics, Fields};
use crate::section::{Partial, Section, names};

/// Any other key is an error, so a new key for HTTP cannot be accepted and then ignored.
const KEYS: [&str; 17] = [
    "endpoints",
    "endpoint_set",
    "quorum_loss_endpoint",
    "balance",
    "hash_balance_factor",
    "dns_refresh_interval",
    "retries_max",
    "eject_after",
    "eject_for",
    "eject_share",
    "health_check",
    "drained",
    "connect_timeout",
    "tunnel_idle_timeout",
    "long_lived_max",
    "protocol",
    "proxy_protocol",
];

impl Upstream {
    /// The default `tunnel_idle_timeout` with `protocol: tcp`. The connections of a pool are quiet for long.
    pub const TCP_IDLE_TIMEOUT: Duration = Duration::from_hours(1);

    /// An upstream with `protocol: tcp` and default settings.
    pub fn tcp(name: UpstreamName, endpoints: Vec<Endpoint>) -> Self {
        Self {
            protocol: Protocol::Tcp,
            tunnel_idle_timeout: Self::TCP_IDLE_TIMEOUT,
            ..Self::of(name, endpoints)
        }
    }
}

/// Validates an upstream with `protocol: tcp`, and fills in its default.
pub(super) fn check(upstream: &mut Partial<Upstream>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    upstream.tunnel_idle_timeout.get_or_insert(Upstream::TCP_IDLE_TIMEOUT);

    for key in names(&Upstream::keys()).into_iter().filter(|key| !KEYS.contains(key)) {
        let Some(value) = fields.get(key) else { continue };
        let help = match key {
            "tls" => "the gateway forwards the client's own TLS",
            "connections_max" => "limit connections with a `concurrent` quota on the route",
            "idle_timeout" => "set `tunnel_idle_timeout`",
            _ => "it applies only to HTTP",
        };
        value.report_key(diagnostics, format!("`{key}` with `protocol: tcp`"), format!("no `{key}`")).help =
            Some(help.to_owned());
    }

    if let Some(Balance::Hash(by)) = &upstream.balance
        && *by != HashBy::Address
        && let Some(value) = fields.get("balance")
    {
        value.report_key(diagnostics, "a hash key that needs HTTP", "`hash: address` with `protocol: tcp`");
    }
    if let Some(Some(check)) = &upstream.health_check
        && (check.path.is_some() || check.grpc.is_some())
        && let Some(value) = fields.get("health_check")
    {
        let expected = "no `path` or `grpc`; the check passes if a connection opens";
        value.report_key(diagnostics, "an HTTP check with `protocol: tcp`", expected);
    }
    if upstream.long_lived_max == Some(0)
        && let Some(value) = fields.get("long_lived_max")
    {
        value.report(diagnostics, "at least 1, because every TCP connection counts against it");
    }
    for value in ["endpoints", "drained"].into_iter().filter_map(|key| fields.get(key)) {
        if endpoint_url::has_scheme(value) {
            value.report(diagnostics, "`host:port` without a scheme, because of `protocol: tcp`");
        }
    }
}
