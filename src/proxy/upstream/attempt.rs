//! One attempt to get a response head from one endpoint, within the timeouts.

mod failure;

use std::borrow::Cow;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use config::action::Scheme;
use config::upstream::Upstream;
use http::header;
use http::response::Parts;
use message::body::{ClientBody, RequestEnd};
use message::deadline::{self, Deadline};
use message::head;
use message::rejection::Rejection;
use message::upload::Upload;
use router::RouteRule;
use telemetry::exchange::Attempts;
use tokio::time::{Instant, timeout_at};
use world::capacity::Owner;

use self::failure::Failure;
use super::Outgoing;
use super::endpoints::{EndpointConstraints, VisitorHash};
use super::give_up::{ClientTerms, FollowUp, ResponseWait, SentRequest};
use super::http1::RequestHead;
use super::pool::{Pool, PooledConnection, Traffic};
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
    pub visitor: Option<VisitorHash>,
    /// With the `Host` that the route sets.
    pub head: RequestHead<'t>,
    /// Completes when the request body has ended or failed.
    pub end: &'t RequestEnd,
    pub client: &'t ClientTerms,
    outgoing: &'t Outgoing,
    /// Set before the attempt that has lost against a hedged one is dropped.
    is_race_over: AtomicBool,
}

impl<'t> AttemptContext<'t> {
    #[inline]
    pub(super) fn new(pool: &'t Pool, outgoing: &'t Outgoing, end: &'t RequestEnd) -> Self {
        // The route's `rewrite.host` is meant for its own upstreams only.
        let host = if let Some(service) = outgoing.auth_service {
            let configured = outgoing.rule.auth_service(service).and_then(|service| service.host.as_ref());
            configured.or(outgoing.request.headers().get(header::HOST))
        } else if outgoing.is_other_provider {
            None
        } else {
            outgoing.rule.host.as_ref()
        };
        let head = RequestHead {
            request: &outgoing.request,
            host,
            proxy_headers: outgoing.proxy_headers.as_ref().map(|headers| (headers, &outgoing.arrival)),
        };

        Self {
            pool,
            rule: &outgoing.rule,
            upstream: &outgoing.upstream,
            traffic: outgoing.traffic,
            owner: &outgoing.owner,
            visitor: outgoing.visitor,
            head,
            end,
            client: &outgoing.client,
            outgoing,
            is_race_over: AtomicBool::new(false),
        }
    }

    pub(super) fn end_race(&self) {
        self.is_race_over.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_race_over(&self) -> bool {
        self.is_race_over.load(Ordering::Relaxed)
    }

    /// Gets a connection before the route's deadline. With `fresh`, it is a new one.
    pub(super) async fn checkout(
        &self,
        fresh: bool,
        constraints: &EndpointConstraints,
    ) -> Result<Box<PooledConnection>, Rejection> {
        let checkout = self.pool.checkout(self.upstream, self.traffic, self.owner, fresh, constraints);
        let Some(deadline) = self.deadline() else { return checkout.await };

        match timeout_at(deadline.at, checkout).await {
            Ok(result) => result,
            Err(_) => Err(Rejection::UpstreamSlow {
                upstream: self.upstream.name.clone(),
                waited: deadline.timeout,
            }),
        }
    }

    /// Makes one attempt on one connection. `begun` is the current time.
    pub(super) async fn attempt(
        &self,
        mut connection: Box<PooledConnection>,
        body: ClientBody,
        begun: Instant,
        attempts: &mut Attempts,
    ) -> AttemptResult {
        // Without a body, the response timeout runs from the start of the attempt.
        let mut deadline = None;
        if self.outgoing.deadline.is_none() && body.is_empty() {
            deadline = Some(self.response_deadline(begun));
        }
        let claim = self.witness_without_deadline(&connection);
        self.start(&mut connection, body, claim.is_some(), begun, attempts)?;

        // If this future is dropped, the guard records that the client gave up.
        let mut wait = ResponseWait { context: self, attempts: &mut *attempts, sent: None };
        let sent = wait.sent.insert(SentRequest { connection, since: begun, claim });
        let result = poll_fn(|cx| {
            if let Poll::Ready(result) =
                sent.connection.poll_head(cx, |interim| self.forward_interim(interim))
            {
                return Poll::Ready(result.map_err(Failure::Broken));
            }
            let timeout = ready!(self.poll_timeout(sent, &mut deadline, cx));
            Poll::Ready(Err(Failure::TimedOut(timeout)))
        })
        .await;
        let mut sent = wait.finish();

        let head = match result {
            Ok(head) => head,
            Err(failure) => return Err(self.record_failure(sent, failure, attempts)),
        };
        if head.may_be_error() {
            self.record_error_response(&mut sent, &head, attempts)?;
        }

        let mut connection = sent.connection;
        if let Some(trace) = &mut attempts.trace {
            trace.attempt_ended(Some(head.parts.status.as_u16()));
        }
        if let Some(upload) = connection.upload() {
            // From now on, a gRPC client may pause its request body without a timeout.
            upload.answered();
        }
        connection.on_response(&head, begun.elapsed());
        Ok((head, connection))
    }

    /// Hands the request to the connection, with the headers that differ between attempts.
    fn start(
        &self,
        connection: &mut PooledConnection,
        body: ClientBody,
        is_witness: bool,
        now: Instant,
        attempts: &mut Attempts,
    ) -> Result<(), Rejection> {
        let upstream = self.upstream;
        let address = Arc::clone(connection.address());
        let mut request = Cow::Borrowed(self.head.request);

        connection.visitor = self.visitor;
        connection.record_attempt(attempts);
        if let Some(trace) = &mut attempts.trace {
            let scheme = if upstream.tls.is_some() { Scheme::Https } else { Scheme::Http };
            trace.attempt(request.to_mut(), scheme, &address.text, address.host_header.as_ref());
        }
        if is_witness {
            deadline::remove_client_timeout(request.to_mut().headers_mut());
        }
        if let Some(name) = &upstream.deadline_header {
            let time_left = match self.deadline() {
                Some(deadline) if !is_witness => deadline.at.saturating_duration_since(now),
                _ => self.route_timeout(),
            };
            head::set_deadline_header(request.to_mut().headers_mut(), name, time_left);
        }

        // The route's `rewrite.host` takes precedence over the client's `Host`, and that over the endpoint's.
        let client_host = if self.traffic.profile().preserves_host(upstream) {
            request.headers().get(header::HOST)
        } else {
            None
        };
        let host = self.head.host.or(client_host).or(address.host_header.as_ref());
        connection.start(&RequestHead { request: &request, host, ..self.head }, body)?;

        // A service that acts without reading the body can still report its cost.
        if matches!(self.client.follow_up, FollowUp::Finish) {
            connection.outlive_upload();
        }
        Ok(())
    }

    fn forward_interim(&self, response: Parts) {
        if let Some(interim) = &self.outgoing.interim {
            interim.forward(response.status, response.headers, &self.rule.edits);
        }
    }

    fn response_timeout(&self) -> Duration {
        self.traffic.profile().response_timeout(self.upstream)
    }

    /// How long the upstream may take if the client is patient.
    pub(super) fn route_timeout(&self) -> Duration {
        self.outgoing.timeout.unwrap_or_else(|| self.response_timeout())
    }

    /// Covers all attempts together. `None`: each attempt gets the upstream's `response_timeout`.
    #[inline]
    fn deadline(&self) -> Option<Deadline> {
        let deadline = self.outgoing.deadline?;
        match self.client.follow_up {
            FollowUp::Finish => Some(self.extended_by_upload(deadline)),
            FollowUp::Cancel | FollowUp::CheckForHang(_) => Some(deadline),
        }
    }

    /// Adds the time of a complete upload to the route's `timeout`, but not to its `total_timeout`.
    fn extended_by_upload(&self, deadline: Deadline) -> Deadline {
        if self.client.upload.result() != Some(Ok(())) {
            return deadline;
        }

        let extended = deadline.timeout + self.client.upload.waits().total(Instant::now());
        let allowed = self.rule.route.total_timeout.map_or(extended, |total| total.min(extended));
        Deadline { at: self.outgoing.arrival.at + allowed, ..deadline }
    }

    fn response_deadline(&self, from: Instant) -> Deadline {
        Deadline::after(from, self.response_timeout())
    }

    /// Returns the length of the timeout once it has expired.
    ///
    /// Without a deadline for all attempts, `deadline` applies. It is set when the request body has been sent.
    /// Until then, the idle timeouts of the body and the connection bound the wait.
    fn poll_timeout(
        &self,
        sent: &mut SentRequest,
        deadline: &mut Option<Deadline>,
        cx: &mut Context<'_>,
    ) -> Poll<Duration> {
        let Deadline { at, timeout } = match self.deadline().or(*deadline) {
            Some(deadline) => deadline,
            // A request that never gets an HTTP/2 stream times out like one without a body.
            None if self.end.poll(cx).is_pending()
                && sent.connection.upload().is_some_and(Upload::is_queued) =>
            {
                self.response_deadline(sent.since)
            }
            None => {
                ready!(self.end.poll(cx));
                if sent.connection.upload().is_some_and(Upload::is_timed_out) {
                    return Poll::Ready(self.traffic.profile().body_idle_timeout(self.upstream));
                }
                *deadline.insert(self.response_deadline(Instant::now()))
            }
        };

        sent.connection.poll_until(at, cx).map(|()| timeout)
    }
}
