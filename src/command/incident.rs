//! `quorumgate incident`: the cluster's timeline for a time range, as text, as an HTML report, or as a
//! simulation plan.

mod report;
mod sim_plan;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use api::monitoring::{
    EVENTS, EventKind, Events, EventsQuery, FAILED_REQUESTS, QueryTimeMs, RequestsQuery, RevisionSummary,
    TimelineEvent,
};
use config::node::Severity;
use config::printable;
use config::units::UnixS;

use super::client::{self, AdminArgs, READ_TIMEOUT};
use super::print::{self, Format};
use super::revisions;
use crate::command::error::{CommandError, CommandFailure};

#[derive(Debug, clap::Args)]
pub struct Incident {
    /// Start of the time range: a duration before now, such as `40min`, or a time such as
    /// `2026-12-24T03:10:00Z`.
    #[arg(long, default_value = "1h", value_name = "TIME")]
    from: String,
    /// End of the time range, in the same format. Default: now.
    #[arg(long, value_name = "TIME")]
    to: Option<String>,
    /// Write an HTML incident report to FILE.
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Write a simulation plan that reproduces the incident to FILE.
    #[arg(long, value_name = "FILE")]
    sim_plan: Option<PathBuf>,
    #[command(flatten)]
    admin: AdminArgs,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum TimeRangeError {
    #[error(
        "{text:?} is not a time. Use a duration before now, such as 40min, or a time such as \
         2026-12-24T03:10:00Z."
    )]
    InvalidTime { text: String },
    #[error("--from ({from}) must be earlier than --to ({to}).")]
    Empty { from: String, to: String },
}

impl CommandFailure for TimeRangeError {}

impl Incident {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        let admin = self.admin.address;
        let query = self.time_range(gateway_io::os::real().clock.wall().0)?;
        let reply = client::send(admin, &EVENTS.with_query(&query), READ_TIMEOUT).await?;
        let events = &reply.value;
        if !events.unreachable.is_empty() {
            print::step(format, &missing_nodes(events))?;
        }
        client::print_reply(format, &reply, |_| render(events))?;
        if let Some(file) = &self.html {
            let failed =
                client::send(admin, &FAILED_REQUESTS.with_query(&RequestsQuery::default()), READ_TIMEOUT)
                    .await?;
            write(format, file, &report::render(events, &failed.value.requests))?;
        }
        if let Some(file) = &self.sim_plan {
            let mut configs = Vec::new();
            for revision in events.revision_before.iter().chain(&events.revisions) {
                configs.push(revisions::fetch_yaml(admin, Some(revision.revision)).await?);
            }
            write(format, file, &sim_plan::render(events, &configs))?;
        }
        Ok(ExitCode::SUCCESS)
    }

    fn time_range(&self, now_ms: u64) -> Result<EventsQuery, TimeRangeError> {
        let from_ms = parse_time(&self.from, now_ms)?;
        let to_ms = self.to.as_deref().map_or(Ok(now_ms), |to| parse_time(to, now_ms))?;
        if from_ms >= to_ms {
            let to = self.to.as_deref().unwrap_or("now").to_owned();
            return Err(TimeRangeError::Empty { from: self.from.clone(), to });
        }
        Ok(EventsQuery { from_ms: QueryTimeMs(from_ms), to_ms: Some(QueryTimeMs(to_ms)) })
    }
}

/// Returns Unix milliseconds.
fn parse_time(text: &str, now_ms: u64) -> Result<u64, TimeRangeError> {
    if let Ok(time) = UnixS::parse(text) {
        return Ok(u64::from(time) * 1_000);
    }
    let ago = if text == "0s" { Ok(Duration::ZERO) } else { config::units::parse_duration(text) };
    let ago = ago.map_err(|_| TimeRangeError::InvalidTime { text: text.to_owned() })?;
    Ok(now_ms.saturating_sub(ago.as_millis() as u64))
}

fn write(format: Format, file: &Path, content: &str) -> Result<(), CommandError> {
    std::fs::write(file, content).map_err(CommandError::io(format!("write {}", file.display())))?;
    print::step(format, &format!("Wrote {}", file.display()))?;
    Ok(())
}

fn missing_nodes(events: &Events) -> String {
    format!("Events that only unreachable nodes recorded are missing: {}", events.unreachable.join(", "))
}

fn render(events: &Events) -> String {
    match timeline(events).as_slice() {
        [] => "No events in this time range. Nodes keep events in memory for 24 hours, and lose them on \
               restart.\n"
            .to_owned(),
        lines => lines.iter().map(|line| format!("{}  {}\n", time_of_day(line.at_ms), line.text)).collect(),
    }
}

/// `HH:MM:SS` in UTC.
fn time_of_day(unix_ms: u64) -> String {
    config::date::utc(unix_ms).map_or_default(|at| at.strftime("%H:%M:%S").to_string())
}

#[derive(Debug)]
struct TimelineLine {
    at_ms: u64,
    severity: Severity,
    /// One line, with control characters escaped.
    text: String,
}

impl TimelineLine {
    fn new(at_ms: u64, severity: Severity, text: &str) -> Self {
        Self { at_ms, severity, text: printable::line(text).into_owned() }
    }

    fn of_event(event: &TimelineEvent) -> Option<Self> {
        let duration = match event.resolved_ms.map(|resolved| resolved.saturating_sub(event.at_ms) / 1_000) {
            Some(seconds @ 0..120) => format!("{seconds} s"),
            Some(seconds) => format!("{} min", seconds / 60),
            None => "ongoing".to_owned(),
        };

        let (severity, text) = match &event.kind {
            EventKind::NodeStarted { node } => (Severity::Info, format!("{node} started")),
            EventKind::LeaderElected { node, term } => {
                (Severity::Info, format!("{node} was elected leader (term {term})"))
            }
            EventKind::Alert(alert) => (alert.severity, format!("{} ({duration})", alert.summary)),
            EventKind::ServedWithoutQuorum { node, admitted, local_shares } => {
                let mut text = format!("{node} admitted {admitted} requests without a quorum ({duration})");
                let shares =
                    Vec::from_iter(local_shares.iter().map(|(quota, count)| format!("{quota} {count}")));
                if !shares.is_empty() {
                    text += &format!("; from local shares: {}", shares.join(", "));
                }
                (Severity::Warning, text)
            }
            EventKind::Unknown => return None,
        };
        Some(Self::new(event.at_ms, severity, &text))
    }

    fn of_revision(revision: &RevisionSummary) -> Self {
        let mut text = format!("Revision {} applied", revision.revision);
        for (prefix, value) in [(" by ", &revision.by), (": ", &revision.message)] {
            if let Some(value) = value.as_ref().filter(|value| !value.is_empty()) {
                text += &format!("{prefix}{value}");
            }
        }
        Self::new(revision.at_ms.unwrap_or(0), Severity::Info, &text)
    }
}

/// Events and revisions, oldest first.
fn timeline(events: &Events) -> Vec<TimelineLine> {
    let mut lines: Vec<_> = events.events.iter().filter_map(TimelineLine::of_event).collect();
    lines.extend(events.revisions.iter().map(TimelineLine::of_revision));
    lines.sort_by_key(|line| line.at_ms);
    lines
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    pub fn events() -> Events {
        let alert = |key: &str, severity: &str, at_ms: u64, ended_ms: u64| {
            json!({
                "kind": "trouble", "key": key, "severity": severity, "what": format!("{key} <is> wrong"),
                "details": [], "at_ms": at_ms, "ended_ms": ended_ms,
            })
        };
        let events = json!({
            "from_ms": 0, "to_ms": 600_000, "nodes": ["a", "b", "c"], "silent": ["c"],
            "events": [
                {"kind": "leads", "node": "a", "term": 1, "at_ms": 55_000, "ended_ms": null},
                {"kind": "leads", "node": "b", "term": 2, "at_ms": 60_300, "ended_ms": null},
                alert("node-silent/a", "warning", 64_000, 95_000),
                {"kind": "started", "node": "a", "at_ms": 80_000, "ended_ms": null},
                {"kind": "of-a-later-version", "at_ms": 90_000, "ended_ms": null},
                alert("upstream/shop", "critical", 100_000, 110_000),
                alert("tenant/acme", "info", 105_000, 200_000),
            ],
            "revision_before": {"revision": 3, "at_ms": 0},
            "revisions": [{"revision": 4, "at_ms": 120_000, "by": "anna", "message": "two\nlines"}],
        });
        serde_json::from_value(events).expect("events")
    }

    #[test]
    fn timeline_is_chronological_with_one_line_per_event() {
        let expected = "\
00:00:55  a was elected leader (term 1)
00:01:00  b was elected leader (term 2)
00:01:04  node-silent/a <is> wrong (31 s)
00:01:20  a started
00:01:40  upstream/shop <is> wrong (10 s)
00:01:45  tenant/acme <is> wrong (95 s)
00:02:00  Revision 4 applied by anna: ";
        assert_eq!(render(&events()), format!("{expected}{}\n", printable::line("two\nlines")));
    }

    #[test]
    fn time_is_a_date_or_a_duration_before_now() {
        assert_eq!(parse_time("1970-01-01T00:01:00Z", 0), Ok(60_000));
        assert_eq!(parse_time("40min", 3_600_000), Ok(1_200_000));
        assert!(parse_time("yesterday", 0).is_err_and(|error| error.to_string().contains("40min")));
    }
}
