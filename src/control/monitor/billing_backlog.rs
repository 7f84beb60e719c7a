//! What keeps usage from reaching the billing system: periods that are over but not final, and undelivered
//! webhooks. Pure.
//!
//! It is sampled on a blocking thread together with the usage, so alert rules and metrics scrapes only read
//! the result.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use api::monitoring::{Alert, AlertRule};
use api::usage::UsageRow;
use config::ids::NodeName;
use config::node::Severity;
use config::units::show_duration;
use state::accounts::{AccountId, Accounts, Minute, UsageEvent};
use state::ids::Key;
use state::view::View;
use world::BootNs;

use crate::metrics::BillingDelays;

/// Nodes report a period, and a receiver gets its events, within seconds.
const DELAY_MAX: Duration = Duration::from_mins(10);
/// Keys that an alert names.
const NAMED_MAX: usize = 4;
/// Accounts whose undelivered events are timed.
const TIMED_MAX: usize = 1024;

#[derive(Clone, Debug, Default)]
pub struct BillingBacklog {
    /// Nodes that have not reported a period, with the time since its end.
    nodes: Vec<(NodeName, Duration)>,
    /// The oldest rows that wait for their key's own requests, with the time since their period's end.
    keys: Vec<(UsageRow, Duration)>,
    webhooks: PendingWebhooks,
}

#[derive(Clone, Debug, Default)]
struct PendingWebhooks {
    events: u64,
    /// Final rows that are older than `keep_periods`, and are kept only for their event.
    expiring: u64,
    /// When this node first saw an account's round of events.
    due_since: BTreeMap<(AccountId, u32), BootNs>,
    longest_wait: Duration,
}

impl PendingWebhooks {
    fn next(&self, accounts: &Accounts, now: BootNs) -> Self {
        let mut next = Self::default();
        let mut room = TIMED_MAX - self.due_since.len();

        for notice in accounts.pending_notices(None).filter(|notice| !notice.events.is_empty()) {
            let row = &notice.row;
            let has_expired =
                accounts.expired_until(row.id.key.limit).is_some_and(|it| row.bounds.has_ended_by(it));
            next.events += notice.events.len() as u64;
            if has_expired && notice.events.contains(&UsageEvent::Final) {
                next.expiring += 1;
            }

            // Events that were already due keep their start time. New ones are timed while there is room.
            let key = (row.id, notice.round);
            if let Some(&since) = self.due_since.get(&key) {
                next.due_since.insert(key, since);
                next.longest_wait = next.longest_wait.max(Duration::from_nanos(now.since(since)));
            } else if room > 0 {
                room -= 1;
                next.due_since.insert(key, now);
            }
        }
        next
    }

    fn alert(&self) -> Option<Alert> {
        if self.longest_wait < DELAY_MAX {
            return None;
        }

        let summary = format!(
            "Usage webhooks have been undelivered for over {}: {} pending",
            show_duration(DELAY_MAX),
            self.events
        );
        let mut alert = Alert::new(AlertRule::UsageWebhooks, "", Severity::Warning, &summary).with_detail(
            "Check that every node has a `usage_webhook`. The leader's log has the receiver's response",
        );

        if self.expiring > 0 {
            alert.severity = Severity::Critical;
            alert.details.push(format!(
                "Unannounced final rows that will be deleted: {}. Export them with \
                 `quorumgate usage --period all`, or raise `keep_periods`",
                self.expiring
            ));
        }
        Some(alert)
    }
}

impl BillingBacklog {
    /// The sample that follows this one. It visits all accounts, but builds rows only for those that are
    /// delayed.
    pub fn next(&self, view: &View, accounts: &Accounts, now: BootNs) -> Self {
        let minute = accounts.calendar().unwrap_or(0);
        let since = |end: Minute| Some(Duration::from_secs(u64::from(minute.checked_sub(end)?) * 60));

        // A row of a past period waits for a node's report or, once all nodes have reported, for its key's
        // open requests.
        let mut unsettled_ends = BTreeSet::new();
        let mut oldest = BTreeMap::new();
        for row in accounts.open_usage_where(None, |id| accounts.has_ended(id) && !accounts.is_final(id)) {
            let Some(end) = row.bounds.end() else { continue };
            if end > accounts.settled_until() {
                unsettled_ends.insert(end);
            } else {
                oldest.insert((end, row.id), row);
                if oldest.len() > NAMED_MAX {
                    oldest.pop_last();
                }
            }
        }

        let nodes = accounts.settled_by_node().filter_map(|(node, until)| {
            let end = first_unreported_end(accounts, until, &unsettled_ends)?;
            let member = view.members.iter().find(|member| member.raft_id == node)?;
            Some((member.name.clone(), since(end)?))
        });

        Self {
            nodes: nodes.collect(),
            keys: oldest.iter().filter_map(|((end, _), row)| Some((row.into(), since(*end)?))).collect(),
            webhooks: self.webhooks.next(accounts, now),
        }
    }

    pub fn delays(&self) -> BillingDelays {
        BillingDelays {
            by_node: self.nodes.iter().map(|(_, delay)| *delay).max().unwrap_or_default(),
            by_request: self.keys.first().map_or_default(|(_, delay)| *delay),
            pending_webhooks: self.webhooks.events,
            webhook_wait: self.webhooks.longest_wait,
        }
    }

    pub fn alerts(&self) -> impl Iterator<Item = Alert> {
        let nodes = self.nodes.iter().filter(|(_, delay)| *delay >= DELAY_MAX).map(|(node, delay)| {
            let summary =
                format!("{node} has not reported a quota period that ended {} ago", show_duration(*delay));
            Alert::new(AlertRule::PeriodOpen, node.as_str(), Severity::Warning, &summary)
                .with_detail("No bill of that period becomes final until it does")
                .with_detail(
                    "Start or reconnect the node. If it is gone for good, remove it from the cluster",
                )
        });
        nodes.chain(self.requests_alert()).chain(self.webhooks.alert())
    }

    fn requests_alert(&self) -> Option<Alert> {
        let summary = "Requests in progress keep the bills of their keys from becoming final";
        let mut alert = Alert::new(AlertRule::PeriodOpen, "", Severity::Warning, summary);
        for (UsageRow { key, quota, period, .. }, delay) in self.keys.iter().filter(|it| it.1 >= DELAY_MAX) {
            alert
                .details
                .push(format!("{key}: period {period} of quota {quota} ended {} ago", show_duration(*delay)));
        }
        if alert.details.is_empty() {
            return None;
        }

        let advice = "Wait for the requests, or restart the nodes that `quorumgate usage --period all` names";
        Some(alert.with_detail(advice))
    }
}

/// The end of the first period that a node has not reported, if it has reported those that end by `until`.
/// `row_ends` has the ends of the rows that wait for any node.
fn first_unreported_end(accounts: &Accounts, until: Minute, row_ends: &BTreeSet<Minute>) -> Option<Minute> {
    // The node may be the only one that knows of a period's usage, so periods without rows count too.
    let billed = accounts.active_quotas().filter(|(_, quota)| quota.records_usage());
    let keys = billed.map(|(limit, _)| Key { limit, tenant: 0, value: 0 });
    let calendar_ends = keys.filter_map(|key| accounts.bounds_at(key, until)?.end());

    let first_row_end = row_ends.range(until + 1..).next().copied();
    calendar_ends.chain(first_row_end).min()
}

#[cfg(test)]
mod tests {
    use state::accounts::{AccountCommand, ReportItem};

    use super::*;
    use crate::testing::TestCluster;

    const MONTHLY: &str =
        "quotas: {q: {key: tenant, limit: 100, period: month, notify_final: true, keep_periods: 1}}";

    fn alerts(cluster: &TestCluster) -> Vec<Alert> {
        BillingBacklog::default()
            .next(&cluster.view, cluster.accounts(), BootNs::default())
            .alerts()
            .collect()
    }

    #[test]
    fn a_node_that_has_not_reported_is_named_even_without_rows() {
        let mut cluster = TestCluster::new(MONTHLY);
        cluster.advance("2026-01-31");
        assert_eq!(alerts(&cluster), []);
        cluster.advance("2026-02-01");
        assert_eq!(alerts(&cluster)[0].summary, "node-1 has not reported a quota period that ended 12h ago");
        cluster.report(Vec::new());
        assert_eq!(alerts(&cluster), []);
    }

    #[test]
    fn a_key_with_a_long_request_is_named() {
        let mut cluster = TestCluster::new(MONTHLY);
        cluster.spend("acme", 1, 0);
        let slow = cluster.spend("slow", 0, 5);
        cluster.advance("2026-02-01");
        cluster.report(Vec::new());
        let details = alerts(&cluster).remove(0).details;
        assert_eq!(details[..details.len() - 1], ["slow: period 2026-01-01 of quota q ended 12h ago"]);
        cluster.report(vec![ReportItem::empty(slow)]);
        assert_eq!(alerts(&cluster), []);
    }

    #[test]
    fn an_undelivered_event_is_a_warning_and_critical_before_its_row_is_deleted() {
        let mut cluster = TestCluster::new(MONTHLY);
        cluster.spend("acme", 1, 0);
        let mut pending = PendingWebhooks::default();
        let mut now = BootNs::default();
        for (date, severity) in [
            ("2026-02-01", None),
            ("2026-02-02", Some(Severity::Warning)),
            ("2026-03-01", Some(Severity::Critical)),
        ] {
            cluster.advance(date);
            cluster.report(Vec::new());
            now = now.plus(DELAY_MAX);
            pending = pending.next(cluster.accounts(), now);
            assert_eq!(pending.alert().map(|alert| alert.severity), severity, "{date}");
        }
        let marks = cluster.accounts().pending_notices(None).filter_map(|it| it.delivered(1)).collect();
        cluster.send(AccountCommand::MarkDelivered(marks));
        assert_eq!(pending.next(cluster.accounts(), now).alert(), None);
    }
}
