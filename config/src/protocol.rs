//! What each version of the cluster protocol enables.
//!
//! For example, a node stores a request's credentials with its idempotency key only if
//! `protocol.supports(Feature::IdempotencyCredentials)`. A cluster switches to a version once all its members
//! support it, so no node receives a command that it cannot decode.
//!
//! Each release takes at most one new number. A configuration key declares its own version with `.since(N)`.
//! A feature is listed only while the previous release lacks it.

/// The oldest protocol at which a node runs: that of the previous release. One log entry converts older data.
pub const PROTOCOL_MIN: u16 = 11;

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
    /// An idempotency record tells a retry with other credentials from another request.
    IdempotencyCredentials: 12,
    /// A late first report for a closed period is always billed under the terms at the closure.
    ClosedPeriodTerms: 12,
    /// A removed rate limit keeps the own limits that tenants had for it in the configuration.
    RemovedQuotaLimits: 12,
    /// Unspent grants outlast a lower limit, and the closure of their period.
    KeptGrants: 12,
    /// A tenant's own soft limit extends a quota's retention, and final accounts have a bound of their own.
    UsageRetention: 12,
    /// One command books the costs of a report to the quota service, and stores its idempotency key.
    KeyedReports: 12,
    /// The revocations of an issuer are bound to its `iss` or its service, and outlast a change of its name.
    BoundRevocations: 12,
    /// The state machine adds a scheduled change to the tenant's pending one, instead of replacing that.
    MergedSchedules: 12,
    /// The keyring remembers the tenants of deleted API keys.
    DeletedKeyTenants: 12,
    /// The leader approves the last tokens of a small rate limit without a log entry.
    Approvals: 12,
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
