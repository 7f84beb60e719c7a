//! Charges requests for language models. They reserve far more than they cost, so they queue behind open
//! reservations.

use std::sync::Arc;

use config::amount::Unit;
use config::ids::TenantId;
use config::quota::{Limit, Quota};
use message::rejection::{AccountRejection, Rejection};
use quota::cost::{Cost, Metered};
use quota::{Admission, QuotaRule};
use router::charging::charges::{ChargePhase, ChargeRule};
use router::charging::quota_key::KeySource;
use router::charging::settlement::Settlement;
use state::accounts::Label;
use tokio::time::Instant;

use super::{AccountCharges, Charged, Charges, Charging, Receipt, amounts};
use crate::steps::{Admitted, Authenticated, Routed, StepServices};

/// The result of the route's meter.
#[derive(Clone, Copy)]
pub(in crate::steps) struct Estimate<'e> {
    pub cost: Cost,
    /// `None`: the meter is generic, or the endpoint is free.
    pub model: Option<&'e str>,
}

impl Authenticated {
    pub(in crate::steps) async fn charge_metered(
        &mut self,
        services: &StepServices,
        metered: Box<Metered>,
        receipt: &mut Receipt<'_>,
    ) -> Charged {
        let Routed { received, rule, .. } = &self.limited.routed;
        let estimate = Estimate { cost: metered.reservation, model: metered.model.as_deref() };
        let charging = Charging {
            services,
            rule,
            phase: self.limited.routed.charges(),
            received,
            auth: self.result(),
            metered: Some(&estimate),
        };

        let is_llm = rule.route.meter.as_ref().is_some_and(|meter| meter.is_llm());
        let paid =
            if is_llm { charging.charge_llm(receipt).await? } else { charging.charge(receipt).await? };
        receipt.settlement_of(received).set_meter(*metered);

        // The request may have queued for minutes since it was authenticated.
        if is_llm {
            self.reject_if_revoked(services)?;
        }
        Ok(paid)
    }
}

impl Charging<'_> {
    /// Takes the place of [`Charging::charge`] on a route that meters an API.
    async fn charge_llm(&self, receipt: &mut Receipt<'_>) -> Charged {
        // An endpoint without a model, such as the model list, pays no metered or per-model quota.
        if self.model().is_none() {
            let phase = self.phase.filtered(|quota, cost| !quota.is_per_model() && !cost.is_metered());
            return Charging { phase: &phase, ..*self }.charge(receipt).await;
        }

        let without_exemptions = self.without_exemptions();
        let phase = without_exemptions.as_deref().unwrap_or(self.phase);

        // A model that costs nothing stays available when a budget of money is overdrawn.
        let is_free = self.metered.is_some_and(|estimate| estimate.cost.money == Some(0));
        let phase = if is_free { &without_metered_money(phase) } else { phase };

        let charging = Charging { phase, ..*self };
        let paid = charging.queue_and_charge(receipt).await?;
        if !charging.phase.shadow_buckets.is_empty() {
            charging.charge_shadow_buckets(receipt).await;
        }
        Ok(paid)
    }

    pub(super) fn model(&self) -> Option<&str> {
        self.metered?.model
    }

    /// Always waits for the accounts first, so two requests never wait for each other.
    async fn queue_and_charge(&self, receipt: &mut Receipt<'_>) -> Charged {
        let headers = self.rule.headers_for_decisions(self.received, self.auth);
        let source = self.key_source(&headers);
        let quotas = &self.services.quotas;
        let charges = self.charges_fitted_to_burst(&self.phase.buckets, &source);
        let rejection = |error| self.bucket_rejection(error, &charges);

        // Queueing is pointless if no refund can end the rejection.
        if let Some(error) = quotas.lasting_rejection(&charges) {
            return Err(rejection(error));
        }

        let reservation = self.reserve_accounts(&source).await?;
        if charges.is_empty() {
            self.admit_accounts(reservation, receipt);
            return Ok(None);
        }

        let admission =
            quotas.admit_queued(self.tenant(), &charges, self.received_at()).await.map_err(rejection)?;
        Ok(self.admit(reservation, &charges, &mut expecting_overruns(admission), receipt))
    }

    /// The charges in token buckets, in which the estimate for a model is fitted to the burst.
    pub(super) fn charges_fitted_to_burst(
        &self,
        rules: &[ChargeRule<QuotaRule>],
        source: &KeySource<'_>,
    ) -> Charges {
        let mut charges = self.bucket_charges(rules, source);
        for (rule, charge) in rules.iter().zip(&mut charges) {
            if self.model().is_some() && rule.cost.is_metered() {
                let cost_max = self.services.quotas.cost_max(charge);
                let fitted = rule.cost.rate_reservation(charge.cost.into(), cost_max);
                charge.cost = u32::try_from(fitted).unwrap_or(u32::MAX);
            }
        }
        charges
    }
}

fn without_metered_money(phase: &ChargePhase) -> ChargePhase {
    phase.filtered(|quota, cost| !(cost.is_metered() && matches!(quota.unit, Unit::Money(_))))
}

/// Declares that each late cost may exceed its reservation, which can be a fraction of the estimate.
fn expecting_overruns(mut admission: Admission) -> Admission {
    if let Some(late) = &mut admission.late {
        late.expect_overruns(Limit::ESTIMATE_DIVISOR);
    }
    admission
}

/// What one candidate of a request would reserve in the quotas that count by model.
pub struct ModelCharges {
    phase: ChargePhase,
    /// All quotas that count by model, including those that this model does not pay.
    replaced: ChargePhase,
    tenant: Option<TenantId>,
    accounts: AccountCharges,
    labels: Vec<Label>,
    buckets: Charges,
    shadow_buckets: Charges,
}

impl ModelCharges {
    /// `None` if no quota counts by model.
    pub fn of(services: &StepServices, admitted: &Admitted, model: &str, cost: Cost) -> Option<Self> {
        let rule = admitted.rule();
        let charges = admitted.authenticated.limited.routed.charges();
        let replaced = charges.filtered(|quota, _| quota.is_per_model());
        if replaced.is_empty() {
            return None;
        }

        // As for a requested model, an overdrawn budget of money does not reject a free one.
        let mut phase = if cost.money == Some(0) {
            without_metered_money(&replaced)
        } else {
            charges.filtered(|quota, _| quota.is_per_model())
        };

        let all = Charging {
            services,
            rule,
            phase: charges,
            received: admitted.received(),
            auth: admitted.authenticated.result(),
            metered: Some(&Estimate { cost, model: Some(model) }),
        };
        let per_model = Charging { phase: &phase, ..all };
        if let Some(without_exemptions) = per_model.without_exemptions() {
            phase = *without_exemptions;
        }

        let headers = admitted.headers_for_decisions();
        let source = all.key_source(&headers);
        let mut accounts = Charging { phase: &phase, ..all }.account_charges(&source);
        // The request holds its other reservations, so it must not queue.
        for charge in &mut accounts {
            Arc::make_mut(&mut charge.rule).wait.take_if(|wait| *wait > Quota::SHORT_WAIT_MAX);
        }

        Some(Self {
            tenant: all.tenant().cloned(),
            accounts,
            labels: phase.accounts.iter().map(|rule| rule.key.label(&source)).collect(),
            buckets: all.charges_fitted_to_burst(&phase.buckets, &source),
            shadow_buckets: all.charges_fitted_to_burst(&phase.shadow_buckets, &source),
            phase,
            replaced,
        })
    }

    /// Reserves for this model, and refunds what the request has reserved for the previous one.
    ///
    /// # Errors
    /// A quota rejects this model. The previous reservations stay.
    pub async fn replace_in(
        self,
        settlement: &mut Settlement,
        services: &StepServices,
    ) -> Result<(), Rejection> {
        let Self { phase, replaced, tenant, accounts, labels, buckets, shadow_buckets } = self;
        let began = Instant::now();

        let reserved =
            services.accounts.reserve(tenant.as_ref(), &accounts, &|index| labels[index].clone()).await;
        let reservation = reserved
            .map_err(|error| Rejection::Account(Box::new(AccountRejection::new(error, &accounts))))?;
        let admission = services.quotas.admit_for(tenant.as_ref(), &buckets, began).await?;
        let shadow = services.quotas.admit_shadow(&shadow_buckets, began).await;

        // Nothing can fail from here on, so the previous reservations can be released.
        settlement.refund(&replaced);
        for (rule, hold) in phase.accounts.iter().zip(reservation.admit()) {
            settlement.add_account(rule, hold);
        }
        if let Some(late) = expecting_overruns(admission).late {
            settlement.add_late_buckets(&phase.buckets, amounts(&buckets), late);
        }
        settlement.add_shadow_buckets(&phase.shadow_buckets, amounts(&shadow_buckets), shadow);
        Ok(())
    }
}
