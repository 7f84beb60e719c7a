//! The meter of a route, compiled.

use std::sync::Arc;

use bytes::Bytes;
use config::gateway::GatewayConfiguration;
use config::meter::{Api, Meter, Model};
use http::{HeaderMap, StatusCode};
use state::tenants::EffectiveTenant;

use super::error::{MeterError, excerpt};
use super::price;
use super::request::{Edit, Request};
use super::response::{Paths, ResponseScanner, cost_of_amount};
use crate::cost::{Measurement, Metered, ResponseMeter};

#[derive(Debug)]
pub enum MeterRule {
    Llm(LlmMeter),
    Pointer(PointerMeter),
}

impl MeterRule {
    /// `None`: the meter has neither an API nor a pointer.
    pub fn compile(meter: &Meter, configuration: &Arc<GatewayConfiguration>) -> Option<Self> {
        if let Some(api) = meter.api {
            let configuration = Arc::clone(configuration);
            return Some(Self::Llm(LlmMeter { api, settings: meter.clone(), configuration }));
        }
        let pointer = Arc::new(Paths::new([meter.pointer.as_deref()?]));
        Some(Self::Pointer(PointerMeter { pointer, reserve_billionths: meter.reserve?.to_billionths() }))
    }
}

/// Reserves a fixed amount, and takes the cost from a JSON pointer in the response.
#[derive(Debug)]
pub struct PointerMeter {
    pointer: Arc<Paths>,
    reserve_billionths: u128,
}

impl PointerMeter {
    pub fn accept(&self) -> Metered {
        let meter = Box::new(ResponseScanner::for_pointer(Arc::clone(&self.pointer)));
        Metered { reservation: cost_of_amount(self.reserve_billionths), model: None, meter }
    }
}

/// Meters the requests of one LLM API.
#[derive(Debug)]
pub struct LlmMeter {
    pub api: Api,
    pub settings: Meter,
    /// For its models and plans.
    pub configuration: Arc<GatewayConfiguration>,
}

impl LlmMeter {
    /// Computes the worst case of a request, and the edits that its body needs.
    ///
    /// `model_in_path` is `None` if the body names the model.
    ///
    /// # Errors
    /// The body is invalid, or the caller cannot use its model.
    pub fn accept(
        &self,
        body: &[u8],
        model_in_path: Option<&str>,
        tenant: EffectiveTenant<'_>,
    ) -> Result<(Metered, Vec<Edit>), MeterError> {
        let request = Request::parse(self.api, body)?;
        let model = match model_in_path {
            Some(name) => self.model(name, tenant)?,
            None => self.model(&request.model()?, tenant)?,
        };
        let estimate = request.estimate(model, self.settings.input_bytes_per_token)?;
        let prices = model.per_million.clone();
        let metered = Metered {
            reservation: price::worst_case(estimate.tokens, prices.as_ref()),
            model: Some(model.name.as_str().into()),
            meter: Box::new(ResponseScanner::for_api(self.api, prices, estimate.adds_usage_event)),
        };
        Ok((metered, estimate.edits))
    }

    fn model(&self, name: &str, tenant: EffectiveTenant<'_>) -> Result<&Model, MeterError> {
        // A model without output is for embeddings. Elsewhere its maximum of 0 could mean "unlimited".
        let fits_api = |model: &Model| self.api == Api::OpenaiEmbeddings || model.max_output_tokens > 0;
        let model = self.configuration.models.iter().find(|model| model.name.as_str() == name);
        let model = model.filter(|model| self.settings.serves(&model.name) && fits_api(model));
        let model = model.ok_or_else(|| MeterError::UnknownModel { model: excerpt(name) })?;
        if !tenant.allows_model(&model.name) {
            return Err(MeterError::ModelNotAllowed { model: excerpt(name) });
        }
        Ok(model)
    }
}

/// A request that uses no tokens and costs no money.
pub fn free() -> Metered {
    Metered { reservation: cost_of_amount(0), model: None, meter: Box::new(Free) }
}

struct Free;

impl ResponseMeter for Free {
    fn on_head(&mut self, _: StatusCode, _: &mut HeaderMap) {}

    fn on_data(&mut self, data: Bytes) -> Bytes {
        data
    }

    fn on_end(&mut self) -> Bytes {
        Bytes::new()
    }

    fn measurement(&self) -> Measurement {
        Measurement { cost: cost_of_amount(0), is_complete: true, ..Measurement::default() }
    }
}
