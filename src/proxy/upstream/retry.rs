//! Retries and hedged requests.
//!
//! ```text
//! a reused connection turns out closed   once more on a new connection, if unsent, or idempotent without a body
//! no connection, or nothing was sent     another endpoint
//! 5xx or broken connection               another endpoint, if the method is safe or the route is `idempotent`
//! timeout                                the same, but only once, and only if the endpoint appears to hang
//! ```
//!
//! A retry goes only to a healthy endpoint, and is subject to the retry budget, so a failing upstream gets
//! little extra load. If no retry does better, the client gets the first endpoint's response. A request
//! with session affinity is not repeated at another endpoint, which would not know the session.

use std::time::Duration;

use http_body::Body;
use message::body::ClientBody;
use message::rejection::Rejection;
use message::replay::ReplayableBody;
use telemetry::exchange::Attempts;
use tokio::time::{Instant, sleep};

use super::attempt::{AttemptContext, AttemptResult};
use super::endpoints::EndpointConstraints;
use super::pool::PooledConnection;
use super::response_head::ResponseHead;

/// The largest request body that is buffered for a retry.
pub(super) const BODY_BYTES_MAX: u64 = 64 << 10;

/// Whether a body is known to fit the retry buffer. Other bodies are streamed.
pub(super) fn is_worth_buffering(body: &ClientBody) -> bool {
    body.size_hint().exact().is_some_and(|bytes| bytes <= BODY_BYTES_MAX)
}

/// What is needed to send a request again, besides its head.
pub(super) struct RetryCopy {
    /// `None`: only a request that was never written can be sent again.
    pub body: Option<ReplayableBody>,
    /// Whether it may be retried after an endpoint may have processed it.
    pub may_repeat: bool,
}

impl RetryCopy {
    fn replay(&self) -> Option<ClientBody> {
        self.body.as_ref().map(ReplayableBody::replay)
    }
}

impl AttemptContext<'_> {
    /// Retries after the failed attempt `last`, as far as the retry policy allows.
    pub(super) async fn retry(
        &self,
        mut last: AttemptResult,
        spare: RetryCopy,
        mut wish: EndpointConstraints,
        attempts: &mut Attempts,
    ) -> Result<(ResponseHead, Box<PooledConnection>), Rejection> {
        let endpoints = self.pool.endpoints(self.upstream, self.traffic);
        let mut first_response = None;
        let mut left = self.upstream.retries_max;
        let mut is_renewed = false;
        loop {
            let (rejection, unsent) = match last {
                Ok((response, lease)) if !response.is_failure() => return Ok((response, lease)),
                Ok((response, lease)) => {
                    wish.tried.push(lease.address().id);
                    first_response.get_or_insert((response, lease));
                    (None, None)
                }
                Err(lost)
                    if lost.was_closed && !is_renewed && (lost.unsent.is_some() || spare.body.is_some()) =>
                {
                    is_renewed = true;
                    let Some(body) = lost.unsent.or_else(|| spare.replay()) else {
                        return Err(lost.rejection);
                    };
                    last = self.next_attempt(body, true, &wish, attempts).await;
                    continue;
                }
                Err(lost) => {
                    wish.tried.extend(lost.address);
                    if lost.is_final {
                        left = 0;
                    } else if matches!(lost.rejection, Rejection::UpstreamSlow { .. }) {
                        left = left.min(1);
                    }
                    (Some(lost.rejection), lost.unsent)
                }
            };
            // A request that was never written added no load, so it does not draw on the retry budget.
            let may = left > 0
                && (unsent.is_some() || spare.may_repeat)
                && endpoints.has_other(&wish, self.pool.now())
                && self.pool.has_room(self.upstream, self.traffic)
                && (unsent.is_some() || endpoints.may_retry());
            let body = unsent.or_else(|| spare.replay()).filter(|_| may);
            let Some(body) = body else {
                return match (first_response, rejection) {
                    (Some(answer), _) => Ok(answer),
                    (None, Some(rejection)) => Err(rejection),
                    (None, None) => {
                        Err(Rejection::Internal { why: "a retry ended with neither a response nor an error" })
                    }
                };
            };
            left -= 1;
            last = self.next_attempt(body, false, &wish, attempts).await;
        }
    }

    async fn next_attempt(
        &self,
        body: ClientBody,
        fresh: bool,
        wish: &EndpointConstraints,
        attempts: &mut Attempts,
    ) -> AttemptResult {
        let lease = self.lease(fresh, wish).await?;
        self.attempt(lease, body, Instant::now(), attempts).await
    }

    /// Sends a hedged request to an endpoint that is not in `tried` if `first` takes longer than `after`. The
    /// first successful response wins. `attempts` records the hedged request.
    pub(super) async fn hedge(
        &self,
        first: impl Future<Output = AttemptResult>,
        after: Duration,
        spare: &RetryCopy,
        tried: EndpointConstraints,
        attempts: &mut Attempts,
    ) -> AttemptResult {
        let mut first = std::pin::pin!(first);
        tokio::select! {
            biased;
            answered = &mut first => return answered,
            () = sleep(after) => {}
        }
        let endpoints = self.pool.endpoints(self.upstream, self.traffic);
        let may = endpoints.has_other(&tried, self.pool.now()) && endpoints.may_retry();
        let Some(body) = spare.replay().filter(|_| may) else { return first.await };
        let mut second = std::pin::pin!(self.next_attempt(body, false, &tried, attempts));
        let is_success =
            |answered: &AttemptResult| answered.as_ref().is_ok_and(|(response, _)| !response.is_failure());
        let (one, other_is_first) = tokio::select! {
            biased;
            answered = &mut first => (answered, false),
            answered = &mut second => (answered, true),
        };
        if is_success(&one) {
            if other_is_first {
                // The slower attempt is cancelled, so an endpoint that hangs would otherwise never be noticed.
                endpoints.record_hedge_loss(&tried, self.pool.now());
            }
            return one;
        }
        let other = if other_is_first { first.await } else { second.await };
        if is_success(&other) || other_is_first { other } else { one }
    }
}
