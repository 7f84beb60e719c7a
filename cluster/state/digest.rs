//! A platform-independent fingerprint of the state.

use std::hash::Hasher;

use serde::Serialize;
use siphasher::sip::SipHasher24;

use crate::codec;

/// Hashes numbers and bytes in a fixed order and width.
#[derive(Clone, Debug)]
pub(super) struct Digester(SipHasher24);

impl Digester {
    /// The hash key is fixed and public: a digest detects divergence, not forgery.
    pub fn new() -> Self {
        Self(SipHasher24::new_with_keys(0x7175_6f72_756d, 0x6761_7465))
    }

    pub fn number(&mut self, number: u64) -> &mut Self {
        self.0.write(&number.to_le_bytes());
        self
    }

    pub fn wide(&mut self, number: u128) -> &mut Self {
        self.0.write(&number.to_le_bytes());
        self
    }

    pub fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        self.number(bytes.len() as u64);
        self.0.write(bytes);
        self
    }

    /// Hashes the stored form of a value. A default value adds nothing, so a state that does not use it keeps
    /// the digest that was stored before the value existed.
    pub fn unless_default<T: Serialize + Default + PartialEq>(&mut self, value: &T) -> &mut Self {
        if *value == T::default() {
            return self;
        }

        // Every write of an account comes here, and nearly all values are short.
        match codec::encode_into(value, &mut [0; 128]) {
            Some(encoded) => self.bytes(encoded),
            None => self.bytes(&codec::encode(value)),
        }
    }

    pub fn finish(&self) -> u64 {
        self.0.finish()
    }
}
