//! Fuzz target for the response scanner. The input is a response body.

use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use config::meter::{Api, Meter, Model};
use http::{HeaderMap, HeaderValue, StatusCode, header};
use quota::cost::{Measurement, ResponseMeter};

use super::request::{priced_model, quote, settings};
use crate::response::{Paths, Progress, ResponseProbe, ResponseScanner};

pub(crate) const EVENTS: &str = "text/event-stream";
pub(crate) const JSON: &str = "application/json";

/// The meter of a minimal request. For a chat stream, it removes the usage event.
pub(crate) fn meter(api: Api, is_stream: bool) -> Box<dyn ResponseMeter> {
    static SETUP: LazyLock<(Model, Meter)> = LazyLock::new(|| (priced_model(), settings("tight")));
    let (model, settings) = &*SETUP;
    quote(api, format!(r#"{{"stream":{is_stream}}}"#).as_bytes(), model, settings)
        .expect("a valid request")
        .meter
}

pub(crate) fn pointer_meter(pointer: &str) -> Box<dyn ResponseMeter> {
    Box::new(ResponseScanner::for_pointer(Arc::new(Paths::new([pointer]))))
}

pub(crate) fn headers(content_type: &'static str) -> HeaderMap {
    HeaderMap::from_iter([(header::CONTENT_TYPE, HeaderValue::from_static(content_type))])
}

/// Passes a complete body through `scanner`. Returns what the client receives, and the usage.
pub(crate) fn scan<'c>(
    mut scanner: Box<dyn ResponseMeter>,
    content_type: &'static str,
    chunks: impl IntoIterator<Item = &'c [u8]>,
) -> (Vec<u8>, Measurement) {
    scanner.on_head(StatusCode::OK, &mut headers(content_type));
    let mut output = Vec::new();
    for chunk in chunks {
        output.extend_from_slice(&scanner.on_data(Bytes::copy_from_slice(chunk)));
    }
    output.extend_from_slice(&scanner.on_end());
    (output, scanner.measurement())
}

/// Checks that the result does not depend on how the body is split, and that the body passes unchanged unless
/// a usage event is removed. Also checks that the token count never falls.
///
/// # Panics
/// If a property does not hold.
pub fn check(input: &[u8]) {
    for (_, api) in Api::WORDS {
        check_meter(input, &|| meter(api, false), false);
        check_probe(input, api);
    }
    check_meter(input, &|| meter(Api::OpenaiChat, true), true);
    check_meter(input, &|| pointer_meter("/usage/0/cost"), false);
}

/// With `may_remove`, the meter may omit bytes from what it forwards.
fn check_meter(input: &[u8], new_meter: &dyn Fn() -> Box<dyn ResponseMeter>, may_remove: bool) {
    for content_type in [EVENTS, JSON] {
        let whole = scan(new_meter(), content_type, [input]);
        for chunk_bytes in [1, 7] {
            assert_eq!(scan(new_meter(), content_type, input.chunks(chunk_bytes)), whole);
        }

        let (forwarded, measured) = whole;
        let (_, half) = scan(new_meter(), content_type, [&input[..input.len() / 2]]);
        assert!(half.input_tokens + half.output_tokens <= measured.input_tokens + measured.output_tokens);

        let mut remaining = input.iter();
        let is_subsequence = forwarded.iter().all(|byte| remaining.any(|original| original == byte));
        assert!(forwarded == input || (may_remove && is_subsequence));
    }
}

/// A probe has the same result for single bytes as for the whole input.
fn check_probe(input: &[u8], api: Api) {
    for content_type in [EVENTS, JSON] {
        let mut probe = ResponseProbe::new(api, &headers(content_type));
        let bytewise =
            input.chunks(1).map(|byte| probe.feed(byte)).find(|progress| *progress != Progress::Pending);

        let whole = ResponseProbe::new(api, &headers(content_type)).feed(input);
        assert_eq!(whole, bytewise.unwrap_or_default());
    }
}

/// A response of each API.
pub fn seeds() -> Vec<Vec<u8>> {
    [
        ": ping\r\ndata: {\"choices\":[{}],\"usage\":null}\r\n\r\n\
         data: {\"choices\":[],\"usage\":{\"prompt_tokens\":3,\"completion_tokens\":2}}\r\n\r\n\
         data: [DONE]\n\n",
        "event: a\ndata: {\"type\":\"response.completed\",\n\
         data: \"response\":{\"usage\":{\"input_tokens\":1}}}\n\n",
        r#"{"content":"\"\\","usage":{"input_tokens":1,"cache_read_input_tokens":2,"output_tokens":3}}"#,
        r#"[{"candidates":[{"finishReason":"STOP"}],"usageMetadata":{"promptTokenCount":4}},{}]"#,
        r#"{"usage":{"speed":"fast","iterations":[{"type":"compaction","input_tokens":7},{"type":"advisor_message"}]}}"#,
        r#"{"usageMetadata":{"totalTokenCount":9,"promptTokensDetails":[{"modality":"AUDIO","tokenCount":3}]}}"#,
        r#"{"service_tier":"priority","output":[{"type":"web_search_call"}]}"#,
        "data: {\"delta\":\"Hi\"}\n\n{\n \"error\":{}\n}\n",
        r#"{"usage":[{"c\u006fst":1.5e-3}]}"#,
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
