//! The invariants of calendar quotas, concurrency limits, late costs and shadow mode. Source:
//! `docs/internals/accounts.md`.
//!
//! They are evaluated together at the end of the run, against books that the simulator keeps itself: from
//! what its clients sent, what its upstreams served, and which processes it crashed. Where that leaves a
//! request's period or cost open, the books have a lower and an upper bound, and each check uses the lenient
//! one.
//!
//! A key is not checked if a revision changes its quota's kind, period, unit or mode.

mod abandoned;
mod account;
mod bill;
mod bill_history;
mod booking;
mod books;
mod budget;
mod calendar;
mod closed_periods;
mod concurrency;
mod credit_deductions;
mod credit_order;
mod disruptions;
mod fallbacks;
mod finality;
mod forgiveness;
mod history;
mod key_periods;
mod known_tenants;
mod late_costs;
mod local_shares;
mod overflow;
mod paid_grants;
mod period;
mod queue;
mod rejections;
mod starvation;
mod subscriptions;
mod suspension;
mod tenants;
mod terms;
#[cfg(test)]
mod tests;
mod voids;

use self::books::Books;
use self::history::History;
use super::{Invariant, Verdict};
use crate::history::event::Event;
use crate::history::recorder::Counts;
use crate::machine::clock::TrueNs;
use crate::plan::Plan;

const EXHAUSTED: &str = "quota-exhausted";
const RESERVED: &str = "quota-reserved";
const CONCURRENCY_EXCEEDED: &str = "concurrency-exceeded";
const TOO_MANY_KEYS: &str = "too-many-keys";
pub const SUSPENDED: &str = "tenant-suspended";
/// The problem types with which accounts reject a request.
pub const ACCOUNT_REJECTIONS: [&str; 4] = [EXHAUSTED, RESERVED, CONCURRENCY_EXCEEDED, TOO_MANY_KEYS];

/// The time and the description of a violation.
type Finding = (TrueNs, String);
type Check = fn(&Books<'_>, &mut Coverage) -> Result<(), Finding>;

/// Causes come before their effects, because only the first violation is reported.
const CHECKS: [(&str, Check); 32] = [
    ("calendar", calendar::check),
    ("periods", key_periods::check),
    ("closed-periods", closed_periods::check),
    ("credit-order", credit_order::check),
    ("suspended", suspension::check),
    ("known-tenants", known_tenants::check),
    ("terms", terms::check_terms),
    ("shadow", rejections::check_shadow),
    ("concurrency", concurrency::check_limit),
    ("final", finality::check),
    ("voids", voids::check),
    ("grants", bill::check_grants),
    ("overdraft", budget::check_overdraft),
    ("budget", budget::check_budget),
    ("account-shares", local_shares::check_shares),
    ("hard-limit", local_shares::check_hard_limit),
    ("overruns", budget::check_overruns),
    ("bill", bill::check_bill),
    ("fallbacks", fallbacks::check),
    ("overflow", overflow::check),
    ("overage", terms::check_overage),
    ("bill-history", bill_history::check),
    ("loss", bill::check_loss),
    ("waivers", bill::check_waivers),
    ("forgiveness", forgiveness::check),
    ("credit", credit_deductions::check),
    ("full-use", rejections::check_full_use),
    ("paid-grants", paid_grants::check),
    ("slots", concurrency::check_slots_return),
    ("starvation", starvation::check),
    ("queue", queue::check),
    ("late-costs", late_costs::check),
];

/// Counts the cases that the checks have covered.
#[derive(Default)]
struct Coverage(Counts);

impl Coverage {
    fn count(&mut self, what: &str, occurred: bool) {
        if occurred {
            *self.0.entry(what.to_owned()).or_default() += 1;
        }
    }
}

pub struct Accounts {
    /// `None` if the plan has only plain rate limits, and changes no tenant.
    history: Option<History>,
    coverage: Coverage,
    violated: Option<(&'static str, TrueNs)>,
}

impl Accounts {
    pub fn new(plan: &Plan) -> Self {
        let is_needed = !plan.setup.has_only_plain_quotas() || !plan.changed_tenants().is_empty();
        let history = is_needed.then(|| History::new(plan));
        Self { history, coverage: Coverage::default(), violated: None }
    }
}

impl Invariant for Accounts {
    fn name(&self) -> &'static str {
        self.violated.map_or("accounts", |(name, _)| name)
    }

    #[cfg(test)]
    fn names(&self) -> Vec<&'static str> {
        CHECKS.map(|(name, _)| name).to_vec()
    }

    fn observe(&mut self, at: TrueNs, event: &Event) -> Verdict {
        if let Some(history) = &mut self.history {
            history.observe(at, event);
        }
        Ok(())
    }

    fn end(&mut self) -> Verdict {
        let Some(history) = &self.history else { return Ok(()) };
        let books = Books::new(history);
        for (trace, charges) in history.traces.iter().zip(&books.charges) {
            let is_checked = charges.iter().any(|(bucket, _)| books.keys.contains_key(bucket));
            self.coverage.count("admissions checked", is_checked && !trace.exchanges.is_empty());
        }
        for (name, check) in CHECKS {
            if let Err((at, description)) = check(&books, &mut self.coverage) {
                self.violated = Some((name, at));
                return Err(description);
            }
        }
        Ok(())
    }

    fn broken_at(&self) -> Option<TrueNs> {
        self.violated.map(|(_, at)| at)
    }

    fn counts(&self) -> Counts {
        self.coverage.0.clone()
    }
}
