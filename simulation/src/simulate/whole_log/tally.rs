//! Counts the decisions for the valid requests of a log, by route and by caller.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::admission::Decision;
use super::request::{Gap, LoggedRequest};
use crate::simulate::access_log::Entry;
use crate::simulate::routing::{LeftOut, NO_ROUTE, Router};

/// Combinations of a route, a tenant and a client.
const SENDERS_MAX: usize = 50_000;

#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct Counts {
    pub requests: u64,
    /// Those that the gateway admits, whatever the upstream responded.
    pub served: u64,
    /// 401.
    pub unauthorized: u64,
    /// 403.
    pub forbidden: u64,
    /// 404 and 405.
    pub not_found: u64,
    /// 429.
    pub limited: u64,
    /// Any other rejection.
    pub other: u64,
    pub not_evaluated: u64,
    /// The part of `not_evaluated` that is served if there was no usage before the log began.
    #[serde(skip)]
    pub presumed_served: u64,
}

/// By the route before and after the change.
pub type Moves = BTreeMap<[String; 2], Move>;

#[derive(Default)]
pub struct Move {
    pub requests: u64,
    /// After the change.
    pub served: u64,
    /// Of the successful responses.
    pub slowest_headers_ms: u64,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Sender {
    /// Under the first configuration.
    first_route: String,
    pub route: String,
    pub tenant: String,
    pub client: String,
}

#[derive(Default)]
pub struct Tally {
    /// Including the invalid requests.
    pub(super) lines: u64,
    /// Under the first configuration.
    pub(super) first_routes: BTreeMap<String, Counts>,
    /// Under the last configuration, as are the following.
    pub(super) routes: BTreeMap<String, Counts>,
    pub senders: BTreeMap<Sender, Counts>,
    pub(super) lacks_senders: bool,
    /// The number of requests by route.
    pub(super) gaps: BTreeMap<Gap, BTreeMap<String, u64>>,
    /// Empty without a change.
    pub moves: Moves,
}

impl Tally {
    pub(super) fn add(&mut self, request: &LoggedRequest<'_>, decisions: &[Decision]) {
        let first_route = &request.destinations[0].route;
        let route = &request.destinations[decisions.len() - 1].route;
        let decision = &decisions[decisions.len() - 1];
        self.add_to_routes([first_route, route], [&decisions[0], decision]);

        let caller = &request.caller;
        let sender = Sender {
            first_route: first_route.clone(),
            route: route.clone(),
            tenant: caller.tenant.clone(),
            client: caller.client_name().to_owned(),
        };
        if self.senders.len() < SENDERS_MAX || self.senders.contains_key(&sender) {
            self.senders.entry(sender).or_default().add(decision);
        } else {
            self.lacks_senders = true;
        }

        if decisions.len() > 1 {
            let moved = self.moves.entry([first_route.clone(), route.clone()]).or_default();
            moved.requests += 1;
            moved.served += u64::from(matches!(decision, Decision::Admitted));
            if let (Some(time), 200..400) = (request.entry.response_time, request.entry.status) {
                moved.slowest_headers_ms = moved.slowest_headers_ms.max(time.headers_ms);
            }
        }
    }

    pub(super) fn add_unrouted(&mut self, entry: &Entry, why: LeftOut, routers: &[Router<'_>]) {
        if !entry.may_be_valid() || (why == LeftOut::InvalidPath && entry.status >= 400) {
            return;
        }
        let logged = entry.route.as_deref().filter(|name| routers[0].route(name).is_some());
        let unknown = Decision::Unknown(Gap::LeftOut(why));
        self.add_to_routes([logged.unwrap_or(NO_ROUTE); 2], [&unknown; 2]);
    }

    /// Stops counting requests as served if they go from one of these routes to the other. Between those routes,
    /// a setting differs whose effect no log shows.
    pub fn withhold(&mut self, untested_moves: &BTreeSet<[String; 2]>) {
        for (names, moved) in self.moves.iter().filter(|(names, _)| untested_moves.contains(*names)) {
            self.routes.entry(names[1].clone()).or_default().withhold(moved.served);
        }
        for (sender, counts) in &mut self.senders {
            if untested_moves.contains(&[sender.first_route.clone(), sender.route.clone()]) {
                counts.withhold(counts.served);
            }
        }
    }

    /// Each argument has the value of the first and of the last configuration.
    fn add_to_routes(&mut self, routes: [&str; 2], decisions: [&Decision; 2]) {
        self.first_routes.entry(routes[0].to_owned()).or_default().add(decisions[0]);
        self.routes.entry(routes[1].to_owned()).or_default().add(decisions[1]);
        if let Decision::Unknown(gap) = decisions[1] {
            *self.gaps.entry(gap.clone()).or_default().entry(routes[1].to_owned()).or_default() += 1;
        }
    }

    pub(super) fn bound_note(&self) -> Option<String> {
        self.lacks_senders.then(|| {
            format!(
                "The log has more than {SENDERS_MAX} combinations of a route and a caller, so expectations for a \
                 tenant or client cannot be met"
            )
        })
    }
}

impl Counts {
    pub(super) fn add(&mut self, decision: &Decision) {
        self.requests += 1;
        self.presumed_served += u64::from(matches!(decision, Decision::Unknown(Gap::EarlierUsage(_))));
        let count = match decision {
            Decision::Admitted => &mut self.served,
            Decision::Unknown(_) => &mut self.not_evaluated,
            Decision::Rejected(reason) => match reason.rejection.status {
                401 => &mut self.unauthorized,
                403 => &mut self.forbidden,
                404 | 405 => &mut self.not_found,
                429 => &mut self.limited,
                _ => &mut self.other,
            },
        };
        *count += 1;
    }

    fn withhold(&mut self, served: u64) {
        self.served -= served;
        self.not_evaluated += served;
    }

    pub(super) fn sum<'c>(parts: impl Iterator<Item = &'c Self>) -> Self {
        parts.fold(Self::default(), |sum, part| Self {
            requests: sum.requests + part.requests,
            served: sum.served + part.served,
            unauthorized: sum.unauthorized + part.unauthorized,
            forbidden: sum.forbidden + part.forbidden,
            not_found: sum.not_found + part.not_found,
            limited: sum.limited + part.limited,
            other: sum.other + part.other,
            not_evaluated: sum.not_evaluated + part.not_evaluated,
            presumed_served: sum.presumed_served + part.presumed_served,
        })
    }
}
