//! Charges the quotas that a call names.

use std::sync::Arc;

use quota::{Charge, QuotaStatuses};
use router::Common;
use router::message::received::Received;
use router::named_quotas::Check;
use router::rejection::{CallError, Rejection};
use telemetry::exchange::Exchange;

use super::bill;
use crate::pipeline::Gateway;
use crate::pipeline::admission::for_monitoring;
use crate::response::rate_limit::Limits;
use crate::steps::Receipt;

/// The largest message or JSON body.
pub(super) const MESSAGE_BYTES_MAX: usize = 16 << 10;

/// The newest revision, which a call uses even during a canary rollout. Attributes the exchange to the quota service.
pub(super) fn revision(gateway: &Gateway, exchange: &mut Exchange) -> Result<Arc<Common>, Rejection> {
    let common = gateway.services.routes.common(None).ok_or(Rejection::NoConfiguration)?;
    exchange.rule = Some(Arc::clone(&common.named_quotas.rule));
    if gateway.services.freshness.serves() { Ok(common) } else { Err(Rejection::StaleView) }
}

/// Charges all quotas of `check`, or none. `built` is the result of adding them to it.
pub(super) async fn charge(
    gateway: &Gateway,
    check: &Check,
    built: Result<(), Rejection>,
    received: &Received,
    exchange: &mut Exchange,
    statuses: &mut QuotaStatuses,
) -> Result<(), Rejection> {
    // Also for an invalid check, so that `explain --tenant` finds it.
    let identity = for_monitoring(gateway, Arc::clone(&check.identity));
    let identity = &**exchange.identity.insert(identity);
    built?;
    if check.names.is_empty() {
        return Err(CallError::QuotaCount(Check::QUOTAS_MAX).into());
    }
    let mut receipt = Receipt { statuses, settlement: &mut exchange.settlement, is_stamped: false };
    let charged = gateway.services.charge(check, received, identity, &mut receipt).await;
    charged.map_err(|rejection| never_admitted(gateway, &check.costly, rejection))?;
    exchange.step("quotas");
    exchange.admitted_after = Some(exchange.arrival.at.elapsed());
    gateway.recorder.admitted();
    bill(exchange);
    Ok(())
}

/// Replaces the rejection of a cost that exceeds its bucket with an error that callers do not retry.
fn never_admitted(gateway: &Gateway, costly: &[Charge], rejection: Rejection) -> Rejection {
    let is_over_quota = matches!(rejection, Rejection::OverQuota { .. });
    let mut costly = costly.iter().filter(|_| is_over_quota);
    costly.find_map(|charge| gateway.services.reject_oversized(charge)).unwrap_or(rejection)
}

/// The state of the quotas that have admitted or rejected a call.
pub(super) fn limits<'q>(
    exchange: &'q Exchange,
    statuses: &'q QuotaStatuses,
    rejection: Option<&'q Rejection>,
) -> Limits<'q> {
    let mut limits = Limits::default();
    if let Some(rule) = &exchange.rule {
        limits.add_all(rule, statuses, exchange.settlement.as_deref(), rejection);
    }
    limits
}
