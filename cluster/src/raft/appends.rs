//! Sends openraft's AppendEntries requests to one follower, without waiting for the responses to earlier ones.
//!
//! openraft takes a response as proof of leadership at the time of the *newest* request that ends at the acknowledged entry. Its
//! commit notifications have no entries, so they end where the request before them does, and that request's response would confirm
//! a time at which the follower may already have had another leader. Therefore:
//!
//! - While requests are in flight, the next one is taken from openraft only if the log has new entries. Commits are announced by
//!   notifications that openraft does not know of.
//! - If a request without entries is taken all the same, the response before it is withheld.

use std::collections::VecDeque;

use futures_util::stream::{Fuse, FuturesOrdered, FuturesUnordered, Stream, StreamExt, unfold};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, StreamAppendResult};
use state::pipeline::IN_FLIGHT_MAX;
use tokio::sync::watch;

use super::log::Tail;
use super::types::{LogId, TypeConfig, Vote};
use crate::peer::Lane;

type Request = AppendEntriesRequest<TypeConfig>;
type Response = AppendEntriesResponse<TypeConfig>;

const NOTIFICATIONS_MAX: usize = 24;
const _: () = assert!(IN_FLIGHT_MAX + NOTIFICATIONS_MAX < Lane::Raft.calls_max(), "votes use the same lane");

/// The follower's responses, in order. The stream ends with the first request that is not fully accepted.
///
/// - `may_pipeline`: whether a request may follow while the entries between two indexes are in flight.
pub(super) fn responses<E, F>(
    requests: impl Stream<Item = Request> + Unpin,
    tail: watch::Receiver<Tail>,
    may_pipeline: impl Fn(u64, u64) -> bool + Copy,
    send: impl Fn(Request) -> F + Copy,
) -> impl Stream<Item = Result<StreamAppendResult<TypeConfig>, E>>
where
    F: Future<Output = Result<Response, E>>,
{
    let pipeline = Pipeline {
        requests: requests.fuse(),
        tail,
        sent: VecDeque::new(),
        responses: FuturesOrdered::new(),
        notifications: FuturesUnordered::new(),
        announced: None,
        has_responded: false,
    };
    unfold(Some(pipeline), move |pipeline| async move {
        let mut pipeline = pipeline?;
        loop {
            let (sent, response) = pipeline.next_response(may_pipeline, send).await?;
            // The request has overtaken its predecessor, for example after a reconnect. openraft would conclude that the follower
            // has lost entries. Without a response, it resumes from the last acknowledged entry.
            if sent.is_pipelined && matches!(response, Ok(Response::Conflict)) {
                return None;
            }
            let result = response.map(|response| response.into_stream_result(sent.previous, sent.last));
            if !matches!(result, Ok(Ok(matching)) if matching == sent.last) {
                return Some((result, None));
            }
            if pipeline.sent.front().is_none_or(|next| next.last != sent.last) {
                return Some((result, Some(pipeline)));
            }
        }
    })
}

/// A request of openraft that is in flight.
struct SentRequest {
    vote: Vote,
    previous: Option<LogId>,
    last: Option<LogId>,
    /// Its predecessor was still in flight when it was sent.
    is_pipelined: bool,
}

struct Pipeline<S, F: Future> {
    requests: Fuse<S>,
    tail: watch::Receiver<Tail>,
    /// Oldest first, as are their `responses`.
    sent: VecDeque<SentRequest>,
    responses: FuturesOrdered<F>,
    /// Their responses are ignored.
    notifications: FuturesUnordered<F>,
    /// The newest commit that was sent.
    announced: Option<LogId>,
    has_responded: bool,
}

impl<S: Stream<Item = Request> + Unpin, F: Future> Pipeline<S, F> {
    /// Sends requests until the oldest has its response. `None` after the last one.
    async fn next_response(
        &mut self,
        may_pipeline: impl Fn(u64, u64) -> bool,
        send: impl Fn(Request) -> F,
    ) -> Option<(SentRequest, F::Output)> {
        while !(self.requests.is_done() && self.sent.is_empty()) {
            let tail = *self.tail.borrow_and_update();
            let has_room = self.has_room(&may_pipeline);
            let is_request_due =
                self.sent.back().is_none_or(|newest| has_room && tail.appended > newest.last);
            if has_room
                && !is_request_due
                && let Some(notification) = self.notification(tail.committed)
            {
                self.announced = tail.committed;
                self.notifications.push(send(notification));
            }
            tokio::select! {
                biased;
                Some(response) = self.responses.next() => {
                    self.has_responded = true;
                    return Some((self.sent.pop_front()?, response));
                }
                Some(_) = self.notifications.next() => {}
                request = self.requests.next(), if is_request_due && !self.requests.is_done() => {
                    if let Some(request) = request {
                        self.record(&request);
                        self.responses.push_back(send(request));
                    }
                }
                Ok(()) = self.tail.changed(), if has_room => {}
            }
        }
        None
    }

    /// Whether requests are in flight, and another may follow them.
    fn has_room(&self, may_pipeline: impl Fn(u64, u64) -> bool) -> bool {
        let Some((oldest, newest)) = self.sent.front().zip(self.sent.back()) else { return false };
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
        // Before the first response, openraft may still be backing off, and would delay the next request again.
        self.has_responded
            && self.sent.len() < IN_FLIGHT_MAX
            && (oldest.previous == newest.last || may_pipeline(index(oldest.previous), index(newest.last)))
    }

    fn record(&mut self, request: &Request) {
        self.announced = self.announced.max(request.leader_commit);
        self.sent.push_back(SentRequest {
            vote: request.vote,
            previous: request.prev_log_id,
            last: request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id),
            is_pipelined: !self.sent.is_empty(),
        });
    }

    /// The request that announces `committed`, if one is due.
    fn notification(&self, committed: Option<LogId>) -> Option<Request> {
        let SentRequest { vote, last, .. } = *self.sent.back()?;
        // A deposed leader learns the commits of its successor, which say nothing about the entries that it has sent itself.
        let is_own = committed?.leader_id.term == vote.leader_id.term;
        let is_due = self.announced < committed && committed <= last;
        (is_own && is_due && self.notifications.len() < NOTIFICATIONS_MAX).then(|| Request {
            vote,
            prev_log_id: committed,
            leader_commit: committed,
            entries: Vec::new(),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::ops::Range;
    use std::time::Duration;

    use openraft::entry::RaftEntry;
    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::peer::message::log::LogIdV1;
    use crate::raft::types::Entry;

    const TERM: u64 = 2;

    fn id(index: u64) -> LogId {
        LogIdV1 { term: TERM, index }.into()
    }

    /// A link whose round trip takes one second.
    struct Link {
        may_pipeline: bool,
        committed: Option<LogId>,
        respond: fn(&Request) -> Result<Response, ()>,
        /// When commits were announced, in round trips.
        announced_at: RefCell<Vec<u64>>,
    }

    impl Link {
        fn new() -> Self {
            Self {
                may_pipeline: true,
                committed: None,
                respond: |_| Ok(Response::Success),
                announced_at: RefCell::default(),
            }
        }

        /// Sends requests with these entries. Returns, for each response, the elapsed round trips and the confirmed index.
        async fn confirmed(&self, entries: &[Range<u64>]) -> Vec<(u64, Option<u64>)> {
            let requests = entries.iter().map(|entries| Request {
                vote: Vote::new_committed(TERM, 1),
                prev_log_id: Some(id(entries.start - 1)),
                leader_commit: None,
                entries: entries.clone().map(|index| Entry::new_blank(id(index))).collect(),
            });
            let appended = entries.last().map(|entries| id(entries.end - 1));
            let (_log, tail) = watch::channel(Tail { appended, committed: self.committed });
            let began = Instant::now();
            let send = |request: Request| async move {
                self.announced_at
                    .borrow_mut()
                    .extend(request.leader_commit.map(|_| began.elapsed().as_secs()));
                sleep(Duration::from_secs(1)).await;
                (self.respond)(&request)
            };
            let indexes =
                responses(futures_util::stream::iter(requests), tail, |_, _| self.may_pipeline, send)
                    .map(|response| Some(response.ok()?.ok()??.index));
            indexes.map(|index| (began.elapsed().as_secs(), index)).collect().await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn after_the_first_response_a_bounded_number_of_requests_overlap() {
        let entries: Vec<_> = (1..IN_FLIGHT_MAX as u64 + 3).map(|index| index..index + 1).collect();
        let found = Link::new().confirmed(&entries).await;
        assert!(found.is_sorted());
        let per_round_trip: Vec<_> = found.chunk_by(|a, b| a.0 == b.0).map(<[_]>::len).collect();
        assert_eq!(per_round_trip, [1, IN_FLIGHT_MAX, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn without_pipelining_entries_wait_for_earlier_entries_but_not_for_a_commit_notification() {
        let link = Link { may_pipeline: false, ..Link::new() };
        let found = link.confirmed(&[1..2, 2..2, 2..4, 4..5]).await;
        assert_eq!(found, [(1, Some(1)), (2, Some(1)), (2, Some(3)), (3, Some(4))]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_never_confirms_a_later_request() {
        // given a follower that accepts entry 2, and fails before the notification that follows
        let respond = |request: &Request| request.entries.first().map(|_| Response::Success).ok_or(());
        let link = Link { respond, ..Link::new() };
        // then the response for entry 2 is withheld if openraft has issued that notification, and passed on if it has not
        assert_eq!(link.confirmed(&[1..2, 2..3, 3..3, 3..4]).await, [(1, Some(1)), (2, None)]);
        assert_eq!(link.confirmed(&[1..2, 2..3, 3..3]).await, [(1, Some(1)), (2, Some(2)), (3, None)]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_commit_of_this_term_is_announced_while_entries_are_in_flight() {
        for (term, announced_at) in [(TERM - 1, vec![]), (TERM, vec![1]), (TERM + 1, vec![])] {
            let link = Link { committed: Some(LogIdV1 { term, index: 1 }.into()), ..Link::new() };
            assert_eq!(link.confirmed(&[1..2, 2..3]).await, [(1, Some(1)), (2, Some(2))]);
            assert_eq!(link.announced_at.take(), announced_at);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_overtakes_another_is_not_a_conflict() {
        let respond = |request: &Request| {
            Ok(if request.prev_log_id == Some(id(2)) { Response::Conflict } else { Response::Success })
        };
        let found = Link { respond, ..Link::new() }.confirmed(&[1..2, 2..3, 3..4, 4..5]).await;
        assert_eq!(found, [(1, Some(1)), (2, Some(2))]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_stream_ends_after_a_request_that_is_not_fully_accepted() {
        let confirmed = async |respond| Link { respond, ..Link::new() }.confirmed(&[1..3, 3..4]).await;
        assert_eq!(confirmed(|_| Err(())).await, [(1, None)]);
        assert_eq!(confirmed(|_| Ok(Response::Conflict)).await, [(1, None)]);
        assert_eq!(confirmed(|_| Ok(Response::PartialSuccess(Some(id(1))))).await, [(1, Some(1))]);
    }
}
