//! Lets the next entry of a busy log announce the commit of the previous one.
//!
//! openraft announces each commit at once, with a request that has no entries. That doubles the messages per
//! entry, and wakes each follower a second time. Every request carries the commit index, so a later request
//! can replace such a notification.

use std::time::Duration;

use futures_util::stream::{Fuse, Stream, StreamExt, unfold};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, timeout_at};

use super::types::{LogId, TypeConfig};

type Request = AppendEntriesRequest<TypeConfig>;

/// The log is busy while its entries follow each other within this time. No notification is delayed for
/// longer.
const BUSY_GAP: Duration = Duration::from_millis(20);

/// The requests for one follower, without the notifications that a later request has replaced.
///
/// - `may_wait`: whether the follower can do without the entries after an index for [`BUSY_GAP`].
pub(super) fn piggyback(
    requests: impl Stream<Item = Request> + Unpin,
    may_wait: impl Fn(u64) -> bool + Copy,
) -> impl Stream<Item = Request> {
    let merger = Merger { requests: requests.fuse(), announced: None, appended_at: None, busy_until: None };
    unfold(merger, move |mut merger| async move {
        let request = merger.next_request(may_wait).await?;
        merger.record(&request, Instant::now());
        Some((request, merger))
    })
}

struct Merger<S> {
    requests: Fuse<S>,
    /// The commit index of the last request that was sent.
    announced: Option<LogId>,
    /// When the last request with entries was sent.
    appended_at: Option<Instant>,
    /// Another entry is expected before this time.
    busy_until: Option<Instant>,
}

impl<S: Stream<Item = Request> + Unpin> Merger<S> {
    async fn next_request(&mut self, may_wait: impl Fn(u64) -> bool) -> Option<Request> {
        let mut request = self.requests.next().await?;
        while request.entries.is_empty()
            && let Some(deadline) = self.busy_until.filter(|until| Instant::now() < *until)
            && self.announced.is_some_and(|id| may_wait(id.index))
            && let Ok(Some(later)) = timeout_at(deadline, self.requests.next()).await
        {
            request = later;
        }
        Some(request)
    }

    fn record(&mut self, request: &Request, now: Instant) {
        self.announced = request.leader_commit;
        if request.entries.is_empty() {
            return;
        }

        let is_busy = self.appended_at.is_some_and(|at| now <= at + BUSY_GAP);
        self.busy_until = is_busy.then_some(now + BUSY_GAP);
        self.appended_at = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream::{iter, pending};
    use openraft::entry::RaftEntry;
    use tokio::time::{sleep, sleep_until};

    use super::*;
    use crate::peer::message::log::LogIdV1;
    use crate::raft::types::{Entry, Vote};

    fn id(index: u64) -> LogId {
        LogIdV1 { term: 1, index }.into()
    }

    fn request(committed: u64, entries: Vec<Entry>) -> Request {
        let committed = Some(id(committed));
        Request { vote: Vote::new_committed(1, 1), prev_log_id: committed, leader_commit: committed, entries }
    }

    /// Appends the entries 1 to 4, `gap_ms` apart, and commits each after 2 ms. Returns the time and the
    /// index of each notification.
    async fn notifications(gap_ms: u64, may_wait: fn(u64) -> bool) -> Vec<(u128, u64)> {
        let began = Instant::now();
        let schedule = (1..=4).flat_map(|index| {
            let append = request(index - 1, vec![Entry::new_blank(id(index))]);
            [(index * gap_ms, append), (index * gap_ms + 2, request(index, Vec::new()))]
        });
        let requests = iter(schedule).then(|(at_ms, request)| async move {
            sleep_until(began + Duration::from_millis(at_ms)).await;
            request
        });

        let mut sent: Vec<_> = piggyback(Box::pin(requests.chain(pending())), may_wait)
            .map(|request| (began.elapsed().as_millis(), request))
            .take_until(sleep(Duration::from_secs(1)))
            .collect()
            .await;

        let appends: Vec<_> =
            sent.extract_if(.., |(_, it)| !it.entries.is_empty()).map(|(at, _)| at).collect();
        assert_eq!(appends, [1, 2, 3, 4].map(|index| u128::from(index * gap_ms)), "no entry is delayed");
        sent.iter().map(|(at, request)| (*at, request.leader_commit.expect("it was set").index)).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_log_announces_only_its_first_and_last_commits_separately() {
        assert_eq!(notifications(10, |_| true).await, [(12, 1), (60, 4)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_quiet_log_announces_each_commit_at_once() {
        assert_eq!(notifications(50, |_| true).await, [(52, 1), (102, 2), (152, 3), (202, 4)]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_commit_that_the_follower_needs_is_announced_at_once() {
        assert_eq!(notifications(10, |announced| announced != 2).await, [(12, 1), (32, 3), (60, 4)]);
    }
}
