//! Metrics for Raft, membership, peers and the replicated state.

use cluster::raft::log::WRITE_BOUNDS_US;
use cluster::refusals::Reason;

use super::registry::{Sample, Scrape};
use super::{Sources, catalog};

pub(super) fn collect(scrape: &mut Scrape, sources: &Sources<'_>) {
    let Sources { world, replica, routes, .. } = sources;
    let view = replica.view();
    let quorum = replica.quorum(world.clock.boot());
    scrape.set(&catalog::RAFT_TERM, view.term);
    scrape.set(&catalog::RAFT_IS_LEADER, view.is_leader && quorum.is_held());
    let is_voter = view.members.iter().any(|member| member.voter && Some(member.raft_id) == view.raft_id);
    scrape.set(&catalog::RAFT_IS_VOTER, is_voter);
    scrape.set(&catalog::RAFT_HAS_LEADER, view.leader.is_some() && quorum.is_held());
    scrape.set(&catalog::RAFT_APPLIED_INDEX, view.applied_index);
    scrape.set(&catalog::LOG_ENTRIES, view.log_entries);
    scrape.set(
        &catalog::LOG_WRITE_DURATION,
        Sample::from_histogram(&replica.log_writes().completed, &WRITE_BOUNDS_US, 1e6),
    );
    scrape.set(&catalog::LOG_APPLY_MAX, replica.log_writes().applies.longest(world.clock.mono()));
    scrape.set_if_known(&catalog::VIEW_AGE, quorum.confirmed);

    scrape.set(&catalog::MEMBERS, view.members.len() as u64);
    scrape.set(&catalog::VOTERS, view.members.iter().filter(|member| member.voter).count() as u64);
    scrape.set(&catalog::MEMBERSHIP_OPERATION, view.operation.is_some());

    scrape.set(&catalog::LEDGER_BUCKETS, view.buckets);
    scrape.set(&catalog::LEDGER_SESSIONS, view.sessions);

    scrape.set(&catalog::CONFIG_REVISION, view.revision.0);
    scrape.set(&catalog::SERVING_REVISION, routes.load().map_or(0, |published| published.revision.0));
    scrape.set(&catalog::CONFIG_INCOMPLETE, routes.all_problems().is_some());
    scrape.set(&catalog::CONFIG_DRIFT, sources.has_config_drift);
    scrape.set(&catalog::CONFIG_UNSAFE_SETTINGS, sources.unsafe_settings as u64);

    let validity = replica.certificate().remaining(world.clock.wall());
    scrape.set_if_known(&catalog::CERTIFICATE_EXPIRES, validity.map(|left| left.as_secs()));
    scrape.set(&catalog::FOREIGN_PEERS, replica.foreign_nodes(world.clock.boot()).len() as u64);
    let rejections = scrape.family(&catalog::PEER_REJECTIONS);
    for reason in Reason::ALL {
        rejections.add(&[reason.name()], replica.refused(reason));
    }
}
