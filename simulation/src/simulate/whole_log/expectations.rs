//! Evaluates `--expect` on the whole log.
//!
//! Only the end of a bound that guards against harm applies. `refused: at least 50%` describes the replayed
//! minute, and a timeout that `failed: at least 1` expects happens only in the simulated cluster.

use config::units::Rate;

use super::tally::{Counts, Tally};
use crate::history::event::ResponseClass;
use crate::invariant::expectations::Outcome;
use crate::plan::expectation::{Expectation, Figure, Measure};
use crate::setup::client::ClientPlan;

/// Whether the log has requests that the expectation counts, and decides none of them.
pub fn is_undecided(expectation: &Expectation, tally: &Tally) -> bool {
    let counts = selected(expectation, tally);
    counts.requests > 0 && counts.not_evaluated - counts.presumed_served == counts.requests
}

/// `None` if the expectation applies only to the simulated cluster, or the log decides none of its requests.
pub fn evaluate(expectation: &Expectation, tally: &Tally) -> Option<Outcome> {
    if expectation.after_ms.is_some() || expectation.before_ms.is_some() || is_undecided(expectation, tally) {
        return None;
    }

    // Otherwise no lower monthly limit could pass without the log of a whole month.
    let mut counts = selected(expectation, tally);
    counts.served += counts.presumed_served;
    counts.not_evaluated -= counts.presumed_served;

    let own = expectation.bound;
    let (bound, found) = match expectation.measure {
        Measure::Admitted | Measure::Responses(ResponseClass::Served) => (own.lower()?, counts.served),
        Measure::Responses(ResponseClass::OverQuota) => (own.upper()?, counts.limited),
        Measure::Responses(ResponseClass::Unauthorized) => {
            (own.upper()?, counts.unauthorized + counts.forbidden)
        }
        Measure::Responses(ResponseClass::Failed) => (own.upper()?, counts.not_found + counts.other),
        _ => return None,
    };

    let expected = format!("{}, in the whole log", Expectation { bound, ..expectation.clone() });
    if tally.lacks_senders && names_caller(expectation) {
        return Some(Outcome::unmet(&expected, &"no data: the log has too many callers"));
    }

    let figure = Figure { found: found as f64, of: Some((counts.requests - counts.not_evaluated) as f64) };
    let mut found = if figure.of == Some(0.0) { "no data".to_owned() } else { bound.show(figure) };
    if counts.not_evaluated > 0 {
        found += &format!(", and {} not evaluated", counts.not_evaluated);
    }
    Some(Outcome { expected, found, met: bound.holds(figure) })
}

/// A client for each sender of the log, so that expectations can name it. They send nothing.
pub fn clients(tally: &Tally) -> impl Iterator<Item = ClientPlan> {
    tally.senders.keys().map(|sender| ClientPlan {
        tenant: sender.tenant.clone(),
        client: Some(sender.client.clone()),
        ..ClientPlan::new(&sender.route, Rate { tokens: 0, per_ns: 1 })
    })
}

/// Whether an expectation counts the requests of this sender.
pub fn selects(expectation: &Expectation, route: &str, tenant: &str, client: &str) -> bool {
    passes(&expectation.route, route)
        && passes(&expectation.tenant, tenant)
        && passes(&expectation.client, client)
}

fn selected(expectation: &Expectation, tally: &Tally) -> Counts {
    if names_caller(expectation) {
        let senders =
            tally.senders.iter().filter(|(it, _)| selects(expectation, &it.route, &it.tenant, &it.client));
        return Counts::sum(senders.map(|(_, counts)| counts));
    }
    let routes = tally.routes.iter().filter(|(name, _)| passes(&expectation.route, name));
    Counts::sum(routes.map(|(_, counts)| counts))
}

fn names_caller(expectation: &Expectation) -> bool {
    expectation.tenant.is_some() || expectation.client.is_some()
}

fn passes(filter: &Option<String>, name: &str) -> bool {
    filter.as_ref().is_none_or(|wanted| wanted == name)
}
