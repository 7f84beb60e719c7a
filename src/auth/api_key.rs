//! API keys: generation, lookup and API key expiry. The cluster stores only their hashes. Pure.

use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use state::keyring::{KeyHash, Keyring};
use world::Rng;

use super::identity::{Identity, Validity, Verified};

/// Lets users and secret scanners recognize a key.
const PREFIX: &str = "qg_";
/// 32 characters, so each encodes 5 bits.
const ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";
const RANDOM_CHARS: usize = 40;

/// Generates a key with 200 random bits.
pub fn generate(chance: &dyn Rng) -> String {
    let mut bytes = [0; RANDOM_CHARS];
    chance.fill(&mut bytes);
    let chars = bytes.iter().map(|byte| char::from(ALPHABET[usize::from(byte % 32)]));
    PREFIX.chars().chain(chars).collect()
}

/// The SHA-256 under which the cluster stores a key.
pub fn hash(key: &str) -> KeyHash {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, key.as_bytes()).as_ref());
    KeyHash(hash)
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
