//! Reads `fields.txt`, which classifies every field of the LLM APIs.

use config::meter::Api;
use serde::de::DeserializeOwned;
use serde::de::value::{Error, StrDeserializer};

const TABLE: &str = include_str!("fields.txt");

/// The fields of one API in one place, each with its rule.
///
/// # Panics
/// If the table has a rule that is not a variant of `R`.
pub fn entries<R: DeserializeOwned + Copy>(api: Api, place: &str) -> Vec<(&'static str, R)> {
    let mut entries = Vec::new();
    let mut is_selected = false;
    for line in TABLE.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        // A section starts with `[PLACE API API …]`, and has lines of the form `RULE: FIELD FIELD …`.
        if line.starts_with('[') {
            let mut words = line.trim_matches(['[', ']']).split(' ');
            is_selected = words.next() == Some(place) && words.any(|word| word == api.as_str());
        } else if is_selected {
            let (rule, fields) = line.split_once(": ").expect("a rule and its fields");
            let rule = R::deserialize(StrDeserializer::<Error>::new(rule)).expect("a known rule");
            entries.extend(fields.split(' ').map(|field| (field, rule)));
        }
    }
    entries
}
