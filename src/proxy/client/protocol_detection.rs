//! Detects HTTP/1.1 or HTTP/2 from a client's first bytes (RFC 9113 section 3.4). The bytes that were read
//! are replayed to the server of that protocol.

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use gateway_io::stream::read_ahead::ReadAhead;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, Sleep};

use super::connection::{CloseReason, Drain};
use super::timeouts::TimeoutKind;

/// Every HTTP/2 client sends this first, and then a SETTINGS frame.
const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The length of a frame header, and the position of the frame type in it.
const FRAME_HEAD_BYTES: usize = 9;
const FRAME_TYPE_AT: usize = 3;
const SETTINGS: u8 = 4;
/// The preface and the header of the first frame.
const HTTP2_BYTES: usize = PREFACE.len() + FRAME_HEAD_BYTES;

/// What the first bytes indicate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Detected {
    Http1,
    Http2,
    WrongProtocol(&'static str),
    /// More bytes are needed.
    Undecided,
}

/// Which protocols are expected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExpectedProtocol {
    /// Either; the first bytes decide.
    Either,
    /// Negotiated by ALPN.
    Http1,
    /// Negotiated by ALPN.
    Http2,
}

impl ExpectedProtocol {
    fn detect(self, bytes: &[u8]) -> Detected {
        match (self, detect(bytes)) {
            (Self::Http1, _) => Detected::Http1,
            (Self::Http2, Detected::Http1) => Detected::WrongProtocol("http2-without-preface"),
            (_, detected) => detected,
        }
    }
}

/// Decides for HTTP/1.1 at the first byte that differs from the preface, so that an HTTP/1.1 request never
/// waits for more.
fn detect(bytes: &[u8]) -> Detected {
    let compared = bytes.len().min(PREFACE.len());
    if bytes.first() == Some(&TLS_HANDSHAKE) {
        return Detected::WrongProtocol("tls-on-a-plain-port");
    }
    if bytes[..compared] != PREFACE[..compared] {
        return Detected::Http1;
    }

    match bytes.get(PREFACE.len() + FRAME_TYPE_AT) {
        Some(&SETTINGS) if bytes.len() >= HTTP2_BYTES => Detected::Http2,
        Some(&SETTINGS) | None => Detected::Undecided,
        Some(_) => Detected::WrongProtocol("http2-without-settings"),
    }
}

/// The first byte of a TLS connection. No HTTP method begins with it.
const TLS_HANDSHAKE: u8 = 22;

/// A connection whose protocol is not known yet.
pub(crate) struct ProtocolDetector<S> {
    ahead: ReadAhead<S>,
    expected: ExpectedProtocol,
    head_timeout: Duration,
    idle_timeout: Duration,
}

/// The result of [`ProtocolDetector::detect`].
pub(crate) enum Detection<S> {
    /// HTTP/1.1, and when its first byte arrived.
    Http1(ReadAhead<S>, Instant),
    /// HTTP/2: the preface and the start of SETTINGS were read.
    Http2(ReadAhead<S>),
    /// The client was too slow.
    TimedOut(ReadAhead<S>, TimeoutKind),
    /// The connection has closed.
    Closed(CloseReason),
}

impl<S: AsyncRead + AsyncWrite + Unpin> ProtocolDetector<S> {
    pub(crate) fn new(
        ahead: ReadAhead<S>,
        expected: ExpectedProtocol,
        head_timeout: Duration,
        idle_timeout: Duration,
    ) -> Self {
        Self { ahead, expected, head_timeout, idle_timeout }
    }

    /// Reads until the protocol is known or a timeout expires. If the node drains, a connection that has sent
    /// nothing is closed.
    pub(crate) async fn detect(mut self, drain: &Drain) -> Detection<S> {
        // Only a parked HTTP/1.1 connection can start with buffered bytes.
        if !self.ahead.bytes().is_empty() {
            return Detection::Http1(self.ahead, Instant::now());
        }

        let mut timer = std::pin::pin!(tokio::time::sleep(self.idle_timeout));
        let mut begun = None;
        let detected = poll_fn(|cx| self.poll_detect(&mut begun, timer.as_mut(), drain, cx)).await;

        match detected {
            Ok(Detected::Http1) => Detection::Http1(self.ahead, begun.unwrap_or_else(Instant::now)),
            Ok(Detected::Http2) => Detection::Http2(self.ahead),
            Ok(Detected::WrongProtocol(what)) => Detection::Closed(CloseReason::WrongProtocol(what)),
            Ok(Detected::Undecided) => {
                let kind = if begun.is_some() { TimeoutKind::Head } else { TimeoutKind::Idle };
                Detection::TimedOut(self.ahead, kind)
            }
            Err(end) => {
                if matches!(end, CloseReason::Closed) {
                    // So that a TLS client knows that nothing was cut off.
                    let _ = self.ahead.shutdown().await;
                }
                Detection::Closed(end)
            }
        }
    }

    /// Returns [`Detected::Undecided`] after a timeout.
    fn poll_detect(
        &mut self,
        begun: &mut Option<Instant>,
        mut timer: Pin<&mut Sleep>,
        drain: &Drain,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Detected, CloseReason>> {
        loop {
            let read = match self.ahead.poll_more(cx) {
                Poll::Ready(read) => read,
                Poll::Pending if begun.is_none() && drain.is_requested(cx) => {
                    return Poll::Ready(Err(CloseReason::Closed));
                }
                Poll::Pending => return timer.poll(cx).map(|()| Ok(Detected::Undecided)),
            };
            match read {
                Ok(0) if self.ahead.bytes().is_empty() => return Poll::Ready(Err(CloseReason::Closed)),
                // An incomplete request. The HTTP/1.1 server rejects it.
                Ok(0) => return Poll::Ready(Ok(Detected::Http1)),
                Ok(_) => {}
                Err(error) => return Poll::Ready(Err(CloseReason::IoError(error))),
            }

            // From the first byte on, the head timeout replaces the idle timeout.
            let begun = *begun.get_or_insert_with(Instant::now);
            match self.expected.detect(self.ahead.bytes()) {
                Detected::Undecided => timer.as_mut().reset(begun + self.head_timeout),
                known => return Poll::Ready(Ok(known)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tokio::io::{AsyncReadExt, DuplexStream};

    use super::*;

    const HEAD: Duration = Duration::from_secs(5);
    const IDLE: Duration = Duration::from_mins(1);

    fn open(stream: DuplexStream) -> ProtocolDetector<DuplexStream> {
        ProtocolDetector::new(ReadAhead::new(stream, Bytes::new()), ExpectedProtocol::Either, HEAD, IDLE)
    }

    fn opening() -> (DuplexStream, impl Future<Output = Detection<DuplexStream>>) {
        let (client, server) = tokio::io::duplex(1 << 10);
        let detect = async move { open(server).detect(&Drain::default()).await };
        (client, detect)
    }

    #[test]
    fn the_first_byte_that_differs_from_the_preface_decides() {
        let settings = b"\0\0\0\x04\0\0\0\0\0";
        let whole = [PREFACE.as_slice(), settings].concat();
        for length in 0..whole.len() {
            assert_eq!(detect(&whole[..length]), Detected::Undecided, "{length}");
        }
        assert_eq!(detect(&whole), Detected::Http2);
        for request in
            ["GET / HTTP/1.1\r\n", "G", "PO", "PRI * HTTP/1", "PRI * HTTP/2.0\r\nhost: a", "\r", "pri"]
        {
            assert_eq!(detect(request.as_bytes()), Detected::Http1, "{request:?}");
        }
        assert!(matches!(detect(b"\x16\x03\x01"), Detected::WrongProtocol(_)));
        assert_eq!(ExpectedProtocol::Http1.detect(PREFACE), Detected::Http1);
        assert!(matches!(ExpectedProtocol::Http2.detect(b"GET"), Detected::WrongProtocol(_)));
        let data = [PREFACE.as_slice(), b"\0\0\0\0"].concat();
        assert!(matches!(detect(&data), Detected::WrongProtocol(_)));
    }

    #[tokio::test(start_paused = true)]
    async fn bytes_that_were_read_ahead_are_replayed() {
        // given a request in two pieces, cut anywhere
        let text = b"PUT /a HTTP/1.1\r\nhost: a\r\n\r\n";
        for cut in 1..text.len() {
            let (mut client, opened) = opening();
            let write = async {
                client.write_all(&text[..cut]).await.expect("open");
                tokio::time::sleep(Duration::from_secs(1)).await;
                client.write_all(&text[cut..]).await.expect("open");
                client.shutdown().await.expect("open");
            };
            let read = async {
                let Detection::Http1(mut stream, _) = opened.await else { panic!("it is HTTP/1.1") };
                let mut all = Vec::new();
                stream.read_to_end(&mut all).await.expect("readable");
                all
            };
            // then no byte is lost
            assert_eq!(tokio::join!(write, read).1, text, "{cut}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_client_and_a_partial_preface_time_out() {
        for (sent, expected, after) in [
            ("", TimeoutKind::Idle, IDLE),
            ("P", TimeoutKind::Head, HEAD),
            ("PRI * HTT", TimeoutKind::Head, HEAD),
        ] {
            let (mut client, opened) = opening();
            let begin = Instant::now();
            client.write_all(sent.as_bytes()).await.expect("open");
            let Detection::TimedOut(_, late) = opened.await else { panic!("it is late") };
            assert_eq!((late, begin.elapsed()), (expected, after));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_drain_closes_a_connection_that_has_sent_nothing() {
        let (_client, server) = tokio::io::duplex(64);
        let drain = Drain::default();
        drain.requested.store(true, std::sync::atomic::Ordering::Release);
        let opened = open(server).detect(&drain).await;
        assert!(matches!(opened, Detection::Closed(CloseReason::Closed)));
    }
}
