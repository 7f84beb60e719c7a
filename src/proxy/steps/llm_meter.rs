//! The metering step: reads the request of a metered route, and computes the worst case that admission
//! reserves.

use std::sync::Arc;

use bytes::Bytes;
use http::header::{CACHE_CONTROL, CONTENT_TYPE};
use http::{HeaderValue, Response};
use llm::endpoint::{self, Endpoint};
use llm::{LlmMeter, MeterRule, ModelRequest};
use message::body_buffer::BufferBudget;
use message::content_coding::is_encoded;
use message::paths;
use message::rejection::{MeterError, Rejection};
use percent_encoding::percent_decode_str;
use quota::cost::Metered;
use state::tenants::EffectiveTenant;
use tokio::sync::watch;

use super::buffering::Buffered;
use super::{Admitted, Authenticated, Evaluated, Routed, StepServices};

/// Larger requests are inspected off the worker thread. The time is linear in their size.
const INLINE_BYTES_MAX: usize = 128 << 10;
const OVERLOADED: Rejection = Rejection::Overloaded { what: "too many metered request bodies are in memory" };

/// A request whose worst-case cost is known, if its route has a meter.
#[derive(Debug)]
pub struct Estimated {
    request: Authenticated,
    /// `None`: the route has no meter.
    metered: Option<Box<Metered>>,
}

impl Estimated {
    /// Skips validation, expressions and metering.
    ///
    /// # Errors
    /// The request, if its route has a contract, expressions, a meter or `request_buffering`.
    pub fn without_inspection(request: Authenticated) -> Result<Self, Authenticated> {
        if request.routed().rule.expressions.is_none() && !request.may_read_body() {
            Ok(Self { request, metered: None })
        } else {
            Err(request)
        }
    }

    /// Evaluates the route's expressions, and skips validation and metering.
    ///
    /// # Errors
    /// A rule is not met, or a value cannot be computed.
    ///
    /// # Panics
    /// If the route [may read the body](Authenticated::may_read_body).
    #[inline]
    pub fn from_head(services: &StepServices, mut request: Authenticated) -> Result<Self, Rejection> {
        assert!(!request.may_read_body(), "a step that reads the body is never skipped");

        let plan = request.plan_if_read(services);
        request.evaluate(plan.as_ref(), &[])?;
        Ok(Self { request, metered: None })
    }

    pub fn routed(&self) -> &Routed {
        self.request.routed()
    }

    /// Applies the route's meter, if it has one.
    ///
    /// # Errors
    /// The meter rejects the request, its body cannot be read, or the caller's share of `buffers` is used up.
    pub async fn meter(
        services: &StepServices,
        evaluated: Evaluated,
        buffers: &BufferBudget,
    ) -> Result<Self, Rejection> {
        let mut request = evaluated.into_inner();
        let metered = request.meter(services, buffers).await?;
        Ok(Self { request, metered })
    }

    /// Applies the route's `request_buffering`.
    ///
    /// # Errors
    /// The body cannot be read, or the caller's share of `buffers` is used up.
    pub async fn buffer(
        mut self,
        services: &StepServices,
        buffers: &BufferBudget,
    ) -> Result<Self, Rejection> {
        self.request.buffer_for_upstream(services, buffers).await?;
        Ok(self)
    }

    pub fn is_metered(&self) -> bool {
        self.metered.is_some()
    }

    pub(super) fn into_parts(self) -> (Authenticated, Option<Box<Metered>>) {
        (self.request, self.metered)
    }
}

/// What the meter of an LLM API passes on to the dispatch step.
#[derive(Debug)]
pub enum LlmRequest {
    Model(ModelRequest, ClientPresence),
    ModelList(Response<Bytes>),
}

/// Shows a request that outlives its client whether the client has disconnected.
#[derive(Clone, Debug, Default)]
pub struct ClientPresence {
    has_left: watch::Sender<bool>,
}

impl ClientPresence {
    pub fn leave(&self) {
        self.has_left.send_replace(true);
    }

    pub fn has_left(&self) -> bool {
        *self.has_left.borrow()
    }

    /// Completes when the client has disconnected.
    pub async fn left(&self) {
        // It cannot fail, because `self` is a sender.
        let _ = self.has_left.subscribe().wait_for(|has_left| *has_left).await;
    }
}

impl Admitted {
    /// `None`: the request is not for a model.
    pub fn client_presence(&self) -> Option<ClientPresence> {
        match self.authenticated.limited.routed.llm.as_deref()? {
            LlmRequest::Model(_, client) => Some(client.clone()),
            LlmRequest::ModelList(_) => None,
        }
    }

    pub fn is_for_llm(&self) -> bool {
        self.authenticated.limited.routed.llm.is_some() && self.upstream_index.is_some()
    }

    pub fn take_llm_request(&mut self) -> Option<Box<LlmRequest>> {
        self.authenticated.limited.routed.llm.take()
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
        Ok(Some(Box::new(metered)))
    }

    /// Computes the worst-case cost, and stores an [`LlmRequest`] for the dispatch step.
    async fn meter_llm(
        &mut self,
        meter: &Arc<LlmMeter>,
        services: &StepServices,
        buffers: &BufferBudget,
    ) -> Result<Metered, Rejection> {
        let Routed { received, rule, .. } = &self.limited.routed;
        let path = paths::for_upstream(&rule.route, received.path());
        let call = match endpoint::classify(&meter.settings.api, received.method(), &path)? {
            Endpoint::Model(call) => {
                // If the path names the route's fixed deployment, the body names the model.
                call.with_fixed(rule.route.unlisted_deployment(&meter.configuration.models))
            }
            Endpoint::ModelList { name } => {
                let name = name.map(|name| percent_decode_str(name).decode_utf8_lossy());
                let describe = self.with_tenant(meter, services, |meter, tenant| {
                    meter.describe_models(name.as_deref(), &path, received.headers(), tenant)
                });
                let response = model_list_response(describe()?.to_string());
                self.limited.routed.llm = Some(Box::new(LlmRequest::ModelList(response)));
                return Ok(llm::free());
            }
        };

        // An endpoint that only counts a prompt's tokens runs no model, so its body just has to be readable.
        if !call.counts_tokens {
            llm::check_head(received.headers(), received.query())?;
        } else if is_encoded(received.headers()) {
            return Err(MeterError::EncodedBody.into());
        }
        let body = match self.buffer_body(meter.settings.body_bytes_max, buffers, OVERLOADED).await? {
            Buffered::Whole(body) => body,
            Buffered::OverLimit(rejection) => return Err(rejection),
        };

        let is_small = body.as_ref().len() <= INLINE_BYTES_MAX;
        let accept =
            self.with_tenant(meter, services, move |meter, tenant| meter.accept(&call, body, tenant));
        let accepted = if is_small { accept() } else { self.off_worker(services, accept).await? };
        let request = accepted?;

        let metered = request.metered();
        self.limited.routed.llm = Some(Box::new(LlmRequest::Model(request, ClientPresence::default())));
        Ok(metered)
    }

    /// Binds `check` to the settings that decide which models the caller may use. The result can run on
    /// another thread.
    fn with_tenant<T, F: FnOnce(&LlmMeter, EffectiveTenant<'_>) -> T>(
        &self,
        meter: &Arc<LlmMeter>,
        services: &StepServices,
        check: F,
    ) -> impl FnOnce() -> T + use<T, F> {
        let meter = Arc::clone(meter);
        let records = services.routes.tenant_records();
        let tenant = self.identity.as_ref().and_then(|identity| identity.tenant.clone());
        let key = self.identity.as_deref().and_then(|identity| services.tenants.key_settings(identity));

        move || {
            let tenant = tenant.as_ref().map_or_default(|id| records.effective(&meter.configuration, id));
            check(&meter, tenant.with_key(key.as_deref()))
        }
    }
}

fn model_list_response(json: String) -> Response<Bytes> {
    let mut response = Response::new(Bytes::from(json));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("private, no-store"));
    response
}
