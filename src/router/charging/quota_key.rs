//! Computes the key of the bucket or account that a request is charged to. Pure.

use std::borrow::Cow;
use std::net::IpAddr;
use std::sync::Arc;

use auth::Identity;
use config::gateway::GatewayConfiguration;
use config::ids::{RouteName, TenantId};
use config::quota::{KeyPart, Quota};
use http::HeaderMap;
use smallvec::SmallVec;
use state::accounts::{Label, LabelParts};
use state::ids::{Key, LimitId};
use state::key::{ClientOrigin, KeyValues, is_per_origin, key_in, limit_id, unshared_key_in};
use state::secret::SecretKey;

/// A quota's key expression on one route, compiled.
#[derive(Clone)]
pub struct QuotaKey {
    quota: Arc<Quota>,
    route: RouteName,
    limit: LimitId,
    /// The cluster's secret.
    secret: SecretKey,
    has_authenticated_header: bool,
    inputs: KeyInputs,
    /// See [`QuotaKey::with_constant`].
    label: Option<Label>,
    /// See [`QuotaKey::of_tenant`].
    tenant: Option<TenantId>,
    /// The same key in the quota's `overflow`.
    overflow: Option<Box<QuotaKey>>,
    /// See [`QuotaKey::set_values`].
    values: Vec<Option<String>>,
}

/// What a key depends on, besides the route.
#[derive(Clone, Copy, Debug)]
enum KeyInputs {
    Constant(Key),
    /// `expression` identifies the quota, the cluster's secret and, if it is part of the key, the route.
    Identity {
        expression: u64,
    },
    /// The address, a header, a value or the model.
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
        // The key of a request without any values. It is the whole key if the quota counts at most by route.
        // For a key that depends on the identity, it identifies the entry in that identity's cache.
        let anonymous = key_in(limit, &secret, &quota, &route_only);

        // The fewer inputs a key has, the less often `of` must hash it.
        let inputs = if quota.key.iter().any(KeyPart::is_client_controlled) || quota.is_per_model() {
            KeyInputs::Request
        } else if quota.is_pre_auth() {
            KeyInputs::Constant(anonymous)
        } else {
            KeyInputs::Identity { expression: anonymous.value }
        };

        Self {
            quota,
            route,
            limit,
            secret,
            has_authenticated_header,
            inputs,
            label: None,
            tenant: None,
            overflow: None,
            values: Vec::new(),
        }
    }

    /// Adds the key of the quota's `overflow`, if it has one.
    pub(crate) fn with_overflow(self, document: &GatewayConfiguration) -> Self {
        let credit = self.quota.overflow.as_ref().and_then(|name| document.quota(name.as_str()));
        let overflow = credit.map(|credit| {
            Self::new(
                Arc::new(credit.clone()),
                self.route.clone(),
                self.secret,
                self.has_authenticated_header,
            )
        });
        Self { overflow: overflow.map(Box::new), ..self }
    }

    /// The key that a caller has named, which does not depend on the request.
    pub(crate) fn with_constant(&self, key: Key, label: Option<Label>) -> Self {
        Self { inputs: KeyInputs::Constant(key), label, ..self.clone() }
    }

    /// Sets the key that a caller has named in the quota's `overflow`.
    pub fn with_constant_overflow(self, key: Option<Key>) -> Self {
        let overflow = self.overflow.zip(key).map(|(credit, key)| Box::new(credit.with_constant(key, None)));
        Self { overflow, ..self }
    }

    /// Binds one request's copy of the key to the results of the route's `values`, in the order of the key.
    pub(super) fn set_values(&mut self, values: Vec<Option<String>>) {
        self.values = values;
    }

    /// Sets the tenant that a caller has named. The keys of one call may name different ones.
    pub fn of_tenant(self, tenant: Option<TenantId>) -> Self {
        Self { tenant, ..self }
    }

    /// See [`QuotaKey::of_tenant`].
    pub fn named_tenant(&self) -> Option<&TenantId> {
        self.tenant.as_ref()
    }

    /// `None` if the key depends on the request.
    pub fn constant(&self) -> Option<Key> {
        if let KeyInputs::Constant(key) = self.inputs { Some(key) } else { None }
    }

    pub fn quota(&self) -> &Quota {
        &self.quota
    }

    /// A request's key in the quota's `overflow`.
    pub fn overflow_of(&self, request: &KeySource<'_>) -> Option<Key> {
        self.overflow.as_ref().map(|credit| credit.of(request))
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
                identity.quota_keys.get_or_compute(expression, || self.compute(request))
            }
            _ => self.compute(request),
        }
    }

    /// Whether the credential has every value that the quota counts by.
    pub fn is_complete(&self, request: &KeySource<'_>) -> bool {
        let identity = request.identity;
        self.quota.key.iter().all(|part| match part {
            KeyPart::Tenant => identity.is_some_and(|identity| identity.tenant.is_some()),
            KeyPart::Client => identity.is_some_and(|identity| identity.client.is_some()),
            KeyPart::Claim(name) => identity.is_some_and(|identity| identity.only(name).is_some()),
            KeyPart::Route | KeyPart::Address | KeyPart::Header(_) | KeyPart::Model | KeyPart::Value(_) => {
                true
            }
        })
    }

    /// The readable name of a request's account. Headers and values are left out: they may be secrets.
    pub fn label(&self, request: &KeySource<'_>) -> Label {
        if let Some(label) = &self.label {
            return label.clone();
        }

        let identity = request.identity;
        let key = &self.quota.key;
        let address = request.address.to_string();

        // These values are identified by their position, so a missing one keeps its place.
        let mut others = Vec::new();
        for part in key {
            match part {
                KeyPart::Address => others.push(Some(address.as_str())),
                KeyPart::Claim(name) => others.push(identity.and_then(|identity| identity.only(name))),
                KeyPart::Header(_) | KeyPart::Value(_) => others.push(None),
                KeyPart::Model => others.push(request.model),
                KeyPart::Tenant | KeyPart::Client | KeyPart::Route => {}
            }
        }

        let origin = match identity {
            Some(identity) if key.iter().any(is_per_origin) => Some(origin_label(identity)),
            _ => None,
        };
        let tenant = identity.and_then(|identity| identity.tenant.as_ref()).map(TenantId::as_str);
        let client = identity.and_then(|identity| identity.client.as_deref());

        Label::new(LabelParts {
            tenant: if key.contains(&KeyPart::Tenant) { tenant } else { None },
            client: if key.contains(&KeyPart::Client) { client } else { None },
            origin: origin.as_deref(),
            route: if key.contains(&KeyPart::Route) { Some(self.route.as_str()) } else { None },
            others: &others,
        })
    }

    /// Hashes the request's values of the parts that the quota counts by, such as its tenant and a header,
    /// into the key of a bucket or an account. Allocates only for headers that are not UTF-8, or for more
    /// than two values in `others`.
    fn compute(&self, request: &KeySource<'_>) -> Key {
        let identity = request.identity;
        // Claims, headers and the model go by their position in the key. A claim or header with several
        // values counts as missing.
        let mut others = SmallVec::<Option<Cow<'_, str>>, 2>::new();
        let mut computed = self.values.iter();
        for part in &self.quota.key {
            let value = match part {
                KeyPart::Claim(name) => identity.and_then(|identity| identity.only(name)).map(Cow::Borrowed),
                KeyPart::Header(name) => single_header_value(request.headers, name.as_str()),
                KeyPart::Model => request.model.map(Cow::Borrowed),
                KeyPart::Value(_) => computed.next().and_then(Option::as_deref).map(Cow::Borrowed),
                KeyPart::Tenant | KeyPart::Client | KeyPart::Route | KeyPart::Address => continue,
            };
            others.push(value);
        }

        let values = KeyValues {
            tenant: identity.and_then(|identity| identity.tenant.as_ref()).map(TenantId::as_str),
            client: identity.and_then(|identity| identity.client.as_deref()),
            route: Some(self.route.as_str()),
            address: Some(request.address),
            others: &others,
        };
        // `key_in` protects the ledger from a flood of made-up addresses or header values, by making their
        // keys shared or evictable. A client cannot make up a header that authentication sets, so its key
        // needs no such protection.
        let key = if self.has_authenticated_header && self.values.is_empty() {
            unshared_key_in(self.limit, &self.secret, &self.quota, &values)
        } else {
            key_in(self.limit, &self.secret, &self.quota, &values)
        };

        // Clients of the same name, such as an API key and a token's subject, get separate keys by the origin
        // of their credential.
        match identity {
            Some(identity) => credential_origin(identity).qualify(key, &self.quota),
            None => key,
        }
    }
}

/// The parts of a request from which its keys are computed.
#[derive(Clone, Copy, Debug)]
pub struct KeySource<'r> {
    /// See [`RouteRule::headers_for_decisions`](crate::RouteRule::headers_for_decisions).
    pub headers: &'r HeaderMap,
    pub address: IpAddr,
    /// `None` before authentication, and on public routes.
    pub identity: Option<&'r Identity>,
    /// The name of an entry of `models`.
    pub model: Option<&'r str>,
}

fn credential_origin(identity: &Identity) -> ClientOrigin<'_> {
    match (&identity.token, &identity.key) {
        (Some(token), _) => ClientOrigin::Issuer(token.issuer.as_str()),
        (None, Some(_)) => ClientOrigin::ApiKey,
        (None, None) if identity.is_basic_user => ClientOrigin::BasicAuth,
        (None, None) => ClientOrigin::Certificate,
    }
}

fn origin_label(identity: &Identity) -> String {
    match credential_origin(identity) {
        ClientOrigin::Issuer(name) => format!("issuer:{name}"),
        ClientOrigin::ApiKey => "api-key".to_owned(),
        ClientOrigin::BasicAuth => "basic-auth".to_owned(),
        ClientOrigin::Certificate => "certificate".to_owned(),
    }
}

/// `None` if the header is missing or repeated.
fn single_header_value<'h>(headers: &'h HeaderMap, name: &str) -> Option<Cow<'h, str>> {
    let mut values = headers.get_all(name).iter();
    let value = values.next()?;
    if values.next().is_some() {
        return None;
    }
    Some(String::from_utf8_lossy(value.as_bytes()))
}
