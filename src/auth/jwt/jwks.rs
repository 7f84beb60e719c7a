//! Parses OpenID Connect discovery metadata and JSON Web Key Sets (JWKS, RFC 7517). Pure.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use config::identity::{
    Algorithm, ClientAuthMethod, JwkMembers, Key, KeyMaterial, LoginEndpoints, TENANT_PLACEHOLDER,
};
use config::web_url::WebUrl;
use pem::{EncodeConfig, LineEnding, Pem};
use serde::Deserialize;

use super::key::{KeyError, VerifyKey};

/// Further signature keys of a set are ignored.
const KEYS_MAX: usize = 64;

#[derive(Debug, thiserror::Error)]
pub enum MetadataError {
    #[error("invalid OpenID provider metadata: {0}")]
    Malformed(#[from] serde_json::Error),
    #[error(
        "the provider's metadata has the issuer {found:?}, but {configured:?} is configured; set `issuer` \
         to the provider's value"
    )]
    IssuerMismatch { found: String, configured: String },
    #[error("found {member} {found:?}, expected {expected}")]
    InvalidUrl { member: &'static str, found: String, expected: String },
    #[error("found {member} {found:?}, expected an https URL because the issuer uses https")]
    InsecureUrl { member: &'static str, found: String },
}

#[derive(Debug, thiserror::Error)]
pub enum JwksError {
    #[error("invalid JWKS: {0}")]
    Malformed(#[from] serde_json::Error),
    #[error(
        "the JWKS has no usable signature key{}",
        skipped.iter().map(|key| format!("; {key}")).collect::<String>()
    )]
    NoUsableKey { skipped: Vec<SkippedKey> },
}

/// A key of a set that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("keys[{index}]: {error}")]
pub struct SkippedKey {
    index: usize,
    error: KeyError,
}

/// OpenID provider metadata (OpenID Connect Discovery 1.0, section 3).
#[derive(Deserialize)]
struct Metadata {
    issuer: String,
    jwks_uri: String,
    authorization_endpoint: Option<String>,
    token_endpoint: Option<String>,
    end_session_endpoint: Option<String>,
    /// A list of strings. Any other value is ignored, because most issuers need only the keys.
    #[serde(default)]
    token_endpoint_auth_methods_supported: serde_json::Value,
}

impl Metadata {
    /// Parses the URL in `member`. It must use HTTPS if the issuer does.
    fn url(&self, member: &'static str, text: &str) -> Result<WebUrl, MetadataError> {
        let url = WebUrl::parse(text).map_err(|error| MetadataError::InvalidUrl {
            member,
            found: text.to_owned(),
            expected: error.expected.to_string(),
        })?;
        if self.issuer.starts_with("https://") && !url.is_secure {
            return Err(MetadataError::InsecureUrl { member, found: text.to_owned() });
        }
        Ok(url)
    }

    /// Most issuers need only the keys, so an invalid login endpoint is not an error.
    fn login_endpoints(&self) -> Option<LoginEndpoints> {
        let methods = self.token_endpoint_auth_methods_supported.as_array();
        let offers =
            |method: &str| methods.is_some_and(|methods| methods.iter().any(|offered| offered == method));
        let requires_post = offers("client_secret_post") && !offers("client_secret_basic");

        let endpoint = |member, text: &Option<String>| self.url(member, text.as_ref()?).ok();
        Some(LoginEndpoints {
            authorization: endpoint("authorization_endpoint", &self.authorization_endpoint)?,
            token: endpoint("token_endpoint", &self.token_endpoint)?,
            end_session: endpoint("end_session_endpoint", &self.end_session_endpoint),
            auth_method: if requires_post { Some(ClientAuthMethod::ClientSecretPost) } else { None },
        })
    }
}

/// The URL of an issuer's discovery metadata.
///
/// # Errors
/// If the issuer is not a URL.
pub fn metadata_url(issuer: &str) -> Result<WebUrl, MetadataError> {
    // Entra ID serves the metadata for all tenants under this name.
    let base = issuer.replace(TENANT_PLACEHOLDER, "common");
    let text = format!("{}/.well-known/openid-configuration", base.trim_end_matches('/'));
    WebUrl::parse(&text).map_err(|error| MetadataError::InvalidUrl {
        member: "the issuer",
        found: issuer.to_owned(),
        expected: error.expected.to_string(),
    })
}

/// Parses discovery metadata. Returns the JWKS URL, and the login endpoints if there are valid ones.
///
/// # Errors
/// If the metadata is invalid, or belongs to another issuer.
pub fn metadata(text: &[u8], issuer: &str) -> Result<(WebUrl, Option<LoginEndpoints>), MetadataError> {
    let found: Metadata = serde_json::from_slice(text)?;
    if found.issuer != issuer {
        return Err(MetadataError::IssuerMismatch { found: found.issuer, configured: issuer.to_owned() });
    }

    Ok((found.url("jwks_uri", &found.jwks_uri)?, found.login_endpoints()))
}

/// A JSON Web Key. Members that do not matter here are ignored.
#[derive(Deserialize)]
struct Jwk {
    kty: String,
    #[serde(rename = "use")]
    purpose: Option<String>,
    key_ops: Option<Vec<String>>,
    alg: Option<String>,
    kid: Option<String>,
    crv: Option<String>,
    n: Option<String>,
    e: Option<String>,
    x: Option<String>,
    y: Option<String>,
    /// Not standard, so it may have any type.
    issuer: Option<serde_json::Value>,
}

#[derive(Deserialize)]
struct Set {
    keys: Vec<serde_json::Value>,
}

/// Parses a JWKS. Returns its signature keys, sorted by `kid`, and the keys that cannot be used.
///
/// # Errors
/// If it is malformed or has no usable key. The caller then keeps the previous keys.
pub fn read(text: &[u8]) -> Result<(Vec<Key>, Vec<SkippedKey>), JwksError> {
    let Set { keys: found } = serde_json::from_slice(text)?;
    let mut keys: Vec<Key> = Vec::new();
    let mut skipped = Vec::new();
    for (index, value) in found.into_iter().enumerate() {
        match serde_json::from_value(value).map_err(KeyError::from).and_then(|jwk| key_of(&jwk)) {
            Ok(Some(key)) if keys.contains(&key) => {}
            Ok(Some(_)) if keys.len() == KEYS_MAX => {
                skipped.push(SkippedKey { index, error: KeyError::TooMany });
                break;
            }
            Ok(Some(key)) => keys.push(key),
            Ok(None) => {}
            Err(_) if skipped.len() >= KEYS_MAX => {}
            Err(error) => skipped.push(SkippedKey { index, error }),
        }
    }
    keys.sort_by(|a, b| a.kid.cmp(&b.kid));
    if keys.is_empty() {
        return Err(JwksError::NoUsableKey { skipped });
    }
    Ok((keys, skipped))
}

/// Extracts the public key, as PEM, from a certificate or a JWK. Returns any other input unchanged.
///
/// # Errors
/// If the certificate or the JWK is malformed, or the JWK is not a signature key.
pub fn pem_of(text: &str) -> Result<String, KeyError> {
    let trimmed = text.trim();
    if trimmed.starts_with('{') {
        return match key_of(&serde_json::from_str(trimmed)?)?.map(|key| key.material) {
            Some(KeyMaterial::PublicPem(pem)) => Ok(pem),
            _ => Err(KeyError::NotForSignatures),
        };
    }
    if trimmed.starts_with("-----BEGIN CERTIFICATE-----") {
        let key = key_of_certificate(trimmed).ok_or(KeyError::MalformedCertificate)?;
        return Ok(pem("PUBLIC KEY", &key));
    }
    Ok(text.to_owned())
}

/// As DER (SubjectPublicKeyInfo).
fn key_of_certificate(text: &str) -> Option<Vec<u8>> {
    let block = pem::parse(text).ok()?;
    let (_, certificate) = x509_parser::parse_x509_certificate(block.contents()).ok()?;
    Some(certificate.public_key().raw.to_vec())
}

/// `None`: it is not a signature key.
fn key_of(jwk: &Jwk) -> Result<Option<Key>, KeyError> {
    let is_for_signatures = jwk.purpose.as_deref().is_none_or(|purpose| purpose == "sig")
        && jwk.key_ops.as_ref().is_none_or(|uses| uses.iter().any(|operation| operation == "verify"));
    if !is_for_signatures {
        return Ok(None);
    }

    let (default, pem) = public_pem(jwk)?;
    let algorithm = match jwk.alg.as_deref() {
        None => default,
        Some(name) => Algorithm::by_name(name)
            .filter(|algorithm| *algorithm == default || (algorithm.is_rsa() && default.is_rsa()))
            .ok_or_else(|| KeyError::AlgorithmMismatch { alg: name.to_owned(), kty: jwk.kty.clone() })?,
    };
    VerifyKey::public(algorithm, &pem)?;

    let members = JwkMembers {
        any_algorithm: jwk.alg.is_none() && algorithm.is_rsa(),
        issuer: jwk.issuer.as_ref().and_then(|issuer| issuer.as_str()).map(str::to_owned),
    };
    Ok(Some(Key { kid: jwk.kid.clone(), algorithm, material: KeyMaterial::PublicPem(pem), jwk: members }))
}

/// The default algorithm for the key's type, and the key in PEM.
fn public_pem(jwk: &Jwk) -> Result<(Algorithm, String), KeyError> {
    let number = |member: &'static str, value: &Option<String>| {
        let text = value.as_deref().ok_or(KeyError::MissingMember { member })?;
        // RFC 7518 requires base64url, but some providers publish plain base64.
        let text = text.trim_end_matches('=').replace('+', "-").replace('/', "_");
        URL_SAFE_NO_PAD.decode(text).map_err(|_| KeyError::NotBase64 { member })
    };

    Ok(match (jwk.kty.as_str(), jwk.crv.as_deref()) {
        ("RSA", _) => {
            let numbers = [integer(&number("n", &jwk.n)?), integer(&number("e", &jwk.e)?)].concat();
            (Algorithm::RS256, pem("RSA PUBLIC KEY", &element(0x30, &numbers)))
        }
        ("EC", Some("P-256")) => {
            (Algorithm::ES256, point(&P256, &number("x", &jwk.x)?, &number("y", &jwk.y)?, 32)?)
        }
        ("EC", Some("P-384")) => {
            (Algorithm::ES384, point(&P384, &number("x", &jwk.x)?, &number("y", &jwk.y)?, 48)?)
        }
        ("OKP", Some("Ed25519")) => {
            (Algorithm::EdDSA, pem("PUBLIC KEY", &[&ED25519, number("x", &jwk.x)?.as_slice()].concat()))
        }
        _ => return Err(KeyError::UnsupportedType { kty: jwk.kty.clone(), crv: jwk.crv.clone() }),
    })
}

/// The DER prefix of a SubjectPublicKeyInfo (RFC 5280 section 4.1), for each key type.
const P256: [u8; 26] = [
    0x30, 0x59, 0x30, 0x13, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x08, 0x2a, 0x86,
    0x48, 0xce, 0x3d, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00,
];
const P384: [u8; 23] = [
    0x30, 0x76, 0x30, 0x10, 0x06, 0x07, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01, 0x06, 0x05, 0x2b, 0x81,
    0x04, 0x00, 0x22, 0x03, 0x62, 0x00,
];
const ED25519: [u8; 12] = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];

fn point(head: &[u8], x: &[u8], y: &[u8], len_bytes: usize) -> Result<String, KeyError> {
    if x.len() != len_bytes || y.len() != len_bytes {
        return Err(KeyError::CoordinateSize { x_bytes: x.len(), y_bytes: y.len(), expected: len_bytes });
    }
    Ok(pem("PUBLIC KEY", &[head, &[4], x, y].concat()))
}

/// One DER element.
fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    let len = content.len().to_be_bytes();
    let len = &len[len.iter().take_while(|byte| **byte == 0).count()..];
    let head = match content.len() {
        short @ 0..0x80 => vec![tag, short as u8],
        _ => [&[tag, 0x80 | len.len() as u8], len].concat(),
    };
    [head.as_slice(), content].concat()
}

/// A non-negative DER integer, from its big-endian bytes.
fn integer(bytes: &[u8]) -> Vec<u8> {
    let digits = &bytes[bytes.iter().take_while(|byte| **byte == 0).count()..];
    let sign: &[u8] = if digits.first().is_none_or(|top| top & 0x80 != 0) { &[0] } else { &[] };
    element(0x02, &[sign, digits].concat())
}

fn pem(label: &str, der: &[u8]) -> String {
    pem::encode_config(&Pem::new(label, der), EncodeConfig::new().set_line_ending(LineEnding::LF))
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_certificate_and_a_jwk_yield_their_public_key() {
        let lines = |text: &str| text.split_whitespace().collect::<String>();
        let pair = rcgen::KeyPair::generate().expect("a key");
        let params = rcgen::CertificateParams::new(vec!["id.example".to_owned()]).expect("a name");
        let certificate = params.self_signed(&pair).expect("signed").pem();
        assert_eq!(lines(&super::pem_of(&certificate).expect("valid")), lines(&pair.public_key_pem()));
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).expect("a key");
        let jwk = format!(r#"{{"kty":"OKP","crv":"Ed25519","x":"{}"}}"#, base64url(pair.public_key_raw()));
        assert_eq!(lines(&super::pem_of(&jwk).expect("valid")), lines(&pair.public_key_pem()));
        for bad in [
            "{}",
            "-----BEGIN CERTIFICATE-----\nAA",
            r#"{"kty":"OKP","crv":"Ed25519","use":"enc","x":"AAAA"}"#,
        ] {
            assert!(super::pem_of(bad).is_err(), "{bad}");
        }
    }

    use std::assert_matches;

    use super::*;
    use crate::jwt::testing::{Signer, base64url};

    /// The members of a generated JWK, without the braces.
    fn members(algorithm: Algorithm) -> String {
        Signer::generate(algorithm).jwk().to_string().trim_matches(['{', '}']).to_owned()
    }

    fn set(keys: &[String]) -> Result<(Vec<Key>, Vec<SkippedKey>), JwksError> {
        read(format!(r#"{{"keys":[{}]}}"#, keys.join(",")).as_bytes())
    }

    #[test]
    fn keys_of_each_type_verify_the_tokens_of_their_algorithm() {
        let rsa = members(Algorithm::RS256);
        let ec = members(Algorithm::ES256);
        let ed = members(Algorithm::EdDSA);
        let all = [
            format!(r#"{{{rsa},"kid":"a","use":"sig"}}"#),
            format!(r#"{{{rsa},"kid":"b","alg":"PS512"}}"#),
            format!(r#"{{{ec},"kid":"c","key_ops":["verify"],"x5c":["ignored"]}}"#),
            format!(r#"{{{ed},"alg":"EdDSA"}}"#),
        ];
        let (keys, skipped) = set(&all).expect("good keys");
        let found: Vec<_> = keys.iter().map(|key| (key.kid.as_deref(), key.algorithm)).collect();
        let expected = [
            (None, Algorithm::EdDSA),
            (Some("a"), Algorithm::RS256),
            (Some("b"), Algorithm::PS512),
            (Some("c"), Algorithm::ES256),
        ];
        assert_eq!((found.as_slice(), skipped.len()), (expected.as_slice(), 0));
    }

    #[test]
    fn plain_base64_gives_the_same_key_as_base64url() {
        let pem =
            |x: String| pem_of(&format!(r#"{{"kty":"OKP","crv":"Ed25519","x":"{x}"}}"#)).expect("valid");
        // These bytes encode as `+/v7`.
        let key = [0xfb; 32];
        assert_eq!(
            pem(base64::engine::general_purpose::STANDARD.encode(key)),
            pem(URL_SAFE_NO_PAD.encode(key))
        );
    }

    #[test]
    fn keys_for_other_uses_are_ignored_and_invalid_ones_are_reported() {
        let rsa = members(Algorithm::RS256);
        let ec = members(Algorithm::ES256);
        let good = format!(r#"{{{ec},"kid":"good"}}"#);
        let others = [
            (format!(r#"{{{rsa},"kid":"e","use":"enc"}}"#), 0),
            (format!(r#"{{{rsa},"kid":"w","key_ops":["wrapKey"]}}"#), 0),
            (r#"{"kty":"oct","k":"c2VjcmV0","kid":"s"}"#.to_owned(), 1),
            (format!(r#"{{{rsa},"alg":"ES256"}}"#), 1),
            (format!(r#"{{{ec},"alg":"HS256"}}"#), 1),
            (r#"{"kty":"RSA","n":"AQAB","e":"AQAB"}"#.to_owned(), 1),
            (r#"{"kty":"EC","crv":"P-256","x":"AA","y":"AA"}"#.to_owned(), 1),
            ("17".to_owned(), 1),
            (good.clone(), 0),
        ];
        for (other, expected_skipped) in others {
            let (keys, skipped) = set(&[good.clone(), other.clone()]).expect("one is good");
            assert_eq!((keys.len(), skipped.len()), (1, expected_skipped), "{other}: {skipped:?}");
        }
        for text in ["", "{}", r#"{"keys":{}}"#, r#"{"keys":[]}"#, "<html>"] {
            assert!(read(text.as_bytes()).is_err(), "{text}");
        }
    }

    #[test]
    fn only_signature_keys_count_towards_the_limit() {
        let ed = members(Algorithm::EdDSA);
        let keys = |purpose: &str, count: usize| -> Vec<String> {
            (0..count).map(|kid| format!(r#"{{{ed},"kid":"{kid}","use":"{purpose}"}}"#)).collect()
        };
        let (found, skipped) =
            set(&[keys("enc", KEYS_MAX), keys("sig", KEYS_MAX + 2)].concat()).expect("keys");
        assert_eq!(found.len(), KEYS_MAX);
        assert_matches!(skipped[..], [SkippedKey { error: KeyError::TooMany, .. }]);
    }

    #[test]
    fn the_metadata_of_an_issuer_template_is_that_of_all_tenants() {
        let url = metadata_url("https://login.example/{tenantid}/v2.0").expect("a URL");
        assert_eq!(url.path, "/common/v2.0/.well-known/openid-configuration");
    }

    #[test]
    fn the_secret_goes_into_the_body_only_if_the_provider_offers_no_basic_authentication() {
        let method = |offered: serde_json::Value| {
            let url = "https://id.example";
            let text = serde_json::json!({
                "issuer": url, "jwks_uri": url, "authorization_endpoint": url, "token_endpoint": url,
                "token_endpoint_auth_methods_supported": offered,
            });
            metadata(text.to_string().as_bytes(), url).expect("valid").1.expect("endpoints").auth_method
        };
        assert_eq!(
            method(serde_json::json!(["client_secret_post"])),
            Some(ClientAuthMethod::ClientSecretPost)
        );
        assert_eq!(method(serde_json::json!(["client_secret_post", "client_secret_basic"])), None);
        assert_eq!(method(serde_json::Value::Null), None);
    }

    #[test]
    fn metadata_is_accepted_only_for_the_configured_issuer() {
        let of = |issuer: &str, jwks: &str| format!(r#"{{"issuer":"{issuer}","jwks_uri":"{jwks}","x":1}}"#);
        let url = |text: String| {
            metadata(text.as_bytes(), "https://id.example/").map(|(url, _)| url.to_string()).map_err(drop)
        };
        assert_eq!(
            url(of("https://id.example/", "https://keys.example/a?b")),
            Ok("https://keys.example/a?b".into())
        );
        assert!(url(of("https://id.example", "https://id.example/keys")).is_err());
        assert!(url(of("https://id.example/", "http://id.example/keys")).is_err());
        assert!(url("<html>".into()).is_err());
        let metadata = metadata_url("https://id.example/").map(|url| url.to_string()).map_err(drop);
        assert_eq!(metadata, Ok("https://id.example/.well-known/openid-configuration".into()));
    }
}
