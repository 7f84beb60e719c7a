//! API keys: generation, lookup and API key expiry. The cluster stores only their hashes. Pure.

use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use data_encoding::HEXLOWER_PERMISSIVE;
use gateway_io::redactor::KEY_ALPHABET;
use state::keyring::{KeyHash, Keyring};
use world::Rng;

use super::identity::{Identity, Validity, Verified};
use super::secret_scan::PresentedSecret;

/// Lets users and secret scanners recognize a key.
pub const PREFIX: &str = "qg_";
const RANDOM_CHARS: usize = 40;

/// Generates a key with 200 random bits.
pub fn generate(chance: &dyn Rng) -> String {
    let mut bytes = [0; RANDOM_CHARS];
    chance.fill(&mut bytes);
    let chars = bytes.iter().map(|byte| char::from(KEY_ALPHABET[usize::from(byte % 32)]));
    PREFIX.chars().chain(chars).collect()
}

/// The SHA-256 under which the cluster stores a key.
pub fn hash(key: &str) -> KeyHash {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, key.as_bytes()).as_ref());
    KeyHash(hash)
}

/// Omits the text, which may be a secret that was sent by mistake.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidKeyHash {
    #[error("`sha256` must be 64 hexadecimal digits, or 44 characters of base64.")]
    Syntax,
    #[error("`sha256` is the hash of an empty secret.")]
    EmptySecret,
}

/// Reads a SHA-256 in hexadecimal or base64. The `\x` with which PostgreSQL prints bytes is optional.
///
/// # Errors
/// See [`InvalidKeyHash`].
pub fn parse_hash(text: &str) -> Result<KeyHash, InvalidKeyHash> {
    let digits = text.trim_prefix("\\x");
    let bytes = HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).ok().or_else(|| STANDARD.decode(text).ok());

    let parsed = KeyHash(bytes.and_then(|bytes| bytes.try_into().ok()).ok_or(InvalidKeyHash::Syntax)?);
    if parsed == hash("") { Err(InvalidKeyHash::EmptySecret) } else { Ok(parsed) }
}

/// Whether a string has the prefix of generated keys. The key need not exist.
pub fn has_prefix(text: &str) -> bool {
    text.starts_with(PREFIX)
}

/// Whether a credential may be an API key: it does not have the three parts of a token.
pub fn may_be_api_key(text: &str) -> bool {
    text.bytes().filter(|byte| *byte == b'.').count() != 2
}

/// The key's identity and validity period. `None`: the cluster has no such key.
///
/// A key expires at its own end, and a rotated key at the end of its grace period. The caller checks the
/// period on every request, also when the key is cached.
pub fn find(keyring: &Keyring, key: &str) -> Option<Verified> {
    if !may_be_api_key(key) {
        return None;
    }
    let hash = hash(key);
    let (found, expires) = keyring.find(&hash).filter(|(key, _)| key.operator().is_none())?;
    let identity = Identity {
        key: Some(hash),
        imported_secret: PresentedSecret::if_imported(key),
        tenant: found.tenant.clone(),
        client: Some(found.name.as_str().into()),
        scopes: found.scopes.iter().map(|scope| scope.as_str().into()).collect(),
        ..Identity::default()
    };
    Some(Verified { identity: Arc::new(identity), times: Validity::until(expires), introspected: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_is_read_as_databases_print_it() {
        let hex = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        for text in [hex.to_owned(), hex.to_uppercase(), format!("\\x{hex}"), STANDARD.encode(hash("abc").0)]
        {
            assert_eq!(parse_hash(&text), Ok(hash("abc")), "{text}");
        }
        for text in [String::new(), hex[..40].to_owned(), hex.replace('b', "+"), "é".repeat(32)] {
            assert_eq!(parse_hash(&text), Err(InvalidKeyHash::Syntax), "{text}");
        }
        assert_eq!(parse_hash(&STANDARD.encode(hash("").0)), Err(InvalidKeyHash::EmptySecret));
    }

    #[test]
    fn generated_keys_have_the_prefix_and_are_unique() {
        let world = gateway_io::os::real();
        let keys = [generate(world.rng.as_ref()), generate(world.rng.as_ref())];
        assert_ne!(keys[0], keys[1]);
        for key in keys {
            assert!(key.starts_with(PREFIX) && key.len() == 43 && may_be_api_key(&key), "{key}");
            assert_ne!(hash(&key), hash(&key.to_uppercase()));
        }
        assert!(may_be_api_key("any-key") && may_be_api_key("a.b") && !may_be_api_key("a.b.c"));
    }
}
