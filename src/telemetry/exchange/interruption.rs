//! Settles an exchange that ends before its response does.

use std::sync::Arc;

use config::cost::StatusPattern;
use http::{HeaderMap, StatusCode};
use message::failure_cause::{BodyFailure, Cause, ClientConduct};
use message::stopwatch::Stopwatch;
use router::charging::settlement::Delivery;
use tokio::time::Instant;

use super::{Exchange, ResponseEnd};
use crate::settings::Stall;

/// Takes over an exchange that cannot be settled yet, because [`Attempts::cause`](super::Attempts::cause) may
/// still change. The exchange ends when its new owner drops it.
pub struct Handover(Box<dyn FnOnce(Box<Exchange>) + Send + Sync>);

impl Handover {
    pub fn new(take_over: impl FnOnce(Box<Exchange>) + Send + Sync + 'static) -> Self {
        Self(Box::new(take_over))
    }
}

impl std::fmt::Debug for Handover {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Handover")
    }
}

impl Exchange {
    pub fn is_node_draining(&self) -> bool {
        self.observers.drain_deadline.get().is_some()
    }

    /// Whether the node's shutdown, and not the client, closes the connection.
    pub fn is_past_drain_timeout(&self) -> bool {
        self.observers.drain_deadline.get().is_some_and(|deadline| *deadline <= Instant::now())
    }

    /// A copy with all that an error response needs. No listener sees it, so the client can get that response
    /// while this exchange continues.
    pub fn unrecorded_copy(&self) -> Box<Self> {
        let mut copy = Self::begin(
            Arc::clone(&self.observers),
            self.arrival.clone(),
            self.method.clone(),
            &HeaderMap::new(),
            self.present,
            self.request_end.clone(),
        );
        copy.are_listeners_notified = true;
        copy.rule.clone_from(&self.rule);
        copy.variables.clone_from(&self.variables);
        copy.origin.clone_from(&self.origin);
        copy.cookies.clone_from(&self.cookies);
        copy.grpc_web.clone_from(&self.grpc_web);
        copy
    }

    /// Who is responsible if the response body fails now. `stalls` are the waits for the client to read it.
    pub fn cause_of_broken_body(&self, stalls: Stopwatch) -> Cause {
        let now = Instant::now();
        let client = ClientConduct { upload: &self.request_end, deadline: self.client_deadline, stalls };

        let total_timeout = self.rule.as_ref().and_then(|rule| rule.route.total_timeout);
        if let Some(timeout) = total_timeout
            && now >= self.arrival.at + timeout
            && client.cause_of_timeout(timeout, timeout, now) == Cause::Client
        {
            return Cause::Client;
        }
        client.cause_of_error(now)
    }

    /// Whether the client has kept the upstream from finishing a response body that ends now.
    ///
    /// - `stalls`: the waits for the client to read the body. `None` if the upstream has sent all of it, which
    ///   it may have done early because the client gave up.
    /// - `failure`: `None` unless the upstream has ended the body early.
    pub fn is_interrupted_by_client(
        &self,
        end: ResponseEnd,
        stalls: Option<Stopwatch>,
        failure: Option<BodyFailure>,
    ) -> bool {
        if end == ResponseEnd::SlotExpired || self.is_past_drain_timeout() {
            return false;
        }
        if failure.is_some_and(|failure| failure.is_caused_by_client(self.is_request_streamed())) {
            return true;
        }

        let client = ClientConduct {
            upload: &self.request_end,
            deadline: self.client_deadline,
            stalls: stalls.unwrap_or_default(),
        };
        match (end, self.stall) {
            (_, Some(Stall::Upload)) => false,
            (ResponseEnd::ClientLeft | ResponseEnd::Revoked, _) if stalls.is_some() => true,
            (_, Some(Stall::ResponseBody)) => self.cause_of_broken_body(client.stalls) == Cause::Client,
            _ => client.has_given_up(Instant::now()),
        }
    }

    /// Whether the client could send something that fails the request after a part of it was served, or has
    /// left the upstream waiting for the rest.
    fn is_request_streamed(&self) -> bool {
        let upload = &self.request_end;
        let has_sent_more = match upload.grpc_messages() {
            0 => upload.bytes() > self.request_bytes_at_head,
            messages => messages > 1,
        };
        has_sent_more || upload.result().is_none()
    }

    /// Settles what the end of the exchange decides, or hands the exchange over. `self` is then an unrecorded
    /// copy.
    pub(super) fn settle_interruption(&mut self, has_response: bool) {
        let handover = self.attempts.handover.take();
        let is_unsettled = !has_response || handover.is_some() || self.is_handed_over;

        match handover {
            Some(Handover(take_over)) if !self.is_node_draining() => {
                self.is_handed_over = true;
                let mut exchange = self.unrecorded_copy();
                std::mem::swap(self, &mut *exchange);
                take_over(exchange);
            }
            _ if is_unsettled => self.settle_without_response(),
            _ => {
                let is_cancelled = self.was_sent() && self.end != ResponseEnd::Complete;
                if is_cancelled && let Some(settlement) = &mut self.settlement {
                    settlement.set_cancelled();
                }
            }
        }
    }

    fn settle_without_response(&mut self) {
        let refunded = self.rule.as_ref().map_or(&[][..], |rule| rule.route.refunded_statuses());
        let (delivery, refunded) = if !self.was_sent() {
            (Delivery::NotSent, refunded)
        } else if self.is_past_drain_timeout() && !refunded.is_empty() {
            (Delivery::Failed(StatusCode::SERVICE_UNAVAILABLE), &[StatusPattern::Class(5)][..])
        } else if self.attempts.cause == Some(Cause::Upstream) {
            (Delivery::Failed(StatusCode::GATEWAY_TIMEOUT), refunded)
        } else {
            (Delivery::Abandoned, refunded)
        };

        if let Some(settlement) = &mut self.settlement {
            settlement.on_head(delivery, refunded);
        }
    }
}
