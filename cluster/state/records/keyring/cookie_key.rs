//! The replicated cookie key, which protects browser login sessions.

use crate::digest::Digester;
use crate::secret::SecretKey;

/// The rotated key. `None` until the first rotation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CookieKey(pub Option<SecretKey>);

impl CookieKey {
    pub fn digest(&self, into: &mut Digester) {
        if let Some(key) = &self.0 {
            into.bytes(&**key);
        }
    }
}

impl super::Keyring {
    /// The key that encrypts login session cookies. `None` if it was never rotated: the cluster secret is
    /// used instead.
    pub fn cookie_key(&self) -> Option<SecretKey> {
        self.cookie_key.0
    }
}
