//! A summary as text and as HTML. Both have the same tables and sentences.

mod whole_log;

use config::columns;

use super::summary::{CaseSummary, Row, Summary};
use super::whole_log::report::LogReport;
use crate::page::{self, escape};
use crate::plan::duration;
use crate::run::tally::Responses;
use crate::text;

const ROUTES_MAX: usize = 20;
/// For a changed configuration, every tenant that it limits is listed.
const TENANTS_MAX: usize = 5;
const NO_FIGURE: &str = "-";
const NOTES: &str = "Differences from reality";
pub const WHOLE_LOG: &str = "The whole log";
const DISAGREES: &str = "The first configuration disagrees with the log, so these results are not reliable.";
const DISAGREEMENT_ADVICE: &str = "Pass the configuration that wrote the log, the logs of all nodes, and --tenants. \
     If you have, the cause is one of the differences from reality.";

pub fn text(summary: &Summary<'_>) -> String {
    let mut text = disagreements(&summary.disagreements);
    text += &format!("Traffic: {}\nCluster: {}\n", summary.traffic, summary.cluster);
    if !summary.notes.is_empty() {
        text += &format!("{NOTES}:\n  {}\n", summary.notes.join("\n  "));
    }
    if let Some(log) = summary.whole_log {
        text += &format!("\n{}", whole_log(log));
    }

    for case in &summary.cases {
        let heading = format!("{}{}", case.title, legend(case));
        text += &format!("\n{}", text_section(&heading, &table(case), &sentences(case, summary.whole_log)));
    }
    text
}

/// A paragraph of text, or nothing.
pub fn disagreements(sentences: &[String]) -> String {
    if sentences.is_empty() {
        return String::new();
    }
    format!("WARNING: {DISAGREES}\n  {}\n  {DISAGREEMENT_ADVICE}\n\n", sentences.join("\n  "))
}

/// A section of text.
pub fn whole_log(log: &LogReport) -> String {
    text_section(
        &format!("{WHOLE_LOG}, {}", whole_log::legend(log)),
        &whole_log::table(log),
        &whole_log::sentences(log),
    )
}

fn text_section(heading: &str, table: &[Vec<String>], sentences: &[String]) -> String {
    let mut text = format!("{heading}\n");
    text.extend(columns::align(table, 1..usize::MAX).iter().map(|line| format!("  {line}")));
    text.extend(sentences.iter().map(|sentence| format!("  {sentence}\n")));
    text
}

pub fn html(summary: &Summary<'_>) -> String {
    let list = |items: &[String]| {
        format!("<ul>{}</ul>", String::from_iter(items.iter().map(|it| format!("<li>{}", escape(it)))))
    };
    let mut body = format!(
        "<h1>What customers saw</h1>{}<p>{}<br>{}</p>",
        verdicts(summary),
        escape(summary.traffic),
        escape(summary.cluster)
    );

    if let Some(log) = summary.whole_log {
        body += &format!(
            "<section><h2>{WHOLE_LOG}</h2><p>{}</p>{}{}</section>\n",
            whole_log::legend(log),
            html_table(&whole_log::table(log)),
            list(&whole_log::sentences(log))
        );
    }

    for case in &summary.cases {
        body += &format!("<section><h2>{}</h2><p>{}</p>", escape(case.title), legend(case));
        body += &html_table(&table(case));
        let open = if case.has_faults && summary.cases.len() <= 3 { " open" } else { "" };
        body += &format!(
            "{}<details{open}><summary>Charts</summary>{}</details></section>\n",
            list(&sentences(case, summary.whole_log)),
            case.charts
        );
    }

    if !summary.notes.is_empty() {
        body += &format!("<section><h2>{NOTES}</h2>{}</section>\n", list(summary.notes));
    }
    page::document("simulated outages", &body)
}

fn html_table(table: &[Vec<String>]) -> String {
    let mut html = "<table>".to_owned();
    for (index, row) in table.iter().enumerate() {
        let tag = if index == 0 { "th" } else { "td" };
        html += &format!("<tr><{tag}>{}", escape(&row[0]));
        html.extend(row[1..].iter().map(|cell| format!("<{tag} class=number>{}", escape(cell))));
    }
    html + "</table>"
}

/// One paragraph for the log, for each change and outage, and for a baseline that is not clean.
fn verdicts(summary: &Summary<'_>) -> String {
    let paragraph = |class: &str, title: &str, verdict: &str| {
        format!("<p class=\"verdict {class}\"><b>{}:</b> {}</p>", escape(title), escape(verdict))
    };

    let mut html = String::new();
    if !summary.disagreements.is_empty() {
        let details = format!("{DISAGREES} {}. {DISAGREEMENT_ADVICE}", summary.disagreements.join(". "));
        html += &paragraph("lost", "Warning", &details);
    }
    if let Some(log) = summary.whole_log {
        html += &paragraph(whole_log::class(log), WHOLE_LOG, &log.verdict);
    }
    for (index, case) in summary.cases.iter().enumerate() {
        let (class, verdict) = verdict(case);
        if index > 0 || class != "kept" {
            html += &paragraph(class, case.title, &verdict);
        }
    }
    html
}

/// The CSS class and the text.
fn verdict(case: &CaseSummary<'_>) -> (&'static str, String) {
    if case.violation.is_some() {
        return ("lost", sentences(case, None).join(" "));
    }

    let unmet = Vec::from_iter(case.expectations.iter().filter(|it| !it.met).map(|it| format!("{it}.")));
    let caveats =
        Vec::from_iter(case.findings.iter().cloned().chain(case.untested.iter().map(|it| format!("{it}."))));
    let class = if !unmet.is_empty() || (case.has_harm() && case.expectations.is_empty()) {
        "lost"
    } else if case.has_harm() || !caveats.is_empty() {
        "doubtful"
    } else {
        "kept"
    };

    let mut parts = unmet;
    if parts.is_empty() && !case.expectations.is_empty() {
        parts.push("All expectations were met.".to_owned());
    }
    let total = &case.total.responses;
    let overall =
        || format!("{} of {} requests were served.", share(total.served, total.requests), total.requests);
    parts.push(outage(case).unwrap_or_else(overall));
    parts.extend(caveats);
    (class, parts.join(" "))
}

/// How bad the faults were while they lasted. `None` if no request was sent during a fault.
fn outage(case: &CaseSummary<'_>) -> Option<String> {
    let Responses { requests_during_fault: requests, served_during_fault: served, .. } = case.total.responses;
    if requests == 0 {
        return None;
    }

    let mut text = format!(
        "During the fault, {served} of {requests} requests were served ({}).",
        share(served, requests)
    );
    if !case.failing_s.is_empty() {
        let seconds: u64 = case.failing_s.iter().map(|period| period.end - period.start).sum();
        let periods =
            case.failing_s.iter().map(|period| format!("from {}s to {}s", period.start, period.end));
        text += &format!(" Requests failed for {seconds}s, {}.", text::some_of(periods));
    }
    Some(text)
}

fn legend(case: &CaseSummary<'_>) -> String {
    match (case.has_faults, case.total.baseline) {
        (_, None) => String::new(),
        (true, _) if case.seeds > 1 => {
            format!(" (the worst of {} seeds; in brackets, without faults)", case.seeds)
        }
        (true, _) => " (in brackets, without faults)".to_owned(),
        (false, _) => " (in brackets, before the change)".to_owned(),
    }
}

fn shown_tenants(case: &CaseSummary<'_>) -> usize {
    if case.has_faults || case.total.baseline.is_none() { TENANTS_MAX } else { usize::MAX }
}

/// The headings, and the cells of each row. A run that ended in a violation has none.
fn table(case: &CaseSummary<'_>) -> Vec<Vec<String>> {
    type Column = (&'static str, fn(&Responses) -> String);

    if case.violation.is_some() {
        return Vec::new();
    }
    let mut columns: Vec<Column> = vec![
        ("requests", |it| it.requests.to_string()),
        ("served", |it| share(it.served, it.requests)),
        ("429", |it| it.limited.to_string()),
        ("5xx", |it| it.failed.to_string()),
        ("lost", |it| it.lost.to_string()),
        ("p99", |it| it.p99_ms.map_or(NO_FIGURE.to_owned(), duration::show)),
    ];
    if case.total.responses.rejected > 0 {
        columns.insert(3, ("other 4xx", |it| it.rejected.to_string()));
    }
    if case.has_faults {
        columns[1].0 = "overall";
        columns.insert(1, ("served in fault", |it| share(it.served_during_fault, it.requests_during_fault)));
    }

    let cells = |prefix: &str, row: &Row<'_>| {
        let cells =
            columns.iter().map(|(_, cell)| match (cell(&row.responses), row.baseline.as_ref().map(cell)) {
                (now, Some(before)) if now != before && before != NO_FIGURE => format!("{now} [{before}]"),
                (now, _) => now,
            });
        std::iter::once(format!("{prefix}{}", row.name)).chain(cells).collect()
    };
    let headings = std::iter::once("").chain(columns.iter().map(|(heading, _)| *heading));
    let mut table = vec![headings.map(str::to_owned).collect(), cells("", &case.total)];
    table.extend(case.routes.iter().take(ROUTES_MAX).map(|row| cells("route ", row)));
    table.extend(case.tenants.iter().take(shown_tenants(case)).map(|row| cells("tenant ", row)));
    table
}

/// Rounded down, so that 100 % means all.
pub fn share(served: u64, requests: u64) -> String {
    match (served * 1_000).checked_div(requests) {
        None => NO_FIGURE.to_owned(),
        Some(1_000) => "100%".to_owned(),
        Some(per_mille) => format!("{}.{}%", per_mille / 10, per_mille % 10),
    }
}

fn sentences(case: &CaseSummary<'_>, log: Option<&LogReport>) -> Vec<String> {
    if let Some(violation) = case.violation {
        return vec![
            format!(
                "VIOLATION of `{}` with seed {} at {} ms: {}",
                violation.invariant, case.worst_seed, violation.at_ms, violation.how
            ),
            "This is a bug in quorumgate or in its simulator. Report it with the output of --plan."
                .to_owned(),
        ];
    }

    let mut sentences = Vec::from_iter(outage(case));
    let hidden_routes = case.routes.len().saturating_sub(ROUTES_MAX);
    let hidden_tenants = case.tenants.len().saturating_sub(shown_tenants(case));
    for (hidden, noun) in [(hidden_routes, "more route"), (hidden_tenants, "more affected tenant")] {
        if hidden > 0 {
            sentences.push(format!("--output json lists {}.", text::count(hidden, noun)));
        }
    }

    sentences.extend(case.failures.iter().map(|it| format!("{} × {}: {}", it.count, it.cause, it.advice)));
    sentences.extend_from_slice(&case.findings);

    match case.recovery_ms {
        Some(0) if case.has_faults => sentences.push("All nodes were ready when the fault ended.".to_owned()),
        Some(ms) if case.has_faults => {
            sentences.push(format!("All nodes were ready {} after the fault ended.", duration::show(ms)))
        }
        _ if case.total.baseline.is_some()
            && sentences.is_empty()
            && case.untested.is_empty()
            && !case.has_harm()
            && case.expectations.iter().all(|it| it.met) =>
        {
            let evaluated = log.map(|log| {
                format!(" {} of the log was evaluated.", share(log.evaluated, log.total.counts.requests))
            });
            sentences.push(format!(
                "The change limits no tenant of this traffic.{}",
                evaluated.unwrap_or_default()
            ));
        }
        _ => {}
    }

    sentences.extend(case.expectations.iter().map(ToString::to_string));
    sentences.extend_from_slice(&case.untested);
    sentences
}
