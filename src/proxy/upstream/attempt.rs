//! One attempt to get a response head from one endpoint, within the timeouts.

use std::borrow::Cow;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use config::action::Scheme;
use config::upstream::Upstream;
use http::header;
use http::response::Parts;
use message::body::{ClientBody, RequestEnd};
use message::head;
use message::interim::Interim;
use message::rejection::Rejection;
use message::upload::Upload;
use router::RouteRule;
use telemetry::exchange::Attempts;
use tokio::time::{Instant, timeout_at};
use world::capacity::Owner;

use super::endpoints::EndpointConstraints;
use super::http1::RequestHead;
use super::pool::{Pool, PooledConnection, ResponseWait, SendError, Traffic};
use super::response_head::ResponseHead;

/// An attempt that produced no response head.
pub(super) struct FailedAttempt {
    pub rejection: Rejection,
    /// The request's body, if nothing was written.
    pub unsent: Option<ClientBody>,
    /// A reused connection closed before the response, as happens after the endpoint's idle timeout.
    pub was_closed: bool,
    /// A retry would fail in the same way, or come too late.
    pub is_final: bool,
    /// The id of the address that was tried.
    pub address: Option<u64>,
}

impl From<Rejection> for Box<FailedAttempt> {
    fn from(rejection: Rejection) -> Self {
        Self::new(FailedAttempt { rejection, unsent: None, was_closed: false, is_final: true, address: None })
    }
}

pub(super) type AttemptResult = Result<(ResponseHead, Box<PooledConnection>), Box<FailedAttempt>>;

/// What all attempts of one request share.
pub(super) struct AttemptContext<'t> {
    pub pool: &'t Pool,
    pub rule: &'t RouteRule,
    pub upstream: &'t Arc<Upstream>,
    pub traffic: Traffic,
    pub owner: &'t Owner,
    /// With the `Host` that the route sets.
    pub head: RequestHead<'t>,
    pub end: &'t RequestEnd,
    pub deadline: Option<(Instant, Duration)>,
    pub interim: Option<&'t Interim>,
    pub is_hedged: bool,
}

enum Failure {
    Broken(SendError),
    /// With the timeout that has expired.
    TimedOut(Duration),
}

impl AttemptContext<'_> {
    /// Gets a connection before the route's deadline. With `fresh`, it is a new one.
    pub(super) async fn lease(
        &self,
        fresh: bool,
        wish: &EndpointConstraints,
    ) -> Result<Box<PooledConnection>, Rejection> {
        let lease = self.pool.checkout(self.upstream, self.traffic, self.owner, fresh, wish);
        match self.deadline {
            None => lease.await,
            Some((at, waited)) => timeout_at(at, lease).await.unwrap_or_else(|_| {
                Err(Rejection::UpstreamSlow { upstream: self.upstream.name.clone(), waited })
            }),
        }
    }

    /// Makes one attempt on one connection. `begun` is the current time.
    pub(super) async fn attempt(
        &self,
        mut lease: Box<PooledConnection>,
        body: ClientBody,
        begun: Instant,
        attempts: &mut Attempts,
    ) -> AttemptResult {
        // Without a body, the response timeout runs from the start of the attempt.
        let mut deadline = self.deadline.or_else(|| body.is_empty().then(|| self.response_deadline(begun)));
        self.start(&mut lease, body, begun, attempts)?;
        // `hedge` accounts for the loser of a hedged pair.
        let mut wait =
            ResponseWait { lease: &mut lease, end: (!self.is_hedged).then_some(self.end), since: begun };
        let result = poll_fn(|cx| match wait.lease.poll_head(cx, |interim| self.forward_interim(interim)) {
            Poll::Ready(result) => Poll::Ready(result.map_err(Failure::Broken)),
            Poll::Pending => {
                self.poll_timeout(&mut wait, &mut deadline, cx).map(|timeout| Err(Failure::TimedOut(timeout)))
            }
        })
        .await;
        wait.end = None;
        drop(wait);
        let head = result.map_err(|failure| self.failed(&mut lease, failure, begun, attempts))?;
        if let Some(trace) = &mut attempts.trace {
            trace.attempt_ended(Some(head.parts.status.as_u16()));
        }
        if let Some(upload) = lease.upload() {
            upload.answered();
        }
        lease.on_response(&head, begun.elapsed());
        Ok((head, lease))
    }

    /// Hands the request to the connection, with the headers that differ between attempts.
    fn start(
        &self,
        lease: &mut PooledConnection,
        body: ClientBody,
        now: Instant,
        attempts: &mut Attempts,
    ) -> Result<(), Rejection> {
        let upstream = self.upstream;
        let address = Arc::clone(lease.address());
        let mut request = Cow::Borrowed(self.head.request);
        lease.count(attempts);
        if let Some(trace) = &mut attempts.trace {
            let scheme = if upstream.tls.is_some() { Scheme::Https } else { Scheme::Http };
            trace.attempt(request.to_mut(), scheme, &address.text, address.host_header.as_ref());
        }
        if let Some(name) = &upstream.deadline_header {
            let left =
                self.deadline.map_or(upstream.response_timeout, |(at, _)| at.saturating_duration_since(now));
            head::set_deadline_header(request.to_mut().headers_mut(), name, left);
        }
        let preserved = if upstream.preserve_host { request.headers().get(header::HOST) } else { None };
        let host = self.head.host.or(preserved).or(address.host_header.as_ref());
        lease.start(&RequestHead { request: &request, host, ..self.head }, body)
    }

    fn forward_interim(&self, response: Parts) {
        if let Some(interim) = self.interim {
            interim.forward(response.status, response.headers, &self.rule.edits);
        }
    }

    fn response_deadline(&self, from: Instant) -> (Instant, Duration) {
        (from + self.upstream.response_timeout, self.upstream.response_timeout)
    }

    /// Ready with the timeout that has expired. A missing `deadline` is set at the end of the request. Until then, the idle timeouts
    /// of the body and the connection bound the wait.
    fn poll_timeout(
        &self,
        wait: &mut ResponseWait<'_>,
        deadline: &mut Option<(Instant, Duration)>,
        cx: &mut Context<'_>,
    ) -> Poll<Duration> {
        let (at, timeout) = match *deadline {
            Some(deadline) => deadline,
            // A request that never gets an HTTP/2 stream times out like one without a body.
            None if self.end.poll(cx).is_pending() && wait.lease.upload().is_some_and(Upload::is_queued) => {
                self.response_deadline(wait.since)
            }
            None => {
                ready!(self.end.poll(cx));
                if wait.lease.upload().is_some_and(Upload::is_timed_out) {
                    return Poll::Ready(self.upstream.body_idle_timeout);
                }
                *deadline.insert(self.response_deadline(Instant::now()))
            }
        };
        wait.lease.poll_until(at, cx).map(|()| timeout)
    }

    /// Records a failure, and counts it against the endpoint if that is at fault.
    #[cold]
    fn failed(
        &self,
        lease: &mut PooledConnection,
        failure: Failure,
        begun: Instant,
        attempts: &mut Attempts,
    ) -> Box<FailedAttempt> {
        if let Some(trace) = &mut attempts.trace {
            trace.attempt_failed(if matches!(failure, Failure::Broken(_)) {
                "connection-error"
            } else {
                "timeout"
            });
        }
        let address = Some(lease.address().id);
        let upstream = self.upstream.name.clone();
        match (failure, self.end.result()) {
            (Failure::Broken(_), Some(Err(fault))) => Rejection::from(fault).into(),
            (Failure::Broken(SendError { why, unsent, is_closed }), _) => {
                let was_closed = lease.reused && is_closed;
                if !was_closed {
                    lease.failed();
                }
                let rejection =
                    Rejection::UpstreamBroken { upstream, why: format!("{}: {why}", lease.address()) };
                Box::new(FailedAttempt { rejection, unsent, was_closed, is_final: false, address })
            }
            (Failure::TimedOut(waited), upload) => {
                // A short client deadline or a slow upload is not the endpoint's failure.
                let response_timeout = self.upstream.response_timeout;
                let fair = self.rule.route.timeout.unwrap_or(response_timeout).min(response_timeout);
                if upload == Some(Ok(())) && begun.elapsed() >= fair * 9 / 10 {
                    lease.failed();
                }
                let is_final = self.deadline.is_some() || !lease.is_hanging(waited);
                let rejection = Rejection::UpstreamSlow { upstream, waited };
                Box::new(FailedAttempt { rejection, unsent: None, was_closed: false, is_final, address })
            }
        }
    }
}
