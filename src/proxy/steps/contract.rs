//! The validation step: checks a request against the OpenAPI contract of its route. Also serves the published
//! contract.

use std::sync::Arc;

use bytes::Bytes;
use config::contract::Mode;
use http::{HeaderValue, Method, Response, header};
use message::body::BodyError;
use message::body_buffer::BufferBudget;
use message::rejection::{Fault, Rejection};
use openapi::contract::Call;
use router::policy::contract_rule::ContractRule;
use telemetry::operations::{Validation, Violation};
use world::capacity::Owner;

use super::buffering::{Buffered, OVERLOADED};
use super::{Authenticated, PreAuthLimited, Routed, StepServices};

/// Larger bodies are validated off the worker thread. A schema with hundreds of branches takes some
/// milliseconds for this size.
const INLINE_BYTES_MAX: usize = 16 << 10;
/// A parsed value takes more memory than its text, so the body limit also bounds the number of values.
const BYTES_PER_VALUE: u64 = 8;

/// Whether a request conforms to its contract.
type Conformance = Result<(), Rejection>;

impl PreAuthLimited {
    /// The published contract, if the request is for it. It names the origin of the request as its server.
    ///
    /// # Errors
    /// The copies that are being sent have used up their share of `buffers`.
    pub fn published_contract(
        &self,
        buffers: &BufferBudget,
    ) -> Result<Option<Box<Response<Bytes>>>, Rejection> {
        let Routed { received, rule, .. } = &self.routed;
        let Some(contract) = &rule.contract else { return Ok(None) };
        let served = &contract.served;
        let Some(publication) = &served.publication else { return Ok(None) };
        if publication.path != received.path() || !matches!(*received.method(), Method::GET | Method::HEAD) {
            return Ok(None);
        }

        // The document is stored in two halves, and the list of servers goes between them.
        let servers = serde_json::json!([{"url": format!("{}{}", received.visit().origin, served.base)}]);
        let parts = [&publication.json[0], &servers.to_string(), &publication.json[1]];
        let owner = Owner::client(&Arc::from("(published contracts)"));
        let mut buffer = buffers.buffer(owner, parts.iter().map(|part| part.len()).sum());
        for part in parts {
            buffer.push(part.as_bytes()).map_err(|_| OVERLOADED)?;
        }

        let mut response = Response::new(buffer.finish(Vec::new()));
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        Ok(Some(Box::new(response)))
    }
}

/// A request that conforms to the contract of its route, or whose route does not enforce one.
#[derive(Debug)]
pub struct Validated(Authenticated);

impl Validated {
    /// Validates the request, and selects the costs of its operation. Records the operation and any violation
    /// in `validation`.
    ///
    /// # Errors
    /// The body cannot be read, or the route enforces its contract and the request cannot be shown to
    /// conform.
    pub async fn check(
        services: &StepServices,
        mut request: Authenticated,
        buffers: &BufferBudget,
        validation: &mut Option<Box<Validation>>,
    ) -> Result<Self, Rejection> {
        if request.limited.routed.rule.contract.is_some() {
            request.validate(services, buffers, validation).await?;
        }
        Ok(Self(request))
    }

    /// The operation may have selected another credential than authentication did.
    pub fn identity(&self) -> Option<&Arc<auth::Identity>> {
        self.0.identity()
    }

    pub(super) fn into_inner(self) -> Authenticated {
        self.0
    }
}

impl Authenticated {
    async fn validate(
        &mut self,
        services: &StepServices,
        buffers: &BufferBudget,
        validation: &mut Option<Box<Validation>>,
    ) -> Result<(), Rejection> {
        let rule = Arc::clone(&self.limited.routed.rule);
        let Some(contract) = rule.contract.as_deref() else { return Ok(()) };
        let name = contract.settings.name.clone();
        let validation =
            validation.insert(Box::new(Validation { contract: name, operation: None, violation: None }));

        let call = match contract.find(&self.limited.routed.received) {
            Ok(Some(call)) => call,
            Ok(None) => return Ok(()),
            Err(rejection) => return apply_mode(contract.settings.mode, Err(rejection), validation),
        };
        let mut operation = call.operation;
        validation.operation = Some(Arc::clone(&operation.id));
        let mode = contract.mode(&operation.id);

        if !self.meets(&contract.security, operation) {
            let selected = Box::pin(self.select_credentials(services, &contract.security, operation)).await;
            // Report mode for one operation must not open it to other callers.
            let security_mode = if mode == Mode::Enforce { mode } else { contract.settings.mode };
            apply_mode(security_mode, selected, validation)?;
        }

        let mut conformance = self.check_call(services, &call, contract, buffers).await?;
        if conformance.is_err() {
            // The request may be meant for another operation with the same security requirements.
            for twin in call.twins() {
                if self.check_call(services, &twin, contract, buffers).await?.is_ok() {
                    operation = twin.operation;
                    validation.operation = Some(Arc::clone(&operation.id));
                    conformance = Ok(());
                    break;
                }
            }
        }

        // An operation with its own cost uses a variant of the route.
        if let Some(rule) = contract.variant(&operation.id) {
            self.limited.routed.rule = Arc::clone(rule);
        }
        apply_mode(mode, conformance, validation)
    }

    /// Validates the parameters and the body against one operation. Fails only if the body cannot be read.
    async fn check_call(
        &mut self,
        services: &StepServices,
        call: &Call<'_>,
        contract: &ContractRule,
        buffers: &BufferBudget,
    ) -> Result<Conformance, BodyError> {
        let received = &mut self.limited.routed.received;
        // The stream of an extended CONNECT is not a body.
        let mut has_body = !received.body_mut().is_empty() && received.protocol().is_none();
        let mut body_check = None;
        if has_body {
            match call.operation.body_check(received) {
                Ok(check) => body_check = check,
                // The operation does not accept such a body. But a body of unknown length may turn out to be
                // empty, which reading it with a limit of 0 bytes shows.
                Err(rejection) => match self.read_whole(0, buffers).await? {
                    Buffered::Whole(_) => has_body = false,
                    Buffered::OverLimit(_) => return Ok(Err(rejection)),
                },
            }
        }

        let received = &self.limited.routed.received;
        let tolerated = &contract.settings.tolerate;
        if let Err(rejection) = contract.check_parameters(call, received) {
            return Ok(Err(rejection));
        }

        if !has_body {
            return Ok(call.check_absent_body(received));
        }
        let Some(check) = body_check else { return Ok(Ok(())) };
        let bytes_max = check.bytes_max(contract.settings.body_bytes_max);
        let body = match self.read_whole(bytes_max, buffers).await? {
            Buffered::Whole(body) => body,
            // A large file upload passes without validation. Any other body is rejected.
            Buffered::OverLimit(rejection) => return Ok(check.unbuffered(rejection)),
        };

        let values_max = (bytes_max / BYTES_PER_VALUE) as usize;
        if body.len() <= INLINE_BYTES_MAX {
            return Ok(check.run(&contract.served.compiled, &body, values_max, tolerated));
        }
        let compiled = Arc::clone(&contract.served.compiled);
        let tolerated = tolerated.clone();
        let validate = move || check.run(&compiled, &body, values_max, &tolerated);
        match self.off_worker(services, validate).await {
            Ok(conformance) => Ok(conformance),
            Err(overloaded) => Ok(Err(overloaded)),
        }
    }
}

/// Records the first violation of a request, and rejects the request if `mode` enforces.
fn apply_mode(mode: Mode, conformance: Conformance, validation: &mut Validation) -> Result<(), Rejection> {
    let Err(rejection) = conformance else { return Ok(()) };

    if rejection.fault() == Fault::Client {
        validation.violation.get_or_insert_with(|| Violation {
            reason: rejection.slug(),
            detail: rejection.to_string(),
            mode,
        });
    }

    if mode == Mode::Enforce { Err(rejection) } else { Ok(()) }
}
