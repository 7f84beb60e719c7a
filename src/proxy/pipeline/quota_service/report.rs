//! Books costs that are reported after the work. They have been incurred, so neither a limit nor a suspension
//! denies them.

use std::slice;

use config::quota::Mode;
use message::received::Received;
use message::rejection::{AccountRejection, Rejection};
use quota::Charge;
use quota::accounts::{AccountCharge, AccountReservation, AccountRule};
use router::charging::charges::ChargeRule;
use router::charging::named_quotas::Check;
use router::charging::quota_key::{KeySource, QuotaKey};
use router::charging::settlement::Settlement;

use crate::steps::{Receipt, StepServices};

/// Books all costs or none. It never waits, so a caller's timeout cannot cancel a part of it.
///
/// # Errors
/// This node cannot record usage of an account now.
pub(super) fn book(
    services: &StepServices,
    check: &Check,
    received: &Received,
    receipt: &mut Receipt<'_>,
) -> Result<(), Rejection> {
    // The call has named its keys, so they do not depend on this source.
    let source =
        KeySource { headers: received.headers(), address: received.address(), identity: None, model: None };

    // Only opening an account can fail, so all accounts are opened before anything is booked.
    let mut payers = Vec::new();
    for rules in &check.reported {
        payers.extend(open_payer(services, rules, &source)?);
    }

    let settlement = receipt.settlement.insert(Settlement::new(received.arrival().id));
    for (rule, reservation) in payers {
        for hold in reservation.admit() {
            settlement.add_reported(rule, hold);
        }
    }

    book_buckets(services, check, &source, receipt);
    Ok(())
}

/// Books the costs in the token buckets from which the tenant is not exempt.
fn book_buckets(services: &StepServices, check: &Check, source: &KeySource<'_>, receipt: &mut Receipt<'_>) {
    let tenant = check.identity.tenant.as_ref();
    let without_exemptions = tenant
        .and_then(|tenant| services.tenants.without_exemptions(&check.phase, tenant, QuotaKey::constant));
    let phase = without_exemptions.as_deref().unwrap_or(&check.phase);

    for rule in phase.buckets.iter().chain(&phase.shadow_buckets) {
        let cost = u32::try_from(rule.cost.reservation(None)).unwrap_or(u32::MAX);
        let charge = Charge {
            quota: rule.quota.clone(),
            key: services.tenants.bucket(&rule.key, source),
            cost,
            is_late: false,
        };
        let status = services.quotas.report(rule.key.named_tenant(), &charge);
        if rule.key.quota().mode == Mode::Enforce {
            receipt.statuses.push(status);
        }
    }
}

/// Opens the first account that has anything left, or else the first. The ledger bills the part of a cost
/// that exceeds a quota to that quota's credit.
fn open_payer<'r>(
    services: &StepServices,
    rules: &'r [ChargeRule<AccountRule>],
    source: &KeySource<'_>,
) -> Result<Option<(&'r ChargeRule<AccountRule>, AccountReservation)>, Rejection> {
    let mut first_exhausted = None;
    for rule in rules {
        let charge = AccountCharge {
            rule: rule.quota.clone(),
            key: rule.key.of(source),
            overflow: None,
            amount: rule.cost.reservation(None),
        };
        let rejection =
            |error| Rejection::Account(Box::new(AccountRejection::new(error, slice::from_ref(&charge))));
        let (reservation, left) = services
            .accounts
            .open(rule.key.named_tenant(), &charge, &|_| rule.key.label(source))
            .map_err(rejection)?;

        if left > 0 || charge.amount == 0 {
            return Ok(Some((rule, reservation)));
        }
        first_exhausted.get_or_insert((rule, reservation));
    }
    Ok(first_exhausted)
}
