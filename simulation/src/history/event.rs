//! The events that invariants check. The `Debug` form of each is one line of the history.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;

use api::usage::UsageRow;

use crate::faults::{PanicPoint, TenantChange};
use crate::history::cache::CacheEvent;
use crate::history::certificates::CertificateEvent;
use crate::history::endpoint_sets::EndpointSetEvent;
use crate::history::request::{RequestNumber, Target, Token};
use crate::history::script::Script;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::TrueNs;

/// A request, as its client sends it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    pub number: RequestNumber,
    /// The client's address.
    pub from: Ipv4Addr,
    /// The node that receives it.
    pub node: HostNumber,
    pub route: Arc<Target>,
    /// Whether it may be sent twice. Source: RFC 9110 section 9.2.2.
    pub idempotent: bool,
    pub tenant: String,
    pub client: String,
    pub token: Token,
    /// The number of the identity provider's key that signed the token, from 1. 0 if the issuer has no JWKS.
    pub key: u64,
    /// How long the load balancer has taken to connect to a node.
    pub waited_ms: u64,
}

/// A charge to a bucket, as reported by the gateway.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Charge {
    pub quota: String,
    /// The gateway's key for the bucket: limit, tenant and value, hashed.
    pub key: String,
    /// Tokens.
    pub cost: u64,
    /// The true time of the admission.
    pub at: TrueNs,
    /// Paid from the node's local share, and not from a lease.
    pub shared: bool,
    /// Paid by a draw or a rate share, and not from a lease.
    pub allowed: bool,
    /// Charged before authentication.
    pub screened: bool,
}

/// A grant or a reset of a tenant's calendar quota.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Adjustment {
    pub id: u64,
    pub quota: String,
    pub tenant: String,
    /// In whole units. `None` is a reset.
    pub grant: Option<u64>,
}

/// A node's resource usage, from its status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Holdings {
    pub host: HostNumber,
    /// Tokens in its leases.
    pub tokens: u64,
    /// Keys with a lease cell, including recently used ones.
    pub cells: u64,
    /// Requests that wait for tokens.
    pub waiting: u64,
    /// Keys with a bucket in the ledger.
    pub buckets: u64,
    /// Registered gateway sessions.
    pub sessions: u64,
    /// Entries in its log.
    pub log_entries: u64,
}

/// The outcome of a request, as its client sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestEnd {
    /// A complete response.
    Responded {
        status: u16,
        /// The request number that the upstream echoed.
        echo: Option<RequestNumber>,
        /// The gateway's problem type. Empty if there is none, or the response is the upstream's.
        why: String,
    },
    /// The connection failed or was never made. `reused`: it had served a request before, and may have been
    /// closed since.
    ConnectionFailed { reused: bool },
    /// The client timed out.
    TimedOut,
}

/// The classes of outcomes that expectations count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ResponseClass {
    /// 2xx or 3xx.
    Served,
    /// 429.
    OverQuota,
    /// 401 or 403.
    Unauthorized,
    /// Any other status.
    Failed,
    /// No response.
    None,
}

impl RequestEnd {
    pub fn response(&self) -> ResponseClass {
        match self {
            Self::Responded { status: 200..=399, .. } => ResponseClass::Served,
            Self::Responded { status: 429, .. } => ResponseClass::OverQuota,
            Self::Responded { status: 401 | 403, .. } => ResponseClass::Unauthorized,
            Self::Responded { .. } => ResponseClass::Failed,
            Self::ConnectionFailed { .. } | Self::TimedOut => ResponseClass::None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// `process`: how many processes the host has started.
    ProcessStarted {
        host: HostNumber,
        process: u64,
    },
    /// A process exited by itself. `bug`: the cause is not its disk or its setup.
    ProcessEnded {
        host: HostNumber,
        why: String,
        bug: bool,
    },
    /// A process was killed, or its machine lost its power.
    ProcessKilled {
        host: HostNumber,
    },
    /// A process was paused, or resumed.
    ProcessPaused {
        host: HostNumber,
        paused: bool,
    },
    /// The operation that a `disk-error` selected has failed, possibly long after that fault.
    DiskFailed {
        host: HostNumber,
    },
    /// Whether so many disks are full or hung that nothing can be committed.
    DiskOutage {
        is_active: bool,
    },
    /// The clients start. The times of a plan count from here.
    TrafficBegan,
    /// The fault's sentence.
    FaultBegan(String),
    /// The fault's name.
    FaultEnded(String),
    /// All faults have ended.
    Calm,
    /// A node applied an entry. `given`: the tokens that gateways may have spent by then, which are those
    /// that the ledger counts as spent and those in leases.
    Applied {
        host: HostNumber,
        index: u64,
        term: u64,
        digest: u64,
        given: u64,
    },
    /// A node applied the entry that switches the cluster to this protocol.
    ProtocolSwitched {
        protocol: u64,
    },
    /// A node is about to create a cluster with a new ID.
    ClusterCreated {
        host: HostNumber,
    },
    /// A node leads a term.
    Leads {
        host: HostNumber,
        term: u64,
    },
    /// A node begins to renew its view lease.
    ProbeSent {
        host: HostNumber,
    },
    /// A node's last probe has renewed its view lease, with this read index.
    ViewLeaseRenewed {
        host: HostNumber,
        index: u64,
    },
    /// A node treated a non-member as a member. `id`: the Raft ID that the host claimed.
    NonMemberAccepted {
        host: HostNumber,
        id: u64,
        lane: String,
        kind: u16,
    },
    /// A node installed a snapshot.
    SnapshotInstalled {
        host: HostNumber,
        index: u64,
    },
    /// A node replaced its snapshot file.
    SnapshotStored {
        host: HostNumber,
    },
    /// A node found its current snapshot file damaged.
    SnapshotDamageFound {
        host: HostNumber,
    },
    DamagedSnapshotReceived {
        host: HostNumber,
    },
    /// A client sent a request.
    RequestSent(Request),
    /// The script of the request that was just sent.
    Scripted {
        number: RequestNumber,
        script: Arc<Script>,
    },
    /// A client skipped a request, because it has too many in flight or the load balancer reaches no node.
    RequestNotSent {
        from: Ipv4Addr,
        route: Arc<Target>,
        tenant: String,
        client: String,
    },
    /// A request ended for its client.
    RequestEnded {
        number: RequestNumber,
        node: HostNumber,
        end: RequestEnd,
    },
    /// One attempt of a client that renews its credential between retries got a response.
    AttemptAnswered {
        number: RequestNumber,
        /// The attempt's credential, if only the upstream verifies it.
        unverified_credential: Option<&'static str>,
        end: RequestEnd,
    },
    /// A client or an upstream accepted a truncated or altered body as complete.
    WrongBody {
        number: RequestNumber,
        found: String,
    },
    /// A client started sending request headers that it never finishes. `number` identifies the connection.
    SlowHeadBegan {
        number: RequestNumber,
        node: HostNumber,
    },
    /// The connection of such a client was closed.
    SlowHeadClosed {
        number: RequestNumber,
    },
    /// A request reached an upstream through a node.
    Arrived {
        number: RequestNumber,
        node: HostNumber,
        upstream: Arc<str>,
        charges: Vec<Charge>,
    },
    /// An auth service has approved a request for a node.
    Approved {
        number: RequestNumber,
        node: HostNumber,
    },
    /// The identity provider has confirmed an opaque token to a node.
    TokenConfirmed {
        node: HostNumber,
        tenant: String,
        client: String,
    },
    /// An upstream has read a request for a language model.
    ModelCalled {
        number: RequestNumber,
        upstream: Arc<str>,
        model: String,
    },
    /// An upstream has finished or abandoned a request. Recorded only in plans with accounts or late costs.
    ExchangeEnded {
        number: RequestNumber,
        node: HostNumber,
        /// `None` if it sent no response headers.
        status: Option<u16>,
        is_complete: bool,
    },
    /// The wall clocks of all nodes that were ever started, in minutes since the Unix epoch. Recorded when
    /// they change, and only in plans with accounts.
    WallClocks {
        minutes: Vec<i64>,
    },
    /// A node's replica has a new calendar, in minutes since the Unix epoch.
    CalendarApplied {
        host: HostNumber,
        minute: i64,
    },
    /// A node's replica has due tenant changes left, or no longer has. It precedes the
    /// [`Event::CalendarApplied`] of the same entry.
    ScheduleBacklog {
        host: HostNumber,
        minute: i64,
        remains: bool,
    },
    /// A node panicked, as a fault ordered. `is_fatal`: it cannot restart what has failed, or not again.
    Panicked {
        host: HostNumber,
        point: PanicPoint,
        is_fatal: bool,
    },
    /// The operator begins to grant or reset.
    AdjustmentSent(Adjustment),
    /// The cluster has accepted it for the first time.
    AdjustmentAccepted {
        id: u64,
    },
    /// The operator begins to void the grant with this ID.
    VoidSent {
        id: u64,
    },
    /// The cluster reports what it removed. Also recorded when the request is repeated.
    VoidAccepted {
        id: u64,
        amount: String,
    },
    /// The cluster reports the minute with which a change of a tenant has closed a period. Also recorded when
    /// the request is repeated.
    PeriodClosed {
        id: u64,
        quota: String,
        end: String,
    },
    /// The operator begins to change a tenant.
    TenantChangeSent {
        id: u64,
        tenant: String,
        change: TenantChange,
    },
    /// `may_recur`: an earlier attempt had no clear result, and may still be applied.
    TenantChangeAccepted {
        id: u64,
        may_recur: bool,
    },
    /// The job queue sends the cost of a job to the quota service. Also recorded for each repeat.
    ReportSent {
        job: u64,
    },
    /// A node has responded to such a report.
    ReportAnswered {
        job: u64,
        node: HostNumber,
        status: u16,
        is_replay: bool,
    },
    /// Before the audit, the operator read a row of an ended period that is not final.
    UsagePending(Box<UsageRow>),
    /// The operator read a row of usage. Before the audit, only final rows are recorded.
    UsageRead(Box<UsageRow>),
    /// The operator read a row of a current period, and a majority confirmed it.
    CurrentUsageRead(Box<UsageRow>),
    /// The operator begins to read all usage, after the traffic has ended.
    AuditBegan,
    /// All of its rows were recorded.
    AuditEnded,
    /// A node fetched an issuer's JWKS.
    JwksFetched {
        node: HostNumber,
        issuer: String,
    },
    /// The operator begins to apply a revision.
    RevisionSent {
        revision: usize,
    },
    /// The response to the next [`Event::RevisionActivated`] lists this node as unconfirmed.
    RevisionUnconfirmed {
        host: HostNumber,
    },
    /// The cluster reports that a revision is active. `revision` is its index in the plan, and
    /// `cluster_revision` the number that the cluster assigned.
    RevisionActivated {
        revision: usize,
        cluster_revision: u64,
    },
    /// The operator starts a trial, which it never confirms.
    TrialSent {
        trial: u64,
        within_ms: u64,
        is_canary: bool,
    },
    /// The cluster reports that the trial is active.
    TrialActivated {
        trial: u64,
    },
    /// A node served a host with the configuration of this trial, or with a regular revision if `trial` is 0.
    TrialServed {
        trial: u64,
        node: HostNumber,
        from: HostNumber,
    },
    /// The operator begins to revoke a tenant's tokens.
    RevocationSent {
        tenant: String,
    },
    /// The cluster reports that they are revoked, except on the `unconfirmed` nodes.
    Revoked {
        tenant: String,
        unconfirmed: Vec<HostNumber>,
    },
    /// A node's status.
    Status {
        host: HostNumber,
        revision: u64,
        applied: u64,
    },
    /// The response of each open port of a node that accepts traffic.
    ListenersProbed {
        host: HostNumber,
        cluster_revision: u64,
        open: BTreeMap<u16, String>,
    },
    /// A client of the simulated TCP route is about to send a byte.
    TcpPingSent {
        connection: u64,
    },
    /// That byte has come back from the upstream, through this node.
    TcpPingEchoed {
        connection: u64,
        node: HostNumber,
    },
    Holdings(Holdings),
    Cache(CacheEvent),
    Certificate(CertificateEvent),
    EndpointSet(EndpointSetEvent),
    /// The non-voters in the status of a leader with a quorum. Recorded only in plans with non-voters.
    NonVotersListed {
        names: Vec<String>,
        /// How many of them have a vote.
        votes: usize,
        /// Voters and learners.
        others: usize,
    },
    /// A non-voter has shut down: on request, or because it found that it was removed.
    NonVoterExited {
        name: String,
        was_removed: bool,
    },
    /// Whether the simulated network lets a node reach a majority of the members.
    Majority {
        host: HostNumber,
        reached: bool,
    },
    /// This long after the last fault had ended, every node was ready and served the same revision.
    Recovered {
        after_ms: u64,
    },
    /// In the fault-free period, every node is ready and serves the same revision, and no change is in
    /// progress.
    Converged {
        revision: u64,
        applied: u64,
    },
}

impl Event {
    /// The `why` of a process that has shut down on request.
    pub const GRACEFUL_EXIT: &str = "told to stop";
}
