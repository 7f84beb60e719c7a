//! Decides which alerts one receiver must be told about, given what it has been sent. It does no I/O.

use std::collections::BTreeMap;

use api::monitoring::{Alert, AlertRule};
use config::node::{AlertFormat, AlertsFile};
use world::UnixMs;

use super::outbox::Outbox;
use crate::monitor::evaluator::AlertUpdate;

/// Alertmanager resolves an alert that is not resent within its `resolve_timeout`.
const RESEND_INTERVAL_MS: u64 = 60_000;

/// The result of one evaluation of the alert rules.
pub struct Evaluation<'a> {
    pub firing: &'a [AlertUpdate],
    /// Whether this node is the one that sends alerts: the leader or, without a quorum, the first reachable
    /// node.
    pub is_sender: bool,
    pub has_quorum: bool,
    pub at: UnixMs,
}

impl Evaluation<'_> {
    /// A node without a quorum may be the one that is partitioned, so it can neither raise nor resolve most
    /// alerts. A failed disk is no effect of a partition, and may be why there is no quorum.
    fn covers(&self, alert: &Alert) -> bool {
        self.has_quorum || matches!(alert.rule(), Some(AlertRule::NoQuorum | AlertRule::DiskFailed))
    }

    fn sends(&self, alert: &Alert) -> bool {
        self.is_sender && self.covers(alert)
    }
}

#[derive(Default)]
pub struct Queue {
    /// Firing alerts that were sent, or are about to be.
    sent: BTreeMap<String, AlertUpdate>,
    pub outbox: Outbox,
    last_resend: UnixMs,
}

impl Queue {
    pub fn update(&mut self, settings: &AlertsFile, evaluation: &Evaluation<'_>) {
        self.queue_resolutions(settings, evaluation);
        self.drop_unsent(evaluation);
        self.queue_firing(settings, evaluation);
    }

    /// The node that sent an alert also sends its resolution, even if it is no longer the leader.
    fn queue_resolutions(&mut self, settings: &AlertsFile, evaluation: &Evaluation<'_>) {
        let is_alertmanager = settings.format() == AlertFormat::Alertmanager;
        // Alertmanager identifies an alert by its labels, so one whose labels change must be resolved under
        // the old ones.
        let is_same = |sent: &AlertUpdate, current: &AlertUpdate| {
            let has_same_labels =
                sent.alert.severity == current.alert.severity && sent.cluster_id == current.cluster_id;
            sent.alert.key == current.alert.key && (has_same_labels || !is_alertmanager)
        };

        self.sent.retain(|_, sent| {
            let is_open = !evaluation.covers(&sent.alert)
                || evaluation.firing.iter().any(|current| is_same(sent, current));
            if !is_open {
                // Alertmanager rejects an end before the start, which a clock step could cause.
                let resolved = Some(evaluation.at.max(sent.since));
                self.outbox.push(AlertUpdate { resolved, ..sent.clone() });
            }
            is_open
        });
    }

    /// After a leader change, unsent alerts are left to the new leader.
    fn drop_unsent(&mut self, evaluation: &Evaluation<'_>) {
        self.outbox.waiting.retain(|update| {
            let is_kept = update.resolved.is_some() || evaluation.sends(&update.alert);
            if !is_kept {
                self.sent.remove(&update.alert.key);
            }
            is_kept
        });
    }

    /// Queues the alerts that are new or have escalated, or all of them when Alertmanager needs them again.
    fn queue_firing(&mut self, settings: &AlertsFile, evaluation: &Evaluation<'_>) {
        let is_alertmanager = settings.format() == AlertFormat::Alertmanager;
        let is_resend_due =
            is_alertmanager && evaluation.at.0.abs_diff(self.last_resend.0) >= RESEND_INTERVAL_MS;
        if is_resend_due {
            self.last_resend = evaluation.at;
        }

        let is_wanted = |update: &&AlertUpdate| {
            update.alert.severity >= settings.at_least && evaluation.sends(&update.alert)
        };
        for update in evaluation.firing.iter().filter(is_wanted) {
            let sent = self.sent.get(&update.alert.key);
            if is_resend_due || sent.is_none_or(|sent| update.alert.severity > sent.alert.severity) {
                self.sent.insert(update.alert.key.clone(), update.clone());
                self.outbox.push(update.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use config::node::Severity;

    use super::*;
    use crate::monitor::evaluator::testing::firing;
    use crate::monitor::notify::testing::settings;

    fn leader(firing: &[AlertUpdate]) -> Evaluation<'_> {
        Evaluation { firing, is_sender: true, has_quorum: true, at: UnixMs(2_000) }
    }

    fn follower(firing: &[AlertUpdate]) -> Evaluation<'_> {
        Evaluation { is_sender: false, ..leader(firing) }
    }

    /// Updates the queue, and takes what is then to be sent.
    fn send(queue: &mut Queue, format: AlertFormat, evaluation: &Evaluation<'_>) -> Vec<String> {
        queue.update(&settings(format), evaluation);
        let describe = |it: AlertUpdate| {
            format!("{} {:?}{}", it.alert.key, it.alert.severity, it.resolved.map_or("", |_| " resolved"))
        };
        queue.outbox.waiting.drain(..).map(describe).collect()
    }

    #[test]
    fn unsent_alerts_are_left_to_the_new_leader() {
        let mut queue = Queue::default();
        let alerts = [firing("a")];
        queue.update(&settings(AlertFormat::Json), &leader(&alerts));
        assert!(send(&mut queue, AlertFormat::Json, &follower(&alerts)).is_empty());
        assert_eq!(send(&mut queue, AlertFormat::Json, &leader(&alerts)), ["a Warning"]);
    }

    #[test]
    fn former_leader_resolves_the_alerts_that_it_sent_once_it_has_a_quorum() {
        let mut queue = Queue::default();
        send(&mut queue, AlertFormat::Json, &leader(&[firing("a")]));
        let partitioned = Evaluation { has_quorum: false, ..follower(&[]) };
        assert!(send(&mut queue, AlertFormat::Json, &partitioned).is_empty());
        assert_eq!(send(&mut queue, AlertFormat::Json, &follower(&[])), ["a Warning resolved"]);
        assert!(queue.sent.is_empty());
    }

    #[test]
    fn a_change_of_severity_resolves_the_old_labels_in_alertmanager() {
        let mut queue = Queue::default();
        let mut step = |severity| {
            let mut update = firing("a");
            update.alert.severity = severity;
            send(&mut queue, AlertFormat::Alertmanager, &leader(&[update]))
        };
        assert_eq!(step(Severity::Warning), ["a Warning"]);
        assert_eq!(step(Severity::Critical), ["a Warning resolved", "a Critical"]);
        assert!(step(Severity::Critical).is_empty());
        assert_eq!(step(Severity::Warning), ["a Critical resolved", "a Warning"]);
        assert_eq!(step(Severity::Info), ["a Warning resolved"]);
    }
}
