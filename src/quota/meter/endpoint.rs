//! The endpoints of each LLM API, and the headers that carry its key.
//!
//! A metered route forwards only what its meter can price and what providers do not charge for. Anything else, such as a
//! batch or a file upload, would spend the provider account's money outside of every budget.

use config::meter::Api;
use http::Method;
use http::header::{AUTHORIZATION, HeaderName};

use super::MeterError;

const X_API_KEY: HeaderName = HeaderName::from_static("x-api-key");
const X_GOOG_API_KEY: HeaderName = HeaderName::from_static("x-goog-api-key");

/// The headers from which providers read an API key. The last is Azure's.
pub const KEY_HEADERS: [HeaderName; 4] =
    [AUTHORIZATION, X_API_KEY, X_GOOG_API_KEY, HeaderName::from_static("api-key")];

/// The header in which an API's official SDKs send their key.
pub fn key_header(api: Api) -> HeaderName {
    match api {
        Api::OpenaiChat | Api::OpenaiResponses | Api::OpenaiEmbeddings => AUTHORIZATION,
        Api::Anthropic => X_API_KEY,
        Api::Gemini => X_GOOG_API_KEY,
    }
}

/// What a request to a metered route calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Endpoint<'p> {
    /// It runs a model. Gemini names the model in the path.
    Inference { model: Option<&'p str> },
    /// It lists models or counts tokens.
    Free,
}

/// Classifies by the end of the path, because providers put different prefixes before it.
///
/// # Errors
/// If the endpoint is neither metered nor free.
pub fn classify<'p>(api: Api, method: &Method, path: &'p str) -> Result<Endpoint<'p>, MeterError> {
    let (parent, last) = path.rsplit_once('/').unwrap_or(("", path));
    let model = parent.ends_with("/models").then_some(last);
    let endpoint = match *method {
        Method::GET | Method::HEAD => {
            let is_model = model.is_some_and(|model| api != Api::Gemini || !model.contains(':'));
            (last == "models" || is_model).then_some(Endpoint::Free)
        }
        Method::POST if api == Api::Gemini => match model.and_then(|call| call.rsplit_once(':')) {
            Some((model, "generateContent" | "streamGenerateContent")) => {
                Some(Endpoint::Inference { model: Some(model) })
            }
            Some((_, "countTokens")) => Some(Endpoint::Free),
            _ => None,
        },
        Method::POST if path.ends_with(inference_path(api)) => Some(Endpoint::Inference { model: None }),
        Method::POST => {
            let is_count = matches!(
                (api, last),
                (Api::Anthropic, "count_tokens") | (Api::OpenaiResponses, "input_tokens")
            );
            (is_count && parent.ends_with(inference_path(api))).then_some(Endpoint::Free)
        }
        _ => None,
    };
    endpoint.ok_or(MeterError::UnmeteredEndpoint { metered: inference_path(api) })
}

fn inference_path(api: Api) -> &'static str {
    match api {
        Api::OpenaiChat => "/chat/completions",
        Api::OpenaiResponses => "/responses",
        Api::OpenaiEmbeddings => "/embeddings",
        Api::Anthropic => "/messages",
        Api::Gemini => "/models/MODEL:generateContent",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_inference_and_free_endpoints_are_forwarded() {
        let inference = Some(Endpoint::Inference { model: None });
        let flash = Some(Endpoint::Inference { model: Some("flash") });
        let free = Some(Endpoint::Free);
        for (api, method, path, expected) in [
            (Api::OpenaiChat, Method::POST, "/openai/v1/chat/completions", inference),
            (Api::OpenaiChat, Method::GET, "/v1/models", free),
            (Api::OpenaiChat, Method::GET, "/v1/models/small", free),
            (Api::OpenaiChat, Method::DELETE, "/v1/models/small", None),
            (Api::OpenaiChat, Method::GET, "/v1/chat/completions", None),
            (Api::OpenaiChat, Method::POST, "/v1/completions", None),
            (Api::OpenaiChat, Method::POST, "/v1/embeddings", None),
            (Api::OpenaiChat, Method::POST, "/v1/batches", None),
            (Api::OpenaiEmbeddings, Method::POST, "/v1/embeddings", inference),
            (Api::OpenaiResponses, Method::POST, "/v1/responses", inference),
            (Api::OpenaiResponses, Method::POST, "/v1/responses/input_tokens", free),
            (Api::OpenaiResponses, Method::POST, "/v1/responses/compact", None),
            (Api::OpenaiResponses, Method::GET, "/v1/responses/resp_1", None),
            (Api::Anthropic, Method::POST, "/v1/messages", inference),
            (Api::Anthropic, Method::POST, "/v1/messages/count_tokens", free),
            (Api::Anthropic, Method::POST, "/v1/messages/batches", None),
            (Api::Gemini, Method::POST, "/v1beta/models/flash:generateContent", flash),
            (Api::Gemini, Method::POST, "/v1/publishers/google/models/flash:streamGenerateContent", flash),
            (Api::Gemini, Method::POST, "/v1beta/models/flash:countTokens", free),
            (Api::Gemini, Method::GET, "/v1beta/models/flash:generateContent", None),
            (Api::Gemini, Method::POST, "/v1beta/models/flash:batchGenerateContent", None),
            (Api::Gemini, Method::POST, "/v1beta/cachedContents", None),
        ] {
            assert_eq!(classify(api, &method, path).ok(), expected, "{method} {path}");
        }
    }
}
