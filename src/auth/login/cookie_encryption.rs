//! Cookie encryption for login sessions: AES-256-GCM, with a key per value that HMAC-SHA256 derives from the
//! cluster's cookie key.

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Serialize;
use serde::de::DeserializeOwned;
use state::secret::SecretKey;
use world::Rng;

use super::compression::{compress, decompress};

const SALT_BYTES: usize = 16;
/// Longer JSON would not fit into one cookie, and is compressed.
const UNCOMPRESSED_BYTES_MAX: usize = 2_600;
/// The first byte of a compressed plaintext. JSON never starts with it.
const COMPRESSED: u8 = 0;

/// Encrypts and authenticates cookie values. All nodes of a cluster have the same key.
#[derive(Clone, Copy, Debug)]
pub struct CookieCipher(SecretKey);

impl CookieCipher {
    /// - `secret`: the cookie key, or the cluster secret until that key is first rotated.
    pub fn new(secret: SecretKey) -> Self {
        Self(secret)
    }

    /// - `purpose`: a value that was encrypted for one purpose cannot be decrypted for another.
    pub(super) fn encrypt(&self, purpose: &str, value: &impl Serialize, rng: &dyn Rng) -> String {
        let mut salt = [0; SALT_BYTES];
        rng.fill(&mut salt);
        let mut bytes = serde_json::to_vec(value).expect("cookie values are plain data");
        if bytes.len() > UNCOMPRESSED_BYTES_MAX {
            bytes = [vec![COMPRESSED], compress(&bytes)].concat();
        }
        let sealed = self.key(purpose, &salt).seal_in_place_append_tag(nonce(), Aad::empty(), &mut bytes);
        sealed.expect("a cookie is within the size limit of AES-GCM");
        URL_SAFE_NO_PAD.encode([&salt[..], &bytes].concat())
    }

    pub(super) fn decrypt<T: DeserializeOwned>(&self, purpose: &str, value: &str) -> Option<T> {
        let mut bytes = URL_SAFE_NO_PAD.decode(value).ok()?;
        let (salt, ciphertext) = bytes.split_at_mut_checked(SALT_BYTES)?;
        let plaintext = self.key(purpose, salt).open_in_place(nonce(), Aad::empty(), ciphertext).ok()?;
        match plaintext.split_first() {
            Some((&COMPRESSED, compressed)) => serde_json::from_slice(&decompress(compressed)?).ok(),
            _ => serde_json::from_slice(plaintext).ok(),
        }
    }

    /// A value that only the cluster can compute from `input`, in base64url.
    pub(super) fn derive(&self, purpose: &str, input: &str) -> String {
        URL_SAFE_NO_PAD.encode(self.mac(purpose, input.as_bytes()))
    }

    fn mac(&self, purpose: &str, input: &[u8]) -> hmac::Tag {
        let secret = hmac::Key::new(hmac::HMAC_SHA256, &*self.0);
        hmac::sign(&secret, &[purpose.as_bytes(), &[0], input].concat())
    }

    /// Each value has its own key, so the constant nonce is safe.
    fn key(&self, purpose: &str, salt: &[u8]) -> LessSafeKey {
        let key = self.mac(purpose, salt);
        LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key.as_ref()).expect("the key has 32 bytes"))
    }
}

fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}
