//! Interim responses (1xx) over HTTP/1.1. hyper writes only `100 Continue`, so the others are written
//! directly to the stream, between hyper's own writes.

use std::io::{self, Write as _};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use http::Response;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Further interim responses are dropped while the client does not read.
const BYTES_MAX: usize = 16 << 10;

/// Interim responses to write before hyper's next bytes.
#[derive(Clone, Debug, Default)]
pub(crate) struct InterimQueue(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    queued: Mutex<Vec<u8>>,
    has_queued: AtomicBool,
    /// Whether hyper is still writing the response to an earlier request.
    is_busy: AtomicBool,
}

impl InterimQueue {
    /// Queues an interim response. Must be called in the connection's task, while a request is being handled.
    /// If it cannot be written immediately, it is dropped: clients do not depend on it.
    pub(crate) fn push(&self, response: &Response<()>) {
        let mut queued = self.0.queued.lock();
        if self.0.is_busy.load(Ordering::Relaxed) || queued.len() > BYTES_MAX {
            return;
        }

        let status = response.status();
        let reason = status.canonical_reason().unwrap_or_default();
        // Writing to memory cannot fail.
        let _ = write!(queued, "HTTP/1.1 {} {reason}\r\n", status.as_str());
        for (name, value) in response.headers() {
            for part in [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"] {
                queued.extend_from_slice(part);
            }
        }
        queued.extend_from_slice(b"\r\n");
        self.0.has_queued.store(true, Ordering::Relaxed);
    }
}

/// Writes queued interim responses. hyper flushes the stream whenever its own buffer is empty.
pub(crate) struct InterimWriter<S> {
    stream: S,
    queue: InterimQueue,
}

impl<S> InterimWriter<S> {
    pub(crate) fn new(stream: S, queue: InterimQueue) -> Self {
        Self { stream, queue }
    }

    pub(crate) fn into_inner(self) -> S {
        self.stream
    }
}

impl<S: AsyncWrite + Unpin> InterimWriter<S> {
    fn poll_write_queued(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let shared = &self.queue.0;
        if !shared.has_queued.load(Ordering::Relaxed) {
            return Poll::Ready(Ok(()));
        }

        let mut queued = shared.queued.lock();
        while !queued.is_empty() {
            let count = ready!(Pin::new(&mut self.stream).poll_write(cx, &queued))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            queued.drain(..count);
        }
        shared.has_queued.store(false, Ordering::Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for InterimWriter<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for InterimWriter<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_write_queued(cx))?;
        self.queue.0.is_busy.store(true, Ordering::Relaxed);
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_write_queued(cx))?;
        self.queue.0.is_busy.store(true, Ordering::Relaxed);
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_write_queued(cx))?;
        self.queue.0.is_busy.store(false, Ordering::Relaxed);
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
