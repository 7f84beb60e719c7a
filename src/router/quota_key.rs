//! Computes the key of the bucket or account that a request is charged to. Pure.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;

use cluster::secret::SecretKey;
use cluster::state::ids::{Key, LimitId};
use cluster::state::key::{ClientOrigin, KeyValues, key_in, limit_id, unshared_key_in};
use config::ids::{RouteName, TenantId};
use config::quota::{KeyPart, Quota};
use http::HeaderMap;
use smallvec::SmallVec;

use crate::auth::Identity;

/// A quota's key expression on one route, compiled.
pub struct QuotaKey {
    quota: Arc<Quota>,
    route: RouteName,
    limit: LimitId,
    /// The cluster's secret.
    secret: SecretKey,
    has_authenticated_header: bool,
    inputs: KeyInputs,
}

/// What a key depends on, besides the route.
#[derive(Clone, Copy, Debug)]
enum KeyInputs {
    Constant(Key),
    /// `expression` identifies the quota, the cluster's secret and, if it is part of the key, the route.
    Identity {
        expression: u64,
    },
    /// The address or a header.
    Request,
}

impl QuotaKey {
    /// - `has_authenticated_header`: the quota counts by a header that the route's authentication sets.
    pub fn new(
        quota: Arc<Quota>,
        route: RouteName,
        secret: SecretKey,
        has_authenticated_header: bool,
    ) -> Self {
        let limit = limit_id(&quota);
        let route_only = KeyValues { route: Some(route.as_str()), ..KeyValues::default() };
        let anonymous = key_in(limit, &secret, &quota, &route_only);
        let inputs = if quota.key.iter().any(KeyPart::is_client_controlled) {
            KeyInputs::Request
        } else if quota.is_pre_auth() {
            KeyInputs::Constant(anonymous)
        } else {
            KeyInputs::Identity { expression: anonymous.value }
        };
        Self { quota, route, limit, secret, has_authenticated_header, inputs }
    }

    /// Whether the key is known before authentication.
    pub fn is_pre_auth(&self) -> bool {
        self.quota.is_pre_auth() && !self.has_authenticated_header
    }

    /// A request's key. One that depends only on the identity is cached there.
    pub fn of(&self, request: &KeySource<'_>) -> Key {
        match (self.inputs, request.identity) {
            (KeyInputs::Constant(key), _) => key,
            (KeyInputs::Identity { expression }, Some(identity)) => {
                let expression = expression ^ u64::from(request.with_origin);
                identity.quota_keys.get_or_compute(expression, || self.compute(request))
            }
            _ => self.compute(request),
        }
    }

    fn compute(&self, request: &KeySource<'_>) -> Key {
        let hash = if self.has_authenticated_header { unshared_key_in } else { key_in };
        let key = self.with_values(request, |values| hash(self.limit, &self.secret, &self.quota, values));
        let identity = request.identity.filter(|_| request.with_origin);
        identity.map_or(key, |identity| origin(identity).qualify(key, &self.quota))
    }

    /// Allocates only for headers that are not UTF-8.
    fn with_values<T>(&self, request: &KeySource<'_>, read: impl FnOnce(&KeyValues<'_>) -> T) -> T {
        let identity = request.identity;
        let others = self.quota.key.iter().filter_map(|part| match part {
            KeyPart::Claim(name) => {
                Some(identity.and_then(|identity| identity.only(name)).map(Cow::Borrowed))
            }
            KeyPart::Header(name) => {
                let mut values = request.headers.get_all(name.as_str()).iter();
                let only = values.next().filter(|_| values.next().is_none());
                Some(only.map(|value| String::from_utf8_lossy(value.as_bytes())))
            }
            _ => None,
        });
        let others: SmallVec<[Option<Cow<'_, str>>; 2]> = others.collect();
        read(&KeyValues {
            tenant: identity.and_then(|identity| identity.tenant.as_ref()).map(TenantId::as_str),
            client: identity.and_then(|identity| identity.client.as_deref()),
            route: Some(self.route.as_str()),
            address: Some(request.address),
            others: &others,
        })
    }
}

/// The parts of a request from which its keys are computed.
#[derive(Clone, Copy, Debug)]
pub struct KeySource<'r> {
    /// See [`RouteRule::headers_for_decisions`](super::RouteRule::headers_for_decisions).
    pub headers: &'r HeaderMap,
    pub address: IpAddr,
    /// `None` before authentication, and on public routes.
    pub identity: Option<&'r Identity>,
    /// See [`QuotaManager::keys_have_origin`](crate::quota::QuotaManager::keys_have_origin).
    pub with_origin: bool,
}

fn origin(identity: &Identity) -> ClientOrigin<'_> {
    match (&identity.token, &identity.key) {
        (Some(token), _) => ClientOrigin::Issuer(token.issuer.as_str()),
        (None, Some(_)) => ClientOrigin::ApiKey,
        (None, None) => ClientOrigin::Certificate,
    }
}
