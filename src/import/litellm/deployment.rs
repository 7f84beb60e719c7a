//! Converts one entry of the `model_list`. A wildcard becomes one model for each match in the price file,
//! because a pattern of the gateway has only one price.

use config::ids::ModelName;
use serde_json::{Value, json};

use super::price_file::PriceFile;
use super::prices::{self, Fields};
use super::providers::{self, Upstreams};
use super::{Environment, MAIN_PROVIDERS, left_out, resolve};
use crate::source::{Item, Result, is_among};
use crate::warning_groups::WarningKind;
use crate::{Note, output};

/// The providers of models that are named without one.
const FAMILIES: [(&str, &str); 8] = [
    ("gpt-", "openai"),
    ("ft:gpt-", "openai"),
    ("o1", "openai"),
    ("o3", "openai"),
    ("o4", "openai"),
    ("text-embedding-3", "openai"),
    ("text-embedding-ada", "openai"),
    ("claude-", "anthropic"),
];

/// One model at one provider account.
#[derive(Clone)]
pub(super) struct Deployment<'a> {
    pub item: Item<'a>,
    /// The entry's `model_name`, which may be a pattern.
    pub listed_name: String,
    /// The name that clients use, which several deployments can share.
    pub group: String,
    /// The key in `models`.
    pub name: String,
    pub provider_model: String,
    pub is_self_hosted: bool,
    pub apis: &'static [&'static str],
    pub model: Value,
}

impl Deployment<'_> {
    pub fn warning(&self, kind: WarningKind, message: impl Into<String>) -> Note {
        self.item.note(message).of_kind(kind).about(&self.group)
    }
}

pub(super) struct EntryConverter<'a, 'p> {
    pub root: Item<'a>,
    pub prices: &'p PriceFile<'a>,
    pub environment: Environment,
    pub upstreams: Upstreams<'a>,
    pub warnings: Vec<Note>,
}

impl<'a> EntryConverter<'a, '_> {
    pub fn convert(&mut self, item: &Item<'a>) -> Result<Vec<Deployment<'a>>> {
        let listed_name = resolve(&item.get("model_name"), self.environment)?;
        let params = item.get("litellm_params");
        let target = resolve(&params.get("model"), self.environment)?;

        let mut deployments = Vec::new();
        for (provider, provider_model) in self.providers(&params, &target)? {
            let (upstream, base_path) =
                self.upstreams.add(provider, &params, self.environment, &mut self.warnings)?;
            for (group, provider_model) in self.expand(item, &listed_name, provider, provider_model) {
                let mut deployment = Deployment {
                    item: item.clone(),
                    listed_name: listed_name.clone(),
                    name: group.clone(),
                    group,
                    provider_model,
                    is_self_hosted: providers::is_self_hosted(provider),
                    apis: &[],
                    model: Value::Null,
                };
                match self.describe(&mut deployment, provider, &base_path) {
                    Ok(()) => {
                        deployment.model["upstream"] = json!(upstream);
                        deployments.push(deployment);
                    }
                    Err(reason) => self.warnings.push(left_out(reason).about(&deployment.group)),
                }
            }
        }
        Ok(deployments)
    }

    /// The provider, and its name for the model. Only `*` has several.
    fn providers<'t>(&self, params: &Item<'a>, target: &'t str) -> Result<Vec<(&'t str, &'t str)>>
    where
        'a: 't,
    {
        if let Some(provider) = params.get("custom_llm_provider").text()? {
            return Ok(vec![(provider, target.trim_prefix(&format!("{provider}/")))]);
        }
        if let Some(pair) = target.split_once('/') {
            return Ok(vec![pair]);
        }
        // One key must not be sent to several providers.
        if target == "*" && params.get("api_key").is_null() {
            let priced =
                MAIN_PROVIDERS.into_iter().filter(|provider| !self.prices.models_of(provider).is_empty());
            let pairs = output::non_empty(priced.map(|provider| (provider, target)).collect());
            return pairs.ok_or_else(|| params.get("model").expected("PROVIDER/*, or --prices"));
        }

        let family = FAMILIES.into_iter().find(|(prefix, _)| target.starts_with(prefix));
        let provider = self.prices.provider_of(target).or(family.map(|(_, provider)| provider));
        Ok(vec![(provider.ok_or_else(|| params.get("model").expected("PROVIDER/MODEL"))?, target)])
    }

    /// The client's and the provider's name of each model that an entry stands for.
    fn expand(&mut self, item: &Item<'a>, name: &str, provider: &str, target: &str) -> Vec<(String, String)> {
        let has_own_price = ["litellm_params", "model_info"]
            .iter()
            .any(|key| !item.get(key).get("input_cost_per_token").is_null());
        let mut matches = Vec::new();
        if name.contains('*')
            && target.contains('*')
            && !has_own_price
            && !providers::is_self_hosted(provider)
        {
            for model in self.prices.models_of(provider) {
                matches
                    .extend(capture(target, model).map(|text| (name.replace('*', text), model.to_owned())));
            }
        }
        if matches.is_empty() {
            return vec![(name.to_owned(), target.to_owned())];
        }

        let message =
            "A wildcard serves only the models of the price file. Add any other model with its prices.";
        self.warnings.push(item.note(message).of_kind(WarningKind::NotServed).about(name));
        matches
    }

    /// Fills in the APIs, prices, limits and timeouts.
    fn describe(&mut self, deployment: &mut Deployment<'a>, provider: &str, base_path: &str) -> Result<()> {
        let Deployment { item, group, provider_model, .. } = &*deployment;
        let mut notes = Vec::new();
        let fields = self.fields(item, provider, provider_model, &mut notes)?;

        let mode = fields.get("mode").map_or(Ok(None), Item::text)?;
        if !matches!(mode, None | Some("chat" | "responses" | "embedding")) {
            return Err(item.note("Only chat, responses and embeddings are metered."));
        }
        let is_embedding = match mode {
            Some(mode) => mode == "embedding",
            None => provider_model.contains("embed"),
        };
        let apis = served_apis(provider, is_embedding);
        if mode == Some("responses") {
            let message = "The provider may serve this model only through the Responses API. \
                Chat requests are not translated.";
            notes.push(deployment.warning(WarningKind::NotServed, message));
        }

        let mut model = prices::model(provider, &fields, &mut notes)?;
        let feature_notes = self.prices.add_supported_features(provider, &fields, &mut model);
        notes.extend(feature_notes.into_iter().map(|note| note.about(group)));
        if !is_embedding {
            limit_output(deployment, &mut model, &mut notes);
        }
        assume_token_limits(deployment, is_embedding, &mut model, &mut notes);
        if !is_embedding {
            assume_cache_price(deployment, &mut model, &mut notes);
        }

        let params = item.get("litellm_params");
        if provider == "openai" && !is_embedding && accepts_max_completion_tokens(&params, provider_model) {
            model["rename_max_tokens"] = json!(true);
        }
        if provider == "gemini" {
            model["openai_base_path"] = json!(format!("{}/openai", base_path.trim_end_matches('/')));
        }
        model["base_path"] = json!(base_path);
        model["provider_model"] = json!(provider_model);
        model["api"] = json!(apis);
        self.add_durations(&params, &mut model, &mut notes);

        output::validate(item, json!({"models": {group: model}}))?;
        self.warnings.extend(notes);
        deployment.apis = apis;
        deployment.model = model;
        Ok(())
    }

    fn add_durations(&self, params: &Item<'a>, model: &mut Value, notes: &mut Vec<Note>) {
        let setting = |key| params.get(key).or(self.root.get("router_settings").get(key));
        let timeout = setting("timeout").or(self.root.get("litellm_settings").get("request_timeout"));

        for (key, item, range) in [
            ("timeout", timeout, 0.001..=86_400.0),
            ("stream_timeout", setting("stream_timeout"), 0.001..=86_400.0),
            ("cooldown", setting("cooldown_time"), 0.0..=3_600.0),
        ] {
            match item.number() {
                Ok(None) => {}
                Ok(Some(seconds)) if range.contains(&seconds) => {
                    let duration = std::time::Duration::from_millis((seconds * 1e3).round() as u64);
                    model[key] = json!(config::units::show_duration(duration));
                }
                _ => notes.push(unconverted(key, &item)),
            }
        }
    }

    /// The entry of the price file, overridden by the deployment's own values.
    fn fields(
        &self,
        item: &Item<'a>,
        provider: &str,
        provider_model: &str,
        notes: &mut Vec<Note>,
    ) -> Result<Fields<'a>> {
        let info = item.get("model_info");
        let params = item.get("litellm_params");
        let base = info.get("base_model").or(params.get("base_model"));
        let base = if base.is_set() { &resolve(&base, self.environment)? } else { provider_model };
        let mut fields = self.prices.fields(provider, base)?;

        let others = [
            item.others("model_name litellm_params model_info")?,
            info.others("id base_model max_tokens")?,
            params.others(
                "model custom_llm_provider api_base base_url api_key base_model timeout stream_timeout \
                 cooldown_time max_tokens max_completion_tokens",
            )?,
        ];
        for (key, value) in others.into_iter().flatten().filter(|(_, value)| !value.is_null()) {
            if prices::is_price(key)
                || key.starts_with("supports_")
                || is_among(key, "mode max_input_tokens max_output_tokens")
            {
                fields.insert(key, value);
            } else {
                notes.push(unconverted(key, &value));
            }
        }
        Ok(fields)
    }
}

/// The APIs through which clients can call a model of this provider.
fn served_apis(provider: &str, is_embedding: bool) -> &'static [&'static str] {
    if is_embedding {
        return &["openai-embeddings"];
    }
    match provider {
        "anthropic" => &["openai-chat", "anthropic"],
        "gemini" => &["openai-chat", "gemini"],
        _ => &["openai-chat", "openai-responses"],
    }
}

/// OpenAI itself accepts `max_completion_tokens` for all models, even those that the price file lacks.
/// Another server is assumed to accept it only for OpenAI's reasoning models.
fn accepts_max_completion_tokens(params: &Item<'_>, provider_model: &str) -> bool {
    let is_reasoning = ["gpt-5", "o1", "o3", "o4"].iter().any(|prefix| provider_model.starts_with(prefix));
    let has_own_server = params.get("api_base").or(params.get("base_url")).is_set();
    !has_own_server || is_reasoning
}

/// Fills in the token limits that neither the deployment nor the price file gives.
fn assume_token_limits(
    deployment: &Deployment<'_>,
    is_embedding: bool,
    model: &mut Value,
    notes: &mut Vec<Note>,
) {
    let output_tokens = if is_embedding { 0 } else { 16_384 };
    for (key, assumed) in [("max_input_tokens", 128_000), ("max_output_tokens", output_tokens)] {
        if model[key].is_null() {
            model[key] = json!(assumed);
            let message = format!(
                "`{key}` is unknown, and is set to {assumed}. Correct it if the model has another limit."
            );
            notes.push(deployment.warning(WarningKind::Assumed, message));
        }
    }
}

/// `cache_read` defaults to `input`, but every `apply` would warn of that for each model.
fn assume_cache_price(deployment: &Deployment<'_>, model: &mut Value, notes: &mut Vec<Note>) {
    let input = model["per_million"]["input"].clone();
    if input.as_f64() > Some(0.0) && model["per_million"]["cache_read"].is_null() {
        model["per_million"]["cache_read"] = input;
        let message = "`cache_read` has no price, and gets that of `input`.";
        notes.push(deployment.warning(WarningKind::Price, message));
    }
}

/// Lowers `max_output_tokens` to the deployment's own maximum.
fn limit_output(deployment: &Deployment<'_>, model: &mut Value, notes: &mut Vec<Note>) {
    let params = deployment.item.get("litellm_params");
    let info = deployment.item.get("model_info");
    let of_model = info.get("max_output_tokens").or(info.get("max_tokens"));
    let item = params.get("max_completion_tokens").or(params.get("max_tokens")).or(of_model);

    match item.count() {
        Ok(None) => {}
        Ok(Some(maximum @ 1..)) => {
            if model["max_output_tokens"].as_i64().is_none_or(|known| maximum < known) {
                model["max_output_tokens"] = json!(maximum);
                let message = "`max_tokens` becomes `max_output_tokens`, so a client cannot request more.";
                notes.push(deployment.warning(WarningKind::Assumed, message));
            }
        }
        _ => notes.push(item.expected("a positive number of tokens").of_kind(WarningKind::NotLimited)),
    }
}

/// The text that the `*` of `pattern` stands for in `name`. `None`: `name` does not match.
pub(super) fn capture<'n>(pattern: &str, name: &'n str) -> Option<&'n str> {
    ModelName::parse(pattern).ok()?.capture(name)
}

/// The warning for a setting without an equivalent, ranked by the effect of its absence.
pub(super) fn unconverted(key: &str, item: &Item<'_>) -> Note {
    let (kind, message) = match key {
        "include" => (WarningKind::NotServed, "Included files are not read. Merge them into this one."),
        "pass_through_endpoints" | "mcp_servers" => {
            (WarningKind::NotServed, "These endpoints are not converted. Add routes for them.")
        }
        "drop_params" | "additional_drop_params" => (
            WarningKind::Routing,
            "Parameters are not dropped, so a provider can reject those that it does not support.",
        ),
        _ if key.contains("budget") || key.contains("parallel_requests") || is_among(key, "rpm tpm") => {
            (WarningKind::NotLimited, "This limit is not converted. Add a quota for it.")
        }
        _ if key.contains("fallbacks") || is_among(key, "routing_strategy weight order") => {
            (WarningKind::Routing, "This setting is not converted.")
        }
        _ => (WarningKind::Ignored, "This setting is not converted."),
    };
    item.note(message).of_kind(kind)
}
