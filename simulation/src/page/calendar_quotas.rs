//! Charts of the billed usage of calendar quotas, as the admin API reported it during the run.

use api::usage::UsageRow;

use super::chart::{Axis, Span, escape, svg};
use super::timeline::Timeline;
use super::{LIMITS_MAX, marks, section};
use crate::machine::clock::TrueNs;

type Readings = [(TrueNs, UsageRow)];

/// A limit that is further above the usage than this factor is not drawn, because it would flatten the line.
const LIMIT_SHOWN_WITHIN: f64 = 5.0;

pub fn charts(run: &Timeline, span: Span, broken_at: Option<TrueNs>) -> String {
    let mut accounts = Vec::from_iter(run.usage.values());
    accounts.retain(|readings| readings.iter().any(|(_, row)| billed(row) > 0.0));
    if accounts.is_empty() {
        return String::new();
    }

    let spent =
        |readings: &Readings| readings.iter().map(|(_, row)| billed(row) / limit(row)).fold(0.0, f64::max);
    accounts.sort_by(|a, b| spent(b).total_cmp(&spent(a)));
    let charts: String =
        accounts.iter().take(LIMITS_MAX).map(|readings| chart(run, span, broken_at, readings)).collect();
    let about = "The billed usage of the busiest keys of up to eight quotas. The dashed line is the limit \
                 with its grants. Usage cannot be read without a quorum.";
    section("Calendar quotas", about, &charts)
}

fn chart(run: &Timeline, span: Span, broken_at: Option<TrueNs>, readings: &Readings) -> String {
    let Some((_, last)) = readings.last() else { return String::new() };
    let line =
        |value: fn(&UsageRow) -> f64| Vec::from_iter(readings.iter().map(|(at, row)| (*at, value(row))));
    let usage = line(billed);
    let highest = usage.iter().map(|(_, amount)| *amount).fold(0.0, f64::max);
    let mut limits = line(limit);
    limits.retain(|(_, limit)| *limit <= LIMIT_SHOWN_WITHIN * highest);

    let high = limits.iter().map(|(_, limit)| *limit).fold(highest, f64::max);
    let axis = Axis { low: 0.0, high, top: 6.0, bottom: 92.0 };
    let mut inside = span.grid(axis.top, axis.bottom) + &axis.labels("");
    inside += &axis.line(span, &limits, "limit");
    inside += &axis.line(span, &usage, "level");
    inside += &marks(run, span, broken_at, axis.bottom);

    let UsageRow { quota, key, used, overage, lost, limit, unit, .. } = last;
    let name = format!(
        "{quota} of {}",
        key.tenant.as_ref().or(key.client.as_ref()).or(key.route.as_ref()).map_or("all", String::as_str)
    );
    let amounts = format!("{used} of {limit} {unit} used, {overage} overage, {lost} lost");
    format!(
        "<h3>{} <small>{}</small></h3>{}",
        escape(&name),
        escape(&amounts),
        svg(112.0, &format!("Usage of {name}"), &inside)
    )
}

/// Infinite for `unlimited`.
fn amount(text: &str) -> f64 {
    text.parse().unwrap_or(f64::INFINITY)
}

fn billed(row: &UsageRow) -> f64 {
    amount(&row.used) + amount(&row.overage)
}

fn limit(row: &UsageRow) -> f64 {
    amount(&row.limit) + amount(&row.granted)
}
