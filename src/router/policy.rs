//! The other settings of a route, compiled.
//!
//! ```text
//! split             weighted traffic splitting
//! sticky_cookie     cookie affinity
//! partition         sharding by tenant, claim or header
//! mirror            request mirroring
//! direct            redirects, static responses and fallbacks
//! ip_restriction    IP allow and deny lists
//! cors              CORS preflights and response headers
//! responses         compression, rate limit headers and custom error bodies
//! forward_auth      forward auth requests and their cache keys
//! approved_edits    what the approvals of auth services change in a request
//! cache             the key of a cached response, what a write purges, and what other caches cannot see
//! challenge         what a 401 offers in `WWW-Authenticate`
//! resource_metadata the OAuth metadata of a route
//! lifecycle         deprecation and sunset of API versions
//! contract_rule     the OpenAPI contract of a route, and its published document
//! expressions       access rules, computed values and quota conditions in CEL
//! flags             feature flags
//! trusted_headers   identity headers that an upstream must never get from a client
//! decision_headers  headers that routing decisions read, with the gateway's own values
//! auth_lint         finds routes that accept a token which was not meant or not verified for them
//! contract_lint     warns of routes that do not apply their contract as it is meant
//! ```

pub mod approved_edits;
pub(crate) mod auth_lint;
pub mod cache;
pub mod challenge;
pub mod contract_lint;
pub mod contract_rule;
pub mod cors;
pub mod decision_headers;
pub mod direct;
pub mod expressions;
pub mod flags;
pub mod forward_auth;
mod forward_auth_edits;
pub mod ip_restriction;
pub mod lifecycle;
pub mod mirror;
pub mod partition;
pub mod resource_metadata;
pub mod responses;
pub mod split;
pub mod sticky_cookie;
pub(crate) mod trusted_headers;
