//! Full-duplex frame I/O over one stream, driven by the caller's task.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::time::Instant;
use world::Stream;

use super::frame::{Decoder, Frame, FrameError, HANDSHAKE_BYTES_MAX};
use crate::tls::TlsError;

/// Timeout for the TCP connect, TLS handshake and hello together.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// An incoming connection without a frame for this long is closed. Live callers send pings.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(10);

/// Backpressure: above this many unwritten bytes, reading and responding pause. So a peer that does not read
/// can pin at most this much memory and one frame.
const OUTBOX_BYTES_MAX: usize = 1 << 20;

/// Free space for each read, so that a usual frame takes one system call. A read that fills the buffer is
/// followed by another.
const READ_BYTES_MIN: usize = 4096;

/// Timeout for a write that makes no progress.
pub(super) const WRITE_STALL_MAX: Duration = Duration::from_secs(5);

/// A frame that has been arriving for this long is on a slow link.
const FRAME_SLOW: Duration = Duration::from_millis(100);

/// Timeout for completing a partially received frame.
pub(super) const FRAME_TIMEOUT: Duration = Duration::from_secs(10);

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum WireError {
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("the peer closed the connection")]
    Closed,
    #[error("the peer read nothing for {WRITE_STALL_MAX:?}")]
    NotReading,
    #[error("the peer stopped inside a frame for {FRAME_TIMEOUT:?}")]
    StuckInFrame,
    #[error("nothing received from the peer for {0:?}")]
    Silent(Duration),
    #[error("the peer's certificate is no longer valid: {0}")]
    Trust(#[from] TlsError),
    #[error("protocol error: received {0}")]
    Unexpected(&'static str),
}

/// One connection.
pub(super) struct Wire {
    read: ReadHalf<Box<dyn Stream>>,
    write: WriteHalf<Box<dyn Stream>>,
    decoder: Decoder,
    outbox: BytesMut,
    unflushed: bool,
    /// When the outbox last shrank or was empty.
    written_at: Instant,
    /// When the last complete frame arrived.
    received_at: Instant,
    /// When the first ping since then was sent.
    pinged_at: Option<Instant>,
    /// When the partially received frame started.
    inside_since: Option<Instant>,
    /// Whether bytes have arrived since [`Wire::report_progress`].
    has_read: bool,
}

impl Wire {
    /// Starts with the small frame limit of the handshake.
    pub(super) fn new(stream: Box<dyn Stream>) -> Self {
        let (read, write) = tokio::io::split(stream);
        let now = Instant::now();
        Self {
            read,
            write,
            decoder: Decoder::new(HANDSHAKE_BYTES_MAX),
            outbox: BytesMut::new(),
            unflushed: false,
            written_at: now,
            received_at: now,
            pinged_at: None,
            inside_since: None,
            has_read: false,
        }
    }

    /// Sets the maximum frame body size.
    pub(super) fn set_limit(&mut self, body_bytes_max: usize) {
        self.decoder.set_limit(body_bytes_max);
    }

    /// Queues a frame; [`Wire::next`] and [`Wire::flush`] write it.
    pub(super) fn push(&mut self, frame: &Frame) -> Result<(), FrameError> {
        if self.outbox.is_empty() {
            self.written_at = Instant::now();
        }
        frame.encode(&mut self.outbox)?;
        self.unflushed = true;
        Ok(())
    }

    /// Whether more may be queued.
    pub(super) fn has_room(&self) -> bool {
        self.outbox.len() < OUTBOX_BYTES_MAX
    }

    /// Receives the next frame, writing queued frames in the meantime. Cancel safe.
    pub(super) async fn next(&mut self) -> Result<Frame, WireError> {
        // Only socket operations use up tokio's budget, and one read can bring hundreds of frames. Without
        // this, a flood of small frames would delay the heartbeats on this thread.
        if self.decoder.has_partial_frame() {
            tokio::task::coop::consume_budget().await;
        }

        loop {
            if let Some(frame) = self.decoder.next_frame()? {
                self.received_at = Instant::now();
                self.pinged_at = None;
                self.inside_since = self.decoder.has_partial_frame().then_some(self.received_at);
                return Ok(frame);
            }

            let may_read = self.has_room();
            self.decoder.buffer_mut().reserve(READ_BYTES_MIN);
            tokio::select! {
                biased;
                done = write_some(&mut self.write, &mut self.outbox), if self.unflushed => {
                    self.unflushed = !done?;
                    self.written_at = Instant::now();
                }
                read = self.read.read_buf(self.decoder.buffer_mut()), if may_read => {
                    if is_end(read)? {
                        self.decoder.finish()?;
                        return Err(WireError::Closed);
                    }
                    self.inside_since.get_or_insert_with(Instant::now);
                    self.has_read = true;
                }
            }
        }
    }

    /// Writes all queued frames. The caller sets the timeout.
    pub(super) async fn flush(&mut self) -> io::Result<()> {
        while self.unflushed {
            self.unflushed = !write_some(&mut self.write, &mut self.outbox).await?;
        }
        Ok(())
    }

    /// Returns the underlying stream. Fails if bytes are buffered in either direction.
    pub(super) fn into_stream(self) -> Result<Box<dyn Stream>, WireError> {
        if self.decoder.has_partial_frame() || !self.outbox.is_empty() {
            return Err(WireError::Unexpected("bytes after the last frame"));
        }
        Ok(self.read.unsplit(self.write))
    }

    /// When the last complete frame arrived.
    pub(super) fn received_at(&self) -> Instant {
        self.received_at
    }

    /// When the first ping since the last frame was sent.
    pub(super) fn pinged_at(&self) -> Option<Instant> {
        self.pinged_at
    }

    pub(super) fn ping(&mut self, now: Instant) -> Result<(), FrameError> {
        self.pinged_at.get_or_insert(now);
        self.push(&Frame::Ping)
    }

    /// Sends a pong while a frame arrives slowly. The sender's pings wait behind that frame, so it would
    /// otherwise close the connection as silent. Must be called periodically.
    pub(super) fn report_progress(&mut self, now: Instant) -> Result<(), FrameError> {
        let has_read = std::mem::take(&mut self.has_read);
        if has_read && self.inside_since.is_some_and(|since| now.duration_since(since) >= FRAME_SLOW) {
            self.push(&Frame::Pong)?;
        }
        Ok(())
    }

    /// Checks the connection's timeouts. Must be called periodically.
    ///
    /// If `silent_since` is set, a complete frame must arrive within `silence_max` of it.
    pub(super) fn check(
        &self,
        now: Instant,
        silent_since: Option<Instant>,
        silence_max: Duration,
    ) -> Result<(), WireError> {
        if self.unflushed && now.duration_since(self.written_at) >= WRITE_STALL_MAX {
            return Err(WireError::NotReading);
        }
        if self.inside_since.is_some_and(|since| now.duration_since(since) >= FRAME_TIMEOUT) {
            return Err(WireError::StuckInFrame);
        }
        let is_silent = silent_since.is_some_and(|since| now.duration_since(since) >= silence_max);
        if is_silent && self.inside_since.is_none() {
            return Err(WireError::Silent(silence_max));
        }
        Ok(())
    }
}

/// Whether a read has found the end of the stream. Peers close without a TLS `close_notify`, which rustls
/// reports as an error. Frames have lengths, so a truncated one is still detected.
fn is_end(read: io::Result<usize>) -> io::Result<bool> {
    match read {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(true),
        read => Ok(read? == 0),
    }
}

/// Writes part of the outbox, or flushes if it is empty. Returns true after the flush.
async fn write_some(write: &mut WriteHalf<Box<dyn Stream>>, outbox: &mut BytesMut) -> io::Result<bool> {
    if outbox.is_empty() {
        write.flush().await?;
        return Ok(true);
    }
    if write.write_buf(outbox).await? == 0 {
        return Err(io::ErrorKind::WriteZero.into());
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::peer::tests::fixture::{Authority, name};

    /// Why a TLS connection ends whose peer sends `bytes` and closes it without a `close_notify`.
    async fn end_after(bytes: &[u8]) -> WireError {
        let authority = Authority::new();
        let (client, server, node) = (authority.tls("n1"), authority.tls("n2"), name("n2"));
        let (near, far) = tokio::io::duplex(1 << 16);
        let (connected, accepted) = tokio::join!(
            client.connect(Box::new(near), "127.0.0.1", &node),
            server.accept(Box::new(far), ([127, 0, 0, 1], 4000).into())
        );
        let (mut peer, _) = connected.expect("trusted").into_parts();
        peer.write_all(bytes).await.expect("written");
        peer.flush().await.expect("flushed");
        drop(peer);
        let (stream, _) = accepted.expect("trusted").into_parts();
        Wire::new(stream).next().await.expect_err("there is no whole frame")
    }

    #[tokio::test]
    async fn a_close_without_close_notify_is_an_error_only_inside_a_frame() {
        let between_frames = end_after(b"").await;
        assert_matches!(between_frames, WireError::Closed, "{between_frames}");

        let mut ping = BytesMut::new();
        Frame::Ping.encode(&mut ping).expect("a ping is small");
        let inside_frame = end_after(&ping[..ping.len() - 1]).await;
        assert_matches!(inside_frame, WireError::Frame(FrameError::Truncated { .. }), "{inside_frame}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_frame_is_acknowledged_with_pongs_only_while_it_progresses() {
        // given the first byte of a frame
        let (near, mut far) = tokio::io::duplex(64);
        let mut wire = Wire::new(Box::new(near));
        let mut ping = BytesMut::new();
        Frame::Ping.encode(&mut ping).expect("a ping is small");
        far.write_all(&ping[..1]).await.expect("written");

        // when no more arrives during two checks
        for _ in 0..2 {
            tokio::time::timeout(FRAME_SLOW, wire.next()).await.expect_err("the frame is incomplete");
            wire.report_progress(Instant::now()).expect("a pong is small");
        }
        wire.flush().await.expect("written");
        drop(wire);

        // then the sender has received one pong
        let mut sender = Wire::new(Box::new(far));
        assert_matches!(sender.next().await, Ok(Frame::Pong));
        assert_matches!(sender.next().await, Err(WireError::Closed));
    }

    #[tokio::test]
    async fn a_flood_of_buffered_frames_lets_other_tasks_run() {
        // given many frames that have arrived at once, and another task
        let (stream, _peer) = tokio::io::duplex(1);
        let mut wire = Wire::new(Box::new(stream));
        for _ in 0..1_000 {
            Frame::Ping.encode(wire.decoder.buffer_mut()).expect("a ping is small");
        }
        let other = tokio::spawn(async {});
        // when half of them are received
        for _ in 0..500 {
            assert_matches!(wire.next().await, Ok(Frame::Ping));
        }
        // then the other task has run
        assert!(other.is_finished());
    }
}
