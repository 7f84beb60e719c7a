//! The alerts for a large step of the calendar, and for a calendar that is ahead of the clocks.

use std::time::Duration;

use config::node::Severity;
use config::units::show_duration;
use state::accounts::Accounts;
use state::calendar::start_of;

use api::calendar::CalendarJump;
use api::monitoring::{Alert, AlertRule, NodeOverview};

/// The last step of more than an hour, while it keeps old periods from expiring.
pub fn recent_jump(accounts: &Accounts) -> Option<CalendarJump> {
    let jump = accounts.last_jump()?;
    Some(CalendarJump { from_ms: start_of(jump.from).0, to_ms: start_of(jump.to).0 })
}

pub(super) fn alert(jump: CalendarJump) -> Alert {
    let step = show_duration(Duration::from_millis(jump.to_ms.saturating_sub(jump.from_ms)));
    let summary = format!("The quota calendar jumped ahead by {step}");
    Alert::new(AlertRule::CalendarJump, "", Severity::Warning, &summary)
        .with_detail("This is expected if the cluster was down for that long, or was restored from a backup")
        .with_detail(
            "Otherwise most of the voters' clocks were wrong. Correct them, and run \
             `quorumgate cluster calendar --set-back` within a day, before the usage of earlier periods \
             expires",
        )
}

/// The calendar counts minutes, so a small correction of the clocks can leave it one minute ahead.
pub(super) fn ahead_alert(nodes: &[NodeOverview]) -> Option<Alert> {
    let ahead_s = nodes.iter().filter_map(|node| node.state.machine.calendar_ahead_s).max();
    let ahead = show_duration(Duration::from_secs(ahead_s.filter(|seconds| *seconds > 60)?));
    let summary = format!("The quota calendar is {ahead} ahead of the voters' clocks");
    let alert = Alert::new(AlertRule::CalendarAhead, "", Severity::Warning, &summary)
        .with_detail(
            "No quota period ends until the clocks catch up, and usage may be booked in a future period",
        )
        .with_detail("If the clocks are correct, run `quorumgate cluster calendar --set-back`");
    Some(alert)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::alert_rules::{ClusterSnapshot, evaluate};

    #[test]
    fn a_jump_raises_an_alert_with_its_size_and_the_remedy() {
        assert_eq!(evaluate(&ClusterSnapshot::default()), []);
        let calendar_jump = Some(CalendarJump { from_ms: 60_000, to_ms: 60_000 + 2 * 3_600_000 });
        let alerts = evaluate(&ClusterSnapshot { calendar_jump, ..ClusterSnapshot::default() });
        let [alert] = alerts.as_slice() else { panic!("{alerts:?}") };
        assert_eq!(alert.key, "calendar-jump");
        assert_eq!(alert.summary, "The quota calendar jumped ahead by 2h");
        assert!(alert.details.iter().any(|detail| detail.contains("--set-back")), "{alert:?}");
    }
}
