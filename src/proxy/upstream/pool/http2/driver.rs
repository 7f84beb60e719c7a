//! The task of one HTTP/2 upstream connection: it opens the streams, and runs h2.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::poll_immediate;
use h2::client::{ResponseFuture, SendRequest};
use http::Request;
use http_body::Body;
use message::body::ClientBody;
use message::flow_control::{FlowControlled, Windows};
use message::upload::Upload;
use tokio::sync::{Semaphore, mpsc, oneshot};
use world::Stream;
use world::capacity::Owner;

use super::{Http2Error, request};
use crate::http2_ping::Pings;

pub(super) type H2Connection = h2::client::Connection<FlowControlled<Box<dyn Stream>, Owner>>;

/// What the task publishes about its connection.
#[derive(Debug)]
pub(super) struct Status {
    /// No new stream can be opened. Open streams may continue.
    pub is_closed: AtomicBool,
    /// It was closed because the endpoint did not respond to a ping.
    pub is_unresponsive: AtomicBool,
    /// The endpoint's SETTINGS_MAX_CONCURRENT_STREAMS, as far as it is known.
    pub peer_streams_max: AtomicUsize,
}

/// A request that waits for its stream.
pub(super) struct QueuedRequest {
    pub request: Request<ClientBody>,
    pub upload: Arc<Upload>,
    /// Closed when the response is no longer needed.
    pub cancelled: oneshot::Receiver<!>,
    pub reply: oneshot::Sender<Result<ResponseFuture, Http2Error>>,
}

/// Opens one stream after another. While the endpoint has no free stream, requests stay in `queue`. So one that
/// is cancelled meanwhile is never sent, and one whose connection closes can be sent on another.
pub(super) async fn open_streams(
    mut sender: SendRequest<Bytes>,
    mut queue: mpsc::UnboundedReceiver<QueuedRequest>,
    idle_timeout: Duration,
) {
    while let Some(QueuedRequest { request, upload, cancelled, reply }) = queue.recv().await {
        if reply.is_closed() {
            continue;
        }

        let (head, body) = request::split(request);
        if let Err(error) = poll_fn(|cx| sender.poll_ready(cx)).await {
            let _ = reply.send(Err(Http2Error::Unsent(error, body)));
            continue;
        }

        let opening = async {
            let stream = sender.send_request(head, body.is_end_stream())?;
            poll_fn(|cx| sender.poll_ready(cx)).await.map(|()| stream)
        };
        let (response, to_upstream) = match opening.await {
            Ok(stream) => stream,
            Err(error) => {
                let _ = reply.send(Err(Http2Error::Broken(error)));
                continue;
            }
        };
        upload.opened();

        // If the request was cancelled meanwhile, h2 resets the stream as its handles are dropped.
        if reply.send(Ok(response)).is_ok() && !body.is_end_stream() {
            // A small body is usually complete, and then needs no task.
            let mut sending =
                Box::pin(request::send_body(body, to_upstream, upload, cancelled, idle_timeout));
            if poll_immediate(&mut sending).await.is_none() {
                tokio::spawn(sending);
            }
        }
    }
}

/// The state of [`Driver::run`].
pub(super) struct Driver {
    pub connection: H2Connection,
    /// Sends nothing, but tells whether the connection still takes requests.
    pub sender: SendRequest<Bytes>,
    pub windows: Windows<Owner>,
    pub pings: Pings,
    /// Has `streams_max` permits while no request is in progress.
    pub streams: Arc<Semaphore>,
    pub streams_max: usize,
    pub status: Arc<Status>,
}

impl Driver {
    /// Runs until the connection closes. Its streams then get the error.
    pub async fn run(mut self) {
        poll_fn(|cx| {
            loop {
                if self.connection.poll_unpin(cx).is_ready() {
                    return Poll::Ready(());
                }
                match self.windows.poll_resize(cx) {
                    Poll::Ready(Ok(bytes)) => self.connection.set_target_window_size(bytes),
                    Poll::Ready(Err(_)) => return Poll::Ready(()),
                    Poll::Pending => break,
                }
            }

            let status = &self.status;
            status.peer_streams_max.store(self.connection.max_concurrent_send_streams(), Ordering::Relaxed);
            if matches!(self.sender.poll_ready(cx), Poll::Ready(Err(_))) {
                status.is_closed.store(true, Ordering::Relaxed);
            }

            // gRPC servers forbid pings on a connection without streams.
            let is_idle = self.streams.available_permits() == self.streams_max;
            let polled = self.pings.poll_unresponsive(self.windows.take_activity() || is_idle, cx);
            status.is_unresponsive.store(polled.is_ready(), Ordering::Relaxed);
            polled
        })
        .await;
        self.status.is_closed.store(true, Ordering::Relaxed);
    }
}
