//! Authentication of admin API requests, and the role check.
//!
//! The loopback listener trusts [some users](super::local_users) of the machine: they have the role owner and
//! state their own name. The remote listener requires a bearer token, an OIDC token or a client certificate
//! (mTLS). Both reject cross-site requests from browsers (CSRF, DNS rebinding).

use std::net::IpAddr;
use std::sync::Arc;

use api::Description;
use api::operators::{CALLER_HEADER, Role};
use auth::{AuthError, PeerCertificate, api_key, jwt};
use axum::extract::{ConnectInfo, Extension, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use config::identity::{ANY_TENANT, Issuer};
use config::ids::{IssuerName, TeamName};
use state::keyring::KeyHash;
use state::keyring::operators::ExternalCredential;

use super::local_users::LocalCaller;
use super::{Principal, audit, controller, credentials, cross_site};
use crate::connection::Peer;
use crate::rejection::AdminRejection;
use crate::{AdminState, console, routes};

const NAME_CHARS_MAX: usize = 100;

#[derive(Debug, thiserror::Error)]
enum Unauthenticated {
    #[error(
        "No valid operator token. Send `Authorization: Bearer TOKEN`. To create a token, run `quorumgate \
         operator add NAME` on a node."
    )]
    NoToken,
    #[error(
        "No valid operator token, and no operator has the certificate {0:?}. To add one, run `quorumgate \
         operator add NAME` on a node."
    )]
    UnknownCertificate(String),
    #[error("The token cannot be verified, because there is no gateway configuration yet.")]
    NoConfiguration,
    #[error("The token was rejected: {}", .0.client_detail())]
    Rejected(AuthError),
    #[error("An API key does not grant access to the admin API.")]
    ApiKey,
    #[error(transparent)]
    Issuer(#[from] UnsuitableIssuer),
}

/// Why operators cannot authenticate with the tokens of an issuer.
#[derive(Debug, thiserror::Error)]
pub enum UnsuitableIssuer {
    #[error(
        "Issuer \"{issuer}\" cannot authenticate operators, because route \"{route}\" accepts its tokens. \
         Use an issuer that no route accepts, such as a separate realm."
    )]
    AcceptedByRoute { issuer: IssuerName, route: String },
    #[error("Issuer \"{0}\" is not in the gateway configuration, or has no keys.")]
    NoKeys(IssuerName),
    #[error(
        "Issuer \"{0}\" cannot authenticate operators, because it has a shared secret. Use an issuer with \
         public keys."
    )]
    SharedSecret(IssuerName),
    #[error(
        "Issuer \"{0}\" cannot authenticate operators, because every tenant of the provider can issue its \
         tokens. List your own in `allowed_tenants`."
    )]
    AnyTenant(IssuerName),
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Forbidden {
    #[error("This request requires the role {required}, but the operator has the role {role}.")]
    Role { role: Role, required: Role },
    #[error("An operator of team \"{0}\" may only apply configurations and confirm them.")]
    Team(TeamName),
}

/// The middleware of the loopback listener.
pub async fn local(
    State(admin): State<Arc<AdminState>>,
    Extension(user): Extension<Arc<LocalCaller>>,
    request: Request,
    next: Next,
) -> Response {
    if let Err(error) = cross_site::check_loopback(request.headers()) {
        return AdminRejection::forbidden(error).into_response();
    }
    let (head, body) = request.into_parts();
    if let Err(error) = user.authorize(&head.method, head.uri.path()).await {
        return AdminRejection::forbidden(error).into_response();
    }

    let request = Request::from_parts(head, body);
    let caller = request.headers().get(CALLER_HEADER);
    let name = caller.map_or_default(|value| String::from_utf8_lossy(value.as_bytes()));
    let principal = Principal { name: printable_name(&name), role: Role::Owner, ..Principal::default() };
    let operation = routes::matched(&request);
    let denied = controller::reject_other_writer(&admin, operation, request.uri());
    audit::handle(&admin, operation, principal, denied, request, next).await
}

/// The middleware of the remote listener.
pub async fn remote(
    State(admin): State<Arc<AdminState>>,
    ConnectInfo(Peer { address, certificate }): ConnectInfo<Peer>,
    request: Request,
    next: Next,
) -> Response {
    if console::has(request.uri().path()) {
        return next.run(request).await;
    }

    let certificate = certificate.filter(|certificate| admin.world.clock.wall() < certificate.expires);
    if let Err(error) = cross_site::check_remote(request.method(), request.headers(), certificate.is_some()) {
        return AdminRejection::forbidden(error).into_response();
    }

    let principal = match authenticate(&admin, request.headers(), address, certificate.as_ref()).await {
        Ok(principal) => principal,
        Err(_) if admin.replica.pending_switch(admin.world.clock.boot()).is_some() => {
            let reason = "This node cannot verify operators until the data of its old version has been \
                          converted. Use another node, or run `quorumgate cluster status` on this one.";
            return AdminRejection::new(StatusCode::SERVICE_UNAVAILABLE, reason).into_response();
        }
        Err(error) => {
            let challenge = [(header::WWW_AUTHENTICATE, "Bearer")];
            return (challenge, AdminRejection::new(StatusCode::UNAUTHORIZED, error)).into_response();
        }
    };

    let operation = routes::matched(&request);
    let denied = check_role(&principal, operation).err().map(AdminRejection::forbidden);
    let denied = denied.or_else(|| controller::reject_other_writer(&admin, operation, request.uri()));
    audit::handle(&admin, operation, principal, denied, request, next).await
}

async fn authenticate(
    admin: &AdminState,
    headers: &HeaderMap,
    address: IpAddr,
    certificate: Option<&PeerCertificate>,
) -> Result<Principal, Unauthenticated> {
    // The certificate, the token and each claim of a JWT may all identify an operator.
    let mut hashes = Vec::new();
    // Returned only if none of them does.
    let mut failure = Unauthenticated::NoToken;
    if let Some(name) = certificate.and_then(PeerCertificate::operator) {
        hashes.push(credentials::hash(&ExternalCredential::Certificate(name.to_owned())));
        failure = Unauthenticated::UnknownCertificate(name.to_owned());
    }

    let mut subject = None;
    match headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok()?.strip_prefix("Bearer ")) {
        Some(token) if api_key::may_be_api_key(token) => hashes.push(api_key::hash(token)),
        Some(token) => match verify_token(admin, token, address, certificate).await {
            Ok(verified) => {
                hashes.extend(verified.claim_hashes);
                subject = verified.subject;
            }
            Err(error) => failure = error,
        },
        None => {}
    }

    let keyring = admin.replica.view().keyring.clone();
    let operator = credentials::find(&keyring, &hashes, admin.world.clock.wall()).ok_or(failure)?;

    // A group claim maps many people to one operator, so the name includes the subject.
    let name = match (&operator.external, subject) {
        (Some(ExternalCredential::Claim { .. }), Some(subject)) => {
            printable_name(&format!("{}: {subject}", operator.name.as_str()))
        }
        _ => operator.name.as_str().to_owned(),
    };
    let scopes = keyring.allowed_scopes(&operator.name).to_vec();
    Ok(Principal { name, team: operator.team.clone(), role: operator.role, scopes })
}

/// Whether the role and the team of `principal` permit a request. Its handler may still reject the body.
pub fn is_permitted(principal: &Principal, operation: &Description) -> bool {
    check_role(principal, operation).is_ok()
}

fn check_role(principal: &Principal, operation: &Description) -> Result<(), Forbidden> {
    if principal.role < operation.role {
        return Err(Forbidden::Role { role: principal.role, required: operation.role });
    }
    match &principal.team {
        Some(team) if !operation.is_open_to_teams => Err(Forbidden::Team(team.clone())),
        _ => Ok(()),
    }
}

struct VerifiedToken {
    /// One hash for each value of each claim.
    claim_hashes: Vec<KeyHash>,
    subject: Option<Box<str>>,
}

/// Verifies a JWT from an identity provider.
async fn verify_token(
    admin: &AdminState,
    token: &str,
    address: IpAddr,
    certificate: Option<&PeerCertificate>,
) -> Result<VerifiedToken, Unauthenticated> {
    let verify = || {
        let published = admin.routes.load().ok_or(Unauthenticated::NoConfiguration)?;
        let verifiers = &published.verifiers;
        let sender = admin.tokens.verify_token(verifiers, token, certificate, admin.world.clock.wall());
        Ok::<_, Unauthenticated>((verifiers.since(), sender))
    };

    let (since, mut sender) = verify()?;
    // The issuer may have rotated its keys since they were fetched.
    if sender == Err(AuthError::UnknownKey) && admin.new_keys.wait_for_new_keys(since, address.into()).await {
        sender = verify()?.1;
    }
    let sender = sender.map_err(Unauthenticated::Rejected)?;

    let facts = sender.token.as_ref().ok_or(Unauthenticated::ApiKey)?;
    check_issuer(admin, &facts.issuer)?;

    let hash = |claim: &str, value: &str| {
        credentials::hash(&ExternalCredential::Claim {
            issuer: facts.issuer.clone(),
            claim: claim.to_owned(),
            value: value.to_owned(),
        })
    };
    let claims = jwt::claims::all(token);
    let hashes = claims.iter().flat_map(|(claim, values)| values.iter().map(move |value| hash(claim, value)));
    Ok(VerifiedToken { claim_hashes: hashes.collect(), subject: facts.subject.clone() })
}

/// Checks that the tokens of `issuer` may authenticate operators.
///
/// An upstream sees the tokens that its routes accept, and could replay them here. Anyone who can change the
/// gateway configuration can learn a shared secret, and could sign tokens with it.
pub fn check_issuer(admin: &AdminState, issuer: &IssuerName) -> Result<(), UnsuitableIssuer> {
    if let Some(route) = admin.routes.accepting(issuer) {
        return Err(UnsuitableIssuer::AcceptedByRoute { issuer: issuer.clone(), route: route.to_string() });
    }
    let document = admin.replica.view().configuration.clone().unwrap_or_default();
    let known = document.issuers.iter().find(|known| known.name == *issuer);
    if known.is_some_and(|known| known.allowed_tenants.iter().any(|tenant| tenant == ANY_TENANT)) {
        return Err(UnsuitableIssuer::AnyTenant(issuer.clone()));
    }
    let keys = known.map_or_default(Issuer::active_keys);
    if keys.is_empty() {
        return Err(UnsuitableIssuer::NoKeys(issuer.clone()));
    }
    if keys.iter().any(|key| key.algorithm.is_symmetric()) {
        return Err(UnsuitableIssuer::SharedSecret(issuer.clone()));
    }
    Ok(())
}

fn printable_name(name: &str) -> String {
    config::printable::line(name).chars().take(NAME_CHARS_MAX).collect()
}
