//! The incident report: a self-contained HTML page.

use api::monitoring::{Events, RequestRecord};
use config::node::Severity;
use config::printable;

use super::{TimelineLine, missing_nodes, time_of_day, timeline};
use crate::command::print;

const STYLE: &str = include_str!("../../admin/console/console.css");

/// Of `failed_requests`, only those within the time range of `events` are listed.
pub fn render(events: &Events, failed_requests: &[RequestRecord]) -> String {
    let event_rows: String = timeline(events).iter().map(event_row).collect();
    let in_range =
        failed_requests.iter().filter(|record| (events.from_ms..=events.to_ms).contains(&record.ended_ms));
    let request_rows: String = in_range.map(request_row).collect();
    let requests = if request_rows.is_empty() {
        note("No records in this time range.")
    } else {
        table(&["UTC", "Status", "Reason", "Route", "Tenant", "Request ID"], &request_rows)
    };
    let missing = if events.unreachable.is_empty() { String::new() } else { note(&missing_nodes(events)) };
    format!(
        "<!doctype html>\n<html lang=\"en\"><meta charset=\"utf-8\"><meta name=\"viewport\" \
         content=\"width=device-width\">\n\
         <title>Incident report</title>\n<style>{STYLE}</style>\n\
         <header><h1>Incident report</h1><span class=\"soft\">{} to {}</span></header>\n<main>\n\
         <section><h2>Timeline</h2>{}{missing}</section>\n\
         <section><h2>Failed and rejected requests</h2>{requests}</section>\n</main></html>\n",
        print::date(events.from_ms),
        print::date(events.to_ms),
        table(&["UTC", "Event"], &event_rows),
    )
}

/// Escapes text for the content of an element.
fn escape(text: &str) -> String {
    printable::line(text).replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

fn note(text: &str) -> String {
    format!("<p class=\"soft\">{}</p>", escape(text))
}

fn table(columns: &[&str], rows: &str) -> String {
    let head = columns.join("</th><th>");
    format!(
        "<div class=\"wide\"><table><thead><tr><th>{head}</th></tr></thead><tbody>\n\
         {rows}</tbody></table></div>"
    )
}

fn event_row(line: &TimelineLine) -> String {
    let class = match line.severity {
        Severity::Critical => "bad-text",
        Severity::Warning => "care-text",
        Severity::Info => "soft",
    };
    format!(
        "<tr><td>{}</td><td class=\"name\"><span class=\"mark {class}\">{}</span></td></tr>\n",
        time_of_day(line.at_ms),
        escape(&line.text)
    )
}

fn request_row(record: &RequestRecord) -> String {
    let [reason, route, tenant] =
        [&record.reason, &record.route, &record.tenant].map(|it| escape(it.as_deref().unwrap_or_default()));
    format!(
        "<tr><td>{}</td><td>{}</td><td>{reason}</td><td class=\"name\">{route}</td>\
         <td class=\"name\">{tenant}</td><td><code>{}</code></td></tr>\n",
        time_of_day(record.ended_ms),
        record.status,
        escape(&record.id),
    )
}

#[cfg(test)]
mod tests {
    use super::super::tests::events;
    use super::*;

    #[test]
    fn report_escapes_markup_and_names_unreachable_nodes() {
        let html = render(&events(), &[]);
        assert!(html.contains("node-silent/a &lt;is&gt; wrong"), "{html}");
        assert!(html.contains("recorded are missing: c"), "{html}");
    }
}
