//! The streams of one connection that wait for the [pacer](crate::pacing).
//!
//! They count against `streams_max`, which slows the client down. A stream that the client resets meanwhile
//! is never started.

use std::collections::VecDeque;
use std::ops::Range;
use std::task::Context;
use std::time::Duration;

use bytes::Bytes;
use h2::server::SendResponse;
use http::Request;
use message::http2_body::RequestStream;
use tokio::time::Instant;

use crate::pacing::{Pacer, StreamCredit};

/// While the oldest stream's wait is in this range, the newest stream starts first. In order of arrival,
/// every stream would start just before its client gives up. A client that waits beyond the range is patient,
/// and must not starve.
const NEWEST_FIRST: Range<Duration> = Duration::from_secs(1)..Duration::from_secs(5);

pub(super) struct NewStream {
    pub request: Request<RequestStream>,
    pub respond: SendResponse<Bytes>,
}

impl NewStream {
    fn is_reset(&mut self, cx: &mut Context<'_>) -> bool {
        self.respond.poll_reset(cx).is_ready()
    }
}

#[derive(Default)]
pub(super) struct Backlog {
    /// With their times of arrival, oldest first.
    streams: VecDeque<(Instant, NewStream)>,
    credit: StreamCredit,
}

impl Backlog {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.streams.is_empty()
    }

    /// Holds at most twice `streams_max` streams.
    pub fn push(&mut self, stream: NewStream, streams_max: u32, cx: &mut Context<'_>) {
        // h2 does not count a stream that was reset.
        if self.streams.len() >= 2 * streams_max as usize {
            self.streams.retain_mut(|(_, stream)| !stream.is_reset(cx));
        }
        self.streams.push_back((Instant::now(), stream));
    }

    /// The next stream that may start. If streams remain, the task is woken in the next turn.
    pub fn pop(&mut self, pacer: &Pacer, cx: &mut Context<'_>) -> Option<NewStream> {
        while self.streams.front_mut()?.1.is_reset(cx) {
            self.streams.pop_front();
        }
        while self.streams.back_mut()?.1.is_reset(cx) {
            self.streams.pop_back();
        }

        let waited = self.streams.front()?.0.elapsed();
        if pacer.poll_stream(&mut self.credit, waited, cx).is_pending() {
            return None;
        }
        let next =
            if NEWEST_FIRST.contains(&waited) { self.streams.pop_back() } else { self.streams.pop_front() };
        next.map(|(_, stream)| stream)
    }
}
