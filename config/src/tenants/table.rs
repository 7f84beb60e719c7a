//! Reads a tenant list from CSV, as spreadsheets and billing systems export it.
//!
//! The rows become the tree of the equivalent YAML file, with their positions, so both formats share one
//! validation.

use super::{Columns, FILE_TENANTS_MAX};
use crate::diagnostic::limits::push_bounded;
use crate::diagnostic::{Diagnostic, Position};
use crate::gateway::GatewayConfiguration;
use crate::reader::nearest;
use crate::table::{Cell, Table, is_null, simplified};
use crate::yaml::{self, Key, Node, Value, quote};

#[derive(PartialEq)]
enum Column {
    Tenant,
    Plan,
    BillingAnchor,
    /// The tenant's limit for this quota.
    Limit(String),
    Ignored,
}

/// `None` unless one of the first lines has a column for the tenant.
pub(super) fn find(text: &str) -> Option<Table<'_>> {
    Table::find(text, |name| standard_column(name) == Some(Column::Tenant))
}

/// The tree of `tenants: {ID: {plan: …, limits: {…}}}`. Errors in single rows, and warnings, go to
/// `diagnostics`.
pub(super) fn read(
    table: &Table<'_>,
    configuration: &GatewayConfiguration,
    diagnostics: &mut Vec<Diagnostic>,
) -> Result<(Node, Columns), Diagnostic> {
    for line in table.ignored_lines() {
        let sentence = "This line is above the header row, so it is ignored.".to_owned();
        warn(diagnostics, Position { line, column: 1 }, sentence, "start a comment with `#`");
    }

    let mut columns = Vec::new();
    let mut tenants = Vec::new();
    table.for_each_row(|row| {
        if columns.is_empty() {
            columns = read_header(&row, configuration, diagnostics)?;
        } else if tenants.len() == FILE_TENANTS_MAX {
            let expected = format!("at most {FILE_TENANTS_MAX} in one file");
            return Err(Diagnostic::error(row[0].position, "", "too many tenants", expected));
        } else {
            match read_tenant(row, &columns, diagnostics) {
                Ok(tenant) => tenants.push(tenant),
                Err(error) => drop(push_bounded(diagnostics, error)),
            }
        }
        Ok(())
    })?;

    let tenants = Node::new(Position::START, Value::Map(tenants));
    let quotas = configuration.quotas.iter().map(|quota| quota.name.clone());
    let columns = Columns {
        has_plan: columns.contains(&Column::Plan),
        has_billing_anchor: columns.contains(&Column::BillingAnchor),
        quotas: quotas.filter(|quota| columns.contains(&Column::Limit(quota.to_string()))).collect(),
    };
    Ok((Node::new(Position::START, Value::Map(vec![entry("tenants", tenants)])), columns))
}

fn read_header(
    header: &[Cell],
    configuration: &GatewayConfiguration,
    diagnostics: &mut Vec<Diagnostic>,
) -> Result<Vec<Column>, Diagnostic> {
    let mut columns = Vec::new();
    for cell in header {
        let column = read_column(cell, configuration, diagnostics)?;
        if column != Column::Ignored && columns.contains(&column) {
            let found = format!("the column {}", quote(&cell.text));
            let expected = "no second column with the same meaning; rename or remove one";
            return Err(Diagnostic::error(cell.position, "", found, expected));
        }
        columns.push(column);
    }

    let is_setting =
        |column: &Column| matches!(column, Column::Plan | Column::BillingAnchor | Column::Limit(_));
    if !columns.iter().any(is_setting) {
        let found = "no column with a plan, a limit or a billing anchor";
        return Err(Diagnostic::error(header[0].position, "", found, COLUMNS));
    }
    Ok(columns)
}

/// The meaning of one cell of the header row.
fn read_column(
    cell: &Cell,
    configuration: &GatewayConfiguration,
    diagnostics: &mut Vec<Diagnostic>,
) -> Result<Column, Diagnostic> {
    let Cell { position, text } = cell;
    let lower = text.to_ascii_lowercase();
    let quotas = || configuration.quotas.iter().map(|quota| quota.name.as_str());
    let unknown_column = |help: Option<String>| {
        let found = format!("the unknown column {}", quote(text));
        Diagnostic { help, ..Diagnostic::error(*position, "", found, COLUMNS) }
    };

    if let Some(quota) = lower.strip_prefix("limits.") {
        if configuration.quota(quota).is_none() {
            return Err(unknown_column(nearest(quota, quotas())));
        }
        return Ok(Column::Limit(quota.to_owned()));
    }
    if let Some(column) = standard_column(text) {
        return Ok(column);
    }
    let exact = quotas().find(|quota| *quota == lower);
    if let Some(quota) = exact.or_else(|| quotas().find(|quota| simplified(quota) == simplified(text))) {
        return Ok(Column::Limit(quota.to_owned()));
    }

    if !text.is_empty() {
        // Ignoring a misspelled column would skip that setting for every tenant.
        if let Some(help) = nearest(&lower, quotas().chain(["plan", "billing_anchor"])) {
            return Err(unknown_column(Some(help)));
        }
        let sentence = format!("The column {} is ignored.", quote(text));
        warn(diagnostics, *position, sentence, &format!("the known columns are {COLUMNS}"));
    }
    Ok(Column::Ignored)
}

const COLUMNS: &str = "`tenant`, `plan`, `billing_anchor` and the names of quotas";

fn read_tenant(
    row: Vec<Cell>,
    columns: &[Column],
    diagnostics: &mut Vec<Diagnostic>,
) -> Result<(Key, Node), Diagnostic> {
    let start = Position { column: 1, ..row[0].position };
    if row.len() == 1 {
        return Err(Diagnostic::error(start, "", "a row with one cell", "the separator of the header row"));
    }

    let mut id = None;
    let mut settings = Vec::new();
    let mut limits = Vec::new();
    for (index, Cell { position, text }) in
        row.into_iter().enumerate().filter(|(_, cell)| !cell.text.is_empty())
    {
        match columns.get(index) {
            Some(Column::Tenant) => id = Some(Key { position, text, span: 0..0 }),
            Some(Column::Plan) => settings.push(entry("plan", Node::new(position, Value::Text(text)))),
            Some(Column::BillingAnchor) => {
                settings.push(entry("billing_anchor", Node::new(position, Value::Text(text))))
            }
            Some(Column::Limit(_)) if text.starts_with('{') && !text.contains('}') => {
                return Err(split_cell(position, &text, "a closing `}` in the same cell"));
            }
            Some(Column::Limit(quota)) => limits.push(entry(quota, limit(position, text))),
            Some(Column::Ignored) => {}
            None => return Err(split_cell(position, &text, "no more cells than the header row has")),
        }
    }

    let id = id.ok_or_else(|| Diagnostic::error(start, "", "a row without a tenant", "a tenant ID"))?;
    warn_of_unlikely_id(&id, diagnostics);

    if !limits.is_empty() {
        settings.push(entry("limits", Node::new(start, Value::Map(limits))));
    }
    Ok((id, Node::new(start, Value::Map(settings))))
}

/// Warns of a tenant ID that is probably an artifact of a spreadsheet.
fn warn_of_unlikely_id(id: &Key, diagnostics: &mut Vec<Diagnostic>) {
    if id.text.contains("E+") && id.text.replace(',', ".").parse::<f64>().is_ok() {
        let sentence =
            format!("The tenant ID {} looks like a number that a spreadsheet rounded.", quote(&id.text));
        warn(diagnostics, id.position, sentence, "format the column as text, and export it again");
    }
    if is_null(&id.text) {
        let sentence =
            format!("{} looks like a missing value, but is imported as a tenant.", quote(&id.text));
        warn(diagnostics, id.position, sentence, "if it is one, remove the row and that tenant's record");
    }
    if ["total", "totals", "grandtotal", "sum"].contains(&simplified(&id.text).as_str()) {
        let sentence =
            format!("The row {} looks like a total, but is imported as a tenant.", quote(&id.text));
        warn(diagnostics, id.position, sentence, "if it is a total, remove the row and that tenant's record");
    }
}

fn split_cell(position: Position, text: &str, expected: &str) -> Diagnostic {
    let help = Some("quote a cell that contains the separator".to_owned());
    Diagnostic { help, ..Diagnostic::error(position, "", quote(text), expected) }
}

/// A rate, an amount, or the long form of a limit in YAML: `{rate: 100/s, burst: 50}`.
fn limit(position: Position, text: String) -> Node {
    let long = if text.starts_with('{') { yaml::read(&text).ok() } else { None };
    let value = match long.map(|node| node.value) {
        Some(Value::Map(entries)) => {
            let placed = |(key, node)| (Key { position, ..key }, Node { position, ..node });
            Value::Map(entries.into_iter().map(placed).collect())
        }
        _ => Value::Text(text),
    };
    Node::new(position, value)
}

fn standard_column(name: &str) -> Option<Column> {
    match simplified(name).as_str() {
        "tenant" | "tenants" | "tenantid" | "id" => Some(Column::Tenant),
        "plan" | "plans" | "planname" => Some(Column::Plan),
        "billinganchor" | "billingcycleanchor" | "anchor" => Some(Column::BillingAnchor),
        _ => None,
    }
}

fn entry(key: &str, node: Node) -> (Key, Node) {
    (Key { position: node.position, text: key.to_owned(), span: 0..0 }, node)
}

fn warn(diagnostics: &mut Vec<Diagnostic>, position: Position, sentence: String, help: &str) {
    push_bounded(diagnostics, Diagnostic::warning(position, "", sentence, help));
}
