//! The table and the sentences for the whole log.

use super::ROUTES_MAX;
use crate::simulate::whole_log::Counts;
use crate::simulate::whole_log::report::{LogReport, Row};
use crate::text;

pub(super) fn legend(log: &LogReport) -> String {
    let brackets = if log.total.baseline.is_some() { " (in brackets, before the change)" } else { "" };
    format!("from {} to {}{brackets}", log.start, log.end)
}

/// The CSS class of its verdict.
pub(super) fn class(log: &LogReport) -> &'static str {
    if log.newly_rejected > 0 {
        "lost"
    } else if log.evaluated < log.total.counts.requests {
        "doubtful"
    } else {
        "kept"
    }
}

/// The headings, and the cells of each row.
pub(super) fn table(log: &LogReport) -> Vec<Vec<String>> {
    type Column = (&'static str, fn(&Counts) -> u64);

    let columns: [Column; 8] = [
        ("requests", |it| it.requests),
        ("served", |it| it.served),
        ("401", |it| it.unauthorized),
        ("403", |it| it.forbidden),
        ("404/405", |it| it.not_found),
        ("429", |it| it.limited),
        ("other", |it| it.other),
        ("not evaluated", |it| it.not_evaluated),
    ];
    let cells = |prefix: &str, row: &Row| {
        let cells =
            columns.iter().map(|(_, cell)| match (cell(&row.counts), row.baseline.as_ref().map(cell)) {
                (now, Some(before)) if now != before => format!("{now} [{before}]"),
                (now, _) => now.to_string(),
            });
        std::iter::once(format!("{prefix}{}", row.name)).chain(cells).collect()
    };

    let headings = std::iter::once("").chain(columns.iter().map(|(heading, _)| *heading));
    let mut table = vec![headings.map(str::to_owned).collect(), cells("", &log.total)];
    table.extend(log.routes.iter().take(ROUTES_MAX).map(|row| cells("route ", row)));
    table
}

pub(super) fn sentences(log: &LogReport) -> Vec<String> {
    let mut sentences = Vec::new();
    if log.routes.len() > ROUTES_MAX {
        sentences.push(format!(
            "--output json lists {}.",
            text::count(log.routes.len() - ROUTES_MAX, "more route")
        ));
    }
    if log.invalid > 0 {
        sentences.push(format!("Invalid requests and CORS preflights are not counted: {}.", log.invalid));
    }
    sentences.extend_from_slice(&log.findings);

    // A change lists these with its other untested parts.
    if log.total.baseline.is_none() {
        sentences.extend_from_slice(&log.untested);
    }
    sentences.push(log.verdict.clone());
    sentences
}
