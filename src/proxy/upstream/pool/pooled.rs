//! One request's use of a pooled connection or HTTP/2 stream. It reports the outcome to outlier detection.

use std::num::NonZeroU32;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use config::upstream::Protocol;
use gateway_io::fair_semaphore::Permit;
use http::response::Parts;
use http_body::{Body, Frame, SizeHint};
use message::body::{BodyError, ClientBody};
use message::deadline::Deadline;
use message::rejection::{Rejection, UpstreamLimit};
use message::stopwatch::Stopwatch;
use message::upload::Upload;
use telemetry::exchange::Attempts;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;
use world::Stream;
use world::capacity::Owner;

use super::long_lived::LongLivedPermit;
use super::{Acquired, Group, Idle, SendError, Transport};
use crate::upstream::endpoints::outlier::Outcome;
use crate::upstream::endpoints::{Address, Load, Operation, VisitorHash};
use crate::upstream::http1::RequestHead;
use crate::upstream::response_head::ResponseHead;

/// The connection or stream of one request. [`PooledConnection::release`] returns it to the pool. Dropping it
/// closes an HTTP/1.1 connection, or frees an HTTP/2 stream.
#[derive(Debug)]
pub struct PooledConnection {
    transport: Transport,
    group: Arc<Group>,
    load: Load,
    /// Whether it served another request before.
    pub reused: bool,
    /// Set once the request is sent.
    operation: Option<Operation>,
    /// The sender of the request, if the upstream has session affinity.
    pub visitor: Option<VisitorHash>,
    /// `None` until there is something to record, which a short response never has.
    pub reader: Option<Box<BodyReader>>,
    /// Time until the response head, once it has arrived.
    waited_us: Option<NonZeroU32>,
    is_reported: bool,
    /// The response is a stream.
    is_stream: bool,
    slot: Slot,
}

/// How the client may make the response body fail.
#[derive(Clone, Copy, Debug, Default)]
pub struct BodyReader {
    /// Its own deadline, at which the endpoint may abort the body.
    pub deadline: Option<Deadline>,
    /// Runs while the body waits for the client to read.
    pub stalls: Stopwatch,
}

/// The limit that a connection counts against.
#[derive(Debug)]
enum Slot {
    Request { _permit: Permit<Owner> },
    LongLived { _permit: Box<LongLivedPermit> },
}

/// See [`PooledConnection::outlive_timeout`].
pub(crate) struct LatePermit {
    _permit: Option<Permit<Owner>>,
}

impl PooledConnection {
    /// Boxed, because it is part of the response, which is moved many times on its way to the client.
    pub(super) fn new(
        group: Arc<Group>,
        address: Arc<Address>,
        acquired: Acquired,
        permit: Permit<Owner>,
    ) -> Box<Self> {
        let load = Load::new(address);
        Box::new(Self {
            transport: acquired.transport,
            group,
            load,
            reused: acquired.is_reused,
            operation: None,
            visitor: None,
            reader: None,
            waited_us: None,
            is_reported: false,
            is_stream: false,
            slot: Slot::Request { _permit: permit },
        })
    }

    pub fn address(&self) -> &Arc<Address> {
        self.load.address()
    }

    /// Records an attempt on this connection.
    pub fn record_attempt(&self, attempts: &mut Attempts) {
        attempts.count += 1;
        attempts.endpoint = Some(Arc::clone(&self.address().text));
    }

    pub fn protocol(&self) -> Protocol {
        self.group.upstream.protocol
    }

    /// The state of the request body on an HTTP/2 connection.
    pub(crate) fn upload(&self) -> Option<&Upload> {
        self.transport.upload()
    }

    /// Begins to send a request.
    pub(crate) fn start(&mut self, head: &RequestHead<'_>, body: ClientBody) -> Result<(), Rejection> {
        self.operation = Some(Operation::of(head.request));
        let started = self.transport.start(head, body, self.group.upstream.tls.is_some());
        started.ok_or(Rejection::Internal { why: "the endpoint's host is not a valid URI authority" })
    }

    /// Makes an HTTP/1.1 connection wait for the response even if the request body fails.
    pub(crate) fn outlive_upload(&mut self) {
        if let Transport::Http1(connection) = &mut self.transport {
            connection.client.outlive_upload();
        }
    }

    /// Polls for the response head. `on_interim` gets the 1xx responses before it.
    pub(crate) fn poll_head(
        &mut self,
        cx: &mut Context<'_>,
        on_interim: impl FnMut(Parts),
    ) -> Poll<Result<ResponseHead, SendError>> {
        self.transport.poll_head(cx, on_interim)
    }

    /// Ready once `deadline` has passed.
    pub(crate) fn poll_until(&mut self, deadline: Instant, cx: &mut Context<'_>) -> Poll<()> {
        self.transport.poll_until(deadline, cx)
    }

    /// After a 101 response: the stream, and the first bytes of the new protocol. `None` for HTTP/2.
    pub(crate) fn take_upgraded(&mut self) -> Option<(Box<dyn Stream>, Bytes)> {
        let Transport::Http1(connection) = std::mem::replace(&mut self.transport, Transport::Upgraded) else {
            return None;
        };
        Some(connection.client.into_upgraded())
    }

    /// Lets the response use a large buffer, or over HTTP/2 a large window, from `owner`'s share.
    #[inline]
    pub(crate) fn allow_large_reads(&mut self, owner: &Owner) {
        match (&mut self.transport, &self.group.large_reads) {
            (Transport::Http1(connection), Some(permits)) => {
                connection.client.allow_large_reads(permits, owner)
            }
            (Transport::Http2(stream), _) => stream.allow_window_growth(owner),
            _ => {}
        }
    }

    /// Moves an HTTP/1.1 connection from `connections_max` to `long_lived_max`. If the owner has no share
    /// left there, the connection stays where it is.
    ///
    /// # Errors
    /// [`Rejection::UpstreamFull`] if it stays, and less than a quarter of `connections_max` is free.
    pub fn make_long_lived(&mut self, owner: &Owner) -> Result<(), Rejection> {
        self.is_stream = true;
        if matches!(self.transport, Transport::Http2(_)) {
            return Ok(());
        }

        if let Some(permit) = self.group.long_lived.try_acquire(owner) {
            self.slot = Slot::LongLived { _permit: Box::new(permit) };
        } else if self.group.permits.available_permits() < self.group.connections_max / 4 {
            return Err(Rejection::UpstreamFull {
                what: "too many open streams to the upstream",
                limit: UpstreamLimit::LongLivedMax,
            });
        }
        Ok(())
    }

    /// The permission to keep this request open without its client. `None`: the pool needs the connection.
    pub fn witness_permit(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.group.witnesses).try_acquire_owned().ok()
    }

    /// The permission to keep this request open after its timeout, within `owner`'s share. An HTTP/1.1
    /// connection moves to `long_lived_max` if it can. `None`: the pool needs the connection.
    pub(crate) fn outlive_timeout(&mut self, owner: &Owner) -> Option<LatePermit> {
        if matches!(self.transport, Transport::Http1(_))
            && let Some(permit) = self.group.long_lived.try_acquire(owner)
        {
            self.slot = Slot::LongLived { _permit: Box::new(permit) };
            return Some(LatePermit { _permit: None });
        }
        Some(LatePermit { _permit: Some(self.group.late_writes.try_acquire_share(owner)?) })
    }

    /// The client gave up before the response.
    pub fn on_client_abort(&self, waited: Duration) {
        if self.is_reported {
            return;
        }
        let Some(Operation { path, .. }) = self.operation else { return };

        let now = self.group.world.clock.boot();
        self.group.endpoints.record_abandoned(self.address(), path, waited, now);
    }

    /// Whether a response timeout is due to the endpoint rather than to the request.
    pub fn is_hanging(&self, waited: Duration) -> bool {
        let now = self.group.world.clock.boot();
        self.operation.is_some_and(|it| self.group.endpoints.is_hanging(self.address(), it.path, waited, now))
    }

    /// Credits the retry budget for a new request.
    pub fn earn_retry(&self) {
        self.group.endpoints.earn_retry();
    }

    /// Records the response head. A failure status counts against the endpoint immediately.
    pub fn on_response(&mut self, head: &ResponseHead, waited: Duration) {
        self.waited_us = NonZeroU32::new(u32::try_from(waited.as_micros()).unwrap_or(u32::MAX).max(1));
        self.load.on_response();
        if head.is_failure() {
            self.record_error("the server responded with an error status. Read its log");
            self.report(Outcome::Failed);
        }
    }

    /// The client has caused an error response, which then counts neither for nor against the endpoint.
    pub fn ignore_outcome(&mut self) {
        self.is_reported = true;
    }

    /// Whether the response head is a failure, or an error that the client has caused.
    pub fn has_failed(&self) -> bool {
        self.is_reported
    }

    /// Records a failure that is the endpoint's fault.
    pub fn report_failure(&mut self) {
        self.report(Outcome::Failed);
    }

    /// Keeps the reason for a failure as the endpoint's last error.
    #[cold]
    pub fn record_error(&self, message: &str) {
        self.address().record_error(message, self.group.world.clock.boot());
    }

    /// Reports the outcome, at most once per request.
    fn report(&mut self, outcome: Outcome) {
        if self.is_reported {
            return;
        }
        self.is_reported = true;

        let now = self.group.world.clock.boot();
        if let (Outcome::Good, Some(operation)) = (outcome, self.operation) {
            self.address().clear_suspicion(operation, now);
        }
        self.group.endpoints.record_request(
            self.load.address(),
            self.operation.map(|operation| operation.path),
            self.visitor,
            outcome,
            self.waited_us,
            now,
        );
    }

    /// Returns an unused connection to the pool.
    pub(super) fn put_back(mut self) {
        self.is_reported = true;
        self.release();
    }

    /// Returns the connection to the pool after a complete exchange, or closes it if it cannot be reused.
    pub fn release(mut self) {
        self.report(Outcome::Good);

        let Self { transport, group, load, is_stream, slot, .. } = self;
        let Transport::Http1(mut connection) = transport else { return };
        let now = Instant::now();
        // `finish` returns whether the connection can take another request.
        if connection.client.finish() && now < connection.retires_at {
            let mut idle = group.idle.lock();
            idle.push_back(Idle {
                connection,
                address: load.address().id,
                since: now,
                follows_stream: is_stream,
            });
            // Any other connection already counts against `connections_max`.
            if matches!(slot, Slot::LongLived { .. }) {
                group.make_room(&mut idle);
            }
        }
    }
}

/// The body of the response.
impl Body for PooledConnection {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        Pin::new(&mut self.transport).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.transport.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.transport.size_hint()
    }
}
