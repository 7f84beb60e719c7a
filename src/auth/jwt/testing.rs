//! Generates keys and signs tokens for tests, for every supported algorithm.

use std::sync::LazyLock;

use aws_lc_rs::encoding::AsDer;
use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{self, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RsaEncoding, RsaKeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use config::identity::{Algorithm, KeyMaterial};
use num_bigint::BigUint;
use serde_json::{Value, json};

use super::jwks;
use super::key::VerifyKey;
use super::token::Unverified;
use crate::secrets::Secret;

pub const ALGORITHMS: [Algorithm; 10] = [
    Algorithm::HS256,
    Algorithm::RS256,
    Algorithm::RS384,
    Algorithm::RS512,
    Algorithm::PS256,
    Algorithm::PS384,
    Algorithm::PS512,
    Algorithm::ES256,
    Algorithm::ES384,
    Algorithm::EdDSA,
];

/// Shared by all RSA algorithms, because generating one is slow.
pub static RSA: LazyLock<RsaKey> = LazyLock::new(RsaKey::generate);

pub struct RsaKey {
    pair: RsaKeyPair,
    pub modulus: BigUint,
    private_exponent: BigUint,
}

impl RsaKey {
    pub const LEN_BYTES: usize = 256;

    fn generate() -> Self {
        let pair = RsaKeyPair::generate(KeySize::Rsa2048).expect("a key");
        let pkcs8 = pair.as_der().expect("PKCS #8");
        let private_key_info = der_contents(der_contents(pkcs8.as_ref())[0]);
        // Version, modulus, public exponent, private exponent (RFC 8017 appendix A.1.2).
        let numbers = der_contents(der_contents(private_key_info[2])[0]);
        let modulus = BigUint::from_bytes_be(numbers[1]);
        let private_exponent = BigUint::from_bytes_be(numbers[3]);
        Self { pair, modulus, private_exponent }
    }

    /// Signs a message that is already padded, correctly or not.
    pub fn sign_padded(&self, padded: &[u8]) -> Vec<u8> {
        big_endian(
            &BigUint::from_bytes_be(padded).modpow(&self.private_exponent, &self.modulus),
            Self::LEN_BYTES,
        )
    }
}

/// The contents of each of several consecutive DER elements.
fn der_contents(mut der: &[u8]) -> Vec<&[u8]> {
    let mut contents = Vec::new();
    while !der.is_empty() {
        let (head_len, len) = match der[1] {
            0x81 => (3, usize::from(der[2])),
            0x82 => (4, usize::from(u16::from_be_bytes([der[2], der[3]]))),
            short => (2, usize::from(short)),
        };
        contents.push(&der[head_len..head_len + len]);
        der = &der[head_len + len..];
    }
    contents
}

/// `number`, padded with zeros to at least `len` bytes.
pub fn big_endian(number: &BigUint, len: usize) -> Vec<u8> {
    let digits = number.to_bytes_be();
    [vec![0; len.saturating_sub(digits.len())], digits].concat()
}

pub fn base64url(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

enum PrivateKey {
    Hmac([u8; 32]),
    Rsa(&'static dyn RsaEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

/// A private key for one algorithm.
pub struct Signer {
    pub algorithm: Algorithm,
    key: PrivateKey,
}

impl Signer {
    pub fn generate(algorithm: Algorithm) -> Self {
        let ecdsa = |curve| PrivateKey::Ecdsa(EcdsaKeyPair::generate(curve).expect("a key"));
        let key = match algorithm {
            Algorithm::HS256 => {
                let mut secret = [0; 32];
                // The last byte stays zero: a line feed there would be trimmed.
                aws_lc_rs::rand::fill(&mut secret[..31]).expect("random bytes");
                PrivateKey::Hmac(secret)
            }
            Algorithm::RS256 => PrivateKey::Rsa(&signature::RSA_PKCS1_SHA256),
            Algorithm::RS384 => PrivateKey::Rsa(&signature::RSA_PKCS1_SHA384),
            Algorithm::RS512 => PrivateKey::Rsa(&signature::RSA_PKCS1_SHA512),
            Algorithm::PS256 => PrivateKey::Rsa(&signature::RSA_PSS_SHA256),
            Algorithm::PS384 => PrivateKey::Rsa(&signature::RSA_PSS_SHA384),
            Algorithm::PS512 => PrivateKey::Rsa(&signature::RSA_PSS_SHA512),
            Algorithm::ES256 => ecdsa(&signature::ECDSA_P256_SHA256_FIXED_SIGNING),
            Algorithm::ES384 => ecdsa(&signature::ECDSA_P384_SHA384_FIXED_SIGNING),
            Algorithm::EdDSA => PrivateKey::Ed25519(Ed25519KeyPair::generate().expect("a key")),
        };
        Self { algorithm, key }
    }

    /// The key as a JWK, without `alg`, `kid` or `use`.
    pub fn jwk(&self) -> Value {
        match &self.key {
            PrivateKey::Hmac(secret) => json!({"kty": "oct", "k": base64url(secret)}),
            PrivateKey::Rsa(_) => {
                json!({"kty": "RSA", "n": base64url(RSA.modulus.to_bytes_be()), "e": "AQAB"})
            }
            PrivateKey::Ecdsa(pair) => {
                let point = &pair.public_key().as_ref()[1..];
                let (x, y) = point.split_at(point.len() / 2);
                let curve = format!("P-{}", x.len() * 8);
                json!({"kty": "EC", "crv": curve, "x": base64url(x), "y": base64url(y)})
            }
            PrivateKey::Ed25519(pair) => {
                json!({"kty": "OKP", "crv": "Ed25519", "x": base64url(pair.public_key())})
            }
        }
    }

    /// The public key as PEM, loaded as from a provider's key set.
    pub fn pem(&self) -> String {
        let (mut keys, _) =
            jwks::read(json!({"keys": [self.jwk()]}).to_string().as_bytes()).expect("a valid key");
        match keys.remove(0).material {
            KeyMaterial::PublicPem(pem) => pem,
            _ => panic!("a key set has only public keys"),
        }
    }

    /// The public key in the form that the signature library holds.
    pub fn public_key_bytes(&self) -> Vec<u8> {
        match &self.key {
            PrivateKey::Hmac(_) => Vec::new(),
            PrivateKey::Rsa(_) => RSA.pair.public_key().as_ref().to_vec(),
            PrivateKey::Ecdsa(pair) => pair.public_key().as_ref().to_vec(),
            PrivateKey::Ed25519(pair) => pair.public_key().as_ref().to_vec(),
        }
    }

    pub fn verify_key(&self) -> VerifyKey {
        match &self.key {
            PrivateKey::Hmac(secret) => {
                VerifyKey::secret(&Secret::from_bytes(secret.to_vec()).expect("long enough"))
            }
            _ => VerifyKey::public(self.algorithm, &self.pem()).expect("a valid key"),
        }
    }

    pub fn sign(&self, message: &str) -> Vec<u8> {
        let random = SystemRandom::new();
        match &self.key {
            PrivateKey::Hmac(secret) => hmac_sha256(secret, message),
            PrivateKey::Rsa(padding) => {
                let mut signature = vec![0; RsaKey::LEN_BYTES];
                RSA.pair.sign(*padding, &random, message.as_bytes(), &mut signature).expect("a signature");
                signature
            }
            PrivateKey::Ecdsa(pair) => {
                pair.sign(&random, message.as_bytes()).expect("a signature").as_ref().to_vec()
            }
            PrivateKey::Ed25519(pair) => pair.sign(message.as_bytes()).as_ref().to_vec(),
        }
    }

    /// A token in compact form. `signing_input` is signed as it is, valid or not.
    pub fn token(&self, signing_input: &str) -> String {
        format!("{signing_input}.{}", base64url(self.sign(signing_input)))
    }
}

pub fn hmac_sha256(secret: &[u8], message: &str) -> Vec<u8> {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), message.as_bytes()).as_ref().to_vec()
}

/// A header that names `algorithm` and a payload, encoded and joined.
pub fn signing_input(algorithm: Algorithm) -> String {
    format!("{}.{}", base64url(format!(r#"{{"alg":"{algorithm:?}"}}"#)), base64url(r#"{"sub":"ab"}"#))
}

pub fn accepts(key: &VerifyKey, token: &str) -> bool {
    Unverified::parse(token).is_ok_and(|token| key.verifies(&token))
}
