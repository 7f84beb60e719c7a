//! Charges the quotas that a call names.

use std::sync::Arc;

use config::ids::QuotaName;
use config::quota::Limit;
use message::received::Received;
use message::rejection::{CallError, Rejection};
use quota::{Charge, QuotaStatuses};
use router::Common;
use router::charging::named_quotas::{Check, CheckEntry, Purpose};
use router::charging::quota_key::QuotaKey;
use router::charging::settlement::Delivery;
use telemetry::exchange::Exchange;

use super::bill;
use super::report::Report;
use crate::pipeline::Gateway;
use crate::response::rate_limit::{LimitState, Limits};
use crate::steps::Receipt;

/// The largest JSON body.
pub(super) const MESSAGE_BYTES_MAX: usize = 16 << 10;

/// The newest revision, which a call uses even during a canary rollout. Attributes the exchange to the quota
/// service.
pub(super) fn revision(gateway: &Gateway, exchange: &mut Exchange) -> Result<Arc<Common>, Rejection> {
    let common = gateway.services.routes.common(None).ok_or(Rejection::NoConfiguration)?;
    exchange.rule = Some(Arc::clone(&common.named_quotas.rule));
    if gateway.services.freshness.serves() { Ok(common) } else { Err(Rejection::StaleView) }
}

/// Attributes the exchange to the tenant and the client of a call.
///
/// # Errors
/// `built`, which is the result of adding the quotas to `check`, or the call names none.
pub(super) fn validate(
    check: &Check,
    built: Result<(), Rejection>,
    exchange: &mut Exchange,
) -> Result<(), Rejection> {
    // Also for an invalid check, so that `explain --tenant` finds it.
    exchange.identity = Some(Arc::clone(&check.identity));
    built?;
    if check.entries.is_empty() && check.descriptors.is_empty() {
        return Err(CallError::QuotaCount(Check::QUOTAS_MAX).into());
    }
    Ok(())
}

/// When a call's response is sent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Acknowledgement {
    /// At once. Envoy ignores the response to a report and never repeats it, so no report is rejected that
    /// might still be billed.
    Immediate,
    /// A report is acknowledged when a crash can no longer lose it.
    Durable,
}

/// Charges all quotas of a valid `check` to this node's usage, or none.
pub(super) async fn charge(
    gateway: &Gateway,
    check: &Check,
    acknowledgement: Acknowledgement,
    received: &Received,
    exchange: &mut Exchange,
    statuses: &mut QuotaStatuses,
) -> Result<(), Rejection> {
    match check.purpose {
        Purpose::Admit => {
            let mut receipt = Receipt { statuses, settlement: &mut exchange.settlement, is_stamped: false };
            admit(gateway, check, received, &mut receipt).await?;
        }
        Purpose::Report => {
            let report = Report::open(&gateway.services, check, received)?;
            if acknowledgement == Acknowledgement::Durable {
                report.check_can_flush()?;
            }
            report.book(exchange, statuses);
        }
    }

    record_admission(gateway, exchange);
    bill(exchange);
    Ok(())
}

pub(super) fn record_admission(gateway: &Gateway, exchange: &mut Exchange) {
    exchange.step("quotas");
    exchange.admitted_after = Some(exchange.arrival.at.elapsed());
    gateway.recorder.admitted();
}

async fn admit(
    gateway: &Gateway,
    check: &Check,
    received: &Received,
    receipt: &mut Receipt<'_>,
) -> Result<(), Rejection> {
    if !check.oversized.is_empty() {
        reject_oversized(gateway, check)?;
    }
    if !check.probes.is_empty() {
        Box::pin(probe(gateway, check, received, receipt)).await?;
    }

    let charged = gateway.services.charge(check, &check.phase, received, &check.identity, receipt).await;
    charged.map_err(|rejection| explain_oversized(gateway, &check.costly, rejection))
}

/// Rejects a cost that no token bucket can admit, unless the tenant is exempt from that bucket.
fn reject_oversized(gateway: &Gateway, check: &Check) -> Result<(), Rejection> {
    let tenants = &gateway.services.tenants;
    check.oversized.named_tenants().try_for_each(|tenant| tenants.reject_suspended(tenant))?;

    let tenant = check.identity.tenant.as_ref();
    let without_exemptions =
        tenant.and_then(|tenant| tenants.without_exemptions(&check.oversized, tenant, QuotaKey::constant));
    let oversized = without_exemptions.as_deref().unwrap_or(&check.oversized);
    let Some(rule) = oversized.buckets.first() else { return Ok(()) };

    let reservation = rule.cost.reservation(None);
    Err(Rejection::ReservationTooLarge {
        quota: rule.quota.clone(),
        reservation,
        reservation_max: Limit::COST_MAX,
    })
}

/// Verifies that the quotas with a cost of 0 have something left: reserves the smallest amount of each, and
/// refunds it at once.
async fn probe(
    gateway: &Gateway,
    check: &Check,
    received: &Received,
    receipt: &mut Receipt<'_>,
) -> Result<(), Rejection> {
    let services = &gateway.services;
    services.charge(check, &check.probes, received, &check.identity, receipt).await?;
    if let Some(settlement) = receipt.settlement {
        // Settling the probes as an unsent request refunds them.
        settlement.on_head(Delivery::NotSent, &[]);
    }

    // A bucket from which the tenant is exempt has no status.
    let mut statuses = std::mem::take(receipt.statuses);
    for charge in &check.probed {
        if statuses.iter().any(|status| status.quota.limit_id == charge.key.limit) {
            // One token proves nothing while another node is paying off a debt on the key.
            services.quotas.check_headroom(check.identity.tenant.as_ref(), charge).await?;
        }
    }

    // Add the refunded token to the statuses. A new estimate could miss it on its way to the leader.
    for status in &mut statuses {
        status.left += 1;
    }
    *receipt.statuses = statuses;
    Ok(())
}

/// Replaces the rejection of a cost that exceeds its bucket with an error that callers do not retry.
fn explain_oversized(gateway: &Gateway, costly: &[Charge], rejection: Rejection) -> Rejection {
    let Rejection::OverQuota { violated, .. } = &rejection else { return rejection };

    for charge in costly {
        let is_violated = violated.iter().any(|it| it.status.quota.limit_id == charge.key.limit);
        if is_violated && let Some(oversized) = gateway.services.reject_oversized(charge) {
            return oversized;
        }
    }
    rejection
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

/// The name and figures of an entry's quota, or of the credit that pays instead. `None` also if the call has
/// several keys of the quota, because `limits` knows only names.
pub(super) fn state_of<'q>(
    check: &Check,
    entry: &CheckEntry,
    exchange: &Exchange,
    limits: &Limits<'q>,
) -> Option<(&'q QuotaName, LimitState)> {
    if check.entries.iter().filter(|other| other.quota == entry.quota).count() > 1 {
        return None;
    }

    limits.state_of(&entry.quota).or_else(|| limits.state_of(paying_credit(entry, exchange)?))
}

/// The `overflow` credit, if it has paid instead of an entry's quota.
pub(super) fn paying_credit<'c>(entry: &'c CheckEntry, exchange: &Exchange) -> Option<&'c QuotaName> {
    let settlement = exchange.settlement.as_ref()?;
    let has_paid = |quota: &QuotaName| settlement.settled().any(|settled| settled.quota == quota);

    let credit = entry.credit.as_ref()?;
    if has_paid(credit) && !has_paid(&entry.quota) { Some(credit) } else { None }
}
