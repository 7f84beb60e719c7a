//! The cluster's timeline: node starts, elections, alerts and revisions.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Alert, RevisionSummary};
use crate::operators::Role;
use crate::{EmptyBody, Operation};

pub const EVENTS: Operation<EventsQuery, EmptyBody, Events> = Operation::get(
    "listEvents",
    "/v1/events",
    "List node starts, elections, alerts and revisions of the last 24 hours.",
    Role::Viewer,
);

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct EventsQuery {
    /// Start of the time range, in Unix milliseconds. Default: the oldest event.
    #[serde(default)]
    #[schemars(with = "u64", range(max = QueryTimeMs::MAX))]
    pub from_ms: QueryTimeMs,
    /// End of the time range, in Unix milliseconds. Default: now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<u64>", range(max = QueryTimeMs::MAX))]
    pub to_ms: Option<QueryTimeMs>,
}

/// Unix milliseconds, up to the end of the year 9999.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(try_from = "u64")]
pub struct QueryTimeMs(pub u64);

impl QueryTimeMs {
    pub const MAX: u64 = 253_402_300_799_999;
}

#[derive(Debug, thiserror::Error)]
#[error("{ms} is after the year 9999; the maximum is {}", QueryTimeMs::MAX)]
pub struct TimeOutOfRange {
    ms: u64,
}

impl TryFrom<u64> for QueryTimeMs {
    type Error = TimeOutOfRange;

    fn try_from(ms: u64) -> Result<Self, TimeOutOfRange> {
        if ms <= Self::MAX { Ok(Self(ms)) } else { Err(TimeOutOfRange { ms }) }
    }
}

/// The cluster's timeline for a time range. Nodes keep events in memory for 24 hours.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Events {
    /// Start of the time range, in Unix milliseconds.
    pub from_ms: u64,
    /// End of the time range, in Unix milliseconds.
    pub to_ms: u64,
    /// The current members.
    pub nodes: Vec<String>,
    /// Nodes that did not respond. Events that only they recorded are missing.
    #[serde(rename = "silent")]
    pub unreachable: Vec<String>,
    /// Oldest first.
    pub events: Vec<TimelineEvent>,
    /// The revision that was active at the start of the range.
    pub revision_before: Option<RevisionSummary>,
    /// Revisions applied within the range, oldest first.
    pub revisions: Vec<RevisionSummary>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TimelineEvent {
    /// When it started, in Unix milliseconds.
    pub at_ms: u64,
    /// When an alert was resolved or an outage ended. Null while it lasts, and for other events.
    #[serde(rename = "ended_ms")]
    pub resolved_ms: Option<u64>,
    /// The node that recorded the event, if it had no quorum at the time.
    #[serde(rename = "alone", default)]
    pub isolated_observer: Option<String>,
    #[serde(flatten)]
    pub kind: EventKind,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(tag = "kind")]
pub enum EventKind {
    /// A node's process started.
    #[serde(rename = "started")]
    NodeStarted {
        /// The node that the event concerns.
        node: String,
    },
    /// A node was elected leader.
    #[serde(rename = "leads")]
    LeaderElected {
        /// The node that the event concerns.
        node: String,
        /// The Raft term in which the node was elected.
        term: u64,
    },
    /// An alert fired.
    #[serde(rename = "trouble")]
    Alert(Alert),
    /// A node that fails open has served without a quorum.
    #[serde(rename = "served-without-quorum")]
    ServedWithoutQuorum {
        /// The node that the event concerns.
        node: String,
        /// The requests that it admitted on all routes.
        admitted: u64,
        /// The requests that its local shares paid for, by quota.
        local_shares: BTreeMap<String, u64>,
    },
    /// A kind of event that a later version has added.
    #[serde(rename = "unknown", other)]
    #[schemars(skip)]
    Unknown,
}
