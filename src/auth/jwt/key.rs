//! A verification key, checked when it is loaded, and used with one algorithm only.

use std::fmt;

use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, ED25519, ParsedPublicKey, RSA_PKCS1_2048_8192_SHA256,
};
use config::identity::Algorithm;
use jsonwebtoken::DecodingKey;

use super::rsa;
use super::token::Unverified;
use crate::secrets::Secret;

/// Why a public key, in PEM or JWK form, cannot be used. Never contains key material.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    #[error("found {found}, expected PEM that begins with -----BEGIN PUBLIC KEY----- ({hint})")]
    NotPublicPem { found: String, hint: &'static str },
    #[error("found malformed PEM or another type of key, expected a public key for {algorithm:?}")]
    WrongType { algorithm: Algorithm },
    #[error("found a point that is not on {curve}, expected an uncompressed {curve} key")]
    NotOnCurve { curve: &'static str },
    #[error("the key is not valid for {algorithm:?}")]
    Invalid { algorithm: Algorithm },
    #[error("found malformed DER, expected an RSAPublicKey")]
    MalformedRsa,
    #[error("found an RSA key of {bits} bits, expected at least {}", rsa::MODULUS_BITS_MIN)]
    RsaTooShort { bits: usize },
    #[error("found an RSA exponent that is 1 or even, expected an odd one such as 65537")]
    RsaExponent,
    #[error("the RSA key comes from a flawed generator (ROCA, CVE-2017-15361); replace it")]
    Roca,
    #[error("the certificate is malformed")]
    MalformedCertificate,
    #[error("invalid JWK: {0}")]
    MalformedJwk(#[from] serde_json::Error),
    #[error("the JWK is not a signature key")]
    NotForSignatures,
    #[error("the JWK has no `{member}`")]
    MissingMember { member: &'static str },
    #[error("`{member}` of the JWK is not base64url")]
    NotBase64 { member: &'static str },
    #[error(
        "unsupported key type {kty}{}",
        crv.as_ref().map_or_default(|crv| format!(" with curve {crv}"))
    )]
    UnsupportedType { kty: String, crv: Option<String> },
    #[error("the algorithm {alg:?} cannot be used with a key of type {kty}")]
    AlgorithmMismatch { alg: String, kty: String },
    #[error("found `x` of {x_bytes} and `y` of {y_bytes} bytes, expected {expected} each")]
    CoordinateSize { x_bytes: usize, y_bytes: usize, expected: usize },
    #[error("the JWKS has too many signature keys; this one and all later ones are ignored")]
    TooMany,
}

/// A key and the only algorithm it is used with.
#[derive(Clone)]
pub struct VerifyKey {
    algorithm: Algorithm,
    key: DecodingKey,
}

impl fmt::Debug for VerifyKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "VerifyKey({:?})", self.algorithm)
    }
}

impl VerifyKey {
    /// An HS256 key.
    pub fn secret(secret: &Secret) -> Self {
        Self {
            algorithm: Algorithm::HS256,
            key: DecodingKey::from_secret(secret.expose()).expect("a secret is never empty"),
        }
    }

    /// A public key from PEM text (`PUBLIC KEY` of RFC 7468, for RSA also `RSA PUBLIC KEY`).
    ///
    /// # Errors
    /// If it is malformed, weak, or of another type than `algorithm` requires.
    pub fn public(algorithm: Algorithm, pem: &str) -> Result<Self, KeyError> {
        assert!(algorithm != Algorithm::HS256, "a public key must never serve as a shared secret");

        let pem = pem.trim();
        let is_spki = pem.starts_with("-----BEGIN PUBLIC KEY-----");
        let is_pkcs1 = algorithm.is_rsa() && pem.starts_with("-----BEGIN RSA PUBLIC KEY-----");
        if !is_spki && !is_pkcs1 {
            let hint = if pem.starts_with("-----BEGIN CERTIFICATE-----") {
                "`openssl x509 -pubkey -noout -in FILE` extracts it from a certificate"
            } else {
                "`openssl pkey -pubout -in FILE` derives it from a private key"
            };
            return Err(KeyError::NotPublicPem { found: describe(pem), hint });
        }

        let wrong_type = |_| KeyError::WrongType { algorithm };
        let text = pem.as_bytes();
        let key = match algorithm {
            Algorithm::ES256 | Algorithm::ES384 => DecodingKey::from_ec_pem(text),
            Algorithm::EdDSA => DecodingKey::from_ed_pem(text),
            _ => DecodingKey::from_rsa_pem(text),
        }
        .map_err(wrong_type)?;

        Self::check_public(algorithm, key.try_get_as_bytes().map_err(wrong_type)?)?;
        Ok(Self { algorithm, key })
    }

    /// Checks that `bytes` are a point on the algorithm's curve, or an RSA key that is not weak.
    fn check_public(algorithm: Algorithm, bytes: &[u8]) -> Result<(), KeyError> {
        // An uncompressed point starts with the byte 4.
        let is_point = |len_bytes| bytes.len() == len_bytes && bytes[0] == 4;
        let is_usable = match algorithm {
            Algorithm::ES256 => is_point(65) && ParsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, bytes).is_ok(),
            Algorithm::ES384 => is_point(97) && ParsedPublicKey::new(&ECDSA_P384_SHA384_FIXED, bytes).is_ok(),
            Algorithm::EdDSA => bytes.len() == 32 && ParsedPublicKey::new(&ED25519, bytes).is_ok(),
            _ => {
                rsa::check(bytes)?;
                ParsedPublicKey::new(&RSA_PKCS1_2048_8192_SHA256, bytes).is_ok()
            }
        };
        if is_usable {
            return Ok(());
        }

        Err(match algorithm {
            Algorithm::ES256 => KeyError::NotOnCurve { curve: "P-256" },
            Algorithm::ES384 => KeyError::NotOnCurve { curve: "P-384" },
            _ => KeyError::Invalid { algorithm },
        })
    }

    /// This key once for each algorithm of its type. Only RSA has several.
    pub(super) fn for_every_algorithm(self) -> Vec<Self> {
        if !self.algorithm.is_rsa() {
            return vec![self];
        }
        Algorithm::RSA.into_iter().map(|algorithm| Self { algorithm, key: self.key.clone() }).collect()
    }

    /// The only algorithm this key is used with.
    pub fn algorithm(&self) -> Algorithm {
        self.algorithm
    }

    /// Whether this key signed the token. False if the header names another algorithm than the key's.
    pub fn verifies(&self, token: &Unverified<'_>) -> bool {
        if token.header.algorithm != self.algorithm {
            return false;
        }
        let algorithm = match self.algorithm {
            Algorithm::HS256 => jsonwebtoken::Algorithm::HS256,
            Algorithm::RS256 => jsonwebtoken::Algorithm::RS256,
            Algorithm::RS384 => jsonwebtoken::Algorithm::RS384,
            Algorithm::RS512 => jsonwebtoken::Algorithm::RS512,
            Algorithm::PS256 => jsonwebtoken::Algorithm::PS256,
            Algorithm::PS384 => jsonwebtoken::Algorithm::PS384,
            Algorithm::PS512 => jsonwebtoken::Algorithm::PS512,
            Algorithm::ES256 => jsonwebtoken::Algorithm::ES256,
            Algorithm::ES384 => jsonwebtoken::Algorithm::ES384,
            Algorithm::EdDSA => jsonwebtoken::Algorithm::EdDSA,
        };
        jsonwebtoken::crypto::verify(token.signature, token.signed.as_bytes(), &self.key, algorithm)
            .unwrap_or(false)
    }
}

/// Describes the input without quoting it, because it may be a misplaced secret.
fn describe(text: &str) -> String {
    let first = text.lines().next().unwrap_or("").trim_end();
    let label = first.strip_prefix("-----BEGIN ").and_then(|rest| rest.strip_suffix("-----"));
    let is_plain = |label: &&str| label.len() <= 40 && label.bytes().all(|b| matches!(b, b'A'..=b'Z' | b' '));
    match label.filter(is_plain) {
        Some(label) => format!("PEM of a {label}"),
        None if text.is_empty() => "nothing".to_owned(),
        None => "text that is not PEM".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RSA_PRIVATE: &str = "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----";

    #[test]
    #[should_panic(expected = "never serve as a shared secret")]
    fn a_public_key_is_never_a_shared_secret() {
        let _ = VerifyKey::public(Algorithm::HS256, "-----BEGIN PUBLIC KEY-----");
    }

    #[test]
    fn a_private_key_a_certificate_and_garbage_are_rejected() {
        for text in [RSA_PRIVATE, "-----BEGIN CERTIFICATE-----", "", "x", "-----BEGIN PUBLIC KEY-----\n!!\n"]
        {
            for algorithm in [Algorithm::RS256, Algorithm::ES256, Algorithm::EdDSA] {
                assert!(VerifyKey::public(algorithm, text).is_err(), "{algorithm:?} {text}");
            }
        }
    }

    #[test]
    fn an_error_does_not_quote_a_possible_secret() {
        for text in ["a-secret-in-the-wrong-place", "-----BEGIN a-secret-----"] {
            let message = VerifyKey::public(Algorithm::ES256, text).expect_err("not a key").to_string();
            assert!(message.contains("text that is not PEM") && !message.contains("secret"), "{message}");
        }
        let message = VerifyKey::public(Algorithm::ES256, "-----BEGIN CERTIFICATE-----\nAA")
            .expect_err("not a key")
            .to_string();
        assert!(
            message.contains("PEM of a CERTIFICATE") && message.contains("openssl x509 -pubkey"),
            "{message}"
        );
    }
}
