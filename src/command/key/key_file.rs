//! Reads the CSV file of `quorumgate key import`.
//!
//! An unknown column is an error, because it may be the one that marks a key as revoked.

use std::collections::{BTreeMap, BTreeSet};

use api::keys::HashedKey;
use auth::api_key::{self, InvalidKeyHash};
use config::ids::{BadName, KeyName};
use state::keyring::Keyring;

const REQUIRED_COLUMNS: [&str; 3] = ["name", "tenant", "sha256"];
const OPTIONAL_COLUMNS: [&str; 2] = ["scopes", "expires_at"];

#[derive(Debug, thiserror::Error)]
pub(super) enum KeyFileError {
    #[error(transparent)]
    Csv(#[from] csv::Error),
    #[error("The first row must name the columns name, tenant and sha256, separated by commas.")]
    Header,
    #[error("The column {0:?} is unknown or repeated. The optional columns are scopes and expires_at.")]
    Column(String),
    #[error("row {row}: The name is not valid: {source}")]
    Name { row: usize, source: BadName },
    #[error("row {row}: {source}")]
    Hash { row: usize, source: InvalidKeyHash },
    #[error("row {row} has the same {column} as row {first}.")]
    Duplicate { row: usize, column: &'static str, first: usize },
    #[error("A cluster can have at most {} API keys.", Keyring::KEYS_MAX)]
    TooMany,
}

pub(super) fn parse(text: &str) -> Result<Vec<HashedKey>, KeyFileError> {
    let text = text.trim_start_matches('\u{feff}');
    let mut reader = csv::ReaderBuilder::new().trim(csv::Trim::All).from_reader(text.as_bytes());
    let columns: Vec<String> = reader.headers()?.iter().map(str::to_ascii_lowercase).collect();
    check_columns(&columns)?;

    let mut keys = Vec::new();
    for record in reader.records() {
        if keys.len() == Keyring::KEYS_MAX {
            return Err(KeyFileError::TooMany);
        }

        let record = record?;
        let cell = |name: &str| {
            let value = record.get(columns.iter().position(|column| column == name)?)?;
            if value.is_empty() { None } else { Some(value.to_owned()) }
        };
        keys.push(HashedKey {
            name: cell("name").unwrap_or_default(),
            sha256: cell("sha256").unwrap_or_default(),
            tenant: cell("tenant"),
            scopes: scopes(&cell("scopes").unwrap_or_default()),
            expires_at: cell("expires_at"),
        });
    }

    check_rows(&keys)?;
    Ok(keys)
}

/// Reads `a b`, `a,b`, a JSON array, or PostgreSQL's `{a,b}`.
fn scopes(cell: &str) -> Vec<String> {
    let list = if cell.starts_with(['{', '[']) { cell.trim_matches(['{', '}', '[', ']']) } else { cell };
    list.split([' ', ',', '"']).filter(|scope| !scope.is_empty()).map(str::to_owned).collect()
}

fn check_columns(columns: &[String]) -> Result<(), KeyFileError> {
    if !REQUIRED_COLUMNS.into_iter().all(|required| columns.iter().any(|column| column == required)) {
        return Err(KeyFileError::Header);
    }

    let mut unused = BTreeSet::from_iter(REQUIRED_COLUMNS.into_iter().chain(OPTIONAL_COLUMNS));
    for column in columns {
        if !unused.remove(column.as_str()) {
            return Err(KeyFileError::Column(column.clone()));
        }
    }
    Ok(())
}

/// A node validates one batch at a time, so it cannot find the duplicates in a whole file.
fn check_rows(keys: &[HashedKey]) -> Result<(), KeyFileError> {
    let mut rows_by_name = BTreeMap::new();
    let mut rows_by_hash = BTreeMap::new();
    // The header is row 1.
    for (row, key) in (2..).zip(keys) {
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
        parse(&text.replace("HASH", &"a".repeat(63)))
    }

    #[test]
    fn an_export_of_a_spreadsheet_or_database_is_read() {
        let text = "\u{feff}SHA256,Name,tenant,scopes\r\nHASH1, ci ,\"Acme, Inc.\",read\r\nHASH2,app,,\r\n";
        let keys = parsed(text).expect("it is valid");

        assert_eq!((keys[0].name.as_str(), keys[0].tenant.as_deref()), ("ci", Some("Acme, Inc.")));
        assert_eq!((keys[1].tenant.as_deref(), keys[1].scopes.len()), (None, 0));
        for cell in ["a b", "a, b", "{a,b}", r#"["a", "b"]"#] {
            assert_eq!(scopes(cell), ["a", "b"]);
        }
    }

    #[test]
    fn an_error_names_its_row_and_quotes_no_secret() {
        for (text, expected) in [
            ("", "The first row"),
            ("ci,acme,hunter2", "The first row"),
            ("name,tenant,sha256,revoked", "\"revoked\" is unknown"),
            ("name,tenant,sha256\nci,acme,hunter2", "row 2: `sha256` must be"),
            ("name,tenant,sha256\nMy key,acme,HASH1", "row 2: The name"),
            ("name,tenant,sha256\na,t,HASH1\na,t,HASH2", "row 3 has the same name as row 2"),
            ("name,tenant,sha256\na,t,HASH1\nb,t,HASH1", "row 3 has the same sha256 as row 2"),
        ] {
            let message = parsed(text).expect_err(expected).to_string();
            assert!(message.contains(expected) && !message.contains("hunter2"), "{message}");
        }
    }
}
