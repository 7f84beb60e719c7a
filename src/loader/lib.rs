//! Loads a gateway configuration from local files, and validates it as a node would. The CLI, the controller
//! and the simulator share it, so the same files mean the same to each.

pub mod contract_files;
pub mod input;
pub mod validation;

use std::path::{Path, PathBuf};

use api::config::ConfigSource;
use gateway_io::unusable::Unusable;

use crate::input::{Input, InputError};
use crate::validation::{Secrets, ValidationError, validate_without};

/// A configuration that passed local validation.
#[derive(PartialEq)]
pub struct Loaded {
    pub source: ConfigSource,
    pub warnings: String,
}

impl Loaded {
    pub fn print_warnings(self) -> ConfigSource {
        gateway_io::print::notice(&self.warnings);
        self.source
    }
}

#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    #[error(
        "Cannot read {0}. Expected a file, a directory of .yaml and .json files, or `-` for standard input."
    )]
    Unreadable(#[from] InputError),
    #[error(
        "{0} is a node configuration, not a gateway configuration. A node reads its own file when it starts."
    )]
    NodeFile(String),
    #[error(transparent)]
    Invalid(#[from] ValidationError),
}

impl LoadError {
    /// Whether the path is a directory without configuration files.
    pub fn is_empty_directory(&self) -> bool {
        matches!(self, Self::Unreadable(InputError::FileCount { count: 0, .. }))
    }
}

/// Reads and validates a gateway configuration, and inlines its public key files.
pub fn load(path: &Path, overlays: &[PathBuf]) -> Result<Loaded, LoadError> {
    load_input(&Input::load_with(path, overlays)?, &[])
}

/// Validates `input`, except for the files that `stored` names, which only the cluster has.
pub fn load_input(input: &Input, stored: &[Unusable]) -> Result<Loaded, LoadError> {
    let Input { name, folder, text, warnings: skipped } = input;
    if looks_like_a_node_file(text) {
        return Err(LoadError::NodeFile(name.clone()));
    }

    let (source, warnings) = validate_without(name, folder, text, Secrets::Elsewhere, stored)?;
    Ok(Loaded { source, warnings: skipped.clone() + &warnings })
}

/// A node configuration has a `cluster` or `data` section; a gateway configuration has neither.
pub fn looks_like_a_node_file(text: &str) -> bool {
    let has_section = |name: &str| {
        // Only a file that is not in plain block style needs parsing, and only if it has the key somewhere.
        let is_key = |(at, _): (usize, &str)| {
            text[at + name.len()..].trim_start_matches(['"', '\'', ' ']).starts_with(':')
        };
        text.lines().any(|line| line.strip_prefix(name).is_some_and(|rest| rest.starts_with(':')))
            || (text.match_indices(name).any(is_key)
                && config::yaml::read_all(text).is_ok_and(|tree| tree.get(name).is_some()))
    };
    has_section("cluster") || has_section("data")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_file_is_recognized_in_any_style() {
        for text in ["name: a\ndata: [", r#"{"name": "a", "data": "d"}"#, "  name: a\n  cluster : {}\n"] {
            assert!(looks_like_a_node_file(text), "{text}");
        }
        assert!(!looks_like_a_node_file("upstreams:\n  data: {}\n"));
    }
}
