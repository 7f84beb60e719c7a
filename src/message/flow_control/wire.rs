//! The layer between h2 and its socket that puts the real stream windows on the wire.
//!
//! Incoming bytes pass unchanged. Of the outgoing frames, SETTINGS gets the real initial window, and h2's
//! WINDOW_UPDATE frames for streams are dropped. This relies on two habits of h2: a control frame is whole in
//! the first buffer of a write, and a flush comes only after a complete frame or header block.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BufMut, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::Windows;

/// A client sends this much before its first frame.
const PREFACE_BYTES: usize = 24;
/// Length, type, flags and stream ID.
const HEAD_BYTES: usize = 9;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 0x1;
const PADDED: u8 = 0x8;
/// A 16-bit identifier and a 32-bit value.
const SETTING_BYTES: usize = 6;
const INITIAL_WINDOW_SIZE: [u8; 2] = [0, 4];

/// The gateway's side of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Server,
    Client,
}

/// Wraps the stream of an HTTP/2 connection, from its first byte.
pub struct FlowControlled<S, O> {
    stream: S,
    windows: Windows<O>,
    role: Role,
    incoming: Scanner,
    outgoing: Scanner,
    /// The last stream that we have opened as a client.
    last_opened: u32,
    /// Our own frames, which are written before any more of h2's.
    output: BytesMut,
}

impl<S, O> FlowControlled<S, O> {
    pub fn new(stream: S, windows: Windows<O>, role: Role) -> Self {
        Self {
            stream,
            windows,
            role,
            incoming: Scanner::after(if role == Role::Server { PREFACE_BYTES } else { 0 }),
            outgoing: Scanner::after(if role == Role::Client { PREFACE_BYTES } else { 0 }),
            last_opened: 0,
            output: BytesMut::new(),
        }
    }

    fn on_read(&mut self, mut bytes: &[u8]) {
        self.windows.0.is_active.store(true, Ordering::Relaxed);

        let mut table = self.windows.0.table.lock();
        while let Some(head) = self.incoming.next_head(&mut bytes) {
            if head.kind == DATA {
                table.receive(head.stream, head.length);
                // Padding counts against the window, but no reader sees it.
                if head.padding_bytes > 0 {
                    table.release(head.stream, head.padding_bytes.min(head.length));
                }
            }

            match head.kind {
                DATA | HEADERS if head.flags & END_STREAM != 0 => table.close(head.stream),
                HEADERS if self.role == Role::Server => table.open(head.stream),
                RST_STREAM => table.close(head.stream),
                _ => {}
            }
        }
    }

    fn on_written(&mut self, mut bytes: &[u8]) {
        while let Some(head) = self.outgoing.next_head(&mut bytes) {
            match head.kind {
                HEADERS if self.role == Role::Client && head.stream > self.last_opened => {
                    self.last_opened = head.stream;
                    self.windows.0.table.lock().open(head.stream);
                }
                RST_STREAM => self.windows.0.table.lock().close(head.stream),
                _ => {}
            }
        }
    }

    /// The position and the head of the first frame in `bytes` that must not be written as it is.
    fn find_replaced(&self, bytes: &[u8]) -> Option<(usize, Head)> {
        let mut scanner = self.outgoing;
        let mut rest = bytes;
        while let Some(head) = scanner.next_head(&mut rest) {
            let is_ack = head.length == 0;
            if (head.kind == WINDOW_UPDATE && head.stream != 0) || (head.kind == SETTINGS && !is_ack) {
                return Some((bytes.len() - rest.len() - HEAD_BYTES, head));
            }
        }
        None
    }

    /// Queues a copy of h2's SETTINGS frame with the real initial window.
    fn queue_settings(&mut self, frame: &[u8]) {
        let (head, settings) = frame.split_at(HEAD_BYTES);
        self.output.put_slice(head);
        for setting in settings.chunks(SETTING_BYTES) {
            if setting.starts_with(&INITIAL_WINDOW_SIZE) {
                self.output.put_slice(&INITIAL_WINDOW_SIZE);
                self.output.put_u32(self.windows.0.sizes.stream_bytes);
            } else {
                self.output.put_slice(setting);
            }
        }
    }

    fn queue_updates(&mut self) {
        let mut table = self.windows.0.table.lock();
        while let Some((stream, increment)) = table.next_update() {
            self.output.put_slice(&[0, 0, 4, WINDOW_UPDATE, 0]);
            self.output.put_u32(stream);
            self.output.put_u32(increment);
        }
    }
}

impl<S: AsyncWrite + Unpin, O> FlowControlled<S, O> {
    fn poll_write_output(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.output.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.output))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.output.advance(written),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin, O> AsyncRead for FlowControlled<S, O> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buf))?;
        self.on_read(&buf.filled()[before..]);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin, O> AsyncWrite for FlowControlled<S, O> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_write_output(cx))?;

        let first = bufs.first().map_or(&[][..], |first| &first[..]);
        let written = match self.find_replaced(first) {
            None => ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, bufs))?,
            Some((0, head)) => {
                let frame = &first[..HEAD_BYTES + head.length as usize];
                if head.kind == SETTINGS {
                    self.queue_settings(frame);
                }
                return Poll::Ready(Ok(frame.len()));
            }
            Some((position, _)) => ready!(Pin::new(&mut self.stream).poll_write(cx, &first[..position]))?,
        };

        let mut left_bytes = written;
        for buf in bufs {
            let count = left_bytes.min(buf.len());
            self.on_written(&buf[..count]);
            left_bytes -= count;
        }
        Poll::Ready(Ok(written))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // While the peer does not read, its updates are merged in the table instead of piling up here.
        ready!(self.poll_write_output(cx))?;
        self.queue_updates();
        ready!(self.poll_write_output(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

struct Head {
    length: u32,
    kind: u8,
    flags: u8,
    stream: u32,
    /// Of a DATA frame, including the byte that holds their number.
    padding_bytes: u32,
}

/// Finds the frame heads in one direction, however its bytes are split.
#[derive(Clone, Copy)]
struct Scanner {
    /// The bytes before the next frame.
    skipped_bytes: usize,
    /// The beginning of that frame: its head, and the length of its padding.
    begun: [u8; HEAD_BYTES + 1],
    begun_bytes: usize,
}

impl Scanner {
    fn after(skipped_bytes: usize) -> Self {
        Self { skipped_bytes, begun: [0; HEAD_BYTES + 1], begun_bytes: 0 }
    }

    /// Advances `bytes` to the end of the next head. `None`: they end before it.
    #[inline]
    fn next_head(&mut self, bytes: &mut &[u8]) -> Option<Head> {
        let count = self.skipped_bytes.min(bytes.len());
        self.skipped_bytes -= count;
        *bytes = &bytes[count..];

        self.fill(HEAD_BYTES, bytes)?;
        let [l0, l1, l2, kind, flags, s0, s1, s2, s3, _] = self.begun;
        let length = u32::from_be_bytes([0, l0, l1, l2]);
        let stream = u32::from_be_bytes([s0 & 0x7f, s1, s2, s3]);

        let mut padding_bytes = 0;
        if kind == DATA && flags & PADDED != 0 && length > 0 {
            self.fill(HEAD_BYTES + 1, bytes)?;
            padding_bytes = 1 + u32::from(self.begun[HEAD_BYTES]);
        }

        self.skipped_bytes = HEAD_BYTES + length as usize - std::mem::take(&mut self.begun_bytes);
        Some(Head { length, kind, flags, stream, padding_bytes })
    }

    /// Moves bytes to `begun` until it has `wanted_bytes`. `None`: there are too few.
    #[inline]
    fn fill(&mut self, wanted_bytes: usize, bytes: &mut &[u8]) -> Option<()> {
        let (taken, rest) = bytes.split_at(wanted_bytes.saturating_sub(self.begun_bytes).min(bytes.len()));
        self.begun[self.begun_bytes..][..taken.len()].copy_from_slice(taken);
        self.begun_bytes += taken.len();
        *bytes = rest;
        (self.begun_bytes >= wanted_bytes).then_some(())
    }
}
