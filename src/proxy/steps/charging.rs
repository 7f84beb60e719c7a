//! Charges one phase of a route's quotas: token buckets and accounts together, or none of them.
//!
//! Accounts are reserved first, because dropping a reservation returns it, whereas a bucket's tokens are
//! spent at once. The common case is synchronous. A request that has to wait computes its charges again in a
//! boxed future, so the future of every other request does not have to hold them.

mod llm_queue;

use auth::Identity;
use config::ids::TenantId;
use message::received::Received;
use message::rejection::{AccountRejection, Rejection};
use quota::accounts::{AccountCharge, AccountError, AccountReservation};
use quota::cost::Cost;
use quota::{Admission, Charge, ChargeIndexes, QuotaError, QuotaRule, QuotaStatuses};
use router::RouteRule;
use router::charging::charges::{ChargePhase, ChargeRule};
use router::charging::named_quotas::Check;
use router::charging::quota_key::{KeySource, QuotaKey};
use router::charging::settlement::Settlement;
use router::policy::decision_headers::AuthResult;
use smallvec::SmallVec;
use tokio::time::Instant;
use world::BootNs;

use self::llm_queue::Estimate;
pub use self::llm_queue::ModelCharges;
use super::StepServices;

/// The charges of one request in token buckets.
pub type Charges = SmallVec<Charge, 3>;
type AccountCharges = SmallVec<AccountCharge, 2>;

/// Token buckets that were charged atomically. Kept only for the admission stamp.
#[derive(Debug)]
pub struct PaidCharges {
    /// In configuration order.
    pub charges: Charges,
    /// These three are from the [`Admission`].
    pub at: BootNs,
    pub paid_by_local_share: ChargeIndexes,
    pub unleased: ChargeIndexes,
}

/// Where the steps record what a request has been charged.
#[derive(Debug)]
pub struct Receipt<'r> {
    /// The state of the enforced token buckets, for the `RateLimit` headers.
    pub statuses: &'r mut QuotaStatuses,
    /// Stays `None` if the route has only enforced token buckets with fixed costs.
    pub settlement: &'r mut Option<Box<Settlement>>,
    /// Whether the upstream gets the admission stamp.
    pub is_stamped: bool,
}

impl Receipt<'_> {
    pub(super) fn settlement_of(&mut self, received: &Received) -> &mut Settlement {
        self.settlement.get_or_insert_with(|| Settlement::new(received.arrival().id))
    }
}

/// One request in one phase.
#[derive(Clone, Copy)]
pub(super) struct Charging<'c> {
    pub(super) services: &'c StepServices,
    pub(super) rule: &'c RouteRule,
    pub(super) phase: &'c ChargePhase,
    pub(super) received: &'c Received,
    pub(super) auth: AuthResult<'c>,
    pub(super) metered: Option<&'c Estimate<'c>>,
}

/// The charges for the admission stamp. `Ok(None)`: the request is admitted, but needs no stamp or has
/// charged no token bucket.
type Charged = Result<Option<Box<PaidCharges>>, Rejection>;

/// What this node lacks to decide without the leader.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lacking {
    Accounts,
    Tokens,
}

/// The result of charging a phase from what this node holds.
enum LocalDecision {
    /// See [`Charged`] for the value.
    Admitted(Option<Box<PaidCharges>>),
    /// Nothing was charged.
    MustWait(Lacking),
}

/// The result of reserving a phase's accounts from what this node holds.
#[expect(clippy::large_enum_variant, reason = "a box would add an allocation to each request")]
enum AccountDecision {
    NoAccounts,
    Reserved(AccountReservation),
    MustWait,
}

impl Charging<'_> {
    /// Charges the quotas of the phase, except those from which the tenant is exempt.
    ///
    /// # Errors
    /// A quota is exhausted or undecided, or the node is overloaded. Nothing was charged.
    pub(super) async fn charge(&self, receipt: &mut Receipt<'_>) -> Charged {
        match self.without_exemptions() {
            None => self.charge_all(receipt).await,
            Some(phase) => {
                Box::pin(async move { Charging { phase: &phase, ..*self }.charge_all(receipt).await }).await
            }
        }
    }

    /// The phase without the buckets from which the tenant is exempt. `None`: the whole phase applies.
    fn without_exemptions(&self) -> Option<Box<ChargePhase>> {
        let bucket_of = |key: &QuotaKey| Some(key.of(&self.key_source(self.received.headers())));
        self.services.tenants.without_exemptions(self.phase, self.tenant()?, bucket_of)
    }

    async fn charge_all(&self, receipt: &mut Receipt<'_>) -> Charged {
        let decision = self.try_charge(receipt)?;
        let paid = match decision {
            LocalDecision::Admitted(paid) => paid,
            LocalDecision::MustWait(lacking) => Box::pin(self.wait_and_charge(lacking, receipt)).await?,
        };

        if !self.phase.shadow_buckets.is_empty() {
            Box::pin(self.charge_shadow_buckets(receipt)).await;
        }
        Ok(paid)
    }

    /// Decides from what this node holds.
    fn try_charge(&self, receipt: &mut Receipt<'_>) -> Result<LocalDecision, Rejection> {
        let headers = self.rule.headers_for_decisions(self.received, self.auth);
        let source = self.key_source(&headers);

        let reservation = match self.try_reserve_accounts(&source)? {
            AccountDecision::NoAccounts => None,
            AccountDecision::Reserved(reservation) => Some(reservation),
            AccountDecision::MustWait => return Ok(LocalDecision::MustWait(Lacking::Accounts)),
        };
        if self.phase.buckets.is_empty() {
            self.admit_accounts(reservation, receipt);
            return Ok(LocalDecision::Admitted(None));
        }

        // Unless the buckets admit the request, `reservation` is dropped, which returns it to the accounts.
        let charges = self.bucket_charges(&self.phase.buckets, &source);
        match self.services.quotas.try_admit(&charges) {
            Some(Ok(ref mut admission)) => {
                let paid = self.admit(reservation, &charges, admission, receipt);
                Ok(LocalDecision::Admitted(paid))
            }
            Some(Err(error)) => Err(self.bucket_rejection(error, &charges)),
            None => Ok(LocalDecision::MustWait(Lacking::Tokens)),
        }
    }

    /// Waits for the buckets without holding the accounts, or the reverse. Only a request that has to wait
    /// for both holds its accounts while it waits for tokens.
    async fn wait_and_charge(&self, lacking: Lacking, receipt: &mut Receipt<'_>) -> Charged {
        let headers = self.rule.headers_for_decisions(self.received, self.auth);
        let source = self.key_source(&headers);
        let quotas = &self.services.quotas;
        let charges = self.bucket_charges(&self.phase.buckets, &source);
        let rejection = |error| self.bucket_rejection(error, &charges);

        if lacking == Lacking::Accounts {
            // A rate-limited request must not cost a log entry for its accounts.
            if let Some(error) = quotas.cached_rejection(&charges) {
                return Err(rejection(error));
            }
        } else if !self.phase.accounts.is_empty() {
            // Wait for the tokens first, but do not spend them before the accounts are reserved.
            let pending =
                quotas.reserve_for(self.tenant(), &charges, self.received_at()).await.map_err(rejection)?;
            let reservation = if pending.has_local_shares() {
                // Dropping `pending` would waste its tokens, so it is kept during the wait.
                self.reserve_accounts(&source).await?
            } else {
                match self.try_reserve_accounts(&source)? {
                    AccountDecision::Reserved(reservation) => Some(reservation),
                    AccountDecision::NoAccounts | AccountDecision::MustWait => None,
                }
            };

            // The commit fails if a lease has expired or a draw was used up in the meantime.
            if let Some(reservation) = reservation
                && let Some(admission) = &mut pending.commit()
            {
                return Ok(self.admit(Some(reservation), &charges, admission, receipt));
            }
        }

        // The request holds nothing here. It waits for its accounts, and keeps them while it waits for
        // tokens.
        let reservation = self.reserve_accounts(&source).await?;
        if charges.is_empty() {
            self.admit_accounts(reservation, receipt);
            return Ok(None);
        }
        let admission =
            &mut quotas.admit_for(self.tenant(), &charges, self.received_at()).await.map_err(rejection)?;
        Ok(self.admit(reservation, &charges, admission, receipt))
    }

    async fn charge_shadow_buckets(&self, receipt: &mut Receipt<'_>) {
        let rules = &self.phase.shadow_buckets;
        let headers = self.rule.headers_for_decisions(self.received, self.auth);
        let charges = self.charges_fitted_to_burst(rules, &self.key_source(&headers));
        let admission = self.services.quotas.admit_shadow(&charges, self.received_at()).await;
        receipt.settlement_of(self.received).add_shadow_buckets(rules, amounts(&charges), admission);
    }

    #[inline]
    fn try_reserve_accounts(&self, source: &KeySource<'_>) -> Result<AccountDecision, Rejection> {
        if self.phase.accounts.is_empty() {
            return Ok(AccountDecision::NoAccounts);
        }

        let charges = self.account_charges(source);
        let label = |index: usize| self.phase.accounts[index].key.label(source);
        match self.services.accounts.try_reserve(self.tenant(), &charges, &label) {
            Some(Ok(reservation)) => Ok(AccountDecision::Reserved(reservation)),
            Some(Err(error)) => Err(self.account_rejection(error, &charges)),
            None => Ok(AccountDecision::MustWait),
        }
    }

    /// `None`: the phase has no accounts.
    async fn reserve_accounts(
        &self,
        source: &KeySource<'_>,
    ) -> Result<Option<AccountReservation>, Rejection> {
        if self.phase.accounts.is_empty() {
            return Ok(None);
        }

        let charges = self.account_charges(source);
        let label = |index: usize| self.phase.accounts[index].key.label(source);
        let reserved = self.services.accounts.reserve(self.tenant(), &charges, &label).await;
        reserved.map(Some).map_err(|error| self.account_rejection(error, &charges))
    }

    /// Completes the admission after the buckets were charged.
    fn admit(
        &self,
        reservation: Option<AccountReservation>,
        charges: &[Charge],
        admission: &mut Admission,
        receipt: &mut Receipt<'_>,
    ) -> Option<Box<PaidCharges>> {
        self.admit_accounts(reservation, receipt);
        if let Some(late) = admission.late.take() {
            let settlement = receipt.settlement_of(self.received);
            settlement.add_late_buckets(&self.phase.buckets, amounts(charges), late);
        }

        if receipt.statuses.is_empty() {
            std::mem::swap(receipt.statuses, &mut admission.statuses);
        } else {
            receipt.statuses.append(&mut admission.statuses);
        }

        // The request is admitted either way. Only the admission stamp needs the list of what it has paid.
        if !receipt.is_stamped {
            return None;
        }
        Some(Box::new(PaidCharges {
            charges: charges.into(),
            at: admission.at,
            paid_by_local_share: admission.paid_by_local_share.clone(),
            unleased: admission.unleased.clone(),
        }))
    }

    fn admit_accounts(&self, reservation: Option<AccountReservation>, receipt: &mut Receipt<'_>) {
        let Some(reservation) = reservation else { return };
        let settlement = receipt.settlement_of(self.received);
        for (rule, hold) in self.phase.accounts.iter().zip(reservation.admit()) {
            settlement.add_account(rule, hold);
        }
    }

    fn tenant(&self) -> Option<&TenantId> {
        self.auth.identity?.tenant.as_ref()
    }

    fn received_at(&self) -> Instant {
        self.received.arrival().at
    }

    fn key_source<'s>(&'s self, headers: &'s http::HeaderMap) -> KeySource<'s> {
        let identity = self.auth.identity;
        KeySource { headers, address: self.received.address(), identity, model: self.model() }
    }

    #[inline]
    fn bucket_charges(&self, rules: &[ChargeRule<QuotaRule>], source: &KeySource<'_>) -> Charges {
        let charge = |rule: &ChargeRule<QuotaRule>| Charge {
            quota: rule.quota.clone(),
            key: self.services.tenants.bucket(&rule.key, source),
            cost: self.tokens_to_reserve(rule),
            is_late: rule.cost.is_late(),
        };
        rules.iter().map(charge).collect()
    }

    #[inline]
    fn tokens_to_reserve(&self, rule: &ChargeRule<QuotaRule>) -> u32 {
        let tokens = rule.cost.reservation(self.estimated_cost());
        // Even a free request reserves one token, because no lease is granted for zero tokens.
        u32::try_from(tokens.max(1)).unwrap_or(u32::MAX)
    }

    /// `None`: the route has no meter.
    #[inline]
    fn estimated_cost(&self) -> Option<&Cost> {
        self.metered.map(|estimate| &estimate.cost)
    }

    fn account_charges(&self, source: &KeySource<'_>) -> AccountCharges {
        let charges = self.phase.accounts.iter().map(|rule| AccountCharge {
            rule: rule.quota.clone(),
            key: rule.key.of(source),
            overflow: rule.key.overflow_of(source),
            amount: rule.cost.reservation(self.estimated_cost()),
        });
        charges.collect()
    }

    #[cold]
    fn account_rejection(&self, error: AccountError, charges: &[AccountCharge]) -> Rejection {
        let StepServices { tenants, accounts, .. } = self.services;
        let may_change = self.tenant().is_some_and(|tenant| tenants.has_scheduled_change(tenant));
        let rejection = AccountRejection::new(error, charges).explained(charges, accounts, may_change);
        Rejection::Account(Box::new(rejection))
    }

    /// A reservation that can never fit its bucket gets an error that clients do not retry.
    fn bucket_rejection(&self, error: QuotaError, charges: &[Charge]) -> Rejection {
        let QuotaError::Exceeded { violated, .. } = &error else { return error.into() };

        // A tenant record can set a burst below a fixed cost.
        let exceeds_burst = |charge: &Charge| {
            let mut statuses = violated.iter().map(|violation| &violation.status);
            statuses.any(|it| it.quota.limit_id == charge.key.limit && it.limit.burst < charge.cost.into())
        };
        for charge in charges.iter().filter(|charge| charge.is_late || exceeds_burst(charge)) {
            if let Some(rejection) = self.services.reject_oversized(charge) {
                return rejection;
            }
        }
        error.into()
    }
}

impl StepServices {
    /// Charges one phase of the quotas that a call to the quota service names.
    ///
    /// # Errors
    /// A quota is exhausted or undecided, or the node is overloaded. Nothing was charged.
    pub async fn charge(
        &self,
        check: &Check,
        phase: &ChargePhase,
        received: &Received,
        identity: &Identity,
        receipt: &mut Receipt<'_>,
    ) -> Result<(), Rejection> {
        phase.named_tenants().try_for_each(|tenant| self.tenants.reject_suspended(tenant))?;

        let auth = AuthResult { identity: Some(identity), forward_auth: None };
        let charging = Charging { services: self, rule: &check.rule, phase, received, auth, metered: None };
        charging.charge(receipt).await.map(drop)
    }

    /// The rejection of a charge that its bucket can never admit.
    pub fn reject_oversized(&self, charge: &Charge) -> Option<Rejection> {
        let reservation = u64::from(charge.cost);
        let reservation_max = self.quotas.cost_max(charge);
        if reservation_max == 0 || reservation <= reservation_max {
            return None;
        }

        Some(Rejection::ReservationTooLarge { quota: charge.quota.clone(), reservation, reservation_max })
    }
}

fn amounts(charges: &[Charge]) -> impl Iterator<Item = u64> {
    charges.iter().map(|charge| u64::from(charge.cost))
}
