//! Usage as a table for the terminal.

use std::collections::BTreeSet;
use std::ops::Range;

use api::usage::{UsageList, UsageRow};
use config::{columns, printable};

use crate::command::top::shadow_rejections;

const HEADINGS: [&str; 16] = [
    "quota",
    "key",
    "period",
    "plan",
    "unit",
    "included",
    "limit",
    "granted",
    "used",
    "overage",
    "paid_by_credit",
    "lost",
    "waived",
    "reserved",
    "remaining",
    "state",
];
const AMOUNTS: Range<usize> = 5..15;
const KEY: usize = 1;
const PLAN: usize = 3;
const INCLUDED: usize = 5;
const LIMIT: usize = 6;
const USED: usize = 8;
const STATE: usize = 15;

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
            line[KEY] = format!("  {model}");
            line[USED].clone_from(billed);
            line
        }));
        lines.extend(row.earlier_terms.iter().map(|terms| {
            let mut line = Line::default();
            line[PLAN] = terms.plan.clone().unwrap_or_default();
            line[INCLUDED] = terms.included.clone().unwrap_or_default();
            line[LIMIT].clone_from(&terms.limit);
            line[STATE] = format!("until {}, {} billed", terms.until, terms.billed);
            line
        }));
    }
    align(&lines, AMOUNTS)
}

/// A table whose first line has the headings. A column without any value is left out.
pub fn align<const N: usize>(lines: &[[String; N]], amounts: Range<usize>) -> String {
    let mut lines = lines.to_vec();
    if let Some((headings, rows)) = lines.split_first_mut() {
        for column in (0..N).filter(|column| rows.iter().all(|row| row[*column].is_empty())) {
            headings[column].clear();
        }
    }
    columns::align(&lines, amounts).concat()
}

fn cells(row: &UsageRow) -> Line {
    let key = row.key.to_string();
    let plan = row.plan.clone().unwrap_or_default();
    let included = row.included.clone().unwrap_or_default();
    let paid_by_credit = row.paid_by_credit.clone().unwrap_or_default();
    let waived = row.waived.clone().unwrap_or_default();
    let reserved = row.reserved.clone().unwrap_or_default();
    let UsageRow { quota, period, unit, limit, granted, used, overage, lost, remaining, .. } = row;

    [
        quota,
        &key,
        period,
        &plan,
        unit,
        &included,
        limit,
        granted,
        used,
        overage,
        &paid_by_credit,
        lost,
        &waived,
        &reserved,
        remaining,
        &state(row),
    ]
    .map(String::clone)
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
    let shadow = if row.shadow { ", shadow" } else { "" };
    let incomplete = if row.incomplete { ", incomplete" } else { "" };
    format!("{state}{shadow}{incomplete}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::usage::example_row;

    #[test]
    fn plans_soft_limits_and_earlier_terms_are_shown_if_a_row_has_them() {
        let earlier = api::usage::ReplacedTerms {
            plan: Some("free".to_owned()),
            limit: "10".to_owned(),
            included: None,
            until: "2026-01-09T10:00:00Z".to_owned(),
            billed: "8".to_owned(),
        };
        let row = UsageRow {
            plan: Some("pro".to_owned()),
            included: Some("80".to_owned()),
            earlier_terms: vec![earlier],
            incomplete: true,
            ..example_row("acme")
        };
        let expected = "\
quota    key   period      plan  unit      included  limit  granted  used  overage  lost  remaining  state
monthly  acme  2026-01-01  pro   requests        80    100        5    70        0     3         32  open, incomplete
                           free                         10                                           until 2026-01-09T10:00:00Z, 8 billed
";
        assert_eq!(table(&[row]), expected);
    }

    #[test]
    fn what_credit_has_paid_is_shown() {
        let text = table(&[UsageRow { paid_by_credit: Some("30".to_owned()), ..example_row("acme") }]);
        assert!(text.contains("overage  paid_by_credit  lost"), "{text}");
        assert!(text.contains(" 30     3 "), "{text}");
    }

    #[test]
    fn open_reservations_are_shown() {
        let text = table(&[UsageRow { reserved: Some("7".to_owned()), ..example_row("acme") }]);
        assert!(text.contains("lost  reserved  remaining"), "{text}");
        assert!(text.contains(" 7         32 "), "{text}");
    }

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
