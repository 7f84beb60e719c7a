//! Routing: matches requests to routes, and compiles the gateway configuration into per-route rules.
//!
//! ```text
//! matching   finds the route of a request
//! policy     the other settings of a route, compiled
//! charging   decides which quotas a request is charged to, and settles its reservations
//! freshness  whether the cluster view is recent enough to serve from
//! rule       a compiled route
//! compile    compiles a revision
//! lint       collects the unsafe settings and the warnings of a configuration
//! manager    the router actor, which publishes each revision
//! ```

pub mod charging;
pub mod compile;
pub mod content_id;
pub mod error;
pub mod freshness;
pub mod lint;
pub mod manager;
pub mod matching;
pub mod policy;
pub mod rule;
pub mod testing;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use auth::login::CookieCipher;
use auth::{Verification, Verifiers};
use charging::named_quotas::NamedQuotas;
pub use compile::Published;
use config::access::CredentialLocation;
use config::ids::RouteName;
pub use manager::Routes;
use matching::tcp_table::TcpTable;
use message::edits::HeaderEdits;
use message::received::Received;
use message::rejection::Rejection;
use policy::cors::CorsRule;
use policy::ip_restriction::IpRule;
use policy::responses::ResponseRules;
pub use rule::RouteRule;
use state::ids::Revision;
use state::tenants::Tenants;
use tokio::sync::watch;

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
    pub cookie_cipher: CookieCipher,
    /// The query parameters from which any route reads a credential.
    pub credential_parameters: BTreeSet<String>,
    /// The headers from which any route reads one.
    pub credential_headers: BTreeSet<String>,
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

/// The TCP routes of the revision that serves one client.
#[derive(Debug)]
pub struct TcpRoutes {
    pub table: Arc<TcpTable<Arc<RouteRule>>>,
    /// `None`: no canary is running.
    pub cohort: Option<Cohort>,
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

    /// See [`Table::routes_by_method`].
    fn routes_by_method(&self, _: Option<&Cohort>, _: &RouteName) -> bool {
        false
    }

    /// The route whose OAuth metadata the request is for, if that route publishes it.
    fn protected_resource(&self, _: Option<&Cohort>, _: &Received) -> Option<Arc<RouteRule>> {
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

    /// The TCP routes for a client with this canonical address. `None` if there are none.
    fn tcp_routes(&self, _client: IpAddr) -> Option<TcpRoutes> {
        None
    }

    /// Notified after each switch to another revision. `None`: the routes never change.
    fn switches(&self) -> Option<watch::Receiver<()>> {
        None
    }

    /// The cluster's tenant records, whose plans can restrict the models of a metered route.
    fn tenant_records(&self) -> Arc<Tenants> {
        Arc::default()
    }
}
pub use matching::match_input::MatchInput;
pub use matching::table::{NoMatch, Table};
