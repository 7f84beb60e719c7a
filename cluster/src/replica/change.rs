//! Proposes a change (configuration, keyring, tenants, contract, certificate, endpoint sets, cache purge,
//! audit entry or idempotency record) through the leader, and waits until it is active on all members.

use std::sync::Arc;
use std::time::Duration;

use state::audit::AuditEntry;
use state::cache_purges::CachePurge;
use state::certificates::CertificateChange;
use state::codec;
use state::command::{Command, ConfigChange, Outcome};
use state::contracts::ContractChunk;
use state::endpoint_sets::{EndpointSetsChange, EndpointSetsError};
use state::idempotency::{IdempotencyChange, IdempotencyStatus};
use state::ids::Revision;
use state::keyring::KeyringChange;
use state::leader::ChangeError;
use state::proposal::ProposeError;
use state::tenants::TenantsChange;
use state::view::NO_CLUSTER;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};
use world::BootNs;

use super::views::publish;
use crate::context::Context;
use crate::context::quorum::{PROBE_TIMEOUT, VIEW_LEASE, VIEW_LEASES_EXPIRE_AFTER};
use crate::context::raft_node::RaftNode;
use crate::context::serving::MemberReport;
use crate::context::slot_requests::SlotRequest;
use crate::peer::Lane;
use crate::peer::message::control::{ApplyResponseV1, ApplyV1};
use crate::peer::message::kind;

/// Timeout for the leader to commit a change.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for all attempts together. Longer than a failover.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout for all attempts to append an audit entry. Longer than a failover.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(4);
/// Timeout for all attempts to change an idempotency record. Short, because a client is waiting.
const IDEMPOTENCY_TIMEOUT: Duration = Duration::from_secs(5);

/// A proposal. Retries are safe, because the state machine deduplicates them.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    Document(ConfigChange),
    Keyring(KeyringChange),
    /// Confirms the configuration that has been on trial since this revision.
    Confirm(Revision),
    /// Appends an audit entry.
    Record(AuditEntry),
    Tenants(TenantsChange),
    Contract(Arc<ContractChunk>),
    Certificates(CertificateChange),
    PurgeCache(Arc<CachePurge>),
    /// `wait`: whether to wait until the change is active.
    EndpointSets {
        change: EndpointSetsChange,
        wait: bool,
    },
}

impl Change {
    fn is_conditional_update(&self) -> bool {
        let Self::Tenants(TenantsChange::Merge(updates)) = self else { return false };
        updates.iter().any(|update| update.expected.is_some())
    }
}

/// A change that is active.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied {
    /// The revision of the gateway configuration.
    pub revision: Revision,
    /// Names of members that have not confirmed it. Their view leases have expired.
    pub unconfirmed: Vec<String>,
    /// Members that cannot use all of it, each with the reason.
    pub incomplete: Vec<(String, String)>,
}

/// The result of one attempt.
pub(crate) enum Attempt {
    Done(Applied),
    /// Rejected permanently.
    Refused(String),
    /// Nothing was changed. Retry.
    NotDone,
    /// The outcome is unknown. Retry with the same request ID.
    Unknown,
}

/// Proposes `change` until the result is known.
pub(crate) async fn propose(context: &Context, mut change: Change) -> Result<Applied, ProposeError> {
    if context.raft_node().is_none() {
        return Err(ProposeError::Rejected(NO_CLUSTER.to_owned()));
    }
    reject_old_state(context)?;

    // The audited action waits for its entry.
    let within = if matches!(change, Change::Record(_)) { AUDIT_TIMEOUT } else { PROPOSE_TIMEOUT };
    let deadline = Instant::now() + within;
    let mut may_be_committed = false;
    while Instant::now() < deadline {
        if let Change::EndpointSets { change, .. } = &mut change {
            change.based_on = context.view.borrow().endpoint_sets.changed_at();
        }
        match attempt(context, &change).await {
            Attempt::Done(applied) => return Ok(applied),
            // An earlier attempt may be what has changed the version.
            Attempt::Refused(_) if may_be_committed && change.is_conditional_update() => break,
            Attempt::Refused(reason) => return Err(ProposeError::Rejected(reason)),
            Attempt::NotDone if !may_be_committed && context.quorum().is_lost() => break,
            Attempt::NotDone => {}
            Attempt::Unknown => may_be_committed = true,
        }
        sleep(RETRY_INTERVAL).await;
    }

    Err(if may_be_committed { ProposeError::Unknown } else { ProposeError::NoLeader })
}

/// A change must not wait for a pending switch, because it was prepared against a view without the state.
pub(super) fn reject_old_state(context: &Context) -> Result<(), ProposeError> {
    match context.lifecycle.switch.pending(context.world.clock.boot()) {
        Some(pending) => Err(ProposeError::Rejected(pending.to_string())),
        None => Ok(()),
    }
}

async fn attempt(context: &Context, change: &Change) -> Attempt {
    let Some(raft_node) = context.raft_node() else {
        return Attempt::Refused(NO_CLUSTER.to_owned());
    };
    // An entry that a leader accepts without a quorum may be committed when the others return, long after the
    // operator has given up.
    if !context.quorum().is_held() {
        return Attempt::NotDone;
    }

    if raft_node.is_leader() {
        return attempt_on_leader(context, &raft_node, change.clone()).await;
    }

    let Some(leader) = raft_node.leader() else { return Attempt::NotDone };
    let (kind, payload) = encode_request(change);
    let within = LEADER_TIMEOUT + VIEW_LEASE + Duration::from_secs(1);
    let Ok(response) = context.peers.call(&leader, Lane::Control, kind, payload.into(), within).await else {
        return Attempt::Unknown;
    };

    match codec::decode(&response) {
        Ok(ApplyResponseV1::Applied { revision, unconfirmed, incomplete }) => {
            Attempt::Done(Applied { revision: Revision(revision), unconfirmed, incomplete })
        }
        Ok(ApplyResponseV1::Refused(reason)) => Attempt::Refused(reason),
        Ok(ApplyResponseV1::Retry) | Err(_) => Attempt::Unknown,
    }
}

/// The message kind and the payload that forward `change` to the leader.
fn encode_request(change: &Change) -> (u16, Vec<u8>) {
    match change {
        Change::Document(change) => {
            let apply = ApplyV1 {
                json: change.json.as_ref().to_owned(),
                expected: change.expected.map(|revision| revision.0),
                request_id: change.request_id,
            };
            match &change.note {
                Some(note) => (kind::APPLY_NOTED, codec::encode(&(apply, note.as_ref()))),
                None => (kind::APPLY, codec::encode(&apply)),
            }
        }
        Change::Confirm(since) => (kind::CONFIRM, codec::encode(&since.0)),
        Change::Record(act) => (kind::RECORD, codec::encode(act)),
        Change::Keyring(change) => (kind::KEYRING, codec::encode(change)),
        Change::Tenants(change) => (kind::TENANTS, codec::encode(change)),
        Change::Contract(chunk) => (kind::CONTRACT, codec::encode(chunk)),
        Change::EndpointSets { change, wait } => (kind::ENDPOINT_SETS, codec::encode(&(change, wait))),
        Change::Certificates(change) => (kind::CERTIFICATES, codec::encode(change)),
        Change::PurgeCache(purge) => (kind::PURGE_CACHE, codec::encode(purge)),
    }
}

/// One attempt on the leader.
pub(crate) async fn attempt_on_leader(context: &Context, raft_node: &RaftNode, change: Change) -> Attempt {
    match change {
        Change::Document(change) => attempt_document(context, raft_node, change).await,
        Change::Keyring(used @ KeyringChange::Used(_)) => {
            attempt_commit(context, raft_node, Command::Keyring(used)).await
        }
        Change::Keyring(change) => match raft_node.propose(Command::Keyring(change)).await {
            Ok(Outcome::Keyring(Ok(index))) => Attempt::Done(
                await_activation(context, raft_node, |received| received.applied >= index).await,
            ),
            Ok(Outcome::Keyring(Err(refused))) => Attempt::Refused(refused.to_string()),
            // Before the bootstrap entry, no other command has an effect.
            Ok(_) => Attempt::NotDone,
            Err(_) => Attempt::Unknown,
        },
        Change::Tenants(change) => attempt_tenants(context, raft_node, change).await,
        Change::Record(act) => attempt_commit(context, raft_node, Command::Audit(act)).await,
        Change::Contract(chunk) if !chunk.is_within_limits() => {
            Attempt::Refused("the part of the contract exceeds the limits".to_owned())
        }
        Change::Contract(chunk) => attempt_commit(context, raft_node, Command::Contract(chunk)).await,
        Change::Certificates(change) => attempt_certificates(context, raft_node, change).await,
        Change::EndpointSets { change, wait } => {
            attempt_endpoint_sets(context, raft_node, change, wait).await
        }
        Change::PurgeCache(purge) => attempt_purge(context, raft_node, purge).await,
        Change::Confirm(since) => match raft_node.propose(Command::Confirm(since)).await {
            // Until then, clients outside the canary get the previous configuration.
            Ok(Outcome::Confirmed(Ok(index))) => Attempt::Done(
                await_activation(context, raft_node, |received| received.applied >= index).await,
            ),
            Ok(Outcome::Confirmed(Err(refused))) => Attempt::Refused(refused.to_string()),
            Ok(_) => Attempt::NotDone,
            Err(_) => Attempt::Unknown,
        },
    }
}

async fn attempt_certificates(context: &Context, raft_node: &RaftNode, change: CertificateChange) -> Attempt {
    if !change.is_within_limits() {
        return Attempt::Refused("the certificate chain is too large".to_owned());
    }
    let needs_activation = change.needs_activation();
    match raft_node.propose(Command::Certificates(change)).await {
        Ok(Outcome::Certificates(Ok(index))) if needs_activation => {
            Attempt::Done(await_activation(context, raft_node, |received| received.applied >= index).await)
        }
        Ok(Outcome::Certificates(Ok(_))) => {
            publish(context, raft_node, false);
            Attempt::Done(activation_status(context, raft_node, &|_| true))
        }
        Ok(Outcome::Certificates(Err(error))) => Attempt::Refused(error.to_string()),
        Ok(_) => Attempt::NotDone,
        Err(_) => Attempt::Unknown,
    }
}

async fn attempt_endpoint_sets(
    context: &Context,
    raft_node: &RaftNode,
    change: EndpointSetsChange,
    wait: bool,
) -> Attempt {
    if !change.is_within_limits() {
        return Attempt::Refused("the change of endpoint sets is too large".to_owned());
    }

    match raft_node.propose(Command::EndpointSets(change)).await {
        Ok(Outcome::EndpointSets(Ok(index))) if wait => {
            Attempt::Done(await_activation(context, raft_node, |received| received.applied >= index).await)
        }
        Ok(Outcome::EndpointSets(Ok(_))) => {
            publish(context, raft_node, false);
            Attempt::Done(activation_status(context, raft_node, &|_| true))
        }
        Ok(Outcome::EndpointSets(Err(error @ EndpointSetsError::Full))) => {
            Attempt::Refused(error.to_string())
        }
        // A stale change is proposed again, based on a newer view.
        Ok(_) => Attempt::NotDone,
        Err(_) => Attempt::Unknown,
    }
}

async fn attempt_purge(context: &Context, raft_node: &RaftNode, purge: Arc<CachePurge>) -> Attempt {
    if !purge.is_within_limits() {
        return Attempt::Refused("the purge is too large".to_owned());
    }

    match raft_node.propose(Command::PurgeCache(purge)).await {
        Ok(Outcome::CachePurged(index)) => {
            Attempt::Done(await_activation(context, raft_node, |report| report.applied >= index).await)
        }
        Ok(_) => Attempt::NotDone,
        Err(_) => Attempt::Unknown,
    }
}

/// Commits a command that affects no request, so that no member has to activate it.
async fn attempt_commit(context: &Context, raft_node: &RaftNode, command: Command) -> Attempt {
    match raft_node.propose(command).await {
        Ok(_) => Attempt::Done(activation_status(context, raft_node, &|_| true)),
        Err(_) => Attempt::Unknown,
    }
}

/// Claims an idempotency key, or records the outcome of its request.
pub(crate) async fn change_idempotency(
    context: &Context,
    change: IdempotencyChange,
) -> Result<IdempotencyStatus, ProposeError> {
    let deadline = Instant::now() + IDEMPOTENCY_TIMEOUT;
    let mut may_be_committed = false;

    while Instant::now() < deadline {
        let Some(raft_node) = context.raft_node() else { return Err(ProposeError::NoLeader) };
        let protocol = raft_node.shared.replicated.lock().state.protocol();
        if raft_node.shared.replicated.lock().state.has_no_legacy_record(&change) {
            return Ok(IdempotencyStatus::Accepted);
        }
        // The leader has declined the older form, so this node is about to apply the switch too.
        if matches!(change, IdempotencyChange::BeginWithCredentials { .. }) && protocol < change.protocol() {
            sleep(RETRY_INTERVAL).await;
            continue;
        }
        if !may_be_committed && context.quorum().is_lost() {
            return Err(ProposeError::NoLeader);
        }

        let response = if raft_node.is_leader() {
            change_idempotency_on_leader(&raft_node, change.clone()).await
        } else if let Some(leader) = raft_node.leader() {
            let payload = codec::encode(&change).into();
            let response =
                context.peers.call(&leader, Lane::Control, kind::IDEMPOTENCY, payload, LEADER_TIMEOUT).await;
            response.ok().and_then(|response| codec::decode(&response).ok()).flatten()
        } else {
            sleep(RETRY_INTERVAL).await;
            continue;
        };
        if let Some(status) = response {
            return Ok(status);
        }

        // Retrying with the same attempt ID is safe.
        may_be_committed = true;
        sleep(RETRY_INTERVAL).await;
    }

    Err(if may_be_committed { ProposeError::Unknown } else { ProposeError::NoLeader })
}

/// Commits the change on the leader. `None` if this node is not the leader, or the commit failed.
pub(crate) async fn change_idempotency_on_leader(
    raft_node: &RaftNode,
    change: IdempotencyChange,
) -> Option<IdempotencyStatus> {
    match raft_node.propose(Command::Idempotency(change)).await {
        Ok(Outcome::Idempotency(status)) => Some(status),
        Ok(_) | Err(_) => None,
    }
}

async fn attempt_document(context: &Context, raft_node: &RaftNode, change: ConfigChange) -> Attempt {
    let (reply, response) = oneshot::channel();
    if raft_node.slot_requests.try_send(SlotRequest::Document(change, reply)).is_err() {
        return Attempt::NotDone;
    }
    match timeout(LEADER_TIMEOUT, response).await {
        Ok(Ok(Ok(revision))) => {
            let serves = |received: &MemberReport| received.serving.revision >= revision;
            Attempt::Done(Applied { revision, ..await_activation(context, raft_node, serves).await })
        }
        Ok(Ok(Err(why))) => not_changed(why),
        Ok(Err(_)) | Err(_) => Attempt::Unknown,
    }
}

fn not_changed(why: ChangeError) -> Attempt {
    match why {
        ChangeError::Rejected(_) | ChangeError::Tenants(_) => Attempt::Refused(why.to_string()),
        ChangeError::NotProposed => Attempt::NotDone,
        ChangeError::Unknown => Attempt::Unknown,
    }
}

/// Goes through the leader slot, because new limits take effect at a timestamp.
async fn attempt_tenants(context: &Context, raft_node: &RaftNode, change: TenantsChange) -> Attempt {
    let (reply, response) = oneshot::channel();
    if raft_node.slot_requests.try_send(SlotRequest::Tenants(change, reply)).is_err() {
        return Attempt::NotDone;
    }
    match timeout(LEADER_TIMEOUT, response).await {
        Ok(Ok(Ok(index))) => {
            Attempt::Done(await_activation(context, raft_node, |received| received.applied >= index).await)
        }
        Ok(Ok(Err(why))) => not_changed(why),
        Ok(Err(_)) | Err(_) => Attempt::Unknown,
    }
}

/// Waits until every member has activated a change, or its view lease has expired. Must be called after the
/// change was applied locally. `has_change` tests a member's last probe.
pub(super) async fn await_activation(
    context: &Context,
    raft_node: &RaftNode,
    has_change: impl Fn(&MemberReport) -> bool,
) -> Applied {
    publish(context, raft_node, false);
    let committed_at = context.world.clock.boot();
    loop {
        let changed = raft_node.served_changed.notified();
        tokio::pin!(changed);
        changed.as_mut().enable();

        let deadline = activation_deadline(raft_node, committed_at, &has_change);
        let left = deadline.map_or(0, |deadline| deadline.since(context.world.clock.boot()));
        if left == 0 {
            return activation_status(context, raft_node, &has_change);
        }

        // Wakes when the lease expires or a member reports. If the timer and the clock disagree, the loop
        // just runs again.
        let _ = timeout(Duration::from_nanos(left).max(Duration::from_millis(1)), changed).await;
    }
}

/// Until when to wait for the members that have not activated a change. `None` if all have.
fn activation_deadline(
    raft_node: &RaftNode,
    committed_at: BootNs,
    has_change: &impl Fn(&MemberReport) -> bool,
) -> Option<BootNs> {
    let elected_at = raft_node.elected_at();
    let responsive = raft_node.responsive_members(PROBE_TIMEOUT);
    let members = raft_node.members_and_leaving();
    let served = raft_node.served.lock();

    let pending = members.into_keys().filter(|id| !served.get(id).is_some_and(has_change));
    let deadlines = pending.map(|id| {
        // A node that has just started or joined is about to send its first probe.
        let is_running = id == raft_node.raft_id.0 || responsive.contains(&id);
        let probed_at = if is_running { Some(committed_at) } else { served.get(&id).map(|report| report.at) };
        stale_lease_expiry(committed_at, elected_at, probed_at)
    });
    deadlines.max()
}

/// When a member can no longer hold a view lease without the change.
///
/// A lease counts from when its probe was sent. This leader has received that probe by `probed_at`, or an
/// earlier leader has before `elected_at`. A probe after `committed_at` grants no lease without the change.
fn stale_lease_expiry(committed_at: BootNs, elected_at: Option<BootNs>, probed_at: Option<BootNs>) -> BootNs {
    let last_probe = match elected_at {
        Some(elected_at) => elected_at.max(probed_at.unwrap_or(elected_at)),
        None => committed_at,
    };
    last_probe.min(committed_at).plus(VIEW_LEASES_EXPIRE_AFTER)
}

/// What members have reported so far.
fn activation_status(
    context: &Context,
    raft_node: &RaftNode,
    has_change: &impl Fn(&MemberReport) -> bool,
) -> Applied {
    let revision = context.view.borrow().revision;
    let mut applied = Applied { revision, unconfirmed: Vec::new(), incomplete: Vec::new() };
    let served = raft_node.served.lock();
    for (id, name) in raft_node.members_and_leaving() {
        let received = served.get(&id);
        if let Some(problem) = received.and_then(|received| received.serving.problem.as_deref()) {
            applied.incomplete.push((name.clone(), problem.to_owned()));
        }
        if !received.is_some_and(has_change) {
            applied.unconfirmed.push(name);
        }
    }
    applied
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_waits_only_for_a_lease_that_can_still_be_valid() {
        let at = |seconds: u64| BootNs(0).plus(Duration::from_secs(seconds));
        for (case, elected_at, probed_at, wait_s) in [
            ("long dead", Some(10), Some(80), 0),
            ("dead since before the election", Some(10), None, 0),
            ("just died", Some(10), Some(97), 2),
            ("still probing", Some(10), Some(104), 5),
            ("a lease from the previous leader", Some(99), None, 4),
            ("a probe from an earlier term", Some(99), Some(20), 4),
            ("no longer the leader", None, Some(20), 5),
        ] {
            let expiry = stale_lease_expiry(at(100), elected_at.map(at), probed_at.map(at));
            assert_eq!(Duration::from_nanos(expiry.since(at(100))).as_secs(), wait_s, "{case}");
        }
    }
}
