//! Records a failed attempt against whichever side has caused it.

use std::sync::Arc;
use std::time::Duration;

use http::response::Parts;
use message::failure_cause::{Cause, ClientConduct};
use message::rejection::Rejection;
use message::stopwatch::Stopwatch;
use telemetry::exchange::Attempts;
use tokio::time::Instant;

use super::{AttemptContext, FailedAttempt};
use crate::upstream::endpoints::Operation;
use crate::upstream::give_up::{FollowUp, SentRequest};
use crate::upstream::pool::SendError;
use crate::upstream::response_head::ResponseHead;

pub(super) enum Failure {
    Broken(SendError),
    /// With the timeout that has expired.
    TimedOut(Duration),
}

impl AttemptContext<'_> {
    fn conduct(&self) -> ClientConduct<'_> {
        ClientConduct {
            upload: &self.client.upload,
            deadline: self.client.deadline,
            stalls: Stopwatch::default(),
        }
    }

    /// The upstream's `response_timeout` begins after the upload, so only a deadline for all attempts can
    /// expire because of the client.
    fn cause_of_timeout(&self) -> Cause {
        let Some(deadline) = self.deadline() else { return Cause::Upstream };
        let available = deadline.at - self.outgoing.arrival.at;
        self.conduct().cause_of_timeout(available, self.route_timeout(), Instant::now())
    }

    /// Whether an error may be the upstream's own timeout, which `deadline_header` has set.
    fn has_timed_out(&self) -> bool {
        self.upstream.deadline_header.is_some()
            && self.deadline().is_some_and(|deadline| deadline.is_near(Instant::now()))
    }

    /// Records whether the client has caused a response that is an error.
    ///
    /// # Errors
    /// The request body has failed, which is what the client needs to know.
    #[cold]
    pub(super) fn record_error_response(
        &self,
        sent: &mut SentRequest,
        head: &ResponseHead,
        attempts: &mut Attempts,
    ) -> Result<(), Rejection> {
        let Parts { status, headers, .. } = &*head.parts;
        if let Some(Err(fault)) = self.end.result() {
            return Err(fault.into());
        }

        let cause = if head.is_error() && self.has_timed_out() {
            self.cause_of_timeout()
        } else {
            self.conduct().cause_of_response(*status, headers, Instant::now())
        };
        if cause == Cause::Client {
            self.record_give_up(sent, attempts);
            sent.connection.ignore_outcome();
        }
        Ok(())
    }

    /// Records a failure, and counts it against the endpoint if that has caused it.
    #[cold]
    pub(super) fn record_failure(
        &self,
        sent: SentRequest,
        failure: Failure,
        attempts: &mut Attempts,
    ) -> Box<FailedAttempt> {
        if let Some(trace) = &mut attempts.trace {
            trace.attempt_failed(match failure {
                Failure::Broken(_) => "connection-error",
                Failure::TimedOut(_) => "timeout",
            });
        }

        match (failure, self.end.result()) {
            // The request body failed, which is not the endpoint's fault.
            (_, Some(Err(fault))) => Rejection::from(fault).into(),
            (Failure::Broken(error), _) => self.record_break(sent, error, attempts),
            (Failure::TimedOut(waited), _) => self.record_timeout(sent, waited, attempts),
        }
    }

    fn record_break(
        &self,
        mut sent: SentRequest,
        error: SendError,
        attempts: &mut Attempts,
    ) -> Box<FailedAttempt> {
        let SendError { why, unsent, is_closed, limit } = error;

        // A healthy endpoint may close an idle connection just as it is reused.
        let was_closed = sent.connection.reused && is_closed;
        let cause = if self.has_timed_out() {
            self.cause_of_timeout()
        } else {
            self.conduct().cause_of_error(Instant::now())
        };
        if unsent.is_none() && cause == Cause::Client {
            self.record_give_up(&sent, attempts);
        } else if !was_closed {
            sent.connection.record_error(&why);
            sent.connection.report_failure();
        }

        let address = sent.connection.address();
        let upstream = self.upstream.name.clone();
        let rejection = Rejection::UpstreamBroken { upstream, why: format!("{address}: {why}"), limit };
        Box::new(FailedAttempt { rejection, unsent, was_closed, is_final: false, address: Some(address.id) })
    }

    fn record_timeout(
        &self,
        mut sent: SentRequest,
        waited: Duration,
        attempts: &mut Attempts,
    ) -> Box<FailedAttempt> {
        let address = Some(sent.connection.address().id);
        // The expiry of a deadline for all attempts leaves no time for another.
        let mut is_final = self.outgoing.deadline.is_some();

        if self.cause_of_timeout() == Cause::Upstream {
            self.record_missed_timeout(&mut sent, waited);
            // Nor does a retry help if the request is slow rather than the endpoint.
            is_final = is_final || !sent.connection.is_hanging(waited);
            self.await_late_purge(sent);
        } else if matches!(self.client.follow_up, FollowUp::Finish) {
            self.record_give_up(&sent, attempts);
            self.await_late_purge(sent);
        } else {
            self.give_up(sent, attempts);
        }

        let rejection = Rejection::UpstreamSlow { upstream: self.upstream.name.clone(), waited };
        Box::new(FailedAttempt { rejection, unsent: None, was_closed: false, is_final, address })
    }

    /// A write that has timed out may still take effect. An incomplete one is cancelled.
    fn await_late_purge(&self, sent: SentRequest) {
        if let Some(write) = &self.outgoing.write
            && self.end.result() == Some(Ok(()))
        {
            Arc::clone(write).await_late_response(sent.connection);
        }
    }

    /// The upstream has missed `timeout`. A queue or an earlier attempt may have left this endpoint only a part
    /// of that time.
    fn record_missed_timeout(&self, sent: &mut SentRequest, timeout: Duration) {
        if self.end.result() != Some(Ok(())) {
            return;
        }
        let elapsed = sent.since.elapsed();
        let now = self.pool.now();
        let operation = Operation::of(self.head.request);
        let address = sent.connection.address();
        address.suspect(operation);
        address.with_suspect(operation, |detector| detector.on_timeout(elapsed.min(timeout), now));

        let response_timeout = self.response_timeout();
        let configured_timeout = self.rule.route.timeout.unwrap_or(response_timeout).min(response_timeout);
        if elapsed >= configured_timeout * 9 / 10 {
            sent.connection.report_failure();
        }
    }
}
