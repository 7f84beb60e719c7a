//! Evaluates every request of an access log under each configuration, without a simulated cluster.
//!
//! A cluster can replay only a minute, and a change may hit a nightly job. So each request is routed, checked
//! and charged to one ideal bucket or counter per key, which is what a healthy cluster amounts to.
//!
//! ```text
//! request       a logged request, and the reasons why the log may not decide it
//! expressions   rules and the terms of charges, evaluated on what was logged
//! policy        the rules and charges of a route
//! opening       the usage and credit at the start of the log, as far as its lines show them
//! own_limits    the API keys that have their own limits, as far as the log shows them
//! ledger        the buckets and counters of one configuration
//! admission     what one configuration decides
//! agreement     compares the first configuration with the logged statuses
//! harm          who is newly rejected, and when
//! tally         the decisions by route, caller and minute
//! expectations  `--expect`, evaluated on the tally
//! report        the result; `--output json` prints it
//! ```
//!
//! Every table has a bound, and the report has a note for each bound that was reached.

mod admission;
mod agreement;
pub mod expectations;
mod expressions;
mod harm;
mod ledger;
mod opening;
mod own_limits;
mod policy;
pub mod report;
mod request;
mod tally;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

pub use self::admission::Decision;
use self::admission::{Admission, Baseline};
use self::agreement::Agreement;
use self::harm::Harm;
use self::opening::Opening;
use self::own_limits::OwnLimits;
use self::policy::Costs;
pub use self::request::LoggedRequest;
use self::tally::Tally;
pub use self::tally::{Counts, Moves};
use super::access_log::{AccessLog, Entry, LogError};
use super::demand::Demand;
use super::routing::{LeftOut, Router};

/// Receives each entry with its request and the decision of each configuration.
pub type Observer<'o> = dyn FnMut(&Entry, Result<(&LoggedRequest<'_>, &[Decision]), LeftOut>) + 'o;

pub struct WholeLog {
    pub tally: Tally,
    has_change: bool,
    agreement: Agreement,
    harm: Harm,
    /// Whole seconds, in Unix milliseconds.
    span_ms: std::ops::Range<i64>,
}

/// What the log charges under one configuration.
pub struct Usage {
    pub demand: Demand,
    /// What the charges with expressions have cost.
    pub costs: Costs,
    /// The quotas of which the log shows grants.
    pub credits: BTreeSet<String>,
    /// The quotas in which the log shows that an API key has its own limit.
    pub own_limits: BTreeSet<String>,
}

impl WholeLog {
    /// `routers` has one or two configurations, and each gets a [`Usage`]. Adds the bounds that were reached to `notes`.
    ///
    /// # Errors
    /// If the sorted log is unreadable.
    pub fn evaluate(
        log: &AccessLog,
        routers: &[Router<'_>],
        has_all_tenants: bool,
        observer: &mut Observer<'_>,
        notes: &mut Vec<String>,
    ) -> Result<(Self, Vec<Usage>), LogError> {
        let opening = Opening::infer(log, &routers[0], has_all_tenants)?;
        let own_limits = OwnLimits::infer(log, &routers[0], &opening, has_all_tenants)?;
        notes.extend(own_limits.note());
        let admission = |(index, router)| {
            Admission::new(index, router, &routers[0], &opening, &own_limits, log, has_all_tenants)
        };
        let mut admissions = Vec::from_iter(routers.iter().enumerate().map(admission));
        let mut tally = Tally::default();
        let mut agreement = Agreement::default();
        let mut harm = Harm::default();

        notes.extend(log.for_each(&mut |entry| {
            tally.lines += 1;
            let restored = routers[0].with_sent_path(entry);
            let entry = restored.as_ref().unwrap_or(entry);
            let request = match LoggedRequest::new(entry, log, routers) {
                Ok(request) => request,
                Err(why) => {
                    tally.add_unrouted(entry, why, routers);
                    return observer(entry, Err(why));
                }
            };

            let mut decisions: Vec<Decision> = Vec::new();
            for admission in &mut admissions {
                let baseline = decisions.first().map_or(Baseline::Log, Baseline::FirstConfiguration);
                decisions.push(admission.decide(&request, baseline));
            }

            agreement.add(&request, &decisions, &routers[0], admissions[0].may_explain_rejection());
            if request.is_valid {
                tally.add(&request, &decisions);
                harm.add(&request, &decisions);
            }
            observer(entry, Ok((&request, &decisions)));
        })?);
        harm.finish_minute();

        let bounds = admissions.iter().map(Admission::bound_note);
        let bounds = bounds.chain([opening.bound_note(), tally.bound_note(), harm.bound_note()]);
        notes.extend(BTreeSet::from_iter(bounds.chain([agreement.bound_note()]).flatten()));
        let usages = admissions.into_iter().map(Admission::into_usage).collect();
        let has_change = routers.len() > 1;
        Ok((Self { tally, has_change, agreement, harm, span_ms: log.span_ms.clone() }, usages))
    }
}
