//! Reads a request body into memory, for the steps that need all of it, and inspects a large one off the
//! worker thread.
//!
//! The first step that needs the body reads it. It stays in the request, where later steps and the upstream
//! share it.

use bytes::Bytes;
use http::header::{CONTENT_TYPE, HeaderMap};
use http_body::Body;
use http_body_util::BodyExt;
use message::body::{BodyError, ClientBody};
use message::body_buffer::{BodyBuffer, BufferBudget};
use message::grpc;
use message::received::Received;
use message::rejection::Rejection;
use world::capacity::Owner;

use super::{Authenticated, Routed, StepServices, owner_of};

/// The largest body that `request_buffering` holds. A caller's share of the budget has room for three.
const REQUEST_BYTES_MAX: u64 = 64 << 20;
/// A body of this size that arrives in one piece needs no buffer.
const UNBUFFERED_BYTES_MAX: u64 = 16 << 10;
pub(super) const OVERLOADED: Rejection =
    Rejection::Overloaded { what: "too many buffered bodies are in memory" };

/// The result of reading a request body into memory.
pub(super) enum Buffered<T> {
    Whole(T),
    /// The body exceeds its size limit or the caller's share of memory. The request keeps its whole body, and
    /// can still be forwarded.
    OverLimit(Rejection),
}

impl Authenticated {
    /// Whether the route has a contract, a meter, `request_buffering`, or an expression that reads the body.
    #[inline]
    pub fn may_read_body(&self) -> bool {
        let rule = &self.limited.routed.rule;
        rule.contract.is_some()
            || rule.meter.is_some()
            || rule.route.request_buffering
            || rule.expressions.as_deref().is_some_and(|expressions| expressions.json_bytes_max().is_some())
    }

    /// See [`off_worker`].
    pub(super) fn off_worker<'s, T: Send + 'static>(
        &self,
        services: &'s StepServices,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> world::BoxFuture<'s, Result<T, Rejection>> {
        let owner = owner_of(self.identity.as_deref(), &self.limited.routed);
        off_worker(services, owner, work)
    }

    /// With `request_buffering`, reads the whole body, so that a slow client does not occupy the upstream,
    /// and gives it a `Content-Length`.
    pub(super) async fn buffer_for_upstream(
        &mut self,
        services: &StepServices,
        buffers: &BufferBudget,
    ) -> Result<(), Rejection> {
        let Routed { received, rule, .. } = &mut self.limited.routed;
        if !rule.route.request_buffering || received.body_mut().is_in_memory() {
            return Ok(());
        }
        // These clients may wait for a response before they finish their stream.
        if received.protocol().is_some() || is_rpc_stream(received.headers()) {
            return Ok(());
        }

        let has_length = received.declared_bytes() > 0;
        let buffered = self.buffer_body(REQUEST_BYTES_MAX, buffers, OVERLOADED).await?;

        let Routed { received, rule, .. } = &mut self.limited.routed;
        match buffered {
            Buffered::Whole(buffer) => received.replace_body(buffer.finish(Vec::new())),
            // The upstream receives the same request either way.
            Buffered::OverLimit(_) if has_length => {}
            Buffered::OverLimit(Rejection::BodyTooLarge { bytes_max }) => {
                if let Some(suppressed) = buffers.oversize_warning(services.world.clock.boot()) {
                    tracing::warn!(
                        route = rule.route.name.as_str(),
                        bytes_max,
                        suppressed,
                        "a request body exceeds the buffer of `request_buffering`, and is forwarded without \
                         a Content-Length; if the upstream requires one, set the route's `body_bytes_max` to \
                         64MiB or less"
                    );
                }
            }
            Buffered::OverLimit(overloaded) => return Err(overloaded),
        }
        Ok(())
    }

    /// See [`read_whole`].
    pub(super) async fn read_whole(
        &mut self,
        bytes_max: u64,
        buffers: &BufferBudget,
    ) -> Result<Buffered<Bytes>, BodyError> {
        let owner = owner_of(self.identity.as_deref(), &self.limited.routed);
        read_whole(&mut self.limited.routed.received, owner, bytes_max, buffers).await
    }

    /// Moves the request's body into a buffer that can be edited. `overloaded` is the rejection for a caller
    /// that has used up its share of `buffers`.
    pub(super) async fn buffer_body(
        &mut self,
        bytes_max: u64,
        buffers: &BufferBudget,
        overloaded: Rejection,
    ) -> Result<Buffered<BodyBuffer>, Rejection> {
        let owner = owner_of(self.identity.as_deref(), &self.limited.routed);
        let received = &mut self.limited.routed.received;
        if let Some(body) = received.body_mut().in_memory()
            && body.len() as u64 <= bytes_max
        {
            drop(received.take_body());
            return buffers.adopt(owner, body).map(Buffered::Whole).map_err(|_| overloaded);
        }
        Ok(fill_buffer(received, owner, bytes_max, buffers, overloaded).await?)
    }
}

/// Runs `work` within the owner's share of the CPU pool. Boxed, so that it does not enlarge the future
/// of every request.
pub(super) fn off_worker<T: Send + 'static>(
    services: &StepServices,
    owner: Owner,
    work: impl FnOnce() -> T + Send + 'static,
) -> world::BoxFuture<'_, Result<T, Rejection>> {
    Box::pin(async move {
        let result = services.cpu.run(&services.world, &owner, work).await;
        result.map_err(|_| Rejection::Overloaded { what: "too many large bodies are waiting for inspection" })
    })
}

/// Reads the body unless it is too large. Either way, the request can still be forwarded with all of it.
pub(super) async fn read_whole(
    received: &mut Received,
    owner: Owner,
    bytes_max: u64,
    buffers: &BufferBudget,
) -> Result<Buffered<Bytes>, BodyError> {
    if let Some(body) = received.body_mut().in_memory() {
        if body.len() as u64 > bytes_max {
            return Ok(Buffered::OverLimit(Rejection::BodyTooLarge { bytes_max }));
        }
        return Ok(Buffered::Whole(body));
    }

    // A small body that arrives in one piece needs no buffer.
    let declared_bytes = received.declared_bytes();
    if (1..=UNBUFFERED_BYTES_MAX.min(bytes_max)).contains(&declared_bytes) {
        let mut body = received.take_body();
        let first = next_data(&mut body).await?.unwrap_or_default();
        if first.len() as u64 == declared_bytes && body.is_empty() {
            *received.body_mut() = ClientBody::from_bytes(first.clone());
            return Ok(Buffered::Whole(first));
        }
        *received.body_mut() = body.preceded_by(vec![first]);
    }

    match fill_buffer(received, owner, bytes_max, buffers, OVERLOADED).await? {
        Buffered::Whole(buffer) => {
            let body = buffer.finish(Vec::new());
            received.replace_body(body.clone());
            Ok(Buffered::Whole(body))
        }
        Buffered::OverLimit(rejection) => Ok(Buffered::OverLimit(rejection)),
    }
}

async fn fill_buffer(
    received: &mut Received,
    owner: Owner,
    bytes_max: u64,
    buffers: &BufferBudget,
    overloaded: Rejection,
) -> Result<Buffered<BodyBuffer>, BodyError> {
    if received.declared_bytes() > bytes_max {
        return Ok(Buffered::OverLimit(Rejection::BodyTooLarge { bytes_max }));
    }

    let mut body = received.take_body();
    let expected_bytes = body.size_hint().exact().unwrap_or(bytes_max);
    let mut buffer = buffers.buffer(owner, expected_bytes as usize);

    while let Some(data) = next_data(&mut body).await? {
        let is_too_large = (buffer.as_ref().len() + data.len()) as u64 > bytes_max;
        if is_too_large || buffer.push(&data).is_err() {
            // Put back what has been read.
            *received.body_mut() = body.preceded_by(vec![buffer.finish(Vec::new()), data]);
            let rejection = if is_too_large { Rejection::BodyTooLarge { bytes_max } } else { overloaded };
            return Ok(Buffered::OverLimit(rejection));
        }
    }
    Ok(Buffered::Whole(buffer))
}

/// Whether a request is a gRPC call, or a streaming call of the Connect protocol.
pub(super) fn is_rpc_stream(headers: &HeaderMap) -> bool {
    grpc::content_type(headers).is_some()
        || headers.get(CONTENT_TYPE).is_some_and(|it| it.as_bytes().starts_with(b"application/connect+"))
}

/// The next piece of `body`, or `None` at its end. Trailers are discarded.
pub(super) async fn next_data(body: &mut ClientBody) -> Result<Option<Bytes>, BodyError> {
    while let Some(frame) = body.frame().await {
        if let Ok(data) = frame?.into_data() {
            return Ok(Some(data));
        }
    }
    Ok(None)
}
