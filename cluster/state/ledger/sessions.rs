//! Sessions: one per gateway process. Leases belong to a session.

use std::collections::BTreeMap;
use std::ops::Bound;

use crate::command::Register;
use crate::digest::Digester;
use crate::ids::{ClusterTime, RaftId, SessionId};
use crate::times::{SESSION_TTL, ns};

/// A session without leases expires after this much cluster time without a batch or registration.
const IDLE_TIMEOUT_NS: u64 = ns(SESSION_TTL);

/// The part of a session that the leader reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionInfo {
    /// The member on which the gateway runs.
    pub node: RaftId,
    /// Sequence number of the last applied batch, or 0.
    pub last_seq: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Session {
    pub node: RaftId,
    pub nonce: u128,
    pub last_seq: u64,
    /// Time of the last batch or registration.
    pub heard: ClusterTime,
    /// The latest expiry of its leases.
    pub leases_end: ClusterTime,
}

/// All sessions. IDs are never reused.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sessions {
    /// The highest ID that has been issued, or 0.
    pub(crate) last: u64,
    pub(crate) by_id: BTreeMap<SessionId, Session>,
    by_nonce: BTreeMap<(RaftId, u128), SessionId>,
    /// The last session that the sweep has visited, or 0 at the start of a pass.
    pub(crate) cursor: SessionId,
}

impl Sessions {
    pub fn get(&self, id: SessionId) -> Option<SessionInfo> {
        self.by_id.get(&id).map(|session| SessionInfo { node: session.node, last_seq: session.last_seq })
    }

    /// All sessions, in ID order.
    pub fn iter(&self) -> impl Iterator<Item = (SessionId, SessionInfo)> {
        self.by_id.iter().map(|(id, it)| (*id, SessionInfo { node: it.node, last_seq: it.last_seq }))
    }

    pub fn count(&self) -> u64 {
        self.by_id.len() as u64
    }

    pub(crate) fn count_of(&self, node: RaftId) -> usize {
        self.by_nonce.range((node, 0)..=(node, u128::MAX)).count()
    }

    pub(crate) fn is_registered(&self, register: &Register) -> bool {
        self.by_nonce.contains_key(&(register.node, register.nonce))
    }

    pub(crate) fn restored(last: u64, cursor: SessionId, by_id: BTreeMap<SessionId, Session>) -> Self {
        let by_nonce = by_id.iter().map(|(id, session)| ((session.node, session.nonce), *id)).collect();
        Self { last, by_id, by_nonce, cursor }
    }

    /// The number of nodes that have a session.
    pub(crate) fn nodes(&self) -> u64 {
        let mut nodes: Vec<RaftId> = self.by_nonce.keys().map(|(node, _)| *node).collect();
        nodes.dedup();
        nodes.len() as u64
    }

    /// Creates a session, or renews the existing one of the same node and nonce.
    pub(crate) fn register(&mut self, register: &Register, now: ClusterTime) -> SessionId {
        let Register { node, nonce } = *register;
        if let Some(id) = self.by_nonce.get(&(node, nonce)) {
            self.by_id.entry(*id).and_modify(|session| session.heard = now);
            return *id;
        }

        self.last += 1;
        let id = SessionId(self.last);
        self.by_id.insert(id, Session { node, nonce, last_seq: 0, heard: now, leases_end: ClusterTime(0) });
        self.by_nonce.insert((node, nonce), id);
        id
    }

    pub(crate) fn get_mut(&mut self, id: SessionId) -> Option<&mut Session> {
        self.by_id.get_mut(&id)
    }

    /// Drops the sessions of a node that spends no more tokens. Its leases expire in their buckets.
    pub(crate) fn remove_node(&mut self, node: RaftId) {
        self.by_id.retain(|_, session| session.node != node);
        self.by_nonce.retain(|(other, _), _| *other != node);
    }

    /// Visits a few sessions, and drops those that have expired and have no lease.
    pub(crate) fn sweep(&mut self, now: ClusterTime, visits_max: usize) {
        let unvisited = (Bound::Excluded(self.cursor), Bound::Unbounded);
        let visited: Vec<SessionId> =
            self.by_id.range(unvisited).take(visits_max).map(|(id, _)| *id).collect();
        let is_pass_complete = visited.len() < visits_max;
        self.cursor = if is_pass_complete { SessionId(0) } else { visited[visits_max - 1] };

        for id in visited {
            let session = self.by_id[&id];
            let is_idle = now.0.saturating_sub(session.heard.0) >= IDLE_TIMEOUT_NS;
            if is_idle && session.leases_end <= now {
                self.by_id.remove(&id);
                self.by_nonce.remove(&(session.node, session.nonce));
            }
        }
    }

    pub(crate) fn digest(&self, into: &mut Digester) {
        into.number(self.last).number(self.cursor.0).number(self.by_id.len() as u64);
        for (id, it) in &self.by_id {
            into.number(id.0).number(it.node.0).wide(it.nonce);
            into.number(it.last_seq).number(it.heard.0).number(it.leases_end.0);
        }
    }
}
