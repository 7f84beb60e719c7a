//! Reads the DATA frames of one stream, and reopens its window for each.

use std::task::{Context, Poll, ready};

use bytes::Bytes;
use gateway_io::fair_semaphore::{Permit, PermitOwner};
use h2::RecvStream;
use http::HeaderMap;
use tokio::time::Instant;

use super::Windows;
use super::growth::{Growth, STEP_BYTES};

/// The receiving half of a stream. It holds its part of the budget until it is dropped, because HTTP/2 cannot
/// take back a window.
#[derive(Debug)]
pub struct StreamReader<O> {
    stream: RecvStream,
    windows: Windows<O>,
    /// Whose share of the budget the window may use. `None`: it does not grow.
    owner: Option<O>,
    growth: Growth,
    /// One for each step by which the window has grown.
    permits: Vec<Permit<O>>,
}

impl<O: PermitOwner> StreamReader<O> {
    /// `windows` must be those of the stream's connection.
    pub fn new(stream: RecvStream, windows: Windows<O>, owner: Option<O>) -> Self {
        Self { stream, windows, owner, growth: Growth::default(), permits: Vec::new() }
    }

    pub fn set_owner(&mut self, owner: O) {
        self.owner = Some(owner);
    }

    pub fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, h2::Error>>> {
        let next = ready!(self.stream.poll_data(cx));
        if let Some(Ok(data)) = &next {
            self.reopen_window(data.len());
        }
        Poll::Ready(next)
    }

    pub fn poll_trailers(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<HeaderMap>, h2::Error>> {
        self.stream.poll_trailers(cx)
    }

    pub fn is_end_stream(&self) -> bool {
        self.stream.is_end_stream()
    }

    fn reopen_window(&mut self, frame_bytes: usize) {
        // For the connection's window. Fails only if the stream has ended.
        let _ = self.stream.flow_control().release_capacity(frame_bytes);

        let shared = &self.windows.0;
        let stream = self.stream.stream_id().as_u32();
        let mut table = shared.table.lock();
        if !table.is_open(stream) {
            return;
        }
        table.release(stream, frame_bytes as u32);

        // Without a permit, the stream continues with the window that it has.
        let Some(owner) = &self.owner else { return };
        let steps = self.permits.len() as u32;
        let wanted_steps = self.growth.on_read(
            frame_bytes,
            shared.sizes.stream_bytes,
            steps,
            table.proven_steps,
            Instant::now,
        );
        for _ in steps..wanted_steps {
            let Some(permit) = shared.budget.0.try_acquire_share(owner) else { break };
            self.permits.push(permit);
            table.grow(stream, STEP_BYTES);
        }
        table.proven_steps = table.proven_steps.max(self.permits.len() as u32);
    }
}

impl<O> Drop for StreamReader<O> {
    fn drop(&mut self) {
        // From now on, h2 discards the stream's data.
        if !self.permits.is_empty() {
            self.windows.0.table.lock().shrink(self.permits.len() as u32 * STEP_BYTES);
        }
    }
}
