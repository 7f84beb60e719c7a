//! Dispatches the requests whose upstream call does not simply end with their client.
//!
//! A request with a late cost continues after a disconnect or its client's `grpc-timeout`, until the cost is
//! known. A request with a concurrency slot is cancelled when the node loses the slot. The response body takes
//! over both duties once the head has arrived. A write to a cached service, which may be any gRPC call,
//! continues until that head, which names the responses to purge.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::OptionFuture;
use http::Response;
use message::grpc;
use message::interim::Interim;
use message::rejection::Rejection;
use quota::QuotaStatuses;
use telemetry::exchange::Exchange;
use tokio::time::sleep_until;
use world::BoxFuture;
use world::capacity::Owner;

use super::Gateway;
use super::client_terms::{waits_for_cost, waits_for_purge};
use super::dispatch::{dispatch, fall_back};
use super::respond::{ResponseContext, respond};
use crate::detached::DetachedRequests;
use crate::response::ResponseBody;
use crate::steps::{Admitted, ClientPresence};
use crate::upstream::idempotency::IdempotentRequest;

pub(super) struct Supervision {
    outlives_client: bool,
    slot_expiry: Option<BoxFuture<'static, ()>>,
}

impl Supervision {
    /// `None`: the request needs no supervision.
    pub(super) fn of(admitted: &Admitted, exchange: &Exchange) -> Option<Self> {
        let may_purge = waits_for_purge(admitted);
        let Some(settlement) = exchange.settlement.as_deref() else {
            return may_purge.then_some(Self { outlives_client: true, slot_expiry: None });
        };

        // An idempotent request is never cancelled, so its slot stays taken, and only its outcome shows
        // whether it was a replay.
        let is_idempotent = matches!(IdempotentRequest::of(admitted), Ok(Some(_)));
        let outlives_client =
            is_idempotent || may_purge || waits_for_cost(&admitted.rule().route, settlement);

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
        let expiry =
            if outlives_client { deadline_response(gateway, &admitted, &exchange, &context) } else { None };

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

        SupervisedRequest { request: Some(request), owner, client, expiry, detached: &gateway.detached }
    }
}

/// Completes with a 504 when the `grpc-timeout` of a call expires. `None`: the request has no such timeout.
fn deadline_response<'g>(
    gateway: &'g Gateway,
    admitted: &Admitted,
    exchange: &Exchange,
    context: &ResponseContext,
) -> Option<BoxFuture<'g, Response<ResponseBody>>> {
    if !exchange.is_grpc || admitted.is_for_llm() {
        return None;
    }
    let timeout = grpc::timeout(admitted.received().headers())?;
    let upstream = admitted.rule().upstreams.first()?.name.clone();

    let copy = exchange.unrecorded_copy();
    let mut context = ResponseContext { quotas: QuotaStatuses::new(), grpc: context.grpc.clone() };
    Some(Box::pin(async move {
        sleep_until(copy.arrival.at + timeout).await;
        let rejection = fall_back(&copy, Rejection::UpstreamSlow { upstream, waited: timeout });
        respond(gateway, copy, &mut context, Err(rejection))
    }))
}

/// If it is dropped before the request completes, the client has disconnected or its deadline has expired.
pub(super) struct SupervisedRequest<'g> {
    /// `None`: it has completed.
    request: Option<BoxFuture<'static, Response<ResponseBody>>>,
    /// `None`: a disconnect cancels the request.
    owner: Option<Owner>,
    client: Option<ClientPresence>,
    /// See [`deadline_response`].
    expiry: Option<BoxFuture<'g, Response<ResponseBody>>>,
    detached: &'g DetachedRequests,
}

impl Future for SupervisedRequest<'_> {
    type Output = Response<ResponseBody>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        // Taken for the poll, so that a request that panics is not detached.
        let mut request = self.request.take().expect("a future is not polled after it has completed");
        let response = request.as_mut().poll(cx);
        if response.is_ready() {
            return response;
        }

        self.request = Some(request);
        self.expiry.as_mut().map_or(Poll::Pending, |expiry| expiry.as_mut().poll(cx))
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
