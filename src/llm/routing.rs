//! Routing by model: which models may serve a request, and what each of them receives.

use std::sync::Arc;
use std::time::Duration;

use config::gateway::GatewayConfiguration;
use config::ids::{ModelName, UpstreamName};
use config::meter::{Api, Meter};
use config::model_routing::ModelMatch;
use message::body_buffer::{BodyBuffer, Edit};
use message::rejection::{AllowedModels, MeterError, excerpt};
use quota::cost::{Cost, Metered};
use serde::Deserialize;
use serde_json::value::RawValue;
use state::tenants::EffectiveTenant;

use super::endpoint::Call;
use super::{Quote, Request, Target, free};

/// Meters the requests of a route's LLM APIs.
#[derive(Debug)]
pub struct LlmMeter {
    pub settings: Meter,
    /// For its models and plans.
    pub configuration: Arc<GatewayConfiguration>,
}

/// A request that a meter has accepted, and the models that may serve it.
pub struct ModelRequest {
    pub api: Api,
    pub is_stream: bool,
    /// See [`Request::has_provider_id`]. A fallback at another upstream could not serve such a request.
    pub has_provider_id: bool,
    /// As the client sent it.
    pub body: BodyBuffer,
    /// The requested model, and then its fallbacks. Never empty.
    pub candidates: Vec<Candidate>,
}

pub struct Candidate {
    /// Its name in `models`, so that clients cannot invent labels through a pattern. `None`: the request only
    /// counts tokens.
    pub model: Option<Arc<str>>,
    pub provider_model: Option<String>,
    /// `None`: the route's.
    pub upstream: Option<UpstreamName>,
    pub path: String,
    pub quote: Quote,
    /// The model's own timeout for this request. `None`: the route's applies.
    pub timeout: Option<Duration>,
    pub cooldown: Duration,
}

impl std::fmt::Debug for ModelRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.candidates.iter().map(|candidate| &candidate.model)).finish()
    }
}

impl ModelRequest {
    /// What admission reserves: the worst case of the costliest candidate. The candidate that serves brings
    /// its own meter.
    pub fn metered(&self) -> Metered {
        let costs = || self.candidates.iter().map(|candidate| candidate.quote.reservation);
        let reservation = Cost {
            tokens: costs().filter_map(|cost| cost.tokens).max(),
            money: costs().filter_map(|cost| cost.money).max(),
        };
        Metered { reservation, model: self.candidates[0].model.clone(), ..free() }
    }
}

/// The fields that name the model in a request to count tokens.
#[derive(Deserialize)]
struct TokenCountBody<'b> {
    #[serde(borrow)]
    model: Option<&'b RawValue>,
    /// Gemini's, which repeats the model of the path.
    #[serde(borrow, alias = "generateContentRequest")]
    generate_content_request: Option<Box<TokenCountBody<'b>>>,
}

impl LlmMeter {
    /// Finds the candidates of a request. A fallback that the tenant may not call, or that cannot serve the
    /// request, is left out.
    ///
    /// # Errors
    /// The body is invalid, or the caller cannot use its model.
    pub fn accept(
        &self,
        call: &Call,
        body: BodyBuffer,
        tenant: EffectiveTenant<'_>,
    ) -> Result<ModelRequest, MeterError> {
        let api = call.api;
        if call.counts_tokens {
            let candidates = vec![self.token_count_candidate(call, body.as_ref(), tenant)?];
            return Ok(ModelRequest { api, is_stream: false, has_provider_id: false, body, candidates });
        }

        let request = Request::inspect(api, &call.path, body.as_ref(), &self.settings)?;
        let is_stream = request.is_stream() || call.is_stream();
        let name = match call.model() {
            Some(name_in_path) => name_in_path,
            None => request.model()?,
        };
        let requested = self.find(name, &[api], tenant)?;

        let advisor = request.advisor().map(|name| self.find(name, &[api], tenant)).transpose()?;
        let advisor = advisor.map(|found| (found.model, found.provider_model()));
        let advisor = advisor.as_ref().map(|(model, provider_model)| Target { model, provider_model });

        let candidate = |found: &ModelMatch<'_>| {
            let provider_model = found.provider_model();
            let target = Target { model: found.model, provider_model: &provider_model };
            Ok::<_, MeterError>(Candidate {
                quote: request.quote(target, advisor)?,
                model: Some(found.model.name.as_str().into()),
                upstream: found.model.upstream.clone(),
                path: call.path_for(&provider_model, found.model.base_path_for(api)),
                provider_model: Some(provider_model),
                timeout: if is_stream {
                    found.model.stream_timeout.or(found.model.timeout)
                } else {
                    found.model.timeout
                },
                cooldown: found.model.cooldown,
            })
        };

        let mut candidates = vec![candidate(&requested)?];
        for fallback in requested.fallbacks(&self.configuration.models) {
            if fallback != requested && self.check_access(&fallback, &[api], tenant).is_ok() {
                candidates.extend(candidate(&fallback).ok());
            }
        }

        Ok(ModelRequest { api, is_stream, has_provider_id: request.has_provider_id(), body, candidates })
    }

    /// Tokens are counted by the model's own upstream. A fallback would count differently.
    fn token_count_candidate(
        &self,
        call: &Call,
        body: &[u8],
        tenant: EffectiveTenant<'_>,
    ) -> Result<Candidate, MeterError> {
        let TokenCountBody { model: field, generate_content_request } = serde_json::from_slice(body)
            .map_err(|error| MeterError::InvalidJson { line: error.line(), column: error.column() })?;
        let name = field.map(|field| serde_json::from_str::<String>(field.get())).transpose();
        let name =
            name.map_err(|_| MeterError::InvalidField { field: "model", expected: "the name of a model" })?;

        // Counting is free. A request that names no model goes to the route's upstream as it is.
        let Metered { reservation, meter, .. } = free();
        let quote = Quote { reservation, edits: Vec::new(), meter };
        let mut candidate = Candidate {
            model: None,
            provider_model: None,
            upstream: None,
            path: call.path.clone(),
            quote,
            timeout: None,
            cooldown: Duration::ZERO,
        };
        let Some(name) = call.model().or(name.as_deref()) else { return Ok(candidate) };
        let found = self.find(name, &[call.api], tenant)?;
        let provider_model = found.provider_model();

        // Wherever the body names the model, replace that with the provider's name.
        let prefix = if call.api == Api::Gemini { "models/" } else { "" };
        let nested = generate_content_request.and_then(|request| request.model);
        for field in field.into_iter().chain(nested).map(RawValue::get) {
            let start = field.as_ptr().addr() - body.as_ptr().addr();
            let edit = Edit::replace(start..start + field.len(), format!("\"{prefix}{provider_model}\""));
            candidate.quote.edits.push(edit);
        }

        candidate.upstream = found.model.upstream.clone();
        candidate.path = call.path_for(&provider_model, found.model.base_path_for(call.api));
        candidate.provider_model = Some(provider_model);
        Ok(candidate)
    }

    /// The model that a client has named, if the tenant may call it through one of `apis`.
    pub(super) fn find(
        &self,
        name: &str,
        apis: &[Api],
        tenant: EffectiveTenant<'_>,
    ) -> Result<ModelMatch<'_>, MeterError> {
        let unknown = || MeterError::UnknownModel { model: excerpt(name) };

        // The name must be validated, because what a pattern matches is copied into the upstream's path and
        // body.
        let is_valid = ModelName::parse(name).is_ok_and(|name| !name.is_pattern());
        if !is_valid {
            return Err(unknown());
        }

        let found = ModelMatch::find(&self.configuration.models, name).ok_or_else(unknown)?;
        self.check_access(&found, apis, tenant)?;
        Ok(found)
    }

    /// Checks that the route serves the model through one of `apis`, and that the tenant may call it.
    pub(super) fn check_access(
        &self,
        found: &ModelMatch<'_>,
        apis: &[Api],
        tenant: EffectiveTenant<'_>,
    ) -> Result<(), MeterError> {
        let model = || excerpt(&found.name());
        let mut served = self.settings.apis_of(found.model).peekable();
        let Some(&api) = served.peek() else { return Err(MeterError::UnknownModel { model: model() }) };

        if let Some((plan, models)) = tenant.models_without(&found.model.name) {
            let allowed = AllowedModels::new(
                plan.map(|plan| plan.name.to_string()),
                models.iter().map(|name| name.as_str()),
            );
            return Err(MeterError::ModelNotAllowed { model: model(), allowed: Box::new(allowed) });
        }
        if !served.any(|api| apis.contains(&api)) {
            return Err(MeterError::WrongApi { model: model(), api: api.as_str() });
        }
        Ok(())
    }
}
