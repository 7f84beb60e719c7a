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

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use config::action::Scheme;
use config::upstream::{Protocol, Upstream};
use http::header::{self, HeaderName, HeaderValue};
use http::{Method, Request, Response, Uri};
use http_body::Body;
use hyper::body::Incoming;
use router::RouteRule;
use router::message::body::{ClientBody, RequestEnd};
use router::message::head;
use router::message::interim::Interim;
use router::message::replay::ReplayableBody;
use router::message::upload::Upload;
use router::rejection::Rejection;
use telemetry::exchange::Attempts;
use tokio::time::{Instant, sleep, timeout_at};
use world::capacity::Owner;

use super::endpoints::EndpointConstraints;
use super::pool::{Pool, PooledConnection, ResponseWait, Traffic, is_failure};

/// The largest request body that is buffered for a retry.
pub(super) const BODY_BYTES_MAX: u64 = 64 << 10;

/// Whether a body is known to fit the retry buffer. Other bodies are streamed.
pub(super) fn is_worth_buffering(body: &ClientBody) -> bool {
    body.size_hint().exact().is_some_and(|bytes| bytes <= BODY_BYTES_MAX)
}

/// What is needed to send a request again.
pub(super) struct RetryCopy {
    /// `None`: only a request that was never written can be sent again.
    copy: Option<(Head, ReplayableBody)>,
    /// Whether it may be retried after an endpoint may have processed it.
    may_repeat: bool,
}

/// A copy of a request head. Nearly every request makes one and few use it, so it avoids the cost of a
/// `HeaderMap`.
struct Head {
    method: Method,
    uri: Uri,
    headers: Vec<(HeaderName, HeaderValue)>,
}

impl Head {
    fn of(request: &Request<ClientBody>) -> Self {
        let method = request.method().clone();
        let uri = request.uri().clone();
        let mut headers = Vec::with_capacity(request.headers().len());
        for (name, value) in request.headers() {
            headers.push((name.clone(), value.clone()));
        }
        Self { method, uri, headers }
    }

    fn with(&self, body: ClientBody) -> Box<Request<ClientBody>> {
        let mut request = Request::new(body);
        *request.method_mut() = self.method.clone();
        *request.uri_mut() = self.uri.clone();
        for (name, value) in &self.headers {
            request.headers_mut().append(name.clone(), value.clone());
        }
        Box::new(request)
    }
}

impl RetryCopy {
    /// - `body`: `None` if the body is streamed and cannot be replayed.
    /// - `reused`: the first attempt uses a pooled connection, which the endpoint may have closed.
    /// - `is_once`: the request must be sent at most once, whatever its method.
    pub(super) fn of(
        request: &Request<ClientBody>,
        body: Option<ReplayableBody>,
        reused: bool,
        may_repeat: bool,
        is_once: bool,
    ) -> Self {
        let may_repeat = may_repeat && body.is_some();
        let is_needed =
            may_repeat || (reused && request.body().is_empty() && head::is_idempotent(request.method()));
        let copy = body.filter(|_| is_needed && !is_once).map(|body| (Head::of(request), body));
        Self { copy, may_repeat }
    }

    fn request(&self) -> Option<Box<Request<ClientBody>>> {
        self.copy.as_ref().map(|(head, body)| head.with(body.replay()))
    }
}

/// An attempt that produced no response head. It holds the request if that was never written.
pub(super) struct FailedAttempt {
    rejection: Rejection,
    unsent: Option<Box<Request<ClientBody>>>,
    /// A reused connection closed before the first byte of the response, as happens after the endpoint's idle
    /// timeout.
    was_closed: bool,
    /// A retry would fail in the same way, or come too late.
    is_final: bool,
    /// The id of the address that was tried.
    address: Option<u64>,
}

impl From<Rejection> for FailedAttempt {
    fn from(rejection: Rejection) -> Self {
        Self { rejection, unsent: None, was_closed: false, is_final: true, address: None }
    }
}

type AttemptResult = Result<(Response<Incoming>, Box<PooledConnection>), FailedAttempt>;

/// What all attempts of one request share.
pub(super) struct AttemptContext<'t> {
    pub(super) pool: &'t Pool,
    pub(super) rule: &'t RouteRule,
    pub(super) upstream: &'t Arc<Upstream>,
    pub(super) traffic: Traffic,
    pub(super) owner: &'t Owner,
    /// The `Host` that the route sets.
    pub(super) host: Option<&'t HeaderValue>,
    pub(super) deadline: Option<(Instant, Duration)>,
    pub(super) interim: Option<&'t Arc<Interim>>,
    /// The delay after which a hedged request goes to a second endpoint.
    pub(super) hedge_after: Option<Duration>,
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

    /// Retries after the failed attempt `last`, as far as the retry policy allows.
    pub(super) async fn retry(
        &self,
        mut last: AttemptResult,
        spare: RetryCopy,
        mut wish: EndpointConstraints,
        end: &RequestEnd,
        attempts: &mut Attempts,
    ) -> Result<(Response<Incoming>, Box<PooledConnection>), Rejection> {
        let endpoints = self.pool.endpoints(self.upstream, self.traffic);
        let mut first_response = None;
        let mut left = self.upstream.retries_max;
        let mut is_renewed = false;
        loop {
            let (rejection, unsent) = match last {
                Ok((response, lease)) if !is_failure(&response) => return Ok((response, lease)),
                Ok((response, lease)) => {
                    wish.tried.push(lease.address().id);
                    first_response.get_or_insert((response, lease));
                    (None, None)
                }
                Err(lost)
                    if lost.was_closed && !is_renewed && (lost.unsent.is_some() || spare.copy.is_some()) =>
                {
                    is_renewed = true;
                    let Some(request) = lost.unsent.or_else(|| spare.request()) else {
                        return Err(lost.rejection);
                    };
                    last = self.next_attempt(request, true, &wish, end, attempts).await;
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
            let request = unsent.or_else(|| spare.request()).filter(|_| may);
            let Some(request) = request else {
                return match (first_response, rejection) {
                    (Some(answer), _) => Ok(answer),
                    (None, Some(rejection)) => Err(rejection),
                    (None, None) => {
                        Err(Rejection::Internal { why: "a retry ended with neither a response nor an error" })
                    }
                };
            };
            left -= 1;
            last = self.next_attempt(request, false, &wish, end, attempts).await;
        }
    }

    async fn next_attempt(
        &self,
        request: Box<Request<ClientBody>>,
        fresh: bool,
        wish: &EndpointConstraints,
        end: &RequestEnd,
        attempts: &mut Attempts,
    ) -> AttemptResult {
        let lease = self.lease(fresh, wish).await?;
        self.attempt(lease, request, end, attempts).await
    }

    /// Sends a hedged request to an endpoint that is not in `tried` if `first` takes longer than `after`. The
    /// first successful response wins. `attempts` records the hedged request.
    pub(super) async fn hedge(
        &self,
        first: impl Future<Output = AttemptResult>,
        after: Duration,
        spare: &RetryCopy,
        tried: EndpointConstraints,
        end: &RequestEnd,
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
        let Some(request) = spare.request().filter(|_| may) else { return first.await };
        let mut second = std::pin::pin!(self.next_attempt(request, false, &tried, end, attempts));
        let is_success =
            |answered: &AttemptResult| answered.as_ref().is_ok_and(|(response, _)| !is_failure(response));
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

    /// Makes one attempt on one connection.
    pub(super) async fn attempt(
        &self,
        mut lease: Box<PooledConnection>,
        mut request: Box<Request<ClientBody>>,
        end: &RequestEnd,
        attempts: &mut Attempts,
    ) -> AttemptResult {
        let upstream = self.upstream;
        if let Some(interim) = self.interim {
            interim.subscribe(&mut request, &self.rule.edits);
        }
        lease.count(attempts);
        if let Some(trace) = &mut attempts.trace {
            let scheme = if lease.protocol().1 { Scheme::Https } else { Scheme::Http };
            trace.attempt(&mut request, scheme, &lease.address().text, lease.address().host_header.as_ref());
        }
        let begun = Instant::now();
        let asked = || head::requested_host(request.uri(), request.headers());
        let host = self.host.cloned().or_else(|| upstream.preserve_host.then(asked).flatten());
        let host = host.or_else(|| lease.host());
        match (lease.protocol(), host) {
            ((Protocol::Http1, _), Some(host)) => {
                request.headers_mut().insert(header::HOST, host);
            }
            ((Protocol::Http1, _), None) => {}
            ((Protocol::Http2, secured), host) => {
                let spoken = host.and_then(|host| head::to_http2(&mut request, &host, secured));
                spoken
                    .ok_or(Rejection::Internal { why: "the endpoint's host is not a valid URI authority" })?;
            }
        }
        if let Some(name) = &upstream.deadline_header {
            let left = self.deadline.map(|(at, _)| at.saturating_duration_since(begun));
            head::set_deadline_header(request.headers_mut(), name, left.unwrap_or(upstream.response_timeout));
        }
        let has_body = !request.body().is_empty();
        if head::has_connection_auth(request.headers()) {
            lease.is_last();
        }
        let mut sending = std::pin::pin!(lease.send(*request));
        let response_timeout = upstream.response_timeout;
        // A request that never gets an HTTP/2 stream times out like one without a body.
        let queued = async {
            if lease.upload().is_some() {
                sleep(response_timeout).await;
            }
            if !lease.upload().is_some_and(Upload::is_queued) {
                std::future::pending().await
            }
        };
        let waited = async {
            if self.deadline.is_none() && has_body {
                // Until the last byte of the request, the idle timeouts of the body and the stream bound the
                // wait.
                tokio::select! {
                    biased;
                    response = &mut sending => return Ok(response),
                    () = end.wait() => {}
                    () = queued => return Err(response_timeout),
                }
                if lease.upload().is_some_and(Upload::is_timed_out) {
                    return Err(upstream.body_idle_timeout);
                }
            }
            let (at, waited) = self.deadline.unwrap_or_else(|| {
                // Without a body, the timeout runs from the start of the attempt.
                (if has_body { Instant::now() } else { begun } + response_timeout, response_timeout)
            });
            timeout_at(at, &mut sending).await.map_err(|_| waited)
        };
        // `hedge` accounts for the loser of a hedged pair.
        let waiting = self.hedge_after.is_none().then(|| ResponseWait::begin(&lease, end, begun));
        let waited = waited.await;
        waiting.into_iter().for_each(ResponseWait::ended);
        if let Some(trace) = &mut attempts.trace {
            match &waited {
                Ok(Ok(response)) => trace.attempt_ended(Some(response.status().as_u16())),
                Ok(Err(_)) => trace.attempt_failed("connection-error"),
                Err(_) => trace.attempt_failed("timeout"),
            }
        }
        let address = Some(lease.address().id);
        let name = || upstream.name.clone();
        match waited {
            Ok(Ok(response)) => {
                if let Some(upload) = lease.upload() {
                    upload.answered();
                }
                lease.on_response(&response, begun.elapsed());
                Ok((response, lease))
            }
            Ok(Err(mut failed)) => {
                if let Some(Err(fault)) = end.result() {
                    return Err(Rejection::from(fault).into());
                }
                let unsent = failed.take_message().map(Box::new);
                let error = failed.into_error();
                let ended_early = error.is_canceled()
                    || error.is_closed()
                    || error.is_incomplete_message()
                    || is_reset(&error);
                let was_closed = lease.reused && (unsent.is_some() || ended_early);
                if !was_closed {
                    lease.failed();
                }
                let mut why = format!("{}: {error}", lease.address());
                if error.is_parse_too_large() {
                    why.push_str(" (see the upstream's `response_headers_max`)");
                }
                let rejection = Rejection::UpstreamBroken { upstream: name(), why };
                Err(FailedAttempt { rejection, unsent, was_closed, is_final: false, address })
            }
            Err(waited) => {
                // A short client deadline or a slow upload is not the endpoint's failure.
                let fair = self.rule.route.timeout.unwrap_or(response_timeout).min(response_timeout);
                if end.result() == Some(Ok(())) && begun.elapsed() >= fair * 9 / 10 {
                    lease.failed();
                }
                let rejection = Rejection::UpstreamSlow { upstream: name(), waited };
                Err(FailedAttempt {
                    rejection,
                    unsent: None,
                    was_closed: false,
                    is_final: self.deadline.is_some() || !lease.is_hanging(waited),
                    address,
                })
            }
        }
    }
}

/// Whether the endpoint had closed the connection, or reports that it did not process the request.
fn is_reset(error: &hyper::Error) -> bool {
    let mut source = std::error::Error::source(error);
    while let Some(error) = source {
        if let Some(stream) = error.downcast_ref::<h2::Error>() {
            // GOAWAY names the last stream that was processed. Later streams fail with it as their error.
            let unseen = stream.reason() == Some(h2::Reason::REFUSED_STREAM) || stream.is_go_away();
            return (unseen && stream.is_remote()) || stream.get_io().is_some_and(is_disconnect);
        }
        if let Some(io) = error.downcast_ref::<io::Error>() {
            return is_disconnect(io);
        }
        source = error.source();
    }
    false
}

fn is_disconnect(error: &io::Error) -> bool {
    let kinds = [
        ErrorKind::ConnectionReset,
        ErrorKind::BrokenPipe,
        ErrorKind::UnexpectedEof,
        ErrorKind::ConnectionAborted,
    ];
    kinds.contains(&error.kind())
}
