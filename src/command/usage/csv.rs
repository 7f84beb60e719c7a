//! Usage as CSV that is safe to open in a spreadsheet.
//!
//! Customers choose their IDs and claims. A spreadsheet runs a cell such as `=1+1` as a formula (CSV
//! injection), and turns `007` into 7 and `1-2` into a date, even in quotes. Only such cells get an
//! apostrophe, so ordinary IDs stay as they are.

use std::borrow::Cow;

use config::amount::Decimal;
use csv::Writer;

use api::usage::UsageRow;

const KEY_COLUMNS: [&str; 10] = [
    "quota",
    "tenant",
    "client",
    "origin",
    "route",
    "claims",
    "period",
    "period_start",
    "period_end",
    "unit",
];
const AMOUNT_COLUMNS: [&str; 6] = ["limit", "granted", "used", "overage", "lost", "remaining"];
const MODEL_COLUMNS: [&str; 2] = ["model", "billed"];
/// Programs may read columns by position, so new ones are appended.
const LAST_COLUMNS: [&str; 7] = ["final", "id", "plan", "included", "incomplete", "earlier_terms", "shadow"];
/// These follow the optional `key_model`, which keeps its position. They are not known by model.
const APPENDED_AMOUNT_COLUMNS: [&str; 3] = ["paid_by_credit", "waived", "reserved"];

/// With their full-width forms.
const FORMULA_STARTS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];
/// Excel writes longer integers in scientific notation.
const INTEGER_DIGITS_MAX: usize = 11;
const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];

#[derive(Clone, Copy, Debug, Default)]
pub struct Layout {
    /// One row per model, instead of one per key.
    pub by_model: bool,
    /// No apostrophes.
    pub verbatim: bool,
}

pub fn render(rows: &[UsageRow], layout: Layout) -> Result<String, csv::Error> {
    let text = |cell: &str| if layout.verbatim { cell.to_owned() } else { as_text(cell).into_owned() };
    let mut bytes = Vec::new();
    let mut writer = Writer::from_writer(&mut bytes);

    let columns: &[&str] = if layout.by_model { &MODEL_COLUMNS } else { &AMOUNT_COLUMNS };
    let appended: &[&str] = if layout.by_model { &[] } else { &APPENDED_AMOUNT_COLUMNS };
    let key_model = rows.iter().any(|row| row.key.model.is_some()).then_some("key_model");
    writer.write_record(
        KEY_COLUMNS.iter().chain(columns).chain(&LAST_COLUMNS).chain(&key_model).chain(appended),
    )?;

    for row in rows {
        let key = key_cells(row, &text);
        let mut last = Vec::from(last_cells(row, &text));
        last.extend(key_model.map(|_| text(row.key.model.as_deref().unwrap_or_default())));

        if layout.by_model {
            for (model, billed) in &row.models {
                writer.write_record(key.iter().chain([&text(model), billed]).chain(&last))?;
            }
            if let Some(rest) = billed_without_model(row) {
                writer.write_record(key.iter().chain([&String::new(), &rest]).chain(&last))?;
            }
        } else {
            last.extend(
                [&row.paid_by_credit, &row.waived, &row.reserved]
                    .map(|amount| amount.as_deref().unwrap_or("0").to_owned()),
            );
            let UsageRow { limit, granted, used, overage, lost, remaining, .. } = row;
            writer.write_record(
                key.iter().chain([limit, granted, used, overage, lost, remaining]).chain(&last),
            )?;
        }
    }

    writer.flush()?;
    drop(writer);
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// The part of the bill that no listed model accounts for, if any.
fn billed_without_model(row: &UsageRow) -> Option<String> {
    const BILLION: u128 = 1_000_000_000;
    let billionths = |amount: &String| Decimal::parse(amount).map_or(0, Decimal::to_billionths);
    let by_model: u128 = row.models.values().map(billionths).sum();
    let rest = (billionths(&row.used) + billionths(&row.overage)).saturating_sub(by_model);
    let padded = format!("{}.{:09}", rest / BILLION, rest % BILLION);
    (rest > 0).then(|| padded.trim_end_matches('0').trim_end_matches('.').to_owned())
}

fn key_cells(row: &UsageRow, text: &impl Fn(&str) -> String) -> [String; KEY_COLUMNS.len()] {
    let optional = |value: &Option<String>| text(value.as_deref().unwrap_or_default());
    let claims = &row.key.claims;
    let claims = if claims.is_empty() { String::new() } else { serde_json::json!(claims).to_string() };
    [
        text(&row.quota),
        optional(&row.key.tenant),
        optional(&row.key.client),
        optional(&row.key.origin),
        optional(&row.key.route),
        text(&claims),
        row.period.clone(),
        row.period_start.clone().unwrap_or_default(),
        row.period_end.clone().unwrap_or_default(),
        row.unit.clone(),
    ]
}

fn last_cells(row: &UsageRow, text: &impl Fn(&str) -> String) -> [String; LAST_COLUMNS.len()] {
    let earlier = &row.earlier_terms;
    [
        row.is_final.to_string(),
        text(&row.id),
        text(row.plan.as_deref().unwrap_or_default()),
        row.included.clone().unwrap_or_default(),
        row.incomplete.to_string(),
        if earlier.is_empty() { String::new() } else { serde_json::json!(earlier).to_string() },
        row.shadow.to_string(),
    ]
}

/// A cell that a spreadsheet neither evaluates nor converts.
fn as_text(cell: &str) -> Cow<'_, str> {
    // Many locales split at semicolons, so each part may become a cell.
    let mut parts: Vec<Cow<'_, str>> = Vec::new();
    for (index, part) in cell.split(';').enumerate() {
        let is_escaped = is_formula(part) || (index == 0 && (part.starts_with('\'') || is_converted(cell)));
        parts.push(if is_escaped { format!("'{part}").into() } else { part.into() });
    }
    if parts.len() == 1 { parts.remove(0) } else { parts.join(";").into() }
}

fn is_formula(cell: &str) -> bool {
    cell.starts_with(['\t', '\r', '\n'])
        || cell.trim_start_matches(|c: char| c.is_whitespace() || c == '"').starts_with(FORMULA_STARTS)
}

/// Whether a spreadsheet would read the cell as a number, date or boolean that it writes differently.
fn is_converted(cell: &str) -> bool {
    let cell = cell.trim().to_ascii_lowercase();
    if !cell.contains(|c: char| c.is_ascii_digit()) {
        return cell == "true" || cell == "false";
    }
    if cell.bytes().all(|byte| byte.is_ascii_digit()) {
        return cell.len() > INTEGER_DIGITS_MAX || (cell.len() > 1 && cell.starts_with('0'));
    }
    let words: Vec<&str> = cell
        .split(|c: char| c.is_ascii_digit() || " .,:/-+%$()".contains(c))
        .filter(|word| !word.is_empty())
        .collect();
    match words[..] {
        [] => true,
        ["e" | "t" | "am" | "pm"] | ["t", "z"] => cell.starts_with(|c: char| c.is_ascii_digit() || c == '.'),
        [word] => word.len() >= 3 && MONTHS.iter().any(|month| month.starts_with(word)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::usage::example_row;

    #[test]
    fn formulas_numbers_and_dates_get_an_apostrophe() {
        let formulas = ["=1+1", "+1", "-a", "@SUM(A1)", "\tx", "\rx", " =1", "\"=1", "＝1", "'quoted"];
        let values = [
            "007",
            "123456789012",
            "1e5",
            "1.50",
            "5%",
            "1-2",
            "2026-01-31T10:00Z",
            "10:30",
            "MAR1",
            "1-Sept",
            "TRUE",
        ];
        for cell in formulas.into_iter().chain(values) {
            assert_eq!(as_text(cell), format!("'{cell}"));
        }
        assert_eq!(as_text("a;=1;b"), "a;'=1;b");
    }

    #[test]
    fn ordinary_ids_are_unchanged() {
        let uuid = "550e8400-e29b-41d4-a716-446655440000";
        for cell in [
            "",
            "acme",
            "0",
            "12345",
            "t1",
            "e2",
            "may",
            "cus_9s6XKzkNRiz8i3",
            "a=b",
            "anna@example.com",
            uuid,
        ] {
            assert_eq!(as_text(cell), cell);
        }
    }

    #[test]
    fn credit_and_waived_amounts_follow_all_other_columns() {
        let mut row = example_row("acme");
        row.key.model = Some("small".to_owned());
        row.paid_by_credit = Some("30".to_owned());
        row.waived = Some("2".to_owned());
        row.reserved = Some("7".to_owned());

        let text = render(&[row], Layout::default()).expect("CSV");
        assert!(text.contains(",shadow,key_model,paid_by_credit,waived,reserved\n"), "{text}");
        assert!(text.ends_with(",small,30,2,7\n"), "{text}");
    }

    #[test]
    fn rows_are_written_by_key_or_by_model() {
        let rows = [UsageRow {
            models: [("small".to_owned(), "59.5".to_owned())].into(),
            plan: Some("pro".to_owned()),
            included: Some("80".to_owned()),
            ..example_row("=a,\"b")
        }];
        let lines =
            |layout| render(&rows, layout).expect("CSV").lines().map(str::to_owned).collect::<Vec<_>>();
        let key = "quota,tenant,client,origin,route,claims,period,period_start,period_end,unit";
        let last = "final,id,plan,included,incomplete,earlier_terms,shadow";
        let period = "2026-01-01,2026-01-01T00:00:00Z,2026-02-01T00:00:00Z,requests";

        assert_eq!(
            lines(Layout::default()),
            [
                format!(
                    "{key},limit,granted,used,overage,lost,remaining,{last},paid_by_credit,waived,reserved"
                ),
                format!(
                    r#"monthly,"'=a,""b",,,,,{period},100,5,70,0,3,32,false,5f0c,pro,80,false,,false,0,0,0"#
                ),
            ]
        );

        assert_eq!(
            lines(Layout { by_model: true, verbatim: true }),
            [
                format!("{key},model,billed,{last}"),
                format!(r#"monthly,"=a,""b",,,,,{period},small,59.5,false,5f0c,pro,80,false,,false"#),
                format!(r#"monthly,"=a,""b",,,,,{period},,10.5,false,5f0c,pro,80,false,,false"#)
            ]
        );
    }
}
