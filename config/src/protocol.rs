//! What each version of the cluster protocol enables.
//!
//! For example, a node requests rate shares only if `protocol.supports(Feature::RateShares)`. A cluster
//! switches to a version once all its members support it, so no node receives a command that it cannot
//! decode. Old log entries replay by the rules of their own version, so the number of a released feature
//! never changes.
//!
//! Each release takes at most one new number. A configuration key declares its own version with `.since(N)`.

/// The version that has no [`Feature`]. A cluster uses it until its first switch.
pub const FIRST_PROTOCOL: u16 = 1;

macro_rules! features {
    ($($(#[$doc:meta])* $name:ident: $since:literal,)*) => {
        /// A behaviour that needs the support of every member of the cluster.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Feature {
            $($(#[$doc])* $name,)*
        }

        impl Feature {
            /// The protocol version that introduced this feature.
            #[inline]
            pub const fn since(self) -> u16 {
                match self {
                    $(Self::$name => $since,)*
                }
            }
        }
    };
}

features! {
    /// The command that switches the protocol.
    RollingUpgrades: 2,
    /// The author and reason of a configuration change, trials and canaries.
    ChangeNotes: 2,
    /// Stored responses for `Idempotency-Key`.
    IdempotencyKeys: 2,
    /// Operator accounts and the audit trail.
    Operators: 2,
    /// Tokens that a node spends from a full bucket without a lease. [`Self::Draws`] replaces them.
    Allowances: 2,

    /// Tenants outside the configuration.
    TenantRecords: 3,

    /// Accounts and the calendar.
    Accounts: 4,
    /// Nodes that serve requests without a vote.
    NonVoters: 4,
    /// A changed rate limit keeps what was spent.
    LimitChangesKeepSpent: 4,
    /// No tenant can fill a replicated store.
    TenantBounds: 4,
    /// Operators get equal shares of the audit trail, and an entry can be marked as rejected afterwards.
    FairAuditTrail: 4,
    /// Stored OpenAPI documents.
    Contracts: 4,
    /// Operators are stored as records instead of as API keys.
    OperatorRecords: 4,
    /// A new key for session cookies.
    CookieKeyRotation: 4,
    /// Tenant records with amounts and a billing anchor.
    TenantAmounts: 4,
    /// See [`TenantId::is_extended`](crate::ids::TenantId::is_extended).
    ExtendedTenantIds: 4,
    /// The changes of `apply --if-changed`.
    TrackedChanges: 4,
    /// JWKS refreshes do not count towards the length of the revision history.
    SeparateKeyRefreshes: 4,
    /// A new revision ends the special treatment of a configuration that was migrated from format 1.
    EndOfMigration: 4,
    /// The current names of configuration keys, in addition to their aliases.
    CurrentKeyNames: 4,
    /// Keys that share a `kid`, and the further members of a JWK.
    FullJwks: 4,
    /// The quota key of a client includes where its ID comes from.
    ClientOrigins: 4,
    /// The `teams` section.
    Teams: 4,
    /// The `models` section.
    LlmMeters: 4,
    /// The top-level `error_responses`, `compression` and `rate_limit_headers`.
    ResponsePolicies: 4,
    /// The top-level `ip_restriction`.
    IpRestrictions: 4,
    /// A login client without a secret, or whose ID is not among the issuer's `audiences`.
    LoginClients: 4,
    /// Matched and rewritten paths that end in a slash.
    TrailingSlashes: 4,
    /// CORS origins such as `capacitor://localhost`.
    AppOrigins: 4,
    /// Costs that are reserved first, and settled after the response.
    LateCosts: 4,
    /// HTTPS endpoints without `tls.ca`.
    SystemCas: 4,

    /// A node refills a part of a busy bucket locally.
    RateShares: 5,
    /// The ledger applies reports only in sequence, and followers sync concurrent appends together.
    Pipelining: 5,

    /// Soft limits, voids, finality by key, renamed quotas, suspensions and scheduled changes.
    Billing: 6,

    /// Stored certificates and ACME orders.
    Certificates: 7,
    /// The limits and models of an API key.
    ApiKeySettings: 7,
    /// Holders report their queues. Without that, the order of waiting requests holds only within each node.
    SharedQueues: 7,
    /// OpenAPI documents whose errors are tolerated with a warning.
    LenientContracts: 7,
    /// The `descriptors` of Envoy's rate limit service.
    Descriptors: 7,
    /// The `route_defaults` section.
    RouteDefaults: 7,
    /// New paths with regex groups, partial segments or a query.
    ExtendedPathTemplates: 7,
    /// Header templates, and header values above 1 KiB.
    ExtendedHeaderValues: 7,
    /// Patterns as model names, quotas by model, and several APIs on one route.
    LlmRouting: 7,
    /// A quota's `wait` above 10 s.
    LongWaits: 7,

    /// Large configurations are stored compressed.
    CompressedConfigurations: 8,
    /// Endpoints that change without a new revision.
    EndpointSets: 8,
    /// The `listeners` section.
    Listeners: 8,
    /// More than 1,000 upstreams, and match values above 512 bytes.
    LargeConfigurations: 8,
    /// Splits with more than 8 branches, a weight above 1,000, or a status as a branch.
    ExtendedSplits: 8,

    /// Draws from token buckets.
    Draws: 9,
    /// OpenAPI documents with a stray key under `content`, or with a path such as `/{name=shelves/*}`.
    ExtendedContractSyntax: 9,
    /// Larger draws from accounts.
    LargeDraws: 9,
    /// Losses that the client has not caused do not count against a calendar quota.
    Waivers: 9,
    /// Closed periods. Also, a late first report is billed under its API key's own limit, and a place in a
    /// queue keeps no bill open.
    Subscriptions: 9,
    /// Local shares of accounts, for a loss of quorum.
    AccountLocalShares: 9,
    /// Each header value has its own token bucket.
    HeaderValueBuckets: 9,
    /// An upstream's `sticky_cookie`.
    StickyCookies: 9,
    /// The `client_certificates` of a virtual host.
    HostClientCertificates: 9,
    /// The `quorum_loss` section.
    QuorumLossPolicy: 9,
    /// A route's `profile` and `request_buffering`.
    Profiles: 9,
    /// Routes that accept encoded dots, backslashes or control characters.
    EncodedPaths: 9,
    /// `authorization` in the `copy_headers` of forward auth.
    CopiedAuthorization: 9,
    /// Quotas with a period whose key has an address or a header.
    FixedWindows: 9,

    /// Nodes share the time of a key's last 429, and reject without waiting while the key is over its limit.
    OverLimitKeys: 10,
    /// The idempotency records of anonymous callers count against their address.
    VisitorShares: 10,
    /// Prepaid credit backs the reservations of its quota, and forgives crashes by default. A forgiving quota
    /// releases what an absent node holds.
    CreditPledges: 10,
    /// The role `provisioner`, and the scopes that such an operator may give to API keys.
    Provisioners: 10,
    /// Many API keys in one log entry.
    KeyImports: 10,
    /// `other-case` and `trailing-slash` in a route's `accept`.
    PathVariants: 10,
    /// A route's `require` and `values`, and the quota keys and costs that use a value.
    Expressions: 10,
    /// A leader that has just started continues the cluster time of another voter.
    ClockHandover: 10,

    /// `{path}` at the end of an auth service's `path`.
    HttpExtAuthz: 11,
    /// An API key can change its scopes and expiry, be paused, and be revoked by its secret. The hash of a
    /// revoked secret outlasts its key.
    KeyLifecycle: 11,
    /// Final accounts are packed, and the accounts of known tenants and API keys count against no bound.
    AccountHistory: 11,
    /// Nodes prefetch from grants, and the ledger recalls that prefetch for a pledge or a void.
    CreditPrefetch: 11,
    /// Tenants refer to their plan instead of holding a copy of its limits, so editing a plan visits no tenant.
    PlanReferences: 11,
    /// Scheduled tenant changes that are due together are applied by several log entries.
    ScheduledChangesInParts: 11,
    /// Up to 1,000,000 tenant records and 2,000,000 API keys. The keys of a large tenant are revoked in parts.
    MillionTenants: 11,
    /// The `tcp_routes` section, and `protocol: tcp` on listeners and upstreams.
    TcpRoutes: 11,
    /// A leader holds a follower's watch for as long as appends and heartbeats show that it is alive.
    ExtendedWatch: 11,
    /// Expressions that read the response or all cookies, templates for `authorization` and auth services,
    /// lists of header values, and rules with a response.
    HeaderRules: 11,
    /// Purges of the response cache.
    CachePurges: 11,

    /// An idempotency record tells a retry with other credentials from another request.
    IdempotencyCredentials: 12,
}

/// A version of the cluster protocol, which is stored and sent as a plain number.
pub trait ProtocolVersion {
    fn supports(self, feature: Feature) -> bool;
}

impl ProtocolVersion for u16 {
    #[inline]
    fn supports(self, feature: Feature) -> bool {
        self >= feature.since()
    }
}
