//! Decides who has caused the failure of a request that an upstream has received. Pure.
//!
//! A client sends `grpc-timeout: 150m` to a service that needs 200 ms. The service does the work and the
//! client gets 504, but the service has not failed. Refunds, waivers and outlier detection all use this
//! decision, so a client can neither get work for free nor eject an endpoint in that way.

use std::time::Duration;

use http::{HeaderMap, HeaderValue, StatusCode};
use tokio::time::Instant;

use super::body::RequestEnd;
use super::deadline::Deadline;
use super::grpc;
use super::stopwatch::Stopwatch;

/// An upstream may give up on a request body that pauses for this long.
const UPLOAD_PAUSE_MAX: Duration = Duration::from_secs(1);
/// An upstream may close a response that the client has held up for this long in total.
const STALL_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Cause {
    /// It counts like a disconnect.
    Client,
    #[default]
    Upstream,
}

/// What a client has done that can make its request fail.
#[derive(Clone, Copy, Debug)]
pub struct ClientConduct<'r> {
    pub upload: &'r RequestEnd,
    /// The client's own deadline, if the upstream has received it.
    pub deadline: Option<Deadline>,
    /// How long the gateway did not read the response, because it waited for the client.
    pub stalls: Stopwatch,
}

impl ClientConduct<'_> {
    /// For a timeout. The upstream has missed its `timeout` if it had at least nine tenths of it.
    ///
    /// - `available`: the time from the request's arrival to the deadline that has expired.
    pub fn cause_of_timeout(&self, available: Duration, timeout: Duration, now: Instant) -> Cause {
        let for_upstream = available.saturating_sub(self.upload.waits().total(now));
        if for_upstream < timeout - timeout / 10 { Cause::Client } else { Cause::Upstream }
    }

    /// For a response head. [`Cause::Upstream`] also stands for a response that is no failure.
    pub fn cause_of_response(&self, status: StatusCode, headers: &HeaderMap, now: Instant) -> Cause {
        match headers.get(grpc::GRPC_STATUS).map(HeaderValue::as_bytes) {
            // gRPC libraries end a call with RESOURCE_EXHAUSTED or INTERNAL if a message is too large or cannot
            // be decoded. The service may have acted on the messages before it.
            Some(b"8" | b"13") if self.upload.grpc_messages() > 1 => Cause::Client,
            // UNAVAILABLE. A stream may be idle when its server shuts down.
            Some(b"14") if self.deadline.is_none_or(|deadline| !deadline.is_near(now)) => Cause::Upstream,
            _ if is_error(status, headers) => self.cause_of_error(now),
            _ => Cause::Upstream,
        }
    }

    /// For a broken connection, or a response that [is an error](is_error).
    pub fn cause_of_error(&self, now: Instant) -> Cause {
        let is_clients = self.has_given_up(now) || self.upload.waits().current(now) >= UPLOAD_PAUSE_MAX;
        if is_clients { Cause::Client } else { Cause::Upstream }
    }

    /// Whether the client has aborted its upload, has reached its deadline or has stopped reading. A stream
    /// that is only idle has not given up.
    pub fn has_given_up(&self, now: Instant) -> bool {
        matches!(self.upload.result(), Some(Err(_)))
            || self.deadline.is_some_and(|deadline| deadline.is_near(now))
            || self.stalls.total(now) >= STALL_MAX
    }
}

/// How an upstream has ended a response body early.
#[derive(Clone, Copy, Debug)]
pub enum BodyFailure {
    /// The HTTP equivalent of the gRPC error in its trailers.
    Status(StatusCode),
    /// See [`BodyError::Aborted`](super::body::BodyError::Aborted).
    Aborted,
}

impl BodyFailure {
    /// Whether the client is responsible. A client that streams its request can make any service fail once it
    /// has read enough, for example with a malformed message. Each library reports that differently.
    pub fn is_caused_by_client(self, is_request_streamed: bool) -> bool {
        match self {
            Self::Status(status) => match status.as_u16() {
                400..499 => true,
                503 => false,
                _ => is_request_streamed,
            },
            Self::Aborted => is_request_streamed,
        }
    }
}

/// Whether a service may send this response because its client has run out of time or has stopped sending:
/// 408, 499, a 5xx, or a gRPC status that corresponds to one of them.
pub fn is_error(status: StatusCode, headers: &HeaderMap) -> bool {
    matches!(grpc::equivalent_status(headers).unwrap_or(status).as_u16(), 408 | 499..)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn patient(upload: &RequestEnd) -> ClientConduct<'_> {
        ClientConduct { upload, deadline: None, stalls: Stopwatch::default() }
    }

    #[test]
    fn an_upstream_misses_its_timeout_only_if_it_had_nine_tenths_of_it() {
        let upload = RequestEnd::default();
        for (available_ms, cause) in [(150, Cause::Client), (8_999, Cause::Client), (9_000, Cause::Upstream)]
        {
            let available = Duration::from_millis(available_ms);
            assert_eq!(patient(&upload).cause_of_timeout(available, 10 * SECOND, Instant::now()), cause);
        }
    }

    #[test]
    fn an_error_in_the_last_tenth_of_its_deadline_is_the_clients() {
        let upload = RequestEnd::default();
        let start = Instant::now();
        let client =
            ClientConduct { deadline: Some(Deadline::after(start, 10 * SECOND)), ..patient(&upload) };
        assert_eq!(client.cause_of_error(start + 8 * SECOND), Cause::Upstream);
        assert_eq!(client.cause_of_error(start + 9 * SECOND), Cause::Client);
    }

    #[test]
    fn a_grpc_error_for_a_bad_message_is_the_clients_after_an_earlier_message() {
        let cause = |messages: u64, code: &'static str| {
            let upload = RequestEnd::with_grpc_messages(messages);
            let headers = HeaderMap::from_iter([(grpc::GRPC_STATUS, HeaderValue::from_static(code))]);
            patient(&upload).cause_of_response(StatusCode::OK, &headers, Instant::now())
        };
        assert_eq!([cause(2, "13"), cause(2, "8")], [Cause::Client; 2]);
        assert_eq!([cause(1, "13"), cause(2, "2"), cause(2, "14")], [Cause::Upstream; 3]);
    }

    #[test]
    fn a_client_that_streams_its_request_can_cause_any_failure_but_unavailable() {
        let status = |code: u16| {
            let trailers = HeaderMap::from_iter([(grpc::GRPC_STATUS, HeaderValue::from(code))]);
            BodyFailure::Status(grpc::equivalent_status(&trailers).expect("an error"))
        };
        for (failure, expected) in [
            (status(3), [true, true]),
            (status(8), [true, true]),
            (status(1), [false, true]),
            (status(2), [false, true]),
            (status(13), [false, true]),
            (BodyFailure::Aborted, [false, true]),
            (status(14), [false, false]),
        ] {
            let is_clients = [false, true].map(|is_streamed| failure.is_caused_by_client(is_streamed));
            assert_eq!(is_clients, expected, "{failure:?}");
        }
    }

    #[test]
    fn a_client_that_stops_reading_has_caused_the_break() {
        let upload = RequestEnd::default();
        let start = Instant::now();
        let mut client = patient(&upload);
        client.stalls.start(start);
        client.stalls.stop(|| start + 4 * SECOND);
        assert_eq!(client.cause_of_error(start + 60 * SECOND), Cause::Upstream);

        client.stalls.start(start + 60 * SECOND);
        assert_eq!(client.cause_of_error(start + 61 * SECOND), Cause::Client);
    }
}
