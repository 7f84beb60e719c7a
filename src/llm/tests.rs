//! What a request and its response cost together. Amounts are in millionths, so one token costs its price per
//! million.

use config::meter::{Api, Meter, Model, UnpricedTools};
use http::StatusCode;
use message::body_buffer::Edit;
use quota::cost::{Cost, Delivered, Measurement};
use serde_json::{Value, json};

use super::fuzz::request::{priced_model, quote, settings};
use super::fuzz::response::{EVENTS, headers, scan};
use super::{Progress, Quote, Request, ResponseProbe, Target};

fn millionths(cost: Cost) -> u64 {
    cost.money.expect("the model has prices") / 1_000
}

fn quoted(api: Api, estimate: &str, request: &Value) -> Quote {
    quote(api, request.to_string().as_bytes(), &priced_model(), &settings(estimate)).expect("a valid request")
}

fn stream(events: &[&Value]) -> String {
    events.iter().map(|event| format!("data: {event}\n\n")).collect()
}

fn measure(quote: Quote, events: &[&Value]) -> Measurement {
    scan(quote.meter, EVENTS, stream(events).as_bytes().chunks(3)).1
}

fn bill(api: Api, request: Value, response: &Value) -> u64 {
    millionths(measure(quoted(api, "worst-case", &request), &[response]).cost)
}

fn basic_model() -> Model {
    let prices = json!({"input": "10", "output": "50"});
    let model =
        json!({"name": "basic", "max_input_tokens": 9_000, "max_output_tokens": 900, "per_million": prices});
    serde_json::from_value(model).expect("a valid model")
}

#[test]
fn each_kind_of_token_is_billed_at_its_price() {
    let long_cache = json!({"cache_write_tokens": 14, "cache_write_tokens_details": {"ttl_12h_tokens": 10}});
    for (api, usage, expected) in [
        (Api::OpenaiChat, json!({"prompt_tokens": 20, "completion_tokens": 1, "total_tokens": 30}), 20 + 50),
        (Api::OpenaiChat, json!({"prompt_tokens": 101, "prompt_cache_hit_tokens": 100}), 1 + 10),
        (Api::OpenaiChat, json!({"prompt_tokens": 9, "prompt_tokens_details": {"audio_tokens": 4}}), 5 + 40),
        (Api::OpenaiChat, json!({"prompt_tokens": 200_001, "completion_tokens": 2}), 400_002 + 15),
        (Api::OpenaiResponses, json!({"input_tokens": 15, "input_tokens_details": long_cache}), 1 + 5 + 30),
        (
            Api::Anthropic,
            json!({"cache_creation_input_tokens": 9, "cache_creation": {"ephemeral_1h_input_tokens": 5}}),
            5 + 10,
        ),
        (
            Api::OpenaiChat,
            json!({"prompt_tokens": 1, "cache_read_input_tokens": 100, "total_tokens": 101}),
            1 + 10,
        ),
        (Api::Anthropic, json!({"input_tokens": 100, "inference_geo": "us"}), 110),
    ] {
        assert_eq!(bill(api, json!({}), &json!({"usage": usage})), expected, "{usage}");
    }

    let gemini = json!({"usageMetadata": {
        "promptTokenCount": 30, "cachedContentTokenCount": 10, "candidatesTokenCount": 3,
        "promptTokensDetails": [
            {"modality": "IMAGE", "tokenCount": 10}, {"tokenCount": 15, "modality": "AUDIO"}
        ],
        "cacheTokensDetails": [{"modality": "AUDIO", "tokenCount": 10}],
        "candidatesTokensDetails": [
            {"modality": "IMAGE", "tokenCount": 2}, {"modality": "TEXT", "tokenCount": 1}
        ],
    }});
    assert_eq!(bill(Api::Gemini, json!({}), &gemini), 5 + 12 + 50 + 10 + 8 + 5);

    let without_lifetimes = json!({"usage": {"cache_creation_input_tokens": 100}});
    assert_eq!(bill(Api::Anthropic, json!({"cache_control": {"ttl": "1h"}}), &without_lifetimes), 200);
}

#[test]
fn a_cache_write_without_a_price_costs_a_quarter_more_only_in_anthropics_api() {
    let anthropic = json!({"cache_creation_input_tokens": 100});
    let openai = json!({"input_tokens": 100, "input_tokens_details": {"cache_write_tokens": 100}});

    for (api, usage, expected) in [(Api::Anthropic, anthropic, 1_250), (Api::OpenaiResponses, openai, 1_000)]
    {
        let quote = quote(api, b"{}", &basic_model(), &settings("worst-case")).expect("a valid request");
        assert_eq!(millionths(measure(quote, &[&json!({"usage": usage})]).cost), expected, "{api:?}");
    }
}

#[test]
fn the_tier_that_served_is_billed_or_else_the_requested_one() {
    for (requested, served, expected) in
        [("priority", None, 3), ("priority", Some("default"), 1), ("auto", Some("priority"), 3)]
    {
        let response = json!({"service_tier": served, "usage": {"prompt_tokens": 1}});
        assert_eq!(bill(Api::OpenaiChat, json!({"service_tier": requested}), &response), expected);
    }
    let response = json!({"usage": {"input_tokens": 1, "service_tier": "standard"}});
    assert_eq!(bill(Api::Anthropic, json!({"speed": "fast"}), &response), 6);
}

#[test]
fn server_tools_are_billed_by_their_calls() {
    let search = |action| json!({"type": "web_search_call", "action": {"type": action}});
    let output = json!({
        "response": {"output": [search("search"), search("open_page"), {"type": "file_search_call"}]}
    });
    assert_eq!(bill(Api::OpenaiResponses, json!({"tools": [{"type": "code_interpreter"}]}), &output), 42_000);
    let searches = json!({"usage": {"server_tool_use": {"web_search_requests": 3}}});
    assert_eq!(bill(Api::Anthropic, json!({}), &searches), 30_000);
    let grounded = json!({"candidates": [{"groundingMetadata": {"webSearchQueries": ["a", "b"]}}]});
    assert_eq!(
        millionths(measure(quoted(Api::Gemini, "tight", &json!({})), &[&grounded, &grounded]).cost),
        20_000
    );
}

#[test]
fn only_the_searches_that_the_provider_bills_are_billed() {
    let search = json!({"type": "web_search_call", "action": {"type": "search"}});
    let tool_usage = |searches| json!({"web_search": {"num_requests": searches}});
    let created = json!({"response": {"output": [], "tool_usage": tool_usage(0)}});
    for (reported, expected) in
        [(tool_usage(0), 0), (tool_usage(1), 10_000), (tool_usage(3), 30_000), (Value::Null, 20_000)]
    {
        let completed = json!({"response": {"output": [search, search], "tool_usage": reported}});
        let usage = measure(quoted(Api::OpenaiResponses, "tight", &json!({})), &[&created, &completed]);
        assert_eq!(millionths(usage.cost), expected, "{reported}");
    }

    let grounded =
        |queries: Value| json!({"candidates": [{"groundingMetadata": {"webSearchQueries": queries}}]});
    let events = [&grounded(json!(["a", "", "a", "b", "a"])), &grounded(json!(["b", "c"]))];
    assert_eq!(millionths(measure(quoted(Api::Gemini, "tight", &json!({})), &events).cost), 30_000);
}

#[test]
fn the_tokens_of_a_generated_image_count_but_have_no_price_of_their_own() {
    let response = json!({
        "usage": {"input_tokens": 10, "output_tokens": 5, "total_tokens": 15},
        "tool_usage": {"image_gen": {"input_tokens": 300, "cached_tokens": 100, "output_tokens": 7_000}},
    });
    let usage = measure(quoted(Api::OpenaiResponses, "tight", &json!({})), &[&json!({"response": response})]);

    assert_eq!((usage.cost.tokens, millionths(usage.cost)), (Some(7_315), 10 + 25));
    assert_eq!((usage.input_tokens, usage.cached_tokens, usage.output_tokens), (310, 100, 7_005));
}

#[test]
fn a_refusal_is_free_only_before_any_output_and_in_some_categories() {
    for (category, output_tokens, is_free) in [
        (Some("cyber"), 0, true),
        (None, 0, true),
        (Some("cyber"), 3, false),
        (Some("bio"), 0, false),
        (Some("a_new_category"), 0, false),
    ] {
        let details = json!({"type": "refusal", "category": category});
        let counts = json!({"input_tokens": 100, "output_tokens": output_tokens});
        let whole =
            json!({"content": [], "stop_reason": "refusal", "stop_details": details, "usage": counts});
        let start = json!({"message": {"content": [], "usage": {"input_tokens": 100, "output_tokens": 0}}});
        let delta = json!({"delta": {"stop_reason": "refusal", "stop_details": details}, "usage": counts});
        let text = json!({"delta": {"text": "Hi"}});
        let outcome = |events: &[&Value]| {
            let usage = measure(quoted(Api::Anthropic, "tight", &json!({})), events);
            (millionths(usage.cost), usage.free_tokens, usage.is_complete)
        };

        let billed = (100 + 5 * output_tokens, 0, true);
        let expected = if is_free { (0, 100, true) } else { billed };
        assert_eq!([outcome(&[&whole]), outcome(&[&start, &delta])], [expected; 2], "{whole}");
        assert_eq!(outcome(&[&start, &text, &delta]), billed, "{whole}");
    }
}

#[test]
fn an_offered_tool_without_a_price_is_counted_unless_the_operator_rejects_it() {
    let body = br#"{"tools":[{"type":"web_search"}],"tool_choice":"auto"}"#;
    let offer = |unpriced_tools| {
        quote(Api::OpenaiResponses, body, &basic_model(), &Meter { unpriced_tools, ..settings("worst-case") })
    };
    assert!(offer(UnpricedTools::Reject).is_err());

    assert_eq!(
        millionths(offer(UnpricedTools::Forward).expect("it is forwarded").reservation),
        135_000 + 100_000
    );

    for (item, expected, assumed) in
        [("message", vec![], 0), ("web_search_call", vec![("web_search", 2)], 20_000)]
    {
        let response = json!({"output": [{"type": item}, {"type": item}], "usage": {"input_tokens": 1}});
        let usage = measure(offer(UnpricedTools::Forward).expect("it is forwarded"), &[&response]);
        assert_eq!((millionths(usage.cost), usage.unpriced_tool_calls), (10, expected));
        assert_eq!((millionths(usage.assumed_cost), usage.assumed_cost.tokens), (assumed, Some(0)));
    }
}

#[test]
fn an_error_event_can_blame_the_request() {
    for (event, expected) in [
        (json!({"response": {"error": {"code": "context_length_exceeded"}}}), Progress::Rejected),
        (json!({"error": {"type": "invalid_request_error", "code": null}}), Progress::Rejected),
        (
            json!({"error": {"type": "invalid_request_error", "code": "rate_limit_exceeded"}}),
            Progress::Failed,
        ),
    ] {
        let mut probe = ResponseProbe::new(Api::OpenaiResponses, &headers(EVENTS));
        assert_eq!(probe.feed(stream(&[&event]).as_bytes()), expected, "{event}");
    }
}

#[test]
fn a_request_that_needs_a_missing_price_is_rejected() {
    let added_tool =
        json!({"type": "tool_addition", "tool": {"definition": {"type": "web_search_20990101"}}});
    for (api, request, name) in [
        (Api::OpenaiChat, json!({"service_tier": "priority"}), "priority"),
        (Api::OpenaiChat, json!({"modalities": ["text", "audio"]}), "audio_output"),
        (Api::OpenaiChat, json!({"web_search_options": {}}), "web_search"),
        (Api::OpenaiResponses, json!({"prompt_cache_options": {"ttl": "12h"}}), "cache_write_12h"),
        (Api::Anthropic, json!({"inference_geo": "us"}), "region_factors"),
        (
            Api::Anthropic,
            json!({"messages": [{"content": [added_tool]}], "tool_choice": {"name": "web_search"}}),
            "web_search",
        ),
        (
            Api::OpenaiResponses,
            json!({"tools": [{"type": "file_search"}], "tool_choice": {"type": "file_search"}}),
            "file_search",
        ),
        (Api::Gemini, json!({"generationConfig": {"responseModalities": ["IMAGE"]}}), "image_output"),
        (
            Api::Gemini,
            json!({"contents": [{"parts": [{"inlineData": {"mimeType": "audio/wav"}}]}]}),
            "audio_input",
        ),
    ] {
        let error = |model| quote(api, request.to_string().as_bytes(), &model, &settings("tight")).err();
        assert!(error(basic_model()).is_some_and(|error| error.to_string().contains(name)), "{request}");
        assert_eq!(error(priced_model()), None);
    }
}

#[test]
fn compaction_and_an_advisor_are_billed_once_and_at_their_models_prices() {
    let mut body = json!({"max_tokens": 9, "tools": [{"type": "advisor_20260301", "model": "basic"}]})
        .to_string()
        .into_bytes();
    let request = Request::inspect(Api::Anthropic, "", &body, &settings("tight")).expect("valid");
    assert_eq!(request.advisor(), Some("basic"));
    let advisor = Target { model: &basic_model(), provider_model: "basic-2" };
    let quote =
        request.quote(Target { model: &priced_model(), provider_model: "" }, Some(advisor)).expect("valid");
    Edit::apply_all(quote.edits.clone(), &mut body);
    assert!(String::from_utf8_lossy(&body).contains("basic-2"));

    let iterations = ["compaction", "message", "advisor_message", "message"]
        .map(|kind| json!({"input_tokens": 150_000, "output_tokens": 1, "type": kind}));
    let event = json!({"usage": {"input_tokens": 300_000, "output_tokens": 2, "iterations": iterations}});
    let cost = measure(quote, &[&event, &event]).cost;
    assert_eq!((cost.tokens, millionths(cost)), (Some(600_004), 3 * 150_005 + 1_500_050));
}

#[test]
fn a_count_never_falls() {
    let start = json!({"message": {"usage": {"input_tokens": 100, "output_tokens": 1}}});
    let cached = json!({"usage": {"input_tokens": 10, "cache_read_input_tokens": 90, "output_tokens": 7}});
    let zeros = json!({"usage": {"input_tokens": 0, "cache_read_input_tokens": 0, "output_tokens": 0}});
    let usage = measure(quoted(Api::Anthropic, "tight", &json!({})), &[&start, &cached, &zeros]);
    assert_eq!((usage.input_tokens, usage.cached_tokens, usage.output_tokens), (100, 90, 7));
}

#[test]
fn an_error_event_loses_nothing_before_content_and_only_what_was_sent_after_it() {
    let text = "a".repeat(1_000);
    let error = json!({"error": {"message": "Overloaded"}});
    let chunk = |content: &str| json!({"choices": [{"delta": {"role": "assistant", "content": content}}]});
    let created = json!({"type": "response.created", "response": {"error": null, "output": []}});
    let started = json!({"message": {"content": [], "usage": {"input_tokens": 9, "output_tokens": 1}}});

    for (api, start, content, error, lost) in [
        (Api::OpenaiChat, &chunk(""), chunk(&text), &error, 1_258),
        (Api::OpenaiResponses, &created, json!({"delta": text}), &json!({"type": "error"}), 1_258),
        (Api::OpenaiResponses, &created, json!({"delta": text}), &json!({"type": "response.failed"}), 1_258),
        (Api::Anthropic, &started, json!({"delta": {"text": text}}), &error, 1_000),
        (
            Api::Gemini,
            &json!({}),
            json!({"candidates": [{"content": {"parts": [{"text": text}]}}]}),
            &error,
            1_258,
        ),
    ] {
        let outcome = |events: &[&Value]| {
            let lost_max = measure(quoted(api, "worst-case", &json!({})), events).lost_max;
            (
                ResponseProbe::new(api, &headers(EVENTS)).feed(stream(events).as_bytes()),
                lost_max.and_then(|it| it.tokens),
            )
        };

        assert_eq!(outcome(&[start, error]), (Progress::Failed, Some(0)), "{api:?}");
        assert_eq!(outcome(&[start, &content, error]), (Progress::Content, Some(lost)), "{api:?}");
    }

    let indented = format!("{error:#}");
    assert_eq!(ResponseProbe::new(Api::Gemini, &headers(EVENTS)).feed(indented.as_bytes()), Progress::Failed);
}

#[test]
fn a_stream_that_stops_after_its_input_count_loses_only_output() {
    let start = json!({"message": {"usage": {"input_tokens": 9, "output_tokens": 1}}});
    for (estimate, is_broken, lost) in [("worst-case", true, 999), ("tight", false, 999), ("tight", true, 5)]
    {
        let mut meter = quoted(Api::Anthropic, estimate, &json!({"max_tokens": 1_000})).meter;
        meter.on_head(StatusCode::OK, &mut headers(EVENTS));
        meter.on_data(stream(&[&start, &json!({"delta": {"text": "Hello"}})]).into());
        if is_broken {
            meter.on_break();
        }
        assert_eq!(meter.measurement().lost_max.map(millionths), Some(5 * lost), "{estimate}");
    }
}

#[test]
fn a_cut_response_is_worth_the_output_that_the_client_has_received() {
    let role = stream(&[&json!({"choices": [{"delta": {"role": "assistant"}}]})]);
    let hello = stream(&[&json!({"choices": [{"delta": {"content": "Hello"}}]})]);
    let image = stream(&[&json!({"choices": [{"delta": {"images": [{"url": "data:abc"}]}}]})]);
    let blank = stream(&[&json!({"id": "a", "choices": [{"delta": {"other": {"a": "", "b": null}}}]})]);
    let error = |code: &str| stream(&[&json!({"error": {"code": code}})]);
    let invalid = stream(&[&json!({"error": {"type": "invalid_request_error", "code": "tool_use_failed"}})]);
    let tokens = |tokens| Delivered::Worth(Cost { tokens: Some(tokens), money: Some(5_000 * tokens) });

    for (content_type, body, expected) in [
        (EVENTS, format!("{role}: ping\n"), Delivered::Nothing),
        (EVENTS, format!("{role}{hello}"), tokens(5)),
        (EVENTS, format!("{role}{image}"), tokens(8)),
        (EVENTS, format!("{image}{hello}{image}"), tokens(21)),
        (EVENTS, blank, Delivered::Nothing),
        (EVENTS, hello.clone() + &error("server_error"), tokens(5)),
        (EVENTS, hello.clone() + &error("content_filter"), Delivered::Unknown),
        (EVENTS, format!("{hello}{invalid}"), Delivered::Unknown),
        (EVENTS, format!("{hello}data: {{"), tokens(12)),
        ("application/json", "\n \n".to_owned(), Delivered::Nothing),
        ("application/json", r#" {"choices":["#.to_owned(), tokens(12)),
    ] {
        let mut meter = quoted(Api::OpenaiChat, "worst-case", &json!({})).meter;
        meter.on_head(StatusCode::OK, &mut headers(content_type));
        meter.on_data(body.clone().into());
        assert_eq!(meter.measurement().delivered, expected, "{body}");
    }
}

#[test]
fn the_reservation_has_the_highest_price_that_the_request_can_get() {
    let request = json!({"system": "a".repeat(399_685), "speed": "fast", "cache_control": {"ttl": "1h"}});
    let input = request.to_string().len() as u64 + 256;
    let reserved = |estimate| millionths(quoted(Api::Anthropic, estimate, &request).reservation);
    assert_eq!(reserved("worst-case"), input * 24 + 64_000 * 45);
    assert_eq!(reserved("tight"), input.div_ceil(4) * 24 + 16_000 * 45);
}

#[test]
fn a_failed_stream_loses_its_reservation_only_if_a_server_tool_was_called() {
    let request = json!({"tools": [{"type": "web_search"}]});
    for (api, key, plain, call) in [
        (Api::OpenaiResponses, "item", "reasoning", "web_search_call"),
        (Api::Anthropic, "content_block", "text", "server_tool_use"),
    ] {
        let lost_max = |first: &str| {
            let events =
                [&json!({key: {"type": first}}), &json!({key: {"type": plain}}), &json!({"type": "error"})];
            measure(quoted(api, "tight", &request), &events).lost_max.map(millionths)
        };
        assert_eq!((lost_max(plain), lost_max(call)), (Some(50_000), None), "{api:?}");
    }
}

#[test]
fn content_with_a_usage_of_zero_is_not_free() {
    let response = json!({
        "choices": [{"delta": {"content": "Hi"}, "finish_reason": "stop"}],
        "usage": {"prompt_tokens": 0, "completion_tokens": 0},
    });
    let usage = measure(quoted(Api::OpenaiChat, "tight", &json!({})), &[&response]);
    assert_eq!((usage.is_complete, usage.lost_max), (false, None));
}

#[test]
fn a_stream_can_fall_back_after_announcing_text_but_not_reasoning() {
    for (api, block, expected) in [
        (Api::Anthropic, json!({"content_block": {"type": "text", "text": ""}}), Progress::Failed),
        (Api::Anthropic, json!({"content_block": {"type": "thinking"}}), Progress::Content),
        (Api::OpenaiResponses, json!({"item": {"type": "message", "content": []}}), Progress::Failed),
        (Api::OpenaiResponses, json!({"item": {"type": "reasoning"}}), Progress::Content),
    ] {
        let error = json!({"type": "error", "error": {"type": "overloaded_error"}});
        let stream = format!("data: {block}\n\ndata: {error}\n\n");
        assert_eq!(ResponseProbe::new(api, &headers(EVENTS)).feed(stream.as_bytes()), expected, "{block}");
    }
}
