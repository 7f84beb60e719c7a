//! Proof of membership for a node that does not know the caller yet: a MAC under the cluster secret, which
//! only members have.

use std::hash::Hasher;

use siphasher::sip128::{Hasher128, SipHasher24};

use state::ids::RaftId;

/// The proof of node `name` with Raft ID `from`. Valid only for the node with Raft ID `to`.
pub fn proof(secret: &[u8; 16], from: RaftId, name: &str, to: RaftId) -> u128 {
    let mut hasher = SipHasher24::new_with_key(secret);
    // Domain separation from other uses of this secret.
    hasher.write(b"introduction");
    hasher.write(&from.0.to_le_bytes());
    hasher.write(&to.0.to_le_bytes());
    hasher.write(name.as_bytes());
    hasher.finish128().as_u128()
}
