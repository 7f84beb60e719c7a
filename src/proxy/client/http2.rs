//! A client's HTTP/2 connection. Each stream is handled like any other request.
//!
//! Limits per connection: concurrent streams, window sizes, header list size, frame size, reset streams,
//! unanswered pings, and time without a stream.

mod backlog;
mod extended;
mod frames;
mod linger;
mod streams;
#[cfg(test)]
mod tests;
mod wake_flag;

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use config::node::Limits;
use futures_util::FutureExt;
use gateway_io::lazy_timer::LazyTimer;
use gateway_io::stream::read_ahead::ReadAhead;
use h2::Reason;
use h2::server::Builder;
use message::caller::Caller;
use message::flow_control::{FlowControlled, Role, StreamReader, WINDOW_BYTES_MAX, WindowSizes, Windows};
use tokio::time::Instant;
use world::Stream;

use self::backlog::{Backlog, NewStream};
use self::frames::Frames;
use self::linger::Lingering;
use self::streams::Running;
use self::wake_flag::WakeFlag;
use super::connection::{CloseReason, Drain};
use super::timeouts::TimeoutKind;
use crate::http2_ping::Pings;
use crate::pipeline::Gateway;
use crate::pipeline::quota_service::{envoy, health};

/// Serves the connection until it closes. All of its streams run inside this future.
pub(crate) async fn serve<const IS_QUOTA_SERVICE: bool>(
    stream: ReadAhead<Box<dyn Stream>>,
    caller: Arc<Caller>,
    gateway: Arc<Gateway>,
    drain: Arc<Drain>,
) -> CloseReason {
    let limits = &gateway.limits;
    let http2 = &limits.http2;
    let sizes = WindowSizes {
        stream_bytes: http2.stream_window_bytes,
        connection_bytes: http2.connection_window_bytes,
        streams_max: http2.streams_max,
    };
    let windows = Windows::new(sizes, gateway.upload_windows.clone());
    let address = caller.peer.ip().into();

    let stream = FlowControlled::new(stream, windows.clone(), Role::Server);
    let frames = Frames::new(stream, http2.frame_bytes_max);
    let is_active = frames.is_active();
    let mut connection = match builder(limits).handshake(frames).await {
        Ok(connection) => connection,
        Err(error) => return CloseReason::Http2Error(error),
    };

    let start = |running: &mut Running, NewStream { request, respond }| {
        let gateway = gateway.clone();
        let caller = caller.clone();
        if IS_QUOTA_SERVICE && envoy::is_call(&request) {
            running.add(envoy::serve(gateway, caller, request, respond).map(|()| None));
        } else if IS_QUOTA_SERVICE && health::is_call(&request) {
            running.add(health::serve(gateway, drain.is_stopping(), request, respond).map(|()| None));
        } else {
            running.add(streams::serve::<IS_QUOTA_SERVICE>(gateway, caller, request, respond));
        }
    };

    let mut pings =
        connection.ping_pong().map(|pings| Pings::new(pings, http2.ping_interval, http2.ping_timeout));
    let mut running = Running::default();
    let mut lingering = Lingering::default();
    let mut backlog = Backlog::default();
    let mut idle = Idle { since: None, closing: false, timer: LazyTimer::default() };
    let h2_woken = WakeFlag::new();
    poll_fn(|cx| {
        let mut h2_has_work = h2_woken.take(cx);
        if drain.is_requested(cx) && idle.begin_closing() {
            connection.graceful_shutdown();
            h2_has_work = true;
        }

        loop {
            while h2_has_work && let Poll::Ready(next) = connection.poll_accept(&mut h2_woken.context()) {
                let stream = match next {
                    Some(Ok((request, respond))) => {
                        let request =
                            request.map(|body| StreamReader::new(body, windows.clone(), Some(address)));
                        NewStream { request, respond }
                    }
                    Some(Err(error)) => return Poll::Ready(CloseReason::Http2Error(error)),
                    None => return Poll::Ready(CloseReason::Closed),
                };

                // While the node is stopping, a new request makes its connection drain.
                if drain.is_stopping() {
                    drain.request();
                }
                drain.activity.set_busy();

                // A call of the quota service usually ends in the turn in which it starts, so a wait would
                // save nothing.
                if !IS_QUOTA_SERVICE && (gateway.pacer.is_pacing() || !backlog.is_empty()) {
                    backlog.push(stream, http2.streams_max, cx);
                } else {
                    start(&mut running, stream);
                }
            }
            // The loop repeats only after a command to h2.
            h2_has_work = true;

            while let Some(stream) = backlog.pop(&gateway.pacer, cx) {
                start(&mut running, stream);
            }

            running.poll(cx, |discard| lingering.add(discard, limits));
            if let Poll::Ready(resized) = windows.poll_resize(&h2_woken.context()) {
                match resized {
                    Ok(bytes) => connection.set_target_window_size(bytes),
                    Err(reason) => connection.abrupt_shutdown(reason),
                }
                continue;
            }
            if lingering.poll_retire(limits, cx).is_ready() && idle.begin_closing() {
                connection.graceful_shutdown();
                continue;
            }

            let is_idle = running.is_empty() && backlog.is_empty();
            if is_idle {
                drain.activity.set_waiting();
            }

            // The client does not respond to pings. The next `poll_accept` carries out the shutdown.
            let is_active = is_active.swap(false, Ordering::Relaxed);
            if pings.as_mut().is_some_and(|pings| pings.poll_unresponsive(is_active, cx).is_ready()) {
                pings = None;
                connection.abrupt_shutdown(Reason::NO_ERROR);
                continue;
            }

            // The first timeout without streams sends GOAWAY, and the second drops the connection.
            ready!(idle.poll_timeout(is_idle, limits, cx));
            if !idle.begin_closing() {
                return Poll::Ready(CloseReason::TimedOut(TimeoutKind::Idle));
            }
            connection.graceful_shutdown();
        }
    })
    .await
}

/// Applies the limits of the node configuration.
fn builder(limits: &Limits) -> Builder {
    let http2 = &limits.http2;
    let mut builder = Builder::new();
    builder
        .max_concurrent_streams(http2.streams_max)
        // `FlowControlled` keeps the real windows of the streams.
        .initial_window_size(WINDOW_BYTES_MAX)
        .initial_connection_window_size(http2.connection_window_bytes)
        .max_frame_size(http2.frame_bytes_max)
        .max_send_buffer_size(http2.send_buffer_bytes_max as usize)
        .max_header_list_size(u32::try_from(limits.head_bytes_max).unwrap_or(u32::MAX))
        .max_pending_accept_reset_streams(http2.resets_pending_max as usize)
        .max_local_error_reset_streams(Some(http2.resets_local_max as usize))
        .enable_connect_protocol();
    builder
}

/// Closes a connection without streams: first with GOAWAY, then by force.
struct Idle {
    since: Option<Instant>,
    closing: bool,
    timer: LazyTimer,
}

impl Idle {
    /// Returns false if closing had already begun.
    fn begin_closing(&mut self) -> bool {
        self.since = None;
        !std::mem::replace(&mut self.closing, true)
    }

    /// Ready if there was no stream for too long.
    fn poll_timeout(&mut self, is_empty: bool, limits: &Limits, cx: &mut Context<'_>) -> Poll<()> {
        if !is_empty {
            self.since = None;
            return Poll::Pending;
        }

        let timeout = if self.closing { limits.head_timeout } else { limits.idle_timeout };
        let deadline = *self.since.get_or_insert_with(Instant::now) + timeout;
        self.timer.poll_until(deadline, cx)
    }
}
