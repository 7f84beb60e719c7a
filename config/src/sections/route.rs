//! Routes: which requests they match, who may send them, which quotas they charge, and how they are handled.

pub(crate) mod charges;
mod protections;

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::access::{AccessKind, ForwardAuth};
use crate::action::{Action, Mirror, NewPath, Partition, PartitionBy, Respond, Rewrite};
use crate::cache::Cache;
use crate::contract::{RouteContract, route_contract};
use crate::cors::Cors;
use crate::cost::{OnDisconnect, StatusOrClass, StatusPattern};
use crate::declare::section;
use crate::expressions::{NamedExpressions, Rules, named_expressions, rules};
use crate::flag::FlagName;
use crate::headers::{Headers, RewriteCookies};
use crate::http::parse_protocol;
use crate::ids::{RouteName, UpstreamName};
use crate::ip_restriction::IpRestriction;
use crate::kind::{Boolean, DurationIn, Kind, Number, Size, Words, list, name, text, texts, timeout};
use crate::lifecycle::Lifecycle;
use crate::meter::Meter;
use crate::path::Path;
use crate::profile::Profile;
use crate::response::{Compression, ErrorResponse, RateLimitHeaders};
use crate::route_defaults::DefaultKey;
use crate::section::{exactly_one, section};
use crate::slo::Objectives;

use self::charges::Charges;
pub use self::charges::{Charge, QuotaChoice};
pub use self::protections::{MissingAccess, Protections, Upgrades, has_rules_of};
pub use crate::access::Access;
pub use crate::matching::{Condition, Match};

section! {
    /// One route.
    stored pub struct Route {
        /// The route's name in logs and metrics.
        name: RouteName = name(RouteName::parse).required(),
        /// Which requests the route matches.
        matches as "match": Match = section().required(),
        /// Among the matching routes, the highest priority wins, then the most specific match.
        priority: i16 = Number(-Self::PRIORITY_MAX..=Self::PRIORITY_MAX).or("0"),
        /// The defaults for the keys that the route and its upstream leave out. `transparent` keeps the
        /// client's `Host`, allows upgrades and unusual path forms, has no body limit, has timeouts of 1 h,
        /// does not retry after a response, and lifts `connections_max`.
        profile: Profile = Words(&Profile::WORDS).or("strict"),
        /// Path forms and header names that the strict profile rejects or drops: `%2F`, `%2E`, `%5C`, encoded
        /// control characters, `//`, and `_` in header names. In both profiles, `other-case` and
        /// `trailing-slash` allow a path that differs only in that way from a path of a better protected
        /// route. List them only if the upstream distinguishes such paths.
        accept: Vec<Accept> = texts(Words(&Accept::WORDS), Accept::WORDS.len()).or_empty("none"),
        /// How requests are handled.
        #[serde(flatten)]
        action: Action = exactly_one(),
        /// Authentication and authorization. `public` requires no credential.
        access: Access = AccessKind.required(),
        /// IP allow and deny lists, in addition to the top-level ones.
        ip_restriction: Option<IpRestriction> = section().optional("none"),
        /// The largest request body. It replaces the node's limit, and may be higher or lower.
        body_bytes_max: Option<u64> =
            Size(0..=1 << 40).optional("`limits.body_bytes_max` of the node"),
        /// Whether to read the whole request body, up to 64 MiB, before contacting the upstream, which then
        /// receives it with a `Content-Length`. Larger bodies and gRPC calls are streamed.
        request_buffering: bool = Boolean.or("false"),
        /// Whether to translate the gRPC-Web calls of browsers to gRPC. All upstreams of the route need
        /// `protocol: http2`.
        grpc_web: bool = Boolean.or("false"),
        /// Forward auth (external authorization): a service that allows or denies each request, after
        /// `access`.
        #[serde(rename = "permission")]
        forward_auth: Option<Box<ForwardAuth>> = section().boxed().optional("none"),
        /// Validates requests against an OpenAPI contract, after authentication.
        contract: Option<Box<RouteContract>> = route_contract().boxed().optional("none"),
        /// Access rules by name, as CEL expressions about the request and its caller. Unless all are `true`,
        /// the response is 403, or the rule's own.
        require: Rules = rules().or_empty("none"),
        /// Strings and numbers by name, as CEL expressions. They are for the `key`, `cost` or class of a
        /// quota, and for header and rewrite templates. If one cannot be computed, the response is 400, or 502
        /// if it reads the upstream's response.
        values: NamedExpressions = named_expressions().or_empty("none"),
        /// The quotas that each request is charged to. Charging has two phases, before and after
        /// authentication. Each phase charges all of its quotas, or none if one is exhausted.
        #[serde(with = "charges::stored")]
        charges as "quotas": Vec<Charge> = Charges.or_empty("none").always_stored(),
        /// Measures the tokens or the money that each request costs, for the route's quotas with such a
        /// `unit`.
        meter: Option<Box<Meter>> = section().boxed().optional("none"),
        /// Response statuses for which calendar quotas, late costs and metered costs are refunded. Unless the
        /// list is empty, a late cost is also refunded if a 3xx or 4xx response does not report it.
        refund_on: Option<Vec<StatusPattern>> =
            texts(StatusOrClass, 32).optional("`5xx`; with a `meter`, also `4xx`"),
        /// What happens if the client disconnects, or its deadline expires, before the cost is known.
        /// `finish` reads on until a late or metered cost is reported, and checks whether a silent endpoint
        /// hangs before it bills a fixed cost. `cancel` cancels the upstream request at once, and the
        /// unreported part of a late cost counts as lost. If any route caches the service's responses, `finish`
        /// also waits for the response to a write or a gRPC call, so that its purge is not lost.
        on_disconnect: OnDisconnect =
            Words(&[("finish", OnDisconnect::Finish), ("cancel", OnDisconnect::Cancel)])
                .or("finish"),
        /// Timeout from the request headers to the response headers. Overrides the upstream's
        /// `response_timeout`.
        timeout: Option<Duration> = timeout().optional("`response_timeout` of the upstream").always_stored(),
        /// Like `timeout`, but until the end of the response body. It does not close WebSockets.
        total_timeout: Option<Duration> =
            DurationIn(Duration::from_millis(1)..=Duration::from_hours(24)).optional("none"),
        /// How long a response body, a gRPC stream or a WebSocket may be idle. Overrides the upstream's
        /// `body_idle_timeout` and `tunnel_idle_timeout`.
        stream_idle_timeout: Option<Duration> =
            DurationIn(Duration::from_millis(1)..=Duration::from_hours(24))
                .optional("the timeouts of the upstream"),
        /// Whether a request may be retried after an endpoint has received it, whatever its method (a search
        /// by POST, for example). Applies to bodies of up to 64 KiB.
        idempotent: bool = Boolean.or("false"),
        /// Executes a request with an `Idempotency-Key` header only once, and replays the response to
        /// repeats.
        idempotency_keys: Option<IdempotencyKeys> = section().optional("the header is only forwarded"),
        /// Load shedding priority when an upstream with `adaptive_concurrency` is overloaded. `low` is shed
        /// first.
        importance: Importance =
            Words(&[("low", Importance::Low), ("normal", Importance::Normal), ("high", Importance::High)])
                .or("normal"),
        /// Request hedging: sends the request to a second endpoint if the first has not responded by then.
        /// The first response wins.
        hedge_after: Option<Duration> = timeout().optional("never"),
        /// Serves repeated requests from each node's memory. A hit is still authenticated, limited and
        /// billed.
        cache: Option<Box<Cache>> = section().boxed().optional("none"),
        /// If every endpoint fails or returns 5xx, a GET receives the last successful response that this node
        /// cached, up to this age.
        #[serde(rename = "last_good_for")]
        stale_if_error: Option<Duration> =
            DurationIn(Duration::from_secs(1)..=Duration::from_secs(7 * 86_400)).optional("never"),
        /// A static response for when no endpoint responds.
        fallback: Option<Box<Respond>> = section().boxed().optional("an error response"),
        /// Whether to remove the matched prefix from the path before forwarding.
        strip_prefix: bool = Boolean.or("false").always_stored(),
        /// Rewrites the path and host before forwarding.
        rewrite: Option<Box<Rewrite>> = section().boxed().optional("none"),
        /// Whether a `Location`, `Content-Location` or `Refresh` that names the endpoint is rewritten to
        /// point to the gateway.
        rewrite_location: bool = Boolean.or("true"),
        /// Whether the prefix that `strip_prefix` or `rewrite.prefix` removes is restored in a `Location`,
        /// `Content-Location` or `Refresh` that is a path, or a URL of the requested host.
        restore_prefix: bool = Boolean.or("false"),
        /// Rewrites the `Path` and `Domain` of the upstream's cookies, and adds `Secure`.
        rewrite_cookies: Option<Box<RewriteCookies>> = section().boxed().optional("none"),
        /// Whether the upstream and the client receive the `X-Request-Id` of a trusted proxy instead of the
        /// gateway's.
        keep_request_id: bool = Boolean.or("false"),
        /// The keys of `route_defaults` that this route does not inherit. `accept` and `upgrades` are then
        /// not taken from the profile either.
        ignore_defaults: Vec<DefaultKey> =
            texts(Words(&DefaultKey::WORDS), DefaultKey::WORDS.len()).or_empty("none"),
        /// Protocols that clients may upgrade to, such as `websocket`.
        upgrades: Vec<String> = texts(text(parse_protocol), 8).or_empty("none"),
        /// Request and response headers to remove, set or add.
        headers: Headers = section().or_empty("none"),
        /// The route's CORS policy.
        cors: Option<Box<Cors>> = section().boxed().optional("none"),
        /// Response compression.
        compression: Option<Box<Compression>> =
            section().boxed().optional("the top-level `compression`"),
        /// Which rate limit headers responses carry.
        rate_limit_headers: Option<RateLimitHeaders> =
            section().optional("the top-level `rate_limit_headers`"),
        /// Custom bodies for the gateway's own errors. The first match applies, and the top-level
        /// `error_responses` are tried next.
        error_responses: Vec<ErrorResponse> =
            list(section(), ErrorResponse::LIST_MAX).or_empty("none"),
        /// Request mirroring (traffic shadowing) to another upstream.
        mirror: Option<Mirror> = section().optional("none"),
        /// The API version that the route serves, with its deprecation and sunset dates.
        lifecycle: Option<Box<Lifecycle>> = section().boxed().optional("none"),
        /// Service level objectives. An alert fires when the error budget burns too fast; see `alerts` in the
        /// node file.
        #[serde(rename = "objectives")]
        slo: Option<Objectives> = section().optional("none"),
        /// `false` leaves the route's requests out of the access log, unless they fail or are billed.
        access_log: bool = Boolean.or("true"),
        /// Feature flags to evaluate. The enabled ones are sent upstream in the `quorumgate-flags` header.
        flags: Vec<FlagName> = texts(name(FlagName::parse), 16).or_empty("none"),
    }
}

section! {
    /// Settings for `Idempotency-Key`.
    stored pub struct IdempotencyKeys {
        /// How long the cluster keeps a response for replay.
        keep_for: Duration = DurationIn(Duration::from_mins(1)..=Duration::from_hours(7 * 24)).or("24h"),
    }
}

impl Route {
    pub const PRIORITY_MAX: i16 = 1_000;

    /// The upstreams that requests may be forwarded to. Empty if the gateway responds itself.
    pub fn upstreams(&self) -> impl Iterator<Item = &UpstreamName> {
        self.action.upstreams()
    }

    /// The claims that select a route or an upstream, other than the tenant, client and scope claims.
    pub fn deciding_claims(&self) -> impl Iterator<Item = &str> {
        claims(Some(&self.matches), Some(&self.action))
    }

    /// All claims that the route reads.
    pub fn claims(&self) -> impl Iterator<Item = &str> {
        let of_access = self.access.credentials().into_iter().flat_map(|access| access.claims());
        let of_cache = self.cache.iter().flat_map(|cache| cache.claims());
        self.deciding_claims().chain(of_access).chain(of_cache)
    }

    /// The response statuses that are refunded: `refund_on` or its default.
    pub fn refunded_statuses(&self) -> &[StatusPattern] {
        match (&self.refund_on, &self.meter) {
            (Some(statuses), _) => statuses,
            (None, Some(_)) => &[StatusPattern::Class(4), StatusPattern::Class(5)],
            (None, None) => &[StatusPattern::Class(5)],
        }
    }

    /// Whether `upgrades` may list this protocol.
    pub fn can_upgrade_to(protocol: &str) -> bool {
        parse_protocol(protocol).is_ok()
    }

    /// The prefix that is replaced before forwarding, and its replacement, which may be empty.
    pub fn replaced_prefix(&self) -> Option<(&str, &str)> {
        match (&self.matches.path, self.rewrite.as_ref().and_then(|rewrite| rewrite.path.as_ref())) {
            (Path::Prefix(matched), Some(NewPath::Prefix(new))) => Some((matched, new)),
            _ => Some((self.prefix_to_strip()?, "")),
        }
    }

    /// The prefix that is removed before forwarding.
    pub fn prefix_to_strip(&self) -> Option<&str> {
        match &self.matches.path {
            Path::Prefix(prefix) if self.strip_prefix => Some(prefix),
            _ => None,
        }
    }
}

/// Like [`Route::deciding_claims`], for a partially parsed route.
pub(crate) fn claims<'a>(
    matches: Option<&'a Match>,
    action: Option<&'a Action>,
) -> impl Iterator<Item = &'a str> {
    let partition = match action {
        Some(Action::Partition(Partition { by: PartitionBy::Claim(name), .. })) => Some(name),
        _ => None,
    };
    matches.into_iter().flat_map(|matches| matches.claims.keys()).chain(partition).map(String::as_str)
}

/// Load shedding priority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Importance {
    /// Shed first.
    Low,
    #[default]
    Normal,
    /// Shed last.
    High,
}

/// Something that is rejected or dropped unless the route accepts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Accept {
    /// `%2F` within a path segment.
    EncodedSlashes,
    /// Consecutive slashes.
    EmptySegments,
    /// Header names with `_`, unless an upstream could confuse one with a header that the gateway or its
    /// configuration uses.
    Underscores,
    /// `%2E` within a name. A dot segment is rejected however it is encoded.
    EncodedDots,
    /// `%5C` within a path segment.
    EncodedBackslashes,
    /// `%01` to `%1F`, and `%7F`.
    EncodedControls,
    /// `/Admin`, although another route protects `/admin`.
    OtherCase,
    /// `/metrics/`, although another route protects `/metrics`, and the reverse.
    TrailingSlash,
}

impl Accept {
    /// The YAML spelling of each variant.
    pub const WORDS: [(&str, Self); 8] = [
        ("encoded-slashes", Self::EncodedSlashes),
        ("empty-segments", Self::EmptySegments),
        ("underscores", Self::Underscores),
        ("encoded-dots", Self::EncodedDots),
        ("encoded-backslashes", Self::EncodedBackslashes),
        ("encoded-controls", Self::EncodedControls),
        ("other-case", Self::OtherCase),
        ("trailing-slash", Self::TrailingSlash),
    ];

    /// Whether the transparent profile includes it. The other values are safe only for some upstreams, so
    /// listing them is independent of the profile.
    #[inline]
    pub fn is_in_profile(self) -> bool {
        !matches!(self, Self::OtherCase | Self::TrailingSlash)
    }

    pub fn as_str(self) -> &'static str {
        Self::WORDS.iter().find(|(_, accept)| *accept == self).map_or("", |(word, _)| word)
    }
}
