//! Turns a key that is given by name, as in `tenant=acme`, into the key that routes charge. Pure.
//!
//! Operators name keys in grants, and the callers of the quota service in checks. Every part of the quota's
//! key must be given, and no other: a misspelled name would select a bucket or an account that no route uses.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::{BadName, IssuerName, RouteName, TenantId};
use config::quota::{KeyPart, Quota, QuotaKind};
use config::route::Route;
use smallvec::SmallVec;
use state::accounts::{Label, LabelParts};
use state::ids::{Key, LimitId};
use state::key::{ClientOrigin, KeyValues, is_per_origin, key_in, limit_id, unshared_key_in};
use state::secret::SecretKey;

/// The prefix of the entry for a claim.
pub const CLAIM: &str = "claim:";
const HEADER: &str = "header:";
const ORIGIN: &str = "origin";
/// The origin of a client that is the name of an API key.
pub const API_KEY: &str = "api-key";
const CERTIFICATE: &str = "certificate";
const BASIC_AUTH: &str = "basic-auth";
const ISSUER: &str = "issuer:";

#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("The quota is keyed by {0}, so the key needs a value for it.")]
    Missing(String),
    #[error("The quota is not keyed by {0}. Leave it out.")]
    Surplus(String),
    #[error("The key has more than one value for {0}.")]
    Repeated(String),
    #[error(
        "The quota counts by a value, an address or a header, so it has no grants or resets. To start over, \
         give it a new name."
    )]
    Unsupported,
    #[error(transparent)]
    Name(#[from] BadName),
    #[error("{0:?} is not an IP address.")]
    Address(String),
    #[error("Route {0:?} does not charge this quota.")]
    Route(String),
    #[error("{0:?} is not an entry of `models`. For a name that matches a pattern, give the pattern.")]
    Model(String),
    #[error(
        "Clients of the same name are counted separately for each origin. Set the origin to one of: {}.",
        .0.join(", ")
    )]
    AmbiguousOrigin(Vec<String>),
    #[error(
        "Origin {0:?} is not `api-key`, `certificate`, or `issuer:` with the name of a configured issuer."
    )]
    UnknownOrigin(String),
}

/// The name and the value of one part of a key. The names are `tenant`, `client`, `route`, `address`,
/// `model`, `claim:NAME`, `header:NAME`, `value:NAME` and `origin`.
pub type KeyEntry<'a> = (&'a str, &'a str);

/// A resolved key.
#[derive(Debug)]
pub struct NamedKey<'a> {
    pub key: Key,
    /// The name of the account. `None` for a token bucket.
    pub label: Option<Label>,
    pub tenant: Option<TenantId>,
    pub client: Option<&'a str>,
}

/// Resolves the keys of one quota.
#[derive(Debug)]
pub struct KeyResolver {
    quota: Arc<Quota>,
    limit: LimitId,
    secret: SecretKey,
    has_authenticated_header: bool,
    /// `None`: the key has no client.
    origins: Option<Origins>,
}

#[derive(Debug)]
struct Origins {
    issuers: Vec<IssuerName>,
    /// The origins of the clients that routes charge. By route name if the quota is keyed by route, otherwise
    /// under `""`.
    charged: BTreeMap<String, BTreeSet<String>>,
}

impl KeyResolver {
    /// - `routes`: those that charge the quota.
    /// - `has_authenticated_header`: the quota counts by a header that their authentication sets.
    pub fn new<'r>(
        configuration: &GatewayConfiguration,
        secret: SecretKey,
        quota: Arc<Quota>,
        routes: impl Iterator<Item = &'r Route>,
        has_authenticated_header: bool,
    ) -> Self {
        let origins = quota.key.iter().any(is_per_origin).then(|| Origins::of(configuration, &quota, routes));
        Self { limit: limit_id(&quota), quota, secret, has_authenticated_header, origins }
    }

    /// Computes the key that a route would charge for a request with the values in `entries`.
    ///
    /// # Errors
    /// An entry is missing, surplus, repeated or invalid.
    pub fn resolve<'a>(&self, entries: &[KeyEntry<'a>]) -> Result<NamedKey<'a>, KeyError> {
        let quota = &*self.quota;
        self.check_names(entries)?;

        let mut values = KeyValues::default();
        let mut others = SmallVec::<Option<Cow<'_, str>>, 2>::new();
        let mut client = None;
        for part in &quota.key {
            let value = single_value(entries, |name| is_named(part, name))?;
            let value = value.ok_or_else(|| KeyError::Missing(describe(&name_of(part))))?;
            match part {
                KeyPart::Tenant => values.tenant = Some(value),
                KeyPart::Client => client = Some(value),
                KeyPart::Route => values.route = Some(value),
                KeyPart::Address => values.address = Some(parse_address(value)?),
                KeyPart::Claim(_) | KeyPart::Header(_) | KeyPart::Model | KeyPart::Value(_) => {
                    others.push(Some(value.into()))
                }
            }
        }
        let values = KeyValues { client, others: &others, ..values };

        let tenant = values.tenant.map(TenantId::parse).transpose()?;
        if let Some(route) = values.route {
            // Only validates the name.
            RouteName::parse(route)?;
        }

        // `key_in` protects the ledger from a flood of made-up addresses or header values, by making their
        // keys shared or evictable. A client cannot make up a header that authentication sets, so its key
        // needs no such protection.
        let has_value = quota.key.iter().any(|part| part.value_name().is_some());
        let mut key = if self.has_authenticated_header && !has_value {
            unshared_key_in(self.limit, &self.secret, quota, &values)
        } else {
            key_in(self.limit, &self.secret, quota, &values)
        };

        // An origin is the kind of a client's credential, or its issuer. It separates clients of the same
        // name.
        let mut origin = None;
        if let Some(origins) = &self.origins {
            let name = match single_value(entries, |name| name == ORIGIN)? {
                Some(name) => name,
                None => origins.infer(values.route)?,
            };
            key = origins.parse(name)?.qualify(key, quota);
            origin = Some(name);
        }

        // Only accounts have labels. The key of a concurrency limit is never named.
        let label = if quota.kind() == QuotaKind::Rate {
            None
        } else {
            let KeyValues { tenant, client, route, .. } = values;
            let others: SmallVec<Option<&str>, 2> = others.iter().map(Option::as_deref).collect();
            Some(Label::new(LabelParts { tenant, client, origin, route, others: &others }))
        };
        Ok(NamedKey { key, label, tenant, client })
    }

    fn check_names(&self, entries: &[KeyEntry<'_>]) -> Result<(), KeyError> {
        let is_known = |name: &str| match name {
            ORIGIN => self.origins.is_some(),
            _ => self.quota.key.iter().any(|part| is_named(part, name)),
        };
        match entries.iter().find(|(name, _)| !is_known(name)) {
            Some((ORIGIN, _)) => Err(KeyError::Surplus("client, so it has no origin".to_owned())),
            Some((name, _)) => Err(KeyError::Surplus(describe(name))),
            None => Ok(()),
        }
    }
}

impl Origins {
    fn of<'r>(
        configuration: &GatewayConfiguration,
        quota: &Quota,
        routes: impl Iterator<Item = &'r Route>,
    ) -> Self {
        let mut charged = BTreeMap::<String, BTreeSet<String>>::new();
        for route in routes {
            let Some(access) = route.access.credentials() else { continue };
            let name = if quota.key.contains(&KeyPart::Route) { route.name.as_str() } else { "" };
            let origins = charged.entry(name.to_owned()).or_default();
            origins.extend(access.issuers.iter().map(|issuer| format!("{ISSUER}{issuer}")));
            if access.api_keys {
                origins.insert(API_KEY.to_owned());
            }
            if access.basic_auth.is_some() {
                origins.insert(BASIC_AUTH.to_owned());
            }
            if access.client_certificates {
                origins.insert(CERTIFICATE.to_owned());
            }
        }
        Self { issuers: configuration.issuers.iter().map(|issuer| issuer.name.clone()).collect(), charged }
    }

    /// The origin of all clients that routes charge, if they have only one.
    fn infer(&self, route: Option<&str>) -> Result<&str, KeyError> {
        let Some(origins) = self.charged.get(route.unwrap_or_default()) else {
            let all = vec![API_KEY.into(), CERTIFICATE.into(), format!("{ISSUER}NAME")];
            return Err(KeyError::AmbiguousOrigin(all));
        };

        match origins.first() {
            Some(origin) if origins.len() == 1 => Ok(origin),
            _ => Err(KeyError::AmbiguousOrigin(origins.iter().cloned().collect())),
        }
    }

    fn parse<'a>(&self, origin: &'a str) -> Result<ClientOrigin<'a>, KeyError> {
        let is_configured = |name: &&str| self.issuers.iter().any(|issuer| issuer.as_str() == *name);
        match origin {
            API_KEY => Ok(ClientOrigin::ApiKey),
            BASIC_AUTH => Ok(ClientOrigin::BasicAuth),
            CERTIFICATE => Ok(ClientOrigin::Certificate),
            _ => {
                let issuer = origin.strip_prefix(ISSUER).filter(is_configured);
                issuer.map(ClientOrigin::Issuer).ok_or_else(|| KeyError::UnknownOrigin(origin.to_owned()))
            }
        }
    }
}

/// The value of the one entry that `is_wanted` selects by name. An empty value counts as none.
fn single_value<'a>(
    entries: &[KeyEntry<'a>],
    is_wanted: impl Fn(&str) -> bool,
) -> Result<Option<&'a str>, KeyError> {
    let mut found = entries.iter().filter(|(name, _)| is_wanted(name));
    let Some(&(_, value)) = found.next() else { return Ok(None) };
    if let Some((name, _)) = found.next() {
        return Err(KeyError::Repeated(describe(name)));
    }

    if value.is_empty() { Ok(None) } else { Ok(Some(value)) }
}

fn is_named(part: &KeyPart, name: &str) -> bool {
    match part {
        KeyPart::Claim(claim) => name.strip_prefix(CLAIM) == Some(claim.as_str()),
        KeyPart::Header(header) => {
            name.strip_prefix(HEADER).is_some_and(|it| it.eq_ignore_ascii_case(header))
        }
        _ => name_of(part) == name,
    }
}

/// The name of a key part in a [`KeyEntry`].
pub fn name_of(part: &KeyPart) -> Cow<'static, str> {
    match part {
        KeyPart::Tenant => "tenant".into(),
        KeyPart::Client => "client".into(),
        KeyPart::Route => "route".into(),
        KeyPart::Address => "address".into(),
        KeyPart::Model => "model".into(),
        KeyPart::Claim(name) => format!("{CLAIM}{name}").into(),
        KeyPart::Header(name) => format!("{HEADER}{name}").into(),
        KeyPart::Value(name) => format!("value:{name}").into(),
    }
}

/// An entry's name in a message.
fn describe(name: &str) -> String {
    match name.split_once(':') {
        Some((kind @ ("claim" | "header" | "value"), name)) => format!("the {kind} {name:?}"),
        _ => name.escape_debug().to_string(),
    }
}

fn parse_address(text: &str) -> Result<IpAddr, KeyError> {
    text.parse().map_err(|_| KeyError::Address(text.to_owned()))
}
