//! Separates the verified caller of a request from the credentials that may change between its retries. Pure.
//!
//! Only credential headers count, because SDKs change other headers on each retry. Stored records depend on
//! which headers those are.

use auth::caller_id::hash;
use auth::{AccessRule, CallerId, Identity};
use config::access::{CredentialLocation, ForwardAuth};
use http::header::{self, HeaderValue};
use message::noise_headers::is_noise;
use router::RouteRule;

use crate::steps::Admitted;

/// Headers in which a proxy in front of the gateway names its user.
const USER_HEADERS: [&str; 4] =
    ["remote-user", "x-forwarded-client-cert", "x-forwarded-email", "x-forwarded-user"];
/// Tokens with these names are valid for one request or page, and identify no caller.
const ONE_TIME_TOKENS: [&str; 3] = ["captcha", "csrf", "xsrf"];

/// A name and a value.
type Credential<'r> = (&'r str, &'r [u8]);

pub(super) struct Credentials<'r> {
    /// The caller, without anything that a renewal may change.
    pub caller: CallerId,
    /// Two requests that differ in these most likely have different callers.
    scope: Vec<Credential<'r>>,
    /// Two requests that differ in these may have different callers.
    pub compared: Vec<Credential<'r>>,
    /// The `Authorization` that the route builds for an anonymous caller, from any part of the request.
    pub computed_authorization: Option<HeaderValue>,
}

impl<'r> Credentials<'r> {
    pub fn of(admitted: &'r Admitted) -> Self {
        let rule = admitted.rule();
        let received = admitted.received();
        let identity = admitted.identity().map(|identity| &**identity);

        // A forward auth service may return a new token or request ID for each call.
        let copied = admitted.copied_headers().into_iter().filter(|(_, value)| !value.is_empty());
        let (tokens, names): (Vec<_>, Vec<_>) = copied.partition(|(name, _)| {
            ForwardAuth::may_be_credential_header(name.as_str()) || is_noise(name.as_str())
        });
        let is_named_by_service = !names.is_empty()
            || (rule.issuer_service.is_some() && identity.is_some_and(|it| it.client.is_some()));

        // A pseudonym is derived from the credential, so it is no part of the caller.
        let stable_identity = identity.map(|identity| Identity { pseudonym: None, ..identity.clone() });
        let caller = CallerId::new(stable_identity.as_ref(), names, received.host());
        let pseudonym = identity.and_then(|identity| identity.pseudonym.as_deref());
        let mut scope = Vec::from_iter(pseudonym.map(|pseudonym| ("pseudonym", &pseudonym[..])));
        if caller.is_anonymous() {
            scope.extend(unverified_headers(admitted, |name| identifies_anonymous_caller(rule, name)));
        }

        // A token from the service may be all that tells two users of one tenant apart.
        let mut compared = if caller.is_anonymous() || !tokens.is_empty() {
            unverified_headers(admitted, |name| may_identify_caller(rule, name))
        } else if is_named_by_service {
            Vec::new()
        } else {
            // One API key may serve many users, whose tokens the upstream verifies.
            unverified_headers(admitted, identifies_caller)
        };
        if identity.is_none() && compared.is_empty() {
            // The service has read a credential that the gateway does not recognize.
            compared.extend(tokens.into_iter().map(|(name, value)| (name.as_str(), value.as_bytes())));
        }

        let mut computed_authorization = None;
        if caller.is_anonymous() {
            let variables = received.variables().map(AsRef::as_ref);
            computed_authorization =
                variables.and_then(|it| rule.edits.request.value_of(&header::AUTHORIZATION, Some(it)));
            let certificate = received.arrival().caller.certificate.as_ref();
            compared.extend(certificate.map(|it| ("client certificate", &it.thumbprint[..])));
        }

        Self { caller, scope, compared, computed_authorization }
    }

    pub fn scope_digest(&self) -> [u8; 32] {
        digest(self.scope.iter().copied())
    }

    pub fn compared_digest(&self) -> [u8; 32] {
        let computed =
            self.computed_authorization.as_ref().map(|it| ("computed authorization", it.as_bytes()));
        digest(self.compared.iter().copied().chain(computed))
    }
}

fn digest<'c>(credentials: impl Iterator<Item = Credential<'c>>) -> [u8; 32] {
    hash(&Vec::from_iter(credentials.flat_map(|(name, value)| [name.as_bytes(), value])))
}

/// The selected headers of the request, sorted by name, except for those that the gateway has verified.
fn unverified_headers(admitted: &Admitted, is_selected: impl Fn(&str) -> bool) -> Vec<Credential<'_>> {
    let mut verified = Vec::new();
    if let AccessRule::Credential(access) = &admitted.rule().access {
        let sources = admitted.verified_sources();
        for (_, location) in access.locations.iter().enumerate().filter(|(index, _)| sources.contains(*index))
        {
            match location {
                CredentialLocation::Authorization => verified.push("authorization"),
                CredentialLocation::Header(name) => verified.push(name.as_str()),
                _ => {}
            }
        }
    }

    let headers = admitted.received().headers().iter().map(|(name, value)| (name.as_str(), value.as_bytes()));
    let mut selected =
        Vec::from_iter(headers.filter(|(name, _)| is_selected(name) && !verified.contains(name)));
    // The sort is stable, so the values of one name keep their order.
    selected.sort_by_key(|(name, _)| *name);
    selected
}

/// - `parameter`: `NAME=VALUE`.
pub(super) fn is_credential_parameter(parameter: &str) -> bool {
    let name = parameter.split('=').next().unwrap_or_default();
    ForwardAuth::may_be_credential_header(&name.to_ascii_lowercase())
}

/// `Cookie` does not count, because analytics and load balancers change it too.
fn identifies_caller(name: &str) -> bool {
    ForwardAuth::is_credential_header(name)
        && name != "cookie"
        && !ONE_TIME_TOKENS.iter().any(|part| name.contains(part))
}

fn identifies_anonymous_caller(rule: &RouteRule, name: &str) -> bool {
    identifies_caller(name) || is_read_by_service(rule, name)
}

/// A signature does not count, because it covers the time of each attempt.
fn may_identify_caller(rule: &RouteRule, name: &str) -> bool {
    (ForwardAuth::may_be_credential_header(name) && !name.ends_with("signature"))
        || USER_HEADERS.contains(&name)
        || is_read_by_service(rule, name)
}

fn is_read_by_service(rule: &RouteRule, name: &str) -> bool {
    let Some(service) = &rule.route.forward_auth else { return false };
    name == "cookie" || service.cache_by.iter().any(|listed| listed == name)
}
