//! OpenAPI contracts, compiled for request validation. Pure: `proxy::steps` reads the body and applies the route's mode.
//!
//! [`config::openapi`] reads the documents. A compiled contract depends on nothing but its document, so revisions share it.

mod body;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod instance;
mod parameter;
mod paths;
mod schemas;
pub mod store;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use auth::{AuthError, Identity};
use config::contract::Contract;
use config::openapi::{Api, Credential, Findings, Requirement, Schemas};
use http::{Method, header};
use serde_json::Value;

use self::body::BodyRule;
use self::parameter::ParameterRule;
use self::paths::{PathTree, Segments};
use self::schemas::{SchemaId, SchemaSet};
use crate::message::received::Received;
use crate::rejection::{ContractViolation, Rejection};

pub struct CompiledContract {
    /// The bundled document as JSON.
    pub text: String,
    /// The path of its first server.
    pub base: String,
    operations: Vec<Operation>,
    paths: PathTree,
    schemas: SchemaSet,
}

pub struct Operation {
    pub id: Arc<str>,
    method: String,
    security: Vec<Requirement>,
    parameters: Vec<ParameterRule>,
    body: BodyRule,
}

/// The operation that a request calls.
pub struct Call<'c> {
    pub operation: &'c Operation,
    /// Decoded, in the order of the template.
    path_parameters: Vec<String>,
    schemas: &'c SchemaSet,
}

impl std::fmt::Debug for CompiledContract {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "CompiledContract({} operations)", self.operations.len())
    }
}

impl CompiledContract {
    /// Compiles `document`, whose JSON is `text`. `None` if `findings` has an error.
    pub fn compile(document: &Value, text: String, findings: &mut Findings) -> Option<Self> {
        if text.len() > Contract::BYTES_MAX {
            let expected = format!("at most {} MiB", Contract::BYTES_MAX >> 20);
            findings
                .error("", format!("found a document of {} bytes as JSON, expected {expected}", text.len()));
            return None;
        }
        let api = Api::read(document, findings);
        let mut schemas = Schemas::new(&api);
        let mut paths = PathTree::default();
        let mut operations = Vec::new();
        let mut endpoints = BTreeSet::new();
        let mut ids = BTreeSet::new();
        for operation in &api.operations {
            if !endpoints.insert((&operation.method, operation.shape())) {
                let message = "An operation that differs from another only in the names of its path parameters is ignored.";
                findings.warning(&operation.at.pointer, message);
            } else if !ids.insert(&operation.id) {
                findings.warning(
                    &operation.at.pointer,
                    "Operations with the same operationId share metrics and costs.",
                );
            }
            paths.insert(&operation.shape(), operations.len());
            let parameters = operation.parameters.iter();
            let parameters =
                parameters.map(|it| ParameterRule::compile(&api, operation, it, &mut schemas, findings));
            operations.push(Operation {
                id: operation.id.as_str().into(),
                method: operation.method.clone(),
                security: operation.security.clone(),
                parameters: parameters.collect(),
                body: BodyRule::compile(&api, &operation.body, &mut schemas, findings),
            });
        }
        let schemas = SchemaSet::compile(schemas, findings)?;
        Some(Self { text, base: api.base(), operations, paths, schemas })
    }

    pub fn operations(&self) -> &[Operation] {
        &self.operations
    }

    /// Finds the operation of a request below the path `base`. `None` for a CORS preflight, which no contract declares.
    ///
    /// # Errors
    /// The contract lacks the path or the method, or an upstream could read the path as that of another operation.
    pub fn find(&self, base: &str, request: &Received) -> Result<Option<Call<'_>>, Rejection> {
        let method = request.method();
        let segments = paths::below(base, paths::decoded(request.sent_path()));
        let Some(call) = segments.as_ref().and_then(|segments| self.call(method, segments)) else {
            let mut allowed: BTreeSet<&str> = BTreeSet::new();
            if let Some(segments) = &segments {
                self.paths.find(segments, &mut |operations| {
                    allowed.extend(operations.iter().map(|index| self.operations[*index].method.as_str()));
                    None
                });
            }
            if allowed.is_empty() {
                return Err(ContractViolation::UnknownPath.into());
            }
            if method == Method::OPTIONS
                && request.headers().contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
            {
                return Ok(None);
            }
            allowed.extend(allowed.contains("GET").then_some("HEAD"));
            let allowed = allowed.into_iter().map(str::to_owned).collect();
            return Err(Rejection::MethodNotAllowed { method: method.clone(), allowed });
        };
        if let Some(spelled) = request.spelled() {
            let readings = spelled.interpretations.iter().map(|it| &it.path).chain([&spelled.normalized]);
            let mut others =
                readings.filter_map(|path| self.call(method, &paths::below(base, paths::split(path))?));
            if others.any(|other| !std::ptr::eq(other.operation, call.operation)) {
                return Err(Rejection::Malformed {
                    why: "a server could read the path as that of another operation",
                });
            }
        }
        Ok(Some(call))
    }

    fn call(&self, method: &Method, segments: &Segments<'_>) -> Option<Call<'_>> {
        let (index, path_parameters) = self.paths.find(segments, &mut |operations| {
            let with = |method: &str| {
                operations.iter().copied().find(|index| self.operations[*index].method == method)
            };
            with(method.as_str()).or_else(|| with("GET").filter(|_| method == Method::HEAD))
        })?;
        Some(Call { operation: &self.operations[index], path_parameters, schemas: &self.schemas })
    }
}

impl Operation {
    /// Whether every caller needs a scope.
    pub fn requires_scopes(&self) -> bool {
        self.security.iter().all(|requirement| !requirement.scopes.is_empty())
    }

    /// Checks the requirements for the caller's kind of credential, or all of them if the contract has none for that kind.
    ///
    /// # Errors
    /// The caller lacks a scope of each one.
    pub fn check_scopes(&self, caller: &Identity) -> Result<(), Rejection> {
        let credential = match (&caller.key, &caller.certificate_issued) {
            (Some(_), _) => Credential::ApiKey,
            (_, Some(_)) => Credential::Certificate,
            _ => Credential::Token,
        };
        let has_own = self.security.iter().any(|it| it.credentials.contains(&credential));
        let applies =
            |it: &&Requirement| !has_own || it.credentials.is_empty() || it.credentials.contains(&credential);
        let missing = |it: &&Requirement| it.scopes.iter().filter(|scope| !caller.grants(scope)).count();
        match self.security.iter().filter(applies).min_by_key(missing).filter(|closest| missing(closest) > 0)
        {
            None => Ok(()),
            Some(closest) => {
                let needed = closest.scopes.iter().map(|scope| scope.as_str().into()).collect();
                Err(AuthError::InsufficientScope { needed, is_one_enough: false }.into())
            }
        }
    }

    /// The schema of the request's body, which must not be empty. `None`: it is not validated.
    ///
    /// # Errors
    /// The operation does not accept its media type or its encoding.
    pub fn body_schema(&self, request: &Received) -> Result<Option<&SchemaId>, Rejection> {
        Ok(self.body.schema(request.headers())?)
    }
}

impl Call<'_> {
    /// `is_supplied` tells the headers that the gateway sets.
    ///
    /// # Errors
    /// The invalid and missing parameters.
    pub fn check_parameters(
        &self,
        request: &Received,
        is_supplied: impl Fn(&str) -> bool,
    ) -> Result<(), Rejection> {
        let parameters = self.operation.parameters.iter().filter(|it| !it.header().is_some_and(&is_supplied));
        let errors =
            parameters.flat_map(|parameter| parameter.check(request, &self.path_parameters, self.schemas));
        ContractViolation::of(errors)
    }

    /// # Errors
    /// The body is required.
    pub fn check_absent_body(&self) -> Result<(), Rejection> {
        ContractViolation::of(self.operation.body.absence())
    }

    /// `values_max` bounds the memory for the parsed body.
    ///
    /// # Errors
    /// The body is not JSON, or is not valid under `schema`.
    pub fn check_body(&self, schema: &SchemaId, body: &[u8], values_max: usize) -> Result<(), Rejection> {
        ContractViolation::of(match instance::parse(body, values_max) {
            Ok(instance) => self.schemas.errors(schema, instance),
            Err(error) => vec![error],
        })
    }
}
