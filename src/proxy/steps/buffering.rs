//! Reads a request body into memory, for the steps that need all of it, and inspects a large one off the worker thread.

use bytes::Bytes;
use http_body::Body;
use http_body_util::BodyExt;
use llm::buffer::{BodyBuffer, BufferBudget};
use message::body::{BodyError, ClientBody};
use message::rejection::Rejection;

use super::{Authenticated, Routed, StepServices, owner_of};

impl Authenticated {
    /// Runs `work` within the caller's share of the CPU pool. Boxed, so that it does not enlarge the future of every request.
    pub(super) fn off_worker<'s, T: Send + 'static>(
        &self,
        services: &'s StepServices,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> world::BoxFuture<'s, Result<T, Rejection>> {
        let owner = owner_of(self.identity.as_deref(), &self.limited.routed.rule);
        Box::pin(async move {
            let result = services.cpu.run(&services.world, &owner, work).await;
            result.map_err(|_| Rejection::Overloaded {
                what: "too many large bodies are waiting for inspection",
            })
        })
    }

    /// Takes the body from the request. If it exceeds `bytes_max`, or the caller's share of `buffers` (`overloaded`), the
    /// inner result is that rejection, and the request can still be forwarded with its whole body.
    pub(super) async fn buffer_body(
        &mut self,
        bytes_max: u64,
        buffers: &BufferBudget,
        overloaded: Rejection,
    ) -> Result<Result<BodyBuffer, Rejection>, BodyError> {
        let Routed { received, rule, .. } = &mut self.limited.routed;
        if received.declared_bytes() > bytes_max {
            return Ok(Err(Rejection::BodyTooLarge { bytes_max }));
        }
        let mut body = received.take_body();
        let expected_bytes = body.size_hint().exact().unwrap_or(bytes_max);
        let mut buffer = buffers.buffer(owner_of(self.identity.as_deref(), rule), expected_bytes as usize);
        while let Some(data) = next_data(&mut body).await? {
            let is_too_large = (buffer.as_ref().len() + data.len()) as u64 > bytes_max;
            if is_too_large || buffer.push(&data).is_err() {
                *received.body_mut() = body.preceded_by(vec![buffer.finish(Vec::new()), data]);
                return Ok(Err(if is_too_large {
                    Rejection::BodyTooLarge { bytes_max }
                } else {
                    overloaded
                }));
            }
        }
        Ok(Ok(buffer))
    }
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
