//! Usage as a table for the terminal.

use std::collections::BTreeSet;

use api::usage::{UsageList, UsageRow};
use config::printable;

use crate::command::top::shadow_rejections;

const HEADINGS: [&str; 11] =
    ["quota", "key", "period", "unit", "limit", "granted", "used", "overage", "lost", "remaining", "state"];
/// The columns that hold amounts, which are aligned to the right.
const AMOUNTS: std::ops::Range<usize> = 4..10;
const KEY: usize = 1;
const USED: usize = 6;

type Line = [String; HEADINGS.len()];

pub fn render(list: &UsageList) -> String {
    let mut out =
        if list.usage.is_empty() { "No usage was recorded.\n".to_owned() } else { table(&list.usage) };
    let awaited: BTreeSet<&str> =
        list.usage.iter().flat_map(|row| &row.waiting_for).map(String::as_str).collect();
    if !awaited.is_empty() {
        let nodes = Vec::from_iter(awaited).join(", ");
        out += &format!(
            "Pending rows become final when these nodes have reported: {}\n",
            printable::line(&nodes)
        );
    }
    if !list.shadow.is_empty() {
        out += "\nIn the last 5 to 10 min:\n";
        out += &shadow_rejections(&list.shadow);
    }
    out
}

fn table(rows: &[UsageRow]) -> String {
    let mut lines = vec![HEADINGS.map(str::to_owned)];
    for row in rows {
        lines.push(cells(row));
        lines.extend(row.models.iter().map(|(model, billed)| {
            let mut line = Line::default();
            line[KEY] = format!("  {}", printable::line(model));
            line[USED].clone_from(billed);
            line
        }));
    }
    let widths: [usize; HEADINGS.len()] = std::array::from_fn(|column| {
        lines.iter().map(|line| line[column].chars().count()).max().unwrap_or(0)
    });
    let mut out = String::new();
    for line in &lines {
        let padded = line.iter().zip(widths).enumerate().map(|(column, (cell, width))| {
            if AMOUNTS.contains(&column) { format!("{cell:>width$}") } else { format!("{cell:<width$}") }
        });
        out += padded.collect::<Vec<_>>().join("  ").trim_end();
        out.push('\n');
    }
    out
}

fn cells(row: &UsageRow) -> Line {
    let key = row.key.to_string();
    let UsageRow { quota, period, unit, limit, granted, used, overage, lost, remaining, .. } = row;
    [quota, &key, period, unit, limit, granted, used, overage, lost, remaining, &state(row)]
        .map(|cell| printable::line(cell).into_owned())
}

fn state(row: &UsageRow) -> String {
    let state = if row.is_final {
        "final"
    } else if !row.waiting_for.is_empty() {
        "pending"
    } else if row.remaining == "0" {
        "exhausted"
    } else {
        "open"
    };
    if row.shadow { format!("{state}, shadow") } else { state.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::usage::example_row;

    #[test]
    fn columns_are_aligned_and_models_and_awaited_nodes_are_listed() {
        let metered =
            UsageRow { models: [("small".to_owned(), "70".to_owned())].into(), ..example_row("acme") };
        let pending =
            UsageRow { waiting_for: vec!["node-3".to_owned()], shadow: true, ..example_row("a\nb") };
        let expected = "\
quota    key      period      unit      limit  granted  used  overage  lost  remaining  state
monthly  acme     2026-01-01  requests    100        5    70        0     3         32  open
           small                                          70
monthly  a\\nb     2026-01-01  requests    100        5    70        0     3         32  pending, shadow
Pending rows become final when these nodes have reported: node-3
";
        assert_eq!(render(&UsageList { usage: vec![metered, pending], ..UsageList::default() }), expected);
    }
}
