//! Turns the key that an operator names into the key that requests are charged to. Pure.

use std::borrow::Cow;
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::ids::QuotaName;
use config::quota::{KeyPart, Quota};
use config::route::Route;
use state::accounts::Label;
use state::ids::Key;
use state::secret::SecretKey;

use api::usage::UsageKey;
use quota::named_key::{CLAIM, KeyError, KeyResolver};

/// A wrong key would credit an account that no request uses, so a route must be one that charges the quota.
/// If there is none, the callers of the quota service choose the names of routes.
pub fn resolve(
    configuration: &GatewayConfiguration,
    secret: &[u8; 16],
    quota: &Quota,
    given: &UsageKey,
) -> Result<(Key, Label), KeyError> {
    if quota.key.iter().any(KeyPart::is_client_controlled) {
        return Err(KeyError::Unsupported);
    }

    let routes = charging_routes(configuration, quota);
    if !routes.is_empty() {
        if quota.key.contains(&KeyPart::Route)
            && let Some(name) = given.route.as_deref()
            && routes.iter().all(|route| route.name.as_str() != name)
        {
            return Err(KeyError::Route(name.to_owned()));
        }
        if quota.is_per_model()
            && let Some(name) = given.model.as_deref()
            && configuration.models.iter().all(|model| model.name.as_str() != name)
        {
            return Err(KeyError::Model(name.to_owned()));
        }
    }

    // The resolver takes pairs of a name and a value, as in a call to the quota service.
    let named = [
        ("model", &given.model),
        ("tenant", &given.tenant),
        ("client", &given.client),
        ("route", &given.route),
        ("origin", &given.origin),
    ];
    let claims: Vec<_> = given.claims.iter().map(|(name, value)| (format!("{CLAIM}{name}"), value)).collect();
    let named = named.into_iter().filter_map(|(name, value)| Some((name, value.as_deref()?)));
    let entries: Vec<_> =
        named.chain(claims.iter().map(|(name, value)| (name.as_str(), value.as_str()))).collect();

    let resolver = KeyResolver::new(
        configuration,
        SecretKey::new(*secret),
        Arc::new(quota.clone()),
        routes.iter().map(|route| &**route),
        false,
    );
    let resolved = resolver.resolve(&entries)?;
    Ok((resolved.key, resolved.label.unwrap_or_default()))
}

/// The routes that charge `quota`, directly or as the `overflow` of another quota.
fn charging_routes<'c>(configuration: &'c GatewayConfiguration, quota: &Quota) -> Vec<Cow<'c, Route>> {
    let overflows_into_quota = |name: &QuotaName| {
        configuration.quotas.iter().any(|it| it.name == *name && it.overflow.as_ref() == Some(&quota.name))
    };
    let charges_quota = |route: &Cow<'_, Route>| {
        route.charges.iter().any(|charge| charge.quota == quota.name || overflows_into_quota(&charge.quota))
    };
    configuration.all_routes().filter(charges_quota).collect()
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
  per-key: {key: [tenant, client, route], limit: 9, period: month, overflow: credit}
  credit: {key: [tenant, client, route], limit: 0, period: never}
  per-team: {key: [{claim: team}, client], limit: 9, period: month}
routes:
  - {name: keys, match: {path: /keys}, upstream: a, access: {api_keys: true}, quotas: [total, per-key, \
     per-team]}
  - {name: tokens, match: {path: /tokens}, upstream: a, access: {issuers: [main]}, quotas: [per-key, \
     per-team]}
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
            (
                "credit",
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
