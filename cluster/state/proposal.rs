//! The errors of a proposal to change the replicated state.

/// Why a change failed, or has an unknown outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// There is no quorum. Nothing was changed.
    #[error(
        "the cluster has no quorum, so nothing was changed: start the nodes that `quorumgate cluster status` \
         reports as missing, then try again"
    )]
    NoLeader,
    /// The proposal timed out. It may have been committed, or may still be.
    #[error(
        "the leader received the change, but lost its quorum or timed out before confirming it; the change \
         may still take effect"
    )]
    Unknown,
    /// The change was rejected, with this message.
    #[error("{0}")]
    Rejected(String),
}
