//! What a node reports to a peer that is about to create a cluster.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum BootstrapStateV1 {
    /// It belongs to no cluster.
    Empty,
    /// It is creating or joining a cluster.
    Bootstrapping,
    /// It belongs to the cluster with this ID.
    Member(u128),
}

#[cfg(test)]
mod tests {
    use state::codec::encode;

    use super::*;

    #[test]
    fn the_encoding_never_changes() {
        assert_eq!(encode(&BootstrapStateV1::Empty), [0]);
        assert_eq!(encode(&BootstrapStateV1::Bootstrapping), [1]);
        assert_eq!(encode(&BootstrapStateV1::Member(7)), [2, 7]);
    }
}
