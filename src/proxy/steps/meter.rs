//! The metering step: reads the request of a metered route, and computes the worst case that admission reserves.

use http::HeaderValue;
use http::header::ACCEPT_ENCODING;
use http_body::Body;
use http_body_util::BodyExt;
use quota::cost::Metered;
use quota::meter::buffer::{BodyBuffer, BufferBudget};
use quota::meter::endpoint::{self, Endpoint};
use quota::meter::{self, LlmMeter, MeterError, MeterRule};
use router::message::paths;
use router::rejection::Rejection;

use super::{Authenticated, Routed, StepServices, owner_of};

impl Authenticated {
    pub fn has_meter(&self) -> bool {
        self.limited.routed.rule.meter.is_some()
    }

    /// Applies the route's meter, if it has one.
    ///
    /// # Errors
    /// The meter rejects the request, its body cannot be read, or the caller's share of `buffers` is used up.
    pub async fn meter(&mut self, services: &StepServices, buffers: &BufferBudget) -> Result<(), Rejection> {
        let rule = self.limited.routed.rule.clone();
        let metered = match rule.meter.as_deref() {
            None => return Ok(()),
            Some(MeterRule::Pointer(meter)) => meter.accept(),
            Some(MeterRule::Llm(meter)) => self.meter_llm(meter, services, buffers).await?,
        };
        self.limited.routed.received.set_header(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
        self.set_metered(metered);
        Ok(())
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
        let body = self.read_body(meter.settings.body_bytes_max, buffers).await?;
        let records = services.routes.tenant_records();
        let tenant = self.identity.as_ref().and_then(|identity| identity.tenant.as_ref());
        let tenant = tenant.map(|id| records.effective(&meter.configuration, id)).unwrap_or_default();
        let (metered, edits) = meter.accept(body.as_ref(), model, tenant)?;
        self.limited.routed.received.replace_body(body.finish(edits));
        Ok(metered)
    }

    async fn read_body(&mut self, bytes_max: u64, buffers: &BufferBudget) -> Result<BodyBuffer, Rejection> {
        let Routed { received, rule, .. } = &mut self.limited.routed;
        if received.declared_bytes() > bytes_max {
            return Err(Rejection::BodyTooLarge { bytes_max });
        }
        let mut body = received.take_body();
        let expected_bytes = body.size_hint().exact().unwrap_or(bytes_max);
        let mut buffer = buffers.buffer(owner_of(self.identity.as_deref(), rule), expected_bytes as usize);
        while let Some(frame) = body.frame().await {
            let Ok(data) = frame?.into_data() else { continue };
            if (buffer.as_ref().len() + data.len()) as u64 > bytes_max {
                return Err(Rejection::BodyTooLarge { bytes_max });
            }
            let overloaded =
                |_| Rejection::Overloaded { what: "too many metered request bodies are in memory" };
            buffer.push(&data).map_err(overloaded)?;
        }
        Ok(buffer)
    }
}
