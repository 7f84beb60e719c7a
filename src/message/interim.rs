//! Forwards interim responses (1xx), such as `103 Early Hints`, to the client.
//!
//! Only those of HTTP/1.1 upstreams: hyper's HTTP/2 client drops them.

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use futures_util::task::AtomicWaker;
use http::header::{self, HeaderMap};
use http::{Response, StatusCode};
use parking_lot::Mutex;

use super::edits::RouteEdits;
use super::head;

/// Interim responses of one request that are waiting to be sent.
#[derive(Debug, Default)]
pub struct Interim {
    waiting: Mutex<Vec<Response<()>>>,
    /// Spares the usual request, which has no interim response, the lock.
    has_waiting: AtomicBool,
    /// Whether the request body may queue a response. Only the body can be polled by another task than
    /// `task`.
    is_shared: AtomicBool,
    task: AtomicWaker,
}

impl Interim {
    /// Further ones are dropped.
    const WAITING_MAX: usize = 8;

    /// Queues an interim response of the upstream. Call it from the future that [`Self::poll_response`]
    /// polls.
    pub fn forward(&self, status: StatusCode, mut headers: HeaderMap, edits: &RouteEdits) {
        // The gateway itself sends `100 Continue` to the client.
        if status == StatusCode::CONTINUE {
            return;
        }
        head::strip_hop_by_hop(&mut headers);
        head::remove_forged_sessions(&mut headers);
        headers.remove(header::CONTENT_LENGTH);
        edits.response.remove(&mut headers);
        self.enqueue(status, headers);
    }

    /// A handle for [`Self::send_continue`]. Take it before the response is first polled.
    pub(crate) fn share_with_body(self: &Arc<Self>) -> Arc<Self> {
        self.is_shared.store(true, Ordering::Relaxed);
        Arc::clone(self)
    }

    /// Sends `100 Continue` to an HTTP/2 client. For HTTP/1.1, hyper does it.
    pub(crate) fn send_continue(&self) {
        self.enqueue(StatusCode::CONTINUE, HeaderMap::new());
    }

    fn enqueue(&self, status: StatusCode, headers: HeaderMap) {
        let mut response = Response::new(());
        *response.status_mut() = status;
        *response.headers_mut() = headers;
        let mut waiting = self.waiting.lock();
        if waiting.len() < Self::WAITING_MAX {
            waiting.push(response);
            self.has_waiting.store(true, Ordering::Release);
            self.task.wake();
        }
    }

    /// Polls the response, and first passes waiting interim responses to `send`.
    pub fn poll_response<F: Future>(
        &self,
        response: Pin<&mut F>,
        cx: &mut Context<'_>,
        send: impl FnMut(Response<()>),
    ) -> Poll<F::Output> {
        if self.is_shared.load(Ordering::Relaxed) {
            self.task.register(cx.waker());
        }
        let polled = response.poll(cx);

        if self.has_waiting.load(Ordering::Acquire) {
            let mut waiting = self.waiting.lock();
            self.has_waiting.store(false, Ordering::Relaxed);
            waiting.drain(..).for_each(send);
        }
        polled
    }
}
