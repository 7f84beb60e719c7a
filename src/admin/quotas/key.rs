//! Turns the key that an operator names into the key that requests are charged to. Pure.

use std::borrow::Cow;
use std::collections::BTreeSet;

use cluster::state::accounts::{Label, LabelParts};
use cluster::state::ids::Key;
use cluster::state::key::{self, ClientOrigin, KeyValues, is_per_origin};
use config::gateway::GatewayConfiguration;
use config::ids::{BadName, TenantId};
use config::quota::{KeyPart, Quota};
use config::route::Route;

use crate::api::usage::UsageKey;

const API_KEY: &str = "api-key";
const CERTIFICATE: &str = "certificate";
const ISSUER: &str = "issuer:";

#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("The quota is keyed by {0}, so the key needs a value for it.")]
    Missing(String),
    #[error("The quota is not keyed by {0}. Leave it out.")]
    Surplus(String),
    #[error("The quota is keyed by an address or a header, for which no value can be given.")]
    Unsupported,
    #[error(transparent)]
    Tenant(#[from] BadName),
    #[error("Route {0:?} does not charge this quota.")]
    Route(String),
    #[error("Clients of the same name are counted separately for each origin. Set the origin to one of: {}.", .0.join(", "))]
    AmbiguousOrigin(Vec<String>),
    #[error(
        "Origin {0:?} is not `api-key`, `certificate`, or `issuer:` with the name of a configured issuer."
    )]
    UnknownOrigin(String),
}

/// Every part of the quota's key must be given, and no other. A mistake would credit an account that no request uses.
pub fn resolve(
    configuration: &GatewayConfiguration,
    secret: &[u8; 16],
    quota: &Quota,
    given: &UsageKey,
) -> Result<(Key, Label), KeyError> {
    if quota.key.iter().any(KeyPart::is_client_controlled) {
        return Err(KeyError::Unsupported);
    }
    let part = |part: KeyPart, name: &str, value| value_of(quota.key.contains(&part), name, value);
    let tenant = part(KeyPart::Tenant, "tenant", given.tenant.as_deref())?;
    let client = part(KeyPart::Client, "client", given.client.as_deref())?;
    let route = part(KeyPart::Route, "route", given.route.as_deref())?;
    let claims = claims(quota, given)?;
    tenant.map(TenantId::parse).transpose()?;
    let routes = || {
        configuration.routes.iter().filter(|it| it.charges.iter().any(|charge| charge.quota == quota.name))
    };
    if let Some(route) = route.filter(|route| !routes().any(|it| it.name.as_str() == *route)) {
        return Err(KeyError::Route(route.to_owned()));
    }
    let origin = match (&given.origin, quota.key.iter().any(is_per_origin)) {
        (Some(_), false) => return Err(KeyError::Surplus("client, so it has no origin".to_owned())),
        (None, true) => {
            Some(only_origin(routes().filter(|it| route.is_none_or(|route| it.name.as_str() == route)))?)
        }
        (origin, _) => origin.clone(),
    };

    let others: Vec<_> = claims.iter().map(|value| value.map(Cow::Borrowed)).collect();
    let mut key =
        key::key(secret, quota, &KeyValues { tenant, client, route, address: None, others: &others });
    if let Some(origin) = &origin {
        key = parse_origin(configuration, origin)?.qualify(key, quota);
    }
    Ok((key, Label::new(LabelParts { tenant, client, origin: origin.as_deref(), route, others: &claims })))
}

fn value_of<'a>(is_in_key: bool, name: &str, value: Option<&'a str>) -> Result<Option<&'a str>, KeyError> {
    match value {
        None | Some("") if is_in_key => Err(KeyError::Missing(name.to_owned())),
        Some(_) if !is_in_key => Err(KeyError::Surplus(name.to_owned())),
        value => Ok(value),
    }
}

/// In the order of the quota's key.
fn claims<'a>(quota: &Quota, given: &'a UsageKey) -> Result<Vec<Option<&'a str>>, KeyError> {
    if let Some(name) = given.claims.keys().find(|name| !quota.key.contains(&KeyPart::Claim((*name).clone())))
    {
        return Err(KeyError::Surplus(format!("the claim {name:?}")));
    }
    let values = quota.key.iter().filter_map(|part| match part {
        KeyPart::Claim(name) => {
            Some(value_of(true, &format!("the claim {name:?}"), given.claims.get(name).map(String::as_str)))
        }
        _ => None,
    });
    values.collect()
}

/// The origin of all clients of `routes`.
fn only_origin<'a>(routes: impl Iterator<Item = &'a Route>) -> Result<String, KeyError> {
    let mut origins = BTreeSet::new();
    for access in routes.filter_map(|route| route.access.token()) {
        origins.extend(access.issuers.iter().map(|issuer| format!("{ISSUER}{issuer}")));
        origins.extend(access.api_keys.then(|| API_KEY.to_owned()));
        origins.extend(access.client_certificates.then(|| CERTIFICATE.to_owned()));
    }
    let mut origins = Vec::from_iter(origins);
    match origins.len() {
        0 => {
            Err(KeyError::AmbiguousOrigin(vec![API_KEY.into(), CERTIFICATE.into(), format!("{ISSUER}NAME")]))
        }
        1 => Ok(origins.remove(0)),
        _ => Err(KeyError::AmbiguousOrigin(origins)),
    }
}

fn parse_origin<'a>(
    configuration: &GatewayConfiguration,
    origin: &'a str,
) -> Result<ClientOrigin<'a>, KeyError> {
    let is_configured =
        |name: &&str| configuration.issuers.iter().any(|issuer| issuer.name.as_str() == *name);
    match origin {
        API_KEY => Ok(ClientOrigin::ApiKey),
        CERTIFICATE => Ok(ClientOrigin::Certificate),
        _ => {
            let issuer = origin.strip_prefix(ISSUER).filter(is_configured);
            issuer.map(ClientOrigin::Issuer).ok_or_else(|| KeyError::UnknownOrigin(origin.to_owned()))
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const GATEWAY: &str = "
upstreams: {a: {endpoints: ['http://127.0.0.1:1']}}
issuers: {main: {issuer: main, audiences: [a], keys: [{kid: a, algorithm: HS256, secret: {file: a.secret}}]}}
quotas:
  total: {key: all, limit: 9, period: month}
  per-key: {key: [tenant, client, route], limit: 9, period: month}
  per-team: {key: [{claim: team}, client], limit: 9, period: month}
routes:
  - {name: keys, match: {path: /keys}, upstream: a, access: {api_keys: true}, quotas: [total, per-key, per-team]}
  - {name: tokens, match: {path: /tokens}, upstream: a, access: {issuers: [main]}, quotas: [per-key, per-team]}
";

    fn resolved(quota: &str, key: Value) -> Result<(Key, Label), String> {
        let configuration = config::gateway::parse(GATEWAY).expect("a valid configuration").value;
        let quota = configuration.quotas.iter().find(|it| it.name.as_str() == quota).expect("a quota");
        let key = serde_json::from_value(key).expect("a key");
        resolve(&configuration, &[7; 16], quota, &key).map_err(|error| error.to_string())
    }

    #[test]
    fn the_origin_is_inferred_if_there_is_only_one() {
        assert_eq!(resolved("total", json!({})).expect("a key").1, Label::default());
        let inferred = resolved("per-key", json!({"tenant": "acme", "client": "ci", "route": "keys"}));
        let with = |origin| {
            resolved("per-key", json!({"tenant": "acme", "client": "ci", "route": "keys", "origin": origin}))
        };
        assert_eq!(inferred, with("api-key"));
        assert_ne!(inferred.expect("a key").0, with("issuer:main").expect("a key").0);
    }

    #[test]
    fn a_key_that_no_request_can_have_is_rejected() {
        for (quota, key, expected) in [
            ("total", json!({"tenant": "acme"}), "not keyed by tenant"),
            ("total", json!({"origin": "api-key"}), "has no origin"),
            ("per-key", json!({"tenant": "acme", "route": "keys"}), "keyed by client, so"),
            (
                "per-key",
                json!({"tenant": "acme", "client": "ci", "route": "kyes"}),
                "does not charge this quota",
            ),
            ("per-team", json!({"client": "ci"}), "keyed by the claim \"team\", so"),
            ("per-team", json!({"client": "ci", "claims": {"tema": "a"}}), "not keyed by the claim \"tema\""),
            ("per-team", json!({"client": "ci", "claims": {"team": "a"}}), "one of: api-key, issuer:main."),
            (
                "per-team",
                json!({"client": "ci", "claims": {"team": "a"}, "origin": "issuer:x"}),
                "configured issuer",
            ),
        ] {
            let error = resolved(quota, key).expect_err(expected);
            assert!(error.contains(expected), "{error}");
        }
    }
}
