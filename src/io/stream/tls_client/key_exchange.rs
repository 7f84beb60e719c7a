//! The key exchange with upstreams.
//!
//! By default, rustls sends a post-quantum key share and one for P-384. That ClientHello needs two packets,
//! which some servers cannot read, and P-384 is much slower than X25519.

use rustls::client::{KeyShareSelection, KeyShareSelector};
use rustls::crypto::aws_lc_rs::kx_group::{SECP256R1, SECP384R1, X25519, X25519MLKEM768};
use rustls::crypto::{CryptoProvider, SupportedKxGroup, aws_lc_rs};

pub(super) fn provider() -> CryptoProvider {
    let kx_groups = vec![X25519, SECP256R1, SECP384R1, X25519MLKEM768];
    CryptoProvider { kx_groups, ..aws_lc_rs::default_provider() }
}

/// Sends a share for the group that the server chose last time, or else for the first group.
#[derive(Debug)]
pub(super) struct OneKeyShare;

impl KeyShareSelector for OneKeyShare {
    fn select_key_shares(
        &self,
        hint: Option<usize>,
        _: &[&'static dyn SupportedKxGroup],
    ) -> KeyShareSelection {
        KeyShareSelection::new().with(hint.unwrap_or(0))
    }
}
