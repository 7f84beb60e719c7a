//! Dispatches the requests whose upstream call does not simply end with their client.
//!
//! A request with a late cost continues after a disconnect, until the cost is known. A request with a
//! concurrency slot is cancelled when the node loses the slot. The response body takes over both duties once
//! the head has arrived.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use config::cost::OnDisconnect;
use futures_util::future::OptionFuture;
use http::Response;
use message::interim::Interim;
use message::rejection::Rejection;
use telemetry::exchange::Exchange;
use world::BoxFuture;
use world::capacity::Owner;

use super::Gateway;
use super::dispatch::dispatch;
use super::respond::{ResponseContext, respond};
use crate::response::{DetachedRequests, ResponseBody};
use crate::steps::{Admitted, ClientPresence};
use crate::upstream::idempotency::IdempotentRequest;

pub(super) struct Supervision {
    outlives_client: bool,
    slot_expiry: Option<BoxFuture<'static, ()>>,
}

impl Supervision {
    /// `None`: the request needs no supervision.
    pub(super) fn of(admitted: &Admitted, exchange: &Exchange) -> Option<Self> {
        let settlement = exchange.settlement.as_deref()?;

        // An idempotent request is never cancelled, so its slot stays taken, and only its outcome shows
        // whether it was a replay.
        let is_idempotent = matches!(IdempotentRequest::of(admitted), Ok(Some(_)));
        let finishes_after_disconnect = admitted.rule().route.on_disconnect == OnDisconnect::Finish;
        let outlives_client = is_idempotent || (finishes_after_disconnect && settlement.has_pending_cost());

        let slot_expiry = settlement.slot_expiry();
        if !outlives_client && slot_expiry.is_none() {
            return None;
        }
        Some(Self { outlives_client, slot_expiry })
    }

    /// Dispatches the request and builds its response.
    pub(super) fn run(
        self,
        gateway: &Arc<Gateway>,
        admitted: Admitted,
        mut exchange: Box<Exchange>,
        mut context: ResponseContext,
        interim: Option<Arc<Interim>>,
    ) -> SupervisedRequest<'_> {
        let Self { outlives_client, slot_expiry } = self;
        // Only a request with an owner continues after a disconnect, and counts against that owner's share.
        let owner = if outlives_client { Some(admitted.owner()) } else { None };
        let client = admitted.client_presence();

        let shared = Arc::clone(gateway);
        let request = Box::pin(async move {
            let gateway = &*shared;
            let outcome = tokio::select! {
                biased;
                Some(()) = OptionFuture::from(slot_expiry) => Err(Rejection::SlotExpired),
                outcome = dispatch(gateway, admitted, &mut exchange, interim) => outcome,
            };
            respond(gateway, exchange, &mut context, outcome)
        });

        SupervisedRequest { request: Some(request), owner, client, detached: &gateway.detached }
    }
}

/// Dropping it before it completes means that the client has disconnected.
pub(super) struct SupervisedRequest<'g> {
    /// `None`: it has completed.
    request: Option<BoxFuture<'static, Response<ResponseBody>>>,
    /// `None`: a disconnect cancels the request.
    owner: Option<Owner>,
    client: Option<ClientPresence>,
    detached: &'g DetachedRequests,
}

impl Future for SupervisedRequest<'_> {
    type Output = Response<ResponseBody>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        // Taken for the poll, so that a request that panics is not detached.
        let mut request = self.request.take().expect("a future is not polled after it has completed");
        let response = request.as_mut().poll(cx);
        if response.is_pending() {
            self.request = Some(request);
        }
        response
    }
}

impl Drop for SupervisedRequest<'_> {
    fn drop(&mut self) {
        if let (Some(request), Some(owner)) = (self.request.take(), &self.owner) {
            if let Some(client) = &self.client {
                client.leave();
            }
            self.detached.spawn(owner, request);
        }
    }
}
