//! Who is newly rejected after a change, and when.
//!
//! With a higher limit, a tenant that exceeds it gets fewer 429s, but for other requests. So within a minute,
//! each 429 that a quota no longer gives to a caller cancels one that it newly gives.

use std::collections::BTreeMap;

use super::admission::{Decision, Reason, Source};
use super::request::LoggedRequest;
use super::tally::Counts;
use crate::setup::client::KnownRejection;
use crate::simulate::routing::NO_ROUTE;

/// In place of the callers that no longer fit into a table.
pub(super) const OTHERS: &str = "(others)";
/// Combinations of a caller, a route and a cause.
const VICTIMS_MAX: usize = 20_000;
/// The minutes with the most harm, and then with the most requests.
const MINUTES_MAX: usize = 100;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Victim {
    pub rejection: KnownRejection,
    pub setting: Option<String>,
    /// That of the first configuration, if the changed one has none.
    pub route: String,
    pub caller: String,
}

/// Some requests, with the arrival of the first and the last.
#[derive(Clone, Copy)]
pub(super) struct Occurrences {
    pub count: u64,
    pub first_ms: i64,
    pub last_ms: i64,
}

#[derive(Default)]
pub(super) struct Minute {
    pub start_ms: i64,
    pub requests: u64,
    pub newly_rejected: u64,
    /// Under the last configuration.
    pub routes: BTreeMap<String, Counts>,
}

/// A quota, and the caller or address that it limits.
type Limited = (String, String);

#[derive(Default)]
pub(super) struct Harm {
    pub victims: BTreeMap<Victim, Occurrences>,
    /// The worst first.
    pub minutes: Vec<Minute>,
    current: Minute,
    /// The new rejections of the current minute.
    pending: BTreeMap<(Victim, Option<Limited>), Occurrences>,
    /// The 429s of the current minute that the change has ended.
    relieved: BTreeMap<Limited, u64>,
    is_full: bool,
}

impl Harm {
    pub(super) fn add(&mut self, request: &LoggedRequest<'_>, decisions: &[Decision]) {
        let at_ms = request.entry.arrived_ms;
        let start_ms = at_ms - at_ms.rem_euclid(60_000);
        if start_ms != self.current.start_ms {
            self.finish_minute();
            self.current.start_ms = start_ms;
        }
        let last = decisions.len() - 1;
        self.current.requests += 1;
        self.current
            .routes
            .entry(request.destinations[last].route.clone())
            .or_default()
            .add(&decisions[last]);

        let [before, after] = decisions else { return };
        match (before.reason(), after.reason()) {
            (None, Some(reason)) => self.add_rejection(request, reason),
            (Some(reason), None) => self.add_relief(request, reason),
            _ => {}
        }
    }

    fn add_rejection(&mut self, request: &LoggedRequest<'_>, reason: &Reason) {
        let [before, after] = [0, 1].map(|index| &request.destinations[index].route);
        let victim = Victim {
            rejection: reason.rejection.clone(),
            setting: reason.setting.clone(),
            route: if after == NO_ROUTE { before } else { after }.clone(),
            caller: request.caller.name(),
        };
        let mut key = (victim, limited(request, reason));
        if self.pending.len() >= VICTIMS_MAX && !self.pending.contains_key(&key) {
            key = (Victim { caller: OTHERS.to_owned(), ..key.0 }, None);
            self.is_full = true;
        }

        let at_ms = request.entry.arrived_ms;
        let one = Occurrences { count: 1, first_ms: at_ms, last_ms: at_ms };
        self.pending.entry(key).and_modify(|known| known.add(one)).or_insert(one);
    }

    fn add_relief(&mut self, request: &LoggedRequest<'_>, reason: &Reason) {
        let Some(key) = limited(request, reason) else { return };
        if self.relieved.len() >= VICTIMS_MAX && !self.relieved.contains_key(&key) {
            self.is_full = true;
            return;
        }
        *self.relieved.entry(key).or_default() += 1;
    }

    pub(super) fn finish_minute(&mut self) {
        let mut minute = std::mem::take(&mut self.current);
        for ((mut victim, limited), mut occurrences) in std::mem::take(&mut self.pending) {
            if let Some(relieved) = limited.and_then(|key| self.relieved.get_mut(&key)) {
                let cancelled = occurrences.count.min(*relieved);
                *relieved -= cancelled;
                occurrences.count -= cancelled;
            }
            if occurrences.count == 0 {
                continue;
            }

            minute.newly_rejected += occurrences.count;
            if self.victims.len() >= VICTIMS_MAX && !self.victims.contains_key(&victim) {
                OTHERS.clone_into(&mut victim.caller);
                self.is_full = true;
            }
            self.victims.entry(victim).and_modify(|known| known.add(occurrences)).or_insert(occurrences);
        }
        self.relieved.clear();

        if minute.requests > 0 {
            let rank = |it: &Minute| (it.newly_rejected, it.requests);
            let index = self.minutes.partition_point(|other| rank(other) >= rank(&minute));
            self.minutes.insert(index, minute);
            self.minutes.truncate(MINUTES_MAX);
        }
    }

    pub(super) fn bound_note(&self) -> Option<String> {
        self.is_full
            .then(|| format!("Newly rejected callers beyond the first {VICTIMS_MAX} are listed as {OTHERS}"))
    }
}

impl Occurrences {
    pub(super) fn add(&mut self, other: Self) {
        self.count += other.count;
        self.first_ms = self.first_ms.min(other.first_ms);
        self.last_ms = self.last_ms.max(other.last_ms);
    }
}

fn limited(request: &LoggedRequest<'_>, reason: &Reason) -> Option<Limited> {
    let Source::Quota { is_by_address, .. } = reason.source else { return None };
    let caller = if is_by_address { request.caller.address_name() } else { request.caller.name() };
    Some((reason.setting.clone()?, caller))
}
