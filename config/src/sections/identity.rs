//! Token issuers (identity providers): JWT validation, JWKS, OIDC login, token introspection and auth
//! services.

mod algorithm;
pub mod iss;
mod key;
mod key_material;
mod login;
mod published;
mod secret;
mod service;

use std::time::Duration;

pub use self::algorithm::Algorithm;
use self::key::Keys;
pub use self::key::{JwkMembers, Key};
pub use self::key_material::{KeyMaterial, pem_blocks};
pub(crate) use self::login::parse_client_name;
pub use self::login::{ClientAuthMethod, Login, LoginClient, LoginEndpoints};
use self::published::{Published, PublishedEndpoints};
pub use self::secret::SecretSource;
pub(crate) use self::secret::secret_source;
use crate::access::ForwardAuth;
use crate::credentials::{Credentials, credentials};
use crate::declare::section;
use crate::ids::IssuerName;
use crate::kind::{DurationIn, Kind, any_text, text, texts};
use crate::reader::{Diagnostics, Expected, Fields};
use crate::section::{OwnName, Partial, Section, section};
use crate::web_url::WebUrl;

section! {
    /// A token issuer. A token must satisfy every setting, or it is rejected.
    stored pub struct Issuer checked by check_issuer {
        /// The name that routes refer to.
        name: IssuerName = OwnName(IssuerName::parse),
        /// The exact `iss` claim. Without `keys`, it is also the base URL for OIDC discovery. For a
        /// multi-tenant application of Entra ID, it contains `{tenantid}`.
        issuer: String = any_text().or_empty("required, except with `service`"),
        /// An auth service that verifies credentials, with the keys of `forward_auth`. The headers of its
        /// approval are the claims. Only `tenant_claim`, `client_claim` and `scope_claim` can be combined
        /// with it.
        service: Option<Box<ForwardAuth>> = section::<ForwardAuth>().boxed().optional("none"),
        /// The tenant IDs that may replace `{tenantid}` in `issuer`, or `*` for every tenant of the provider.
        allowed_tenants: Vec<String> = texts(text(parse_allowed_tenant), 10_000).or_empty("none"),
        /// Accepted audiences. The `audience_claim` must contain one of them.
        audiences: Vec<String> = texts(any_text(), 64)
            .at_least(1, "at least one audience")
            .or_empty("required, except with `service`")
            .always_stored(),
        /// Accepted `typ` headers, ignoring case and the `application/` prefix.
        types: Vec<String> =
            texts(any_text(), 16).or_empty("no `typ`, `JWT`, `at+jwt` or `JOSE`").always_stored(),
        /// Static verification keys: either all shared secrets or all public keys.
        keys: Vec<Key> = Keys.or_empty("the provider's JWKS").always_stored(),
        /// The URL of the provider's JWKS (RFC 7517).
        jwks_url: Option<WebUrl> = text(WebUrl::parse).optional("from OIDC discovery"),
        /// PEM file, on each node, of the CAs that verify the provider's certificate.
        ca: Option<String> = any_text().optional("the system's CAs"),
        /// Credentials for OIDC discovery and the JWKS. They are sent only to the origins of `issuer` and
        /// `jwks_url`.
        credentials: Option<Credentials> = credentials().optional("none"),
        /// Token introspection for opaque tokens. Without `keys` and `jwks_url`, it is used for all tokens.
        introspection: Option<Introspection> = section().optional("disabled"),
        /// OIDC browser login, for routes with `access.login`.
        login: Option<Login> = section().optional("disabled"),
        /// The most recently fetched JWKS keys. Never read from a file.
        published: Vec<Key> = Published,
        /// The login endpoints from OIDC discovery. Never read from a file.
        published_endpoints: Option<LoginEndpoints> = PublishedEndpoints,
        /// Allowed clock skew.
        leeway: Duration = DurationIn(Duration::ZERO..=Duration::from_secs(30)).or("10s").always_stored(),
        /// Maximum token lifetime, from `iat` to `exp`.
        lifetime_max: Option<Duration> =
            DurationIn(Duration::from_secs(1)..=Duration::from_secs(366 * 86_400))
                .optional("any")
                .always_stored(),
        /// The claim that holds the audiences, as a string or a list.
        audience_claim: String = any_text().or("aud"),
        /// The claim that names the tenant. If it is set for a `service`, an approval without it gives 503.
        tenant_claim: String = any_text().or("tenant").always_stored(),
        /// The claim that names the client.
        client_claim: String = any_text().or("sub").always_stored(),
        /// The claim that holds the scopes, as a space-separated string or a list.
        scope_claim: String = any_text().or("scope").always_stored(),
    }
}

section! {
    /// OAuth 2.0 token introspection (RFC 7662).
    stored pub struct Introspection {
        /// The introspection endpoint.
        url: WebUrl = text(WebUrl::parse).required(),
        /// The gateway's client ID at the provider.
        client_id: String = any_text().required(),
        /// The client secret.
        client_secret: SecretSource = secret_source().required(),
        /// How long a result is cached, unless the token expires first. A token that the provider has revoked
        /// may be accepted for this long.
        cache_for: Duration = DurationIn(Duration::from_secs(1)..=Duration::from_secs(3_600)).or("30s"),
        /// How much longer a cached token is accepted while the provider is unavailable.
        stale_for as "stale_if_error": Duration =
            DurationIn(Duration::ZERO..=Duration::from_hours(24)).or("0s"),
    }
}

/// Stands for the tenant in the `issuer` of a multi-tenant provider.
pub const TENANT_PLACEHOLDER: &str = "{tenantid}";
/// The entry of `allowed_tenants` that allows every tenant.
pub const ANY_TENANT: &str = "*";

fn parse_allowed_tenant(text: &str) -> Result<String, Expected> {
    let is_id =
        (1..=64).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-');
    if is_id || text == ANY_TENANT {
        return Ok(text.to_owned());
    }
    Err("a tenant ID as in the `tid` claim, or `*`".into())
}

fn check_allowed_tenants(issuer: &Partial<Issuer>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    let Some(iss) = &issuer.issuer else { return };
    match (iss.contains(TENANT_PLACEHOLDER), fields.get("allowed_tenants")) {
        (true, None) => {
            let found = "an `issuer` with `{tenantid}`, and no `allowed_tenants`";
            fields.of.report_key(diagnostics, found, "the tenants whose tokens are accepted").help =
                Some("list their IDs in `allowed_tenants`, or write `allowed_tenants: [\"*\"]`".into());
        }
        (false, Some(value)) => {
            value
                .report_key(diagnostics, "`allowed_tenants`", "it only with `{tenantid}` in `issuer`")
                .help = Some("to restrict a route to some tenants, use `access.claims`".into());
        }
        _ => {}
    }
}

impl Issuer {
    /// Whether the keys come from the provider's JWKS.
    pub fn has_published_keys(&self) -> bool {
        let verifies_locally =
            self.introspection.is_none() || self.jwks_url.is_some() || self.login.is_some();
        self.keys.is_empty() && self.service.is_none() && verifies_locally
    }

    /// The URL at which OAuth clients discover the provider with this `issuer`. `None`: it is not a URL.
    pub fn authorization_server(issuer: &str) -> Option<String> {
        WebUrl::parse(&issuer.replace(TENANT_PLACEHOLDER, "common")).ok().map(String::from)
    }

    /// Whether the login needs endpoints from OIDC discovery.
    pub fn discovers_login(&self) -> bool {
        self.login.as_ref().is_some_and(Login::needs_discovery)
    }

    /// Whether this issuer holds fetched keys from the same provider as `other`.
    pub fn has_keys_for(&self, other: &Self) -> bool {
        !self.published.is_empty()
            && self.has_published_keys()
            && other.has_published_keys()
            && (&self.issuer, &self.jwks_url) == (&other.issuer, &other.jwks_url)
    }

    /// Copies the fetched keys and endpoints from an issuer in `newer` that has the same provider.
    pub fn update_published(&mut self, newer: &[Self]) {
        let Some(known) = newer.iter().find(|known| known.has_keys_for(self)) else { return };
        self.published.clone_from(&known.published);
        // An issuer without `login` may have keys but no endpoints.
        if known.published_endpoints.is_some() {
            self.published_endpoints.clone_from(&known.published_endpoints);
        }
    }

    /// The credentials for a request to `url`. A discovery document cannot direct them to another origin.
    pub fn credentials_for(&self, url: &WebUrl) -> Option<&Credentials> {
        let issuer = WebUrl::parse(&self.issuer).ok();
        let is_configured = issuer.iter().chain(&self.jwks_url).any(|own| own.has_origin_of(url));
        if is_configured { self.credentials.as_ref() } else { None }
    }

    /// The active keys: fetched or static.
    pub fn active_keys(&self) -> &[Key] {
        if self.has_published_keys() { &self.published } else { &self.keys }
    }

    /// An issuer with default settings, and no audiences or keys yet.
    pub fn of(name: IssuerName, issuer: String) -> Self {
        type PartialIssuer = Partial<Issuer>;
        let partial = PartialIssuer {
            name: Some(name),
            issuer: Some(issuer),
            audiences: Some(Vec::new()),
            keys: Some(Vec::new()),
            ..PartialIssuer::default()
        };
        Self::complete(partial).expect("all other keys have a default")
    }
}

fn check_issuer(issuer: &mut Partial<Issuer>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    if fields.get("service").is_some() {
        return service::check(issuer, fields, diagnostics);
    }

    for key in ["issuer", "audiences"] {
        fields.get_required(diagnostics, key);
    }
    check_allowed_tenants(issuer, fields, diagnostics);
    check_key_source(issuer, fields, diagnostics);
}

/// Static `keys` exclude a JWKS and OIDC discovery. Discovery needs an `issuer` that is a URL.
fn check_key_source(issuer: &Partial<Issuer>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    let login = issuer.login.as_ref().and_then(Option::as_ref);
    let discovers_login = login.is_some_and(Login::needs_discovery);

    if fields.get("keys").is_some() {
        if let Some(url) = fields.get("jwks_url") {
            url.report_key(diagnostics, "`jwks_url` together with `keys`", "only one of them");
        }
        if discovers_login && let Some(login) = fields.get("login") {
            login.report_key(diagnostics, "`login` together with `keys`", "only one of them").help = Some(
                "with static keys, set the login's `authorization_endpoint` and `token_endpoint`".into(),
            );
        }
        return;
    }

    let skips_discovery = (fields.get("jwks_url").is_some() && !discovers_login)
        || (fields.get("introspection").is_some() && fields.get("login").is_none());
    if !skips_discovery
        && let Some(text) = &issuer.issuer
        && WebUrl::parse(text).is_err()
    {
        let expected = "`keys`, or an `issuer` that is the URL of an OIDC provider";
        fields.of.report_key(diagnostics, format!("no `keys`, and the issuer {text:?}"), expected).help =
            Some("set `jwks_url` if the provider does not support OIDC discovery".into());
    }
}

/// The name of a claim.
pub(crate) fn parse_claim_name(name: &str) -> Result<String, Expected> {
    if (1..=256).contains(&name.len()) && !name.chars().any(char::is_control) {
        return Ok(name.to_owned());
    }
    Err("the name of a claim: 1 to 256 bytes without control characters".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn publishing(kid: &str) -> Issuer {
        let material = KeyMaterial::PublicPem(String::new());
        let key = Key::new(Some(kid.to_owned()), Algorithm::RS256, material);
        let name = IssuerName::parse("main").expect("a name");
        Issuer { published: vec![key], ..Issuer::of(name, "https://id.example".to_owned()) }
    }

    fn parse(issuer: &str) -> Option<Issuer> {
        let text =
            format!("{{upstreams: {{}}, routes: [], issuers: {{main: {{audiences: api, {issuer}}}}}}}");
        crate::gateway::parse(&text).ok().map(|parsed| parsed.value.issuers[0].clone())
    }

    #[test]
    fn credentials_go_only_to_configured_origins() {
        let url = |text| WebUrl::parse(text).expect("a URL");
        let bearer_token = Some(SecretSource::Env("TOKEN".to_owned()));
        let credentials = Some(Credentials { bearer_token, basic_auth: None, headers: Default::default() });
        let issuer = Issuer { credentials, jwks_url: Some(url("https://keys.example/a")), ..publishing("a") };
        assert!(issuer.credentials_for(&url("https://id.example/keys")).is_some());
        assert!(issuer.credentials_for(&url("https://keys.example/a")).is_some());
        assert!(issuer.credentials_for(&url("https://other.example/keys")).is_none());
        assert!(issuer.credentials_for(&url("http://id.example/keys")).is_none());
    }

    #[test]
    fn an_issuer_template_and_allowed_tenants_require_each_other() {
        let template = r#"issuer: "https://id.example/{tenantid}/v2.0""#;
        let allowed =
            parse(&format!("{template}, allowed_tenants: [a-1, '*']")).expect("valid").allowed_tenants;
        assert_eq!(allowed, ["a-1", "*"]);
        assert_eq!(parse(template), None);
        assert_eq!(parse(&format!("{template}, allowed_tenants: [example.com]")), None);
        assert_eq!(parse(r#"issuer: "https://id.example", allowed_tenants: [a-1]"#), None);
    }

    #[test]
    fn text_around_an_inline_public_key_is_dropped() {
        let block = "-----BEGIN PUBLIC KEY-----AAAA-----END PUBLIC KEY-----";
        let with = |pem: &str| {
            parse(&format!("issuer: i, keys: [{{algorithm: ES256, public_key: {{pem: '{pem}'}}}}]"))
        };
        let issuer = with(&format!("Key of 2026 {block} ends here")).expect("valid");
        assert_eq!(issuer.keys[0].material, KeyMaterial::PublicPem(block.to_owned()));
        assert_eq!(with(&format!("-----BEGIN PRIVATE KEY-----AAAA-----END PRIVATE KEY----- {block}")), None);
    }

    #[test]
    fn newer_keys_of_the_same_provider_are_adopted_and_endpoints_are_kept() {
        let url = WebUrl::parse("https://id.example/a").expect("a URL");
        let endpoints = LoginEndpoints {
            authorization: url.clone(),
            token: url.clone(),
            end_session: None,
            auth_method: None,
        };
        let with_login = |kid| Issuer { published_endpoints: Some(endpoints.clone()), ..publishing(kid) };
        let mut issuer = with_login("old");
        issuer.update_published(&[Issuer { jwks_url: Some(url), ..publishing("from elsewhere") }]);
        assert_eq!(issuer, with_login("old"));
        issuer.update_published(&[publishing("new")]);
        assert_eq!(issuer, with_login("new"));
    }
}
