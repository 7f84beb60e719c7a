//! The signature algorithms of JWTs.

use serde::{Deserialize, Serialize};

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
    pub(super) const ALL: [(&'static str, Self); 10] = [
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
