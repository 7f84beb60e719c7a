//! One request's use of a pooled connection or HTTP/2 stream. It reports the outcome to outlier detection.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use config::upstream::Protocol;
use futures_util::future::Either;
use gateway_io::fair_semaphore::Permit;
use http::{HeaderValue, Request, Response, StatusCode, Version};
use hyper::body::Incoming;
use hyper::client::conn::TrySendError;
use router::message::body::{ClientBody, RequestEnd};
use router::message::grpc;
use router::message::upload::Upload;
use router::rejection::Rejection;
use telemetry::exchange::Attempts;
use tokio::time::Instant;
use world::capacity::Owner;

use super::long_lived::LongLivedPermit;
use super::{Group, Idle, Transport};
use crate::upstream::endpoints::outlier::Outcome;
use crate::upstream::endpoints::{Address, Load, PathHash};

/// The connection or stream of one request. [`PooledConnection::release`] returns it to the pool. Dropping it closes an
/// HTTP/1.1 connection, or frees an HTTP/2 stream.
#[derive(Debug)]
pub struct PooledConnection {
    wire: Transport,
    group: Arc<Group>,
    load: Load,
    /// Whether it served another request before.
    pub reused: bool,
    /// The path of the request, once it is sent.
    path: Option<PathHash>,
    /// Time until the response head, once it has arrived.
    waited_us: Option<NonZeroU32>,
    is_reported: bool,
    /// The connection must not be reused.
    is_last: bool,
    /// The response is a stream.
    is_stream: bool,
    slot: Slot,
}

/// The limit that a connection counts against.
#[derive(Debug)]
enum Slot {
    Request { _permit: Permit<Owner> },
    LongLived { _permit: Box<LongLivedPermit> },
}

impl PooledConnection {
    /// Boxed, because it is part of the response, which is moved many times on its way to the client.
    ///
    /// - `reused`: whether the connection served another request before.
    pub(super) fn new(
        group: Arc<Group>,
        address: Arc<Address>,
        (wire, reused): (Transport, bool),
        permit: Permit<Owner>,
    ) -> Box<Self> {
        let load = Load::new(address);
        Box::new(Self {
            wire,
            group,
            load,
            reused,
            path: None,
            waited_us: None,
            is_reported: false,
            is_last: false,
            is_stream: false,
            slot: Slot::Request { _permit: permit },
        })
    }

    pub fn address(&self) -> &Arc<Address> {
        self.load.address()
    }

    /// Records an attempt on this connection.
    pub fn count(&self, attempts: &mut Attempts) {
        attempts.count += 1;
        attempts.endpoint = Some(Arc::clone(&self.address().text));
    }

    /// The endpoint's `Host` header.
    pub fn host(&self) -> Option<HeaderValue> {
        self.address().host_header.clone()
    }

    /// The HTTP version, and whether the connection uses TLS.
    pub fn protocol(&self) -> (Protocol, bool) {
        (self.group.upstream.protocol, self.group.upstream.tls.is_some())
    }

    /// The state of the request body on an HTTP/2 connection.
    pub(crate) fn upload(&self) -> Option<&Upload> {
        match &self.wire {
            Transport::Http1(_) => None,
            Transport::Http2(place) => Some(&place.upload),
        }
    }

    /// Sends a request and returns the response head.
    pub fn send(
        &mut self,
        request: Request<ClientBody>,
    ) -> impl Future<Output = Result<Response<Incoming>, TrySendError<Request<ClientBody>>>> + use<> {
        self.path = Some(PathHash::of(request.uri().path()));
        self.wire.send(request)
    }

    /// Closes the connection after the response, because the request has changed its state (NTLM, Negotiate).
    pub fn is_last(&mut self) {
        self.is_last = true;
    }

    /// Moves an HTTP/1.1 connection from `connections_max` to `long_lived_max`. If the owner has no share left
    /// there, the connection stays where it is.
    ///
    /// # Errors
    /// [`Rejection::Overloaded`] if it stays, and less than a quarter of `connections_max` is free.
    pub fn make_long_lived(&mut self, owner: &Owner) -> Result<(), Rejection> {
        self.is_stream = true;
        if matches!(self.wire, Transport::Http2(_)) {
            return Ok(());
        }
        if let Some(permit) = self.group.long_lived.try_acquire(owner) {
            self.slot = Slot::LongLived { _permit: Box::new(permit) };
        } else if self.group.permits.available_permits() < self.group.connections_max() / 4 {
            return Err(Rejection::Overloaded { what: "too many open streams to the upstream" });
        }
        Ok(())
    }

    /// The client disconnected before the response.
    fn on_client_abort(&self, waited: Duration) {
        if let Some(path) = self.path.filter(|_| !self.is_reported) {
            self.group.endpoints.record_abandoned(
                self.address(),
                path,
                waited,
                self.group.world.clock.boot(),
            );
        }
    }

    /// Whether a response timeout is due to the endpoint rather than to the request.
    pub fn is_hanging(&self, waited: Duration) -> bool {
        let now = self.group.world.clock.boot();
        self.path.is_some_and(|path| self.group.endpoints.is_hanging(self.address(), path, waited, now))
    }

    /// Credits the retry budget for a new request.
    pub fn earn_retry(&self) {
        self.group.endpoints.earn_retry();
    }

    /// Records the response head. A failure status counts against the endpoint immediately.
    pub fn on_response<B>(&mut self, response: &Response<B>, waited: Duration) {
        self.waited_us = NonZeroU32::new(u32::try_from(waited.as_micros()).unwrap_or(u32::MAX).max(1));
        self.load.is_answered();
        // hyper would continue in HTTP/1.0, which has no chunked encoding, and would drop a body of unknown
        // length.
        self.is_last |= response.version() == Version::HTTP_10;
        if is_failure(response) {
            self.report(Outcome::Failed);
        }
    }

    /// Whether [`PooledConnection::on_response`] has recorded a failure.
    pub fn has_failed(&self) -> bool {
        self.is_reported
    }

    /// Records a failure that is the endpoint's fault.
    pub fn failed(&mut self) {
        self.report(Outcome::Failed);
    }

    /// Reports the outcome, at most once per request.
    fn report(&mut self, outcome: Outcome) {
        if !std::mem::replace(&mut self.is_reported, true) {
            self.group.endpoints.record_request(
                self.load.address(),
                self.path,
                outcome,
                self.waited_us,
                self.group.world.clock.boot(),
            );
        }
    }

    /// Returns an unused connection to the pool.
    pub(super) fn put_back(mut self) {
        self.is_reported = true;
        self.release();
    }

    /// Returns the connection to the pool after a complete exchange, or closes it if it cannot be reused.
    pub fn release(mut self) {
        self.report(Outcome::Good);
        let Self { wire, group, load, is_last, is_stream, slot, .. } = self;
        let Transport::Http1(link) = wire else { return };
        let now = Instant::now();
        if !is_last && link.sender.is_ready() && group.is_young(&link, now) {
            let mut idle = group.idle.lock();
            idle.push_back(Idle { link, address: load.address().id, since: now, follows_stream: is_stream });
            drop(slot);
            group.make_room(&mut idle);
        }
    }
}

impl Transport {
    /// Sends a request and returns the response head.
    pub(super) fn send(
        &mut self,
        request: Request<ClientBody>,
    ) -> impl Future<Output = Result<Response<Incoming>, TrySendError<Request<ClientBody>>>> + use<> {
        match self {
            Self::Http1(link) => Either::Left(link.sender.try_send_request(request)),
            Self::Http2(place) => Either::Right(place.send(request)),
        }
    }
}

/// Guards the wait for a response head. If it is dropped early, the client has disconnected.
pub struct ResponseWait<'w> {
    lease: &'w PooledConnection,
    end: &'w RequestEnd,
    since: Instant,
}

impl<'w> ResponseWait<'w> {
    /// A client that disconnects before `end`, the end of its request, does not count against the endpoint.
    pub fn begin(lease: &'w PooledConnection, end: &'w RequestEnd, since: Instant) -> Self {
        Self { lease, end, since }
    }

    /// The wait ended with a response, an error or a timeout.
    pub fn ended(self) {
        std::mem::forget(self);
    }
}

impl Drop for ResponseWait<'_> {
    fn drop(&mut self) {
        if self.end.result() == Some(Ok(())) {
            self.lease.on_client_abort(self.since.elapsed());
        }
    }
}

/// Whether a response indicates a failure of the endpoint, so that another one may succeed.
pub fn is_failure<B>(response: &Response<B>) -> bool {
    let status = response.status();
    let is_error = status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED;
    // Only a gRPC call that fails immediately has its status in the head. 14 is UNAVAILABLE.
    is_error || response.headers().get(grpc::GRPC_STATUS).is_some_and(|code| code == "14")
}
