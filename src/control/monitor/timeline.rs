//! The event timeline of the last 24 hours: node starts, leader elections and alerts.
//!
//! Each node records what it observed, in memory. A query merges the timelines of all nodes, so an event
//! survives the restart of any one of them.

use std::collections::{BTreeSet, VecDeque};

use api::monitoring::{AlertRule, EventKind, Events, EventsQuery, RevisionSummary, TimelineEvent};
use parking_lot::Mutex;
use state::view::View;
use world::UnixMs;

use super::Monitor;
use super::evaluator::AlertUpdate;
use super::fan_out::MonitorQuery;

const RETENTION_MS: u64 = 24 * 3_600_000;
const EVENTS_MAX: usize = 2_000;
/// Observations of one alert that are at most this far apart are the same occurrence.
const MERGE_WINDOW_MS: u64 = 30_000;

/// The events that this node has observed.
#[derive(Debug, Default)]
pub struct Timeline(Mutex<VecDeque<TimelineEvent>>);

impl Timeline {
    /// Records an event without a duration.
    pub fn record(&self, kind: EventKind, now: UnixMs) {
        self.push(TimelineEvent { at_ms: now.0, resolved_ms: None, isolated_observer: None, kind });
    }

    /// Records that an alert fires or is resolved. `isolated_observer` is this node's name if it has no
    /// quorum.
    pub fn record_alert(&self, update: &AlertUpdate, isolated_observer: Option<&str>) {
        let kind = EventKind::Alert(update.alert.clone());
        let resolved_ms = update.resolved.map(|at| at.0);
        {
            let mut events = self.0.lock();
            let last = events.iter_mut().rev().find(|event| is_alert(event, &update.alert.key));
            if let Some(firing) = last.filter(|event| event.resolved_ms.is_none()) {
                firing.resolved_ms = resolved_ms;
                // A resolved alert keeps the text of its highest severity.
                if resolved_ms.is_none() {
                    firing.kind = kind;
                }
                return;
            }
        }
        let isolated_observer = isolated_observer.map(str::to_owned);
        self.push(TimelineEvent { at_ms: update.since.0, resolved_ms, isolated_observer, kind });
    }

    fn push(&self, event: TimelineEvent) {
        let mut events = self.0.lock();
        events.retain(|old| is_firing(old) || event.at_ms.saturating_sub(old.at_ms) <= RETENTION_MS);
        while events.len() >= EVENTS_MAX {
            events.pop_front();
        }
        events.push_back(event);
    }

    /// The events that overlap a time range.
    pub fn read(&self, from_ms: u64, to_ms: u64) -> Vec<TimelineEvent> {
        let reaches_range = |event: &TimelineEvent| match event.kind {
            EventKind::Alert(_) => event.resolved_ms.is_none_or(|resolved| resolved >= from_ms),
            _ => event.at_ms >= from_ms,
        };
        self.0.lock().iter().filter(|event| event.at_ms <= to_ms && reaches_range(event)).cloned().collect()
    }
}

impl Monitor {
    /// The events of this node that overlap a time range.
    pub(super) fn local_events(&self, from_ms: u64, to_ms: u64) -> Vec<TimelineEvent> {
        [self.timeline.read(from_ms, to_ms), self.outage_events(from_ms, to_ms)].concat()
    }

    /// The merged timeline of all members, with the configuration revisions of the same time range.
    pub async fn events(&self, query: EventsQuery) -> Events {
        let from_ms = query.from_ms.0;
        let to_ms = query.to_ms.map_or(self.node.world.clock.wall().0, |to| to.0);
        let view = self.node.replica.view();

        let mut events = Vec::new();
        let mut unreachable = Vec::new();
        let local = self.local_events(from_ms, to_ms);
        for (node, response) in self.fan_out(&MonitorQuery::Events { from_ms, to_ms }, local).await {
            match response {
                Ok(observed) => events.extend(observed),
                Err(_) => unreachable.push(node),
            }
        }

        // Non-voters evaluate no alerts, so no incident is missing without them.
        let voters = view.members.iter().filter(|member| !member.raft_id.is_non_voter());
        unreachable.retain(|node| voters.clone().any(|member| member.name.as_str() == node));

        let applied_ms = |revision: &RevisionSummary| revision.at_ms.unwrap_or(0);
        Events {
            from_ms,
            to_ms,
            nodes: voters.map(|member| member.name.to_string()).collect(),
            unreachable,
            events: merge(events),
            revision_before: revision_summaries(&view).rfind(|revision| applied_ms(revision) < from_ms),
            revisions: revision_summaries(&view)
                .filter(|revision| (from_ms..=to_ms).contains(&applied_ms(revision)))
                .collect(),
        }
    }
}

/// The stored revisions, oldest first.
pub fn revision_summaries(view: &View) -> impl DoubleEndedIterator<Item = RevisionSummary> {
    view.history.iter().map(RevisionSummary::from)
}

fn is_firing(event: &TimelineEvent) -> bool {
    matches!(event.kind, EventKind::Alert(_)) && event.resolved_ms.is_none()
}

fn is_alert(event: &TimelineEvent, key: &str) -> bool {
    matches!(&event.kind, EventKind::Alert(alert) if alert.key == key)
}

/// The last time at which another observation of the same alert may start.
fn merge_until_ms(event: &TimelineEvent) -> u64 {
    event.resolved_ms.unwrap_or(u64::MAX).saturating_add(MERGE_WINDOW_MS)
}

/// A partitioned node sees all others as unreachable. Drops its alerts for as long as the majority saw it as
/// unreachable.
fn without_partition_artifacts(events: Vec<TimelineEvent>) -> Vec<TimelineEvent> {
    let (confirmed, mut isolated): (Vec<_>, Vec<_>) =
        events.into_iter().partition(|event| event.isolated_observer.is_none());
    isolated.retain(|event| {
        let observer = event.isolated_observer.as_deref().unwrap_or_default();
        let key = format!("{}/{observer}", AlertRule::NodeUnreachable);
        let overlaps = |other: &TimelineEvent| {
            other.at_ms <= merge_until_ms(event) && event.at_ms <= merge_until_ms(other)
        };
        !confirmed.iter().any(|other| is_alert(other, &key) && overlaps(other))
    });
    [confirmed, isolated].concat()
}

/// Sorts the events of several nodes by time, and removes duplicates.
fn merge(events: Vec<TimelineEvent>) -> Vec<TimelineEvent> {
    let mut events = without_partition_artifacts(events);
    events.sort_by_key(|event| event.at_ms);

    let mut merged = Vec::<TimelineEvent>::new();
    let mut terms = BTreeSet::new();
    for event in events {
        match &event.kind {
            EventKind::NodeStarted { .. } | EventKind::ServedWithoutQuorum { .. } => merged.push(event),
            EventKind::LeaderElected { term, .. } => {
                if terms.insert(*term) {
                    merged.push(event);
                }
            }
            EventKind::Alert(alert) => {
                let last = merged.iter_mut().rev().find(|earlier| is_alert(earlier, &alert.key));
                match last.filter(|earlier| event.at_ms <= merge_until_ms(earlier)) {
                    Some(earlier) => earlier.resolved_ms = earlier.resolved_ms.max(event.resolved_ms),
                    None => merged.push(event),
                }
            }
            EventKind::Unknown => {}
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::monitor::evaluator::testing::{firing, warning};

    #[test]
    fn alert_is_one_event_from_firing_to_resolution() {
        let timeline = Timeline::default();
        for (since, resolved) in [(1_000, None), (1_000, Some(9_000)), (20_000, None)] {
            let update = AlertUpdate { since: UnixMs(since), resolved: resolved.map(UnixMs), ..firing("a") };
            timeline.record_alert(&update, None);
        }
        let times = |from, to| -> Vec<(u64, Option<u64>)> {
            timeline.read(from, to).iter().map(|event| (event.at_ms, event.resolved_ms)).collect()
        };
        assert_eq!(times(0, 50_000), [(1_000, Some(9_000)), (20_000, None)]);
        assert_eq!(times(10_000, 50_000), [(20_000, None)]);
        assert_eq!(times(2_000, 15_000), [(1_000, Some(9_000))]);
    }

    fn event(at_ms: u64, resolved_ms: Option<u64>, kind: EventKind) -> TimelineEvent {
        TimelineEvent { at_ms, resolved_ms, isolated_observer: None, kind }
    }

    fn alert(key: &str) -> EventKind {
        EventKind::Alert(warning(key))
    }

    fn elected(term: u64) -> EventKind {
        EventKind::LeaderElected { node: "node-2".to_owned(), term }
    }

    #[test]
    fn merge_removes_duplicate_observations() {
        let merged = merge(vec![
            event(5_000, Some(40_000), alert("a")),
            event(9_000, Some(45_000), alert("a")),
            event(90_000, None, alert("a")),
            event(4_010, None, elected(2)),
            event(4_000, None, elected(2)),
            event(4_500, None, elected(3)),
        ]);
        let times: Vec<_> = merged.iter().map(|event| (event.at_ms, event.resolved_ms)).collect();
        assert_eq!(times, [(4_000, None), (4_500, None), (5_000, Some(45_000)), (90_000, None)]);
    }

    #[test]
    fn majority_overrides_the_alerts_of_a_partitioned_node() {
        let isolated = |key| TimelineEvent {
            isolated_observer: Some("c".to_owned()),
            ..event(50_000, Some(80_000), alert(key))
        };
        let majority = event(52_000, Some(81_000), alert("node-silent/c"));
        assert_eq!(merge(vec![majority, isolated("node-silent/a"), isolated("no-quorum")]).len(), 1);
        assert_eq!(merge(vec![isolated("node-silent/a"), isolated("no-quorum")]).len(), 2);
    }

    #[test]
    fn events_keep_their_released_encoding() {
        let started = EventKind::NodeStarted { node: "node-1".to_owned() };
        let events = vec![event(1, None, started), event(2, None, elected(3)), event(4, Some(5), alert("a"))];
        let released = json!([
            {"at_ms": 1, "ended_ms": null, "alone": null, "kind": "started", "node": "node-1"},
            {"at_ms": 2, "ended_ms": null, "alone": null, "kind": "leads", "node": "node-2", "term": 3},
            {"at_ms": 4, "ended_ms": 5, "alone": null, "kind": "trouble", "key": "a", "severity": "warning",
                "what": "a <fails>", "details": []},
        ]);
        assert_eq!(serde_json::to_value(&events).expect("JSON"), released);
        let decoded: Vec<TimelineEvent> = serde_json::from_value(released.clone()).expect("events");
        assert_eq!(serde_json::to_value(decoded).expect("JSON"), released);
    }
}
