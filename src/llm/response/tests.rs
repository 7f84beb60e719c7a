use http::HeaderValue;

use super::*;
use crate::fuzz::response::{EVENTS, JSON, meter, pointer_meter, scan};

const CHAT_CONTENT: &str =
    r#"{"choices":[{"delta":{"content":"\"usage\":{\"prompt_tokens\":9}"}}],"usage":null}"#;
const CHAT_USAGE: &str = r#"{"choices":[],"usage":{"prompt_tokens":30,"completion_tokens":5,"prompt_tokens_details":{"cached_tokens":20}}}"#;
const MESSAGE_START: &str = r#"{"type":"message_start","message":{"usage":{"input_tokens":4,
data: "cache_read_input_tokens":20,"cache_creation_input_tokens":6,"output_tokens":1}}}"#;
const GEMINI_FIRST: &str =
    r#"{"candidates":[{}],"usageMetadata":{"promptTokenCount":28,"candidatesTokenCount":1}}"#;
const GEMINI_LAST: &str = concat!(
    r#"{"candidates":[{"finishReason":"STOP"}],"usageMetadata":{"promptTokenCount":28,"toolUsePromptTokenCount":2,"#,
    r#""cachedContentTokenCount":20,"candidatesTokenCount":2,"thoughtsTokenCount":3}}"#
);

fn events(all: &[&str]) -> String {
    all.iter().map(|data| format!("event: e\ndata: {data}\n\n")).collect()
}

/// The output and the usage, which must be the same wherever the body is split.
fn scanned(
    scanner: impl Fn() -> Box<dyn ResponseMeter>,
    content_type: &'static str,
    body: &str,
) -> (String, Measurement) {
    let body = body.as_bytes();
    let whole = scan(scanner(), content_type, [body]);
    for at in 0..body.len() {
        assert_eq!(scan(scanner(), content_type, [&body[..at], &body[at..]]), whole, "split at {at}");
    }
    assert_eq!(scan(scanner(), content_type, body.chunks(1)), whole, "single bytes");
    (String::from_utf8(whole.0).expect("UTF-8"), whole.1)
}

/// Input, cached and output tokens, and whether they are final. The body must pass unchanged.
fn usage(api: Api, content_type: &'static str, body: &str) -> (u64, u64, u64, bool) {
    let (output, usage) = scanned(|| meter(api, false), content_type, body);
    assert_eq!(output, body);
    assert_eq!(usage.cost.tokens, Some(usage.input_tokens + usage.output_tokens));
    (usage.input_tokens, usage.cached_tokens, usage.output_tokens, usage.is_complete)
}

fn filtering_scanner() -> Box<dyn ResponseMeter> {
    let mut scanner = meter(Api::OpenaiChat, true);
    let mut headers = HeaderMap::from_iter([
        (header::CONTENT_TYPE, HeaderValue::from_static("Text/Event-Stream; charset=utf-8")),
        (header::CONTENT_LENGTH, HeaderValue::from(1_000)),
    ]);
    scanner.on_head(StatusCode::OK, &mut headers);
    assert!(!headers.contains_key(header::CONTENT_LENGTH));
    scanner
}

#[test]
fn every_api_reports_its_usage_wherever_the_body_is_split() {
    let response =
        r#"{"usage":{"input_tokens":30,"input_tokens_details":{"cached_tokens":20},"output_tokens":5}}"#;
    let completed = format!(r#"{{"type":"response.completed","response":{response}}}"#);
    let message = r#"{"usage":{"input_tokens":10,"cache_read_input_tokens":20,"output_tokens":5}}"#;
    let delta = |output| format!(r#"{{"usage":{{"input_tokens":null,"output_tokens":{output}}}}}"#);
    for (api, content_type, body) in [
        (Api::OpenaiChat, JSON, CHAT_USAGE.to_owned()),
        (Api::OpenaiChat, EVENTS, events(&[CHAT_CONTENT, CHAT_USAGE, CHAT_USAGE, "[DONE]"])),
        (Api::OpenaiResponses, JSON, response.to_owned()),
        (Api::OpenaiResponses, EVENTS, events(&[r#"{"response":{"usage":null}}"#, &completed])),
        (Api::Anthropic, JSON, message.to_owned()),
        (Api::Anthropic, EVENTS, events(&[MESSAGE_START, &delta(3), &delta(5)])),
        (Api::Gemini, JSON, GEMINI_LAST.to_owned()),
        (Api::Gemini, JSON, format!("[{GEMINI_FIRST}\r\n,\r\n{GEMINI_LAST}]")),
        (Api::Gemini, EVENTS, events(&[GEMINI_FIRST, GEMINI_LAST]).replace('\n', "\r\n")),
    ] {
        assert_eq!(usage(api, content_type, &body), (30, 20, 5, true), "{body}");
    }
    let embeddings = r#"{"data":[{"embedding":[0.5,-1e-3]}],"usage":{"prompt_tokens":8,"total_tokens":8}}"#;
    assert_eq!(usage(Api::OpenaiEmbeddings, JSON, embeddings), (8, 0, 0, true));
}

#[test]
fn a_stream_that_ends_early_reports_what_it_has_so_far() {
    let error = r#"{"type":"error","error":{"type":"overloaded_error"}}"#;
    assert_eq!(usage(Api::Anthropic, EVENTS, &events(&[MESSAGE_START, error])), (30, 20, 1, false));
    assert_eq!(usage(Api::Gemini, EVENTS, &events(&[GEMINI_FIRST, error])), (28, 0, 1, false));
    assert_eq!(usage(Api::Gemini, JSON, &format!("[{GEMINI_FIRST},{error}]")), (28, 0, 1, false));
    assert_eq!(usage(Api::OpenaiChat, EVENTS, &events(&[CHAT_CONTENT, "[DONE]"])), (0, 0, 0, false));
}

#[test]
fn usage_is_final_after_the_last_event_even_if_the_body_never_ends() {
    let mut scanner = filtering_scanner();
    scanner.on_data(events(&[CHAT_USAGE]).into());
    assert!(!scanner.measurement().is_complete);
    scanner.on_data(events(&["[DONE]"]).into());
    assert!(scanner.measurement().is_complete);
}

#[test]
fn missing_or_malformed_usage_is_not_final_and_the_body_still_passes() {
    for count in ["-1", "\"many\"", "{}", "null", "1e12"] {
        let body = format!(r#"{{"usage":{{"prompt_tokens":7,"completion_tokens":{count}}}}}"#);
        assert_eq!(usage(Api::OpenaiChat, JSON, &body), (7, 0, 0, false), "{count}");
    }
    for body in ["", "<html>}]", "{}", r#"{"usage":{"prompt_tokens":7,"completion_tokens":1"#] {
        assert_eq!(usage(Api::OpenaiChat, JSON, body), (0, 0, 0, false), "{body}");
    }
    let after_broken_event = events(&[r#"{"choices":[{"text":"cut"#, CHAT_USAGE]);
    assert_eq!(usage(Api::OpenaiChat, EVENTS, &after_broken_event), (30, 20, 5, true));
}

#[test]
fn only_the_usage_event_that_the_client_did_not_request_is_removed() {
    let without_choices = r#"{"choices":[],"prompt_filter_results":[]}"#;
    let usage_with_content = CHAT_USAGE.replace("[]", "[{}]");
    let before = events(&[without_choices, CHAT_CONTENT, &usage_with_content]) + ": ping\n";
    let after = events(&["[DONE]"]) + "data: incomplete";
    for line_end in ["\n", "\r\n", "\r"] {
        let body = format!("{before}{}{after}", events(&[CHAT_USAGE])).replace('\n', line_end);
        let (output, usage) = scanned(filtering_scanner, EVENTS, &body);
        assert_eq!(output, format!("{before}{after}").replace('\n', line_end));
        assert_eq!((usage.cost.tokens, usage.is_complete), (Some(35), true));
    }
}

#[test]
fn content_is_forwarded_at_once_and_without_a_copy() {
    let mut scanner = filtering_scanner();
    for chunk in
        [events(&[CHAT_CONTENT, CHAT_CONTENT]), ": ping\n".into(), r#"data: {"choices":[{"de"#.into()]
    {
        let chunk = Bytes::from(chunk);
        let output = scanner.on_data(chunk.clone());
        assert_eq!((output.as_ptr(), output.len()), (chunk.as_ptr(), chunk.len()));
    }
}

#[test]
fn an_endless_event_is_held_back_only_up_to_the_bound() {
    let mut scanner = filtering_scanner();
    let mut held = 0;
    for _ in 0..100 {
        held += 1_000;
        held -= scanner.on_data(vec![b'x'; 1_000].into()).len();
        assert!(held <= HELD_BYTES_MAX);
    }
    assert_eq!(held, 0);
}

#[test]
fn a_generic_meter_takes_the_last_value_at_its_pointer() {
    let cost = |content_type, body: &str| {
        let scanner = || pointer_meter("/usage/cost");
        let (_, usage) = scanned(scanner, content_type, body);
        (usage.cost.tokens, usage.cost.money, usage.is_complete)
    };
    assert_eq!(cost(JSON, r#"{"usage":{"cost":1.25}}"#), (Some(2), Some(1_250_000_000), true));
    let stream = events(&[r#"{"usage":{"cost":1}}"#, r#"{"usage":{"cost":"3"}}"#, "{}"]);
    assert_eq!(cost(EVENTS, &stream), (Some(3), Some(3_000_000_000), true));
    assert_eq!(cost(JSON, r#"{"usage":{"cost":-1}}"#), (Some(0), Some(0), false));
}
