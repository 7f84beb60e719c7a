//! The bodies of requests and responses on routes with a meter, in the formats of the providers' APIs.

use bytes::Bytes;
use config::meter::Api;
use serde_json::{Value, json};

use crate::history::script::{Failure, ModelCall, Script, Usage};

/// The body of a call, of [`ModelCall::REQUEST_BYTES`] unless the model's name is very long.
pub fn request(call: &ModelCall) -> Bytes {
    let ModelCall { model, is_streamed: stream, output_tokens_max: most, .. } = call;
    let body = |prompt: &str| {
        let messages = json!([{"role": "user", "content": prompt}]);
        let mut body = match call.api {
            Api::OpenaiChat | Api::Anthropic => {
                json!({"model": model, "messages": messages, "max_tokens": most, "stream": stream})
            }
            Api::OpenaiResponses => {
                json!({"model": model, "input": prompt, "max_output_tokens": most, "stream": stream})
            }
            Api::OpenaiEmbeddings => json!({"model": model, "input": prompt}),
            Api::Gemini => json!({
                "contents": [{"parts": [{"text": prompt}]}],
                "generationConfig": {"maxOutputTokens": most},
            }),
        };
        if call.api == Api::OpenaiChat && call.is_streamed && call.requests_usage {
            body["stream_options"] = json!({"include_usage": true});
        }
        body.to_string()
    };
    body(&"a".repeat(ModelCall::REQUEST_BYTES.saturating_sub(body("").len()))).into()
}

/// Whether a request body, as the upstream received it, sets `stream_options.include_usage`.
pub fn includes_usage(body: &[u8]) -> bool {
    serde_json::from_slice::<Value>(body).is_ok_and(|body| body["stream_options"]["include_usage"] == true)
}

/// The model in a request, as the upstream received it.
pub fn model(path: &str, body: &[u8]) -> Option<String> {
    match path.rsplit_once("/models/") {
        Some((_, call)) => Some(call.rsplit_once(':')?.0.to_owned()),
        None => Some(serde_json::from_slice::<Value>(body).ok()?["model"].as_str()?.to_owned()),
    }
}

/// A stream that has only an error.
pub fn error_event(api: Api) -> Bytes {
    let event = match api {
        Api::OpenaiChat | Api::OpenaiEmbeddings => {
            json!({"error": {"type": "server_error", "message": "Busy"}})
        }
        Api::OpenaiResponses => json!({"type": "error", "code": "server_error", "message": "Busy"}),
        Api::Anthropic => json!({"type": "error", "error": {"type": "overloaded_error", "message": "Busy"}}),
        Api::Gemini => json!({"error": {"code": 503, "status": "UNAVAILABLE", "message": "Busy"}}),
    };
    format!("data: {event}\n\n").into()
}

/// The body of a response.
pub struct ResponseBody {
    pub content_type: &'static str,
    pub bytes: Bytes,
    /// The length of a prefix that lacks the final usage.
    pub truncated_bytes: usize,
}

/// The response to a scripted request, or `None` if its route has no meter.
///
/// - `includes_usage`: the request sets `stream_options.include_usage`.
pub fn response(script: &Script, includes_usage: bool) -> Option<ResponseBody> {
    let has_usage = script.failure != Some(Failure::NoUsage);
    let document = match script.usage.as_ref()? {
        Usage::Model(call) if call.is_streamed => return Some(stream(call, has_usage, includes_usage)),
        _ if !has_usage => json!({"id": "without-usage"}),
        Usage::Model(call) if call.api == Api::Gemini => {
            json!({"usageMetadata": usage(call, call.output_tokens)})
        }
        Usage::Model(call) => json!({"model": call.model, "usage": usage(call, call.output_tokens)}),
        Usage::AtPointer { pointer, cost } => {
            let keys = pointer.split('/').skip(1).map(|key| key.replace("~1", "/").replace("~0", "~"));
            let keys: Vec<String> = keys.collect();
            keys.into_iter().rev().fold(json!(cost.to_string()), |inner, key| json!({key: inner}))
        }
    };
    Some(ResponseBody {
        content_type: "application/json",
        bytes: document.to_string().into(),
        truncated_bytes: 4,
    })
}

/// The API's usage object, after `output` tokens.
fn usage(call: &ModelCall, output: u64) -> Value {
    let input = call.input_tokens;
    match call.api {
        Api::OpenaiChat => {
            json!({"prompt_tokens": input, "completion_tokens": output, "total_tokens": input + output})
        }
        Api::OpenaiEmbeddings => json!({"prompt_tokens": input, "total_tokens": input}),
        Api::OpenaiResponses | Api::Anthropic => json!({"input_tokens": input, "output_tokens": output}),
        Api::Gemini => {
            let total = input + output;
            json!({"promptTokenCount": input, "candidatesTokenCount": output, "totalTokenCount": total})
        }
    }
}

/// Server-sent events. Anthropic and Gemini also report usage before the end.
fn stream(call: &ModelCall, has_usage: bool, includes_usage: bool) -> ResponseBody {
    let usage = |output: u64| if has_usage { usage(call, output) } else { Value::Null };
    let data = |event: Value| format!("data: {event}\n\n");
    let named = |event: Value| {
        format!("event: {}\n{}", event["type"].as_str().unwrap_or_default(), data(event.clone()))
    };
    let total = usage(call.output_tokens);

    // A truncated response has only the first part.
    let (first, last) = match call.api {
        Api::OpenaiChat | Api::OpenaiEmbeddings => {
            let text = data(json!({"choices": [{"index": 0, "delta": {"content": "word"}}]}));
            let usage_event = if has_usage && includes_usage {
                data(json!({"choices": [], "usage": total}))
            } else {
                String::new()
            };
            (text.repeat(3), usage_event + "data: [DONE]\n\n")
        }
        Api::OpenaiResponses => (
            named(json!({"type": "response.output_text.delta", "delta": "word"})).repeat(3),
            named(json!({"type": "response.completed", "response": {"usage": total}})),
        ),
        Api::Anthropic => {
            let start = json!({"type": "message_start", "message": {"usage": usage(0)}});
            let text =
                json!({"type": "content_block_delta", "delta": {"type": "text_delta", "text": "word"}});
            let end = json!({"type": "message_delta", "delta": {"stop_reason": "end_turn"}, "usage": total});
            let stop = json!({"type": "message_stop"});
            (named(start) + &named(text), named(end) + &named(stop))
        }
        Api::Gemini => {
            let content = json!({"parts": [{"text": "word"}]});
            let half = usage(call.output_tokens / 2);
            let start = json!({"candidates": [{"content": content}], "usageMetadata": half});
            let end =
                json!({"candidates": [{"content": content, "finishReason": "STOP"}], "usageMetadata": total});
            (data(start), data(end))
        }
    };

    ResponseBody {
        content_type: "text/event-stream",
        truncated_bytes: first.len(),
        bytes: (first + &last).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_have_one_size_and_truncated_responses_lack_the_final_usage() {
        for ((_, api), is_streamed) in Api::WORDS.into_iter().flat_map(|api| [(api, false), (api, true)]) {
            let call = ModelCall {
                api,
                model: "small".to_owned(),
                is_streamed,
                requests_usage: true,
                output_tokens_max: 1_000,
                input_tokens: 41,
                output_tokens: 777,
                candidates: Vec::new(),
            };
            assert_eq!(request(&call).len(), ModelCall::REQUEST_BYTES);
            assert_eq!(includes_usage(&request(&call)), api == Api::OpenaiChat && is_streamed);
            let script = Script { usage: Some(Usage::Model(call)), ..Script::default() };
            let body = response(&script, true).expect("the route has a meter");
            let (first, last) =
                std::str::from_utf8(&body.bytes).expect("JSON").split_at(body.truncated_bytes);
            assert!(!first.contains("777") && last.contains("41"), "{first}|{last}");
        }
    }
}
