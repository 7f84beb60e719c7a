//! Declares which keys of a route protect its upstream.
//!
//! The patterns here name every field, and so do the readers of [`Protections`]. A new key therefore fails to
//! compile until its author has decided whether it protects anything, and what that means for each reader.

use std::time::Duration;

use super::{Accept, Charge, Match, Route};
use crate::access::{Access, CredentialAccess, ForwardAuth, HtpasswdEntry};
use crate::action::{Action, Mirror, Rewrite, Scheme};
use crate::contract::RouteContract;
use crate::cost::{OnDisconnect, StatusPattern};
use crate::expressions::{NamedExpressions, Rules};
use crate::headers::{Edits, Headers};
use crate::ip_restriction::IpRestriction;
use crate::meter::Meter;

/// The effective values that limit who may send which requests, and what they cost.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Protections<'a> {
    // Who may send requests.
    pub is_blocking: bool,
    pub access: &'a Access,
    pub ip_restriction: Option<&'a IpRestriction>,
    pub forward_auth: Option<&'a ForwardAuth>,
    pub require: &'a Rules,

    // Which requests reach the upstream.
    pub matches: &'a Match,
    pub contract: Option<&'a RouteContract>,
    /// See [`Route::body_limit`].
    pub body_limit: Option<u64>,
    pub upgrades: Upgrades<'a>,
    /// Whether the route accepts each of [`Accept::WORDS`].
    pub accepts: [bool; Accept::WORDS.len()],
    pub rewrite: Option<&'a Rewrite>,
    pub strip_prefix: bool,

    // What a request costs.
    pub charges: &'a [Charge],
    pub meter: Option<&'a Meter>,
    pub refunded_statuses: &'a [StatusPattern],
    pub on_disconnect: OnDisconnect,
    /// A header can be the key of a quota.
    pub request_headers: &'a Edits,
    /// A value can be a key, a cost, or a part of the forwarded request.
    pub values: &'a NamedExpressions,

    // These send further requests, which no quota counts.
    pub mirror: Option<&'a Mirror>,
    pub hedge_after: Option<Duration>,
    pub idempotent: bool,
}

/// The protocols that clients may upgrade to.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Upgrades<'a> {
    Any,
    Only(&'a [String]),
}

impl Upgrades<'_> {
    pub fn includes(self, other: Upgrades<'_>) -> bool {
        match (self, other) {
            (Upgrades::Any, _) => true,
            (Upgrades::Only(_), Upgrades::Any) => false,
            (Upgrades::Only(own), Upgrades::Only(other)) => is_subset(other, own),
        }
    }
}

/// Whether `other` has every rule of `rules`, under any name.
pub fn has_rules_of(other: &Rules, rules: &Rules) -> bool {
    rules.values().all(|rule| other.values().any(|own| own.expression() == rule.expression()))
}

impl Route {
    #[inline]
    pub fn protections(&self) -> Protections<'_> {
        let Self {
            matches,
            access,
            ip_restriction,
            forward_auth,
            contract,
            require,
            values,
            upgrades,
            rewrite,
            strip_prefix,
            charges,
            meter,
            on_disconnect,
            headers: Headers { request: request_headers, response: _ },
            mirror,
            hedge_after,
            idempotent,
            // These are read through the methods that return effective values.
            action: _,
            profile: _,
            ignore_defaults: _,
            accept: _,
            body_bytes_max: _,
            refund_on: _,
            // These protect nothing.
            name: _,
            priority: _,
            request_buffering: _,
            grpc_web: _,
            timeout: _,
            total_timeout: _,
            stream_idle_timeout: _,
            idempotency_keys: _,
            importance: _,
            cache: _,
            stale_if_error: _,
            fallback: _,
            rewrite_location: _,
            restore_prefix: _,
            rewrite_cookies: _,
            keep_request_id: _,
            cors: _,
            compression: _,
            rate_limit_headers: _,
            error_responses: _,
            lifecycle: _,
            slo: _,
            access_log: _,
            flags: _,
        } = self;

        let allows_any_upgrade = upgrades.is_empty() && self.allows_upgrades();
        Protections {
            is_blocking: self.is_blocking(),
            access,
            ip_restriction: ip_restriction.as_ref(),
            forward_auth: forward_auth.as_deref(),
            require,
            matches,
            contract: contract.as_deref(),
            body_limit: self.body_limit(),
            upgrades: if allows_any_upgrade { Upgrades::Any } else { Upgrades::Only(upgrades) },
            accepts: Accept::WORDS.map(|(_, what)| self.accepts(what)),
            rewrite: rewrite.as_deref(),
            strip_prefix: *strip_prefix,
            charges,
            meter: meter.as_deref(),
            refunded_statuses: self.refunded_statuses(),
            on_disconnect: *on_disconnect,
            request_headers,
            values,
            mirror: mirror.as_ref(),
            hedge_after: *hedge_after,
            idempotent: *idempotent,
        }
    }

    /// Whether the route responds to every request with an error status.
    #[inline]
    pub fn is_blocking(&self) -> bool {
        matches!(&self.action, Action::Respond(respond) if respond.status >= 400)
    }

    /// Whether the route matches only plain HTTP, and redirects to HTTPS.
    pub fn redirects_to_https(&self) -> bool {
        let has_only_http = matches!(self.matches.listeners.as_slice(), [only] if only.as_str() == "http");
        matches!(&self.action, Action::Redirect(redirect) if redirect.scheme == Some(Scheme::Https))
            && self.matches.scheme.map_or(has_only_http, |scheme| scheme == Scheme::Http)
    }
}

/// The requirements of one `access` that another does not enforce.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MissingAccess {
    pub credentials: bool,
    pub scopes: bool,
    pub claims: bool,
}

impl CredentialAccess {
    /// In which respects `other` admits callers that this one rejects.
    pub fn missing_in(&self, other: &Self) -> MissingAccess {
        let Self {
            issuers,
            api_keys,
            client_certificates,
            scopes,
            any_scope,
            claims,
            optional,
            // This is read through `users`.
            basic_auth: _,
            // These decide how a credential is obtained, verified and passed on, not whose credential is
            // accepted.
            login: _,
            login_client: _,
            credential_from: _,
            resource_metadata: _,
            forward_credential: _,
            session_token: _,
            identity_headers: _,
            serve_stale_for: _,
        } = self;

        let has_any_scope = any_scope.is_empty()
            || other.scopes.iter().any(|scope| any_scope.contains(scope))
            || (!other.any_scope.is_empty() && is_subset(&other.any_scope, any_scope));
        let has_claim = |(name, values): (&String, &Vec<String>)| {
            other.claims.get(name).is_some_and(|accepted| is_subset(accepted, values))
        };
        MissingAccess {
            credentials: (other.api_keys && !api_keys)
                || (other.optional && !optional)
                || (other.client_certificates && !client_certificates)
                || !is_subset(users(other), users(self))
                || !is_subset(&other.issuers, issuers),
            scopes: !has_any_scope || !is_subset(scopes, &other.scopes),
            claims: !claims.iter().all(has_claim),
        }
    }
}

impl ForwardAuth {
    /// Whether both request the same decision. A path such as `/auth?allowed_groups=admin` selects a policy
    /// of the service.
    pub fn has_same_policy(&self, other: &Self) -> bool {
        let Self {
            upstream,
            path,
            host,
            headers,
            protocol,
            context,
            body_bytes_max,
            // These describe the client's request, or handle the decision.
            preserve_method: _,
            method: _,
            original_request_headers: _,
            login_url: _,
            copy_headers: _,
            timeout: _,
            cache_for: _,
            cache_by: _,
        } = self;

        *upstream == other.upstream
            && *path == other.path
            && *host == other.host
            && *headers == other.headers
            && *protocol == other.protocol
            && *context == other.context
            && body_bytes_max.is_some() == other.body_bytes_max.is_some()
    }
}

fn users(access: &CredentialAccess) -> &[HtpasswdEntry] {
    access.basic_auth.as_ref().map_or(&[], |basic_auth| &basic_auth.users)
}

/// Takes linear time if both lists have the same order.
fn is_subset<T: PartialEq>(inner: &[T], outer: &[T]) -> bool {
    let mut rest = outer.iter();
    inner.iter().all(|item| rest.any(|it| it == item) || outer.contains(item))
}
