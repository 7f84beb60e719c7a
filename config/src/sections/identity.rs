//! Token issuers (identity providers): JWT validation, JWKS, OIDC login, token introspection and auth
//! services.

mod login;
mod service;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(crate) use self::login::parse_client_name;
pub use self::login::{ClientAuthMethod, Login, LoginClient, LoginEndpoints};
use crate::access::ForwardAuth;
use crate::credentials::{Credentials, credentials};
use crate::declare::{choice, section};
use crate::findings::{Findings, ValuePath};
use crate::ids::IssuerName;
use crate::kind::{DurationIn, Kind, Words, any_text, list, text, texts};
use crate::reader::{ConfigValue, Diagnostics, Expected, Fields};
use crate::section::{OwnName, Partial, Section, Source, one_key, section};
use crate::shape::{Key as YamlKey, Presence, Shape};
use crate::variables;
use crate::web_url::WebUrl;
use crate::yaml::Value;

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
        service: Option<Box<ForwardAuth>> = section::<ForwardAuth>().boxed().optional("none").since(10),
        /// The tenant IDs that may replace `{tenantid}` in `issuer`, or `*` for every tenant of the provider.
        allowed_tenants: Vec<String> = texts(text(parse_allowed_tenant), 10_000).or_empty("none").since(4),
        /// Accepted audiences. The `audience_claim` must contain one of them.
        audiences: Vec<String> = texts(any_text(), 64)
            .at_least(1, "at least one audience")
            .or_empty("required, except with `service`")
            .always_stored(),
        /// Accepted `typ` headers, ignoring case and the `application/` prefix.
        types: Vec<String> = texts(any_text(), 16).or_empty("no `typ`, `JWT`, `at+jwt` or `JOSE`").always_stored(),
        /// Static verification keys: either all shared secrets or all public keys.
        keys: Vec<Key> = Keys.or_empty("the provider's JWKS").always_stored(),
        /// The URL of the provider's JWKS (RFC 7517).
        jwks_url: Option<WebUrl> = text(WebUrl::parse).optional("from OIDC discovery"),
        /// PEM file, on each node, of the CAs that verify the provider's certificate.
        ca: Option<String> = any_text().optional("the system's CAs"),
        /// Credentials for OIDC discovery and the JWKS. They are sent only to the origins of `issuer` and `jwks_url`.
        credentials: Option<Credentials> = credentials().optional("none").since(4),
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
            DurationIn(Duration::from_secs(1)..=Duration::from_secs(366 * 86_400)).optional("any").always_stored(),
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
        stale_for as "stale_if_error" alias "stale_for": Duration = DurationIn(Duration::ZERO..=Duration::from_secs(24 * 3_600)).or("0s"),
    }
}

section! {
    /// A key that verifies tokens.
    stored pub struct Key checked by check_key {
        /// The `kid` header of the tokens that it verifies.
        kid: Option<String> = any_text().optional("matches tokens without a `kid`, or all tokens if it is the only key").always_stored(),
        /// The only algorithm accepted with this key.
        algorithm: Algorithm = Words(&Algorithm::ALL).required(),
        /// The secret or public key.
        material: KeyMaterial = SecretOrPublicKey,
        /// Further members of a key from a JWKS. Never read from a file.
        jwk: JwkMembers = PublishedMembers,
    }
}

impl Key {
    /// A key for one algorithm.
    pub fn new(kid: Option<String>, algorithm: Algorithm, material: KeyMaterial) -> Self {
        Self { kid, algorithm, material, jwk: JwkMembers::default() }
    }
}

/// What a JWKS states about a key, besides its ID, algorithm and material.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JwkMembers {
    /// The key has no `alg`, so it serves every algorithm of its type.
    pub any_algorithm: bool,
    /// The `iss` of the tokens that the key may sign, as Entra ID publishes it.
    pub issuer: Option<String>,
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
        self.credentials.as_ref().filter(|_| is_configured)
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
    let login = issuer.login.as_ref().and_then(Option::as_ref);
    let discovers_login = fields.get("login").filter(|_| login.is_some_and(Login::needs_discovery));
    if fields.get("keys").is_some() {
        if let Some(url) = fields.get("jwks_url") {
            url.report_key(diagnostics, "`jwks_url` together with `keys`", "only one of them");
        }
        if let Some(login) = discovers_login {
            login.report_key(diagnostics, "`login` together with `keys`", "only one of them").help = Some(
                "with static keys, set the login's `authorization_endpoint` and `token_endpoint`".into(),
            );
        }
        return;
    }
    let has_other_place = (fields.get("jwks_url").is_some() && discovers_login.is_none())
        || (fields.get("introspection").is_some() && fields.get("login").is_none());
    let url = issuer.issuer.as_deref().filter(|_| !has_other_place);
    if let Some(text) = url.filter(|text| WebUrl::parse(text).is_err()) {
        let expected = "`keys`, or an `issuer` that is the URL of an OIDC provider";
        fields.of.report_key(diagnostics, format!("no `keys`, and the issuer {text:?}"), expected).help =
            Some("set `jwks_url` if the provider does not support OIDC discovery".into());
    }
}

/// Keys that the gateway fetches. They have no YAML key.
struct Published;

impl Source for Published {
    type Value = Vec<Key>;

    fn keys(&self, _: &'static str, _: &'static str) -> Vec<YamlKey> {
        Vec::new()
    }

    fn read(&self, _: &'static str, _: &Fields<'_>, _: &mut Diagnostics) -> Option<Vec<Key>> {
        None
    }

    fn absent(&self) -> Option<Vec<Key>> {
        Some(Vec::new())
    }

    fn check(
        &self,
        name: &'static str,
        keys: &Vec<Key>,
        section: &ValuePath<'_>,
        findings: &mut Findings<'_>,
    ) {
        let path = section.key(name);
        let is_public = |key: &Key| matches!(key.material, KeyMaterial::PublicPem(_));
        if keys.len() > KEYS_MAX || !keys.iter().all(is_public) {
            findings.error(
                &path,
                "too many keys, or a key that is not public",
                format!("at most {KEYS_MAX} public keys"),
            );
        }
    }
}

/// Endpoints that the gateway fetches. They have no YAML key.
struct PublishedEndpoints;

impl Source for PublishedEndpoints {
    type Value = Option<LoginEndpoints>;

    fn keys(&self, _: &'static str, _: &'static str) -> Vec<YamlKey> {
        Vec::new()
    }

    fn read(&self, _: &'static str, _: &Fields<'_>, _: &mut Diagnostics) -> Option<Self::Value> {
        None
    }

    fn absent(&self) -> Option<Self::Value> {
        Some(None)
    }
}

/// Members of a fetched key. They have no YAML key.
struct PublishedMembers;

impl Source for PublishedMembers {
    type Value = JwkMembers;

    fn keys(&self, _: &'static str, _: &'static str) -> Vec<YamlKey> {
        Vec::new()
    }

    fn read(&self, _: &'static str, _: &Fields<'_>, _: &mut Diagnostics) -> Option<JwkMembers> {
        None
    }

    fn absent(&self) -> Option<JwkMembers> {
        Some(JwkMembers::default())
    }
}

/// The name of a claim.
pub(crate) fn parse_claim_name(name: &str) -> Result<String, Expected> {
    if (1..=256).contains(&name.len()) && !name.chars().any(char::is_control) {
        return Ok(name.to_owned());
    }
    Err("the name of a claim: 1 to 256 bytes without control characters".into())
}

/// A signature algorithm of RFC 7518 section 3 or RFC 8037.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Algorithm {
    /// HMAC with SHA-256.
    HS256,
    /// RSASSA-PKCS1-v1_5 with SHA-256.
    RS256,
    /// ECDSA on P-256 with SHA-256.
    ES256,
    /// Ed25519.
    EdDSA,
    /// RSASSA-PKCS1-v1_5 with SHA-384.
    RS384,
    /// RSASSA-PKCS1-v1_5 with SHA-512.
    RS512,
    /// RSASSA-PSS with SHA-256.
    PS256,
    /// RSASSA-PSS with SHA-384.
    PS384,
    /// RSASSA-PSS with SHA-512.
    PS512,
    /// ECDSA on P-384 with SHA-384.
    ES384,
}

impl Algorithm {
    const ALL: [(&'static str, Self); 10] = [
        ("HS256", Self::HS256),
        ("RS256", Self::RS256),
        ("RS384", Self::RS384),
        ("RS512", Self::RS512),
        ("PS256", Self::PS256),
        ("PS384", Self::PS384),
        ("PS512", Self::PS512),
        ("ES256", Self::ES256),
        ("ES384", Self::ES384),
        ("EdDSA", Self::EdDSA),
    ];

    /// The algorithms that use RSA keys.
    pub const RSA: [Self; 6] = [Self::RS256, Self::RS384, Self::RS512, Self::PS256, Self::PS384, Self::PS512];

    /// Looks up an `alg` value.
    pub fn by_name(name: &str) -> Option<Self> {
        // RFC 9864 names EdDSA after its curve.
        let name = if name == "Ed25519" { "EdDSA" } else { name };
        Self::ALL.into_iter().find(|(known, _)| *known == name).map(|(_, algorithm)| algorithm)
    }

    /// Whether its keys are RSA keys.
    pub fn is_rsa(self) -> bool {
        Self::RSA.contains(&self)
    }

    /// Whether the verification key can also sign. An issuer never mixes symmetric and asymmetric keys.
    pub fn is_symmetric(self) -> bool {
        matches!(self, Self::HS256)
    }
}

choice! {
    /// Where a node finds a secret. The configuration never contains the secret itself.
    #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    pub enum SecretSource {
        /// A file on each node. Trailing newlines and blank lines are ignored.
        File(String) = "file": any_text(),
        /// An environment variable of the process on each node.
        Env(String) = "env": any_text(),
    }
}

pub(crate) fn secret_source() -> impl Kind<Value = SecretSource> {
    one_key().named("secret")
}

/// What verifies a signature.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyMaterial {
    /// A shared secret (HS256).
    Secret {
        /// Where each node finds it.
        source: SecretSource,
        /// First 16 bytes of SHA-256 in lower-case hexadecimal, filled in by the node that accepts the configuration.
        /// A node whose secret differs rejects the revision.
        fingerprint: Option<String>,
    },
    /// A public key as PEM.
    PublicPem(String),
    /// A public key file. `apply` replaces it with its contents, so this variant is never replicated.
    PublicFile(String),
}

impl KeyMaterial {
    /// Whether `text` looks like a single PEM public key, with no private material.
    pub fn is_public_pem(text: &str) -> bool {
        let text = text.trim();
        let begins = text.starts_with("-----BEGIN PUBLIC KEY-----")
            || text.starts_with("-----BEGIN RSA PUBLIC KEY-----");
        begins
            && text.ends_with("PUBLIC KEY-----")
            && text.matches("-----BEGIN ").count() == 1
            && text.len() <= 16_384
    }
}

choice! {
    /// The YAML forms of a public key.
    #[derive(Clone, PartialEq)]
    enum PublicKey {
        /// A PEM file that `quorumgate apply` reads.
        File(String) = "file": any_text(),
        /// The key itself, as PEM.
        Pem(String) = "pem": Pem,
    }
}

/// `text` from the start of its first PEM block to the end of its last one, or all of it if it has none.
pub fn pem_blocks(text: &str) -> &str {
    let blocks = || {
        let start = text.find("-----BEGIN ")?;
        let label = text.rfind("-----END ")? + "-----END ".len();
        text.get(start..label + text[label..].find("-----")? + "-----".len())
    };
    blocks().unwrap_or(text)
}

struct Pem;

impl Kind for Pem {
    type Value = String;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<String> {
        let expected = "a PEM public key";
        let Value::Text(found) = value.value() else {
            value.report(diagnostics, expected);
            return None;
        };
        // RFC 7468 allows text around the block. Only the block is stored.
        let block = if KeyMaterial::is_public_pem(found) { found } else { pem_blocks(found) };
        if KeyMaterial::is_public_pem(block) {
            return Some(block.to_owned());
        }
        // Never quote the value: it may be a private key.
        let found = if found.contains("PRIVATE KEY") { "a private key" } else { "another string" };
        value.report_key(diagnostics, found, expected);
        None
    }

    fn shape(&self) -> Shape {
        Shape::Text { rule: "a PEM public key".to_owned(), pattern: "BEGIN (RSA )?PUBLIC KEY" }
    }
}

/// The keys `secret` and `public_key`, of which exactly one is required.
struct SecretOrPublicKey;

impl Source for SecretOrPublicKey {
    type Value = KeyMaterial;

    fn keys(&self, _: &'static str, _: &'static str) -> Vec<YamlKey> {
        let key = |name, about, shape| YamlKey { name, alias: None, about, presence: Presence::OneOf, shape };
        vec![
            key("secret", "For `HS256`: where each node reads the shared secret.", secret_source().shape()),
            key("public_key", "For all other algorithms: the public key.", one_key::<PublicKey>().shape()),
        ]
    }

    fn read(
        &self,
        _: &'static str,
        fields: &Fields<'_>,
        diagnostics: &mut Diagnostics,
    ) -> Option<KeyMaterial> {
        match (fields.get("secret"), fields.get("public_key")) {
            (Some(value), None) => read_secret(value, diagnostics),
            (None, Some(value)) => one_key::<PublicKey>().read(value, diagnostics).map(|key| match key {
                PublicKey::File(file) => KeyMaterial::PublicFile(file),
                PublicKey::Pem(pem) => KeyMaterial::PublicPem(pem),
            }),
            (both, _) => {
                let found = if both.is_some() { "both `secret` and `public_key`" } else { "no key" };
                if fields.is_map {
                    fields.of.report_key(diagnostics, found, "`secret` for HS256, otherwise `public_key`");
                }
                None
            }
        }
    }
}

fn read_secret(value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<KeyMaterial> {
    if let Value::Text(text) = value.value() {
        let help = match variables::first(text) {
            Some(name) => {
                format!("write `{{env: {name}}}`, and set the variable on every node")
            }
            None => "the configuration refers to a secret and never contains it".into(),
        };
        // Never quote the value: it may be the secret.
        value.report_key(diagnostics, "a string", "`{file: …}` or `{env: …}`").help = Some(help);
        return None;
    }
    let source = one_key::<SecretSource>().read(value, diagnostics)?;
    Some(KeyMaterial::Secret { source, fingerprint: None })
}

fn check_key(key: &mut Partial<Key>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    if key.kid.is_none() && fields.get("kid").is_some() {
        // An invalid `kid` must not turn this into the key for tokens without a `kid`.
        key.material = None;
    }
    let Some(algorithm) = key.algorithm else { return };
    let secret = fields.get("secret");
    let public_key = fields.get("public_key");
    let mismatch = match (algorithm.is_symmetric(), secret, public_key) {
        (true, None, Some(value)) => {
            Some((value, "a public key".to_owned(), "`secret: {file: …}` or `secret: {env: …}`"))
        }
        (false, Some(value), None) => {
            Some((value, "a secret".to_owned(), "`public_key: {file: …}` or `{pem: …}`"))
        }
        _ => None,
    };
    if let Some((value, found, expected)) = mismatch {
        value.report_key(diagnostics, format!("{found} for {algorithm:?}"), expected);
        key.material = None;
    }
}

/// The keys of an issuer.
struct Keys;

const KEYS_MAX: usize = 64;

impl Kind for Keys {
    type Value = Vec<Key>;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<Vec<Key>> {
        let items = value.items(diagnostics, KEYS_MAX);
        if items.is_empty() && matches!(value.value(), Value::List(_)) {
            value.report(diagnostics, "at least one key");
        }
        let mut keys: Vec<Key> = Vec::new();
        for item in items {
            let key: Option<Key> = section::<Key>().read(&item, diagnostics);
            let Some(key) = key else { continue };
            if keys.iter().any(|other| other.kid == key.kid) {
                let kid = key.kid.as_ref();
                let found =
                    kid.map_or("a second key without `kid`".into(), |kid| format!("a duplicate kid {kid:?}"));
                item.report_key(diagnostics, found, "keys with distinct `kid` values");
            }
            if let Some(first) = keys.first()
                && first.algorithm.is_symmetric() != key.algorithm.is_symmetric()
            {
                let found = format!("{:?} together with {:?}", key.algorithm, first.algorithm);
                item.report_key(diagnostics, found, "only shared secrets, or only public keys").help =
                    Some("use two issuers; mixing them risks algorithm confusion attacks".into());
                continue;
            }
            keys.push(key);
        }
        Some(keys)
    }

    fn shape(&self) -> Shape {
        list(section::<Key>(), KEYS_MAX).at_least(1, "").shape()
    }

    fn check(&self, keys: &Vec<Key>, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
        list(section::<Key>(), KEYS_MAX).at_least(1, "").check(keys, path, findings);
    }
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
