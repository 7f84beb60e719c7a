//! The responses to `GET …/models`. They come from the configuration, because a provider's list shows the
//! whole account.

use config::meter::{Api, Model};
use config::model_routing::ModelMatch;
use http::HeaderMap;
use message::rejection::MeterError;
use serde_json::{Value, json};
use state::tenants::EffectiveTenant;

use super::LlmMeter;
use super::endpoint::key_header;

impl LlmMeter {
    /// The models that the tenant may call, or the one with this `name`, in the format of the client's API.
    /// The list has no patterns, because clients would offer them as models.
    ///
    /// # Errors
    /// The tenant cannot call the model `name`.
    pub fn describe_models(
        &self,
        name: Option<&str>,
        path: &str,
        headers: &HeaderMap,
        tenant: EffectiveTenant<'_>,
    ) -> Result<Value, MeterError> {
        let api = self.api_of_client(path, headers);
        let shares_model_list = |other: &Api| *other == api || (other.is_openai() && api.is_openai());
        let apis: Vec<Api> = self.settings.api.iter().copied().filter(shares_model_list).collect();

        if let Some(name) = name {
            return Ok(describe(api, name, self.find(name, &apis, tenant)?.model));
        }

        let is_listed = |model: &&Model| {
            !model.name.is_pattern() && self.check_access(&ModelMatch::of(model), &apis, tenant).is_ok()
        };
        let models: Vec<&Model> = self.configuration.models.iter().filter(is_listed).collect();
        let data: Vec<Value> = models.iter().map(|model| describe(api, model.name.as_str(), model)).collect();
        let first = models.first().map(|model| &model.name);
        let last = models.last().map(|model| &model.name);

        Ok(match api {
            Api::Anthropic => json!({"data": data, "has_more": false, "first_id": first, "last_id": last}),
            Api::Gemini => json!({"models": data}),
            Api::OpenaiChat | Api::OpenaiResponses | Api::OpenaiEmbeddings => {
                json!({"object": "list", "data": data})
            }
        })
    }

    /// All APIs have the same path for their list, so the headers of their SDKs decide.
    fn api_of_client(&self, path: &str, headers: &HeaderMap) -> Api {
        // The lowest rank wins: an API whose SDK is recognized, then OpenAI, then any other.
        let rank = |api: &Api| match api {
            Api::Anthropic if headers.contains_key("anthropic-version") => 0,
            Api::Gemini
                if headers.contains_key(key_header(Api::Gemini)) || path.contains("/v1beta/models") =>
            {
                0
            }
            api if api.is_openai() => 1,
            _ => 2,
        };
        self.settings.api.iter().copied().min_by_key(rank).unwrap_or(Api::OpenaiChat)
    }
}

/// The SDKs require a creation time. The epoch stands for an unknown one.
fn describe(api: Api, name: &str, model: &Model) -> Value {
    match api {
        Api::Anthropic => json!({
            "type": "model",
            "id": name,
            "display_name": name,
            "created_at": "1970-01-01T00:00:00Z",
            "lifecycle": "active",
            "max_input_tokens": model.max_input_tokens,
            "max_tokens": model.max_output_tokens,
        }),
        Api::Gemini => json!({
            "name": format!("models/{name}"),
            "displayName": name,
            "inputTokenLimit": model.max_input_tokens,
            "outputTokenLimit": model.max_output_tokens,
            "supportedGenerationMethods": ["generateContent", "countTokens"],
        }),
        Api::OpenaiChat | Api::OpenaiResponses | Api::OpenaiEmbeddings => {
            json!({"object": "model", "id": name, "created": 0, "owned_by": "quorumgate"})
        }
    }
}
