//! When this node reports its draws.
//!
//! One report is in flight at a time, and is resent unchanged until the node's replica has applied it. All
//! nodes send theirs just before the same instants of cluster time, so that they share one log entry.

use std::sync::Arc;
use std::time::Duration;

use state::draws::{DrawReport, DrawVersion, ReportPace};
use state::ids::SessionId;
use state::replica::LedgerReplica;
use state::times::{DRAWS_REPORTED_EVERY, TTL_NODE};
use world::{BootNs, HISTORY};

use super::ticks::Ticks;
use super::{LeaseClient, Output};

/// How long the leader and the replica have to apply a report, before it is sent again.
const RESEND_AFTER: Duration = Duration::from_millis(300);
/// The same after the leader could not be reached.
const RETRY_AFTER: Duration = Duration::from_millis(40);

#[derive(Debug, Default)]
pub(super) struct DrawReports {
    seq: u64,
    in_flight: Option<InFlight>,
    /// Whether the session has a permit in the replica.
    has_permit: bool,
    /// The ledger has applied the last report without issuing a permit.
    is_refused: bool,
    /// When all draws are reported next.
    periodic_at: BootNs,
    /// When the draws that cannot wait until then are reported.
    early_at: Option<BootNs>,
    /// The version at which all draws were last flushed for the leader.
    flushed: DrawVersion,
    /// The newest constraint for which a report is scheduled.
    scheduled_constraint: u64,
}

#[derive(Debug)]
struct InFlight {
    report: DrawReport,
    first_sent: BootNs,
    resend_at: BootNs,
}

impl DrawReports {
    /// Whether the ledger may still set tokens aside for this session.
    pub fn is_outstanding(&self) -> bool {
        self.has_permit || self.in_flight.is_some()
    }

    pub fn resend_by(&mut self, at: BootNs) {
        if let Some(in_flight) = &mut self.in_flight {
            in_flight.resend_at = in_flight.resend_at.min(at);
        }
    }
}

impl LeaseClient {
    /// Switches to this node's newest replica. Call [`LeaseClient::pump`] or any event handler afterwards.
    pub fn set_replica(&mut self, replica: &Arc<LedgerReplica>) {
        if Arc::ptr_eq(&self.replica, replica) {
            return;
        }

        // Kept to the end, so that the old replica is not freed under the lock of a shard.
        let _previous = std::mem::replace(&mut self.replica, Arc::clone(replica));
        let applied = self.review_permit(replica);
        let renewed_at = match self.session.id() {
            Some(session) if !self.draining => replica.ledger().permits().renewed_at(session),
            _ => None,
        };

        // One step per shard, so that no request counts a draw both in the replica and as unbooked.
        self.draws.update(|shard| {
            shard.set_replica(Arc::clone(replica));
            let Some(applied) = &applied else { return };

            shard.booked();
            if let Some(stamp) = renewed_at {
                shard.set_last_report(stamp, applied.first_sent);
                // The ledger counts from its stamp, which may belong to the first attempt.
                shard.permit_until(applied.first_sent.plus(TTL_NODE));
            }
        });
    }

    /// Follows the session's permit in a new replica. Returns the report in flight, if that is now applied.
    fn review_permit(&mut self, replica: &LedgerReplica) -> Option<InFlight> {
        let session = self.session.id()?;

        // A permit is the session's right to draw. When it expires, the ledger charges the unreported draws
        // itself, so this node forgets them.
        let permits = replica.ledger().permits();
        let has_permit = permits.is_held_by(session);
        if self.reports.has_permit && !has_permit {
            tracing::debug!(target: HISTORY, "permits to draw ended");
            self.draws.reset(session);
        }
        self.reports.has_permit = has_permit;

        // The replica acknowledges the report in flight. Each report but the last should renew the permit.
        let is_applied = |sent: &mut InFlight| sent.report.seq <= permits.last_report(session);
        let applied = self.reports.in_flight.take_if(is_applied)?;

        let is_refused = !has_permit && !applied.report.is_last;
        if is_refused && !self.reports.is_refused {
            tracing::warn!(
                "this node may not draw tokens, because nodes have failed repeatedly; its rate-limited \
                 requests wait for the leader for up to 3 minutes. Look for a node that keeps crashing or \
                 lagging"
            );
        }
        self.reports.is_refused = is_refused;
        Some(applied)
    }

    /// Handles a report that the leader has not queued.
    pub fn on_report_failed(&mut self, now: BootNs) {
        self.reports.resend_by(now.plus(RETRY_AFTER));
        self.pump(now);
    }

    /// Stops drawing under the previous session, and starts the reports of this one.
    pub(super) fn reset_draws(&mut self, session: Option<SessionId>) {
        self.draws.reset(session.unwrap_or_default());
        self.reports = DrawReports::default();
    }

    /// A cluster without rate limits writes no reports to its log.
    fn wants_permit(&self) -> bool {
        !self.draining && !self.limits.is_empty()
    }

    /// When [`LeaseClient::report_draws`] has work to do.
    pub(super) fn next_report_at(&self) -> Option<BootNs> {
        self.session.id()?;
        let reports = &self.reports;
        if let Some(in_flight) = &reports.in_flight {
            return Some(in_flight.resend_at);
        }
        if !self.wants_permit() {
            return None;
        }

        match reports.early_at {
            Some(early_at) => Some(early_at.min(reports.periodic_at)),
            None => Some(reports.periodic_at),
        }
    }

    /// Sends or resends a report if one is due.
    pub(super) fn report_draws(&mut self, now: BootNs) {
        if let Some(in_flight) = &mut self.reports.in_flight {
            if now >= in_flight.resend_at {
                in_flight.resend_at = now.plus(RESEND_AFTER);
                self.outputs.push_back(Output::Report(in_flight.report.clone(), ReportPace::Immediate));
            }
            return;
        }
        if self.session.id().is_none() {
            return;
        }
        let Some(pace) = self.due_report(now) else { return };

        self.reports.seq += 1;
        self.reports.early_at = None;
        let mut report = self.draws.close_report(self.reports.seq, now);
        // The last report returns the permit. A pace is still set if some draws did not fit into this one.
        report.is_last = !self.wants_permit() && self.draws.pace().is_none();

        tracing::debug!(target: HISTORY, count = report.draws.len(), "draws reported");
        self.outputs.push_back(Output::Report(report.clone(), pace));
        self.reports.in_flight =
            Some(InFlight { report, first_sent: now, resend_at: now.plus(RESEND_AFTER) });
        self.report_spent_leases();
    }

    /// The pace of the report that is due now, if any. Flushes the draws if it must have all of them.
    fn due_report(&mut self, now: BootNs) -> Option<ReportPace> {
        let draws = &self.draws;
        if !self.wants_permit() {
            draws.stop();
            draws.flush();
            // A last report returns the permit.
            return if self.reports.has_permit { Some(ReportPace::Immediate) } else { None };
        }

        // The ledger counts a new constraint when it needs tokens back that it has set aside for draws. It
        // can release them only after this node has reported all its draws. A handover waits for the same.
        let reports = &mut self.reports;
        let ledger = self.replica.ledger();
        let version = ledger.draw_version();
        let is_awaited = ledger.awaited_constraint() > reports.flushed.constraint
            || ledger.handover().is_some_and(|handover| handover.table > reports.flushed.table);
        if reports.has_permit && is_awaited {
            reports.flushed = version;
            draws.flush();
            return Some(ReportPace::Immediate);
        }

        // No request waits for a constraint that was set ahead of need, so its confirmation shares an entry.
        if reports.has_permit
            && version.constraint > reports.flushed.constraint.max(reports.scheduled_constraint)
        {
            reports.scheduled_constraint = version.constraint;
            draws.flush();
            draws.hasten(ReportPace::Fast);
        }

        // Urgent draws are reported at the next tick of their pace, unless an earlier report is scheduled.
        let urgent_pace = if draws.is_permitted(now) { draws.pace() } else { None };
        if let Some(pace) = urgent_pace {
            let tick = self.replica.next_tick(now, pace.interval());
            reports.early_at = Some(reports.early_at.unwrap_or(tick).min(tick));
        } else {
            reports.early_at = None;
        }
        let is_early_due = reports.early_at.is_some_and(|at| now >= at);

        // Two estimates of the same tick differ slightly, and must not cause two reports.
        let margin = if is_early_due { ReportPace::LEAD } else { Duration::ZERO };
        if now.plus(margin) >= reports.periodic_at {
            reports.periodic_at =
                self.replica.next_tick(now.plus(DRAWS_REPORTED_EVERY / 4), DRAWS_REPORTED_EVERY);
            self.ticks = Ticks::of(&self.replica, now);
            draws.flush();
            let usual = if draws.is_permitted(now) { ReportPace::Regular } else { ReportPace::Immediate };
            return Some(urgent_pace.unwrap_or(usual));
        }

        if is_early_due { urgent_pace } else { None }
    }

    /// Reports the leases that waiting requests have spent, in the same log entry as the draws.
    fn report_spent_leases(&mut self) {
        for key in std::mem::take(&mut self.leases_to_report_with_draws) {
            if let Some(state) = self.keys.get_mut(&key)
                && state.has_unreported_spends()
            {
                state.report_on_this_tick();
                self.dirty.insert(key);
            }
        }
    }
}
