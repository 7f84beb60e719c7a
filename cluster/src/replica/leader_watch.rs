//! Fast leader failure detection: notices a dead leader within a fraction of a second, and triggers an
//! election at once.
//!
//! A Raft follower waits for the leader lease to expire and then for an election timeout, 1.5 to 2 s in
//! total. It has to, because one follower cannot distinguish a dead leader from a broken link. A majority
//! can. So each follower long-polls the leader: if the process dies, the connection breaks, and if it hangs,
//! the poll times out. After two consecutive failures, the follower considers the leader lost and queries the
//! other voters. Once a majority has lost it, the voter with the longest log starts an election, and the
//! others vote without waiting for the old lease to expire.
//!
//! While the leader is near and healthy, its appends and heartbeats stand in for most responses: see
//! [`long_poll`].
//!
//! With five voters, one may lose the leader just after three others have chosen a candidate. If it ran too,
//! the vote would split. So a candidate that was not chosen unanimously announces itself and queries again:
//! of two candidates that can reach each other, one learns of the other.
//!
//! The timeouts adapt to the leader's latency, because nodes may be distant or busy. They do not adapt to a
//! leader that stalls repeatedly while the other voters respond: its links are flapping, and any of them
//! would be a better leader.
//!
//! Terms, votes and logs are compared as in any election, so a false positive only costs an election. Raft's
//! own timeouts still catch any failure that is missed here.

pub(super) mod long_poll;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use state::codec;
use state::times::ELECTION_MAX;
use tokio::time::{Instant, sleep};
use world::hooks::panic_point;

use self::long_poll::{Hold, PollResult, overdue, poll};
use crate::context::Context;
use crate::context::raft_node::RaftNode;
use crate::peer::message::kind;
use crate::peer::message::log::LogIdV1;
use crate::peer::message::raft::{LeaderV1, LostResponseV1};
use crate::peer::{CallError, Lane, Target};

/// Minimum timeout for the response to a long poll, in addition to the hold time.
const LATE: Duration = Duration::from_millis(175);
/// A leader with a longer delay gets plain polls, which measure that delay more often.
const NEAR_DELAY_MAX: Duration = Duration::from_millis(25);
/// Minimum timeout for the confirming poll, to which the leader responds at once.
const CONFIRM_WITHIN: Duration = Duration::from_millis(150);
/// The leader gets as much more time as this node itself has recently been paused, up to this.
const PAUSE_ALLOWANCE_MAX: Duration = Duration::from_secs(1);
/// Timeout for a new leader's first response.
const FIRST_WITHIN: Duration = Duration::from_secs(2);
/// Delay before reconnecting.
const RECONNECT_AFTER: Duration = Duration::from_millis(50);
/// Minimum timeout for the other voters' responses.
const VOTERS_WITHIN: Duration = Duration::from_millis(100);
/// If the leader's response is this late, the other voters are queried for comparison.
const COMPARE_AFTER: Duration = Duration::from_millis(100);
/// The leader has stalled if it is still silent this long after they have responded.
const STALLS_AFTER: Duration = Duration::from_millis(50);
/// Interval of queries to the other voters.
const QUERY_INTERVAL: Duration = Duration::from_millis(15);
/// The interval once only this node's link to the leader appears to be broken.
const QUERY_INTERVAL_SLOW: Duration = Duration::from_millis(100);
/// Time for a candidate to win its election.
const ELECTION_RETRY: Duration = Duration::from_millis(300);
/// The other voters are queried periodically even while the leader is healthy, so that connections are open
/// for an election.
const KEEP_OPEN_EVERY: Duration = Duration::from_secs(30);
/// Retry interval for a leader that rejects the poll.
const REJECTED_RETRY: Duration = Duration::from_secs(5);

/// A decaying maximum of recent response delays, from which timeouts are derived.
#[derive(Clone, Copy, Debug, Default)]
struct Delay(Duration);

impl Delay {
    fn observe(&mut self, late: Duration) {
        self.0 = late.max(self.0 * 15 / 16);
    }

    fn timeout(self, least: Duration) -> Duration {
        least.max(self.0 * 4)
    }
}

/// One bit for each of the last twelve polls, set if the leader stalled while the other voters did not.
#[derive(Clone, Copy, Debug, Default)]
struct Stalls(u16);

impl Stalls {
    fn observe(&mut self, has_stalled: bool) {
        self.0 = (self.0 << 1 | u16::from(has_stalled)) & 0xfff;
    }

    fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// One or two stalls are packet loss. A leader that is always slow is only distant or busy.
    fn is_flapping(self) -> bool {
        let beginnings = self.0 & !(self.0 >> 1);
        self.0.count_ones() >= 3 && beginnings.count_ones() >= 2
    }
}

/// Runs until the Raft core stops.
pub(crate) async fn run(context: Arc<Context>, raft_node: Arc<RaftNode>) {
    let mut role = raft_node.role.clone();
    loop {
        panic_point("leader-watch");
        let current = role.borrow_and_update().clone();
        let is_voter = current.membership.membership().voter_ids().any(|id| id == raft_node.raft_id.0);
        let leader = match current.leader {
            Some(id) if is_voter => raft_node.member(id).map(|target| (id, target)),
            _ => None,
        };
        *raft_node.lost_leader.lock() = None;

        let watched = async {
            match leader {
                Some((node, target)) => {
                    let leader = LeaderV1 { node, term: current.term };
                    tokio::join!(
                        watch(&context, &raft_node, leader, &target),
                        keep_open(&context, &raft_node, leader)
                    );
                }
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            changed = role.changed() => if changed.is_err() { return },
            () = watched => {}
        }
    }
}

async fn keep_open(context: &Context, raft_node: &RaftNode, leader: LeaderV1) {
    loop {
        query_voters(context, raft_node, leader, FIRST_WITHIN).await;
        sleep(KEEP_OPEN_EVERY).await;
    }
}

/// Waits for the leader's response. If the leader stalls, also returns how long the other voters took to
/// respond.
async fn compare(
    context: &Context,
    raft_node: &RaftNode,
    leader: LeaderV1,
    hold: Hold,
    response: impl Future<Output = PollResult>,
) -> (PollResult, Option<Delay>) {
    let mut response = pin!(response);
    let others = async {
        overdue(raft_node, leader, hold, COMPARE_AFTER).await;
        let began = Instant::now();
        let mut responses: FuturesUnordered<_> =
            voter_queries(context, raft_node, leader, FIRST_WITHIN).collect();

        let mut reached = BTreeMap::from([(raft_node.raft_id.0, None)]);
        // Until the responders could elect a leader.
        while successor(&voters(raft_node), &reached).is_none() {
            reached.extend(responses.next().await?.map(|(id, response)| (id, response.last)));
        }

        let took = Delay(began.elapsed());
        sleep(STALLS_AFTER).await;
        Some(took)
    };

    tokio::select! {
        biased;
        result = &mut response => (result, None),
        took = others => (response.await, took),
    }
}

/// Runs until it is cancelled by a role change.
async fn watch(context: &Context, raft_node: &RaftNode, leader: LeaderV1, target: &Target) {
    let mut leader_delay = Delay(FIRST_WITHIN / 4);
    // The first poll is not held, so that it measures the leader's delay.
    let mut hold = Hold::None;
    let mut stalls = Stalls::default();
    let mut voter_delay = Delay::default();

    loop {
        // A flapping leader gets only as much time as the other voters need.
        let expected_delay = if stalls.is_flapping() { voter_delay } else { leader_delay };
        let began = Instant::now();
        let late = expected_delay.timeout(LATE);
        let appends_before = raft_node.received_appends.borrow().count;
        let response = poll(context, raft_node, (leader, target), hold, late);
        let (result, stall) = compare(context, raft_node, leader, hold, response).await;
        stalls.observe(stall.is_some());
        voter_delay = stall.unwrap_or(voter_delay);

        let why = match result {
            PollResult::Leads { held } => {
                if hold == Hold::None {
                    leader_delay = Delay::default();
                }
                // A delay beyond the timeout means that this node itself was paused.
                leader_delay.observe(began.elapsed().saturating_sub(held).min(late));

                let appends = raft_node.received_appends.borrow().count.wrapping_sub(appends_before);
                hold = next_hold(leader_delay, stalls, appends);
                continue;
            }
            PollResult::Rejected => {
                sleep(REJECTED_RETRY).await;
                continue;
            }
            PollResult::Resigned => "it stepped down".to_owned(),
            PollResult::Failed(why) => {
                if matches!(why, CallError::Unreachable(_)) {
                    sleep(RECONNECT_AFTER).await;
                }
                why.to_string()
            }
        };

        if hold != Hold::None {
            hold = Hold::Plain;
        }
        let max_wait = expected_delay.timeout(CONFIRM_WITHIN);
        if !confirm_failure(context, raft_node, leader, target, max_wait).await {
            continue;
        }

        let node = &target.name;
        let term = leader.term;
        tracing::info!(%node, term, %why, after = ?began.elapsed(), "lost contact with the leader");
        *raft_node.lost_leader.lock() = Some(leader);
        replace(context, raft_node, leader, target, leader_delay).await;

        tracing::info!(%node, term, "the leader is reachable again");
        *raft_node.lost_leader.lock() = None;
        // The leader was only slow, so raise its timeout.
        leader_delay.observe(LATE);
    }
}

/// The hold of the poll after a successful one, during which `appends` have arrived.
fn next_hold(leader_delay: Delay, stalls: Stalls, appends: u32) -> Hold {
    let is_healthy = leader_delay.0 <= NEAR_DELAY_MAX && stalls.is_empty();
    if is_healthy { Hold::extended(appends) } else { Hold::Plain }
}

/// Polls the leader once more, and returns whether that fails too. A broken connection does so at once,
/// whatever the timeout.
async fn confirm_failure(
    context: &Context,
    raft_node: &RaftNode,
    leader: LeaderV1,
    target: &Target,
    max_wait: Duration,
) -> bool {
    let max_wait = max_wait + context.file.cluster.election_timeout.saturating_sub(ELECTION_MAX);
    let confirm = |max_wait| poll(context, raft_node, (leader, target), Hold::None, max_wait);
    let mut result = confirm(max_wait).await;

    let paused = raft_node.pauses.total().min(PAUSE_ALLOWANCE_MAX);
    if matches!(result, PollResult::Failed(_)) && !paused.is_zero() {
        result = confirm(paused).await;
    }
    matches!(result, PollResult::Failed(_) | PollResult::Resigned)
}

/// Triggers an election as soon as a majority has lost the leader. Returns when the leader responds again.
async fn replace(context: &Context, raft_node: &RaftNode, leader: LeaderV1, target: &Target, delay: Delay) {
    let is_back = async {
        loop {
            sleep(RECONNECT_AFTER).await;
            let max_wait = delay.timeout(CONFIRM_WITHIN);
            if let PollResult::Leads { .. } =
                poll(context, raft_node, (leader, target), Hold::None, max_wait).await
            {
                return;
            }
        }
    };

    let begun = Instant::now();
    let elect = async {
        loop {
            if is_chosen(context, raft_node, leader, delay.timeout(VOTERS_WITHIN)).await {
                let stands = raft_node.service.start_election(leader.term).await;
                tracing::info!(term = leader.term, stands, "a majority has lost contact with the leader");
                sleep(ELECTION_RETRY).await;
            } else {
                *raft_node.candidacy.lock() = None;
                let interval =
                    if begun.elapsed() > FIRST_WITHIN { QUERY_INTERVAL_SLOW } else { QUERY_INTERVAL };
                sleep(interval).await;
            }
        }
    };

    tokio::select! {
        biased;
        () = is_back => {}
        () = elect => {}
    }
}

/// Whether this node should be the candidate. If so, the other voters learn that from their next query.
async fn is_chosen(context: &Context, raft_node: &RaftNode, leader: LeaderV1, within: Duration) -> bool {
    let is_next = |lost: &_| successor(&voters(raft_node), lost) == Some(raft_node.raft_id.0);
    let began = Instant::now();
    let lost = query_voters(context, raft_node, leader, within).await;
    if !is_next(&lost) {
        return false;
    }

    *raft_node.candidacy.lock() = Some((leader, Instant::now() + within + ELECTION_RETRY));
    let is_unanimous = raft_node.other_voters().iter().all(|id| *id == leader.node || lost.contains_key(id));
    // Do not wait twice for a silent voter.
    is_unanimous
        || began.elapsed() >= within
        || is_next(&query_voters(context, raft_node, leader, within).await)
}

/// The last log IDs of all voters that have lost the leader, including this node.
async fn query_voters(
    context: &Context,
    raft_node: &RaftNode,
    leader: LeaderV1,
    within: Duration,
) -> BTreeMap<u64, Option<LogIdV1>> {
    let responses = join_all(voter_queries(context, raft_node, leader, within)).await.into_iter().flatten();
    let lost = responses.filter(|(_, response)| response.lost).map(|(id, response)| (id, response.last));
    lost.chain([(raft_node.raft_id.0, last_entry(raft_node))]).collect()
}

/// Queries each other voter whether it has lost the leader. A future yields `None` if the voter did not
/// respond.
fn voter_queries(
    context: &Context,
    raft_node: &RaftNode,
    leader: LeaderV1,
    within: Duration,
) -> impl Iterator<Item = impl Future<Output = Option<(u64, LostResponseV1)>>> {
    let others = raft_node.other_voters().into_iter().filter(move |id| *id != leader.node);
    others.map(move |id| async move {
        let target = raft_node.member(id)?;
        let payload = Bytes::from(codec::encode(&leader));
        // Never relayed, because the relay may be the lost leader.
        let asked = context.peers.call_directly(&target, Lane::Raft, kind::LOST, payload, within);
        Some((id, codec::decode(&asked.await.ok()?).ok()?))
    })
}

fn voters(raft_node: &RaftNode) -> Vec<BTreeSet<u64>> {
    raft_node.role.borrow().membership.membership().get_joint_config().clone()
}

/// The candidate among the voters in `lost`: the longest log wins, then the lowest ID. `None` unless they
/// form a majority of each set in `voters`, of which there are two during joint consensus.
fn successor(voters: &[BTreeSet<u64>], lost: &BTreeMap<u64, Option<LogIdV1>>) -> Option<u64> {
    let agree = |set: &BTreeSet<u64>| set.iter().filter(|id| lost.contains_key(id)).count();
    if voters.is_empty() || !voters.iter().all(|set| agree(set) * 2 > set.len()) {
        return None;
    }
    let length = |last: &Option<LogIdV1>| last.map(|id| (id.term, id.index));
    lost.iter().max_by_key(|(id, last)| (length(last), Reverse(**id))).map(|(id, _)| *id)
}

fn last_entry(raft_node: &RaftNode) -> Option<LogIdV1> {
    raft_node.log.last_id().map(Into::into)
}

/// Reports whether this node has also lost contact with `leader`.
pub(crate) fn serve_lost(raft_node: &RaftNode, leader: LeaderV1) -> LostResponseV1 {
    if raft_node.candidacy.lock().is_some_and(|(lost, until)| lost == leader && Instant::now() < until) {
        return LostResponseV1 { lost: true, last: Some(LogIdV1 { term: leader.term + 1, index: 0 }) };
    }
    LostResponseV1 { lost: *raft_node.lost_leader.lock() == Some(leader), last: last_entry(raft_node) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(term: u64, index: u64) -> Option<LogIdV1> {
        Some(LogIdV1 { term, index })
    }

    #[test]
    fn a_leader_is_replaced_only_if_a_majority_has_lost_it() {
        let three = [BTreeSet::from([1, 2, 3])];
        assert_eq!(successor(&three, &BTreeMap::from([(2, at(1, 9))])), None);
        assert_eq!(successor(&three, &BTreeMap::from([(2, at(1, 9)), (3, at(1, 9))])), Some(2));
        // A node that is no longer a voter does not count.
        assert_eq!(successor(&three, &BTreeMap::from([(2, at(1, 9)), (4, at(1, 9))])), None);
        // Joint consensus needs a majority of both sets.
        let joint = [BTreeSet::from([1, 2, 3]), BTreeSet::from([3, 4, 5])];
        assert_eq!(successor(&joint, &BTreeMap::from([(2, None), (3, None)])), None);
        assert_eq!(successor(&joint, &BTreeMap::from([(2, None), (3, None), (4, None)])), Some(2));
        assert_eq!(successor(&[], &BTreeMap::from([(2, None)])), None);
    }

    #[test]
    fn the_candidate_is_chosen_by_term_then_index() {
        let five = [BTreeSet::from([1, 2, 3, 4, 5])];
        let lost = BTreeMap::from([(2, at(3, 10)), (3, at(3, 11)), (4, at(2, 99)), (5, at(3, 11))]);
        assert_eq!(successor(&five, &lost), Some(3));
    }

    #[test]
    fn a_leader_flaps_if_it_stalls_often_but_not_always() {
        let is_flapping = |answers: &str| {
            let mut stalls = Stalls::default();
            answers.chars().for_each(|answer| stalls.observe(answer == 'x'));
            stalls.is_flapping()
        };
        assert!(is_flapping("x..x..x"));
        assert!(is_flapping("xxxx.xxxx"));
        assert!(!is_flapping("x.....x.....x.....x"), "lost packets");
        assert!((0..20).all(|count| !is_flapping(&"x".repeat(count))), "a far leader");
        assert!(!is_flapping("x.x.x.x........"), "it is over");
    }

    #[test]
    fn appends_answer_the_poll_only_for_a_near_and_steady_leader() {
        let near = Delay(Duration::from_millis(2));
        let steady = Stalls::default();

        assert_eq!(next_hold(near, steady, 9), Hold::extended(9));
        assert_eq!(next_hold(Delay(Duration::from_millis(80)), steady, 9), Hold::Plain);
        assert_eq!(next_hold(near, Stalls(0b100), 9), Hold::Plain);
    }

    #[test]
    fn slow_responses_raise_the_timeout_and_fast_ones_decay_it() {
        let mut delay = Delay::default();
        assert_eq!(delay.timeout(LATE), LATE);
        delay.observe(Duration::from_millis(300));
        assert_eq!(delay.timeout(LATE), Duration::from_millis(1200));
        (0..100).for_each(|_| delay.observe(Duration::from_millis(1)));
        assert_eq!(delay.timeout(LATE), LATE);
    }
}
