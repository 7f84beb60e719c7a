//! The result for the whole log. `--output json` prints it as `whole_log`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::Serialize;

use super::WholeLog;
use super::harm::{Harm, Occurrences, Victim};
use super::tally::{Counts, Tally};
use crate::simulate::access_log::show_time;
use crate::simulate::advice;
use crate::simulate::render::share;
use crate::text;

#[derive(Serialize)]
pub struct LogReport {
    pub start: String,
    pub end: String,
    /// The requests that were rejected as invalid. No other figure includes them.
    pub invalid: u64,
    pub evaluated: u64,
    pub newly_rejected: u64,
    pub verdict: String,
    pub total: Row,
    /// The worst hit first.
    pub routes: Vec<Row>,
    /// The new ones, the most frequent first.
    pub rejections: Vec<CallerRejections>,
    /// The worst first, and then the busiest.
    pub minutes: Vec<MinuteReport>,
    /// Why the log does not decide some requests.
    pub untested: Vec<String>,
    /// Where the first configuration differs from the logged statuses.
    #[serde(skip)]
    pub disagreements: Vec<String>,
    /// `rejections` and the worst minute, in sentences.
    #[serde(skip)]
    pub findings: Vec<String>,
}

#[derive(Serialize)]
pub struct Row {
    pub name: String,
    #[serde(flatten)]
    pub counts: Counts,
    /// Before the change.
    pub baseline: Option<Counts>,
}

#[derive(Serialize)]
pub struct CallerRejections {
    /// The tenant, or else the address.
    pub caller: String,
    pub route: String,
    pub status: u16,
    pub problem: String,
    /// The name of the rule or quota.
    pub setting: Option<String>,
    pub count: u64,
    pub first: String,
    pub last: String,
}

#[derive(Serialize)]
pub struct MinuteReport {
    pub start: String,
    pub newly_rejected: u64,
    pub routes: BTreeMap<String, Counts>,
}

impl LogReport {
    pub fn new(log: &WholeLog) -> Self {
        let WholeLog { tally, harm, agreement, .. } = log;
        let has_change = log.has_change;

        let total = Row {
            name: "all".to_owned(),
            counts: Counts::sum(tally.routes.values()),
            baseline: has_change.then(|| Counts::sum(tally.first_routes.values())),
        };
        let mut routes = Vec::from_iter(tally.routes.iter().map(|(name, counts)| {
            let baseline = if has_change { tally.first_routes.get(name).copied() } else { None };
            Row { name: name.clone(), counts: *counts, baseline }
        }));
        routes.sort_by_key(|row| Reverse((row.harm(), row.counts.requests)));

        let requests = total.counts.requests;
        let evaluated = (requests - total.counts.not_evaluated).saturating_sub(agreement.doubtful());
        let newly_rejected = harm.victims.values().map(|it| it.count).sum();
        let coverage = format!(
            "{} of the log was evaluated ({evaluated} of {requests} requests).",
            share(evaluated, requests)
        );
        let verdict = match newly_rejected {
            _ if !has_change => coverage,
            0 => format!("{coverage} The change rejects none of the evaluated requests that were served."),
            count => format!("{coverage} The change newly rejects {count}."),
        };

        let minutes = harm.minutes.iter().map(|minute| MinuteReport {
            start: show_time(minute.start_ms),
            newly_rejected: minute.newly_rejected,
            routes: minute.routes.clone(),
        });
        Self {
            start: show_time(log.span_ms.start),
            end: show_time(log.span_ms.end),
            invalid: tally.lines - requests,
            evaluated,
            newly_rejected,
            verdict,
            total,
            routes,
            rejections: rejections(harm),
            minutes: minutes.collect(),
            untested: gaps(tally),
            disagreements: agreement.describe(),
            findings: findings(harm),
        }
    }
}

impl Row {
    fn harm(&self) -> u64 {
        let rejected = |it: Counts| it.requests - it.served - it.not_evaluated;
        rejected(self.counts).saturating_sub(self.baseline.map_or(0, rejected))
    }
}

fn worst_first(harm: &Harm) -> Vec<(&Victim, &Occurrences)> {
    let mut victims = Vec::from_iter(&harm.victims);
    victims.sort_by_key(|(_, occurrences)| Reverse(occurrences.count));
    victims
}

fn rejections(harm: &Harm) -> Vec<CallerRejections> {
    let rejections = worst_first(harm).into_iter().map(|(victim, occurrences)| CallerRejections {
        caller: victim.caller.clone(),
        route: victim.route.clone(),
        status: victim.rejection.status,
        problem: victim.rejection.problem.clone(),
        setting: victim.setting.clone(),
        count: occurrences.count,
        first: show_time(occurrences.first_ms),
        last: show_time(occurrences.last_ms),
    });
    rejections.collect()
}

/// A sentence for each cause on each route, and one for the worst minute.
fn findings(harm: &Harm) -> Vec<String> {
    let mut causes: BTreeMap<Victim, (Occurrences, Vec<String>)> = BTreeMap::new();
    for (victim, occurrences) in worst_first(harm) {
        let cause = Victim { caller: String::new(), ..victim.clone() };
        let (sum, callers) =
            causes.entry(cause).or_insert((Occurrences { count: 0, ..*occurrences }, Vec::new()));
        sum.add(*occurrences);
        callers.push(format!("{} ({})", victim.caller, occurrences.count));
    }
    let mut causes = Vec::from_iter(causes);
    causes.sort_by_key(|(_, (sum, _))| Reverse(sum.count));

    let mut sentences = Vec::new();
    for (Victim { rejection, setting, route, .. }, (sum, callers)) in causes {
        let response = format!("{} {}", rejection.status, rejection.problem);
        sentences.push(format!(
            "{} × {}{} on {route}, from {} to {}: {}. {}",
            sum.count,
            response.trim_end(),
            setting.map_or_default(|name| format!(" by `{name}`")),
            show_time(sum.first_ms),
            show_time(sum.last_ms),
            text::some_of(callers),
            advice::for_problem(&rejection.problem)
        ));
    }

    if let Some(worst) = harm.minutes.first().filter(|minute| minute.newly_rejected > 0) {
        let start = show_time(worst.start_ms);
        sentences.push(format!(
            "The worst minute is {start}, with {} of {}.",
            worst.newly_rejected, worst.requests
        ));
    }
    sentences
}

fn gaps(tally: &Tally) -> Vec<String> {
    let sentences = tally.gaps.iter().map(|(gap, routes)| {
        let requests = text::count(routes.values().sum::<u64>() as usize, "request");
        format!("Not tested, because {gap}: {requests} to {}", text::some_of(routes.keys()))
    });
    sentences.collect()
}
