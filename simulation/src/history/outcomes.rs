//! What became of each request, as its client saw it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::Ipv4Addr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::event::{self, Event, RequestEnd, ResponseClass};
use super::request::{RequestNumber, Target, Token};
use crate::machine::addresses::HostNumber;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;

#[derive(Default)]
pub struct Outcomes {
    /// When the traffic started.
    pub begun: Option<TrueNs>,
    /// See [`Event::Recovered`].
    pub recovery_ms: Option<u64>,
    sent: BTreeMap<RequestNumber, RequestOutcome>,
    not_sent: Vec<RequestOutcome>,
    /// The nodes that reach no majority now.
    cut_off: BTreeSet<HostNumber>,
    is_in_disk_outage: bool,
}

pub struct RequestOutcome {
    pub sent: TrueNs,
    pub ended: TrueNs,
    /// `None` if it was sent to no node.
    pub node: Option<HostNumber>,
    /// Whether that node could commit nothing at the time.
    pub lacked_quorum: bool,
    pub from: Ipv4Addr,
    pub tenant: String,
    pub client: String,
    pub target: Arc<Target>,
    /// Whether it reached a node with a valid credential.
    pub is_valid: bool,
    /// Whether it reached an upstream.
    pub is_admitted: bool,
    pub class: ResponseClass,
    /// The latency, if it was served.
    pub result: Result<TrueNs, Cause>,
}

/// Why a request was not served.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Cause {
    /// The gateway's own response.
    Gateway {
        status: u16,
        problem: String,
    },
    Upstream {
        status: u16,
    },
    ConnectionFailed,
    TimedOut,
    NoNode,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Gateway { status, problem } => f.write_str(format!("{status} {problem}").trim_end()),
            Self::Upstream { status } => write!(f, "{status} from the upstream"),
            Self::ConnectionFailed => f.write_str("lost with their connection"),
            Self::TimedOut => f.write_str("lost to the client's timeout"),
            Self::NoNode => f.write_str("lost for lack of a node"),
        }
    }
}

impl RequestOutcome {
    fn new(sent: TrueNs, from: Ipv4Addr, tenant: String, client: String, target: Arc<Target>) -> Self {
        let class = ResponseClass::None;
        Self {
            sent,
            ended: sent,
            node: None,
            lacked_quorum: false,
            from,
            tenant,
            client,
            target,
            is_valid: false,
            is_admitted: false,
            class,
            result: Err(Cause::NoNode),
        }
    }

    fn end(&mut self, at: TrueNs, end: &RequestEnd) {
        self.ended = at;
        self.class = end.response();
        self.result = match *end {
            _ if self.class == ResponseClass::Served => Ok(at - self.sent),
            RequestEnd::Responded { status, echo: Some(_), .. } => Err(Cause::Upstream { status }),
            RequestEnd::Responded { status, ref why, .. } => {
                Err(Cause::Gateway { status, problem: why.clone() })
            }
            RequestEnd::ConnectionFailed { .. } => Err(Cause::ConnectionFailed),
            RequestEnd::TimedOut => Err(Cause::TimedOut),
        };
    }
}

impl Outcomes {
    pub fn observe(&mut self, at: TrueNs, event: &Event) {
        match event {
            Event::TrafficBegan => self.begun = Some(at),
            Event::RequestSent(request) => self.request_sent(at, request),
            Event::RequestNotSent { from, route, tenant, client } => {
                let outcome = RequestOutcome::new(at, *from, tenant.clone(), client.clone(), route.clone());
                self.not_sent.push(outcome);
            }
            Event::Arrived { number, .. } => {
                if let Some(outcome) = self.sent.get_mut(number) {
                    outcome.is_admitted = true;
                }
            }
            Event::RequestEnded { number, end, .. } => {
                if let Some(outcome) = self.sent.get_mut(number) {
                    outcome.end(at, end);
                }
            }
            Event::Majority { host, reached: true } => {
                self.cut_off.remove(host);
            }
            Event::Majority { host, reached: false } => {
                self.cut_off.insert(*host);
            }
            Event::DiskOutage { is_active } => self.is_in_disk_outage = *is_active,
            Event::Recovered { after_ms } => self.recovery_ms = Some(*after_ms),
            _ => {}
        }
    }

    /// The request counts as timed out until its end is observed.
    fn request_sent(&mut self, at: TrueNs, request: &event::Request) {
        let event::Request { number, from, tenant, client, route, token, waited_ms, .. } = request.clone();
        let outcome = RequestOutcome {
            node: Some(request.node),
            lacked_quorum: self.is_in_disk_outage || self.cut_off.contains(&request.node),
            is_valid: token == Token::Good,
            result: Err(Cause::TimedOut),
            ..RequestOutcome::new(at - waited_ms * MS_NS, from, tenant, client, route)
        };
        self.sent.insert(number, outcome);
    }

    /// Adds the requests whose response the plan knows, for traffic that starts at `begun`.
    pub fn add_known_rejections(&mut self, plan: &Plan, begun: TrueNs) {
        for (index, client) in plan.setup.clients.iter().enumerate() {
            let (Some(replay), Some(rejection)) = (&client.replay, client.rejection()) else { continue };
            let target = Arc::new(Target { route: client.route.clone(), ..Target::default() });
            let end = RequestEnd::Responded {
                status: rejection.status,
                echo: None,
                why: rejection.problem.clone(),
            };

            for at_ms in replay.times_ms().take_while(|at_ms| *at_ms < plan.for_ms) {
                let at = begun + at_ms * MS_NS;
                let tenant = client.tenant.clone();
                let name = client.name().to_owned();
                let mut outcome =
                    RequestOutcome::new(at, client.address(index), tenant, name, target.clone());
                outcome.end(at, &end);
                self.not_sent.push(outcome);
            }
        }
    }

    pub fn all(&self) -> impl Iterator<Item = &RequestOutcome> {
        self.sent.values().chain(&self.not_sent)
    }
}

/// The latency of the served requests at a percentile, by nearest rank. `None` if none was served.
pub fn latency(outcomes: &[&RequestOutcome], percentile: usize) -> Option<TrueNs> {
    let mut latencies: Vec<TrueNs> =
        outcomes.iter().filter_map(|it| it.result.as_ref().ok().copied()).collect();
    latencies.sort_unstable();
    let rank = (latencies.len() * percentile).div_ceil(100);
    latencies.get(rank.saturating_sub(1)).copied()
}

/// How many requests each cause has failed, the most frequent cause first.
pub fn causes(outcomes: &[&RequestOutcome]) -> Vec<(Cause, u64)> {
    let mut counts: BTreeMap<Cause, u64> = BTreeMap::new();
    for cause in outcomes.iter().filter_map(|it| it.result.as_ref().err()) {
        *counts.entry(cause.clone()).or_default() += 1;
    }
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    counts
}
