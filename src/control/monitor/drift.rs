//! Configuration drift: the active revision differs from the files that `apply --watch --report-drift` reads.
//!
//! Only that command can see the files, so it reports their content ID to its node. A report expires, so the
//! alert ends with the command.

use std::time::Duration;

use api::config::{ConfigDrift, SourceReport};
use api::monitoring::{Alert, AlertRule, NodeOverview};
use config::node::Severity;
use state::ids::Revision;
use world::BootNs;

/// New files may wait this long, as for a rolling restart that brings their secrets.
const APPLY_WITHIN: Duration = Duration::from_mins(5);

#[derive(Debug, Default)]
pub struct DriftTracker {
    /// Too expensive to compute for each report.
    pub content_ids: Option<ContentIds>,
    observed: Option<Observation>,
}

/// The arguments of [`DriftTracker::observe`] at one revision.
#[derive(Clone, Debug)]
pub struct ContentIds {
    pub revision: Revision,
    pub applied: Option<String>,
    pub active: Option<String>,
}

#[derive(Clone, Copy, Debug)]
struct Observation {
    drift: ConfigDrift,
    since: BootNs,
    expires: BootNs,
}

impl DriftTracker {
    /// `active` and `applied` are the content IDs of the active revision and of the last
    /// `apply --if-changed`.
    pub fn observe(
        &mut self,
        report: &SourceReport,
        active: Option<&str>,
        applied: Option<&str>,
        now: BootNs,
    ) {
        let drift = match report.content_id.as_deref() {
            None => Some(ConfigDrift::Invalid),
            files if files == active => None,
            files if files == applied => Some(ConfigDrift::Overridden),
            _ => Some(ConfigDrift::NotApplied),
        };
        let ongoing = self.observed.filter(|last| Some(last.drift) == drift && now < last.expires);
        let since = ongoing.map_or(now, |last| last.since);
        let expires = now.plus(Duration::from_secs(report.valid_for_s.into()));
        self.observed = drift.map(|drift| Observation { drift, since, expires });
    }

    pub fn current(&self, now: BootNs) -> Option<ConfigDrift> {
        let Observation { drift, since, expires } = self.observed?;
        let is_pending = drift == ConfigDrift::NotApplied && now < since.plus(APPLY_WITHIN);
        (now < expires && !is_pending).then_some(drift)
    }
}

pub(super) fn alert(nodes: &[NodeOverview]) -> Option<Alert> {
    let (node, drift) = nodes.iter().find_map(|node| Some((&node.name, node.state.config_drift?)))?;
    let detail = match drift {
        ConfigDrift::Invalid => format!("The files are invalid; see the output of `apply --watch` on {node}"),
        ConfigDrift::NotApplied => {
            format!("The files were not applied; see the output of `apply --watch` on {node}")
        }
        ConfigDrift::Overridden => {
            "`quorumgate history` shows a later change or rollback, which the next change of the files will \
             undo"
                .to_owned()
        }
    };
    let summary = "The active revision differs from the deployed configuration files";
    Some(Alert::new(AlertRule::ConfigDrift, "", Severity::Warning, summary).with_detail(detail))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_files_get_time_to_be_applied_and_a_report_expires() {
        let at = |second| BootNs(0).plus(Duration::from_secs(second));
        let mut tracker = DriftTracker::default();
        for (second, files, expected) in [
            (0, Some("active"), None),
            (1, Some("applied"), Some(ConfigDrift::Overridden)),
            (2, Some("new"), None),
            (200, Some("new"), None),
            (302, Some("new"), Some(ConfigDrift::NotApplied)),
            (303, None, Some(ConfigDrift::Invalid)),
        ] {
            let report = SourceReport { content_id: files.map(str::to_owned), valid_for_s: 200 };
            tracker.observe(&report, Some("active"), Some("applied"), at(second));
            assert_eq!(tracker.current(at(second)), expected, "{second}");
        }
        assert_eq!(tracker.current(at(503)), None);
    }
}
