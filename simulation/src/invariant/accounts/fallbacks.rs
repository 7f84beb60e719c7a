//! `fallbacks`: a request reaches each model at most once, at that model's upstream, and only if the tenant's
//! plan includes it. In a healthy cluster, a client sees an outage only after all such models were tried.
//! Usage is booked under the model that served.

use std::collections::BTreeSet;

use super::books::Books;
use super::disruptions::Interval;
use super::history::{History, Trace};
use super::{Coverage, Finding};
use crate::history::event::RequestEnd;
use crate::history::script::ModelCall;

pub(super) fn check(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    for trace in books.history.traces.iter().filter(|trace| !trace.exchanges.is_empty()) {
        let Some(call) = trace.call() else { continue };
        check_attempts(books.history, trace, call, coverage)
            .map_err(|what| (trace.sent, format!("request {} {what}", trace.request.number)))?;
    }

    for (account, (at, row)) in books.billed_accounts() {
        for (model, billed) in &row.models {
            let served = account
                .possible()
                .filter(|entry| entry.trace.served_by().is_none_or(|it| it.model == *model));
            let most: u128 = served.map(|entry| entry.booking.used.max).sum();
            if account.key.parse(billed) > most {
                let most = account.key.show(most);
                return Err((
                    *at,
                    format!("{account} has billed {billed} for {model}, expected at most {most}"),
                ));
            }
        }
        coverage.count("bills with several models", row.models.len() > 1);
    }
    Ok(())
}

fn check_attempts(
    history: &History,
    trace: &Trace,
    call: &ModelCall,
    coverage: &mut Coverage,
) -> Result<(), String> {
    let permitted = permitted_models(history, trace, call);
    let mut tried = BTreeSet::new();
    for (upstream, name) in &trace.models {
        let Some(candidate) = call.candidate(upstream, name) else {
            return Err(format!("reached {upstream} for {name}, which is none of its models there"));
        };
        let model = candidate.model.as_str();
        if !permitted.iter().any(|models| models.contains(model)) {
            return Err(format!("reached {model}, which the tenant's plan does not include"));
        }
        if !tried.insert((model, name)) {
            return Err(format!("reached {model} twice"));
        }
    }

    // An upstream's failure reaches the client only after every permitted model was tried.
    let RequestEnd::Responded { status, echo: Some(_), .. } = trace.end else { return Ok(()) };
    let has_failed = status >= 500 || trace.served_by().is_some_and(|candidate| candidate.outage.is_some());
    let is_exhausted = permitted.iter().any(|models| models.len() <= tried.len());
    if has_failed && !is_exhausted && history.disruptions.records_every_attempt(trace.sent, trace.ended) {
        return Err(format!("failed after {} models, although a fallback was left", tried.len()));
    }

    coverage.count("requests served by a fallback", !has_failed && tried.len() > 1);
    let is_restricted = permitted.iter().all(|models| models.len() < call.candidates.len());
    coverage.count("fallbacks that a plan excluded", tried.len() > 1 && is_restricted);
    Ok(())
}

/// The models that may serve a request, for each revision and plan that may have applied to it.
fn permitted_models(history: &History, trace: &Trace, call: &ModelCall) -> Vec<BTreeSet<String>> {
    let during = Interval { from: history.known_until(trace), until: history.decided(trace) };

    let mut permitted = Vec::new();
    for number in history.revisions().between(during.from, during.until) {
        let revision = &history.setup.gateway[number];
        let Some(route) = revision.takes(&trace.request.route) else { continue };
        let plans = if route.access.credentials().is_some() {
            history.plans(&trace.request.tenant, during)
        } else {
            vec![None]
        };

        for name in plans {
            let plan = revision.document.plans.iter().find(|plan| Some(&plan.name) == name);
            let listed = plan.and_then(|plan| plan.models.as_ref());
            let is_in_plan =
                |model: &String| listed.is_none_or(|listed| listed.iter().any(|name| name.as_str() == model));

            let candidates = revision.candidates(route, &call.model, Some(call.api));
            let models = candidates.into_iter().map(|candidate| candidate.model);
            permitted.push(models.filter(is_in_plan).collect());
        }
    }
    permitted
}
