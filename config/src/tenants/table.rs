//! Reads a tenant list from CSV, as spreadsheets and billing systems export it.
//!
//! The rows become the tree of the equivalent YAML file, with their positions, so both formats share one
//! validation.

use super::Columns;
use crate::diagnostic::limits::push_bounded;
use crate::diagnostic::{Diagnostic, Position};
use crate::gateway::GatewayConfiguration;
use crate::reader::nearest;
use crate::yaml::{self, Key, Node, Value, quote};

const SEPARATORS: [u8; 4] = *b",;\t|";
/// The header row may follow a title, comments or Excel's `sep=;`, within this many non-empty lines.
const HEADER_LINES_MAX: usize = 20;
/// Room for a column per quota.
const HEADER_BYTES_MAX: usize = 128 << 10;
const COLUMNS_MAX: usize = 2_000;

/// A CSV file whose header row has been found.
pub(super) struct Table<'a> {
    /// The lines above the header row.
    preamble: &'a str,
    /// The header row and all below it.
    rows: &'a str,
    separator: u8,
}

#[derive(PartialEq)]
enum Column {
    Tenant,
    Plan,
    BillingAnchor,
    /// The tenant's limit for this quota.
    Limit(String),
    Ignored,
}

struct Cell {
    position: Position,
    text: String,
}

impl<'a> Table<'a> {
    /// `None` unless one of the first lines has a column for the tenant.
    pub fn find(text: &'a str) -> Option<Self> {
        let mut offset = 0;
        let lines = text.split_inclusive('\n').map(|line| {
            offset += line.len();
            (offset - line.len(), line.trim())
        });
        let lines = lines.filter(|(_, line)| !line.is_empty()).take(HEADER_LINES_MAX);
        let mut candidates = Vec::new();
        for (start, line) in lines.filter(|(_, line)| line.len() <= HEADER_BYTES_MAX && !is_comment(line)) {
            if line.starts_with("tenants:") || line.starts_with('{') {
                break;
            }
            for separator in SEPARATORS {
                let cells = || line.split(char::from(separator));
                if cells().any(|cell| standard_column(unquoted(cell)) == Some(Column::Tenant)) {
                    let (preamble, rows) = text.split_at(start);
                    let is_single = cells().filter(|cell| !unquoted(cell).is_empty()).count() == 1;
                    candidates.push((is_single, Self { preamble, rows, separator }));
                }
            }
        }
        // A single cell such as `Tenants` is a title if a wider header follows.
        candidates.into_iter().min_by_key(|(is_single, _)| *is_single).map(|(_, table)| table)
    }

    /// The tree of `tenants: {ID: {plan: …, limits: {…}}}`. Errors in single rows, and warnings, go to
    /// `diagnostics`.
    pub fn read(
        &self,
        configuration: &GatewayConfiguration,
        diagnostics: &mut Vec<Diagnostic>,
    ) -> Result<(Node, Columns), Diagnostic> {
        self.warn_of_preamble(diagnostics);

        let mut columns = Vec::new();
        let mut tenants = Vec::new();
        self.for_each_row(|row| {
            if columns.is_empty() {
                columns = read_header(&row, configuration, diagnostics)?;
            } else if tenants.len() == GatewayConfiguration::TENANTS_MAX {
                let expected = format!("at most {} in one file", GatewayConfiguration::TENANTS_MAX);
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

    fn warn_of_preamble(&self, diagnostics: &mut Vec<Diagnostic>) {
        for (line, text) in (1..).zip(self.preamble.lines()) {
            let is_blank = text.bytes().all(|b| b == self.separator || b == b'"' || b.is_ascii_whitespace());
            if !is_blank && !is_comment(text) && !unquoted(text).starts_with("sep=") {
                let sentence = "This line is above the header row, so it is ignored.";
                warn(
                    diagnostics,
                    Position { line, column: 1 },
                    sentence.to_owned(),
                    "start a comment with `#`",
                );
            }
        }
    }

    /// Skips empty rows and comments.
    fn for_each_row(
        &self,
        mut visit: impl FnMut(Vec<Cell>) -> Result<(), Diagnostic>,
    ) -> Result<(), Diagnostic> {
        let mut reader = csv::ReaderBuilder::new()
            .delimiter(self.separator)
            .has_headers(false)
            .flexible(true)
            .from_reader(self.rows.as_bytes());
        let newlines = |text: &str| text.matches('\n').count() as u64;
        let invalid = |line, found: &str, expected: &str| {
            Diagnostic::error(Position { line, column: 1 }, "", found, expected)
        };
        let mut record = csv::StringRecord::new();
        let mut line = 1 + newlines(self.preamble);
        let mut start = 0;

        loop {
            if !reader.read_record(&mut record).map_err(|error| invalid(line, &error.to_string(), "CSV"))? {
                return Ok(());
            }

            // The reader's own line numbers do not count the empty lines before a record.
            let end = reader.position().byte() as usize;
            let consumed = self.rows.get(start..end).unwrap_or_default();
            let source = consumed.trim_start_matches(['\r', '\n']);
            line += newlines(consumed) - newlines(source);

            if source.trim_end().contains('\n') && source.matches('"').count() % 2 == 1 {
                return Err(invalid(line, "a quote that is not closed", "a closing `\"` in this row"));
            }
            if record.len() > COLUMNS_MAX {
                return Err(invalid(line, "too many columns", &format!("at most {COLUMNS_MAX}")));
            }

            let row = cells(&record, source, line);
            if !is_comment(source) && row.iter().any(|cell| !cell.text.is_empty()) {
                visit(row)?;
            }
            line += newlines(source);
            start = end;
        }
    }
}

/// The cells of the record that was read from `source`, without surrounding whitespace.
fn cells(record: &csv::StringRecord, source: &str, line: u64) -> Vec<Cell> {
    let mut rest = source.lines().next().unwrap_or_default();
    let mut column = 1;
    let cell = |field| {
        let text = unquoted(field);
        let (before, after) = rest.split_once(text).unwrap_or(("", rest));
        column += before.chars().count() as u64;
        let position = Position { line, column };
        column += rest[before.len()..rest.len() - after.len()].chars().count() as u64;
        rest = after;
        Cell { position, text: text.to_owned() }
    };
    record.iter().map(cell).collect()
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
            Some(Column::Tenant) => id = Some(Key { position, text }),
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

/// Makes `Tenant ID`, `tenant_id` and `tenantId` equal.
fn simplified(name: &str) -> String {
    name.replace([' ', '_', '-'], "").to_ascii_lowercase()
}

/// The CSV reader keeps the quotes of a cell that follows a space, as in `a, "b"`.
fn unquoted(cell: &str) -> &str {
    let cell = cell.trim();
    cell.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).map_or(cell, str::trim)
}

/// A tenant ID may start with `#`, so a comment needs the space.
fn is_comment(line: &str) -> bool {
    line.starts_with("# ") || line.trim_end() == "#"
}

fn entry(key: &str, node: Node) -> (Key, Node) {
    (Key { position: node.position, text: key.to_owned() }, node)
}

fn warn(diagnostics: &mut Vec<Diagnostic>, position: Position, sentence: String, help: &str) {
    push_bounded(diagnostics, Diagnostic::warning(position, "", sentence, help));
}
