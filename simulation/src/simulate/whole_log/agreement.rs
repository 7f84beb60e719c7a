//! Compares the decisions of the first configuration with the logged statuses.
//!
//! If they differ, the configuration is not the one that wrote the log, or it depends on something that is not
//! simulated. Either way, no prediction for those requests can be trusted.

use std::collections::{BTreeMap, BTreeSet};

use config::quota::KeyPart;
use config::route::Route;
use message::rejection::ProblemType;

use super::admission::Decision;
use super::harm::OTHERS;
use super::request::LoggedRequest;
use crate::simulate::access_log::{Entry, Format};
use crate::simulate::routing::Router;
use crate::text;

/// Callers with a 429, logged or predicted.
const CALLERS_MAX: usize = 20_000;
/// A cluster rejects about as many requests as an ideal bucket, but not the same ones. So only the numbers are
/// compared, and they may differ by this many and a tenth.
const LIMITED_TOLERANCE: u64 = 2;

#[derive(Default)]
pub(super) struct Agreement {
    /// By the status and the problem type that the first configuration gives, and the log does not have.
    unlogged: BTreeMap<String, Mismatch>,
    /// By those that the log has, and the first configuration does not give.
    unpredicted: BTreeMap<String, Mismatch>,
    /// The requests in `unlogged` that the last configuration rejects too, which hides any harm.
    hidden: u64,
    limited: BTreeMap<String, Limited>,
}

#[derive(Default)]
struct Mismatch {
    requests: u64,
    routes: BTreeSet<String>,
}

/// The 429s of one caller.
#[derive(Default)]
pub(super) struct Limited {
    logged: u64,
    /// The logged ones that the first configuration does not give, but may have another cause.
    uncertain: u64,
    predicted: u64,
}

impl Limited {
    /// Whether the request is valid, and has a logged or a predicted 429.
    pub(super) fn counts(request: &LoggedRequest<'_>, decision: &Decision) -> bool {
        request.is_valid && (decision.status() == Some(429) || request.entry.is_over_limit())
    }

    /// `has_earlier_usage`: whether usage from before the log can explain a 429 of the request.
    pub(super) fn add(
        &mut self,
        entry: &Entry,
        decision: &Decision,
        route: Option<&Route>,
        has_earlier_usage: bool,
    ) {
        let is_predicted = decision.status() == Some(429);
        let is_undecided =
            matches!(decision, Decision::Unknown(_)) && route.is_some_and(|it| !it.charges.is_empty());
        let is_uncertain = has_earlier_usage || is_undecided || may_have_other_cause(entry);

        self.uncertain += u64::from(!is_predicted && is_uncertain);
        self.logged += u64::from(entry.is_over_limit());
        self.predicted += u64::from(is_predicted);
    }

    pub(super) fn differs(&self) -> bool {
        self.difference() > LIMITED_TOLERANCE + self.logged.max(self.predicted) / 10
    }

    /// How far the prediction is outside of what the log allows.
    fn difference(&self) -> u64 {
        self.predicted.abs_diff(self.predicted.clamp(self.logged - self.uncertain, self.logged))
    }
}

impl Agreement {
    /// For `has_earlier_usage`, see [`Limited::add`].
    pub(super) fn add(
        &mut self,
        request: &LoggedRequest<'_>,
        decisions: &[Decision],
        first: &Router<'_>,
        has_earlier_usage: bool,
    ) {
        let entry = request.entry;
        let name = &request.destinations[0].route;
        let route = first.route(name);
        let decision = &decisions[0];

        if Limited::counts(request, decision) {
            // A request that is rejected before authentication is logged without its tenant.
            let is_by_address = route.is_some_and(|route| counts_by_address(route, first));
            let mut caller =
                if is_by_address { request.caller.address_name() } else { request.caller.name() };
            if self.limited.len() >= CALLERS_MAX && !self.limited.contains_key(&caller) {
                OTHERS.clone_into(&mut caller);
            }
            self.limited.entry(caller).or_default().add(entry, decision, route, has_earlier_usage);
            return;
        }

        let mismatch = match decision {
            Decision::Rejected(reason) if request.is_valid && reason.rejection.status != entry.status => {
                self.hidden += u64::from(decisions[decisions.len() - 1].reason().is_some());
                let response = format!("{} {}", reason.rejection.status, reason.rejection.problem);
                self.unlogged.entry(response.trim_end().to_owned()).or_default()
            }
            Decision::Admitted if route.is_some_and(|route| should_be_rejected(request, route)) => {
                let response = format!("{} {}", entry.status, entry.reason.as_deref().unwrap_or_default());
                self.unpredicted.entry(response).or_default()
            }
            Decision::Unknown(_) if route.is_some_and(|route| was_served_without_key(request, route)) => {
                self.unlogged.entry("401 no-token".to_owned()).or_default()
            }
            _ => return,
        };
        mismatch.requests += 1;
        mismatch.routes.insert(name.clone());
    }

    /// The number of valid requests whose result is in doubt.
    pub(super) fn doubtful(&self) -> u64 {
        self.hidden + self.differing_callers().map(|(_, it)| it.difference()).sum::<u64>()
    }

    /// One sentence for each kind of disagreement.
    pub(super) fn describe(&self) -> Vec<String> {
        let mut sentences = Vec::new();
        for (mismatches, what) in [
            (&self.unlogged, "It gives RESPONSE to requests that the log shows with another status"),
            (&self.unpredicted, "It admits requests that the log shows with RESPONSE"),
        ] {
            for (response, Mismatch { requests, routes }) in mismatches {
                let what = what.replace("RESPONSE", response);
                sentences.push(format!("{what}: {requests} to {}", text::some_of(routes)));
            }
        }

        let mut callers = Vec::from_iter(self.differing_callers());
        callers.sort_by_key(|(_, it)| std::cmp::Reverse(it.difference()));
        if !callers.is_empty() {
            let counts =
                callers.iter().map(|(name, it)| format!("{name} {} (logged: {})", it.predicted, it.logged));
            sentences
                .push(format!("It gives another number of 429s than the log has: {}", text::some_of(counts)));
        }
        sentences
    }

    fn differing_callers(&self) -> impl Iterator<Item = (&String, &Limited)> {
        self.limited.iter().filter(|(_, it)| it.differs())
    }

    pub(super) fn bound_note(&self) -> Option<String> {
        let note = || {
            format!("The 429s of callers beyond the first {CALLERS_MAX} are compared with the log as one sum")
        };
        self.limited.contains_key(OTHERS).then(note)
    }
}

/// Whether a logged 429 may come from something other than a limit or a rule, such as an auth service.
fn may_have_other_cause(entry: &Entry) -> bool {
    use ProblemType::{ConcurrencyExceeded, OverQuota, QuotaExhausted, RuleNotMet};

    let simulated = [OverQuota, QuotaExhausted, ConcurrencyExceeded, RuleNotMet];
    // This format does not show whether the proxy or an upstream has responded.
    entry.format == Format::Combined
        || (entry.reason.is_some() && !simulated.into_iter().any(|problem| entry.has_problem(problem)))
}

fn counts_by_address(route: &Route, router: &Router<'_>) -> bool {
    let mut quotas = route.charges.iter().filter_map(|it| router.revision.written.quota(it.quota.as_str()));
    quotas.any(|quota| quota.key.contains(&KeyPart::Address))
}

/// A token may have neither a tenant nor a client, but an API key always has a name.
fn was_served_without_key(request: &LoggedRequest<'_>, route: &Route) -> bool {
    let needs_key = route.access.credentials().is_some_and(|it| it.issuers.is_empty() && !it.optional);
    // A published contract needs no key, and is served before admission.
    needs_key && request.lacks_caller() && request.entry.is_admitted && request.entry.status < 400
}

/// Whether the gateway has rejected a request for something that its line shows.
fn should_be_rejected(request: &LoggedRequest<'_>, route: &Route) -> bool {
    let entry = request.entry;
    let is_unrouted =
        entry.has_problem(ProblemType::NoRoute) || entry.has_problem(ProblemType::MethodNotAllowed);
    let is_match_certain = route.matches.scheme.is_none() && route.matches.listeners.is_empty();
    let is_denied =
        entry.has_problem(ProblemType::AddressDenied) || entry.has_problem(ProblemType::RuleNotMet);
    !entry.is_preflight() && (is_denied || (is_unrouted && is_match_certain))
}
