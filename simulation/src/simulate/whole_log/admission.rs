//! What one configuration decides for each logged request, in the order of a node's steps.

use std::collections::BTreeMap;
use std::rc::Rc;

use config::cost::Cost;
use config::period::PeriodKind;
use config::quota::{KeyPart, QuotaKind};
use message::rejection::ProblemType;
use router::charging::charges::ChargeTerms;

use super::Usage;
use super::expressions::Failure;
use super::ledger::{Debit, Ledger, Shortage};
use super::opening::Opening;
use super::own_limits::OwnLimits;
use super::policy::{ChargePolicy, Costs, CredentialChange, Policy};
use super::request::{Gap, LoggedRequest};
use crate::setup::client::KnownRejection;
use crate::simulate::access_log::{AccessLog, Format};
use crate::simulate::routing::Router;

/// Pairs of routes whose policies are kept.
const POLICIES_MAX: usize = 20_000;

pub enum Decision {
    Admitted,
    Rejected(Reason),
    Unknown(Gap),
}

pub struct Reason {
    pub rejection: KnownRejection,
    /// The name of the rule or quota.
    pub setting: Option<String>,
    pub source: Source,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// Routing, access or an expression.
    Policy,
    Quota {
        is_by_address: bool,
        /// Whether a simulated cluster finds this limit on its own, within one minute.
        is_replayable: bool,
    },
    /// The logged status, for a rule or quota that the log cannot decide and the change does not touch.
    Log,
}

/// What a decision can rely on where the log lacks an input.
#[derive(Clone, Copy)]
pub(super) enum Baseline<'d> {
    Log,
    FirstConfiguration(&'d Decision),
}

impl Decision {
    pub fn reason(&self) -> Option<&Reason> {
        if let Self::Rejected(reason) = self { Some(reason) } else { None }
    }

    /// The response, if it is a rejection that a simulated cluster would not find on its own.
    pub fn known_rejection(&self) -> Option<&KnownRejection> {
        let reason = self.reason()?;
        match reason.source {
            Source::Policy | Source::Quota { is_replayable: false, .. } => Some(&reason.rejection),
            Source::Quota { .. } | Source::Log => None,
        }
    }

    pub(super) fn status(&self) -> Option<u16> {
        Some(self.reason()?.rejection.status)
    }
}

impl Reason {
    fn new(problem: ProblemType, setting: Option<&str>, source: Source) -> Self {
        let rejection =
            KnownRejection { status: problem.status().as_u16(), problem: problem.slug().to_owned() };
        Self { rejection, setting: setting.map(str::to_owned), source }
    }
}

pub(super) struct Admission<'r> {
    /// Of this configuration in a request's destinations.
    index: usize,
    router: &'r Router<'r>,
    first: &'r Router<'r>,
    opening: &'r Opening<'r>,
    own_limits: &'r OwnLimits,
    /// Without `--tenants`, a tenant that the configuration does not name may have any plan.
    has_all_tenants: bool,
    /// By the route here and the route in the first configuration.
    policies: BTreeMap<(&'r str, Option<&'r str>), Rc<Policy<'r>>>,
    ledger: Ledger<'r>,
    costs: Costs,
    may_explain_rejection: bool,
}

/// One request on its way through the steps.
struct Passage<'p, 'r> {
    request: &'p LoggedRequest<'p>,
    policy: &'p Policy<'r>,
    baseline: Baseline<'p>,
    /// Whether the caller has the same plan in the first configuration. An expression may read it.
    has_same_plan: bool,
    /// The first input that was missing. A later step may still reject the request.
    gap: Option<Gap>,
}

impl<'r> Admission<'r> {
    pub(super) fn new(
        index: usize,
        router: &'r Router<'r>,
        first: &'r Router<'r>,
        opening: &'r Opening<'r>,
        own_limits: &'r OwnLimits,
        log: &AccessLog,
        has_all_tenants: bool,
    ) -> Self {
        let ledger = Ledger::new(router.revision, opening, log);
        Self {
            index,
            router,
            first,
            opening,
            own_limits,
            has_all_tenants,
            policies: BTreeMap::new(),
            ledger,
            costs: Costs::new(),
            may_explain_rejection: false,
        }
    }

    /// Requests must come in order of arrival.
    pub(super) fn decide(&mut self, request: &LoggedRequest<'_>, baseline: Baseline<'_>) -> Decision {
        self.may_explain_rejection = false;
        if let Some(rejection) = request.destinations[self.index].rejection.clone() {
            return Decision::Rejected(Reason { rejection, setting: None, source: Source::Policy });
        }
        if request.entry.is_preflight() {
            return Decision::Admitted;
        }

        let policy = self.policy(request);
        let [old_plan, plan] =
            [self.first, self.router].map(|it| it.revision.tenant(&request.caller.tenant)?.plan.as_ref());
        let has_same_plan = old_plan == plan;
        let mut passage = Passage { request, policy: &policy, baseline, has_same_plan, gap: None };
        match self.run_steps(&mut passage) {
            Err(reason) => Decision::Rejected(reason),
            Ok(()) => passage.gap.map_or(Decision::Admitted, Decision::Unknown),
        }
    }

    /// Whether usage from before the log can explain a logged 429 of the request that was decided last.
    pub(super) fn may_explain_rejection(&self) -> bool {
        self.may_explain_rejection
    }

    fn policy(&mut self, request: &LoggedRequest<'_>) -> Rc<Policy<'r>> {
        let route = self.router.route(&request.destinations[self.index].route).expect("it has matched");
        let first_route = self.first.route(&request.destinations[0].route);
        if self.policies.len() > POLICIES_MAX {
            self.policies.clear();
        }

        let names = (route.name.as_str(), first_route.map(|it| it.name.as_str()));
        let compile = || Rc::new(Policy::new(self.router.revision, route, self.first.revision, first_route));
        Rc::clone(self.policies.entry(names).or_insert_with(compile))
    }

    fn run_steps(&mut self, passage: &mut Passage<'_, 'r>) -> Result<(), Reason> {
        let request = passage.request;
        self.check_rules(passage, true)?;
        self.charge(passage, true)?;

        // An invalid request has spent only the tokens that are charged before authentication.
        if !request.is_valid && !request.entry.has_problem(ProblemType::RuleNotMet) {
            return Ok(());
        }
        if request.lacks_caller() && passage.policy.route.access.credentials().is_some() {
            passage.gap = Some(Gap::input("the caller", "access"));
            return Ok(());
        }

        self.authenticate(passage)?;
        self.check_plan_is_known(passage);
        self.check_rules(passage, false)?;
        self.check_model(passage)?;
        self.charge(passage, false)
    }

    fn authenticate(&self, passage: &mut Passage<'_, 'r>) -> Result<(), Reason> {
        let request = passage.request;
        if !request.has_credentials && request.destinations[self.index].needs_credentials {
            return Err(Reason::new(ProblemType::NoToken, None, Source::Policy));
        }

        match passage.policy.credentials {
            CredentialChange::Accepts => Ok(()),
            CredentialChange::Rejects => Err(Reason::new(ProblemType::InvalidToken, None, Source::Policy)),
            CredentialChange::Unknown => {
                passage.gap.get_or_insert_with(|| Gap::input("the credentials", "access"));
                Ok(())
            }
        }
    }

    fn check_plan_is_known(&self, passage: &mut Passage<'_, 'r>) {
        let entry = passage.request.entry;
        if let Some(plan) = passage.policy.changed_plan
            && !self.has_all_tenants
            && entry.format == Format::Json
            && entry.tenant.as_deref().is_some_and(|tenant| self.router.revision.tenant(tenant).is_none())
        {
            passage.gap.get_or_insert_with(|| Gap::Plan(plan.name.to_string()));
        }
    }

    /// Checks the rules of one phase.
    fn check_rules(
        &self,
        passage: &mut Passage<'_, 'r>,
        is_before_authentication: bool,
    ) -> Result<(), Reason> {
        let rules = passage.policy.rules.iter();
        let mut relies_on_log = false;
        for rule in rules.filter(|it| it.program.is_rule_before_authentication() == is_before_authentication)
        {
            match rule.program.check_rule(&self.router.revision.written, passage.request) {
                Ok(()) => {}
                Err(Failure::Rejected(rejection)) => {
                    let mut reason = Reason::new(rejection.problem_type(), Some(rule.name), Source::Policy);
                    // The rule may have a status of its own.
                    reason.rejection.status = rejection.status().as_u16();
                    return Err(reason);
                }
                Err(Failure::Unlogged(input)) => {
                    relies_on_log |= passage.fall_back(rule.is_unchanged, Gap::input(input, rule.name));
                }
            }
        }

        if relies_on_log && passage.request.entry.has_problem(ProblemType::RuleNotMet) {
            return passage.reject_as_logged();
        }
        Ok(())
    }

    fn check_model(&self, passage: &Passage<'_, 'r>) -> Result<(), Reason> {
        let revision = self.router.revision;
        let request = passage.request;
        if request.entry.model.is_none() || !passage.has_identity() {
            return Ok(());
        }

        let requested = request.destinations[self.index].model.as_ref();
        let Some(model) = revision.called_model(passage.policy.route, requested) else { return Ok(()) };
        let plan =
            revision.tenant(&request.caller.tenant).and_then(|it| revision.written.plan(it.plan.as_ref()?));
        if plan.and_then(|plan| plan.models.as_ref()).is_some_and(|allowed| !allowed.contains(&model.name)) {
            return Err(Reason::new(ProblemType::ModelNotAllowed, None, Source::Policy));
        }
        Ok(())
    }

    /// Charges all quotas of one phase, or none.
    fn charge(
        &mut self,
        passage: &mut Passage<'_, 'r>,
        is_before_authentication: bool,
    ) -> Result<(), Reason> {
        let policy = passage.policy;
        let mut relies_on_log = false;
        let mut debits = Vec::new();
        let mut charges = Vec::new();
        for charge in
            policy.charges.iter().filter(|it| it.is_before_authentication == is_before_authentication)
        {
            // Only the simulated cluster has concurrency limits.
            if charge.quota.kind() == QuotaKind::Concurrency {
                relies_on_log |= passage.request.entry.has_problem(ProblemType::ConcurrencyExceeded);
                continue;
            }

            let debit = self.debit(passage, charge)?;
            self.record_cost(policy, charge, debit.as_ref().ok().and_then(Option::as_ref));
            match debit {
                Ok(Some(debit)) => {
                    debits.push(debit);
                    charges.push(charge);
                }
                Ok(None) => {}
                Err(gap) => relies_on_log |= passage.fall_back(charge.is_unchanged, gap),
            }
        }

        let entry = passage.request.entry;
        match self.ledger.check(&debits, entry.arrived_ms) {
            Ok(()) => {}
            Err(Shortage::Exhausted(index)) => return Err(exhausted(charges[index])),
            Err(Shortage::Unknown(gap)) => {
                passage.gap.get_or_insert(gap);
                return Ok(());
            }
        }
        if relies_on_log && entry.is_over_limit() {
            passage.reject_as_logged()?;
        }
        self.ledger.spend(&debits, entry.arrived_ms);
        self.may_explain_rejection |= self.ledger.compare_with_log(&debits, entry);

        for (debit, charge) in debits.iter().zip(charges).filter(|(_, charge)| !charge.is_unchanged) {
            if self.opening.may_hide_usage(
                self.router.revision,
                debit,
                charge.has_same_cost,
                entry.arrived_ms,
            ) {
                passage.gap.get_or_insert_with(|| Gap::EarlierUsage(debit.bucket.quota.clone()));
            }
        }
        Ok(())
    }

    /// The inner result is `None` if the request skips the quota.
    ///
    /// # Errors
    /// If an expression fails.
    fn debit(
        &self,
        passage: &Passage<'_, 'r>,
        policy: &ChargePolicy<'r>,
    ) -> Result<Result<Option<Debit<'r>>, Gap>, Reason> {
        let quota = policy.quota;
        if !passage.has_identity() && quota.key.iter().any(KeyPart::is_authenticated) {
            return Ok(Ok(None));
        }

        let configuration = &self.router.revision.written;
        let terms = match &policy.program {
            Some(program) => program.terms(configuration, passage.request, &quota.name),
            None => Ok(Some(ChargeTerms::default())),
        };
        Ok(match terms {
            Ok(Some(terms)) => self.debit_on(&terms, passage, policy).map(Some),
            Ok(None) => Ok(None),
            Err(Failure::Rejected(rejection)) => {
                return Err(Reason::new(rejection.problem_type(), Some(quota.name.as_str()), Source::Policy));
            }
            // The bill shows what the expressions came to, except for a key.
            Err(Failure::Unlogged(input)) => match billed(passage.request, policy) {
                Some(cost)
                    if passage.has_same_plan && quota.key.iter().all(|it| it.value_name().is_none()) =>
                {
                    let terms = ChargeTerms { cost: Some(cost), ..ChargeTerms::default() };
                    self.debit_on(&terms, passage, policy).map(Some)
                }
                _ => Err(Gap::input(input, quota.name.as_str())),
            },
        })
    }

    fn debit_on(
        &self,
        terms: &ChargeTerms,
        passage: &Passage<'_, 'r>,
        policy: &ChargePolicy<'r>,
    ) -> Result<Debit<'r>, Gap> {
        let request = passage.request;
        let route = passage.policy.route;
        let quota = policy.quota;
        let configuration = &self.router.revision.written;
        let bucket = request.caller.bucket(request.entry, configuration, route, quota, &terms.key_values)?;
        if self.own_limits.applies(request, quota) {
            return Err(Gap::input("the API key's own limit", quota.name.as_str()));
        }

        let reserved = policy.charge.cost.reservation().and_then(|amount| quota.unit.scale(amount).ok());
        if policy.charge.cost.is_late() {
            let cost = billed(request, policy).ok_or_else(|| Gap::input("the cost", quota.name.as_str()))?;
            return Ok(Debit { quota, bucket, reservation: reserved.unwrap_or(1), cost });
        }

        let reservation = terms.cost.or(reserved).unwrap_or(0);
        let is_refunded = (quota.period.is_some() || route.refund_on.is_some())
            && !request.entry.is_over_limit()
            && route.refunded_statuses().iter().any(|pattern| pattern.matches(request.entry.status));
        Ok(Debit { quota, bucket, reservation, cost: if is_refunded { 0 } else { reservation } })
    }

    fn record_cost(&mut self, policy: &Policy<'r>, charge: &ChargePolicy<'r>, debit: Option<&Debit<'r>>) {
        if charge.program.is_none() {
            return;
        }
        let cost = debit.map_or(0, |debit| debit.reservation);
        let names = (policy.route.name.to_string(), charge.quota.name.to_string());
        let range = self.costs.entry(names).or_insert(cost..=cost);
        *range = cost.min(*range.start())..=cost.max(*range.end());
    }

    pub(super) fn bound_note(&self) -> Option<String> {
        self.ledger.bound_note()
    }

    pub(super) fn into_usage(self) -> Usage {
        let credits = self.opening.credits(self.router.revision);
        let own_limits = self.own_limits.quotas(&self.router.revision.written.quotas);
        Usage { demand: self.ledger.into_demand(), costs: self.costs, credits, own_limits }
    }
}

impl Passage<'_, '_> {
    fn has_identity(&self) -> bool {
        self.request.has_credentials && self.policy.route.access.credentials().is_some()
    }

    /// Whether the logged status stands in for a rule or charge that lacks an input. If not, records the gap.
    fn fall_back(&mut self, is_unchanged: bool, gap: Gap) -> bool {
        let is_known = match self.baseline {
            // Another proxy has not evaluated it.
            Baseline::Log => self.request.entry.format == Format::Json,
            Baseline::FirstConfiguration(_) => is_unchanged && self.has_same_plan,
        };
        if !is_known {
            self.gap.get_or_insert(gap);
        }
        is_known
    }

    /// Passes if the first configuration has found another cause for the logged status.
    fn reject_as_logged(&self) -> Result<(), Reason> {
        if let Baseline::FirstConfiguration(first) = self.baseline
            && first.reason().is_none_or(|reason| reason.source != Source::Log)
        {
            return Ok(());
        }

        let entry = self.request.entry;
        let rejection =
            KnownRejection { status: entry.status, problem: entry.reason.clone().unwrap_or_default() };
        Err(Reason { rejection, setting: None, source: Source::Log })
    }
}

fn exhausted(policy: &ChargePolicy<'_>) -> Reason {
    let quota = policy.quota;
    let source = Source::Quota {
        is_by_address: quota.key.contains(&KeyPart::Address),
        is_replayable: matches!(quota.period, None | Some(PeriodKind::Minute))
            && matches!(policy.charge.cost, Cost::Fixed(_))
            && policy.program.is_none(),
    };
    let problem = if quota.period.is_some() { ProblemType::QuotaExhausted } else { ProblemType::OverQuota };
    Reason::new(problem, Some(quota.name.as_str()), source)
}

/// The scaled amount that the log has for a charge, whether its quota or the credit has paid.
fn billed(request: &LoggedRequest<'_>, policy: &ChargePolicy<'_>) -> Option<u64> {
    let quota = policy.billed_as?;
    let mut payers = std::iter::once(&quota.name).chain(&quota.overflow);
    let (_, amount) =
        payers.find_map(|payer| request.entry.billed.iter().find(|(name, _)| name == payer.as_str()))?;
    quota.unit.scale(*amount).ok()
}
