//! The keys that verify an issuer's tokens.

use serde::{Deserialize, Serialize};

use super::Algorithm;
use super::key_material::{KeyMaterial, SecretOrPublicKey};
use super::published::PublishedMembers;
use crate::declare::section;
use crate::findings::{Findings, ValuePath};
use crate::kind::{Kind, Words, any_text, list};
use crate::reader::{ConfigValue, Diagnostics, Fields};
use crate::section::{Partial, section};
use crate::shape::Shape;
use crate::yaml::Value;

pub(super) const KEYS_MAX: usize = 64;

section! {
    /// A key that verifies tokens.
    stored pub struct Key checked by check_key {
        /// The `kid` header of the tokens that it verifies.
        kid: Option<String> = any_text()
            .optional("matches tokens without a `kid`, or all tokens if it is the only key")
            .always_stored(),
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
            Some((value, "a public key", "`secret: {file: …}` or `secret: {env: …}`"))
        }
        (false, Some(value), None) => Some((value, "a secret", "`public_key: {file: …}` or `{pem: …}`")),
        _ => None,
    };
    if let Some((value, found, expected)) = mismatch {
        value.report_key(diagnostics, format!("{found} for {algorithm:?}"), expected);
        key.material = None;
    }
}

/// The keys of an issuer.
pub(super) struct Keys;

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
                let found = match &key.kid {
                    Some(kid) => format!("a duplicate kid {kid:?}"),
                    None => "a second key without `kid`".to_owned(),
                };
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
