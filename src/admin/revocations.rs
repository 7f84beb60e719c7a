//! `/v1/revocations`: revokes tokens, API keys and client certificates before they expire.

mod effects;
mod large_tenant;
mod secret;

use std::sync::Arc;
use std::time::Duration;

use api::revocations::{RevocationInfo, RevocationKind, RevocationList, RevokeRequest, RevokeResponse};
use auth::jwt::pasted;
use auth::secret_scan;
use axum::Json;
use axum::extract::State;
use config::gateway::GatewayConfiguration;
use config::identity::Issuer;
use config::ids::{BadName, IssuerName, TenantId};
use config::redaction::REDACTED;
use config::units::{BadUnit, UnixS};
use control::clocks::TimeRange;
use state::keyring::{Keyring, KeyringChange, Revocation, RevocationScope, RevocationTarget};
use world::UnixMs;

use super::extract::{JsonBody, later, optional_duration};
use super::offload::Lane;
use super::rejection::AdminRejection;
use super::{AdminState, keys, stale_nodes, time};

/// How long a revocation is retained if the lifetime of its tokens is unknown.
const DEFAULT_RETENTION: Duration = Duration::from_hours(366 * 24);
/// The retention if it also covers client certificates or the callers of an auth service, whose lifetime the
/// gateway does not limit.
const LONG_RETENTION: Duration = Duration::from_hours(3_660 * 24);
const ID_BYTES_MAX: usize = RevokeRequest::ID_BYTES_MAX;

#[derive(Debug, thiserror::Error)]
enum InvalidRevocation {
    #[error("The name of the issuer is not valid: {0}.")]
    Issuer(BadName),
    #[error("The tenant ID is not valid: {0}.")]
    Tenant(BadName),
    #[error(transparent)]
    Unit(#[from] BadUnit),
    #[error("Issuer \"{0}\" is not in the gateway configuration.")]
    UnknownIssuer(IssuerName),
    #[error("Specify a tenant, a subject, a token, a secret or an issuer to revoke.")]
    NoTarget,
    #[error("Specify only one of tenant, subject, token and secret.")]
    SeveralTargets,
    #[error(
        "Nothing was revoked: no API key has this secret, and the gateway configuration has no issuer of tokens. \
         The value was not recorded. To stop a key by its name, run `quorumgate key delete NAME`."
    )]
    NoIssuers,
    #[error("The token has no ID (`jti`). Revoke its user with `subject` instead.")]
    NoTokenId,
    #[error("The revocation of an API key cannot be undone. Delete the key, and create a new one.")]
    UndoOfSecret,
    #[error("`issued_until` cannot be combined with a single token.")]
    TimeWithToken,
    #[error("`issued_until` must be in the past, but it is {0:?}.")]
    FutureTime(String),
    #[error("A subject or token ID must have 1 to {ID_BYTES_MAX} bytes. This one has {0}.")]
    IdLength(usize),
}

/// Once this responds, no node accepts the tokens, except on the routes that the response lists.
pub async fn revoke(
    State(admin): State<Arc<AdminState>>,
    JsonBody(request): JsonBody<RevokeRequest>,
) -> Result<Json<RevokeResponse>, AdminRejection> {
    let view = admin.replica.view();
    let undone = undone(&view.keyring, &request);
    let secret = match undone {
        Some(_) => None,
        None => {
            for text in [&request.token, &request.secret].into_iter().flatten() {
                keys::check_single_credential(&view.keyring, text)?;
            }
            secret::in_request(&view.keyring, &request).map_err(AdminRejection::invalid)?
        }
    };

    let (change, response) = if let Some(secret) = secret {
        secret::prepare(&view, secret, admin.world.clock.wall())?
    } else {
        let document = view.configuration.clone().unwrap_or_default();
        let now = time::now(&admin).await?;
        let change = match undone {
            Some(revoked) => KeyringChange::Restore(revoked),
            None => to_change(&document, now, &request).map_err(AdminRejection::invalid)?,
        };
        let response = find_effects(&admin, document, change.clone()).await?;
        (change, RevokeResponse { at_ms: Some(now.latest.0), ..response })
    };

    // This future is dropped if the client disconnects, which must not leave a tenant partly revoked.
    let unconfirmed = match tokio::spawn(commit(Arc::clone(&admin), change)).await {
        Ok(committed) => committed?,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down.
        Err(_) => std::future::pending().await,
    };
    let (stale_nodes, still_accepted) = stale_nodes::find(&admin, &unconfirmed).await;
    Ok(Json(RevokeResponse { still_accepted, stale_nodes, unconfirmed, ..response }))
}

/// The stored revocation that the request undoes. Its issuer may have been removed. A token ID is compared as
/// it is, because it may be [a credential](is_credential).
fn undone(keyring: &Keyring, request: &RevokeRequest) -> Option<RevocationTarget> {
    let RevokeRequest { undo: true, secret: None, issuer, tenant, subject, token, .. } = request else {
        return None;
    };
    let issuer = issuer.as_deref().map(IssuerName::parse).transpose().ok()?;
    let scope = match (tenant, subject, token) {
        (Some(tenant), None, None) => RevocationScope::Tenant(TenantId::parse(tenant).ok()?),
        (None, Some(subject), None) => RevocationScope::Subject(subject.clone()),
        (None, None, Some(id)) => RevocationScope::Token(id.clone()),
        (None, None, None) => RevocationScope::All,
        _ => return None,
    };
    let revoked = RevocationTarget { issuer, scope };
    keyring.revoked_until(&revoked).is_some().then_some(revoked)
}

/// Only a large tenant needs a blocking thread, so no other revocation waits for a slot.
async fn find_effects(
    admin: &AdminState,
    document: Arc<GatewayConfiguration>,
    change: KeyringChange,
) -> Result<RevokeResponse, AdminRejection> {
    let view = admin.replica.view();
    if !change.tenant().is_some_and(|tenant| large_tenant::is_large(&view.keyring, tenant)) {
        return Ok(effects::of(&view.keyring, &document, &change));
    }
    admin.offload.run(Lane::Configuration, move || Ok(effects::of(&view.keyring, &document, &change))).await
}

/// Returns the nodes that have not confirmed the change.
async fn commit(admin: Arc<AdminState>, change: KeyringChange) -> Result<Vec<String>, AdminRejection> {
    // Proposed even if it seems to change nothing, because an earlier request may not have reached every
    // node.
    let applied = admin.replica.change_keyring(change.clone()).await;
    let applied =
        applied.map_err(|error| AdminRejection::proposal(&error, "It is safe to repeat the revocation."))?;
    Ok(large_tenant::revoke_remaining_keys(&admin, change).await?.unwrap_or(applied.unconfirmed))
}

/// If the time is uncertain, the revocation covers more tokens rather than fewer.
fn to_change(
    document: &GatewayConfiguration,
    now: TimeRange,
    request: &RevokeRequest,
) -> Result<KeyringChange, InvalidRevocation> {
    let revoked = target(document, request)?;
    if request.undo {
        return Ok(KeyringChange::Restore(revoked));
    }

    let is_affected = |issuer: &&Issuer| revoked.issuer.as_ref().is_none_or(|name| *name == issuer.name);
    let issuers: Vec<&Issuer> = document.issuers.iter().filter(is_affected).collect();
    // An identity provider's clock may be ahead by its leeway.
    let latest = later(now.latest, issuers.iter().map(|issuer| issuer.leeway).max().unwrap_or_default());

    let issued_until = match (&request.issued_until, &request.token) {
        (None, Some(_)) => UnixMs(u64::MAX),
        (None, None) => latest,
        (Some(_), Some(_)) => return Err(InvalidRevocation::TimeWithToken),
        (Some(text), None) => {
            let time = UnixMs(u64::from(UnixS::parse(text)?) * 1_000);
            if time > latest {
                return Err(InvalidRevocation::FutureTime(text.clone()));
            }
            time
        }
    };

    let retention = optional_duration(request.keep.as_deref())?
        .unwrap_or_else(|| default_retention(document, &issuers, &revoked));
    Ok(KeyringChange::Revoke {
        revoked,
        issued_until,
        kept_until: later(latest, retention),
        now: now.earliest,
    })
}

fn target(
    document: &GatewayConfiguration,
    request: &RevokeRequest,
) -> Result<RevocationTarget, InvalidRevocation> {
    let issuer =
        request.issuer.as_deref().map(IssuerName::parse).transpose().map_err(InvalidRevocation::Issuer)?;
    if let Some(issuer) = &issuer
        && document.issuers.iter().all(|known| known.name != *issuer)
    {
        return Err(InvalidRevocation::UnknownIssuer(issuer.clone()));
    }
    let id = |text: &str| match text.len() {
        1..=ID_BYTES_MAX => Ok(text.to_owned()),
        len => Err(InvalidRevocation::IdLength(len)),
    };
    let whose = match (&request.tenant, &request.subject, &request.token) {
        (Some(tenant), None, None) => {
            RevocationScope::Tenant(TenantId::parse(tenant).map_err(InvalidRevocation::Tenant)?)
        }
        (None, Some(subject), None) => RevocationScope::Subject(id(subject)?),
        // The value can only be meant as a secret, so it must not be stored.
        (None, None, Some(_)) if document.issuers.is_empty() => return Err(InvalidRevocation::NoIssuers),
        (None, None, Some(token)) => RevocationScope::Token(id(&token_id(token)?)?),
        (None, None, None) if issuer.is_some() => RevocationScope::All,
        (None, None, None) => return Err(InvalidRevocation::NoTarget),
        _ => return Err(InvalidRevocation::SeveralTargets),
    };
    Ok(RevocationTarget { issuer, scope: whose })
}

/// Whether a stored ID is a secret or a whole JWT. An earlier release may have stored one.
fn is_credential(keyring: &Keyring, id: &str) -> bool {
    pasted::has_token(id) || secret_scan::in_credential(keyring, id).is_some()
}

/// A whole JWT may stand in place of its ID.
fn token_id(text: &str) -> Result<String, InvalidRevocation> {
    if !pasted::has_token(text) {
        return Ok(text.to_owned());
    }
    pasted::token_ids(text).pop_first().flatten().ok_or(InvalidRevocation::NoTokenId)
}

/// The issuers whose service can name a revoked caller. Their identities have no token ID.
fn affected_services(document: &GatewayConfiguration, revoked: &RevocationTarget) -> Vec<String> {
    if matches!(revoked.scope, RevocationScope::Token(_)) {
        return Vec::new();
    }
    let services = document.issuers.iter().filter(|issuer| issuer.service.is_some());
    let affected = services.filter(|issuer| revoked.issuer.as_ref().is_none_or(|name| *name == issuer.name));
    affected.map(|issuer| issuer.name.to_string()).collect()
}

fn accepts_certificates(document: &GatewayConfiguration) -> bool {
    document
        .routes
        .iter()
        .filter_map(|route| route.access.credentials())
        .any(|access| access.client_certificates)
}

/// The longest time for which a revoked credential could otherwise be valid.
fn default_retention(
    document: &GatewayConfiguration,
    issuers: &[&Issuer],
    revoked: &RevocationTarget,
) -> Duration {
    if matches!(
        revoked,
        RevocationTarget { issuer: None, scope: RevocationScope::Tenant(_) | RevocationScope::Subject(_) }
    ) && accepts_certificates(document)
    {
        return LONG_RETENTION;
    }
    if !affected_services(document, revoked).is_empty() {
        return LONG_RETENTION;
    }

    let lifetime = |issuer: &&Issuer| {
        // Introspection may report a token without an expiry as active, and a login session may be refreshed
        // indefinitely.
        if issuer.introspection.is_some() || issuer.login.is_some() {
            return None;
        }
        Some(issuer.lifetime_max? + issuer.leeway)
    };
    let lifetimes: Option<Vec<Duration>> =
        issuers.iter().filter(|issuer| issuer.service.is_none()).map(lifetime).collect();
    lifetimes.and_then(|lifetimes| lifetimes.into_iter().max()).unwrap_or(DEFAULT_RETENTION)
}

pub async fn list(State(admin): State<Arc<AdminState>>) -> Json<RevocationList> {
    let keyring = admin.replica.view().keyring.clone();
    let shown = |id: &str| Some(if is_credential(&keyring, id) { REDACTED } else { id }.to_owned());
    let info = |Revocation { issuer, scope, issued_until, kept_until }: Revocation<'_>| {
        let (kind, of) = match scope {
            RevocationScope::All => (RevocationKind::All, None),
            RevocationScope::Tenant(tenant) => (RevocationKind::Tenant, shown(tenant.as_str())),
            RevocationScope::Subject(subject) => (RevocationKind::Subject, shown(subject)),
            RevocationScope::Token(token) => (RevocationKind::Token, shown(token)),
        };
        RevocationInfo {
            issuer: issuer.map(str::to_owned),
            kind,
            of,
            issued_until_ms: (issued_until.0 < u64::MAX).then_some(issued_until.0),
            kept_until_ms: kept_until.0,
        }
    };
    Json(RevocationList { revocations: keyring.revocations().map(info).collect() })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const NOW: UnixMs = UnixMs(1_000_000_000_000);
    const DAY_MS: u64 = 86_400_000;

    fn read(document: &GatewayConfiguration, now: UnixMs, body: &str) -> Result<KeyringChange, String> {
        let request = serde_json::from_str(body).map_err(|error| error.to_string())?;
        to_change(document, TimeRange { earliest: now, latest: now }, &request)
            .map_err(|error| error.to_string())
    }

    fn revoke(body: Value) -> Result<(RevocationTarget, u64, u64), String> {
        let text = "
upstreams: {a: {endpoints: [\"http://127.0.0.1:1\"]}}
issuers:
  short: {issuer: \"https://a\", audiences: [a], lifetime_max: 1h}
  any: {issuer: \"https://b\", audiences: [a]}
routes: [{name: a, match: {path: /}, upstream: a, access: {issuers: [short, any]}}]
";
        let document = config::gateway::parse(text).expect("a valid configuration").value;
        read(&document, NOW, &body.to_string()).map(|change| match change {
            KeyringChange::Revoke { revoked, issued_until, kept_until, .. } => {
                (revoked, issued_until.0, kept_until.0)
            }
            other => panic!("unexpected {other:?}"),
        })
    }

    #[test]
    fn a_revocation_is_retained_for_the_maximum_token_lifetime() {
        let kept = |body| revoke(body).expect("a valid revocation").2 - NOW.0;
        assert_eq!(kept(json!({"issuer": "short"})), 3_620_000, "an hour, and twice the leeway");
        assert_eq!(kept(json!({"issuer": "short", "subject": "ann"})), 3_620_000);
        assert_eq!(kept(json!({"subject": "ann"})), 366 * DAY_MS + 10_000, "one issuer permits any lifetime");
        assert_eq!(kept(json!({"token": "7", "keep": "15min"})), 910_000);
    }

    #[test]
    fn a_revocation_covers_tokens_issued_until_now_or_the_given_time() {
        assert_eq!(revoke(json!({"tenant": "acme"})).map(|it| it.1), Ok(NOW.0 + 10_000));
        assert_eq!(revoke(json!({"token": "7"})).map(|it| it.1), Ok(u64::MAX));
        let then = revoke(json!({"issuer": "any", "issued_until": "2001-09-09T01:46:39Z"}));
        assert_eq!(then.map(|it| it.1), Ok(999_999_999_000));
    }

    #[test]
    fn a_whole_token_stands_for_its_id() {
        let scope = |claims: &str| {
            revoke(json!({"token": format!("eyJhbGciOiJIUzI1NiJ9.{claims}.c2ln")})).map(|it| it.0.scope)
        };
        assert_eq!(scope("eyJqdGkiOiI3In0"), Ok(RevocationScope::Token("7".to_owned())));
        assert!(scope("e30").is_err_and(|error| error.contains("has no ID")));
    }

    #[test]
    fn incomplete_or_contradictory_requests_are_rejected() {
        for body in [
            json!({}),
            json!({"tenant": "a", "subject": "b"}),
            json!({"subject": ""}),
            json!({"issuer": "unknown"}),
            json!({"token": "7", "issued_until": "2001-09-09"}),
            json!({"subject": "a", "issued_until": "2030-01-01"}),
            json!({"subjct": "a"}),
        ] {
            assert!(revoke(body.clone()).is_err(), "{body}");
        }
    }

    #[test]
    fn a_revocation_that_covers_certificates_outlasts_the_lifetime_of_tokens() {
        let text = "
upstreams: {a: {endpoints: [\"http://127.0.0.1:1\"]}}
issuers: {short: {issuer: \"https://a\", audiences: [a], lifetime_max: 1h}}
routes: [{name: a, match: {path: /}, upstream: a, access: {issuers: [short], client_certificates: true}}]
";
        let document = config::gateway::parse(text).expect("a valid configuration").value;
        let kept_days = |body: &str| match read(&document, NOW, body) {
            Ok(KeyringChange::Revoke { kept_until, .. }) => (kept_until.0 - NOW.0) / DAY_MS,
            other => panic!("unexpected {other:?}"),
        };
        assert_eq!(kept_days(r#"{"tenant": "acme"}"#), 3_660);
        assert_eq!(kept_days(r#"{"tenant": "acme", "issuer": "short"}"#), 0);
    }

    #[test]
    fn an_uncertain_time_revokes_until_its_end_and_expires_other_revocations_by_its_start() {
        let time = TimeRange { earliest: NOW, latest: UnixMs(NOW.0 + DAY_MS) };
        let request = RevokeRequest { subject: Some("ann".to_owned()), ..RevokeRequest::default() };
        let change = to_change(&GatewayConfiguration::default(), time, &request);
        let Ok(KeyringChange::Revoke { issued_until, now, .. }) = change else { panic!("{change:?}") };
        assert_eq!((now, issued_until), (time.earliest, time.latest));
    }
}
