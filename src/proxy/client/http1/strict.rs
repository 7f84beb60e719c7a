//! Wraps the client's stream so that hyper never sees an ambiguous request.
//!
//! At the first ambiguous byte, hyper is given bytes that it always rejects, and nothing after them. So hyper
//! first responds to the earlier requests, then rejects this one with 400 and closes the connection.
//!
//! Characters in a query that only lack their percent-encoding are encoded here, because hyper would reject
//! them.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll};

use gateway_io::forward_writes;
use tokio::io::{AsyncRead, ReadBuf};
use tracing::debug;

use super::linger::Linger;
use super::scan::{Progress, Scan};

/// Invalid everywhere: NUL in a head, in a trailer or after CR, bare LF in a chunk extension. The two line
/// ends make hyper parse it.
const POISON: &[u8] = b"\0\n\0\r\n\r\n";

/// Stops a [`Strict`] stream's checks when the connection switches protocols. Also reports what was read.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScanControl(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    disabled: AtomicBool,
    rejected: AtomicBool,
    complete: AtomicUsize,
    pieces: AtomicUsize,
}

impl ScanControl {
    /// Must be called before the client learns that it may switch protocols.
    pub(crate) fn disable(&self) {
        self.0.disabled.store(true, Ordering::Release);
    }

    /// Whether hyper was given bytes to reject. After a switch they were read as part of the new protocol.
    pub(crate) fn has_rejected(&self) -> bool {
        self.0.rejected.load(Ordering::Acquire)
    }

    pub(crate) fn progress(&self) -> Progress {
        let Shared { complete, pieces, .. } = &*self.0;
        Progress { complete: complete.load(Ordering::Acquire), pieces: pieces.load(Ordering::Acquire) }
    }
}

/// Checks what is read from the client's stream `S`.
pub(crate) struct Strict<S> {
    stream: S,
    peer: SocketAddr,
    scan: Scan,
    control: ScanControl,
    /// Changed bytes that hyper has not read yet.
    changed: Vec<u8>,
    /// Whether an ambiguous byte was found.
    rejected: bool,
}

impl<S> Strict<S> {
    /// - `head_bytes_max`: the same as hyper's.
    pub(crate) fn new(stream: S, peer: SocketAddr, head_bytes_max: usize, control: ScanControl) -> Self {
        Self { stream, peer, scan: Scan::new(head_bytes_max), control, changed: Vec::new(), rejected: false }
    }

    pub(crate) fn into_inner(self) -> S {
        self.stream
    }

    /// The stream, to read the rest of a request after hyper has finished.
    pub(crate) fn into_linger(self) -> Linger<S>
    where
        S: AsyncRead + Unpin,
    {
        let scan = if self.rejected { None } else { Some(self.scan) };
        Linger::new(self.stream, scan)
    }
}

/// Moves as many bytes as fit into `buf`.
fn copy_into(changed: &mut Vec<u8>, buf: &mut ReadBuf<'_>) {
    let count = changed.len().min(buf.remaining());
    buf.put_slice(&changed[..count]);
    changed.drain(..count);
}

/// Percent-encodes the bytes at these positions.
fn encoded(bytes: &[u8], positions: &[usize]) -> Vec<u8> {
    let mut all = Vec::with_capacity(bytes.len() + 2 * positions.len());
    let mut rest = 0;
    for position in positions.iter().copied().filter(|position| *position < bytes.len()) {
        all.extend_from_slice(&bytes[rest..position]);
        all.extend_from_slice(percent_encoding::percent_encode_byte(bytes[position]).as_bytes());
        rest = position + 1;
    }
    all.extend_from_slice(&bytes[rest..]);
    all
}

impl<S: AsyncRead + Unpin> AsyncRead for Strict<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if !self.changed.is_empty() {
            copy_into(&mut self.changed, buf);
            return Poll::Ready(Ok(()));
        }
        if self.rejected {
            // hyper already has enough to reject the request. EOF would cut off a response that is being
            // written.
            return Poll::Pending;
        }

        let before = buf.filled().len();
        let polled = Pin::new(&mut self.stream).poll_read(cx, buf);
        if polled.is_pending() || self.control.0.disabled.load(Ordering::Acquire) {
            return polled;
        }

        let scanned = self.scan.feed(&buf.filled()[before..]);
        let unencoded = self.scan.take_unencoded();
        if let Err(ambiguity) = scanned {
            debug!(peer = %self.peer, why = ambiguity.why, "malformed request");
            buf.set_filled(before + ambiguity.unambiguous_bytes);
            self.rejected = true;
            self.control.0.rejected.store(true, Ordering::Release);
        }

        // Replace the bytes that were read. The replacement may not fit into `buf`, so later reads return
        // the rest of it.
        if self.rejected || !unencoded.is_empty() {
            self.changed = encoded(&buf.filled()[before..], &unencoded);
            if self.rejected {
                self.changed.extend_from_slice(POISON);
            }
            buf.set_filled(before);
            copy_into(&mut self.changed, buf);
        }

        let Progress { complete, pieces } = self.scan.progress();
        self.control.0.complete.store(complete, Ordering::Release);
        self.control.0.pieces.store(pieces, Ordering::Release);
        polled
    }
}

forward_writes!(Strict);

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    async fn strict(sent: &[u8], control: ScanControl) -> Strict<tokio::io::DuplexStream> {
        let (server, mut client) = tokio::io::duplex(4096);
        client.write_all(sent).await.expect("it fits");
        Strict::new(server, ([127, 0, 0, 1], 4000).into(), 1000, control)
    }

    #[tokio::test]
    async fn ambiguous_bytes_are_replaced_with_invalid_ones_at_any_read_size() {
        let clear = b"GET / HTTP/1.1\r\nhost: a";
        for buffer_bytes in [1, 3, 4096] {
            let mut stream = strict(&[clear, &b"\nx: y\r\n\r\n"[..]].concat(), ScanControl::default()).await;
            let mut got = Vec::new();
            let mut piece = vec![0; buffer_bytes];
            while got.len() < clear.len() + POISON.len() {
                let read = stream.read(&mut piece).await.expect("no error");
                got.extend_from_slice(&piece[..read]);
            }
            assert_eq!(got, [clear, POISON].concat());
        }
    }

    #[tokio::test]
    async fn query_characters_are_percent_encoded_at_any_read_size() {
        let sent = b"GET /?a=<\"> HTTP/1.1\r\nhost: a\r\n\r\n";
        let expected = "GET /?a=%3C%22%3E HTTP/1.1\r\nhost: a\r\n\r\n";
        for buffer_bytes in [1, 2, 4096] {
            let mut stream = strict(sent, ScanControl::default()).await;
            let mut got = Vec::new();
            let mut piece = vec![0; buffer_bytes];
            while got.len() < expected.len() {
                let read = stream.read(&mut piece).await.expect("no error");
                got.extend_from_slice(&piece[..read]);
            }
            assert_eq!(String::from_utf8(got).expect("text"), expected);
        }
    }

    #[tokio::test]
    async fn an_upgraded_connection_is_not_scanned() {
        let control = ScanControl::default();
        control.disable();
        let sent = b"\n\n\n";
        let mut got = Vec::new();
        strict(sent, control).await.read_to_end(&mut got).await.expect("no error");
        assert_eq!(got, sent);
    }
}
