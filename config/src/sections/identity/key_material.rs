//! The shared secret or public key of a verification key, and its forms in a file.

use serde::{Deserialize, Serialize};

use super::{SecretSource, secret_source};
use crate::declare::choice;
use crate::kind::{Kind, any_text};
use crate::reader::{ConfigValue, Diagnostics, Fields};
use crate::section::{Source, one_key};
use crate::shape::{Key as YamlKey, Presence, Shape};
use crate::variables;
use crate::yaml::Value;

/// What verifies a signature.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyMaterial {
    /// A shared secret (HS256).
    Secret {
        /// Where each node finds it.
        source: SecretSource,
        /// First 16 bytes of SHA-256 in lower-case hexadecimal, filled in by the node that accepts the
        /// configuration. A node whose secret differs rejects the revision.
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
pub(super) struct SecretOrPublicKey;

impl Source for SecretOrPublicKey {
    type Value = KeyMaterial;

    fn keys(&self, _: &'static str, _: &'static str) -> Vec<YamlKey> {
        let key = |name, about, shape| YamlKey { name, about, presence: Presence::OneOf, shape };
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
