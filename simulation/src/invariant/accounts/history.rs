//! The events of a run that the checks need, grouped by request.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::usage::UsageRow;
use config::protocol::Feature;
use config::route::Access;

use super::abandoned::{self, HangBounds};
use super::calendar::Calendar;
use super::disruptions::{Disruptions, Interval, NEVER};
use super::period;
use super::tenants::{Backlog, ChangeTrace};
use crate::history::event::{Adjustment, Charge, Event, Request, RequestEnd};
use crate::history::request::RequestNumber;
use crate::history::script::{Candidate, ModelCall, Script};
use crate::invariant::active_revisions::ActiveRevisions;
use crate::invariant::clock_drift::{Slack, exceeds_drift_bound};
use crate::invariant::limit_changes::LimitChanges;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;
use crate::setup::{Setup, UPGRADE_FROM};

/// A node has noticed within this time that a client has disconnected, and has cancelled its request.
const CANCELLED_WITHIN_NS: TrueNs = 200 * MS_NS;

/// No node becomes absent in a shorter calendar minute, even by a fast clock.
const MISSED_MINUTE_MIN_NS: TrueNs = 20_000 * MS_NS;

/// One request, as its client and the upstreams saw it.
pub struct Trace {
    pub request: Request,
    pub sent: TrueNs,
    pub script: Option<Arc<Script>>,
    pub exchanges: Vec<Exchange>,
    /// The upstream and the model name of each exchange in which a language model was called.
    pub models: Vec<(Arc<str>, String)>,
    /// When and how it ended for its client.
    pub ended: TrueNs,
    pub end: RequestEnd,
}

/// One arrival at an upstream.
pub struct Exchange {
    pub node: HostNumber,
    pub began: TrueNs,
    pub ended: TrueNs,
    pub status: Option<u16>,
    pub is_complete: bool,
    /// What the node reported to have charged to token buckets.
    pub charges: Vec<Charge>,
}

impl Trace {
    pub fn call(&self) -> Option<&ModelCall> {
        self.script.as_ref()?.call()
    }

    pub fn has_body(&self) -> bool {
        matches!(self.request.route.method.as_str(), "POST" | "PUT" | "PATCH")
    }

    pub fn has_fallbacks(&self) -> bool {
        self.call().is_some_and(|call| call.candidates.len() > 1)
    }

    /// The last model that it reached.
    pub fn served_by(&self) -> Option<&Candidate> {
        let (upstream, model) = self.models.last()?;
        self.call()?.candidate(upstream, model)
    }

    /// The status and the problem type with which the gateway rejected it, without forwarding it.
    pub fn rejection(&self) -> Option<(u16, &str)> {
        match &self.end {
            RequestEnd::Responded { status, echo: None, why } if self.exchanges.is_empty() => {
                Some((*status, why))
            }
            _ => None,
        }
    }

    /// The node that forwarded it, or else the one that it was sent to.
    pub fn node(&self) -> HostNumber {
        self.exchanges.first().map_or(self.request.node, |exchange| exchange.node)
    }
}

/// A grant or a reset.
pub struct AdjustmentTrace {
    pub adjustment: Adjustment,
    pub sent: TrueNs,
    pub accepted: TrueNs,
    /// When the operator began to void it, or [`NEVER`].
    pub void_sent: TrueNs,
    /// Each response to that void, with the amount that was removed.
    pub voided: Vec<(TrueNs, String)>,
}

pub struct History {
    pub setup: Setup,
    pub exceeds_drift_bound: bool,
    pub members_min: u64,
    /// Grants outlast the changes that are sent from then on. [`NEVER`] while the protocol is too old for that.
    pub keeps_grants_from: TrueNs,
    /// The time of the last event.
    pub now: TrueNs,
    /// In the order in which they were sent.
    pub traces: Vec<Trace>,
    indexes: BTreeMap<RequestNumber, usize>,
    pub adjustments: Vec<AdjustmentTrace>,
    pub rows: Vec<(TrueNs, UsageRow)>,
    /// Rows that were read during their periods.
    pub current_rows: Vec<(TrueNs, UsageRow)>,
    /// Rows of ended periods that were not final.
    pub pending_rows: Vec<(TrueNs, UsageRow)>,
    /// By tenant, in the order in which they were sent.
    pub tenant_changes: BTreeMap<String, Vec<ChangeTrace>>,
    pub backlog: Backlog,
    /// By change and quota: the end of the closed period in each response.
    pub closed_ends: BTreeMap<(u64, String), Vec<i64>>,
    audit_began: TrueNs,
    /// When the audit began, if it has ended.
    pub audited: Option<TrueNs>,
    pub limits: LimitChanges,
    pub calendar: Calendar,
    pub disruptions: Disruptions,
    pub hang_bounds: HangBounds,
}

impl History {
    pub fn new(plan: &Plan) -> Self {
        let lacks_kept_grants = plan.has_upgrades() && UPGRADE_FROM < Feature::KeptGrants.since().into();
        Self {
            setup: plan.setup.clone(),
            exceeds_drift_bound: exceeds_drift_bound(plan),
            members_min: plan.members_min(),
            keeps_grants_from: if lacks_kept_grants { NEVER } else { 0 },
            now: 0,
            traces: Vec::new(),
            indexes: BTreeMap::new(),
            adjustments: Vec::new(),
            rows: Vec::new(),
            current_rows: Vec::new(),
            pending_rows: Vec::new(),
            tenant_changes: BTreeMap::new(),
            backlog: Backlog::default(),
            closed_ends: BTreeMap::new(),
            audit_began: 0,
            audited: None,
            limits: LimitChanges::new(plan, Slack::NONE),
            calendar: Calendar::new(plan),
            disruptions: Disruptions::new(plan),
            hang_bounds: HangBounds::new(&plan.setup),
        }
    }

    pub fn observe(&mut self, at: TrueNs, event: &Event) {
        self.now = at;
        self.limits.observe(at, event);
        self.observe_tenants(at, event);
        self.calendar.observe(at, event);
        self.disruptions.observe(at, event);

        match event {
            Event::RequestSent(request) => {
                self.indexes.insert(request.number, self.traces.len());
                self.traces.push(Trace {
                    request: request.clone(),
                    sent: at,
                    script: None,
                    exchanges: Vec::new(),
                    models: Vec::new(),
                    ended: NEVER,
                    end: RequestEnd::TimedOut,
                });
            }
            Event::AdjustmentSent(adjustment) => {
                self.adjustments.push(AdjustmentTrace {
                    adjustment: adjustment.clone(),
                    sent: at,
                    accepted: NEVER,
                    void_sent: NEVER,
                    voided: Vec::new(),
                });
            }
            Event::AdjustmentAccepted { id } => self.adjustment(*id).accepted = at,
            Event::VoidSent { id } => self.adjustment(*id).void_sent = at,
            Event::VoidAccepted { id, amount } => self.adjustment(*id).voided.push((at, amount.clone())),
            Event::PeriodClosed { id, quota, end } => {
                self.closed_ends.entry((*id, quota.clone())).or_default().push(period::parse(Some(end)));
            }
            Event::UsagePending(row) => self.pending_rows.push((at, (**row).clone())),
            Event::CurrentUsageRead(row) => self.current_rows.push((at, (**row).clone())),
            Event::UsageRead(row) => self.rows.push((at, (**row).clone())),
            Event::ProtocolSwitched { protocol } if *protocol >= Feature::KeptGrants.since().into() => {
                self.keeps_grants_from = self.keeps_grants_from.min(at);
            }
            Event::AuditBegan => self.audit_began = at,
            Event::AuditEnded => self.audited = Some(self.audit_began),
            _ => drop(self.observe_request(at, event)),
        }
    }

    /// Adds an event to the trace of its request. `None` if that request or its exchange is unknown.
    fn observe_request(&mut self, at: TrueNs, event: &Event) -> Option<()> {
        match event {
            Event::Scripted { number, script } => self.trace(*number)?.script = Some(script.clone()),
            Event::Arrived { number, node, charges, .. } => self.trace(*number)?.exchanges.push(Exchange {
                node: *node,
                began: at,
                ended: NEVER,
                status: None,
                is_complete: false,
                charges: charges.clone(),
            }),
            Event::ModelCalled { number, upstream, model } => {
                self.trace(*number)?.models.push((upstream.clone(), model.clone()));
            }
            Event::ExchangeEnded { number, node, status, is_complete } => {
                let mut exchanges = self.trace(*number)?.exchanges.iter_mut();
                let exchange =
                    exchanges.find(|exchange| exchange.node == *node && exchange.ended == NEVER)?;
                exchange.ended = at;
                exchange.status = *status;
                exchange.is_complete = *is_complete;
            }
            Event::RequestEnded { number, end, .. } => {
                let trace = self.trace(*number)?;
                trace.ended = at;
                trace.end = end.clone();
            }
            _ => {}
        }
        Some(())
    }

    fn adjustment(&mut self, id: u64) -> &mut AdjustmentTrace {
        self.adjustments.iter_mut().find(|it| it.adjustment.id == id).expect("it was sent before")
    }

    fn trace(&mut self, number: RequestNumber) -> Option<&mut Trace> {
        self.traces.get_mut(*self.indexes.get(&number)?)
    }

    pub fn revisions(&self) -> &ActiveRevisions {
        self.limits.revisions()
    }

    /// The calendar minutes that began and ended during the run.
    pub fn whole_minutes(&self) -> impl Iterator<Item = Interval> {
        self.calendar.steps.windows(2).skip(1).map(|pair| Interval { from: pair[0].0, until: pair[1].0 })
    }

    /// The minutes in which a node may have been unable to report, although it has not crashed.
    pub fn possible_absences(&self) -> impl Iterator<Item = Interval> {
        self.whole_minutes().filter(|minute| {
            minute.from + MISSED_MINUTE_MIN_NS <= minute.until
                && !self.disruptions.is_healthy(minute.from, minute.until)
        })
    }

    /// The longest delay between two hosts, and the millisecond in which the receiver acts.
    pub fn transit_ns(&self) -> TrueNs {
        (self.setup.delay_ms.1 + 2) * MS_NS
    }

    /// When a request has certainly been settled or rejected, or its process has ended.
    pub fn finished(&self, trace: &Trace) -> TrueNs {
        let hang_check_ns = abandoned::hang_check_ns(self, trace);
        if matches!(trace.end, RequestEnd::Responded { .. }) && hang_check_ns == 0 {
            return trace.ended;
        }

        let node = trace.node();
        let (received, done) = match trace.exchanges.last() {
            // The node may still be trying to reach a fallback.
            Some(exchange) if trace.has_fallbacks() => {
                (exchange.began, self.disruptions.healthy_from(exchange.ended))
            }
            Some(exchange) => (exchange.began, exchange.ended + hang_check_ns),
            None => (trace.ended, self.disruptions.healthy_from(trace.ended) + CANCELLED_WITHIN_NS),
        };

        // A pause of the node delays the end, and an exit brings it forward.
        let done = done + self.transit_ns();
        let pauses = self.disruptions.pauses(node).filter(|pause| pause.overlaps(done, done));
        let done = pauses.map(|pause| pause.until + self.transit_ns()).fold(done, TrueNs::max);
        let exits = self.disruptions.downtimes(node).map(|down| down.from);
        exits
            .filter(|exit| exit + self.transit_ns() >= received && *exit >= trace.sent)
            .fold(done, TrueNs::min)
    }

    /// When its node has certainly admitted or rejected a request.
    pub fn decided(&self, trace: &Trace) -> TrueNs {
        match trace.exchanges.first() {
            Some(exchange) => exchange.began,
            None => self.finished(trace),
        }
    }

    /// The request's node knew of the revisions and suspensions that the cluster had acknowledged by this
    /// time.
    pub fn known_until(&self, trace: &Trace) -> TrueNs {
        // A partitioned node keeps serving some routes from its stale view.
        let mut routes =
            self.setup.gateway.iter().filter_map(|revision| revision.takes(&trace.request.route));
        let may_be_stale = self.exceeds_drift_bound
            || routes
                .any(|route| route.access == Access::Public || !route.access.serve_stale_for().is_zero());
        if may_be_stale { 0 } else { trace.sent }
    }

    /// Whether a request was sent to a node that had no process until the request failed.
    pub fn was_never_received(&self, trace: &Trace) -> bool {
        let mut downtimes = self.disruptions.downtimes(trace.request.node);
        trace.exchanges.is_empty()
            && downtimes.any(|down| down.from <= trace.sent && trace.ended <= down.until)
    }

    /// Whether a rejection at this time is certainly not caused by a slow network or a short `wait`.
    pub fn is_responsive(&self, wait: Option<Duration>) -> bool {
        self.setup.delay_ms.1 <= 15
            && self.setup.sync_ms.1 <= 40
            && wait.is_none_or(|wait| wait.as_millis() >= 1_000)
    }
}
