//! Sends openraft's AppendEntries requests to one follower, without waiting for the responses to earlier
//! ones.

use std::collections::VecDeque;

use futures_util::stream::{Fuse, FuturesOrdered, Stream, StreamExt, unfold};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use state::pipeline::IN_FLIGHT_MAX;

use super::types::{LogId, TypeConfig};
use super::wire::last_log_id;
use crate::peer::Lane;

type Request = AppendEntriesRequest<TypeConfig>;
type Response = AppendResult<TypeConfig>;

/// One request for each entry that the leader has in flight, and some that only announce a commit.
const REQUESTS_MAX: usize = IN_FLIGHT_MAX + 24;
const _: () = assert!(REQUESTS_MAX < Lane::Raft.calls_max(), "votes use the same lane");

/// The follower's responses, in order. The stream ends with the first request that is not fully accepted.
///
/// - `may_pipeline`: whether a request may follow while the entries between two indexes are in flight.
pub(super) fn responses<E, F>(
    requests: impl Stream<Item = Request> + Unpin,
    may_pipeline: impl Fn(u64, u64) -> bool + Copy,
    send: impl Fn(Request) -> F + Copy,
) -> impl Stream<Item = Result<Response, E>>
where
    F: Future<Output = Result<Response, E>>,
{
    let pipeline = Pipeline {
        requests: requests.fuse(),
        sent: VecDeque::new(),
        responses: FuturesOrdered::new(),
        has_responded: false,
    };

    unfold(Some(pipeline), move |pipeline| async move {
        let mut pipeline = pipeline?;
        let (sent, response) = pipeline.next_response(may_pipeline, send).await?;
        match response {
            Ok(Ok(matching)) if matching == sent.last => Some((response, Some(pipeline))),
            // The request has overtaken its predecessor, for example after a reconnect. openraft would
            // conclude that the follower has lost entries. Without a response, it resumes from the last
            // acknowledged entry.
            Ok(Err(AppendError::Conflict { .. })) if sent.is_pipelined => None,
            _ => Some((response, None)),
        }
    })
}

/// A request that is in flight.
struct SentRequest {
    previous: Option<LogId>,
    last: Option<LogId>,
    /// Its predecessor was still in flight when it was sent.
    is_pipelined: bool,
}

struct Pipeline<S, F: Future> {
    requests: Fuse<S>,
    /// Oldest first, as are their `responses`.
    sent: VecDeque<SentRequest>,
    responses: FuturesOrdered<F>,
    has_responded: bool,
}

impl<S: Stream<Item = Request> + Unpin, F: Future> Pipeline<S, F> {
    /// Sends requests until the oldest has its response. `None` after the last one.
    async fn next_response(
        &mut self,
        may_pipeline: impl Fn(u64, u64) -> bool,
        send: impl Fn(Request) -> F,
    ) -> Option<(SentRequest, F::Output)> {
        loop {
            let has_room = self.has_room(&may_pipeline);
            tokio::select! {
                biased;
                Some(response) = self.responses.next() => {
                    self.has_responded = true;
                    return Some((self.sent.pop_front()?, response));
                }
                Some(request) = self.requests.next(), if has_room => {
                    self.sent.push_back(SentRequest {
                        previous: request.prev_log_id,
                        last: last_log_id(&request),
                        is_pipelined: !self.sent.is_empty(),
                    });
                    self.responses.push_back(send(request));
                }
                else => return None,
            }
        }
    }

    fn has_room(&self, may_pipeline: impl Fn(u64, u64) -> bool) -> bool {
        let Some((oldest, newest)) = self.sent.front().zip(self.sent.back()) else { return true };
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
        // Before the first response, openraft may still be backing off, and would delay the next request
        // again.
        self.has_responded
            && self.sent.len() < REQUESTS_MAX
            && (oldest.previous == newest.last || may_pipeline(index(oldest.previous), index(newest.last)))
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;
    use std::time::Duration;

    use openraft::entry::RaftEntry;
    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::peer::message::log::LogIdV1;
    use crate::raft::types::{Entry, Vote};

    const TERM: u64 = 2;

    fn id(index: u64) -> LogId {
        LogIdV1 { term: TERM, index }.into()
    }

    fn conflict(index: u64) -> Response {
        Err(AppendError::Conflict { log_id: id(index), hint: None })
    }

    /// A link whose round trip takes one second.
    struct Link {
        may_pipeline: bool,
        respond: fn(&Request) -> Result<Response, ()>,
    }

    impl Link {
        fn new() -> Self {
            Self { may_pipeline: true, respond: |request| Ok(Ok(last_log_id(request))) }
        }

        /// Sends requests with these entries. Returns, for each response, the elapsed round trips and the
        /// confirmed index.
        async fn confirmed(&self, entries: &[Range<u64>]) -> Vec<(u64, Option<u64>)> {
            let requests = entries.iter().map(|entries| Request {
                vote: Vote::new_committed(TERM, 1),
                prev_log_id: Some(id(entries.start - 1)),
                leader_commit: None,
                entries: entries.clone().map(|index| Entry::new_blank(id(index))).collect(),
            });
            let began = Instant::now();
            let send = |request: Request| async move {
                sleep(Duration::from_secs(1)).await;
                (self.respond)(&request)
            };
            let indexes = responses(futures_util::stream::iter(requests), |_, _| self.may_pipeline, send)
                .map(|response| Some(response.ok()?.ok()??.index));
            indexes.map(|index| (began.elapsed().as_secs(), index)).collect().await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn after_the_first_response_a_bounded_number_of_requests_overlap() {
        let entries: Vec<_> = (1..REQUESTS_MAX as u64 + 3).map(|index| index..index + 1).collect();
        let found = Link::new().confirmed(&entries).await;
        assert!(found.is_sorted());
        let per_round_trip: Vec<_> = found.chunk_by(|a, b| a.0 == b.0).map(<[_]>::len).collect();
        assert_eq!(per_round_trip, [1, REQUESTS_MAX, 1]);
    }

    #[tokio::test(start_paused = true)]
    async fn without_pipelining_entries_wait_for_earlier_entries_but_not_for_a_commit_notification() {
        let link = Link { may_pipeline: false, ..Link::new() };
        let found = link.confirmed(&[1..2, 2..2, 2..4, 4..5]).await;
        assert_eq!(found, [(1, Some(1)), (2, Some(1)), (2, Some(3)), (3, Some(4))]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_overtakes_another_is_not_a_conflict() {
        let respond = |request: &Request| {
            Ok(if request.prev_log_id == Some(id(2)) { conflict(2) } else { Ok(last_log_id(request)) })
        };
        let found = Link { respond, ..Link::new() }.confirmed(&[1..2, 2..3, 3..4, 4..5]).await;
        assert_eq!(found, [(1, Some(1)), (2, Some(2))]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_stream_ends_after_a_request_that_is_not_fully_accepted() {
        let confirmed = async |respond| Link { respond, ..Link::new() }.confirmed(&[1..3, 3..4]).await;
        assert_eq!(confirmed(|_| Err(())).await, [(1, None)]);
        assert_eq!(confirmed(|_| Ok(conflict(0))).await, [(1, None)]);
        assert_eq!(confirmed(|_| Ok(Ok(Some(id(1))))).await, [(1, Some(1))]);
    }
}
