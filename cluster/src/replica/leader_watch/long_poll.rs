//! A follower's long poll on its leader, at both ends.
//!
//! A plain poll is held for a fixed time. An extended poll is held for as long as the leader's appends and
//! heartbeats reach the follower, because each of them shows that the leader is alive. The leader responds
//! only to fill a gap between them. The poll stays outstanding meanwhile, so a broken connection or a
//! resignation is still noticed at once.

use std::time::Duration;

use bytes::Bytes;
use state::codec;
use state::ids::RaftId;
use state::times::HEARTBEAT;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use world::HISTORY;

use crate::context::Context;
use crate::context::raft_node::RaftNode;
use crate::peer::message::kind;
use crate::peer::message::raft::{LeaderV1, WatchResponseV1, WatchResponseV2, WatchV1, WatchV2};
use crate::peer::{CallError, Lane, Target};
use crate::raft::types::WatchReceiver;

/// The leader responds to a plain poll after this time.
const PLAIN_HOLD: Duration = Duration::from_millis(100);
/// Appends prove only that the leader can send, so it must respond to an extended poll after this time.
const EXTENDED_HOLD_MAX: Duration = Duration::from_millis(400);
/// The longest gap while the log is quiet. One response fills the gap between two heartbeats.
const IDLE_GAP: Duration = Duration::from_millis(155);
/// The longest gap while the log is busy: a little more than one tick of the rate limits.
const BUSY_GAP: Duration = Duration::from_millis(65);
const _: () = assert!(2 * IDLE_GAP.as_millis() > HEARTBEAT.as_millis());

/// When the leader responds to a poll.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hold {
    None,
    Plain,
    /// After `gap` without an append or a heartbeat.
    Extended {
        gap: Duration,
    },
}

impl Hold {
    /// The extended hold after a poll during which `appends` have arrived. A short gap detects a failure
    /// sooner, and costs no response while appends are frequent.
    pub fn extended(appends: u32) -> Self {
        let is_busy = BUSY_GAP * appends.saturating_add(1) > EXTENDED_HOLD_MAX;
        Self::Extended { gap: if is_busy { BUSY_GAP } else { IDLE_GAP } }
    }

    /// The longest time without a message from a healthy leader.
    fn gap(self) -> Duration {
        match self {
            Self::None => Duration::ZERO,
            Self::Plain => PLAIN_HOLD,
            Self::Extended { gap } => gap,
        }
    }
}

/// The result of one poll of the leader.
pub(super) enum PollResult {
    /// `held` is how long it meant to hold the poll. Any further time was a delay.
    Leads {
        held: Duration,
    },
    /// It is running, but has stepped down.
    Resigned,
    /// It is running, but did not serve the poll.
    Rejected,
    Failed(CallError),
}

/// Polls the leader. The poll times out when the leader is `late` by that much.
pub(super) async fn poll(
    context: &Context,
    raft_node: &RaftNode,
    (leader, target): (LeaderV1, &Target),
    hold: Hold,
    late: Duration,
) -> PollResult {
    let call = |kind, payload: Vec<u8>, held_max: Duration| {
        context.peers.call_directly(target, Lane::Heartbeat, kind, Bytes::from(payload), held_max + late)
    };

    let response = if let Hold::Extended { gap } = hold {
        let request = WatchV2 { term: leader.term, gap_ms: ms(gap), hold_max_ms: ms(EXTENDED_HOLD_MAX) };
        let response = tokio::select! {
            biased;
            response = call(kind::WATCH_V2, codec::encode(&request), EXTENDED_HOLD_MAX) => response,
            waited = silence(raft_node, leader, gap + late) => {
                raft_node.pauses.observe_timeout(gap + late, waited);
                Err(CallError::Timeout)
            }
        };
        response.map(|bytes| codec::decode::<WatchResponseV2>(&bytes))
    } else {
        let request = WatchV1 { term: leader.term, hold_ms: ms(hold.gap()) };
        let began = Instant::now();
        let response = call(kind::WATCH, codec::encode(&request), hold.gap()).await;
        if matches!(response, Err(CallError::Timeout)) {
            raft_node.pauses.observe_timeout(hold.gap() + late, began.elapsed());
        }
        let with_hold = |WatchResponseV1 { leads }| WatchResponseV2 { leads, held_ms: request.hold_ms };
        response.map(|bytes| codec::decode(&bytes).map(with_hold))
    };

    match response {
        Ok(Ok(WatchResponseV2 { leads: true, held_ms })) => PollResult::Leads { held: duration(held_ms) },
        Ok(Ok(WatchResponseV2 { leads: false, .. })) => PollResult::Resigned,
        Ok(Err(_)) | Err(CallError::Refused(_) | CallError::Overloaded) => PollResult::Rejected,
        Err(error @ (CallError::Unreachable(_) | CallError::Timeout)) => PollResult::Failed(error),
    }
}

/// Returns when the leader is `late` by that much, for a poll that is sent now.
pub(super) async fn overdue(raft_node: &RaftNode, leader: LeaderV1, hold: Hold, late: Duration) {
    if let Hold::Extended { gap } = hold {
        // Either outcome means that the leader is overdue.
        let _ = timeout(EXTENDED_HOLD_MAX + late, silence(raft_node, leader, gap + late)).await;
    } else {
        sleep(hold.gap() + late).await;
    }
}

/// Returns after `length` without an append or a heartbeat of the leader, with the time that has really passed.
async fn silence(raft_node: &RaftNode, leader: LeaderV1, length: Duration) -> Duration {
    let mut appends = raft_node.received_appends.subscribe();
    loop {
        let began = Instant::now();
        let seen = appends.borrow_and_update().count;
        let next = appends.wait_for(|appends| appends.count != seen && appends.last_from == leader.node);
        if !matches!(timeout(length, next).await, Ok(Ok(_))) {
            return began.elapsed();
        }
    }
}

/// Serves a follower's plain poll.
pub(crate) async fn serve_plain(raft_node: &RaftNode, request: WatchV1) -> WatchResponseV1 {
    let hold = sleep(duration(request.hold_ms).min(PLAIN_HOLD));
    WatchResponseV1 { leads: while_leading(raft_node, request.term, hold).await.is_some() }
}

/// Serves a follower's extended poll.
pub(crate) async fn serve_extended(raft_node: &RaftNode, from: RaftId, request: WatchV2) -> WatchResponseV2 {
    let hold_max = duration(request.hold_max_ms).min(EXTENDED_HOLD_MAX);
    let hold = hold_until_gap(raft_node, from, duration(request.gap_ms), hold_max);
    let held = while_leading(raft_node, request.term, hold).await;

    if held == Some(hold_max) {
        tracing::debug!(target: HISTORY, "leader watches answered by appends");
    }
    WatchResponseV2 { leads: held.is_some(), held_ms: ms(held.unwrap_or_default()) }
}

/// Waits until `follower` has had no append or heartbeat for `gap`, and returns the intended length of that
/// wait. Only acknowledged ones count, so a broken lane or a slow follower gets a response instead.
async fn hold_until_gap(
    raft_node: &RaftNode,
    follower: RaftId,
    gap: Duration,
    hold_max: Duration,
) -> Duration {
    let began = Instant::now();
    let mut metrics = raft_node.raft.metrics();
    let mut hold = gap.min(hold_max);
    loop {
        tokio::select! {
            biased;
            () = sleep_until(began + hold) => return hold,
            Ok(()) = metrics.changed() => {}
        }

        let elapsed = began.elapsed();
        if let Some(silence) = crate::raft::silence_of(&metrics.borrow_watched(), follower.0) {
            hold = (elapsed + gap).saturating_sub(silence).clamp(hold, hold_max);
        }
    }
}

/// The output of `hold`. `None` as soon as this node does not lead `term`.
async fn while_leading<T>(raft_node: &RaftNode, term: u64, hold: impl Future<Output = T>) -> Option<T> {
    let mut role = raft_node.role.clone();
    let output = tokio::select! {
        biased;
        // Also if the node stops, which drops the sender.
        _ = role.wait_for(|role| role.leading != Some(term)) => return None,
        output = hold => output,
    };
    if raft_node.is_suspended() { None } else { Some(output) }
}

fn ms(duration: Duration) -> u16 {
    u16::try_from(duration.as_millis()).unwrap_or(u16::MAX)
}

fn duration(ms: u16) -> Duration {
    Duration::from_millis(ms.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gap_is_short_only_if_appends_would_fill_it() {
        let gaps = [0, 5, 6, 80].map(|appends| Hold::extended(appends).gap());
        assert_eq!(gaps, [IDLE_GAP, IDLE_GAP, BUSY_GAP, BUSY_GAP]);
    }
}
