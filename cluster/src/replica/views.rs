//! Publishes the [`View`], the accounts and the token buckets that the gateway reads.
//!
//! Nothing of a state that needs the [switch](super::protocol_switch) is published. So no client is
//! served from it, whatever `quorum_loss` says, and no reader has to know an old protocol.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use config::ids::NodeName;
use state::ids::RaftId;
use state::replica::LedgerReplica;
use state::view::{View, ViewMember};
use tokio::time::{Instant, sleep_until};
use world::hooks::panic_point;

use crate::context::Context;
use crate::context::raft_node::RaftNode;

/// Maximum publication delay for a view that differs only in its applied index and counters.
const INDEX_WITHIN: Duration = Duration::from_millis(100);

/// Publishes after each apply and role change, until the Raft core stops.
pub(crate) async fn run(context: Arc<Context>, raft_node: Arc<RaftNode>) {
    let mut applied = raft_node.shared.applied.clone();
    let mut role = raft_node.role.clone();
    let mut due = Some(Instant::now());
    let mut index_published_at = Instant::now();
    loop {
        let index_too = tokio::select! {
            biased;
            changed = applied.changed() => {
                if changed.is_err() {
                    return;
                }
                // An entry of a quiet log is published at once, which saves a timer.
                index_published_at.elapsed() >= INDEX_WITHIN
            }
            changed = role.changed() => { if changed.is_err() { return } true },
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => true,
        };
        panic_point("views");
        publish(&context, &raft_node, index_too);
        if index_too {
            index_published_at = Instant::now();
        }
        due = if index_too { None } else { Some(index_published_at + INDEX_WITHIN) };
    }
}

/// Publishes the view if it has changed. A change of only the applied index counts if `index_too` is set, but
/// wakes no subscriber: none waits for it, and each would cost a system call.
pub(crate) fn publish(context: &Context, raft_node: &RaftNode, index_too: bool) {
    if raft_node.needs_switch() {
        return publish_before_switch(context, raft_node);
    }

    let is_first = context.view.borrow().secret.is_none();
    let is_adjusted = publish_accounts(context, raft_node);
    let next = build(context, raft_node);

    // Stored before the view, whose applied index confirms the purge: no request after that can miss it.
    let purged_at = next.cache_purges.last_index();
    let is_purged = context.cache_purged_at.swap(purged_at, Ordering::SeqCst) != purged_at;
    let awaits_confirmation = is_adjusted || is_purged;
    let index_too = index_too || awaits_confirmation;

    follow_policy(context, &next);
    publish_ledger(context, raft_node, next.applied_index);

    let keyring_at = next.keyring.changed_at();
    let records_at = |view: &View| {
        (view.tenants.changed_at(), view.certificates.changed_at(), view.endpoint_sets.changed_at())
    };
    let has_new_records = records_at(&next) != records_at(&context.view.borrow());

    context.view.send_if_modified(|held| {
        let differs = !same(held, &next);
        if differs || (index_too && held.applied_index != next.applied_index) {
            *held = Arc::new(next);
        }
        differs
    });
    if is_first {
        context.lifecycle.switch.set_old_protocol(None);
    }

    // Stored after the view, so that a reader of the index finds the new keyring.
    if context.keyring_at.swap(keyring_at, Ordering::Release) != keyring_at
        || has_new_records
        || awaits_confirmation
        || is_first
    {
        context.serving.trigger_probe();
    }
}

/// Publishes only the Raft role and the members.
fn publish_before_switch(context: &Context, raft_node: &RaftNode) {
    // The switch counts as pending until a view shows the state.
    if let Some(protocol) = raft_node.shared.replicated.lock().old_protocol() {
        context.lifecycle.switch.set_old_protocol(Some(protocol));
    }

    let View { raft_id, cluster_id, leader, term, is_leader, members, .. } = build(context, raft_node);
    context.view.send_if_modified(|held| {
        let next = View { raft_id, cluster_id, leader, term, is_leader, members, ..View::clone(held) };
        let differs = !same(held, &next);
        *held = Arc::new(next);
        differs
    });
}

/// Updates what this node may do in an outage. Must precede the publication of `next`.
fn follow_policy(context: &Context, next: &View) {
    let serving = &context.serving;
    let held = context.view.borrow();
    let before = serving.contact.policy();
    let policy = match &next.configuration {
        Some(configuration) if next.revision != held.revision => configuration.outage_policy(),
        _ => before,
    };
    serving.contact.set_policy(policy, next.members.len());
    context.disk_health.set_tolerates_faults(policy.has_setting);

    let access_rules =
        |view: &View| (view.revision, view.trial, view.keyring.changed_at(), view.tenants.changed_at());
    if (before.fails_open || policy.fails_open) && access_rules(next) != access_rules(&held) {
        serving.must_store_index.store(next.applied_index, Ordering::Relaxed);
    }
}

/// Publishes the accounts if they have changed. They change with every report, so they are not part of the
/// view, whose subscribers would otherwise wake as often. Returns whether an operator's change waits for this
/// node's confirmation.
fn publish_accounts(context: &Context, raft_node: &RaftNode) -> bool {
    let (accounts, adjusted_at) = {
        let replicated = raft_node.shared.replicated.lock();
        let accounts = replicated.state.accounts();
        let has_changed = accounts.version() != context.accounts.borrow().version();
        (has_changed.then(|| accounts.clone()), replicated.adjusted_at)
    };
    if let Some(accounts) = accounts {
        context.accounts.send_replace(accounts);
    }
    adjusted_at > context.view.borrow().applied_index
}

/// Publishes the token buckets if an entry was applied. Like the accounts, they change too often to be part
/// of the view.
fn publish_ledger(context: &Context, raft_node: &RaftNode, index: u64) {
    if context.ledger.borrow().index() == index {
        return;
    }
    let replica = {
        let replicated = raft_node.shared.replicated.lock();
        let time = replicated.clock.read(context.world.clock.mono());
        LedgerReplica::new(replicated.state.ledger().clone(), index, time, context.world.clock.boot())
    };
    context.ledger.send_replace(Arc::new(replica));
}

fn build(context: &Context, raft_node: &RaftNode) -> View {
    let role = raft_node.role.borrow().clone();
    let membership = role.membership.membership();
    let voters: Vec<u64> = membership.voter_ids().collect();
    let members = membership.nodes().filter_map(|(id, node)| {
        Some(ViewMember {
            raft_id: RaftId(*id),
            name: NodeName::parse(&node.name).ok()?,
            address: node.address.clone(),
            voter: voters.contains(id),
        })
    });

    let is_suspended = raft_node.is_suspended();
    let log_entries = raft_node.log.count();
    let replicated = raft_node.shared.replicated.lock();
    let state = &replicated.state;
    View {
        raft_id: Some(raft_node.raft_id),
        cluster_id: Some(raft_node.cluster_id),
        revision: state.revision(),
        configuration: state.configuration().cloned(),
        history: state.revisions().history().clone(),
        trial: state.revisions().trial(),
        protocol: state.protocol(),
        limits: Arc::clone(state.ledger().effective_limits()),
        contracts: state.contracts().clone(),
        certificates: state.certificates().clone(),
        endpoint_sets: state.endpoint_sets().clone(),
        cache_purges: replicated.cache_purges.clone(),
        is_frozen: context
            .serving
            .outage(context.world.clock.boot())
            .is_some_and(|outage| outage.is_certain()),
        keyring: state.keyring().clone(),
        tenants: state.tenants().clone(),
        audit_log: state.audit_trail().clone(),
        secret: state.secret(),
        leader: if is_suspended { None } else { role.leader.map(RaftId) },
        term: role.term,
        is_leader: role.leading.is_some() && !is_suspended,
        applied_index: replicated.applied_index(),
        buckets: state.ledger().buckets(),
        bucket_usage: state.bucket_usage(),
        idempotency_usage: state.idempotency_usage(),
        sessions: state.sessions().count(),
        log_entries,
        members: members.collect(),
        operation: state.members().operation().cloned(),
        ended: state.members().finished().clone(),
    }
}

/// Ignores the applied index and the counters.
fn same(a: &View, b: &View) -> bool {
    // The configuration follows from the revision, and the limits from that, the tenants and the keyring.
    (a.raft_id, a.cluster_id, a.revision, a.secret, a.leader, a.term, a.is_leader)
        == (b.raft_id, b.cluster_id, b.revision, b.secret, b.leader, b.term, b.is_leader)
        && a.members == b.members
        && a.operation == b.operation
        && a.ended == b.ended
        && a.is_frozen == b.is_frozen
        && (a.trial, a.protocol) == (b.trial, b.protocol)
        && a.keyring.changed_at() == b.keyring.changed_at()
        && a.tenants.changed_at() == b.tenants.changed_at()
        && a.certificates.changed_at() == b.certificates.changed_at()
        && a.endpoint_sets.changed_at() == b.endpoint_sets.changed_at()
        && a.configuration.is_some() == b.configuration.is_some()
}
