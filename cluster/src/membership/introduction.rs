//! Authorizes callers that are not in this node's membership yet.
//!
//! Raft RPCs are accepted only from members, identified by certificate name and Raft ID. But a node that was
//! down, or has just joined, may not know its leader or a candidate, because it lacks the log entry that
//! added that member. So a rejected caller can introduce itself:
//!
//! ```text
//! RPC rejected ─▶ the caller sends a proof of membership ─▶ this node queries the members that it knows
//!    one confirms the caller             accepted temporarily, until the log lists it or it is checked again
//!    a majority of the voters denies it  rejected
//!    neither                             accepted: all members that this node knew may have left
//! ```
//!
//! This is safe for two reasons. A caller that was never a member has no proof. A former member has one, but
//! no membership change takes effect unless a majority of the previous voters has seen it; so if a majority,
//! including this node, knows of no change that admits the caller, there is none. The remaining risk is a
//! former member, with its old certificate and disk, that calls a node which cannot reach a majority of the
//! members that it knew.
//!
//! A node without any state cannot verify a proof. It accepts its configured peers, and callers that those
//! confirm.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use config::ids::NodeName;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use state::codec;
use state::ids::RaftId;
use state::secret::SecretKey;
use tokio::time::Instant;

use crate::context::Context;
use crate::context::raft_node::RaftNode;
use crate::peer::message::kind;
use crate::peer::message::members::{IsMemberResponseV1, IsMemberV1};
use crate::peer::message::raft::IntroductionV1;
use crate::peer::proof::proof;
use crate::peer::{Lane, Target};
use crate::refusals::Reason;

/// A member that responds later is ignored.
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);

/// Why an introduction was rejected, or a membership query has no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IntroductionError {
    #[error("node {0} is not a member of this cluster: its membership proof is invalid")]
    InvalidProof(NodeName),
    #[error("node {0} is not a member of this cluster: the other members do not know it")]
    Unknown(NodeName),
    #[error("this node has not received a membership yet; try again")]
    NoMembership,
    #[error("the membership of the caller was checked a moment ago; try again")]
    Throttled,
}

impl IntroductionError {
    /// `None` if the caller is not at fault.
    pub(crate) fn reason(&self) -> Option<Reason> {
        matches!(self, Self::InvalidProof(_) | Self::Unknown(_)).then_some(Reason::NoMember)
    }
}

/// Whether `no` contains a majority of any of the voter sets.
fn is_denied_by_majority(voters: &[BTreeSet<u64>], no: &BTreeSet<u64>) -> bool {
    voters.iter().any(|set| 2 * set.intersection(no).count() > set.len())
}

/// Whether a caller is accepted although it is not in the membership.
pub(crate) fn is_accepted(context: &Context, raft_node: &RaftNode, id: RaftId, name: &NodeName) -> bool {
    let named = secret(raft_node).is_none() && context.file.cluster.peers.contains_key(name);
    named || raft_node.introductions.lock().is_accepted(id, name, Instant::now())
}

/// Verifies a caller's introduction.
pub(crate) async fn check(
    context: &Context,
    raft_node: &RaftNode,
    id: RaftId,
    name: &NodeName,
    introduction: IntroductionV1,
) -> Result<(), IntroductionError> {
    if raft_node.is_member(id, name) || is_accepted(context, raft_node, id, name) {
        return Ok(());
    }

    let secret = secret(raft_node);
    if secret.is_some() && raft_node.has_no_membership() {
        return Err(IntroductionError::NoMembership);
    }
    if secret.is_some_and(|secret| proof(&secret, id, name.as_str(), raft_node.raft_id) != introduction.proof)
    {
        return Err(IntroductionError::InvalidProof(name.clone()));
    }

    // A member calls on several lanes at once. The others wait for the result of the first check instead of
    // being rejected, which would restart a snapshot transfer.
    let _guard = raft_node.introducing.lock().await;
    if is_accepted(context, raft_node, id, name) {
        return Ok(());
    }
    if !raft_node.introductions.lock().begin(id, name, Instant::now()) {
        return Err(IntroductionError::Throttled);
    }

    let accepted = match query_members(context, raft_node, id, name).await {
        Some(is_member) => is_member,
        None => secret.is_some(),
    };
    raft_node.introductions.lock().end(name, accepted);
    if !accepted {
        return Err(IntroductionError::Unknown(name.clone()));
    }

    tracing::info!(node = %name, raft_id = id.0, "accepted a member that is not in the local log yet");
    Ok(())
}

fn secret(raft_node: &RaftNode) -> Option<SecretKey> {
    raft_node.shared.replicated.lock().state.secret()
}

/// Queries the known nodes whether a caller is a member. `None` if none confirms it and no majority denies
/// it.
async fn query_members(context: &Context, raft_node: &RaftNode, id: RaftId, name: &NodeName) -> Option<bool> {
    let voters = raft_node.role.borrow().membership.membership().get_joint_config().clone();

    // Each node to query, with the Raft ID under which its denial counts.
    let mut known_nodes = Vec::new();
    for member in raft_node.trusted_members() {
        // Accept any Raft ID: a node that lost its disk and rejoined can respond too.
        known_nodes.push((member.raft_id.map(|id| id.0), Target { raft_id: None, ..member }));
    }
    if secret(raft_node).is_none() {
        for (name, address) in &context.file.cluster.peers {
            known_nodes.push((None, Target { name: name.clone(), address: address.clone(), raft_id: None }));
        }
    }

    let query = Bytes::from(codec::encode(&IsMemberV1 { id: id.0, name: name.as_str().to_owned() }));
    // The caller cannot vouch for itself.
    let others = known_nodes.into_iter().filter(|(_, target)| target.name != *name);
    let mut responses: FuturesUnordered<_> = others
        .map(|(voter, target)| {
            let query = query.clone();
            async move {
                let response =
                    context.peers.call(&target, Lane::Control, kind::KNOWN, query, QUERY_TIMEOUT).await;
                (voter, response.ok().and_then(|bytes| codec::decode::<IsMemberResponseV1>(&bytes).ok()))
            }
        })
        .collect();

    let mut denying_voters = BTreeSet::from([raft_node.raft_id.0]);
    loop {
        if is_denied_by_majority(&voters, &denying_voters) {
            return Some(false);
        }
        match responses.next().await? {
            (_, Some(IsMemberResponseV1::Member)) => return Some(true),
            (Some(voter), Some(IsMemberResponseV1::NotMember)) => {
                denying_voters.insert(voter);
            }
            _ => {}
        }
    }
}

/// Responds to a peer's query whether a third node is a member.
pub(crate) fn serve_query(
    raft_node: Option<&RaftNode>,
    query: &IsMemberV1,
) -> Result<IsMemberResponseV1, IntroductionError> {
    let raft_node = raft_node.filter(|raft_node| !raft_node.has_no_membership());
    let raft_node = raft_node.ok_or(IntroductionError::NoMembership)?;
    let name = NodeName::parse(&query.name);
    let known = name.is_ok_and(|name| raft_node.is_member(RaftId(query.id), &name));
    Ok(if known { IsMemberResponseV1::Member } else { IsMemberResponseV1::NotMember })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_of_either_voter_set_denies_a_caller() {
        let sets = [BTreeSet::from([1, 2, 3, 4, 5]), BTreeSet::from([1, 2, 9])];
        for (no, stranger) in
            [(vec![1], false), (vec![1, 3], false), (vec![1, 3, 5], true), (vec![1, 2], true)]
        {
            assert_eq!(is_denied_by_majority(&sets, &no.iter().copied().collect()), stranger, "{no:?}");
        }
        assert!(!is_denied_by_majority(&[], &BTreeSet::from([1])), "a node without a log knows nothing");
    }
}
