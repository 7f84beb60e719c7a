use config::meter::{MaxTokensField, Model, UnknownFields};

use super::*;
use crate::fuzz::request::{model, quote, settings};

const INPUT_MAX: u64 = 10_000;

fn reserved(api: Api, body: &str) -> Result<u64, MeterError> {
    Ok(quote(api, body.as_bytes(), &model(), &settings("worst-case"))?.reservation.tokens.expect("tokens"))
}

fn edited(api: Api, body: &str, model: &Model) -> String {
    let quote = quote(api, body.as_bytes(), model, &settings("worst-case")).expect(body);
    let mut bytes = body.as_bytes().to_vec();
    Edit::apply_all(quote.edits, &mut bytes);
    String::from_utf8(bytes).expect("UTF-8")
}

/// The tokens that are reserved beyond the body's own, and the body that the upstream receives.
fn forwarded(api: Api, body: &str) -> (u64, String) {
    (reserved(api, body).expect(body) - body.len() as u64 - 256, edited(api, body, &model()))
}

#[test]
fn a_request_within_the_limits_is_forwarded_byte_for_byte() {
    for (api, body, output) in [
        (Api::OpenaiChat, r#" { "max_tokens" : 7, "n": 3, "seed": 1.50, "user": "\u00e9" } "#, 21),
        (Api::OpenaiChat, r#"{"max_tokens":90,"max_completion_tokens":5}"#, 90),
        (Api::OpenaiChat, r#"{"max_tokens":1,"stream":true,"stream_options":{"include_usage":true}}"#, 1),
        (Api::OpenaiResponses, r#"{"max_output_tokens":100,"background":false,"stream":true}"#, 100),
        (Api::OpenaiEmbeddings, r#"{"input":"a"}"#, 0),
        (Api::Anthropic, r#"{"max_tokens":0}"#, 0),
        (Api::Anthropic, r#"{"max_tokens":1,"system":"cut \ud83d","\ude00":"\\"}"#, 1),
        (Api::Anthropic, r#"{"max_tokens":9,"thinking":{"budget_tokens":2000},"speed":"fast"}"#, 9),
        (Api::Gemini, r#"{"generation_config":{"max_output_tokens":9,"candidateCount":2}}"#, 18),
    ] {
        assert_eq!(forwarded(api, body), (output, body.to_owned()));
    }
}

#[test]
fn the_maximum_output_is_lowered_or_added() {
    for (api, body, expected) in [
        (Api::OpenaiChat, r#"{"a":1 } "#, r#"{"a":1 ,"max_completion_tokens":100} "#),
        (Api::OpenaiChat, r#"{"max_completion_tokens": null}"#, r#"{"max_completion_tokens": 100}"#),
        (
            Api::OpenaiChat,
            r#"{"max\u005ftokens":5000,"max_completion_tokens":101}"#,
            r#"{"max\u005ftokens":100,"max_completion_tokens":100}"#,
        ),
        (Api::OpenaiResponses, "{}", r#"{"max_output_tokens":100}"#),
        (Api::Anthropic, r#"{"max_tokens": 64000 }"#, r#"{"max_tokens": 100 }"#),
        (Api::Gemini, r#"{"contents":[]}"#, r#"{"contents":[],"generationConfig":{"maxOutputTokens":100}}"#),
        (Api::Gemini, r#"{"generationConfig": {}}"#, r#"{"generationConfig": {"maxOutputTokens":100}}"#),
    ] {
        assert_eq!(forwarded(api, body), (100, expected.to_owned()));
    }
}

#[test]
fn a_chat_stream_requests_its_usage() {
    for (options, expected) in [
        ("", r#","max_completion_tokens":100,"stream_options":{"include_usage":true}"#),
        (r#","n":1,"max_tokens":1,"stream_options":null"#, r#""stream_options":{"include_usage":true}"#),
        (r#","max_tokens":1,"stream_options":{"include_usage":false}"#, r#"{"include_usage":true}"#),
        (r#","max_tokens":1,"stream_options":{"a":1}"#, r#"{"a":1,"include_usage":true}"#),
    ] {
        let body = format!(r#"{{"stream":true{options}}}"#);
        let (_, edited) = forwarded(Api::OpenaiChat, &body);
        assert!(edited.ends_with(&format!("{expected}}}")), "{edited}");
    }
}

#[test]
fn input_is_bounded_by_the_body_size_and_by_the_model() {
    let input = |api, body: &str, input_bytes_per_token| {
        let settings = Meter { input_bytes_per_token, ..settings("worst-case") };
        let model = Model { max_output_tokens: 0, ..model() };
        quote(api, body.as_bytes(), &model, &settings).expect("valid").reservation.tokens.expect("tokens")
    };
    let body = |bytes: usize| format!(r#"{{"input":"{}"}}"#, "a".repeat(bytes - 12));
    assert_eq!(input(Api::OpenaiResponses, &body(1_000), 1), 1_256);
    assert_eq!(input(Api::OpenaiResponses, &body(1_000), 3), 334 + 256);
    assert_eq!(input(Api::OpenaiResponses, &body(50_000), 1), INPUT_MAX);
    let batch = format!(r#"{{"input":["{0}","{0}"]}}"#, "a".repeat(50_000));
    assert_eq!(input(Api::OpenaiEmbeddings, &batch, 1), 2 * INPUT_MAX);
}

#[test]
fn stored_content_and_hosted_tools_reserve_the_whole_context() {
    let is_external = |api, body| reserved(api, body).expect(body) >= INPUT_MAX;
    for (api, body) in [
        (Api::Anthropic, r#"{"tools":[{"type":"new_tool"}]}"#),
        (Api::OpenaiResponses, r#"{"tools":[{"type":"shell","environment":{"type":"container_auto"}}]}"#),
        (Api::OpenaiChat, r#"{"messages":[{"role":"assistant","audio":{"id":"a"}}]}"#),
        (Api::OpenaiResponses, r#"{"previous_response_id":"r"}"#),
        (Api::OpenaiResponses, r#"{"input":[{"type":"item_reference","id":"m"}]}"#),
        (Api::OpenaiResponses, r#"{"input":[{"content":[{"type":"input_file","file_id":"f"}]}]}"#),
        (Api::OpenaiResponses, r#"{"tools":[{"type":"web_search"}]}"#),
        (Api::Anthropic, r#"{"messages":[{"content":[{"type":"document","source":{"type":"url"}}]}]}"#),
        (Api::Gemini, r#"{"cachedContent":"c"}"#),
        (Api::Gemini, r#"{"contents":[{"parts":[{"file_data":{"file_uri":"u"}}]}]}"#),
        (Api::Gemini, r#"{"tools":[{"googleSearch":{}}]}"#),
    ] {
        assert!(is_external(api, body), "{body}");
    }

    for (api, body) in [
        (Api::OpenaiChat, r#"{"tools":[{"type":"function","function":{"parameters":{"image_url":{}}}}]}"#),
        (
            Api::OpenaiChat,
            r#"{"messages":[{"content":"image_url","tool_calls":[{"id":"c","function":{}}]}]}"#,
        ),
        (Api::OpenaiResponses, r#"{"previous_response_id":null,"metadata":{"source":"app","id":"1"}}"#),
        (Api::Anthropic, r#"{"messages":[{"content":[{"id":"t","name":"f","input":{"file":"a.rs"}}]}]}"#),
        (Api::Anthropic, r#"{"tools":[{"type":"bash_20250124","name":"bash"}]}"#),
        (
            Api::Anthropic,
            r#"{"messages":[{"content":[{"type":"document","source":{"type":"text","data":"a"}}]}]}"#,
        ),
        (Api::Anthropic, r#"{"messages":[{"content":[{"type":"search_result","source":"u"}]}]}"#),
        (
            Api::OpenaiResponses,
            r#"{"tools":[{"type":"apply_patch"},{"type":"tool_search","execution":"client"}]}"#,
        ),
        (
            Api::OpenaiResponses,
            r#"{"input":[{"type":"reasoning","id":"r","summary":[],"encrypted_content":"a"}]}"#,
        ),
        (Api::Gemini, r#"{"tools":[{"functionDeclarations":[{"name":"f"}]}]}"#),
    ] {
        assert!(!is_external(api, body), "{body}");
    }
}

#[test]
fn invalid_and_ambiguous_requests_are_rejected_with_the_reason() {
    let deep = format!(r#"{{"a":{}{}}}"#, "[".repeat(200), "]".repeat(200));
    let wide = format!("{{{}\"a\":0}}", (0..10_000).map(|key| format!("\"{key}\":0,")).collect::<String>());

    for (api, body, expected) in [
        (Api::OpenaiChat, "", "not valid JSON (line 1, column 0)"),
        (Api::OpenaiChat, r#"{"a":1} {}"#, "not valid JSON (line 1, column 9)"),
        (Api::OpenaiChat, "[]", "must be a JSON object"),
        (Api::OpenaiChat, deep.as_str(), "more than 100 levels"),
        (Api::OpenaiChat, wide.as_str(), "more than 10000 members"),
        (Api::OpenaiChat, r#"{"n":1,"\u006e":9}"#, r#"the key "n" twice"#),
        (Api::OpenaiChat, r#"{"messages":[{"role":"a","role":"b"}]}"#, r#"the key "role" twice"#),
        (Api::OpenaiChat, r#"{"max_tokens":1,"MAX_TOKENſ":9999}"#, "must be spelled `max_tokens`"),
        (Api::OpenaiChat, r#"{"max_tokens":-1}"#, "`max_tokens` must be a positive integer"),
        (Api::OpenaiChat, r#"{"max_tokens":0}"#, "`max_tokens` must be a positive integer"),
        (Api::OpenaiChat, r#"{"max_tokens":"9"}"#, "`max_tokens` must be a positive integer"),
        (Api::OpenaiChat, r#"{"n":129}"#, "`n` must be an integer from 1 to 128"),
        (Api::OpenaiChat, r#"{"stream":1}"#, "`stream` must be a boolean"),
        (Api::OpenaiChat, r#"{"stream":true,"stream_options":[]}"#, "`stream_options` must be an object"),
        (Api::OpenaiResponses, r#"{"background":true}"#, "`background` is not supported"),
        (Api::OpenaiChat, r#"{"N_predict":-1}"#, "`N_predict` is not supported"),
        (
            Api::OpenaiResponses,
            r#"{"tools":[{"type":"image_generation","model":"m"}]}"#,
            "`model` is not supported",
        ),
        (Api::Gemini, r#"{"generationConfig":{"routingConfig":{}}}"#, "`routingConfig` is not supported"),
        (Api::Anthropic, r#"{"system":[{"cache_control":{"ttl":"24h"}}]}"#, "`ttl: 24h` is not supported"),
        (
            Api::Anthropic,
            r#"{"max_tokens":4000,"thinking":{"budget_tokens":2000}}"#,
            "too few for a thinking budget",
        ),
        (Api::Anthropic, r#"{"fallbacks":"default"}"#, "`fallbacks` is not supported"),
        (Api::Gemini, r#"{"generationConfig":{},"generation_config":{}}"#, r#""generationConfig" twice"#),
    ] {
        let error = reserved(api, body).expect_err(body).to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn an_image_reserves_its_bound_whatever_its_size() {
    for (api, body) in [
        (Api::OpenaiChat, r#"{"messages":[{"content":[{"image_url":{"url":"DATA"},"type":"image_url"}]}]}"#),
        (Api::OpenaiResponses, r#"{"input":[{"output":{"type":"computer_screenshot","image_url":"DATA"}}]}"#),
        (
            Api::Anthropic,
            r#"{"messages":[{"content":[{"content":[{"type":"image","source":{"data":"DATA"}}]}]}]}"#,
        ),
        (Api::Gemini, r#"{"contents":[{"parts":[{"inlineData":{"data":"DATA","mimeType":"image\/png"}}]}]}"#),
    ] {
        let tokens = reserved(api, &body.replace("DATA", &"A".repeat(100_000))).expect(body);
        assert!((1_356..1_500).contains(&tokens), "{tokens} for {body}");
    }
}

#[test]
fn a_prompt_that_clearly_exceeds_the_window_is_rejected_unless_the_provider_shortens_it() {
    let prompt = |text: &str, more| {
        reserved(Api::OpenaiResponses, &format!(r#"{{"input":"{}"{more}}}"#, text.repeat(20_000)))
    };
    assert_eq!(prompt("word ", ""), Err(MeterError::PromptTooLong { tokens: 16_000, tokens_max: INPUT_MAX }));
    assert_eq!(prompt("word ", r#","truncation":"auto""#), Ok(16_100));
    assert_eq!(prompt(r"\u0434д\n        ", ""), Ok(INPUT_MAX + 100));
}

#[test]
fn edits_leave_a_request_that_its_server_accepts() {
    let model =
        Model { max_output_tokens: INPUT_MAX, max_tokens_field: MaxTokensField::MaxTokens, ..model() };
    for (api, body, expected) in [
        (Api::OpenaiChat, "{}", r#"{"max_tokens":9742}"#),
        (
            Api::OpenaiChat,
            r#"{"model":"alias","max_completion_tokens":5}"#,
            r#"{"model":"small","max_completion_tokens":5,"max_tokens":5}"#,
        ),
        (
            Api::Anthropic,
            r#"{"max_tokens":32000,"thinking":{"budget_tokens":16000}}"#,
            r#"{"max_tokens":10000,"thinking":{"budget_tokens":5000}}"#,
        ),
    ] {
        assert_eq!(edited(api, body, &model), expected);
    }

    let compaction =
        Request::inspect(Api::OpenaiResponses, "/v1/responses/compact", b"{}", &settings("worst-case"));
    let quote = compaction
        .and_then(|it| it.quote(Target { model: &model, provider_model: "small" }, None))
        .expect("valid");
    assert_eq!((quote.edits, quote.reservation.tokens), (vec![], Some(10_258)));
}

#[test]
fn the_operator_decides_about_unknown_fields() {
    let strict = Meter { unknown_fields: UnknownFields::Reject, ..settings("worst-case") };
    let error = |body: &str| quote(Api::Anthropic, body.as_bytes(), &model(), &strict).err();
    for (body, field) in [
        (r#"{"turbo":true}"#, "turbo"),
        (r#"{"thinking":{"turbo":1}}"#, "turbo"),
        (r#"{"messages":[{"content":[{"type":"video"}]}]}"#, "type: video"),
    ] {
        assert!(reserved(Api::Anthropic, body).is_ok());
        assert_eq!(error(body), Some(MeterError::UnknownField { field: field.into() }));
    }
    assert_eq!(error(r#"{"tools":[{"name":"f","input_schema":{"turbo":1}}]}"#), None);
}

#[test]
fn a_large_embedded_file_leaves_room_for_the_output() {
    let body = format!(r#"{{"input":[{{"content":[{{"file_data":"{}"}}]}}]}}"#, "A".repeat(100_000));
    let model = Model { max_output_tokens: 4_000, ..model() };
    assert!(edited(Api::OpenaiResponses, &body, &model).ends_with(r#""max_output_tokens":4000}"#));
}

#[test]
fn ids_belong_to_one_provider_and_links_do_not() {
    for (api, body, expected) in [
        (Api::OpenaiResponses, r#"{"previous_response_id":"r"}"#, true),
        (Api::OpenaiResponses, r#"{"input":[{"content":[{"type":"input_image","file_id":"f"}]}]}"#, true),
        (Api::OpenaiResponses, r#"{"input":[{"id":"m","content":[{"file_url":"u"}]}]}"#, false),
        (Api::Anthropic, r#"{"messages":[{"content":[{"source":{"type":"url"}}]}]}"#, false),
        (Api::Gemini, r#"{"cachedContent":"c"}"#, true),
        (Api::OpenaiResponses, r#"{"input":[{"type":"compaction","encrypted_content":"a"}]}"#, true),
        (Api::OpenaiResponses, r#"{"include":["reasoning.encrypted_content"]}"#, false),
    ] {
        let request = Request::inspect(api, "", body.as_bytes(), &settings("tight")).expect(body);
        assert_eq!(request.has_provider_id(), expected, "{body}");
    }
}

#[test]
fn a_renamed_maximum_leaves_only_the_field_that_the_server_accepts() {
    let model = Model { rename_max_tokens: true, ..model() };
    for (body, expected) in [
        (r#"{ "max_tokens":5 ,"n":1}"#, r#"{"n":1,"max_completion_tokens":5}"#),
        (r#"{"model":"a", "max_tokens":500}"#, r#"{"model":"small","max_completion_tokens":100}"#),
        (r#"{"max_completion_tokens":5,"max_tokens":null}"#, r#"{"max_completion_tokens":5}"#),
    ] {
        assert_eq!(edited(Api::OpenaiChat, body, &model), expected);
    }

    let legacy = Model { max_tokens_field: MaxTokensField::MaxTokens, ..model };
    assert_eq!(
        edited(Api::OpenaiChat, r#"{"n":1,"max_completion_tokens":5}"#, &legacy),
        r#"{"n":1,"max_tokens":5}"#
    );
}
