//! Selects what the gateway does if the client of an admitted request gives up.

use std::sync::Arc;

use config::cost::OnDisconnect;
use config::route::Route;
use http::StatusCode;
use message::cache_bypass;
use message::deadline::{self, Deadline};
use message::header_set::HeaderSet;
use router::charging::settlement::Settlement;
use telemetry::exchange::Exchange;

use super::Gateway;
use crate::steps::Admitted;
use crate::upstream::{ClientTerms, FollowUp};

/// Also records the client's deadline in `exchange`.
#[inline]
pub(super) fn client_terms(gateway: &Gateway, admitted: &Admitted, exchange: &mut Exchange) -> ClientTerms {
    if exchange.settlement.is_none()
        && !admitted.received().present().has(HeaderSet::GRPC)
        && !admitted.rule().has_cached_upstream()
    {
        return ClientTerms { upload: exchange.request_end.clone(), ..ClientTerms::default() };
    }
    terms_with_follow_up(gateway, admitted, exchange)
}

#[inline(never)]
fn terms_with_follow_up(gateway: &Gateway, admitted: &Admitted, exchange: &mut Exchange) -> ClientTerms {
    let follow_up = match &exchange.settlement {
        _ if waits_for_purge(admitted) => FollowUp::Finish,
        Some(settlement) => follow_up(gateway, &admitted.rule().route, settlement),
        None => FollowUp::Cancel,
    };

    let received = admitted.received();
    if received.present().has(HeaderSet::GRPC) && !matches!(follow_up, FollowUp::Finish) {
        let timeout = deadline::client_timeout(received.headers());
        exchange.client_deadline = timeout.map(|timeout| Deadline::after(received.arrival().at, timeout));
    }
    ClientTerms { upload: exchange.request_end.clone(), deadline: exchange.client_deadline, follow_up }
}

/// Whether the gateway waits for the request's late cost even without its client.
pub(super) fn waits_for_cost(route: &Route, settlement: &Settlement) -> bool {
    route.on_disconnect == OnDisconnect::Finish && settlement.has_pending_cost()
}

/// Whether the request is a write to a cached service, whose response the gateway needs even without its client.
/// Otherwise any caller could leave old responses in the cache by disconnecting, or with a short deadline.
#[inline]
pub(super) fn waits_for_purge(admitted: &Admitted) -> bool {
    let rule = admitted.rule();
    rule.has_cached_upstream()
        && rule.route.on_disconnect == OnDisconnect::Finish
        && cache_bypass::is_write(admitted.received().method())
}

fn follow_up(gateway: &Gateway, route: &Route, settlement: &Settlement) -> FollowUp {
    if waits_for_cost(route, settlement) {
        return FollowUp::Finish;
    }

    // A concurrency slot must be free again soon after its client has left.
    let may_wait = route.on_disconnect == OnDisconnect::Finish && settlement.has_only_calendar_accounts();
    let timeout = StatusCode::GATEWAY_TIMEOUT.as_u16();
    if may_wait && route.refunded_statuses().iter().any(|pattern| pattern.matches(timeout)) {
        FollowUp::CheckForHang(Arc::clone(&gateway.detached))
    } else {
        FollowUp::Cancel
    }
}
