//! Books costs that are reported after the work. They have been incurred, so neither a limit nor a suspension
//! denies them.

use std::slice;
use std::sync::Arc;

use config::ids::TenantId;
use config::quota::Mode;
use message::received::Received;
use message::rejection::{AccountRejection, Rejection};
use quota::accounts::{AccountCharge, AccountError, AccountReservation, AccountRule};
use quota::{Charge, QuotaManager, QuotaStatuses};
use router::charging::charges::ChargeRule;
use router::charging::named_quotas::Check;
use router::charging::quota_key::{KeySource, QuotaKey};
use router::charging::settlement::Settlement;
use state::accounts::ReportItem;
use state::idempotency::{CompletedCall, IdempotencyStatus};
use state::proposal::ProposeError;
use telemetry::exchange::Exchange;

use crate::steps::StepServices;

/// A report whose accounts are open. Only opening can fail, so all of its costs are booked or none.
pub(super) struct Report<'r> {
    services: &'r StepServices,
    source: KeySource<'r>,
    payers: Vec<Payer<'r>>,
    buckets: Vec<BucketCost>,
}

/// The account that pays one cost.
struct Payer<'r> {
    rule: &'r ChargeRule<AccountRule>,
    charge: AccountCharge,
    reservation: AccountReservation,
}

struct BucketCost {
    tenant: Option<TenantId>,
    charge: Charge,
    is_enforced: bool,
}

/// The costs of a report that the ledger books together with its `Idempotency-Key`.
pub(super) struct UncommittedCosts {
    accounts: Vec<ReportItem>,
    buckets: Vec<BucketCost>,
}

impl<'r> Report<'r> {
    /// # Errors
    /// This node cannot record usage of an account now.
    pub(super) fn open(
        services: &'r StepServices,
        check: &'r Check,
        received: &'r Received,
    ) -> Result<Self, Rejection> {
        // The call has named its keys, so they do not depend on this source.
        let source = KeySource {
            headers: received.headers(),
            address: received.address(),
            identity: None,
            model: None,
        };

        let mut payers = Vec::new();
        for rules in &check.reported {
            payers.extend(open_payer(services, rules, &source)?);
        }
        let buckets = bucket_costs(services, check, &source);
        Ok(Self { services, source, payers, buckets })
    }

    /// # Errors
    /// This node has no quorum, and could keep a cost only in memory.
    pub(super) fn check_can_flush(&self) -> Result<(), Rejection> {
        for Payer { charge, reservation, .. } in self.payers.iter().filter(|payer| payer.charge.amount > 0) {
            for (_, location) in reservation.usage_locations() {
                self.services
                    .accounts
                    .check_can_flush(charge, location)
                    .map_err(|error| rejection(error, charge))?;
            }
        }
        Ok(())
    }

    /// Adds the costs to this node's usage, once the exchange is settled. It never waits, so a caller's timeout
    /// cannot cancel a part of it.
    pub(super) fn book(self, exchange: &mut Exchange, statuses: &mut QuotaStatuses) {
        let quotas = &self.services.quotas;
        let buckets = self.describe(exchange, statuses);
        spend(quotas, &buckets);
    }

    /// Gives `exchange` and `statuses` the figures that follow the report, and books nothing.
    pub(super) fn preview(self, exchange: &mut Exchange, statuses: &mut QuotaStatuses) -> UncommittedCosts {
        let mut accounts = Vec::new();
        for Payer { rule, charge, reservation } in self.payers.iter().filter(|payer| payer.charge.amount > 0)
        {
            // Fixed windows are never listed, so addresses and header values stay out of the log.
            let label =
                if rule.key.quota().is_fixed_window() { None } else { Some(rule.key.label(&self.source)) };
            for (account, _) in reservation.usage_locations() {
                accounts.push(ReportItem {
                    label: label.clone(),
                    used: charge.amount,
                    ..ReportItem::empty(account)
                });
            }
        }

        let buckets = self.describe(exchange, statuses);
        if let Some(settlement) = &mut exchange.settlement {
            settlement.settle_without_booking();
        }
        UncommittedCosts { accounts, buckets }
    }

    /// Moves the accounts into the exchange's settlement, and adds the statuses of the buckets, which it returns.
    fn describe(self, exchange: &mut Exchange, statuses: &mut QuotaStatuses) -> Vec<BucketCost> {
        let settlement = exchange.settlement.insert(Settlement::new(exchange.arrival.id));
        for Payer { rule, reservation, .. } in self.payers {
            for hold in reservation.admit() {
                settlement.add_reported(rule, hold);
            }
        }

        for bucket in self.buckets.iter().filter(|bucket| bucket.is_enforced) {
            statuses.push(self.services.quotas.status_after_report(&bucket.charge));
        }
        self.buckets
    }
}

impl UncommittedCosts {
    /// Books the costs unless the key of `call` has a record. [`IdempotencyStatus::Claimed`]: they are booked.
    ///
    /// # Errors
    /// They may or may not be booked.
    pub(super) async fn commit(
        self,
        services: &StepServices,
        call: CompletedCall,
    ) -> Result<IdempotencyStatus, ProposeError> {
        let store = Arc::clone(&services.idempotency);
        let accounts = services.accounts.clone();
        let quotas = services.quotas.clone();

        // The task continues if the caller disconnects, because its repeat would not charge the rate limits.
        let task = tokio::spawn(async move {
            let status = store.commit_report(call, self.accounts.clone()).await?;
            if status == IdempotencyStatus::Claimed {
                accounts.count_booked(&self.accounts);
                spend(&quotas, &self.buckets);
            }
            Ok(status)
        });
        task.await.unwrap_or(Err(ProposeError::Unknown))
    }
}

fn spend(quotas: &QuotaManager, buckets: &[BucketCost]) {
    for bucket in buckets {
        quotas.report(bucket.tenant.as_ref(), &bucket.charge);
    }
}

/// The costs in the token buckets from which the tenant is not exempt.
fn bucket_costs(services: &StepServices, check: &Check, source: &KeySource<'_>) -> Vec<BucketCost> {
    let tenant = check.identity.tenant.as_ref();
    let without_exemptions = tenant
        .and_then(|tenant| services.tenants.without_exemptions(&check.phase, tenant, QuotaKey::constant));
    let phase = without_exemptions.as_deref().unwrap_or(&check.phase);

    let costs = phase.buckets.iter().chain(&phase.shadow_buckets).map(|rule| BucketCost {
        tenant: rule.key.named_tenant().cloned(),
        charge: Charge {
            quota: rule.quota.clone(),
            key: services.tenants.bucket(&rule.key, source),
            cost: u32::try_from(rule.cost.reservation(None)).unwrap_or(u32::MAX),
            is_late: false,
        },
        is_enforced: rule.key.quota().mode == Mode::Enforce,
    });
    costs.collect()
}

/// Opens the first account that has anything left, or else the first. The ledger bills the part of a cost
/// that exceeds a quota to that quota's credit.
fn open_payer<'r>(
    services: &StepServices,
    rules: &'r [ChargeRule<AccountRule>],
    source: &KeySource<'_>,
) -> Result<Option<Payer<'r>>, Rejection> {
    let mut first_exhausted = None;
    for rule in rules {
        let charge = AccountCharge {
            rule: rule.quota.clone(),
            key: rule.key.of(source),
            overflow: None,
            amount: rule.cost.reservation(None),
        };
        let (reservation, left) = services
            .accounts
            .open(rule.key.named_tenant(), &charge, &|_| rule.key.label(source))
            .map_err(|error| rejection(error, &charge))?;

        let payer = Payer { rule, charge, reservation };
        if left > 0 || payer.charge.amount == 0 {
            return Ok(Some(payer));
        }
        first_exhausted.get_or_insert(payer);
    }
    Ok(first_exhausted)
}

fn rejection(error: AccountError, charge: &AccountCharge) -> Rejection {
    Rejection::Account(Box::new(AccountRejection::new(error, slice::from_ref(charge))))
}
