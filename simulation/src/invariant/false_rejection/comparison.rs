//! Compares each 429 with the reference buckets of its request, at the end of the run.
//!
//! A reference bucket pays for every request that was not certainly rejected, and for what
//! [faults may have lost](super::losses). The 429 is wrong if each bucket of the request then still has its
//! cost and the [margin](super::margin), or has had a [pause](super::pauses) that pays for it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use config::quota::{KeyPart, Limit, QuotaKind};
use config::route::Route;
use state::times::{FAILOVER_MAX, ns};

use super::least_level::{LeastLevel, Spend};
use super::losses::{Losses, NEVER, RefillClock};
use super::margin::{DEMAND_WINDOW_NS, Margin};
use super::pauses::Pauses;
use crate::history::event::{Event, Request, RequestEnd};
use crate::history::recorder::Counts;
use crate::history::request::{RequestNumber, Token};
use crate::invariant::limit_changes::LimitChanges;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::TrueNs;
use crate::plan::Plan;
use crate::revision::Revision;
use crate::revision::bucket::{Bucket, Requester, expected_charges};
use crate::setup::Setup;

/// One request that charges a rate limit.
struct Trace {
    request: Request,
    sent: TrueNs,
    /// The highest cost that any revision charges to each bucket.
    costs: BTreeMap<Bucket, u64>,
    outcome: Outcome,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// Its client has waited until then without a response, or still waits.
    Unknown(TrueNs),
    /// It reached an upstream, or got another response than `over-quota`.
    Decided(TrueNs),
    OverQuota(TrueNs),
}

/// A time in which a bucket had the same limit on every node.
struct Period<'c> {
    from: TrueNs,
    until: TrueNs,
    limit: Limit,
    level: LeastLevel<'c>,
    pauses: Pauses,
    cost_max: u64,
}

pub struct Comparison {
    setup: Setup,
    /// Their limits are not in the revisions.
    changed_tenants: BTreeSet<String>,
    restarted: BTreeSet<HostNumber>,
    traces: BTreeMap<RequestNumber, Trace>,
    losses: Losses,
    compared: u64,
    compared_during_faults: u64,
}

impl Comparison {
    pub fn new(plan: &Plan) -> Self {
        Self {
            setup: plan.setup.clone(),
            changed_tenants: plan.changed_tenants(),
            restarted: BTreeSet::new(),
            traces: BTreeMap::new(),
            losses: Losses::default(),
            compared: 0,
            compared_during_faults: 0,
        }
    }

    /// Records a request, with the highest cost that any revision charges to each bucket.
    pub fn sent(&mut self, at: TrueNs, request: &Request, costs: BTreeMap<Bucket, u64>) {
        if costs.is_empty() {
            return;
        }
        let outcome = Outcome::Unknown(NEVER);
        self.traces.insert(request.number, Trace { request: request.clone(), sent: at, costs, outcome });
    }

    pub fn observe(&mut self, at: TrueNs, event: &Event) {
        self.losses.observe(at, event);

        let (number, outcome) = match event {
            Event::ProcessStarted { host, process: 2.. } => {
                self.restarted.insert(*host);
                return;
            }
            Event::Arrived { number, .. } => (number, Outcome::Decided(at)),
            Event::RequestEnded { number, end, .. } => match end {
                RequestEnd::Responded { why, .. } if why == "over-quota" => (number, Outcome::OverQuota(at)),
                RequestEnd::Responded { .. } => (number, Outcome::Decided(at)),
                RequestEnd::ConnectionFailed { .. } | RequestEnd::TimedOut => (number, Outcome::Unknown(at)),
            },
            _ => return,
        };
        if let Some(trace) = self.traces.get_mut(number)
            && !matches!(trace.outcome, Outcome::Decided(_))
        {
            trace.outcome = outcome;
        }
    }

    /// # Errors
    /// The time and the description of the first wrong 429.
    pub fn check(&mut self, limits: &LimitChanges) -> Result<(), (TrueNs, String)> {
        let clock = self.losses.refill_clock();
        let periods = self.periods_of_rejected_buckets(limits, &clock);

        let mut rejections = Vec::new();
        for trace in self.traces.values() {
            if let Outcome::OverQuota(ended) = trace.outcome {
                rejections.push((ended, trace));
            }
        }
        rejections.sort_by_key(|(ended, _)| *ended);

        for (ended, trace) in rejections {
            let is_disturbed = clock.disturbed_until(trace.sent, ended).is_some();
            if !self.is_checked(&trace.request) || (is_disturbed && self.may_be_outdated(trace.request.node))
            {
                continue;
            }
            let Some(levels) = self.levels(trace, ended, &periods, &clock) else { continue };
            self.compared += 1;
            self.compared_during_faults += u64::from(is_disturbed);

            if levels.iter().all(Level::must_pay) {
                let Request { number, node, route, .. } = &trace.request;
                let levels: Vec<String> = levels.iter().map(Level::describe).collect();
                let description = format!(
                    "request {number} on route {} got 429 from node {node}, but {}",
                    route.route,
                    levels.join(", and ")
                );
                return Err((ended, description));
            }
        }
        Ok(())
    }

    pub fn counts(&self) -> Counts {
        Counts::from([
            ("rejections compared with a reference bucket".to_owned(), self.compared),
            (
                "rejections compared with a reference bucket during faults".to_owned(),
                self.compared_during_faults,
            ),
        ])
    }

    fn routes<'a>(&'a self, request: &'a Request) -> impl Iterator<Item = (&'a Revision, &'a Route)> {
        self.setup.gateway.iter().filter_map(|revision| Some((revision, revision.takes(&request.route)?)))
    }

    /// Whether only the buckets of [`Trace::costs`] can have rejected a request. Wrong credentials pay
    /// only the limits for visitors.
    fn is_checked(&self, request: &Request) -> bool {
        let has_known_buckets = |(revision, route): (&Revision, &Route)| {
            let mut quotas = route.charges.iter().filter_map(|charge| revision.quota(charge.quota.as_str()));
            route.meter.is_none()
                && (request.token == Token::Good || route.access.credentials().is_none())
                && quotas
                    .all(|quota| quota.kind() != QuotaKind::Rate || revision.is_plain(quota.name.as_str()))
        };
        self.routes(request).all(has_known_buckets)
    }

    /// Whether a node without a quorum may reject by an older limit, or by a replica that lacks the refill of
    /// its downtime.
    fn may_be_outdated(&self, node: HostNumber) -> bool {
        self.setup.has_whole_limits() && (self.setup.gateway.len() > 1 || self.restarted.contains(&node))
    }

    /// The level of each bucket of a rejected request. `None` if one of them is unknown.
    fn levels<'t>(
        &self,
        trace: &'t Trace,
        ended: TrueNs,
        periods: &BTreeMap<Bucket, Vec<Period<'_>>>,
        clock: &RefillClock,
    ) -> Option<Vec<Level<'t>>> {
        let wait = self.shortest_wait(&trace.request);
        let level = |(bucket, cost): (&'t Bucket, &u64)| {
            let mut periods = periods.get(bucket)?.iter();
            let period = periods.find(|period| period.from <= trace.sent && ended < period.until)?;
            let margin = self.margin(period.limit);
            let (left, margin) = match period.pauses.left(trace.sent, ended) {
                // Other buckets also pay for clients that hang up, whose requests are not in the history.
                Some((pause, left))
                    if bucket.tenant().is_some()
                        && margin.is_recalled_in_time(wait)
                        && clock.disturbed_until(pause.from, ended).is_none() =>
                {
                    (left.into(), 0)
                }
                _ => (period.level.during(trace.sent, ended), margin.without_faults(period.cost_max, wait)),
            };
            // The request's own claim is among the spends.
            Some(Level { bucket, limit: period.limit, tokens: left + i128::from(*cost), cost: *cost, margin })
        };
        trace.costs.iter().map(level).collect()
    }

    fn shortest_wait(&self, request: &Request) -> Option<Duration> {
        let requester = Requester::of(request, &self.setup.gateway);
        let charges =
            self.routes(request).flat_map(|(revision, route)| expected_charges(revision, route, &requester));
        charges.filter_map(|charge| charge.quota.wait).min()
    }

    fn margin(&self, limit: Limit) -> Margin<'_> {
        Margin { setup: &self.setup, nodes: self.losses.nodes(), limit }
    }

    fn periods_of_rejected_buckets<'c>(
        &self,
        limits: &LimitChanges,
        clock: &'c RefillClock,
    ) -> BTreeMap<Bucket, Vec<Period<'c>>> {
        let rejected = self.traces.values().filter(|trace| matches!(trace.outcome, Outcome::OverQuota(_)));
        let mut spends: BTreeMap<&Bucket, Vec<Spend>> =
            rejected.flat_map(|trace| trace.costs.keys()).map(|bucket| (bucket, Vec::new())).collect();
        spends
            .retain(|bucket, _| bucket.tenant().is_none_or(|tenant| !self.changed_tenants.contains(tenant)));

        for trace in self.traces.values() {
            // The client of such a route sends each request several times.
            let is_repeated = self.routes(&trace.request).any(|(_, route)| route.idempotency_keys.is_some());
            for bucket in trace.costs.keys() {
                if is_repeated {
                    spends.remove(bucket);
                } else if let Some(spends) = spends.get_mut(bucket) {
                    spends.push(trace.spend(bucket, clock));
                }
            }
        }

        let periods = |(bucket, spends): (&Bucket, Vec<Spend>)| {
            (bucket.clone(), self.periods(bucket, &spends, limits, clock))
        };
        spends.into_iter().map(periods).collect()
    }

    /// After a change of its limit, a bucket counts as empty once the older leases have expired.
    fn periods<'c>(
        &self,
        bucket: &Bucket,
        requests: &[Spend],
        limits: &LimitChanges,
        clock: &'c RefillClock,
    ) -> Vec<Period<'c>> {
        let period = |limit: Limit, empty_at: Option<TrueNs>, until: TrueNs| {
            let per_node = self.margin(limit).lost_with_node(peak_demand(requests));
            let losses = self.losses.all().map(|loss| Spend {
                earliest: loss.from,
                latest: loss.until,
                tokens: per_node.saturating_mul(loss.nodes).min(limit.burst),
                is_paid: true,
            });
            let spends: Vec<Spend> = requests.iter().copied().chain(losses).collect();
            Period {
                from: empty_at.unwrap_or(0),
                until,
                limit,
                level: LeastLevel::new(limit, empty_at, &spends, clock),
                pauses: Pauses::new(requests, self.margin(limit), empty_at.unwrap_or(0), empty_at.is_none()),
                cost_max: requests.iter().map(|request| request.tokens).max().unwrap_or(1),
            }
        };

        let mut periods = Vec::new();
        let mut limit = bucket.limit(&self.setup.gateway[0]);
        let mut empty_at = None;
        for window in limits.revisions().windows() {
            let next = bucket.limit(&self.setup.gateway[window.revision]);
            if next == limit {
                continue;
            }
            periods.extend(limit.map(|limit| period(limit, empty_at, window.sent)));

            let Some(active) = window.active else { return periods };
            limit = next;
            empty_at = Some(self.losses.expired_by(active));
        }
        periods.extend(limit.map(|limit| period(limit, empty_at, TrueNs::MAX)));
        periods
    }
}

impl Trace {
    fn spend(&self, bucket: &Bucket, clock: &RefillClock) -> Spend {
        let tokens = self.costs[bucket];
        let (latest, is_paid) = match self.outcome {
            Outcome::Decided(at) => (at, true),
            // A paused or partitioned node may read the request after its client has given up.
            Outcome::Unknown(at) => {
                (at.max(clock.disturbed_until(self.sent, at).unwrap_or(0)) + ns(FAILOVER_MAX), true)
            }
            // A limit before authentication is paid even if a later one rejects the request. A fault can lose
            // the tokens that were leased for a waiting request.
            Outcome::OverQuota(at) => {
                let is_last = bucket.key.iter().any(|(part, _)| KeyPart::is_authenticated(part));
                let may_have_passed = self.costs.len() > 1 && !is_last;
                (at, may_have_passed || clock.disturbed_until(self.sent, at).is_some())
            }
        };
        Spend { earliest: self.sent, latest, tokens, is_paid }
    }
}

/// The most tokens that were requested within [`DEMAND_WINDOW_NS`].
fn peak_demand(requests: &[Spend]) -> u64 {
    let mut requests = requests.to_vec();
    requests.sort_by_key(|request| request.earliest);

    let mut peak = 0;
    let mut in_window = 0;
    let mut first = 0;
    for request in &requests {
        in_window += request.tokens;
        while requests[first].earliest + DEMAND_WINDOW_NS < request.earliest {
            in_window -= requests[first].tokens;
            first += 1;
        }
        peak = peak.max(in_window);
    }
    peak
}

/// One bucket at the time of a rejection.
struct Level<'b> {
    bucket: &'b Bucket,
    limit: Limit,
    tokens: i128,
    cost: u64,
    margin: u64,
}

impl Level<'_> {
    fn must_pay(&self) -> bool {
        self.tokens >= i128::from(self.cost + self.margin)
    }

    fn describe(&self) -> String {
        let Self { bucket, limit, tokens, cost, margin } = self;
        format!(
            "{bucket} ({limit}) had at least {tokens} tokens for a cost of {cost} and a margin of {margin}"
        )
    }
}
