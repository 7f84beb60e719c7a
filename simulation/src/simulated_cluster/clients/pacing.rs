//! When a client sends its requests, and to which node. It never waits for a response before the next
//! request.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::{Client, Kind};
use crate::machine::addresses::HostNumber;
use crate::setup::client::{ResponseTime, Spread};

/// The most requests that a client has in flight to one node: those of its highest rate, until they time out.
const IN_FLIGHT_MAX: usize = 150_000;
/// The same for a client that misbehaves.
const MISBEHAVING_IN_FLIGHT_MAX: usize = 48;
/// How often a waiting client checks whether it has been stopped.
const STOP_POLL: Duration = Duration::from_secs(1);

impl Client {
    /// Sends requests until it is stopped, and then waits for the responses.
    pub(super) async fn run(self: Arc<Self>) {
        let begun = Instant::now();
        let mut requests = JoinSet::new();
        let mut sent = 0;
        for time in self.times() {
            if !self.wait_until(begun + time).await {
                break;
            }
            while requests.try_join_next().is_some() {}

            for _ in 0..self.behaviour.at_once {
                let node = self.choose_node(sent, time);
                sent += 1;
                if self.may_send(node) {
                    requests.spawn(self.clone().send(node, sent));
                } else {
                    self.record_not_sent(sent);
                }
            }
        }
        while requests.join_next().await.is_some() {}
    }

    /// The time of each batch of requests, from the client's start.
    fn times(&self) -> Box<dyn Iterator<Item = Duration> + Send + '_> {
        let behaviour = &self.behaviour;
        let (from_ms, until_ms) = behaviour.during_ms.unwrap_or((0, u64::MAX));
        if let Some(replay) = &behaviour.replay {
            let times_ms = replay.times_ms().skip_while(move |ms| *ms < from_ms);
            return Box::new(times_ms.take_while(move |ms| *ms < until_ms).map(Duration::from_millis));
        }

        let interval = behaviour.every.saturating_mul(u32::try_from(behaviour.at_once).unwrap_or(u32::MAX));
        let times = std::iter::successors(Some(Duration::from_millis(from_ms)), move |time| {
            time.checked_add(interval)
        });
        Box::new(times.take_while(move |time| *time < Duration::from_millis(until_ms)))
    }

    /// How long the response to request number `sent`, from 1, took in the log.
    pub(super) fn logged_time(&self, sent: u64) -> Option<ResponseTime> {
        let replay = self.behaviour.replay.as_ref()?;
        let from_ms = self.behaviour.during_ms.map_or(0, |(from_ms, _)| from_ms);
        let first = replay.at_ms.partition_point(|at_ms| *at_ms < from_ms % replay.every_ms);
        let batch = usize::try_from((sent - 1) / self.behaviour.at_once).ok()?;
        replay.response_times.get((first + batch) % replay.at_ms.len()).copied()
    }

    /// Returns false if the client is stopped before that time.
    async fn wait_until(&self, due: Instant) -> bool {
        while !self.shared.stop.load(Ordering::Relaxed) {
            if Instant::now() >= due {
                return true;
            }
            sleep_until(due.min(Instant::now() + STOP_POLL)).await;
        }
        false
    }

    /// `None` leaves the choice to the load balancer.
    fn choose_node(&self, sent: u64, time: Duration) -> Option<HostNumber> {
        let index = match self.behaviour.spread {
            Spread::Balanced => return None,
            Spread::One(node) => return Some(self.shared.members.named(node)),
            Spread::Turns => sent,
            Spread::HopsEachMs(each_ms) => u64::try_from(time.as_millis()).unwrap_or(u64::MAX) / each_ms,
            Spread::Skewed if sent % 10 < 9 => 0,
            Spread::Skewed => sent / 10,
        };
        let nodes = self.shared.nodes();
        Some(nodes[usize::try_from(index % nodes.len() as u64).expect("an index of a short list")])
    }

    /// Whether one more request may go to `node`; counts it.
    fn may_send(&self, node: Option<HostNumber>) -> bool {
        let limit =
            if self.behaviour.kind == Kind::Normal { IN_FLIGHT_MAX } else { MISBEHAVING_IN_FLIGHT_MAX };
        let mut in_flight = self.in_flight();
        let count = in_flight.entry(node).or_default();
        let may = *count < limit;
        *count += usize::from(may);
        may
    }
}
