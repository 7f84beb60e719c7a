//! Fault kinds.

use std::ops::Range;

use config::ids::{PlanName, QuotaName};
use config::period::BillingAnchor;

use super::panic_points::PanicPoint;

/// The target of a fault, resolved when the fault starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhichNode {
    /// The node with this number, or another one if it has left.
    Node(u8),
    /// The most recent leader.
    Leader,
    /// The node that admitted a request last: it probably holds tokens.
    Holder,
    /// The node after the leader.
    Follower,
}

/// What happens to unsynced writes in a power cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unsynced {
    /// All are lost.
    Lost,
    /// All are kept.
    Kept,
    /// Random sectors are kept.
    Torn,
}

/// What a failed sync does with the pages that it did not write. A later sync succeeds without them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LostPages {
    /// Reads return the previous contents at once.
    Dropped,
    /// They are marked clean, so reads return the new contents until the power is cut.
    Cached,
}

/// How an upstream misbehaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpstreamFault {
    /// Refuses connections.
    Refuses,
    /// Resets the connection instead of responding.
    Resets,
    /// Never responds.
    Hangs,
    /// Responds late.
    Crawls,
    /// Responds this much later.
    Slow { by_ms: u64 },
    /// Sends the body in small pieces, with pauses.
    Trickles,
    /// Responds with data that is not HTTP.
    Garbage,
    /// Responds with 503.
    Fails,
    /// Responds with 503 to this share of the requests, at random.
    FailsSome { percent: u8 },
    /// Responds to every other request with 503.
    Wavers,
    /// Closes the connection after each response, without `Connection: close`.
    Closes,
    /// Closes the connection in the middle of each response body.
    Truncates,
    /// Sends a second, unsolicited response after each one.
    Doubles,
    /// Sends 1xx responses before each final one.
    Interim,
    /// Sends an unsolicited `101 Switching Protocols`.
    Switches,
}

/// How the identity provider's JWKS endpoint misbehaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProviderFault {
    /// Refuses connections.
    Refuses,
    /// Never responds.
    Hangs,
    /// Responds with 503.
    Fails,
    /// Responds with HTML.
    Garbage,
    /// Publishes an empty key set.
    Forgets,
}

/// How the ACME CA misbehaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CaFault {
    /// Responds with 503.
    Fails,
    /// Responds to new orders with 429 and `Retry-After`.
    Limits,
    /// Fails every validation.
    Rejects,
    /// Makes a change, and closes the connection instead of responding.
    Resets,
    /// Makes a change, and responds late.
    Crawls,
    /// Deactivates, for good, each account that places an order.
    Deactivates,
}

/// What happens to non-voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NonVoterFault {
    /// The process is killed, and restarts with the same name and data directory.
    Killed,
    /// The machine loses its power, and a non-voter with a new name takes its address.
    Lost,
    Paused,
    /// Partitioned from all voters, but not from the clients.
    Isolated,
}

/// What the operator changes about a tenant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TenantChange {
    Plan(PlanName),
    /// Changes the plan at the end of the tenant's period.
    Schedule(PlanName),
    Unschedule,
    /// The tenant's own hard limit in a calendar quota, in whole units.
    Limit(QuotaName, u64),
    Anchor(BillingAnchor),
    /// Ends the tenant's period now, and starts the next one on this plan, if any.
    ClosePeriod(Option<PlanName>),
    Suspend,
    Resume,
}

impl TenantChange {
    /// Whether it gives the tenant a record, which hides the tenant's entry in later revisions.
    pub fn writes_record(&self) -> bool {
        !matches!(self, Self::ClosePeriod(None) | Self::Unschedule | Self::Suspend | Self::Resume)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// Kills the process, and restarts it when the fault ends.
    Kill { node: WhichNode },
    /// Cuts the machine's power.
    PowerCut { node: WhichNode, unsynced: Unsynced },
    /// Cuts the power after `after_ops` more disk operations, in the middle of a commit.
    CutCommit { node: WhichNode, after_ops: u64, unsynced: Unsynced },
    /// Cuts the power of all nodes at once.
    AllPower { unsynced: Unsynced },
    /// Shuts the process down gracefully, and restarts it when the fault ends.
    Stop { node: WhichNode },
    /// Suspends the process, while its machine's clocks keep running.
    Pause { node: WhichNode },
    /// Partitions a node from all other nodes.
    Isolate { node: WhichNode },
    /// A node does not receive what other nodes send, but they receive what it sends.
    Deaf { node: WhichNode },
    /// The other nodes do not receive what a node sends, but it receives what they send.
    Mute { node: WhichNode },
    /// Partitions two nodes from each other.
    Part { one: u8, other: u8 },
    /// Drops all traffic between two nodes. The affected connections stay silent permanently.
    BlackHole { one: u8, other: u8 },
    /// Adds latency between two nodes.
    Slow { one: u8, other: u8, by_ms: u64 },
    /// Limits the bandwidth between two nodes.
    Narrow { one: u8, other: u8, bytes_per_s: u64 },
    /// Drops a percentage of the packets between two nodes, which are then retransmitted.
    PacketLoss { one: u8, other: u8, percent: u8 },
    /// Resets the connections between two nodes, once.
    Reset { one: u8, other: u8 },
    /// Partitions a node from its clients.
    ClientsCutOff { node: WhichNode },
    /// Writes that need space fail.
    DiskFull { node: WhichNode },
    /// No sync returns until the fault ends.
    DiskHang { node: WhichNode },
    /// One disk operation fails, after `after_ops` more. With `lost_pages`, it is the first sync of a store
    /// from then on.
    DiskError { node: WhichNode, after_ops: u64, lost_pages: Option<LostPages> },
    /// Adds latency to syncs and file reads.
    SlowDisk { node: WhichNode, by_ms: u64 },
    /// Each snapshot that the node begins to write takes longer, as that of a large state does. Its log is
    /// not affected.
    SlowSnapshot { node: WhichNode, by_ms: u64 },
    /// Flips a bit in the node's current snapshot file. If the node has not replaced that file when the fault
    /// ends, the bit is restored.
    DamageSnapshot { node: WhichNode },
    /// A node's clocks drift from now on, within the bound that quotas assume.
    ClockRate { node: WhichNode, ppm: i64 },
    /// A node's wall clock jumps, permanently.
    WallJump { node: WhichNode, by_ms: i64 },
    /// Every node in turn is shut down gracefully and started again.
    RollingRestart,
    /// Kills the process and restarts it on the next version. A node that has that version is downgraded, if
    /// others are still on the previous one.
    Upgrade { node: WhichNode },
    /// An upstream misbehaves, or only the endpoint with this number, from 1.
    Upstream { name: String, endpoint: Option<u16>, fault: UpstreamFault },
    /// The identity provider misbehaves.
    Provider { fault: ProviderFault },
    /// The identity provider publishes one more key, and signs with it at once.
    NewKey,
    /// The operator applies the next revision of the gateway configuration.
    Revision,
    /// The operator applies a change on trial for all clients, and never confirms it.
    Trial { within_ms: u64 },
    /// The operator applies a canary that responds only with errors.
    Canary { within_ms: u64 },
    /// The operator revokes the tokens of a tenant that keeps sending requests. If a revision renames an issuer,
    /// the revocation names that issuer.
    Revoke { every_ms: u64 },
    /// The operator applies the next revision while a node lacks the issuers' secret file. The file is
    /// restored when the fault ends.
    NoSecret { node: WhichNode },
    /// A new node joins.
    Join,
    /// A new node joins, loses power after `after_ops` disk operations, and restarts soon after.
    CutJoin { after_ops: u64, unsynced: Unsynced },
    /// The operator removes a member.
    Leave { node: WhichNode },
    /// The operator replaces a member with a new node.
    Replace { node: WhichNode },
    /// A node loses its disk and starts with an empty one, and `cluster init` is run on it. Once in a run:
    /// two could lose a majority.
    Wipe { node: WhichNode },
    /// Copies a node's data directory. When the fault ends, the node loses power and starts from that copy.
    Revert { node: WhichNode },
    /// A second machine runs with a node's name and a copy of its data directory.
    Clone { node: WhichNode },
    /// A second machine runs with a node's name and an empty data directory.
    EmptyClone { node: WhichNode },
    /// Restarts a node with an advertised address at which nothing listens, and with the right one when the
    /// fault ends.
    WrongAddress { node: WhichNode },
    /// One tenant sends requests as fast as it can.
    HotKey { every_ms: u64 },
    /// Every request comes from a new tenant and client.
    KeyFlood { every_ms: u64 },
    /// Clients that disconnect in the middle of a body.
    HangUps { every_ms: u64 },
    /// Clients that send long request bodies and receive long responses.
    LongBodies { every_ms: u64 },
    /// Clients that never finish their request headers.
    Slowloris { every_ms: u64 },
    /// A non-member with a certificate from the cluster's CA sends peer messages.
    NonMember { every_ms: u64 },
    /// A node's clocks drift from now on, beyond the bound that quotas assume.
    ClockRunaway { node: WhichNode, ppm: i64 },
    /// Cuts the power, and `times` more times while the node restarts: after a delay, or in the middle of a
    /// commit.
    CrashLoop { node: WhichNode, times: u64, within_ms: u64, unsynced: Unsynced },
    /// The operator grants a tenant whole units of a calendar quota, and repeats the request with the same
    /// ID.
    QuotaGrant { quota: String, tenant: String, amount: u64 },
    /// The operator resets a tenant's calendar quota, and repeats the request with the same ID.
    QuotaReset { quota: String, tenant: String },
    /// The operator voids the tenant's oldest grant that it has not voided yet, and repeats the request.
    QuotaVoid { quota: String, tenant: String },
    /// The operator changes a tenant through the admin API.
    Tenant { tenant: String, change: TenantChange },
    /// The node's account actor panics.
    AccountPanic { node: WhichNode },
    /// The node panics when it next reaches this point.
    Panic { node: WhichNode, point: PanicPoint },
    /// Starts non-voters, or shuts down the oldest ones, until there are `count`.
    Scale { count: u8 },
    /// Affects `count` running non-voters.
    NonVoters { count: u8, fault: NonVoterFault },
    /// The ACME CA misbehaves.
    Ca { fault: CaFault },
    /// The operator adds, replaces or removes the certificate with this number.
    Certificate { number: u8, is_added: bool },
    /// The operator replaces one endpoint of every endpoint set.
    Rollout,
}

/// One fault. It is written as a sentence, see [`sentence`](super::sentence).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The start time, relative to the start of the traffic.
    pub at_ms: u64,
    pub for_ms: u64,
    pub kind: FaultKind,
}

impl Fault {
    /// How long a fault without a duration counts as active.
    pub const EFFECT_MS: u64 = 5_000;

    /// The time to which its effects are attributed.
    pub fn window_ms(&self) -> Range<u64> {
        let length_ms = if self.for_ms == 0 { Self::EFFECT_MS } else { self.for_ms };
        self.at_ms..self.at_ms + length_ms
    }
}

impl FaultKind {
    /// The nodes that it names by number.
    pub fn nodes(&self) -> Vec<u8> {
        match self {
            Self::Part { one, other }
            | Self::BlackHole { one, other }
            | Self::Slow { one, other, .. }
            | Self::Narrow { one, other, .. }
            | Self::PacketLoss { one, other, .. }
            | Self::Reset { one, other } => vec![*one, *other],
            Self::Kill { node }
            | Self::PowerCut { node, .. }
            | Self::CutCommit { node, .. }
            | Self::Stop { node }
            | Self::Pause { node }
            | Self::Isolate { node }
            | Self::Deaf { node }
            | Self::Mute { node }
            | Self::ClientsCutOff { node }
            | Self::DiskFull { node }
            | Self::DiskHang { node }
            | Self::DiskError { node, .. }
            | Self::SlowDisk { node, .. }
            | Self::SlowSnapshot { node, .. }
            | Self::DamageSnapshot { node }
            | Self::ClockRate { node, .. }
            | Self::ClockRunaway { node, .. }
            | Self::CrashLoop { node, .. }
            | Self::WallJump { node, .. }
            | Self::NoSecret { node }
            | Self::Leave { node }
            | Self::Replace { node }
            | Self::Upgrade { node }
            | Self::AccountPanic { node }
            | Self::Panic { node, .. }
            | Self::Revert { node }
            | Self::Clone { node }
            | Self::EmptyClone { node }
            | Self::WrongAddress { node }
            | Self::Wipe { node } => match node {
                WhichNode::Node(number) => vec![*number],
                WhichNode::Leader | WhichNode::Holder | WhichNode::Follower => Vec::new(),
            },
            Self::AllPower { .. }
            | Self::RollingRestart
            | Self::Upstream { .. }
            | Self::Provider { .. }
            | Self::Ca { .. }
            | Self::Certificate { .. }
            | Self::Rollout
            | Self::NewKey
            | Self::Revision
            | Self::Trial { .. }
            | Self::Canary { .. }
            | Self::Join
            | Self::CutJoin { .. }
            | Self::Revoke { .. }
            | Self::HotKey { .. }
            | Self::KeyFlood { .. }
            | Self::HangUps { .. }
            | Self::LongBodies { .. }
            | Self::Slowloris { .. }
            | Self::QuotaGrant { .. }
            | Self::QuotaReset { .. }
            | Self::QuotaVoid { .. }
            | Self::Tenant { .. }
            | Self::Scale { .. }
            | Self::NonVoters { .. }
            | Self::NonMember { .. } => Vec::new(),
        }
    }

    /// Its name in sentences, in `--only` and `--without`, and in the counts.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Kill { .. } => "kill",
            Self::PowerCut { .. } => "power-cut",
            Self::CutCommit { .. } => "cut-commit",
            Self::AllPower { .. } => "all-power",
            Self::Stop { .. } => "stop",
            Self::Pause { .. } => "pause",
            Self::Isolate { .. } => "isolate",
            Self::Deaf { .. } => "deaf",
            Self::Mute { .. } => "mute",
            Self::Part { .. } => "part",
            Self::BlackHole { .. } => "black-hole",
            Self::Slow { .. } => "slow",
            Self::Narrow { .. } => "narrow",
            Self::PacketLoss { .. } => "packet-loss",
            Self::Reset { .. } => "reset",
            Self::ClientsCutOff { .. } => "clients-cut-off",
            Self::DiskFull { .. } => "disk-full",
            Self::DiskHang { .. } => "disk-hang",
            Self::DiskError { .. } => "disk-error",
            Self::SlowDisk { .. } => "slow-disk",
            Self::SlowSnapshot { .. } => "slow-snapshot",
            Self::DamageSnapshot { .. } => "damage-snapshot",
            Self::ClockRate { .. } => "clock-rate",
            Self::WallJump { .. } => "wall-jump",
            Self::RollingRestart => "rolling-restart",
            Self::Upgrade { .. } => "upgrade",
            Self::Upstream { .. } => "upstream",
            Self::Provider { .. } => "provider",
            Self::Ca { .. } => "ca",
            Self::Certificate { .. } => "certificate",
            Self::Rollout => "rollout",
            Self::NewKey => "new-key",
            Self::Revision => "revision",
            Self::Trial { .. } => "trial",
            Self::Canary { .. } => "canary",
            Self::Revoke { .. } => "revoke",
            Self::NoSecret { .. } => "no-secret",
            Self::Join => "join",
            Self::CutJoin { .. } => "cut-join",
            Self::Leave { .. } => "leave",
            Self::Replace { .. } => "replace",
            Self::Wipe { .. } => "wipe",
            Self::Revert { .. } => "revert",
            Self::Clone { .. } => "clone",
            Self::EmptyClone { .. } => "empty-clone",
            Self::WrongAddress { .. } => "wrong-address",
            Self::HotKey { .. } => "hot-key",
            Self::KeyFlood { .. } => "key-flood",
            Self::HangUps { .. } => "hang-ups",
            Self::LongBodies { .. } => "long-bodies",
            Self::Slowloris { .. } => "slowloris",
            Self::NonMember { .. } => "non-member",
            Self::ClockRunaway { .. } => "clock-runaway",
            Self::CrashLoop { .. } => "crash-loop",
            Self::QuotaGrant { .. } => "quota-grant",
            Self::QuotaReset { .. } => "quota-reset",
            Self::QuotaVoid { .. } => "quota-void",
            Self::Tenant { .. } => "tenant",
            Self::AccountPanic { .. } => "account-panic",
            Self::Panic { .. } => "panic",
            Self::Scale { .. } => "scale",
            Self::NonVoters { .. } => "non-voters",
        }
    }
}

/// The names of all kinds.
pub const NAMES: [&str; 62] = [
    "kill",
    "power-cut",
    "cut-commit",
    "all-power",
    "stop",
    "pause",
    "isolate",
    "deaf",
    "mute",
    "part",
    "black-hole",
    "slow",
    "narrow",
    "packet-loss",
    "reset",
    "clients-cut-off",
    "disk-full",
    "disk-hang",
    "disk-error",
    "slow-disk",
    "slow-snapshot",
    "clock-rate",
    "wall-jump",
    "rolling-restart",
    "upstream",
    "provider",
    "new-key",
    "revision",
    "join",
    "cut-join",
    "leave",
    "replace",
    "wipe",
    "hot-key",
    "key-flood",
    "clock-runaway",
    "crash-loop",
    "hang-ups",
    "long-bodies",
    "slowloris",
    "non-member",
    "no-secret",
    "revoke",
    "trial",
    "canary",
    "upgrade",
    "quota-grant",
    "quota-reset",
    "account-panic",
    "scale",
    "non-voters",
    "revert",
    "clone",
    "empty-clone",
    "wrong-address",
    "quota-void",
    "tenant",
    "ca",
    "certificate",
    "rollout",
    "damage-snapshot",
    "panic",
];

/// The kinds that have a generator of their own, most of them for one workload such as `outages`.
pub const OF_ONE_WORKLOAD: [&str; 15] = [
    "panic",
    "disk-hang",
    "scale",
    "non-voters",
    "slow-snapshot",
    "revert",
    "clone",
    "empty-clone",
    "wrong-address",
    "quota-void",
    "tenant",
    "ca",
    "certificate",
    "rollout",
    "damage-snapshot",
];

/// The kinds that are generated only for plans with accounts.
pub const OF_ACCOUNTS: [&str; 3] = ["quota-grant", "quota-reset", "account-panic"];

/// The names of kinds that have no duration.
pub const MOMENTARY: [&str; 22] = [
    "panic",
    "quota-void",
    "tenant",
    "scale",
    "quota-grant",
    "quota-reset",
    "account-panic",
    "upgrade",
    "reset",
    "new-key",
    "revision",
    "trial",
    "canary",
    "wall-jump",
    "clock-rate",
    "clock-runaway",
    "join",
    "cut-join",
    "leave",
    "replace",
    "certificate",
    "rollout",
];

impl FaultKind {
    pub fn is_momentary(&self) -> bool {
        MOMENTARY.contains(&self.name())
    }

    /// Whether only an upstream or the identity provider fails. Features add such faults to every workload.
    pub fn is_external(&self) -> bool {
        matches!(self, Self::Upstream { .. } | Self::Provider { .. })
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_manual_lists_every_kind() {
        let manual = include_str!("../../../docs/simulator/faults.md");
        for name in super::NAMES {
            assert!(manual.contains(&format!("| `{name}` |")), "{name}");
        }
    }
}
