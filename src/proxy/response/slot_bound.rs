//! A response body that is cut off when the node loses the request's concurrency slot.
//!
//! A task does the cutting, because a body is not polled while its client does not read. The upstream request
//! must end all the same, before another node gets the slot.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use message::body::BodyError;
use parking_lot::Mutex;
use tokio::task::AbortHandle;
use world::BoxFuture;

#[derive(Debug)]
pub(super) struct SlotBoundBody<B> {
    shared: Arc<Mutex<Shared<B>>>,
    watcher: AbortHandle,
}

#[derive(Debug)]
struct Shared<B> {
    /// `None`: the slot has expired.
    source: Option<B>,
    reader: Option<Waker>,
}

impl<B: Send + 'static> SlotBoundBody<B> {
    pub(super) fn new(source: B, expiry: BoxFuture<'static, ()>) -> Self {
        let shared = Arc::new(Mutex::new(Shared { source: Some(source), reader: None }));
        // Weak, so that dropping the body closes the upstream request without waiting for the task.
        let watched = Arc::downgrade(&shared);
        let watcher = tokio::spawn(async move {
            expiry.await;
            let Some(shared) = watched.upgrade() else { return };
            let mut shared = shared.lock();
            shared.source = None;
            if let Some(reader) = shared.reader.take() {
                reader.wake();
            }
        });
        Self { shared, watcher: watcher.abort_handle() }
    }

    pub(super) fn has_expired(&self) -> bool {
        self.shared.lock().source.is_none()
    }
}

impl<B> Drop for SlotBoundBody<B> {
    fn drop(&mut self) {
        self.watcher.abort();
    }
}

impl<B: Body<Data = Bytes, Error = BodyError> + Unpin> Body for SlotBoundBody<B> {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let mut shared = self.shared.lock();
        let Some(source) = &mut shared.source else { return Poll::Ready(Some(Err(BodyError::Broken))) };
        let next = Pin::new(source).poll_frame(cx);
        if next.is_pending() {
            shared.reader = Some(cx.waker().clone());
        }
        next
    }

    fn is_end_stream(&self) -> bool {
        self.shared.lock().source.as_ref().is_some_and(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.shared.lock().source.as_ref().map_or_default(Body::size_hint)
    }
}
