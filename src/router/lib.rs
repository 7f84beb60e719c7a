//! Routing: matches requests to routes, and compiles the gateway configuration into per-route rules.
//!
//! ```text
//! rejection         why a request is rejected, and its problem type
//! message           HTTP messages: validation, header rewriting, bodies
//! contract          validates a request against an OpenAPI document
//! match_input       the parts of a request that routes match on
//! entry             one route: whether it matches, and its precedence
//! table             the route table
//! ambiguous_paths   rejects ambiguous paths that an upstream could read as another route's
//! explain           why one route wins and the others do not
//! lint              warns of routes that never win or can be bypassed
//! split             weighted traffic splitting
//! partition         sharding by tenant, claim or header
//! mirror            request mirroring
//! direct            redirects, static responses and fallbacks
//! ip_restriction    IP allow and deny lists
//! cors              CORS preflights and response headers
//! responses         compression, rate limit headers and custom error bodies
//! forward_auth      forward auth requests and their cache keys
//! lifecycle         deprecation and sunset of API versions
//! contract_rule     the OpenAPI contract of a route, and its published document
//! flags             feature flags
//! trusted_headers   identity headers that an upstream must never get from a client
//! decision_headers  headers that routing decisions read, with the gateway's own values
//! charges           the quotas of a route, and their costs
//! quota_key         the bucket or account that a request is charged to
//! named_quotas      the quotas that callers of the quota service charge by name
//! usage             the accounts that a `usage: true` route shows
//! tenant_cache      suspensions, and exemptions from rate limits
//! freshness         whether the cluster view is recent enough to serve from
//! rule              a compiled route
//! compile           compiles a revision
//! manager           the router actor, which publishes each revision
//! settlement        settles the reservations of a request
//! ```

pub mod ambiguous_paths;
pub mod charges;
pub mod compile;
pub mod content_id;
pub mod contract;
pub mod contract_lint;
pub mod contract_rule;
pub mod cors;
pub mod decision_headers;
pub mod direct;
pub mod entry;
pub mod error;
pub mod explain;
pub mod flags;
pub mod forward_auth;
pub mod freshness;
pub mod ip_restriction;
pub mod jwks_refresh;
pub mod lifecycle;
pub mod lint;
pub mod manager;
pub mod match_input;
pub mod message;
pub mod mirror;
pub mod named_quotas;
pub mod partition;
pub mod quota_key;
pub mod rejection;
pub mod responses;
pub mod rule;
pub mod settlement;
pub mod split;
pub mod table;
pub mod tenant_cache;
pub mod testing;
mod trusted_headers;
pub mod usage;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use auth::login::CookieCipher;
use auth::{Verification, Verifiers};
use config::access::CredentialLocation;
use state::ids::Revision;
use state::tenants::Tenants;

use crate::message::edits::HeaderEdits;
use crate::message::received::Received;
use crate::rejection::Rejection;
pub use compile::Published;
use cors::CorsRule;
use ip_restriction::IpRule;
pub use manager::Routes;
use named_quotas::NamedQuotas;
use responses::ResponseRules;
pub use rule::RouteRule;

/// The result of a route lookup.
#[derive(Debug)]
pub enum Found {
    /// The matching route.
    Route(Arc<RouteRule>),
    /// The route depends on claims: verify the token, then look up again.
    NeedsToken(Arc<PreRoutingAuth>),
}

/// How a token is verified before its route is known.
#[derive(Debug)]
pub struct PreRoutingAuth {
    pub verifiers: Arc<Verifiers>,
    /// Where to read the token from.
    pub places: Arc<[CredentialLocation]>,
    /// Whether token introspection may be used.
    pub may_introspect: bool,
}

/// The settings of a revision that do not depend on the route.
#[derive(Debug)]
pub struct Common {
    /// The CORS policy of routes without their own, and of requests that match no route.
    pub cors: Option<CorsRule>,
    /// The top-level IP lists.
    pub ip_restriction: Option<Arc<IpRule>>,
    /// For requests that match no route.
    pub responses: ResponseRules,
    /// `headers.response.always` of `route_defaults`, for errors and redirects without a route.
    pub response_edits: HeaderEdits,
    /// The issuers, for browser login.
    pub verifiers: Arc<Verifiers>,
    /// Encrypts session cookies.
    pub seal: CookieCipher,
    /// The query parameters from which any route reads a credential.
    pub credential_parameters: Arc<BTreeSet<String>>,
    /// For the quota service.
    pub named_quotas: NamedQuotas,
}

/// A client's cohort during a canary rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cohort {
    /// The first revision of the trial.
    pub since: Revision,
    /// Whether this client is in the canary.
    pub is_canary: bool,
    /// The client's address.
    pub address: IpAddr,
}

/// Finds the route of a request.
pub trait FindRoute: Send + Sync {
    /// Looks up the route of a request in an immutable table, without waiting. If no route matches, but one
    /// might with a valid token, returns that route, which charges the request and then rejects it.
    ///
    /// `looked` is the result of verifying the token. It is `None` on the first call, because most routes do
    /// not match on claims.
    ///
    /// # Errors
    /// [`Rejection::NoConfiguration`], [`Rejection::NoRoute`] or [`Rejection::MethodNotAllowed`].
    fn find(&self, received: &Received, looked: Option<&Verification>) -> Result<Found, Rejection>;

    /// See [`Table::nearest_on`].
    fn nearest(
        &self,
        _: Option<&Cohort>,
        _listener: &str,
        _method: &str,
        _host: &str,
        _path: &str,
    ) -> Option<Arc<RouteRule>> {
        None
    }

    /// The client's cohort, or `None` if no canary is running.
    fn cohort(&self, _: &Received) -> Option<Cohort> {
        None
    }

    /// The route-independent settings for this cohort, or `None` before the first configuration.
    fn common(&self, _: Option<&Cohort>) -> Option<Arc<Common>> {
        None
    }

    /// The cluster's tenant records, whose plans can restrict the models of a metered route.
    fn tenant_records(&self) -> Arc<Tenants> {
        Arc::default()
    }
}
pub use match_input::MatchInput;
pub use table::{NoMatch, Table};
