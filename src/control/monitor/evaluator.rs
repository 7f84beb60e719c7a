//! The monitor loop: evaluates the alert rules every five seconds, debounces the results, records them in the
//! timeline and hands them to the alert receivers.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use api::monitoring::{Alert, EventKind};
use futures_util::future::{join_all, join3};
use gateway_io::outbound::HttpClient;
use parking_lot::Mutex;
use state::view::View;
use world::{BoxFuture, UnixMs};

use super::notify::{Evaluation, Receiver};
use super::{Monitor, alert_rules};

const EVALUATION_INTERVAL: Duration = Duration::from_secs(5);
/// Consecutive evaluations in which a condition must hold before its alert fires.
const FIRE_AFTER: u32 = 2;
/// Consecutive evaluations in which it must not hold before the alert is resolved.
const RESOLVE_AFTER: u32 = 3;

/// An alert that is firing or has been resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlertUpdate {
    pub alert: Alert,
    /// When its condition was first observed.
    pub since: UnixMs,
    pub resolved: Option<UnixMs>,
    /// `None` in the timeline, and before the node has joined a cluster.
    pub cluster_id: Option<u128>,
}

/// Evaluates the alert rules and delivers notifications.
pub struct Evaluator {
    monitor: Arc<Monitor>,
    receivers: Vec<Receiver>,
    caller: HttpClient,
    debouncer: Mutex<Debouncer>,
}

impl Evaluator {
    /// `folder` is the base of relative file names in the receivers' settings.
    pub fn new(monitor: Arc<Monitor>, receivers: Vec<Receiver>, folder: PathBuf) -> Self {
        let caller = HttpClient { world: monitor.node.world.clone(), folder };
        Self { monitor, receivers, caller, debouncer: Mutex::default() }
    }

    /// Runs until dropped. Firing alerts and queued notifications are kept in `self`, so they survive a
    /// restart of this future.
    pub fn run(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let deliveries = join_all(self.receivers.iter().map(|receiver| receiver.deliver(&self.caller)));
            join3(self.watch(), deliveries, self.monitor.find_unsafe_settings()).await;
        })
    }

    async fn watch(&self) {
        let clock = &self.monitor.node.world.clock;
        let mut views = self.monitor.node.replica.views();
        // This node did not observe the election of the current term.
        let mut recorded_term = views.borrow().term;
        let mut tick = Box::pin(clock.sleep(EVALUATION_INTERVAL));

        loop {
            tokio::select! {
                biased;
                // The sender lives as long as the replica.
                Ok(()) = views.changed() => {
                    let view = views.borrow_and_update().clone();
                    if view.term != recorded_term && let Some(node) = leader_name(&view) {
                        recorded_term = view.term;
                        let elected = EventKind::LeaderElected { node, term: view.term };
                        self.monitor.timeline.record(elected, clock.wall());
                    }
                }
                () = &mut tick => {
                    tick = Box::pin(clock.sleep(EVALUATION_INTERVAL));
                    self.evaluate().await;
                }
            }
        }
    }

    async fn evaluate(&self) {
        let monitor = &self.monitor;
        let snapshot = monitor.snapshot().await;
        let name = monitor.node.name.as_str();
        let now = monitor.node.world.clock.wall();
        let view = monitor.node.replica.view();
        let has_quorum = monitor.quorum().is_held();
        let mut debouncer = self.debouncer.lock();
        for update in debouncer.observe(alert_rules::evaluate(&snapshot), now) {
            monitor.timeline.record_alert(&update, (!has_quorum).then_some(name));
        }
        // Without a quorum, the reachable voter with the lowest name reports that. It sends no other alert,
        // because it may be the one that is partitioned.
        let reachable = snapshot.nodes.iter().filter(|node| !node.is_unreachable() && !node.non_voter);
        let is_first = reachable.map(|node| node.name.as_str()).min() == Some(name);
        let is_sender = if has_quorum { view.is_leader } else { is_first };
        let firing = debouncer.firing(view.cluster_id);
        let evaluation = Evaluation { firing: &firing, is_sender, has_quorum, at: now };
        self.receivers.iter().for_each(|receiver| receiver.update(&evaluation));
    }
}

fn leader_name(view: &View) -> Option<String> {
    let leader = view.members.iter().find(|member| Some(member.raft_id) == view.leader);
    leader.map(|member| member.name.to_string())
}

/// Suppresses flapping alerts. Keyed by [`Alert::key`].
#[derive(Debug, Default)]
struct Debouncer(BTreeMap<String, TrackedAlert>);

#[derive(Debug)]
struct TrackedAlert {
    alert: Alert,
    since: UnixMs,
    /// Evaluations in which the condition held.
    hits: u32,
    /// Evaluations since it last held.
    misses: u32,
}

impl TrackedAlert {
    fn is_firing(&self) -> bool {
        self.hits >= FIRE_AFTER
    }

    fn update(&self, resolved: Option<UnixMs>) -> AlertUpdate {
        AlertUpdate { alert: self.alert.clone(), since: self.since, resolved, cluster_id: None }
    }
}

impl Debouncer {
    /// Takes the result of one evaluation. Returns the alerts that start to fire, escalate or are resolved.
    fn observe(&mut self, alerts: Vec<Alert>, now: UnixMs) -> Vec<AlertUpdate> {
        let mut updates = Vec::new();
        // Every alert counts as absent, until the next loop finds it in this evaluation.
        for tracked in self.0.values_mut() {
            tracked.misses += 1;
        }

        for alert in alerts {
            // A fading alert keeps firing, but does not start to.
            if alert.is_fading && !self.0.get(&alert.key).is_some_and(TrackedAlert::is_firing) {
                continue;
            }

            let new = || TrackedAlert { alert: alert.clone(), since: now, hits: 0, misses: 0 };
            let tracked = self.0.entry(alert.key.clone()).or_insert_with(new);
            tracked.hits = tracked.hits.saturating_add(1);
            tracked.misses = 0;
            let has_escalated = tracked.hits > FIRE_AFTER && alert.severity > tracked.alert.severity;
            tracked.alert = alert;
            if tracked.hits == FIRE_AFTER || has_escalated {
                updates.push(tracked.update(None));
            }
        }

        self.0.retain(|_, tracked| {
            if !tracked.is_firing() {
                return tracked.misses == 0;
            }
            if tracked.misses == RESOLVE_AFTER {
                updates.push(tracked.update(Some(now)));
            }
            tracked.misses < RESOLVE_AFTER
        });
        updates
    }

    fn firing(&self, cluster_id: Option<u128>) -> Vec<AlertUpdate> {
        let firing = self.0.values().filter(|tracked| tracked.is_firing());
        firing.map(|tracked| AlertUpdate { cluster_id, ..tracked.update(None) }).collect()
    }
}

#[cfg(test)]
pub(super) mod testing {
    use config::node::Severity;

    use super::*;

    pub fn warning(key: &str) -> Alert {
        let summary = format!("{key} <fails>");
        Alert {
            key: key.to_owned(),
            kind: key.to_owned(),
            severity: Severity::Warning,
            summary,
            details: Vec::new(),
            is_fading: false,
        }
    }

    pub fn firing(key: &str) -> AlertUpdate {
        AlertUpdate { alert: warning(key), since: UnixMs(1_000), resolved: None, cluster_id: None }
    }
}

#[cfg(test)]
mod tests {
    use config::node::Severity;

    use super::testing::warning;
    use super::*;

    /// Runs one evaluation for each element of `rounds`. Returns the round and the kind of each update.
    fn updates(rounds: &[Option<&Alert>]) -> Vec<(u64, &'static str)> {
        let mut debouncer = Debouncer::default();
        let mut updates = Vec::new();
        for (round, alert) in (0..).zip(rounds) {
            for update in debouncer.observe(alert.cloned().into_iter().collect(), UnixMs(round * 1_000)) {
                updates.push((round, update.resolved.map_or("firing", |_| "resolved")));
            }
        }
        updates
    }

    #[test]
    fn flapping_is_suppressed_and_an_alert_fires_and_resolves_once() {
        let alert = warning("a");
        let on = Some(&alert);
        let rounds = [on, None, on, on, on, None, on, None, None, None, None];
        assert_eq!(updates(&rounds), [(3, "firing"), (9, "resolved")]);
    }

    #[test]
    fn alert_fires_again_when_it_escalates() {
        let alert = warning("a");
        let critical = Alert { severity: Severity::Critical, ..warning("a") };
        assert_eq!(
            updates(&[&alert, &alert, &critical, &critical].map(Some)),
            [(1, "firing"), (2, "firing")]
        );
    }

    #[test]
    fn fading_alert_keeps_firing_but_does_not_start() {
        let alert = warning("a");
        let fading = Alert { is_fading: true, ..warning("a") };
        let rounds = [vec![Some(&fading); 2], vec![Some(&alert); 2], vec![Some(&fading); 14]].concat();
        assert_eq!(updates(&rounds), [(3, "firing")]);
    }
}
