//! Fuzz target for the analysis of LLM requests. The input is a request body.

use config::ids::ModelName;
use config::meter::{Api, Model};
use serde_json::Value;

use crate::meter::Edit;
use crate::meter::request::Request;

/// The fields that a meter may edit.
const EDITED: [&str; 6] = [
    "generationConfig",
    "generation_config",
    "max_completion_tokens",
    "max_output_tokens",
    "max_tokens",
    "stream_options",
];

pub(in crate::meter) fn model() -> Model {
    let name = ModelName::parse("small").expect("a valid name");
    Model { name, max_input_tokens: 10_000, max_output_tokens: 100, per_million: None }
}

/// Checks for each API that an edited request is valid, needs no further edits, has the same worst-case output, and differs
/// from the original only in the fields that a meter may edit.
///
/// # Panics
/// If a property does not hold.
pub fn check(input: &[u8]) {
    for (_, api) in Api::WORDS {
        let Ok(request) = Request::parse(api, input) else { continue };
        if api != Api::Gemini && request.model().is_err() {
            continue;
        }
        let Ok(estimate) = request.estimate(&model(), 1) else { continue };
        let mut edited = input.to_vec();
        Edit::apply_all(estimate.edits, &mut edited);
        let again = match Request::parse(api, &edited) {
            Err(crate::meter::MeterError::TooManyMembers { .. }) => continue,
            parsed => parsed.and_then(|request| request.estimate(&model(), 1)).expect("a valid request"),
        };
        assert_eq!(again.edits, []);
        assert_eq!(again.tokens.output, estimate.tokens.output);
        assert_eq!(other_fields(&edited), other_fields(input));
    }
}

fn other_fields(body: &[u8]) -> Option<Value> {
    let mut value: Value = serde_json::from_slice(body).ok()?;
    value.as_object_mut()?.retain(|key, _| !EDITED.contains(&key.as_str()));
    Some(value)
}

/// A request for each API.
pub fn seeds() -> Vec<Vec<u8>> {
    [
        r#"{"model":"small","messages":[{"role":"user","content":"Hi\n"}],"stream":true,"n":2,"max_tokens":500}"#,
        r#"{"model":"small","stream":true,"stream_options":{"include_usage":false},"max_completion_tokens":null}"#,
        r#"{"model":"small","input":[{"id":"a"}],"tools":[{"type":"web_search"}],"background":false}"#,
        r#"{"model":"small","input":["a","b"],"max_output_tokens":7}"#,
        r#"{"contents":[{"parts":[{"text":"Hi"}]}],"generationConfig":{"candidateCount":2,"topP":0.5}}"#,
    ]
    .map(Vec::from)
    .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_properties_hold_for_the_seeds_with_any_one_byte_removed() {
        for seed in seeds() {
            check(&seed);
            (0..seed.len()).for_each(|at| check(&[&seed[..at], &seed[at + 1..]].concat()));
        }
    }
}
