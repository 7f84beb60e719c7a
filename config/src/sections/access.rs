//! Authentication and authorization of a route: `access` and `forward_auth`.

mod basic_auth;
mod credential_source;
mod forward_auth;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::basic_auth::{BasicAccess, HashScheme, HtpasswdEntry};
use self::credential_source::credential_source;
pub use self::credential_source::{CredentialLocation, CredentialSource};
pub use self::forward_auth::{AuthProtocol, ForwardAuth};
use crate::declare::{choice, section};
use crate::diagnostic::Expected;
use crate::findings::{Findings, ValuePath};
use crate::headers::parse_set;
use crate::identity::{Issuer, parse_claim_name, parse_client_name};
use crate::ids::IssuerName;
use crate::kind::{Boolean, DurationIn, Kind, Words, map, name, plain_text, short_or, text, texts};
use crate::matching::claims;
use crate::quorum_loss::QuorumLoss;
use crate::reader::{ConfigValue, Diagnostics, Fields};
use crate::section::{Partial, Section, one_key, section};
use crate::shape::Shape;

/// Who may use a route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Access {
    /// No credential is required.
    Public,
    /// A valid token, API key, password or client certificate is required, unless it is `optional`.
    #[serde(rename = "Token")]
    Credential(CredentialAccess),
}

impl Access {
    /// The credential requirements, or `None` for a public route.
    pub fn credentials(&self) -> Option<&CredentialAccess> {
        match self {
            Self::Public => None,
            Self::Credential(access) => Some(access),
        }
    }

    /// The credential requirements, or `None` if a request without a credential is served too.
    pub fn required(&self) -> Option<&CredentialAccess> {
        self.credentials().filter(|access| !access.optional)
    }

    /// Whether the route serves both authenticated and anonymous callers.
    pub fn is_optional(&self) -> bool {
        self.credentials().is_some_and(|access| access.optional)
    }

    /// The one of `issuers` that is accepted here and has a `service`, with that service.
    pub fn issuer_service<'i>(&self, issuers: &'i [Issuer]) -> Option<(&'i Issuer, &'i ForwardAuth)> {
        let accepted = &self.credentials()?.issuers;
        let mut services = issuers.iter().filter_map(|issuer| Some((issuer, issuer.service.as_deref()?)));
        services.find(|(issuer, _)| accepted.contains(&issuer.name))
    }

    /// The `copy_headers` of [that service](Self::issuer_service).
    pub fn headers_from_service<'i>(&self, issuers: &'i [Issuer]) -> &'i [String] {
        match self.issuer_service(issuers) {
            Some((_, service)) => &service.copy_headers,
            None => &[],
        }
    }

    /// How long tokens are accepted without contact to the cluster.
    pub fn serve_stale_for(&self) -> Duration {
        self.credentials().map_or(Duration::ZERO, |access| access.serve_stale_for)
    }
}

section! {
    /// Which credentials are accepted, where they are read from, and what the upstream learns about the
    /// caller.
    stored pub struct CredentialAccess checked by check_access {
        /// The issuers whose tokens (JWT or opaque) are accepted. At most one of them may have a `service`.
        issuers: Vec<IssuerName> = texts(name(IssuerName::parse), 64).or_empty("no tokens").always_stored(),
        /// Whether to accept API keys from `quorumgate key create`.
        api_keys: bool = Boolean.or("false"),
        /// Whether to accept a client certificate (mTLS) signed by the node file's `https.client_ca`.
        client_certificates: bool = Boolean.or("false"),
        /// Users who authenticate with a password. The user name becomes the client, which has no tenant,
        /// scopes or claims.
        basic_auth: Option<Box<BasicAccess>> =
            section::<BasicAccess>().boxed().optional("no passwords"),
        /// Whether to redirect browsers without a credential to the OIDC login of the first of `issuers` that
        /// has `login`.
        login: bool = Boolean.or("false"),
        /// The client to log in with: one of that issuer's `login.clients`.
        login_client: Option<String> =
            name(parse_client_name).optional("the client of `login` itself"),
        /// Whether a request without a credential is served anonymously. It skips the quotas by tenant,
        /// client or claim. An invalid credential still gets 401, unless its location has
        /// `ignore_invalid`.
        optional: bool = Boolean.or("false"),
        /// Where to look for the credential. The first location that has a value is used.
        credential_from: Vec<CredentialSource> = texts(credential_source(), 8)
            .or_empty(
                "`authorization`, and with `api_keys` also the header `x-api-key`, \
                 which comes first on a route without `issuers`",
            ),
        /// Required scopes. The credential must grant all of them.
        scopes: Vec<String> = texts(text(parse_scope), 64).or_empty("none").always_stored(),
        /// The credential must also grant at least one of these scopes.
        any_scope: Vec<String> = texts(text(parse_scope), 64).or_empty("none"),
        /// Required claims, each with its allowed values. A mismatch returns 403, whereas `match.claims`
        /// falls through to the next route.
        claims: BTreeMap<String, Vec<String>> = claims().or_empty("any"),
        /// Whether to publish `issuers` and the scopes as OAuth protected resource metadata (RFC 9728), and
        /// to name that document in `WWW-Authenticate`. MCP clients find their authorization server there.
        resource_metadata: bool = Boolean.or("false"),
        /// Whether to forward the credential to the upstream.
        forward_credential: bool = Boolean.or("false"),
        /// Which token of a login session `forward_credential` forwards.
        session_token: SessionToken = Words(&SessionToken::ALL).or("id_token"),
        /// Headers that pass the caller's identity to the upstream. Client-supplied headers with these names
        /// are removed.
        #[serde(rename = "tell_upstream")]
        identity_headers: BTreeMap<String, IdentityPart> =
            map(parse_set, part(), 32).or_empty("none"),
        /// How long a node that has lost contact with its cluster keeps serving the route from its last known
        /// state. During that time it may accept revoked credentials. `quorum_loss.serve_for` replaces the
        /// default.
        serve_stale_for: Duration =
            DurationIn(Duration::ZERO..=QuorumLoss::SERVE_FOR_MAX).or("0s").always_stored(),
    }
}

/// A token of a login session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SessionToken {
    IdToken,
    AccessToken,
}

impl SessionToken {
    const ALL: [(&'static str, Self); 2] = [("id_token", Self::IdToken), ("access_token", Self::AccessToken)];
}

fn check_access(access: &mut Partial<CredentialAccess>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    for (key, required, value) in [
        ("login_client", "login", access.login),
        ("session_token", "login", access.login),
        ("session_token", "forward_credential", access.forward_credential),
    ] {
        if value != Some(true)
            && let Some(field) = fields.get(key)
        {
            field.report_key(diagnostics, format!("`{key}`"), format!("it only with `{required}: true`"));
        }
    }

    let sources = access.credential_from.as_deref().unwrap_or_default();
    if let Some(field) = fields.get("credential_from") {
        for ignorable in sources.iter().filter(|source| source.ignore_invalid) {
            if access.optional != Some(true) {
                field.report_key(diagnostics, "`ignore_invalid`", "it only with `optional: true`");
            } else if sources.contains(&ignorable.location.clone().into()) {
                field.report_key(diagnostics, "a location with and without `ignore_invalid`", "it once");
            }
        }
    }

    let lacks_authorization =
        !sources.is_empty() && !sources.iter().any(|source| source.location.is_authorization());
    if lacks_authorization && let Some(field) = fields.get("basic_auth") {
        field.report_key(diagnostics, "`basic_auth`", "it only with `authorization` in `credential_from`");
    }

    // A key with an invalid value is already reported, so it counts as a credential.
    let has_issuers = access.issuers.as_ref().map_or(fields.get("issuers").is_some(), |all| !all.is_empty());
    let is_invalid = |value: Option<bool>, key| value.is_none() && fields.get(key).is_some();
    let has_other = access.api_keys == Some(true)
        || access.client_certificates == Some(true)
        || fields.get("basic_auth").is_some()
        || is_invalid(access.api_keys, "api_keys")
        || is_invalid(access.client_certificates, "client_certificates");
    if !has_issuers && !has_other {
        let expected = "at least one issuer, `basic_auth`, `api_keys: true` or `client_certificates: true`";
        fields.of.report_key(diagnostics, "no accepted credential", expected).help =
            Some("write `access: public` for a route without authentication".into());
    }
}

impl CredentialAccess {
    /// Accepts all tokens of an issuer.
    pub fn of(issuer: IssuerName) -> Self {
        let partial = Partial::<Self> { issuers: Some(vec![issuer]), ..Default::default() };
        Self::complete(partial).expect("all keys have a default")
    }

    /// The claims that are required or sent to the upstream.
    pub fn claims(&self) -> impl Iterator<Item = &str> {
        let forwarded = self.identity_headers.values().filter_map(|part| match part {
            IdentityPart::Claim(name) => Some(name),
            _ => None,
        });
        self.claims.keys().chain(forwarded).map(String::as_str)
    }

    /// Whether a password is the only credential that a request header can carry.
    pub fn has_only_passwords(&self) -> bool {
        self.basic_auth.is_some() && self.issuers.is_empty() && !self.api_keys
    }

    /// Whether `Authorization` is among the places that credentials are read from.
    pub fn reads_authorization(&self) -> bool {
        self.credential_locations().iter().any(CredentialLocation::is_authorization)
    }

    /// Where credentials are read from.
    pub fn credential_locations(&self) -> Vec<CredentialLocation> {
        if !self.credential_from.is_empty() {
            return self.credential_from.iter().map(|source| source.location.clone()).collect();
        }
        let key = self.api_keys.then(|| CredentialLocation::Header("x-api-key".to_owned()));
        let mut locations: Vec<_> = [CredentialLocation::Authorization].into_iter().chain(key).collect();
        // Without issuers, a bearer token is not for the gateway, and must not hide the API key.
        if self.issuers.is_empty() {
            locations.reverse();
        }
        locations
    }
}

pub(crate) fn parse_target(text: &str) -> Result<String, Expected> {
    let plain = text.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#');
    if plain && text.starts_with('/') && text.len() <= 1_024 {
        return Ok(text.to_owned());
    }
    Err("a path such as /verify".into())
}

choice! {
    /// An attribute of the authenticated caller.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    pub enum IdentityPart {
        /// The tenant ID.
        Tenant,
        /// The client: the issuer's client claim, or the name of the API key.
        Client,
        /// All scopes, separated by spaces.
        Scopes,
        /// The issuer's name. Absent for an API key.
        Issuer,
        /// The values of this claim, separated by commas.
        Claim(String) = "claim": text(parse_claim_name),
    }
}

fn part() -> impl Kind<Value = IdentityPart> {
    short_or(text(parse_part).like("^(tenant|client|scopes|issuer)$"), one_key())
}

fn parse_part(text: &str) -> Result<IdentityPart, Expected> {
    match text {
        "tenant" => Ok(IdentityPart::Tenant),
        "client" => Ok(IdentityPart::Client),
        "scopes" => Ok(IdentityPart::Scopes),
        "issuer" => Ok(IdentityPart::Issuer),
        _ => Err("`tenant`, `client`, `scopes`, `issuer` or `{claim: …}`".into()),
    }
}

/// `public`, or a section.
pub(crate) struct AccessKind;

impl Kind for AccessKind {
    type Value = Access;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<Access> {
        if !matches!(value.value(), crate::yaml::Value::Map(_)) {
            return value.parse(diagnostics, parse_public);
        }
        section().read(value, diagnostics).map(Access::Credential)
    }

    fn shape(&self) -> Shape {
        Shape::Either(vec![Shape::Words(vec!["public"]), section::<CredentialAccess>().shape()])
    }

    fn help_if_missing(&self) -> Option<&'static str> {
        Some(
            "write `access: {api_keys: true}` or `access: {issuers: [...]}`, or `access: public` to require no credential",
        )
    }

    fn check(&self, access: &Access, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
        if let Access::Credential(access) = access {
            access.check(path, findings);
        }
    }
}

fn parse_public(text: &str) -> Result<Access, Expected> {
    if text.eq_ignore_ascii_case("public") {
        Ok(Access::Public)
    } else {
        Err("`public`, or `{issuers: [...], scopes: [...]}`".into())
    }
}

/// RFC 6749 section 3.3: a scope is visible ASCII without `"` and `\`.
pub fn parse_scope(scope: &str) -> Result<String, Expected> {
    let plain = scope.bytes().all(|b| b.is_ascii_graphic() && !matches!(b, b'"' | b'\\'));
    if plain { plain_text(scope) } else { Err("one scope of visible ASCII".into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_api_key_header_comes_first_only_without_issuers() {
        let issuer = IssuerName::parse("main").expect("a name");
        let both = CredentialAccess { api_keys: true, ..CredentialAccess::of(issuer) };
        let keys_only = CredentialAccess { issuers: Vec::new(), ..both.clone() };
        let header = CredentialLocation::Header("x-api-key".to_owned());
        assert_eq!(both.credential_locations(), [CredentialLocation::Authorization, header.clone()]);
        assert_eq!(keys_only.credential_locations(), [header, CredentialLocation::Authorization]);
    }
}
