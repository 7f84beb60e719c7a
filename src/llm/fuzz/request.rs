//! Fuzz target for the analysis of LLM requests. The input is a request body.

use config::meter::{Api, Meter, Model};
use message::body_buffer::Edit;
use message::rejection::MeterError;
use serde_json::{Value, json};

use crate::{Quote, Request, Target};

/// The fields that a meter may edit.
const EDITED: [&str; 8] = [
    "generationConfig",
    "generation_config",
    "max_completion_tokens",
    "max_output_tokens",
    "max_tokens",
    "model",
    "stream_options",
    "thinking",
];

pub(crate) fn model() -> Model {
    let model = json!({
        "name": "small", "max_input_tokens": 10_000, "max_output_tokens": 100, "max_image_tokens": 1_000
    });
    serde_json::from_value(model).expect("a valid model")
}

/// A model with every kind of price.
pub(crate) fn priced_model() -> Model {
    let model = json!({
        "name": "large", "max_input_tokens": 1_000_000, "max_output_tokens": 64_000,
        "max_tokens_field": "max_tokens",
        "per_million": {
            "input": "1", "cache_read": "0.1", "cache_write": "1.25", "cache_write_12h": "3", "output": "5",
            "audio_input": "10", "audio_output": "20", "image_input": "1.2", "image_output": "4",
        },
        "price_overrides": [
            {"above_input_tokens": 200_000, "per_million": {"input": "2", "output": "7.5"}},
            {"tier": "priority", "per_million": {"input": "3", "output": "10"}},
            {"tier": "fast", "per_million": {"input": "6", "output": "30"}},
        ],
        "region_factors": {"us": "1.1"},
        "per_tool_call": {"web_search": "0.01", "file_search": "0.002", "code_execution": "0.03"},
    });
    serde_json::from_value(model).expect("a valid model")
}

pub(crate) fn settings(estimate: &str) -> Meter {
    serde_json::from_value(json!({"estimate": estimate})).expect("a valid meter")
}

/// An advisor is the same model, and keeps its name.
pub(crate) fn quote(api: Api, body: &[u8], model: &Model, settings: &Meter) -> Result<Quote, MeterError> {
    let request = Request::inspect(api, "", body, settings)?;
    let advisor = request.advisor().map(|provider_model| Target { model, provider_model });
    request.quote(Target { model, provider_model: model.name.as_str() }, advisor)
}

/// Checks for each API that an edited request is valid, needs no further edits, and differs from the original
/// only in the fields that a meter may edit. Also checks that the tight estimate is at least a quarter of the
/// worst case.
///
/// # Panics
/// If a property does not hold.
pub fn check(input: &[u8]) {
    let worst_case = settings("worst-case");
    let tight = settings("tight");
    for model in [model(), priced_model()] {
        for (_, api) in Api::WORDS {
            let Ok(Quote { reservation, edits, .. }) = quote(api, input, &model, &worst_case) else {
                continue;
            };
            let part = quote(api, input, &model, &tight).expect("the same verdict").reservation;
            for (part, whole) in [(part.tokens, reservation.tokens), (part.money, reservation.money)] {
                assert!(part <= whole && whole <= part.map(|part| part.saturating_mul(4)));
            }
            let mut edited = input.to_vec();
            Edit::apply_all(edits, &mut edited);
            match quote(api, &edited, &model, &worst_case) {
                Err(MeterError::TooManyMembers { .. }) => {}
                again => assert_eq!(again.expect("a valid request").edits, []),
            }
            assert_eq!(other_fields(&edited), other_fields(input));
        }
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
        r#"{"max_tokens":99999,"thinking":{"budget_tokens":90000},"speed":"fast","cache_control":{"ttl":"1h"}}"#,
        r#"{"tools":[{"type":"advisor_20260301","model":"a","max_uses":2}],"inference_geo":"us","system":"\ud83d\\"}"#,
        r#"{"messages":[{"content":[{"type":"image","source":{"data":"AA"}}]}],"modalities":["audio"]}"#,
        r#"{"contents":{"parts":{"inlineData":{"mimeType":"image/png","data":"AA"}}},"service_tier":"priority"}"#,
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
