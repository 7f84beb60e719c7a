//! The self-contained HTML report of a run: node states and leaders, faults, admissions against their bound,
//! rejections, latency, and the events around a violation.

mod calendar_quotas;
mod chart;
pub mod timeline;

use std::fmt::Write as _;

use crate::history::event::ResponseClass;
use crate::invariant::expectations::Outcome;
use crate::invariant::over_admission::BucketLevels;
use crate::machine::addresses::HostNumber;
use crate::machine::clock::{MS_NS, TrueNs};
pub use crate::page::chart::escape;
use crate::page::chart::{Axis, LEFT, Span, number, svg};
use crate::page::timeline::{FaultSpan, NODES_END, ProcessState, SECOND, Second, Timeline};
use crate::run::report::Report;

const STYLE: &str = include_str!("page/page.css");
/// Only the buckets that came closest to their bound are shown.
const LIMITS_MAX: usize = 8;
/// A bucket that always had this part of its burst left is not shown: its chart would be a flat line.
const UNUSED_LEVEL: f64 = 0.9;
const NODES_KEY: &str = "<span class=\"key up\"></span>running <span class=\"key paused\"></span>paused \
    <span class=\"key leads\"></span>leader <span class=\"key share\"></span>admissions per second \
    <span class=\"key leases\"></span>leased tokens <span class=\"key fault\"></span>fault";
const LANE: f64 = 26.0;

/// A whole page around the result of [`charts`].
pub fn page(run: &Timeline, report: &Report, charts: &str) -> String {
    let plan = section("Simulation plan", "Replay it with <code>replay</code>.", &plan(run));
    document(&format!("seed {}", report.seed), &(verdict(run, report, span(run, report)) + charts + &plan))
}

pub fn document(title: &str, body: &str) -> String {
    format!(
        "<!doctype html>\n<html lang=en><meta charset=utf-8>\
         <meta name=viewport content=\"width=device-width\"><title>quorumgate: {}</title>\
         <style>{STYLE}</style>\n<main>\n{body}</main></html>\n",
        escape(title)
    )
}

fn span(run: &Timeline, report: &Report) -> Span {
    let from = run.begun.unwrap_or(0);
    Span { from, to: (report.simulated_ms * MS_NS).max(from + SECOND) }
}

pub fn charts(run: &Timeline, report: &Report) -> String {
    let span = span(run, report);
    // An unmet expectation applies to the whole run, not to an instant.
    let broken = if report.is_unexpected() { None } else { report.broken.as_ref() };
    let broken_at = broken.map(|broken| broken.at_ms * MS_NS);

    let mut html = section("Nodes and faults", NODES_KEY, &timeline(run, span, broken_at));
    html += &section("Responses per second", &legend(), &responses(run, span, broken_at));
    html += &section(
        "Latency of successful requests",
        "<span class=\"key p50\"></span>median \
         <span class=\"key p99\"></span>99th percentile per second, in ms",
        &latency(run, span, broken_at),
    );
    html += &limits(run, span, broken_at);
    html += &calendar_quotas::charts(run, span, broken_at);
    html += &section(
        "Log entries per second",
        "Entries of the Raft log, each counted once.",
        &entries(run, span, broken_at),
    );
    html += &section("Responses by tenant", "", &tally(run));
    if let Some(at) = broken_at {
        html += &section("Events around the violation", "", &around(run, at));
    }
    html
}

fn section(title: &str, about: &str, inside: &str) -> String {
    format!("<section><h2>{title}</h2><p>{about}</p>{inside}</section>\n")
}

fn verdict(run: &Timeline, report: &Report, span: Span) -> String {
    let (class, text) = match &report.broken {
        None => ("kept", "All invariants held.".to_owned()),
        Some(_) if report.is_unexpected() => {
            ("lost", "All invariants held, but an expectation was not met.".to_owned())
        }
        Some(broken) => (
            "lost",
            format!(
                "Violation: <b>{}</b> at {}: {} <small>(True time counts from the first process, {:.3} s \
                 before the first request.)</small>",
                escape(&broken.invariant),
                seconds(span, broken.at_ms * MS_NS),
                escape(&broken.how),
                span.from as f64 / 1e9
            ),
        ),
    };

    let expected: String = report.expected.iter().map(outcome).collect();
    let expected =
        if expected.is_empty() { expected } else { format!("<table class=expected>{expected}</table>") };

    let tiles = tiles(run, report);
    format!(
        "<header><h1>{} nodes, seed {}, {} s</h1><p class=\"verdict {class}\">{text}</p>{expected}\
         <div class=tiles>{tiles}</div></header>\n",
        run.plan.setup.nodes,
        report.seed,
        report.simulated_ms / 1000
    )
}

/// The headline figures of a run.
fn tiles(run: &Timeline, report: &Report) -> String {
    let count = |what: &str| report.counts.get(what).copied().unwrap_or(0);
    let served: Vec<f64> =
        run.seconds.values().flat_map(|second| second.latencies_ms.iter().copied()).collect();

    let tiles = [
        ("requests", count("requests sent").to_string()),
        ("admissions", count("admissions checked").to_string()),
        ("rate-limited (429)", responded(run, ResponseClass::OverQuota).to_string()),
        (
            "p50, p99 latency",
            format!("{}, {} ms", number(quantile(&served, 0.5)), number(quantile(&served, 0.99))),
        ),
        ("elections", count("elections won").to_string()),
        ("log entries", run.highest_entry.to_string()),
    ];
    tiles
        .iter()
        .map(|(name, value)| format!("<div class=tile><b>{value}</b><span>{name}</span></div>"))
        .collect()
}

fn outcome(Outcome { expected, found, met }: &Outcome) -> String {
    let (class, word) = if *met { ("kept", "met") } else { ("lost", "not met") };
    format!(
        "<tr><td class=\"verdict {class}\">{word}<td>{}<td>found {}</tr>",
        escape(expected),
        escape(found)
    )
}

fn responded(run: &Timeline, response: ResponseClass) -> u64 {
    run.seconds.values().filter_map(|second| second.responses.get(&response)).sum()
}

fn seconds(span: Span, at: TrueNs) -> String {
    format!("{:.3} s", at.saturating_sub(span.from) as f64 / 1e9)
}

/// One lane for each node, and below them one for each fault.
fn timeline(run: &Timeline, span: Span, broken_at: Option<TrueNs>) -> String {
    let rows = run.nodes.len() + run.faults.len();
    let bottom = rows as f64 * LANE + 8.0;
    let mut inside = span.grid(0.0, bottom);

    let mut top = 4.0;
    for (host, states) in &run.nodes {
        inside += &lane_name(&format!("node-{host}"), top);
        inside += &state_bars(span, *host, states, top);
        inside += &lease_line(run, span, *host, top);
        inside += &admission_bars(run, span, *host, top);
        top += LANE;
    }

    for (host, term, from, until) in run.leaderships(span.to) {
        if host < NODES_END && until > span.from {
            let row = run.nodes.keys().position(|node| *node == host).unwrap_or(0);
            let title = format!("node-{host} leads term {term} from {}", seconds(span, from));
            inside += &span.bar(from, until, 4.0 + row as f64 * LANE, 4.0, "leads", &title);
        }
    }

    for fault in &run.faults {
        inside += &fault_lane(span, fault, top);
        top += LANE;
    }

    inside += &marks(run, span, broken_at, bottom);
    svg(bottom + 20.0, "Node states and faults over time", &inside)
}

fn state_bars(span: Span, host: HostNumber, states: &[(TrueNs, ProcessState)], top: f64) -> String {
    let mut bars = String::new();
    for (index, (from, state)) in states.iter().enumerate() {
        let until = states.get(index + 1).map_or(span.to, |next| next.0);
        let (class, what) = match state {
            ProcessState::Up => ("up", "is running"),
            ProcessState::Down => ("down", "is down"),
            ProcessState::Paused => ("paused", "is paused"),
        };
        if until > span.from {
            let title = format!("node-{host} {what}: {} to {}", seconds(span, *from), seconds(span, until));
            bars += &span.bar(*from, until, top, LANE - 8.0, class, &title);
        }
    }
    bars
}

/// The tokens in a node's leases. All nodes have the same scale.
fn lease_line(run: &Timeline, span: Span, host: HostNumber, top: f64) -> String {
    let most = run.leases.values().flatten().map(|(_, tokens)| *tokens).fold(1.0, f64::max);
    let axis = Axis { low: 0.0, high: most, top, bottom: top + LANE - 9.0 };
    axis.line(span, run.leases.get(&host).map_or(&[], Vec::as_slice), "leases")
}

/// A node's admissions per second. All nodes have the same scale.
fn admission_bars(run: &Timeline, span: Span, host: HostNumber, top: f64) -> String {
    let busiest =
        run.seconds.values().flat_map(|second| second.forwarded.values()).max().copied().unwrap_or(1);

    let mut bars = String::new();
    for (number, second) in &run.seconds {
        let Some(forwarded) = second.forwarded.get(&host) else { continue };
        let height = (LANE - 10.0) * *forwarded as f64 / busiest as f64;
        let from = number * SECOND;
        let title = format!("node-{host} admitted {forwarded} requests in this second");
        bars += &span.bar(from, from + SECOND, top + LANE - 9.0 - height, height, "share", &title);
    }
    bars
}

fn fault_lane(span: Span, fault: &FaultSpan, top: f64) -> String {
    let title = format!("{}, until {}", fault.what, seconds(span, fault.until));
    let bar = span.bar(fault.from, fault.until, top + 3.0, LANE - 14.0, "fault", &title);

    // The label follows the bar, or precedes it near the right edge.
    let x = span.x(fault.until).max(span.x(fault.from) + 2.5);
    let (x, anchor) = if x > 640.0 { (span.x(fault.from) - 5.0, "end") } else { (x + 5.0, "start") };
    let y = top + LANE / 2.0 + 1.0;
    format!("{bar}<text class=what x={x:.1} y={y:.1} text-anchor={anchor}>{}</text>", escape(&fault.what))
}

fn lane_name(name: &str, top: f64) -> String {
    format!(
        "<text class=name x={:.1} y={:.1} text-anchor=end>{name}</text>",
        LEFT - 8.0,
        top + LANE / 2.0 + 1.0
    )
}

/// Shades the faults, and marks the recovery and the violation.
fn marks(run: &Timeline, span: Span, broken_at: Option<TrueNs>, bottom: f64) -> String {
    let mark = |at: Option<TrueNs>, class, title: &str| {
        at.map_or_default(|at| span.mark(at, class, 0.0, bottom, title))
    };
    let shades =
        run.faults.iter().map(|fault| span.bar(fault.from, fault.until, 0.0, bottom, "shade", &fault.what));
    shades.collect::<String>()
        + &mark(run.recovered, "calm", "the cluster has recovered")
        + &mark(broken_at, "violation", "invariant violation")
}

/// One chart for each limit.
fn limits(run: &Timeline, span: Span, broken_at: Option<TrueNs>) -> String {
    let mut bucket_levels = run.bucket_levels();
    let count = bucket_levels.len();
    let left =
        |series: &BucketLevels| series.levels.iter().map(|(_, level)| *level).fold(f64::INFINITY, f64::min);
    bucket_levels.retain(|series| left(series) < UNUSED_LEVEL * series.burst as f64);
    if bucket_levels.is_empty() {
        return String::new();
    }

    bucket_levels.sort_by(|a, b| left(a).total_cmp(&left(b)).then(b.admitted.cmp(&a.admitted)));
    let shown: String = bucket_levels
        .iter()
        .take(LIMITS_MAX)
        .map(|series| {
            format!(
                "<h3>{} <small>{} admitted, burst {}</small></h3>{}",
                escape(&series.bucket.to_string()),
                series.admitted,
                series.burst,
                level(run, span, broken_at, series)
            )
        })
        .collect();

    let about = format!(
        "The tokens left in an ideal token bucket that is charged for every admission in the cluster, in \
         true time. A level below zero violates the limit. Showing the {} of {count} buckets that came \
         closest.",
        bucket_levels.len().min(LIMITS_MAX)
    );
    section("Admissions against the bound", &about, &shown)
}

fn level(run: &Timeline, span: Span, broken_at: Option<TrueNs>, series: &BucketLevels) -> String {
    let lowest = series.levels.iter().map(|(_, level)| *level).fold(0.0, f64::min);
    let axis = Axis { low: lowest, high: series.burst as f64, top: 6.0, bottom: 92.0 };
    let mut inside = span.grid(axis.top, axis.bottom);
    inside += &axis.labels("");
    if lowest < 0.0 {
        let zero = axis.y(0.0);
        write!(
            inside,
            "<rect class=below x={LEFT:.1} y={zero:.1} width={:.1} height={:.1} />",
            span.x(span.to) - LEFT,
            axis.bottom - zero
        )
        .expect("into a String");
    }
    inside += &axis.line(span, &series.levels, "level");
    inside += &marks(run, span, broken_at, axis.bottom);
    svg(112.0, &format!("Tokens left in {}", series.bucket), &inside)
}

fn legend() -> String {
    let keys = ResponseClass::ALL
        .map(|response| format!("<span class=\"key {}\"></span>{}", response.class(), response.name()));
    keys.join(" ")
}

fn responses(run: &Timeline, span: Span, broken_at: Option<TrueNs>) -> String {
    let all = |second: &Second| second.responses.values().sum::<u64>();
    let high = run.seconds.values().map(all).max().unwrap_or(1).max(1);
    let axis = Axis { low: 0.0, high: high as f64, top: 6.0, bottom: 120.0 };
    let mut inside = span.grid(axis.top, axis.bottom) + &axis.labels("");
    for (number, second) in &run.seconds {
        let mut below = 0;
        for (response, count) in &second.responses {
            let from = number * SECOND;
            let top = axis.y((below + count) as f64);
            let height = axis.y(below as f64) - top;
            let title = format!("{count} {}", response.name());
            inside += &span.bar(from, from + SECOND * 9 / 10, top, height, response.class(), &title);
            below += count;
        }
    }
    inside += &marks(run, span, broken_at, axis.bottom);
    svg(140.0, "Responses per second, by outcome", &inside)
}

fn latency(run: &Timeline, span: Span, broken_at: Option<TrueNs>) -> String {
    let line = |part: f64| -> Vec<(TrueNs, f64)> {
        let seconds = run.seconds.iter().filter(|(_, second)| !second.latencies_ms.is_empty());
        seconds
            .map(|(number, held)| (number * SECOND + SECOND / 2, quantile(&held.latencies_ms, part)))
            .collect()
    };
    let median = line(0.5);
    let high = line(0.99);
    let top = high.iter().map(|(_, ms)| *ms).fold(1.0, f64::max);
    let axis = Axis { low: 0.0, high: top, top: 6.0, bottom: 92.0 };
    let mut inside = span.grid(axis.top, axis.bottom) + &axis.labels(" ms");
    inside += &axis.line(span, &high, "p99");
    inside += &axis.line(span, &median, "p50");
    inside += &marks(run, span, broken_at, axis.bottom);
    svg(112.0, "Latency per second", &inside)
}

fn entries(run: &Timeline, span: Span, broken_at: Option<TrueNs>) -> String {
    let high = run.seconds.values().map(|second| second.entries).max().unwrap_or(1).max(1);
    let axis = Axis { low: 0.0, high: high as f64, top: 6.0, bottom: 72.0 };
    let mut inside = span.grid(axis.top, axis.bottom) + &axis.labels("");
    for (number, second) in run.seconds.iter().filter(|(_, second)| second.entries > 0) {
        let from = number * SECOND;
        let top = axis.y(second.entries as f64);
        let title = format!("{} entries", second.entries);
        inside += &span.bar(from, from + SECOND * 9 / 10, top, axis.bottom - top, "entry", &title);
    }
    inside += &marks(run, span, broken_at, axis.bottom);
    svg(92.0, "Log entries per second", &inside)
}

fn tally(run: &Timeline) -> String {
    let rows: String = run
        .tally
        .iter()
        .map(|((tenant, outcome_name), count)| {
            format!("<tr><td>{}<td>{}<td class=number>{count}</tr>", escape(tenant), escape(outcome_name))
        })
        .collect();
    format!(
        "<details><summary>{} rows</summary>\
         <table><tr><th>tenant<th>response<th>count</tr>{rows}</table></details>",
        run.tally.len()
    )
}

fn around(run: &Timeline, at: TrueNs) -> String {
    let lines: String = run
        .around(at)
        .iter()
        .map(|(when, event)| format!("{:>10.3} s  {}\n", *when as f64 / 1e9, escape(event)))
        .collect();
    format!("<pre>{lines}</pre>")
}

fn plan(run: &Timeline) -> String {
    format!(
        "<details><summary>{} faults</summary><pre>{}</pre></details>",
        run.plan.faults.len(),
        escape(&run.plan.text())
    )
}

/// The quantile `part` (0 to 1) of the values, or 0 if there are none.
fn quantile(values: &[f64], part: f64) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let place = (sorted.len() as f64 * part) as usize;
    sorted.get(place.min(sorted.len().saturating_sub(1))).copied().unwrap_or(0.0)
}
