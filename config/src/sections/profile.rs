//! Profiles: the defaults for the keys that a route and its upstream leave out.
//!
//! A profile's values are not copied into the configuration, because routes of both profiles can share an
//! upstream. The methods here return the effective values.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::configuration::GatewayConfiguration;
use crate::http::parse_protocol;
use crate::ids::UpstreamName;
use crate::route::{Accept, Route};
use crate::route_defaults::DefaultKey;
use crate::section::Partial;
use crate::upstream::Upstream;

/// Long enough for two lost SYN packets, which a burst of connections causes at a server with a short
/// backlog.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const LONG_TIMEOUT: Duration = Duration::from_hours(1);

/// A set of defaults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Profile {
    /// For APIs: tight limits, and unusual requests are rejected.
    #[default]
    Strict,
    /// For applications that expect a plain reverse proxy.
    Transparent,
}

/// Declares the keys of an upstream whose default depends on the profile, with their strict defaults.
macro_rules! profile_keys {
    ($($variant:ident: $field:ident = $strict:expr,)+) => {
        /// A key of an upstream whose default depends on the route's profile.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum ProfileKey {
            $($variant,)+
        }

        impl ProfileKey {
            pub(crate) const WORDS: [(&str, Self); 6] = [$((stringify!($field), Self::$variant),)+];

            #[inline]
            fn has_strict_default(self, upstream: &Upstream) -> bool {
                match self {
                    $(Self::$variant => upstream.$field == $strict,)+
                }
            }

            /// Whether a file spells out the strict default, as in `preserve_host: false`.
            pub(crate) fn is_spelled_out(self, upstream: &Partial<Upstream>) -> bool {
                match self {
                    $(Self::$variant => upstream.$field == Some($strict),)+
                }
            }
        }
    };
}

profile_keys! {
    PreserveHost: preserve_host = false,
    ConnectTimeout: connect_timeout = Duration::from_secs(1),
    ResponseTimeout: response_timeout = Duration::from_secs(10),
    BodyIdleTimeout: body_idle_timeout = Duration::from_secs(30),
    TunnelIdleTimeout: tunnel_idle_timeout = Duration::from_mins(5),
    ConnectionsMax: connections_max = 256,
}

impl Profile {
    /// The YAML spelling of each variant.
    pub const WORDS: [(&str, Self); 2] = [("strict", Self::Strict), ("transparent", Self::Transparent)];

    /// Whether this profile replaces the upstream's value of `key`.
    #[inline]
    fn replaces(self, key: ProfileKey, upstream: &Upstream) -> bool {
        self == Self::Transparent
            && key.has_strict_default(upstream)
            && !upstream.ignore_profile.contains(&key)
    }

    /// Whether the upstream receives the client's `Host`. With a `credential` it does so only on request,
    /// because a client could direct the secret to another virtual host at the same address.
    #[inline]
    pub fn preserves_host(self, upstream: &Upstream) -> bool {
        upstream.preserve_host
            || (self.replaces(ProfileKey::PreserveHost, upstream) && upstream.credential.is_none())
    }

    #[inline]
    pub fn connect_timeout(self, upstream: &Upstream) -> Duration {
        if self.replaces(ProfileKey::ConnectTimeout, upstream) {
            CONNECT_TIMEOUT
        } else {
            upstream.connect_timeout
        }
    }

    #[inline]
    pub fn response_timeout(self, upstream: &Upstream) -> Duration {
        if self.replaces(ProfileKey::ResponseTimeout, upstream) {
            LONG_TIMEOUT
        } else {
            upstream.response_timeout
        }
    }

    #[inline]
    pub fn body_idle_timeout(self, upstream: &Upstream) -> Duration {
        if self.replaces(ProfileKey::BodyIdleTimeout, upstream) {
            LONG_TIMEOUT
        } else {
            upstream.body_idle_timeout
        }
    }

    #[inline]
    pub fn tunnel_idle_timeout(self, upstream: &Upstream) -> Duration {
        if self.replaces(ProfileKey::TunnelIdleTimeout, upstream) {
            LONG_TIMEOUT
        } else {
            upstream.tunnel_idle_timeout
        }
    }

    /// `None`: only the node's limit on open files applies.
    pub fn connections_max(self, upstream: &Upstream) -> Option<u32> {
        if self.replaces(ProfileKey::ConnectionsMax, upstream) {
            None
        } else {
            Some(upstream.connections_max)
        }
    }
}

impl Route {
    /// A route to an LLM API is never transparent: its meter must understand every request, and it has long
    /// timeouts of its own.
    #[inline]
    pub fn effective_profile(&self) -> Profile {
        if self.profile == Profile::Strict || self.meter.as_ref().is_some_and(|meter| meter.is_llm()) {
            return Profile::Strict;
        }
        self.profile
    }

    #[inline]
    fn is_transparent(&self) -> bool {
        self.effective_profile() == Profile::Transparent
    }

    /// Whether `accept` or the profile admits a path form or header name.
    #[inline]
    pub fn accepts(&self, what: Accept) -> bool {
        if what.is_in_profile() && !self.accept.iter().any(|it| it.is_in_profile()) {
            return self.is_transparent() && !self.ignore_defaults.contains(&DefaultKey::Accept);
        }
        self.accept.contains(&what)
    }

    /// Whether clients may upgrade to at least one protocol.
    #[inline]
    pub fn allows_upgrades(&self) -> bool {
        if !self.upgrades.is_empty() {
            return true;
        }

        // A meter cannot read a tunnel.
        self.is_transparent()
            && self.meter.is_none()
            && self.upstreams().next().is_some()
            && !self.ignore_defaults.contains(&DefaultKey::Upgrades)
    }

    /// Whether `upgrades` or the profile allows a protocol. Neither allows one that tunnels HTTP requests
    /// past the routes.
    pub fn allows_upgrade(&self, protocol: &str) -> bool {
        if !self.upgrades.is_empty() {
            return self.upgrades.iter().any(|name| name.eq_ignore_ascii_case(protocol));
        }

        // Some servers search the header for `h2c`, or accept draft names such as `h2-14`.
        let resembles_http2 = |name: &str| name.contains("h2c") || name.starts_with("h2-");
        self.allows_upgrades() && parse_protocol(protocol).is_ok_and(|name| !resembles_http2(&name))
    }

    /// The largest request body in bytes. `None`: the node's limit applies.
    #[inline]
    pub fn body_limit(&self) -> Option<u64> {
        match self.body_bytes_max {
            None if self.is_transparent() => Some(u64::MAX),
            own => own,
        }
    }

    /// How long a gRPC client may pause before the response begins. `None`: the node's
    /// `limits.body_idle_timeout`.
    pub fn grpc_idle_timeout(&self) -> Option<Duration> {
        match self.stream_idle_timeout {
            None if self.is_transparent() => Some(LONG_TIMEOUT),
            own => own,
        }
    }
}

impl GatewayConfiguration {
    /// The upstreams of the routes with `profile: transparent`. A name may repeat.
    pub fn transparent_upstreams(&self) -> impl Iterator<Item = &UpstreamName> {
        self.routes.iter().filter(|route| route.profile == Profile::Transparent).flat_map(Route::upstreams)
    }
}
