//! Collects the time series that the HTML report shows.

use std::collections::BTreeMap;

use api::usage::{UsageKey, UsageRow};

use crate::faults::FaultKind;
use crate::history::event::{Event, RequestEnd, ResponseClass};
use crate::history::request::RequestNumber;
use crate::invariant::Invariant as _;
use crate::invariant::over_admission::{BucketLevels, OverAdmission};
use crate::machine::addresses::HostNumber;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;

/// Nodes are the hosts with smaller numbers.
pub const NODES_END: HostNumber = 20;
pub const SECOND: TrueNs = 1_000 * MS_NS;
/// How many events the report lists before a violation.
const AROUND: usize = 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessState {
    Up,
    Down,
    Paused,
}

pub struct FaultSpan {
    pub from: TrueNs,
    pub until: TrueNs,
    pub what: String,
}

/// One second of true time.
#[derive(Default)]
pub struct Second {
    pub responses: BTreeMap<ResponseClass, u64>,
    pub latencies_ms: Vec<f64>,
    pub entries: u64,
    /// Requests that reached an upstream, by node.
    pub forwarded: BTreeMap<HostNumber, u64>,
}

impl ResponseClass {
    pub const ALL: [Self; 5] = [Self::Served, Self::OverQuota, Self::Unauthorized, Self::Failed, Self::None];

    pub fn name(self) -> &'static str {
        match self {
            Self::Served => "served (2xx, 3xx)",
            Self::OverQuota => "rate-limited (429)",
            Self::Unauthorized => "unauthorized (401, 403)",
            Self::Failed => "failed (other 4xx, 5xx)",
            Self::None => "no response",
        }
    }

    pub fn class(self) -> &'static str {
        match self {
            Self::Served => "served",
            Self::OverQuota => "over",
            Self::Unauthorized => "unauth",
            Self::Failed => "failed",
            Self::None => "broken",
        }
    }
}

pub struct Timeline {
    pub plan: Plan,
    pub exact: OverAdmission,
    pub begun: Option<TrueNs>,
    pub recovered: Option<TrueNs>,
    /// The readings of each key of each calendar quota.
    pub usage: BTreeMap<(String, UsageKey), Vec<(TrueNs, UsageRow)>>,
    pub nodes: BTreeMap<HostNumber, Vec<(TrueNs, ProcessState)>>,
    /// Start time, node and term of each leadership.
    pub leads: Vec<(TrueNs, HostNumber, u64)>,
    pub faults: Vec<FaultSpan>,
    /// The tokens in each node's leases, over time.
    pub leases: BTreeMap<HostNumber, Vec<(TrueNs, f64)>>,
    pub in_flight: BTreeMap<RequestNumber, (TrueNs, String)>,
    pub seconds: BTreeMap<u64, Second>,
    /// By tenant and outcome.
    pub tally: BTreeMap<(String, String), u64>,
    pub highest_entry: u64,
    pub events: Vec<(TrueNs, String)>,
}

impl Timeline {
    pub fn new(plan: &Plan) -> Self {
        Self {
            plan: plan.clone(),
            exact: OverAdmission::new(plan),
            begun: None,
            recovered: None,
            usage: BTreeMap::new(),
            nodes: BTreeMap::new(),
            leads: Vec::new(),
            faults: Vec::new(),
            leases: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            seconds: BTreeMap::new(),
            tally: BTreeMap::new(),
            highest_entry: 0,
            events: Vec::new(),
        }
    }

    pub fn record(&mut self, at: TrueNs, event: &Event) {
        // The invariant is checked elsewhere; only its admissions are needed here.
        let _ = self.exact.observe(at, event);
        let is_periodic = matches!(
            event,
            Event::Applied { .. }
                | Event::Status { .. }
                | Event::Holdings(_)
                | Event::ProbeSent { .. }
                | Event::ViewLeaseRenewed { .. }
        );
        if !is_periodic {
            self.events.push((at, format!("{event:?}")));
        }

        match event {
            Event::ProcessStarted { host, .. } => self.process_changed(*host, at, ProcessState::Up),
            Event::ProcessEnded { host, .. } | Event::ProcessKilled { host } => {
                self.process_changed(*host, at, ProcessState::Down)
            }
            Event::ProcessPaused { host, paused } => {
                let state = if *paused { ProcessState::Paused } else { ProcessState::Up };
                self.process_changed(*host, at, state);
            }
            Event::Leads { host, term } => self.leads.push((at, *host, *term)),
            Event::FaultBegan(what) => self.fault_began(at, what),
            Event::Calm => {
                self.faults.iter_mut().for_each(|fault| fault.until = fault.until.min(at));
            }
            Event::Holdings(held) => {
                self.leases.entry(held.host).or_default().push((at, held.tokens as f64));
            }
            Event::TrafficBegan => self.traffic_began(at),
            Event::Recovered { .. } if !self.faults.is_empty() => self.recovered = Some(at),
            Event::CurrentUsageRead(row) => {
                self.usage
                    .entry((row.quota.clone(), row.key.clone()))
                    .or_default()
                    .push((at, (**row).clone()));
            }
            Event::Applied { index, .. } if *index > self.highest_entry => {
                self.highest_entry = *index;
                self.second(at).entries += 1;
            }
            Event::RequestSent(request) => {
                self.in_flight
                    .insert(request.number, (at - request.waited_ms * MS_NS, request.tenant.clone()));
            }
            Event::RequestNotSent { .. } => {
                *self.second(at).responses.entry(ResponseClass::None).or_default() += 1
            }
            Event::Arrived { node, .. } => *self.second(at).forwarded.entry(*node).or_default() += 1,
            Event::RequestEnded { number, end, .. } => self.done(at, *number, end),
            _ => {}
        }
    }

    fn second(&mut self, at: TrueNs) -> &mut Second {
        self.seconds.entry(at / SECOND).or_default()
    }

    fn process_changed(&mut self, host: HostNumber, at: TrueNs, state: ProcessState) {
        if host < NODES_END {
            self.nodes.entry(host).or_default().push((at, state));
        }
    }

    fn traffic_began(&mut self, at: TrueNs) {
        self.begun = Some(at);
        // A rolling restart has no event of its own.
        for fault in self.plan.faults.clone().iter().filter(|fault| fault.kind == FaultKind::RollingRestart) {
            self.fault_began(at + fault.at_ms * MS_NS, &fault.to_string());
        }
    }

    fn fault_began(&mut self, at: TrueNs, what: &str) {
        let lasts = self.plan.faults.iter().find(|fault| fault.to_string() == what);
        let for_ms = lasts.map_or(0, |fault| fault.for_ms);
        self.faults.push(FaultSpan { from: at, until: at + for_ms * MS_NS, what: what.to_owned() });
    }

    fn done(&mut self, at: TrueNs, number: RequestNumber, end: &RequestEnd) {
        let response = end.response();
        let Some((sent, tenant)) = self.in_flight.remove(&number) else { return };
        let second = self.second(at);
        *second.responses.entry(response).or_default() += 1;
        if matches!(response, ResponseClass::Served) {
            second.latencies_ms.push((at - sent) as f64 / MS_NS as f64);
        }
        let outcome = match end {
            RequestEnd::Responded { status, why, .. } if why.is_empty() => status.to_string(),
            RequestEnd::Responded { status, why, .. } => format!("{status} {why}"),
            RequestEnd::ConnectionFailed { .. } => "connection failed".to_owned(),
            RequestEnd::TimedOut => "timed out".to_owned(),
        };
        *self.tally.entry((tenant, outcome)).or_default() += 1;
    }

    pub fn bucket_levels(&self) -> Vec<BucketLevels> {
        self.exact.bucket_levels()
    }

    /// Node, term, start and end of each leadership.
    pub fn leaderships(&self, end: TrueNs) -> Vec<(HostNumber, u64, TrueNs, TrueNs)> {
        let mut leaderships = Vec::new();
        for (index, (from, host, term)) in self.leads.iter().enumerate() {
            let next = self.leads.get(index + 1).map_or(end, |next| next.0);
            let fell = self.nodes.get(host).into_iter().flatten();
            let fell = fell
                .filter(|(at, state)| *state == ProcessState::Down && at > from)
                .map(|(at, _)| *at)
                .next();
            leaderships.push((*host, *term, *from, fell.unwrap_or(end).min(next)));
        }
        leaderships
    }

    /// The events around an instant.
    pub fn around(&self, at: TrueNs) -> &[(TrueNs, String)] {
        let place = self.events.partition_point(|(when, _)| *when <= at);
        &self.events[place.saturating_sub(AROUND)..self.events.len().min(place + AROUND / 4)]
    }
}
