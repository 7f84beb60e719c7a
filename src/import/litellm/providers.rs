//! Where a deployment's requests go.

use http::Uri;
use serde_json::{Value, json};

use super::{Environment, resolve};
use crate::names::{UniqueNames, variable};
use crate::source::{Item, Result, is_among};
use crate::warning_groups::WarningKind;
use crate::{Note, output};

/// The providers that speak a metered API, each with its default `api_base` and the variable of its key.
const PROVIDERS: [(&str, &str, &str); 24] = [
    ("openai", "https://api.openai.com/v1", "OPENAI_API_KEY"),
    ("anthropic", "https://api.anthropic.com", "ANTHROPIC_API_KEY"),
    ("gemini", "https://generativelanguage.googleapis.com/v1beta", "GEMINI_API_KEY"),
    ("azure", "", "AZURE_API_KEY"),
    ("cerebras", "https://api.cerebras.ai/v1", "CEREBRAS_API_KEY"),
    ("deepinfra", "https://api.deepinfra.com/v1/openai", "DEEPINFRA_API_KEY"),
    ("deepseek", "https://api.deepseek.com/beta", "DEEPSEEK_API_KEY"),
    ("groq", "https://api.groq.com/openai/v1", "GROQ_API_KEY"),
    ("mistral", "https://api.mistral.ai/v1", "MISTRAL_API_KEY"),
    ("openrouter", "https://openrouter.ai/api/v1", "OPENROUTER_API_KEY"),
    ("together_ai", "https://api.together.ai/v1", "TOGETHER_API_KEY"),
    ("xai", "https://api.x.ai/v1", "XAI_API_KEY"),
    ("moonshot", "https://api.moonshot.ai/v1", "MOONSHOT_API_KEY"),
    ("nebius", "https://api.studio.nebius.ai/v1", "NEBIUS_API_KEY"),
    ("novita", "https://api.novita.ai/v3/openai", "NOVITA_API_KEY"),
    ("nvidia_nim", "https://integrate.api.nvidia.com/v1", "NVIDIA_NIM_API_KEY"),
    ("sambanova", "https://api.sambanova.ai/v1", "SAMBANOVA_API_KEY"),
    ("vercel_ai_gateway", "https://ai-gateway.vercel.sh/v1", "VERCEL_AI_GATEWAY_API_KEY"),
    ("zai", "https://api.z.ai/api/paas/v4", "ZAI_API_KEY"),
    ("litellm_proxy", "", "LITELLM_PROXY_API_KEY"),
    ("hosted_vllm", "", ""),
    ("lm_studio", "", ""),
    ("ollama", "http://localhost:11434", ""),
    ("ollama_chat", "http://localhost:11434", ""),
];

pub(super) fn is_self_hosted(provider: &str) -> bool {
    is_among(provider, "hosted_vllm lm_studio ollama ollama_chat")
}

/// One upstream for each origin and key.
#[derive(Default)]
pub(super) struct Upstreams<'a> {
    pub sections: Value,
    names: UniqueNames,
    /// The provider, origin and `api_key` of each upstream, with its name.
    known: Vec<(Account<'a>, String)>,
}

type Account<'a> = (&'a str, String, Option<&'a str>);

impl<'a> Upstreams<'a> {
    /// Returns the upstream's name and the model's `base_path`.
    pub fn add(
        &mut self,
        provider: &str,
        params: &Item<'a>,
        environment: Environment,
        warnings: &mut Vec<Note>,
    ) -> Result<(String, String)> {
        let Some((provider, default_base, default_variable)) =
            PROVIDERS.into_iter().find(|(name, ..)| *name == provider)
        else {
            return Err(params.get("model").note(format!("The API of {provider} is not supported.")));
        };
        // It may hold another `api_base`, whose requests must not go to the provider's default.
        if params.get("litellm_credential_name").is_set() {
            return Err(params.get("litellm_credential_name").expected("`api_base` and `api_key` instead"));
        }

        let base = params.get("api_base").or(params.get("base_url"));
        let url = match base.text()? {
            Some(_) => resolve(&base, environment)?,
            None => environment(&variable(&format!("{provider}-api-base")))
                .unwrap_or_else(|| default_base.to_owned()),
        };
        let url = url.parse::<Uri>().unwrap_or_default();
        let (Some(scheme @ ("http" | "https")), Some(authority)) = (url.scheme_str(), url.authority()) else {
            return Err(base.expected("a URL"));
        };
        let base_path = base_path(provider, &url);

        let key = params.get("api_key");
        let account = (provider, format!("{scheme}://{authority}"), key.text()?);
        if let Some((_, name)) = self.known.iter().find(|(known, _)| *known == account) {
            return Ok((name.clone(), base_path));
        }

        let name = self.names.take(provider);
        let variable = match key.text()?.map(|key| key.strip_prefix("os.environ/")) {
            None => default_variable.to_owned(),
            Some(Some(variable)) => variable.to_owned(),
            Some(None) => {
                let variable = variable(&format!("upstream-{name}-key"));
                warnings.push(
                    key.note(format!("On every node, set the environment variable {variable} to this key."))
                        .of_kind(WarningKind::Setup),
                );
                variable
            }
        };

        // Otherwise the gateway selects the header by the API of each request.
        let header = (provider == "azure").then_some("api-key");
        let credential = (!variable.is_empty()).then(|| json!({"env": variable, "header": header}));
        let upstream = json!({"endpoints": account.1, "credential": credential});
        output::validate(params, json!({"upstreams": {&name: upstream}}))?;

        self.sections[&name] = upstream;
        self.known.push((account, name.clone()));
        Ok((name, base_path))
    }
}

fn base_path(provider: &str, url: &Uri) -> String {
    let path = url.path().trim_end_matches('/');
    match provider {
        "azure" => format!("{}/openai/v1", path.split_once("/openai").map_or(path, |(before, _)| before)),
        "anthropic" | "ollama" | "ollama_chat" => {
            format!("{}/v1", path.trim_end_matches("/messages").trim_end_matches("/v1"))
        }
        _ if path.is_empty() => "/".to_owned(),
        _ => path.to_owned(),
    }
}
