//! Messages between a gateway and the leader.

use config::quota::Limit;
use serde::{Deserialize, Serialize};
use state::codec::CodecError;
use state::ids::{LeaseId, LimitId, SessionId};
use state::lease::{Granted, ItemHints, LeaseError, LeaseRequest, LeaseRequestItem, LeaseResponse, Push};

use super::log::KeyV1;

/// [`LeaseRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRequestV1 {
    pub session: u64,
    /// Increases with each batch of the session.
    pub seq: u64,
    /// At most [`LeaseRequest::ITEMS_MAX`].
    pub items: Vec<LeaseRequestItemV1>,
}

/// [`LeaseRequestItem`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseRequestItemV1 {
    pub key: KeyV1,
    /// The lease held.
    pub lid: Option<u64>,
    /// Tokens held when the batch was closed.
    pub held: u64,
    /// Spent under `lid`.
    pub spent: u64,
    /// Total cost of the waiting requests.
    pub need: u64,
    /// Grant at least this or nothing.
    pub min: u64,
    /// Tokens that the gateway would like to hold.
    pub want: u64,
    /// Demand, in tokens per 1000 s.
    pub demand_per_ks: u64,
}

/// The response to [`LeaseRequestV1`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LeaseResponseV1 {
    /// [`LeaseResponse`].
    Reply {
        session: u64,
        seq: u64,
        items: Vec<GrantedV1>,
    },
    Error(LeaseErrorV1),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GrantedV1 {
    pub key: KeyV1,
    /// The tokens that the gateway holds stay valid.
    pub keep: bool,
    pub lid: Option<u64>,
    /// Tokens granted.
    pub grant: u64,
    /// Time to live of the lease, in ns.
    pub ttl_ns: u64,
    /// 0 if nothing was denied.
    pub retry_after_ns: u64,
    /// Keep waiting requests queued.
    pub hold: bool,
    /// The bucket is nearly empty.
    pub tight: bool,
    /// The bucket is nearly full.
    pub plenty: bool,
    /// Tokens left in the bucket.
    pub left: i64,
    /// The effective limit.
    pub limit: LimitV1,
    /// The quota does not exist.
    pub unknown: bool,
    /// The ledger has no capacity for another key.
    pub full: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LimitV1 {
    /// Tokens refilled every `per_ns`.
    pub tokens: u64,
    pub per_ns: u64,
    /// The bucket's size.
    pub burst: u64,
}

/// [`LeaseError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LeaseErrorV1 {
    /// [`LeaseError::UnknownSession`].
    UnknownSession,
    /// [`LeaseError::NotLeader`].
    NotLeader,
    /// [`LeaseError::Unreachable`].
    Unreachable,
    /// [`LeaseError::Overloaded`].
    Overloaded,
}

/// Registers a session for a gateway process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterV1 {
    /// The node's Raft ID.
    pub node: u64,
    /// Random for each process.
    pub nonce: u128,
}

/// The response to [`RegisterV1`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RegisterResponseV1 {
    Session(u64),
    /// The registration failed, or its outcome is unknown.
    Error(LeaseErrorV1),
}

/// [`Push`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PushV1 {
    /// [`Push::Recall`].
    Recall(KeyV1),
    /// [`Push::Changed`].
    Changed(u64),
}

impl From<&LeaseRequest> for LeaseRequestV1 {
    fn from(ask: &LeaseRequest) -> Self {
        let items = ask.items.iter().map(|item| LeaseRequestItemV1 {
            key: item.key.into(),
            lid: item.lid.map(|lid| lid.0),
            held: item.held,
            spent: item.spent,
            need: item.need,
            min: item.min,
            want: item.want,
            demand_per_ks: item.demand_per_ks,
        });
        Self { session: ask.session.0, seq: ask.seq, items: items.collect() }
    }
}

impl TryFrom<LeaseRequestV1> for LeaseRequest {
    type Error = CodecError;
    fn try_from(ask: LeaseRequestV1) -> Result<Self, CodecError> {
        if ask.items.len() > Self::ITEMS_MAX {
            let why = format!("{} items, at most {} are allowed", ask.items.len(), Self::ITEMS_MAX);
            return Err(CodecError::Unreadable { wanted: "batch", len: ask.items.len(), why });
        }
        let items = ask.items.into_iter().map(|item| LeaseRequestItem {
            key: item.key.into(),
            lid: item.lid.map(LeaseId),
            held: item.held,
            spent: item.spent,
            need: item.need,
            min: item.min,
            want: item.want,
            demand_per_ks: item.demand_per_ks,
            hints: ItemHints::default(),
        });
        Ok(Self { session: SessionId(ask.session), seq: ask.seq, items: items.collect(), shares: None })
    }
}

impl From<&Result<LeaseResponse, LeaseError>> for LeaseResponseV1 {
    fn from(answer: &Result<LeaseResponse, LeaseError>) -> Self {
        match answer {
            Ok(reply) => Self::Reply {
                session: reply.session.0,
                seq: reply.seq,
                items: reply.items.iter().map(GrantedV1::from).collect(),
            },
            Err(error) => Self::Error(error.into()),
        }
    }
}

impl From<LeaseResponseV1> for Result<LeaseResponse, LeaseError> {
    fn from(answer: LeaseResponseV1) -> Self {
        match answer {
            LeaseResponseV1::Reply { session, seq, items } => Ok(LeaseResponse {
                session: SessionId(session),
                seq,
                items: items.into_iter().map(Granted::from).collect(),
                shares: None,
            }),
            LeaseResponseV1::Error(error) => Err(error.into()),
        }
    }
}

impl From<&Granted> for GrantedV1 {
    fn from(granted: &Granted) -> Self {
        Self {
            key: granted.key.into(),
            keep: granted.keep,
            lid: granted.lid.map(|lid| lid.0),
            grant: granted.grant,
            ttl_ns: granted.ttl_ns,
            retry_after_ns: granted.retry_after_ns,
            hold: granted.hold,
            tight: granted.tight,
            plenty: granted.plenty,
            left: granted.left,
            limit: LimitV1 {
                tokens: granted.limit.tokens,
                per_ns: granted.limit.per_ns,
                burst: granted.limit.burst,
            },
            unknown: granted.unknown,
            full: granted.full,
        }
    }
}

impl From<GrantedV1> for Granted {
    fn from(granted: GrantedV1) -> Self {
        Self {
            key: granted.key.into(),
            keep: granted.keep,
            lid: granted.lid.map(LeaseId),
            grant: granted.grant,
            ttl_ns: granted.ttl_ns,
            retry_after_ns: granted.retry_after_ns,
            hold: granted.hold,
            tight: granted.tight,
            plenty: granted.plenty,
            left: granted.left,
            in_shares: 0,
            is_undecided: false,
            rejected_ago_ns: None,
            limit: Limit {
                tokens: granted.limit.tokens,
                per_ns: granted.limit.per_ns,
                burst: granted.limit.burst,
            },
            unknown: granted.unknown,
            full: granted.full,
        }
    }
}

impl From<&LeaseError> for LeaseErrorV1 {
    fn from(error: &LeaseError) -> Self {
        match error {
            LeaseError::UnknownSession => Self::UnknownSession,
            LeaseError::NotLeader => Self::NotLeader,
            LeaseError::Unreachable => Self::Unreachable,
            LeaseError::Overloaded => Self::Overloaded,
        }
    }
}

impl From<LeaseErrorV1> for LeaseError {
    fn from(error: LeaseErrorV1) -> Self {
        match error {
            LeaseErrorV1::UnknownSession => Self::UnknownSession,
            LeaseErrorV1::NotLeader => Self::NotLeader,
            LeaseErrorV1::Unreachable => Self::Unreachable,
            LeaseErrorV1::Overloaded => Self::Overloaded,
        }
    }
}

impl From<&Push> for PushV1 {
    fn from(push: &Push) -> Self {
        match push {
            Push::Recall(key) => Self::Recall((*key).into()),
            Push::Changed(limit) => Self::Changed(limit.0),
        }
    }
}

impl From<PushV1> for Push {
    fn from(push: PushV1) -> Self {
        match push {
            PushV1::Recall(key) => Self::Recall(key.into()),
            PushV1::Changed(limit) => Self::Changed(LimitId(limit)),
        }
    }
}
