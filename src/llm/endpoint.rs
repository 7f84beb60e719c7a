//! The endpoints of each LLM API, and the headers that carry its key.
//!
//! A metered route forwards only what its meter can price and what providers do not charge for. Anything
//! else, such as a batch or a file upload, would spend the provider account's money outside of every budget.

use std::ops::Range;

use config::meter::Api;
use http::Method;
use http::header::{AUTHORIZATION, HeaderName};
use message::rejection::MeterError;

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
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Endpoint<'p> {
    Model(Call),
    /// The list of models, or one of them. The name is still percent-encoded.
    ModelList {
        name: Option<&'p str>,
    },
}

/// An endpoint that runs a model or counts its tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    pub api: Api,
    pub counts_tokens: bool,
    pub(super) path: String,
    /// The length of the path before the API's endpoint.
    base_bytes: usize,
    /// Where the path names the model, as with Gemini and Azure.
    model: Option<Range<usize>>,
}

impl Call {
    fn of(api: Api, path: &str) -> Option<Self> {
        if api == Api::Gemini {
            return Self::of_gemini(path);
        }

        let (base, rest) = path.rsplit_once(inference_path(api))?;
        let counts_tokens = match (api, rest) {
            (Api::Anthropic, "/count_tokens") | (Api::OpenaiResponses, "/input_tokens") => true,
            _ if rest.is_empty() || is_compaction(api, path) => false,
            _ => return None,
        };
        Some(Self::new(api, path, base, deployment(base), counts_tokens))
    }

    /// Parses `BASE/models/MODEL:METHOD`.
    fn of_gemini(path: &str) -> Option<Self> {
        let (base, call) = path.rsplit_once("/models/")?;
        if call.contains('/') {
            return None;
        }

        let (model, method) = call.rsplit_once(':')?;
        let counts_tokens = match method {
            "generateContent" | "streamGenerateContent" => false,
            "countTokens" => true,
            _ => return None,
        };
        Some(Self::new(Api::Gemini, path, base, Some(model), counts_tokens))
    }

    /// `base` and `model` must be slices of `path`.
    fn new(api: Api, path: &str, base: &str, model: Option<&str>, counts_tokens: bool) -> Self {
        let model = model.map(|model| {
            let start = model.as_ptr().addr() - path.as_ptr().addr();
            start..start + model.len()
        });
        Self { api, counts_tokens, path: path.to_owned(), base_bytes: base.len(), model }
    }

    /// Lets the body name the model if the path has the `deployment` that the operator has chosen for the
    /// route.
    #[must_use]
    pub fn with_fixed(self, deployment: Option<&str>) -> Self {
        if self.api != Api::Gemini && self.model() == deployment {
            Self { model: None, ..self }
        } else {
            self
        }
    }

    pub(super) fn model(&self) -> Option<&str> {
        self.model.clone().map(|range| &self.path[range])
    }

    pub(super) fn is_stream(&self) -> bool {
        self.path.ends_with(":streamGenerateContent")
    }

    /// The path that a model's upstream receives.
    pub(super) fn path_for(&self, provider_model: &str, base_path: Option<&str>) -> String {
        let mut path = self.path.clone();
        if let Some(range) = self.model.clone() {
            // An Azure deployment is a part of the base.
            let is_replaced_with_base = base_path.is_some() && range.start <= self.base_bytes;
            if !is_replaced_with_base {
                path.replace_range(range, provider_model);
            }
        }

        if let Some(base_path) = base_path {
            path.replace_range(..self.base_bytes, base_path.trim_end_matches('/'));
        }
        path
    }
}

/// Classifies by the end of the path, because providers put different prefixes before it.
///
/// # Errors
/// If the endpoint is neither metered nor free in any of `apis`.
pub fn classify<'p>(apis: &[Api], method: &Method, path: &'p str) -> Result<Endpoint<'p>, MeterError> {
    let endpoint = match *method {
        Method::GET | Method::HEAD if path.trim_end_matches('/').ends_with("/models") => {
            Some(Endpoint::ModelList { name: None })
        }
        Method::GET | Method::HEAD => {
            path.split_once("/models/").map(|(_, name)| Endpoint::ModelList { name: Some(name) })
        }
        Method::POST => apis.iter().find_map(|api| Call::of(*api, path)).map(Endpoint::Model),
        _ => None,
    };

    endpoint.ok_or_else(|| {
        let paths: Vec<&str> = apis.iter().copied().map(inference_path).collect();
        MeterError::UnmeteredEndpoint { metered: paths.join(", ...").into() }
    })
}

/// Whether the endpoint summarizes a conversation. It accepts no maximum for its output.
pub(super) fn is_compaction(api: Api, path: &str) -> bool {
    api == Api::OpenaiResponses && path.ends_with("/responses/compact")
}

/// The model in a path such as Azure's `/openai/deployments/MODEL/embeddings`. It runs whichever model the
/// body names.
fn deployment(path: &str) -> Option<&str> {
    let mut segments = path.split('/').filter(|segment| !segment.is_empty());
    segments.find(|segment| ["deployments", "engines"].iter().any(|it| segment.eq_ignore_ascii_case(it)))?;
    segments.next()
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
        let inference = Some("body");
        let flash = Some("flash");
        let free = Some("free");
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
            (Api::OpenaiResponses, Method::POST, "/v1/responses/compact", inference),
            (Api::OpenaiChat, Method::POST, "/openai/deployments/flash/chat/completions", flash),
            (Api::OpenaiEmbeddings, Method::POST, "/openai/Deployments//flash/embeddings", flash),
            (Api::OpenaiResponses, Method::GET, "/v1/responses/resp_1", None),
            (Api::Anthropic, Method::POST, "/v1/messages", inference),
            (Api::Anthropic, Method::POST, "/v1/messages/count_tokens", free),
            (Api::Anthropic, Method::POST, "/v1/messages/batches", None),
            (Api::Gemini, Method::POST, "/v1beta/models/flash:generateContent", flash),
            (Api::Gemini, Method::POST, "/v1/publishers/google/models/flash:streamGenerateContent", flash),
            (Api::Gemini, Method::POST, "/v1beta/models/flash:countTokens", free),
            (Api::Gemini, Method::POST, "/v1beta/models/flash:batchGenerateContent", None),
            (Api::Gemini, Method::POST, "/v1beta/cachedContents", None),
        ] {
            let endpoint = classify(&[api], &method, path).ok();
            let model = endpoint.as_ref().map(|endpoint| match endpoint {
                Endpoint::Model(call) if !call.counts_tokens => call.model().unwrap_or("body"),
                _ => "free",
            });
            assert_eq!(model, expected, "{method} {path}");
        }
    }

    #[test]
    fn only_the_operators_deployment_leaves_the_model_to_the_body() {
        let call = Call::of(Api::OpenaiEmbeddings, "/deployments/prod/embeddings").expect("a call");
        assert_eq!(call.clone().with_fixed(Some("test")).model(), Some("prod"));
        assert_eq!(call.with_fixed(Some("prod")).model(), None);
    }

    #[test]
    fn the_upstream_receives_its_own_base_path_and_model_name() {
        for (path, base_path, expected) in [
            ("/v1/chat/completions", None, "/v1/chat/completions"),
            ("/v1/responses/compact", Some("/openai/v1"), "/openai/v1/responses/compact"),
            ("/v1/messages/count_tokens", Some("/"), "/messages/count_tokens"),
            ("/openai/deployments/a/embeddings", None, "/openai/deployments/real/embeddings"),
            ("/openai/deployments/a/embeddings", Some("/v1"), "/v1/embeddings"),
            ("/v1beta/models/a:generateContent", Some("/v1"), "/v1/models/real:generateContent"),
        ] {
            let call = Api::WORDS.iter().find_map(|(_, api)| Call::of(*api, path)).expect(path);
            assert_eq!(call.path_for("real", base_path), expected);
        }
    }
}
