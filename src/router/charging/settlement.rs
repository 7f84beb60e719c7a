//! Settles what a request has reserved in accounts and token buckets, exactly once.
//!
//! Each cost is settled as soon as it is known, so that a long response blocks neither other requests nor the
//! end of a period: fixed costs, refunds and cost headers with the response head, trailers and metered costs
//! with the end of the body. Concurrency slots last until the settlement is dropped with its exchange.

mod billing;
mod failed_attempts;
mod reported_costs;
mod waiver;

use std::sync::Arc;
use std::time::Duration;

use config::amount::Unit;
use config::cost::StatusPattern;
use config::ids::QuotaName;
use http::HeaderMap;
use message::grpc;
use message::request_id::RequestId;
use quota::accounts::{AccountHold, AccountRule, AccountStatus};
use quota::cost::{Cost, Delivered, Measurement, Metered, ResponseMeter};
use quota::{LateCosts, QuotaRule, ShadowAdmission};
use smallvec::SmallVec;
use state::accounts::AccountId;
use state::holder::{self, UsageLocation};
use world::BoxFuture;

pub use self::billing::{Bill, Delivery, SettlementOutcome};
use self::billing::{Evidence, Stage, is_cost_optional};
use self::failed_attempts::FailedAttempts;
pub use self::waiver::Transfer;
use crate::charging::charges::{ChargePhase, ChargeRule, CostRule, CostSource};

/// How long the slots of a cancelled request stay taken. The upstream must see its connection close, or its
/// stream reset, before the next request arrives on another connection.
const SLOT_RELEASE_DELAY: Duration = Duration::from_millis(100);

/// The reservations of one request, and what became of them.
pub struct Settlement {
    request: RequestId,
    /// The accounts, in the configuration's order.
    accounts: SmallVec<AccountLine, 1>,
    buckets: Vec<BucketGroup>,
    metered: Option<Box<Metering>>,
    shadow_rejections: Vec<QuotaName>,
    /// Whether the upstream request was closed before its response ended.
    is_cancelled: bool,
    /// False with `refund_on: []`.
    has_refunds: bool,
    /// Whether the response is free unless it reports a cost.
    is_cost_optional: bool,
    is_cut_by_shutdown: bool,
}

/// One quota's reservation.
#[derive(Debug)]
struct Line {
    cost: Arc<CostRule>,
    reserved: u64,
    /// `None`: not settled yet.
    bill: Option<Bill>,
}

struct AccountLine {
    line: Line,
    /// The quota that pays: the line's own, or its overflow.
    rule: Arc<AccountRule>,
    account: Option<AccountId>,
    location: UsageLocation,
    /// See [`AccountHold::take_credit`].
    credit: Option<Box<AccountStatus>>,
    /// As of the admission, with the reservation deducted. A settled cost replaces its reservation.
    status: AccountStatus,
    /// `None`: settled.
    hold: Option<AccountHold>,
    failed_attempts: FailedAttempts,
}

/// Token buckets that share a guard, which settles all of them at once.
struct BucketGroup {
    /// One for each charge.
    lines: Vec<Line>,
    /// `None`: settled.
    guard: Option<BucketGuard>,
}

enum BucketGuard {
    Enforced(Box<LateCosts>),
    Shadow(ShadowAdmission),
}

struct Metering {
    model: Option<Arc<str>>,
    /// The reservation that `model` needs. A costlier fallback may have raised that of the request.
    worst_case: Cost,
    /// `None`: the response body has taken it.
    meter: Option<Box<dyn ResponseMeter>>,
    measurement: Measurement,
}

/// What a request was billed in one quota. Amounts are scaled as by [`Unit::scale`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settled<'s> {
    /// The quota that has paid.
    pub quota: &'s QuotaName,
    /// The usage row that has the amounts. `None` for a token bucket.
    pub account: Option<AccountId>,
    pub unit: Unit,
    pub reserved: u64,
    pub used: u64,
    pub lost: u64,
    /// The part of `lost` that does not count against the limit.
    pub waived: u64,
    pub outcome: SettlementOutcome,
}

impl std::fmt::Debug for Settlement {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.lines()).finish()
    }
}

/// Admission.
impl Settlement {
    pub fn new(request: RequestId) -> Box<Self> {
        Box::new(Self {
            request,
            accounts: SmallVec::new(),
            buckets: Vec::new(),
            metered: None,
            shadow_rejections: Vec::new(),
            is_cancelled: false,
            has_refunds: false,
            is_cost_optional: false,
            is_cut_by_shutdown: false,
        })
    }

    pub fn add_account(&mut self, rule: &ChargeRule<AccountRule>, mut hold: AccountHold) {
        if hold.is_overage() {
            self.shadow_rejections.push(rule.cost.quota.clone());
        }

        self.accounts.push(AccountLine {
            line: Line { cost: Arc::clone(&rule.cost), reserved: hold.amount(), bill: None },
            rule: Arc::clone(hold.rule()),
            account: hold.account(),
            location: hold.usage_location(),
            credit: hold.take_credit(),
            status: hold.status(),
            hold: Some(hold),
            failed_attempts: FailedAttempts::default(),
        });
    }

    /// `reserved` has one amount for each of `rules`.
    pub fn add_late_buckets(
        &mut self,
        rules: &[ChargeRule<QuotaRule>],
        reserved: impl Iterator<Item = u64>,
        guard: Box<LateCosts>,
    ) {
        self.buckets.push(BucketGroup::new(rules, reserved, BucketGuard::Enforced(guard)));
    }

    /// `reserved` has one amount for each of `rules`.
    pub fn add_shadow_buckets(
        &mut self,
        rules: &[ChargeRule<QuotaRule>],
        reserved: impl Iterator<Item = u64>,
        guard: ShadowAdmission,
    ) {
        self.buckets.push(BucketGroup::new(rules, reserved, BucketGuard::Shadow(guard)));
    }

    /// Refunds what the request has reserved in the quotas of `phase`, which are about to be charged for
    /// another model.
    pub fn refund(&mut self, phase: &ChargePhase) {
        self.accounts.retain_mut(|account| {
            if !phase.has(&account.line.cost.quota) {
                return true;
            }
            account.failed_attempts.on_fallback();
            account.line.bill = Some(Bill::REFUND);
            account.settle(None);
            false
        });

        // The buckets of a group are settled together, so their refund is only recorded here.
        let lines = self.buckets.iter_mut().flat_map(|group| &mut group.lines);
        for line in lines.filter(|line| line.is_pending() && phase.has(&line.cost.quota)) {
            line.bill = Some(Bill::REFUND);
        }
    }

    /// Selects the model that is billed. The caller attaches that model's meter to the response.
    pub fn set_model(&mut self, model: Option<Arc<str>>, worst_case: Cost) {
        for account in &mut self.accounts {
            account.failed_attempts.on_fallback();
        }
        if let Some(metered) = &mut self.metered {
            metered.model = model;
            metered.worst_case = worst_case;
            metered.meter = None;
        }
    }

    pub fn set_meter(&mut self, metered: Metered) {
        let Metered { model, meter, reservation: worst_case } = metered;
        self.metered = Some(Box::new(Metering {
            model,
            worst_case,
            meter: Some(meter),
            measurement: Measurement::default(),
        }));
    }
}

/// The response.
impl Settlement {
    /// Settles every cost that is decided once the response head is known, or once it is known that there
    /// will be none.
    pub fn on_head(&mut self, delivery: Delivery<'_>, refunded: &[StatusPattern]) {
        self.is_cancelled = !matches!(delivery, Delivery::NotSent | Delivery::Responded { .. });
        self.has_refunds = !refunded.is_empty();

        let is_waived = match delivery {
            Delivery::Failed(status) => refunded.iter().any(|pattern| pattern.matches(status.as_u16())),
            _ => false,
        };
        self.settle(Stage::Head { delivery, refunded }, is_waived.then_some(Delivered::Nothing));

        // A redirect is free unless it reports a cost. So is a client error other than 499, on a route
        // without a meter. Neither is free with `refund_on: []`.
        if let Delivery::Responded { status, headers } = delivery
            && self.has_pending_cost()
            && is_cost_optional(grpc::equivalent_status(headers).unwrap_or(status), self.metered.is_some())
        {
            self.expect_no_cost();
        }
    }

    /// After the head: refunds the late costs that the response does not report, unless the route refunds
    /// nothing.
    pub fn expect_no_cost(&mut self) {
        self.is_cost_optional = self.has_refunds;
    }

    /// The meter through which the upstream's response must pass.
    pub fn take_meter(&mut self) -> Option<Box<dyn ResponseMeter>> {
        self.metered.as_mut()?.meter.take()
    }

    /// Settles the remaining costs from what the response body has reported.
    pub fn on_body(
        &mut self,
        trailers: Option<&HeaderMap>,
        measurement: Option<Measurement>,
        transfer: Transfer,
    ) {
        if let (Some(metered), Some(measurement)) = (&mut self.metered, &measurement) {
            metered.measurement = measurement.clone();
        }

        // A gRPC call can report its status as late as the trailers. That does not make the messages before
        // them free.
        if let Some(status) = trailers.and_then(grpc::equivalent_status)
            && is_cost_optional(status, self.metered.is_some())
            && !transfer.is_interrupted_after_data
        {
            self.expect_no_cost();
        }

        let is_cost_optional = self.is_cost_optional;
        let measurement = measurement.as_ref();
        let failure = self.delivered_before_failure(measurement, transfer);
        let is_interrupted_after_data = transfer.is_interrupted_after_data;
        let evidence = Evidence { trailers, measurement, is_cost_optional, is_interrupted_after_data };
        self.settle(Stage::End(evidence), failure);
    }

    /// Settles whatever is left as missing, and collects the decisions of the shadow quotas. Slots stay
    /// taken.
    pub fn finish(&mut self) {
        if self.has_pending_cost() {
            self.on_body(None, None, Transfer { has_data: true, ..Transfer::default() });
        }
        for group in &mut self.buckets {
            group.settle(&mut self.shadow_rejections);
        }
    }

    /// Records that the upstream request was closed before its response ended.
    pub fn set_cancelled(&mut self) {
        self.is_cancelled = true;
    }

    /// Computes the bills that are known at `stage`, and books them.
    ///
    /// - `failure`: what the client has received, if the request has failed through no fault of its own.
    fn settle(&mut self, stage: Stage<'_>, failure: Option<Delivered>) {
        let model = self.metered.as_ref().and_then(|metered| metered.model.as_deref());
        let worst_case = self.metered.as_ref().map(|metered| &metered.worst_case);

        for account in &mut self.accounts {
            account.line.decide(self.request, stage, worst_case, failure);
            account.settle(model);
        }

        for group in &mut self.buckets {
            for line in &mut group.lines {
                if line.cost.is_late() {
                    line.decide(self.request, stage, worst_case, failure);
                }
            }

            // A shadow quota may still be waiting for its decision, so only `finish` settles it.
            let is_enforced = matches!(group.guard, Some(BucketGuard::Enforced(_)));
            if is_enforced && !group.lines.iter().any(Line::is_pending) {
                group.settle(&mut self.shadow_rejections);
            }
        }
    }
}

/// Queries.
impl Settlement {
    /// Whether a cost is waiting for the response.
    pub fn has_pending_cost(&self) -> bool {
        self.accounts.iter().any(|account| account.line.is_pending())
            || self.buckets.iter().any(|group| group.lines.iter().any(Line::is_pending))
    }

    /// Whether the request has a reservation in a calendar quota, and no concurrency slot.
    pub fn has_only_calendar_accounts(&self) -> bool {
        !self.accounts.is_empty() && !self.accounts.iter().any(|account| account.line.is_slot())
    }

    /// Completes when this node loses one of the request's slots. `None`: no slot can expire.
    pub fn slot_expiry(&self) -> Option<BoxFuture<'static, ()>> {
        let slots = self.accounts.iter().filter(|account| account.line.is_slot());
        // All slots expire at once, so one of them stands for the others.
        slots.filter_map(|account| account.hold.as_ref()).find_map(AccountHold::expired)
    }

    /// For the `RateLimit` headers: the name of each charged quota, and the state of that quota or of its
    /// overflow.
    pub fn account_statuses(&self) -> impl Iterator<Item = (&QuotaName, (&AccountRule, AccountStatus))> {
        self.accounts
            .iter()
            .map(|account| (&account.line.cost.quota, account.advertised(self.is_cost_optional)))
    }

    /// The costs that have been settled: those of calendar quotas, and late costs in token buckets.
    pub fn settled(&self) -> impl Iterator<Item = Settled<'_>> {
        let accounts = self.accounts.iter().filter_map(|it| it.line.settled(&it.rule.name, it.account));
        let buckets = self.buckets.iter().flat_map(|group| &group.lines);
        accounts.chain(buckets.filter_map(|line| line.settled(&line.cost.quota, None)))
    }

    /// The accounts that were billed anything, for [`AccountManager::flush`](quota::accounts::AccountManager::flush).
    pub fn billed_accounts(&self) -> impl Iterator<Item = (AccountId, UsageLocation)> {
        let billed = self.accounts.iter().filter(|it| it.line.bill.is_some_and(|bill| bill.used > 0));
        billed.filter_map(|it| Some((it.account?, it.location)))
    }

    /// The quotas whose cost was missing or invalid, with the reason.
    pub fn cost_errors(&self, mut report: impl FnMut(&QuotaName, &'static str)) {
        // `for_each` runs one plain loop for each part of the chain.
        self.lines().for_each(|line| match line.bill.map(|bill| bill.outcome) {
            Some(SettlementOutcome::CostMissing) => report(&line.cost.quota, "missing"),
            Some(SettlementOutcome::CostInvalid) => report(&line.cost.quota, "invalid"),
            _ => {}
        });
    }

    /// The model, and the usage that the response has reported. `None`: the route has no meter.
    pub fn metered(&self) -> Option<(Option<&Arc<str>>, &Measurement)> {
        self.metered.as_ref().map(|metered| (metered.model.as_ref(), &metered.measurement))
    }

    /// The shadow quotas that would have rejected the request. Complete after [`Settlement::finish`].
    pub fn shadow_rejections(&self) -> &[QuotaName] {
        &self.shadow_rejections
    }

    fn lines(&self) -> impl Iterator<Item = &Line> {
        let buckets = self.buckets.iter().flat_map(|group| &group.lines);
        self.accounts.iter().map(|account| &account.line).chain(buckets)
    }
}

/// Delays the release of a cancelled request's concurrency slots by `SLOT_RELEASE_DELAY`.
impl Drop for Settlement {
    fn drop(&mut self) {
        if !self.is_cancelled {
            return;
        }

        let slots = self.accounts.iter_mut().filter(|account| account.line.is_slot());
        let slots: Vec<AccountHold> = slots.filter_map(|account| account.hold.take()).collect();
        if !slots.is_empty()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(async move {
                tokio::time::sleep(SLOT_RELEASE_DELAY).await;
                drop(slots);
            });
        }
    }
}

impl AccountLine {
    /// Books the cost, once it is known.
    fn settle(&mut self, model: Option<&str>) {
        if let Some((hold, Bill { used, lost, waived, .. })) = self.close() {
            hold.settle(holder::Settlement { used, lost, waived, model });
        }
    }

    /// Once the cost is known: shows it in the status, and hands over the reservation with its final bill.
    #[inline]
    fn close(&mut self) -> Option<(AccountHold, Bill)> {
        let bill = self.line.bill.as_mut()?;
        let hold = self.hold.take()?;
        self.failed_attempts.add_to(bill);
        if hold.is_overage() {
            // A shadow quota that would have rejected the request has reserved nothing, so nothing is lost.
            bill.lost = 0;
            bill.waived = 0;
        }

        let bill = *bill;
        self.status = self.status_after(bill, &hold);
        if let Some(credit) = &mut self.credit {
            let beyond_quota = bill.spent().saturating_sub(hold.amount() - hold.overdraft());
            credit.remaining = credit.remaining.saturating_sub(beyond_quota);
        }
        Some((hold, bill))
    }

    /// The status with `bill` in place of the reservation.
    fn status_after(&self, bill: Bill, hold: &AccountHold) -> AccountStatus {
        let reserved = self.line.reserved;
        let mut status = self.status;
        let covered = reserved - hold.overdraft();
        status.remaining = status.remaining.saturating_add(covered).saturating_sub(bill.spent());

        // A soft limit also shows what is left of its included amount.
        if bill.used != reserved
            && let Some(included) = &mut status.included
        {
            let before_request = match included.remaining {
                // The reservation may have exceeded what was left, so adding it back could give too much.
                0 => hold.billed().map_or(0, |billed| included.limit.saturating_sub(billed)),
                remaining => remaining.saturating_add(reserved),
            };
            included.remaining = before_request.saturating_sub(bill.used);
        }
        status
    }

    /// The quota and the status that the `RateLimit` headers show.
    fn advertised(&self, expects_refund: bool) -> (&AccountRule, AccountStatus) {
        let status = match &self.hold {
            Some(hold) if expects_refund && self.line.is_pending() => self.status_after(Bill::REFUND, hold),
            _ => self.status,
        };

        // Clients stop sending when they see that nothing remains, so show the credit that pays from now on.
        if let Some(credit_status) = self.credit.as_deref()
            && credit_status.remaining > 0
            && status.remaining == 0
            && let Some(credit_rule) = self.rule.overflow.as_deref()
        {
            return (credit_rule, *credit_status);
        }
        (&self.rule, status)
    }
}

impl Line {
    fn settled<'s>(&self, quota: &'s QuotaName, account: Option<AccountId>) -> Option<Settled<'s>> {
        let Bill { used, lost, waived, outcome } = self.bill?;
        Some(Settled {
            quota,
            account,
            unit: self.cost.unit,
            reserved: self.reserved,
            used,
            lost,
            waived,
            outcome,
        })
    }

    fn is_slot(&self) -> bool {
        matches!(self.cost.source, CostSource::Slot)
    }

    fn is_pending(&self) -> bool {
        self.bill.is_none() && self.cost.is_late()
    }

    /// Sets the bill if the cost is known at `stage`. The first bill is final.
    fn decide(
        &mut self,
        request: RequestId,
        stage: Stage<'_>,
        worst_case: Option<&Cost>,
        failure: Option<Delivered>,
    ) {
        if self.bill.is_some() {
            return;
        }

        // Admission reserved for the costliest model. Only the serving model's worst case can be lost.
        let reserved = match worst_case {
            Some(cost) => self.reserved.min(self.cost.reservation(Some(cost))),
            None => self.reserved,
        };

        self.bill = match Bill::of(&self.cost, reserved, stage) {
            Ok(bill) => bill,
            Err(invalid) => {
                invalid.log(request, &self.cost.quota);
                Some(Bill::unknown(self.reserved, SettlementOutcome::CostInvalid))
            }
        };
        if let (Some(delivered), Some(bill)) = (failure, &mut self.bill) {
            bill.waive(delivered, self.cost.unit);
        }
    }
}

impl BucketGroup {
    fn new(rules: &[ChargeRule<QuotaRule>], reserved: impl Iterator<Item = u64>, guard: BucketGuard) -> Self {
        let line = |(rule, reserved): (&ChargeRule<_>, u64)| Line {
            cost: Arc::clone(&rule.cost),
            reserved,
            bill: None,
        };
        Self { lines: rules.iter().zip(reserved).map(line).collect(), guard: Some(guard) }
    }

    fn settle(&mut self, shadow_rejections: &mut Vec<QuotaName>) {
        let lines = &self.lines;
        let spent = |index: usize| lines[index].bill.map(Bill::spent);

        match self.guard.take() {
            Some(BucketGuard::Enforced(late)) => late.settle(spent),
            Some(BucketGuard::Shadow(shadow)) => {
                shadow_rejections
                    .extend(shadow.rejected().into_iter().map(|index| lines[index].cost.quota.clone()));
                shadow.settle(spent);
            }
            None => {}
        }
    }
}
