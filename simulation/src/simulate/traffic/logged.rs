//! Groups the requests of a log's busiest minute into flows.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Range;

use config::action::{Action, SplitBy};
use config::quota::KeyPart;
use message::rejection::ProblemType;

use super::{Flow, LoggedFailures, Traffic, Unknown, client};
use crate::setup::client::{ADDRESS_MAX, ClientPlan, Replay, ResponseTime};
use crate::simulate::access_log::{AccessLog, Entry, Format, show_time};
use crate::simulate::routing::{Destination, LeftOut, NO_ROUTE, Router};
use crate::simulate::whole_log::{Decision, LoggedRequest};
use crate::text;

/// A faster response counts as immediate, which takes much less time to simulate.
const RESPONSE_MS_MIN: u64 = 5;
const RESPONSE_MS_MAX: u64 = 3_600_000;
/// Each run waits for its last response. So a longer body is cut, unless a `total_timeout` would end it.
const BODY_MS_MAX: u64 = 120_000;
/// Up to this many callers keep their client names even if nothing counts by client, so that expectations can
/// name them.
const NAMED_CALLERS_MAX: usize = 1_000;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Arrival {
    at_ms: u64,
    response_time: Option<ResponseTime>,
    /// See [`LoggedFailures`].
    has_timed_out: bool,
    may_have_failed: bool,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct FlowKey {
    destinations: Vec<Destination>,
    tenant: String,
    client: Option<String>,
    address: Option<IpAddr>,
    has_credentials: bool,
}

#[derive(Default)]
pub struct Collector {
    /// In Unix milliseconds.
    minute_ms: Range<i64>,
    flows: BTreeMap<FlowKey, Vec<Arrival>>,
    /// Of the whole log.
    unknown: Unknown,
    /// The number of requests, by route or path.
    left_out: BTreeMap<LeftOut, BTreeMap<String, usize>>,
    /// The number of requests that each of these sentences applies to.
    differences: BTreeMap<&'static str, usize>,
    unrouted_paths: BTreeSet<String>,
    assumptions: BTreeSet<&'static str>,
}

impl Collector {
    pub fn new(log: &AccessLog) -> Self {
        Self { minute_ms: log.busiest_ms.clone(), ..Self::default() }
    }

    /// Takes any entry of the log, with the decision of each configuration.
    pub fn observe(&mut self, entry: &Entry, routed: Result<(&LoggedRequest<'_>, &[Decision]), LeftOut>) {
        if let Ok((request, _)) = routed
            && request.is_valid
        {
            self.note_gaps(request);
        }
        if !self.minute_ms.contains(&entry.arrived_ms) {
            return;
        }
        if !entry.may_be_valid() {
            return self.count("Invalid requests, CORS preflights and requests without a route are left out");
        }

        if entry.status >= 500 && (entry.response_time.is_some() || entry.format == Format::Combined) {
            self.count("Errors of upstreams are not replayed");
        }
        if let Err(why) = routed.and_then(|(request, decisions)| self.add(request, decisions)) {
            self.leave_out(why, entry.route.clone().unwrap_or_else(|| shown_path(entry)), 1);
        }
    }

    /// `routers` has the configurations of the simulated cluster. Adds what it leaves out or assumes to `notes`.
    pub fn finish(mut self, routers: &[Router<'_>], notes: &mut Vec<String>) -> Traffic {
        let period_ms = self.minute_ms.end.abs_diff(self.minute_ms.start);
        self.merge_callers(routers);
        let flows = self.take_flows(period_ms, routers);
        notes.extend(self.notes());
        let source = format!("from the log at {}", show_time(self.minute_ms.start));
        Traffic { flows, period_ms, unknown: self.unknown, source }
    }

    fn add(&mut self, request: &LoggedRequest<'_>, decisions: &[Decision]) -> Result<(), LeftOut> {
        let LoggedRequest { entry, caller, .. } = request;
        check_replayable(entry, &request.destinations[0])?;
        if request.destinations[0].route == NO_ROUTE {
            self.unrouted_paths.insert(shown_path(entry));
        }

        let mut destinations = request.destinations.clone();
        for (destination, decision) in destinations.iter_mut().zip(decisions) {
            destination.rejection = decision.known_rejection().cloned();
        }
        let key = FlowKey {
            destinations,
            tenant: caller.tenant.clone(),
            client: caller.client.clone(),
            address: caller.address,
            has_credentials: request.has_credentials,
        };
        self.flows.entry(key).or_default().push(Arrival {
            at_ms: entry.arrived_ms.abs_diff(self.minute_ms.start),
            response_time: entry.response_time,
            has_timed_out: entry.has_problem(ProblemType::UpstreamSlow),
            // In the log of ingress-nginx, a long download looks like a slow response.
            may_have_failed: entry.is_over_limit()
                || entry.status >= 499
                || entry.has_problem(ProblemType::UpstreamSlow)
                || entry.format == Format::IngressNginx,
        });
        Ok(())
    }

    fn count(&mut self, difference: &'static str) {
        *self.differences.entry(difference).or_default() += 1;
    }

    fn leave_out(&mut self, why: LeftOut, name: String, count: usize) {
        *self.left_out.entry(why).or_default().entry(name).or_default() += count;
    }

    fn note_gaps(&mut self, request: &LoggedRequest<'_>) {
        let candidates = &request.completed.candidates;
        if candidates.len() > 1 {
            self.unknown.routes.extend(candidates.iter().map(|name| (*name).to_owned()));
        }

        let entry = request.entry;
        let is_own = entry.format == Format::Json;
        let lacks_model = entry.model.is_none() && request.destinations[0].model.is_some();
        self.unknown.hosts |= entry.host.is_none();
        self.unknown.queries |= !request.is_query_logged;
        self.unknown.addresses |= entry.address.is_none();
        self.unknown.response_times |= entry.format == Format::Combined;
        self.unknown.models |= lacks_model;

        let path = shown_path(entry).to_ascii_lowercase();
        let assumptions = [
            (!is_own, "The log has no tenants, so each user, or else each address, counts as one"),
            (!is_own && entry.address.is_none(), "Requests without a logged address count as one caller"),
            (
                entry.format == Format::Combined,
                "The log has no durations, so timeouts and concurrency limits are not tested",
            ),
            (
                entry.format == Format::IngressNginx,
                "The log has no time of the response headers, so a long download counts as a slow response",
            ),
            (
                entry.format == Format::Haproxy,
                "HAProxy logs no time zone, so its times count as UTC. If they are not, daily and monthly quotas \
                 begin at another hour",
            ),
            (
                !is_own && ["//", "%2f", "%2e", "%5c"].iter().any(|part| path.contains(part)),
                "Paths with `//`, `%2F`, `%2E` or `%5C` pass, although a route needs `accept` for them",
            ),
            (lacks_model, "Requests without a logged model call the first model of their API"),
        ];
        self.assumptions.extend(assumptions.iter().filter(|(applies, _)| *applies).map(|(_, what)| *what));
    }

    /// Callers that the configurations cannot tell apart become one.
    fn merge_callers(&mut self, routers: &[Router<'_>]) {
        let documents = || routers.iter().map(|router| &router.revision.document);
        let key_parts = || documents().flat_map(|it| &it.quotas).flat_map(|quota| &quota.key);
        let splits_by = |by: SplitBy| {
            let mut routes = documents().flat_map(|it| &it.routes);
            routes.any(|route| matches!(&route.action, Action::Split(split) if split.by == by))
        };
        let has_addresses = key_parts().any(|part| *part == KeyPart::Address) || splits_by(SplitBy::Address);
        let has_clients = key_parts().any(|part| matches!(part, KeyPart::Client | KeyPart::Header(_)))
            || splits_by(SplitBy::Client)
            || self.flows.len() <= NAMED_CALLERS_MAX;

        for (mut key, requests) in std::mem::take(&mut self.flows) {
            if !has_addresses {
                key.address = None;
            }
            if !has_clients {
                key.client = None;
            }
            self.flows.entry(key).or_default().extend(requests);
        }
    }

    fn take_flows(&mut self, every_ms: u64, routers: &[Router<'_>]) -> Vec<Flow> {
        // Simulated clients have numbered addresses.
        let mut numbers = BTreeMap::new();
        let mut flows = Vec::new();
        for (key, mut requests) in std::mem::take(&mut self.flows) {
            requests.sort_unstable();
            let at_ms = requests.iter().map(|request| request.at_ms).collect();
            let response_times = self.response_times(&requests, body_ms_max(&key.destinations, routers));
            let replay = Replay { every_ms, at_ms, response_times, ..Replay::default() };

            let next = u32::try_from(numbers.len()).unwrap_or(0) % ADDRESS_MAX + 1;
            let caller = ClientPlan {
                address: key.address.map(|address| *numbers.entry(address).or_insert(next)),
                client: key.client,
                ..client(key.tenant, key.has_credentials, replay)
            };
            let route = key.destinations[key.destinations.len() - 1].route.clone();
            let share = |is_counted: fn(&Arrival) -> bool| {
                requests.iter().filter(|request| is_counted(request)).count() as f64 / requests.len() as f64
            };
            let logged_failures =
                LoggedFailures { min: share(|it| it.has_timed_out), max: share(|it| it.may_have_failed) };
            match Flow::new(caller, key.destinations, routers) {
                Ok(flow) => flows.push(Flow { logged_failures, ..flow }),
                Err(why) => self.leave_out(why, route, requests.len()),
            }
        }
        flows
    }

    /// Empty if none is known. A request that reached no upstream takes as long as the one before it.
    fn response_times(&mut self, requests: &[Arrival], body_ms_max: u64) -> Vec<ResponseTime> {
        let Some(mut logged) = requests.iter().find_map(|request| request.response_time) else {
            return Vec::new();
        };
        let mut times = Vec::new();
        for request in requests {
            logged = request.response_time.unwrap_or(logged);
            let total_ms = logged.total_ms.min(logged.headers_ms + body_ms_max).min(RESPONSE_MS_MAX);
            if total_ms < logged.total_ms {
                self.assumptions
                    .insert("Response bodies end after 2 min, or with a `total_timeout` after 1 h");
            }

            let total_ms = if total_ms < RESPONSE_MS_MIN { 0 } else { total_ms };
            times.push(ResponseTime { total_ms, headers_ms: logged.headers_ms.min(total_ms) });
        }
        times
    }

    fn notes(&self) -> Vec<String> {
        let differences = self.differences.iter();
        let mut notes =
            Vec::from_iter(differences.map(|(what, count)| format!("{what}: {count} in the replayed time")));
        notes.extend(self.assumptions.iter().map(|what| (*what).to_owned()));
        for (why, names) in &self.left_out {
            let count = text::count(names.values().sum(), "request");
            notes.push(format!("Left out {count}, because {why}: {}", text::some_of(names.keys())));
        }

        let guessed = "Not tested, because the log lacks the host, scheme or listener that tells them apart";
        for (what, names) in
            [("These paths match no route", &self.unrouted_paths), (guessed, &self.unknown.routes)]
        {
            if !names.is_empty() {
                notes.push(format!("{what}: {}", text::some_of(names)));
            }
        }
        notes
    }
}

/// `first` is its destination in the first configuration.
fn check_replayable(entry: &Entry, first: &Destination) -> Result<(), LeftOut> {
    let is_own = entry.format == Format::Json;
    if first.rejection.is_some() {
        // What another proxy has served and this configuration rejects is part of the result.
        if !is_own && entry.status < 400 {
            return Ok(());
        }
        return Err(if first.route == NO_ROUTE { LeftOut::UnknownRoute } else { LeftOut::Rejected });
    }

    let lacks_credentials = if is_own {
        entry.tenant.is_none() && entry.client.is_none()
    } else {
        matches!(entry.status, 401 | 403) && !entry.is_admitted
    };
    if first.needs_credentials && lacks_credentials { Err(LeftOut::UnknownCaller) } else { Ok(()) }
}

fn body_ms_max(destinations: &[Destination], routers: &[Router<'_>]) -> u64 {
    let mut routes =
        destinations.iter().zip(routers).filter_map(|(to, router)| router.revision.route(&to.route));
    if routes.any(|route| route.total_timeout.is_some()) { RESPONSE_MS_MAX } else { BODY_MS_MAX }
}

/// Without the query, which may hold a secret, and without control characters.
fn shown_path(entry: &Entry) -> String {
    let characters = entry.path.as_deref().unwrap_or_default().chars();
    characters.take_while(|it| *it != '?' && !it.is_control()).take(200).collect()
}
