//! `calendar`: no period begins before the clocks of a majority of the voters have reached it, and the
//! calendar never decreases. In a healthy cluster it follows those clocks within seconds, also after all
//! nodes were down.

use std::collections::BTreeMap;

use config::period::PeriodKind;
use config::quota::Quota;

use super::books::Books;
use super::history::History;
use super::period::timestamp;
use super::{Coverage, Finding};
use crate::history::event::Event;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::{MS_NS, TrueNs};
use crate::plan::Plan;

/// Wall clocks are recorded every 10 ms.
const RECORDED_WITHIN_NS: TrueNs = 20 * MS_NS;
/// The 5 s view lease in real time, on the slowest clock that a plan can draw.
pub const VIEW_LAG_NS: TrueNs = 10_000 * MS_NS;
/// Requests use a calendar this long after their node has applied it.
const PUBLISHED_WITHIN_NS: TrueNs = 200 * MS_NS;
const VOTERS_MAX: u64 = 5;

/// Minutes since the Unix epoch, each with the true time from which it applies.
type Steps = Vec<(TrueNs, i64)>;

#[derive(Default)]
pub struct Calendar {
    /// The newest calendar of any replica.
    pub steps: Steps,
    /// For each node, the index in `steps` that its process has at least.
    applied: BTreeMap<HostNumber, Vec<(TrueNs, usize)>>,
    /// The wall clocks of all nodes, in ascending order.
    clocks: Vec<(TrueNs, Vec<i64>)>,
    /// The fewest voters that the cluster can have.
    voters: usize,
    /// When the first revision with a calendar quota was activated.
    needed_from: Option<TrueNs>,
    has_periods: Vec<bool>,
    decrease: Option<Finding>,
}

impl Calendar {
    pub fn new(plan: &Plan) -> Self {
        let revisions = plan.setup.gateway.iter();
        let is_periodic = |quota: &Quota| quota.period.is_some_and(|it| it != PeriodKind::Never);
        let has_periods =
            revisions.map(|revision| revision.document.quotas.iter().any(is_periodic)).collect();
        let voters = usize::try_from(plan.members_min().min(VOTERS_MAX)).expect("a cluster is small");
        Self { voters, has_periods, ..Self::default() }
    }

    pub fn observe(&mut self, at: TrueNs, event: &Event) {
        match *event {
            Event::WallClocks { ref minutes } => {
                let mut minutes = minutes.clone();
                minutes.sort_unstable();
                self.clocks.push((at, minutes));
            }
            Event::RevisionActivated { revision, .. } if self.has_periods[revision] => {
                self.needed_from.get_or_insert(at);
            }
            Event::RevisionSent { revision } if !self.has_periods[revision] => self.needed_from = None,
            // A new process serves only after it has caught up with the log.
            Event::ProcessStarted { host, .. } => {
                let step = self.step_at(at);
                self.applied.entry(host).or_default().push((at, step));
            }
            Event::CalendarApplied { host, minute } => self.minute_applied(at, host, minute),
            _ => {}
        }
    }

    fn minute_applied(&mut self, at: TrueNs, host: HostNumber, minute: i64) {
        if self.steps.last().is_none_or(|(_, newest)| minute > *newest) {
            self.steps.push((at, minute));
        }

        match self.steps.iter().position(|(_, known)| *known == minute) {
            Some(step) => self.applied.entry(host).or_default().push((at, step)),
            None => self.decrease = Some((at, format!("the calendar decreased to {}", timestamp(minute)))),
        }
    }

    /// The index of the newest step at this time; 0 before the first.
    pub fn step_at(&self, at: TrueNs) -> usize {
        self.steps.partition_point(|(from, _)| *from <= at).saturating_sub(1)
    }

    /// The index of the oldest step by which a node can admit a request at this time.
    pub fn oldest_step_at(&self, node: HostNumber, at: TrueNs) -> usize {
        let applied = self.applied.get(&node).into_iter().flatten();
        let published = applied.filter(|(from, _)| from + PUBLISHED_WITHIN_NS <= at).map(|(_, step)| *step);
        published.fold(self.step_at(at.saturating_sub(VIEW_LAG_NS)), usize::max)
    }

    /// The latest minute that a majority of the voters may have reached.
    fn latest(&self, clocks: &[i64]) -> i64 {
        clocks[clocks.len().saturating_sub(self.voters / 2 + 1)]
    }

    /// A minute that a majority of the voters has certainly reached.
    fn earliest(&self, clocks: &[i64]) -> i64 {
        clocks[((self.voters - 1) / 2).min(clocks.len() - 1)]
    }
}

pub(super) fn check(books: &Books<'_>, coverage: &mut Coverage) -> Result<(), Finding> {
    if let Some(finding) = &books.history.calendar.decrease {
        return Err(finding.clone());
    }

    check_not_early(&books.history.calendar, coverage)?;
    check_not_late(books.history, coverage)
}

/// A majority of the clocks had reached each minute before the calendar did.
fn check_not_early(calendar: &Calendar, coverage: &mut Coverage) -> Result<(), Finding> {
    for (index, (at, minute)) in calendar.steps.iter().enumerate() {
        let seen =
            &calendar.clocks[..calendar.clocks.partition_point(|(from, _)| *from <= at + RECORDED_WITHIN_NS)];
        if seen.iter().all(|(_, clocks)| calendar.latest(clocks) < *minute) {
            return Err((
                *at,
                format!("the calendar is at {}, before a majority of the clocks", timestamp(*minute)),
            ));
        }
        coverage.count("calendar advances", index > 0);
    }
    Ok(())
}

/// In a healthy cluster, the calendar follows each change of the clocks within the time of a report.
fn check_not_late(history: &History, coverage: &mut Coverage) -> Result<(), Finding> {
    let calendar = &history.calendar;
    let Some(needed_from) = calendar.needed_from else { return Ok(()) };
    let disruptions = &history.disruptions;

    let ends = calendar.clocks.iter().skip(1).map(|(at, _)| *at).chain([history.now]);
    for ((at, clocks), until) in calendar.clocks.iter().zip(ends) {
        let from = disruptions.healthy_from(needed_from.max(*at));
        let due = from + disruptions.report_ns;
        if due > until || !disruptions.is_healthy(from, due) {
            continue;
        }

        let minute = calendar.earliest(clocks);
        if !calendar.steps.iter().any(|(at, reached)| *at <= due && *reached >= minute) {
            return Err((
                due,
                format!("the calendar has not reached {}, but most clocks have", timestamp(minute)),
            ));
        }

        coverage.count("calendars checked with a wrong clock", clocks[clocks.len() - 1] - clocks[0] > 1);
        let is_down = |node| disruptions.downtimes(node).any(|down| down.overlaps(*at, *at));
        coverage
            .count("minutes that began while all nodes were down", (1..=history.setup.nodes).all(is_down));
    }
    Ok(())
}
