//! Reads the CSV file of `quorumgate key import`.
//!
//! An unknown column is an error, because it may be the one that marks a key as revoked.

use std::collections::{BTreeMap, BTreeSet};

use api::keys::HashedKey;
use auth::api_key::{self, InvalidKeyHash};
use config::diagnostic::Diagnostic;
use config::ids::{BadName, KeyName};
use config::table::{Cell, Table, is_null, simplified};
use state::keyring::KeyCapacity;

use super::scopes;

/// These are [`simplified`], so `Expires At` is `expires_at` too.
const REQUIRED_COLUMNS: [&str; 3] = ["name", "tenant", "sha256"];
const OPTIONAL_COLUMNS: [&str; 2] = ["scopes", "expiresat"];
/// Free text for people, which an API key has no place for.
const IGNORED_COLUMNS: [&str; 6] = ["comment", "comments", "description", "note", "notes", "remarks"];

/// No error quotes a row, which may have a secret in place of its hash.
#[derive(Debug, thiserror::Error)]
pub(super) enum KeyFileError {
    #[error("row {}: {}", .0.line, .0.summary())]
    Syntax(Box<Diagnostic>),
    #[error("The file needs a header row with the columns name, tenant and sha256.")]
    Header,
    #[error(
        "The column {0:?} is unknown or repeated. The optional columns are scopes, expires_at and notes."
    )]
    Column(String),
    #[error("row {row} has more cells than the header row. Quote a cell that contains the separator.")]
    ExtraCell { row: u64 },
    #[error("row {row}: The name is not valid: {source}")]
    Name { row: u64, source: BadName },
    #[error("row {row}: {source}")]
    Hash { row: u64, source: InvalidKeyHash },
    #[error("row {row} has the same {column} as row {first}.")]
    Duplicate { row: u64, column: &'static str, first: u64 },
    #[error("A cluster can have at most {} API keys.", KeyCapacity::MAX.0)]
    TooMany,
}

impl From<Diagnostic> for KeyFileError {
    fn from(diagnostic: Diagnostic) -> Self {
        Self::Syntax(Box::new(diagnostic))
    }
}

#[derive(Debug)]
pub(super) struct KeyFile {
    pub keys: Vec<HashedKey>,
    pub warnings: Vec<String>,
}

pub(super) fn parse(text: &str) -> Result<KeyFile, KeyFileError> {
    let table = Table::find(text, |name| simplified(name) == "sha256").ok_or(KeyFileError::Header)?;

    let mut columns = Vec::new();
    let mut rows = Vec::new();
    table.for_each_row(|cells| {
        if columns.is_empty() {
            columns = read_header(&cells)?;
        } else if rows.len() == KeyCapacity::MAX.0 {
            return Err(KeyFileError::TooMany);
        } else {
            rows.push(read_key(&cells, &columns)?);
        }
        Ok(())
    })?;
    check_rows(&rows)?;

    let ignored =
        table.ignored_lines().map(|row| format!("Row {row} is above the header row, so it is ignored."));
    Ok(KeyFile { keys: rows.into_iter().map(|(_, key)| key).collect(), warnings: ignored.collect() })
}

/// A spreadsheet can export columns without a name. They are empty strings in the result.
fn read_header(cells: &[Cell]) -> Result<Vec<String>, KeyFileError> {
    let columns: Vec<String> = cells.iter().map(|cell| simplified(&cell.text)).collect();
    if !REQUIRED_COLUMNS.into_iter().all(|required| columns.iter().any(|column| column == required)) {
        return Err(KeyFileError::Header);
    }

    let mut unused = BTreeSet::from_iter(REQUIRED_COLUMNS.into_iter().chain(OPTIONAL_COLUMNS));
    for (column, cell) in columns.iter().zip(cells) {
        let is_ignored = column.is_empty() || IGNORED_COLUMNS.contains(&column.as_str());
        if !is_ignored && !unused.remove(column.as_str()) {
            return Err(KeyFileError::Column(cell.text.clone()));
        }
    }
    Ok(columns)
}

/// The number of the row, and its key.
fn read_key(cells: &[Cell], columns: &[String]) -> Result<(u64, HashedKey), KeyFileError> {
    let row = cells[0].position.line;
    let has_column = |index: usize| columns.get(index).is_some_and(|column| !column.is_empty());
    if cells.iter().enumerate().any(|(index, cell)| !cell.text.is_empty() && !has_column(index)) {
        return Err(KeyFileError::ExtraCell { row });
    }

    let value = |name: &str| {
        let text = &cells.get(columns.iter().position(|column| column == name)?)?.text;
        if text.is_empty() || is_null(text) { None } else { Some(text.clone()) }
    };
    let key = HashedKey {
        name: value("name").unwrap_or_default(),
        sha256: value("sha256").unwrap_or_default(),
        tenant: value("tenant"),
        scopes: scopes::from_cell(&value("scopes").unwrap_or_default()),
        expires_at: value("expiresat"),
    };
    Ok((row, key))
}

/// A node validates one batch at a time, so it cannot find the duplicates in a whole file.
fn check_rows(rows: &[(u64, HashedKey)]) -> Result<(), KeyFileError> {
    let mut rows_by_name = BTreeMap::new();
    let mut rows_by_hash = BTreeMap::new();
    for &(row, ref key) in rows {
        let name = KeyName::parse(&key.name).map_err(|source| KeyFileError::Name { row, source })?;
        let hash = api_key::parse_hash(&key.sha256).map_err(|source| KeyFileError::Hash { row, source })?;
        if let Some(first) = rows_by_name.insert(name, row) {
            return Err(KeyFileError::Duplicate { row, column: "name", first });
        }
        if let Some(first) = rows_by_hash.insert(hash, row) {
            return Err(KeyFileError::Duplicate { row, column: "sha256", first });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str) -> Result<Vec<HashedKey>, KeyFileError> {
        parse(&text.replace("HASH", &"a".repeat(63))).map(|file| file.keys)
    }

    #[test]
    fn a_column_with_notes_is_ignored() {
        let keys = parsed("name,tenant,Remarks,sha256\nci,acme,for the build,HASH1\n").expect("it is valid");

        assert_eq!((keys[0].name.as_str(), keys[0].tenant.as_deref()), ("ci", Some("acme")));
    }

    #[test]
    fn an_export_of_a_spreadsheet_or_database_is_read() {
        let text = "SHA256,Name,tenant,scopes\r\nHASH1, ci ,\"Acme, Inc.\",read\r\nHASH2,app,,\r\n";
        let keys = parsed(text).expect("it is valid");

        assert_eq!((keys[0].name.as_str(), keys[0].tenant.as_deref()), ("ci", Some("Acme, Inc.")));
        assert_eq!((keys[1].tenant.as_deref(), keys[1].scopes.len()), (None, 0));
    }

    #[test]
    fn separators_empty_rows_and_missing_values_are_read_as_they_were_meant() {
        let text = "sep=;\nName;Tenant;SHA-256;Scopes;Expires At;\nci;NULL;HASH1;a,b;\\N;\n;;;;;\n";
        let keys = parsed(text).expect("it is valid");

        assert_eq!(keys.len(), 1);
        assert_eq!((&keys[0].tenant, &keys[0].expires_at), (&None, &None));
        assert_eq!(keys[0].scopes, ["a", "b"]);
    }

    #[test]
    fn an_error_names_its_row_and_quotes_no_secret() {
        for (text, expected) in [
            ("", "needs a header row"),
            ("ci,acme,hunter2", "needs a header row"),
            ("name,tenant,sha256,revoked", "\"revoked\" is unknown"),
            ("name,tenant,sha256\nci,acme,hunter2", "row 2: `sha256` must be"),
            ("name,tenant,sha256,scopes\n\nci,acme,HASH1,read,hunter2", "row 3 has more cells"),
            ("name,tenant,sha256\nMy key,acme,HASH1", "row 2: The name"),
            ("name,tenant,sha256\na,t,HASH1\na,t,HASH2", "row 3 has the same name as row 2"),
            ("name,tenant,sha256\na,t,HASH1\nb,t,HASH1", "row 3 has the same sha256 as row 2"),
        ] {
            let message = parsed(text).expect_err(expected).to_string();
            assert!(message.contains(expected) && !message.contains("hunter2"), "{message}");
        }
    }
}
