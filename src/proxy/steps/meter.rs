//! The metering step: reads the request of a metered route, and computes the worst case that admission reserves.

use http::HeaderValue;
use http::header::ACCEPT_ENCODING;
use quota::cost::Metered;
use quota::meter::buffer::BufferBudget;
use quota::meter::endpoint::{self, Endpoint};
use quota::meter::{self, LlmMeter, MeterError, MeterRule};
use router::message::paths;
use router::rejection::Rejection;

use super::{Authenticated, Routed, StepServices, Validated};

const OVERLOADED: Rejection = Rejection::Overloaded { what: "too many metered request bodies are in memory" };

/// A request whose worst-case cost is known, if its route has a meter.
#[derive(Debug)]
pub struct Estimated {
    request: Authenticated,
    /// `None`: the route has no meter.
    metered: Option<Box<Metered>>,
}

impl Estimated {
    /// Skips validation and metering.
    ///
    /// # Errors
    /// The request, if its route has a contract or a meter.
    pub fn without_inspection(request: Authenticated) -> Result<Self, Authenticated> {
        let rule = &request.limited.routed.rule;
        if rule.contract.is_none() && rule.meter.is_none() {
            Ok(Self { request, metered: None })
        } else {
            Err(request)
        }
    }

    /// Applies the route's meter, if it has one.
    ///
    /// # Errors
    /// The meter rejects the request, its body cannot be read, or the caller's share of `buffers` is used up.
    pub async fn meter(
        services: &StepServices,
        validated: Validated,
        buffers: &BufferBudget,
    ) -> Result<Self, Rejection> {
        let mut request = validated.into_inner();
        let metered = request.meter(services, buffers).await?;
        Ok(Self { request, metered })
    }

    pub fn is_metered(&self) -> bool {
        self.metered.is_some()
    }

    pub(super) fn into_parts(self) -> (Authenticated, Option<Box<Metered>>) {
        (self.request, self.metered)
    }
}

impl Authenticated {
    async fn meter(
        &mut self,
        services: &StepServices,
        buffers: &BufferBudget,
    ) -> Result<Option<Box<Metered>>, Rejection> {
        let rule = self.limited.routed.rule.clone();
        let metered = match rule.meter.as_deref() {
            None => return Ok(None),
            Some(MeterRule::Pointer(meter)) => meter.accept(),
            Some(MeterRule::Llm(meter)) => self.meter_llm(meter, services, buffers).await?,
        };
        self.limited.routed.received.set_header(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        Ok(Some(Box::new(metered)))
    }

    async fn meter_llm(
        &mut self,
        meter: &LlmMeter,
        services: &StepServices,
        buffers: &BufferBudget,
    ) -> Result<Metered, Rejection> {
        let Routed { received, rule, .. } = &self.limited.routed;
        let path = match rule.route.rewrite.as_ref().and_then(|rewrite| rewrite.path.as_ref()) {
            Some(new) => paths::rewrite(new, &rule.route.matches.path, received.path()),
            None => received.path().to_owned(),
        };
        let Endpoint::Inference { model } = endpoint::classify(meter.api, received.method(), &path)? else {
            return Ok(meter::free());
        };
        if meter::is_encoded(received.headers()) {
            return Err(MeterError::EncodedBody.into());
        }
        let body = self.buffer_body(meter.settings.body_bytes_max, buffers, OVERLOADED).await??;
        let records = services.routes.tenant_records();
        let tenant = self.identity.as_ref().and_then(|identity| identity.tenant.as_ref());
        let tenant = tenant.map(|id| records.effective(&meter.configuration, id)).unwrap_or_default();
        let (metered, edits) = meter.accept(body.as_ref(), model, tenant)?;
        self.limited.routed.received.replace_body(body.finish(edits));
        Ok(metered)
    }
}
