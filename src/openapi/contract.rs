//! OpenAPI contracts, compiled for request validation. Pure: `proxy::steps` reads the body and applies the
//! route's mode.
//!
//! [`crate`] reads the documents. A compiled contract depends on nothing but its document, so revisions share
//! it.

mod ambiguity;
mod body;
mod fields;
mod form;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod instance;
mod parameter;
mod paths;
mod resource_names;
mod schemas;
pub mod security;
mod shapes;
pub mod store;
#[cfg(test)]
mod tests;
mod tolerance;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use config::contract::{Contract, Tolerance};
use http::{Method, header};
use message::named_values;
use message::received::Received;
use message::rejection::{ContractViolation, InputError, Rejection};
use serde_json::Value;

pub use self::body::BodyCheck;
use self::body::BodyRule;
use self::parameter::ParameterRule;
pub use self::paths::PathTree;
use self::paths::Segments;
use self::schemas::SchemaSet;
use self::shapes::Shapes;
use crate::{Api, Findings, Requirement, ResourceName, Schemas, Scheme};

pub struct CompiledContract {
    /// The bundled document as JSON.
    pub text: String,
    /// The path of its first server.
    pub base: String,
    /// The security schemes that its operations require.
    pub schemes: Vec<Scheme>,
    operations: Vec<Operation>,
    paths: PathTree,
    schemas: SchemaSet,
    shapes: Shapes,
}

pub struct Operation {
    pub id: Arc<str>,
    /// A caller must meet one of them.
    pub security: Vec<Requirement>,
    pub method: String,
    /// See [`crate::Operation::template_shape`].
    pub shape: String,
    /// The path, with `{}` for each of `path_parameters`.
    encoded_shape: String,
    pub path_parameters: Vec<String>,
    /// One for each of `path_parameters`.
    resource_names: Vec<Option<ResourceName>>,
    /// Which `{}` of `shape` spans segments.
    pub multi_segment: Option<usize>,
    /// The query parameters that select it.
    query: Vec<(String, Option<String>)>,
    /// Its index in the contract.
    index: usize,
    /// The later operations that match the same requests, such as `/token#refresh` for `/token`.
    twins: Vec<usize>,
    parameters: Vec<ParameterRule>,
    body: BodyRule,
}

/// The operation that a request calls.
pub struct Call<'c> {
    pub operation: &'c Operation,
    /// Decoded, in the order of the template.
    path_parameters: Vec<String>,
    contract: &'c CompiledContract,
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
        let mut shapes = Shapes::default();
        let mut operations: Vec<Operation> = Vec::new();
        let mut endpoints = BTreeMap::new();
        let mut ids = BTreeSet::new();
        for (index, operation) in api.operations.iter().enumerate() {
            let shape = operation.template_shape();
            let query = Vec::from_iter(
                operation.query().map(|(name, value)| (name.to_owned(), value.map(str::to_owned))),
            );

            // A twin is an earlier operation that matches the same requests. Without one, `first` is this
            // operation, which is not in `operations` yet.
            let endpoint = (&operation.method, shape.clone(), operation.multi_segment, query.clone());
            let first = *endpoints.entry(endpoint).or_insert(index);
            let mut warn = |message| findings.warning(&operation.at.pointer, message);
            match operations.get_mut(first) {
                Some(twin) if twin.security != operation.security => warn(
                    "An operation that matches the same requests as another, but has other `security`, \
                     is ignored.",
                ),
                // Twins share the values of their path parameters.
                Some(twin) if twin.resource_names == operation.resource_names => twin.twins.push(index),
                _ => {}
            }
            if !ids.insert(&operation.id) {
                warn("Operations with the same operationId share metrics and costs.");
            }

            let parameters = operation.parameters.iter();
            let parameters = parameters.map(|parameter| {
                ParameterRule::compile(&api, operation, parameter, &mut schemas, &mut shapes, findings)
            });
            operations.push(Operation {
                id: operation.id.as_str().into(),
                security: operation.security.clone(),
                method: operation.method.clone(),
                shape,
                encoded_shape: operation.encoded_shape(),
                resource_names: operation.resource_names.clone(),
                path_parameters: operation.path_parameters().map(str::to_owned).collect(),
                multi_segment: operation.multi_segment,
                query,
                index,
                twins: Vec::new(),
                parameters: parameters.collect(),
                body: BodyRule::compile(&api, &operation.body, &mut schemas, &mut shapes, findings),
            });
        }

        let paths = path_tree(&operations, |_| None);
        let schemas = SchemaSet::compile(schemas, findings)?;
        Some(Self { text, base: api.base(), schemes: api.schemes(), operations, paths, schemas, shapes })
    }

    pub fn operations(&self) -> &[Operation] {
        &self.operations
    }

    /// Finds the operation of a request below the path `base`. `None` for a CORS preflight, which no contract
    /// declares.
    ///
    /// # Errors
    /// The contract lacks the path or the method, or an upstream could read the request as a call of another
    /// operation.
    pub fn find(&self, base: &str, request: &Received) -> Result<Option<Call<'_>>, Rejection> {
        self.find_in(&self.paths, base, request)
    }

    /// As [`Self::find`], in a [`path_tree`] of this contract's operations.
    pub fn find_in(
        &self,
        tree: &PathTree,
        base: &str,
        request: &Received,
    ) -> Result<Option<Call<'_>>, Rejection> {
        let method = request.method();
        let segments = paths::below(base, paths::decoded(request.sent_path()));
        let Some(call) = segments.as_ref().and_then(|segments| self.call(tree, request, segments)) else {
            let allowed = match &segments {
                Some(segments) => self.allowed_methods(tree, request, segments),
                None => BTreeSet::new(),
            };
            if allowed.is_empty() {
                return Err(ContractViolation::UnknownPath.into());
            }
            if method == Method::OPTIONS
                && request.headers().contains_key(header::ACCESS_CONTROL_REQUEST_METHOD)
            {
                return Ok(None);
            }
            let allowed = allowed.into_iter().map(str::to_owned).collect();
            return Err(Rejection::MethodNotAllowed { method: method.clone(), allowed });
        };

        if let Some(segments) = &segments {
            call.check_unambiguous(tree, request, segments)?;
        }
        if let Some(spelled) = request.spelled() {
            let readings =
                spelled.interpretations.iter().map(|reading| &reading.path).chain([&spelled.normalized]);
            let mut others = readings
                .filter_map(|path| self.call(tree, request, &paths::below(base, paths::split(path))?));
            if others.any(|other| !std::ptr::eq(other.operation, call.operation)) {
                return Err(Rejection::Malformed {
                    why: "a server could read the path as that of another operation",
                });
            }
        }
        Ok(Some(call))
    }

    /// The methods of the operations that match the request's path and query. `GET` implies `HEAD`.
    fn allowed_methods(
        &self,
        tree: &PathTree,
        request: &Received,
        segments: &Segments<'_>,
    ) -> BTreeSet<&str> {
        let mut allowed: BTreeSet<&str> = BTreeSet::new();
        tree.find(segments, &mut |indexes| {
            let operations = indexes.iter().map(|index| &self.operations[*index]);
            let matching = operations.filter(|operation| operation.matches_query(request));
            allowed.extend(matching.map(|operation| operation.method.as_str()));
            // Selects nothing, so that every matching path is visited.
            None
        });

        let encoded = self.calls_with_encoded_names(tree, request, segments);
        allowed.extend(encoded.iter().map(|call| call.operation.method.as_str()));
        if allowed.contains("GET") {
            allowed.insert("HEAD");
        }
        allowed
    }

    fn call(&self, tree: &PathTree, request: &Received, segments: &Segments<'_>) -> Option<Call<'_>> {
        self.call_with(request.method().as_str(), tree, request, segments)
    }

    fn call_with(
        &self,
        method: &str,
        tree: &PathTree,
        request: &Received,
        segments: &Segments<'_>,
    ) -> Option<Call<'_>> {
        let found = tree.find(segments, &mut |indexes| {
            let with_method = |method: &str| {
                let operations = indexes.iter().map(|index| &self.operations[*index]);
                let matching = operations
                    .filter(|operation| operation.method == method && operation.matches_query(request));
                matching
                    .min_by_key(|operation| std::cmp::Reverse(operation.query.len()))
                    .map(|operation| operation.index)
            };
            match with_method(method) {
                None if method == "HEAD" => with_method("GET"),
                found => found,
            }
        });

        let Some((index, wildcards)) = found else {
            let is_served_by = |declared: &str| declared == method || (declared == "GET" && method == "HEAD");
            let calls = self.calls_with_encoded_names(tree, request, segments);
            return calls.into_iter().find(|call| is_served_by(&call.operation.method));
        };

        let operation = &self.operations[index];
        Some(Call { operation, path_parameters: operation.parameter_values(wildcards), contract: self })
    }
}

/// `multi_segment` gives the position of a parameter that spans segments although the document does not say
/// so.
pub fn path_tree(operations: &[Operation], multi_segment: impl Fn(&Operation) -> Option<usize>) -> PathTree {
    let mut tree = PathTree::default();
    tree.has_queries = operations.iter().any(|operation| !operation.query.is_empty());
    tree.folded =
        operations.iter().any(|operation| operation.security != operations[0].security).then(Box::default);

    for operation in operations {
        // A resource name already has its segments in the shape.
        let names = &operation.resource_names;
        let declared = multi_segment(operation).filter(|position| names[*position].is_none());
        let position = match declared {
            Some(position) => Some(ResourceName::count_wildcards(&names[..position])),
            None => operation.multi_segment,
        };

        if operation.has_resource_names() {
            let is_partial = |position: &usize| names[*position].as_ref().is_some_and(|name| name.is_partial);
            let spanning = multi_segment(operation).filter(is_partial);
            tree.encoded.get_or_insert_default().insert(&operation.encoded_shape, spanning, operation.index);
            if spanning.is_some()
                && let Some(folded) = &mut tree.folded
            {
                let shape = ambiguity::fold(&operation.encoded_shape);
                folded.encoded.get_or_insert_default().insert(&shape, spanning, operation.index);
            }
        }
        tree.insert(&operation.shape, position, operation.index);
        if let Some(folded) = &mut tree.folded {
            folded.insert(&ambiguity::fold(&operation.shape), position, operation.index);
        }
    }
    tree
}

/// No errors if one of the attempts has none, or else those of the first. `None` without any attempt.
fn any_valid(mut attempts: impl Iterator<Item = Vec<InputError>>) -> Option<Vec<InputError>> {
    let first = attempts.next()?;
    Some(if first.is_empty() || attempts.any(|errors| errors.is_empty()) { Vec::new() } else { first })
}

impl Operation {
    pub fn allows_anonymous(&self) -> bool {
        self.security.iter().any(|requirement| requirement.schemes.is_empty())
    }

    /// The names of its header parameters, in lower case.
    pub fn header_names(&self) -> impl Iterator<Item = &str> {
        self.parameters.iter().filter_map(ParameterRule::header)
    }

    fn matches_query(&self, request: &Received) -> bool {
        self.query.iter().all(|(name, expected)| {
            let value = form::only(named_values::parameters(request.query(), name)).flatten();
            value.is_some_and(|value| expected.as_ref().is_none_or(|expected| *expected == value))
        })
    }

    /// How to validate the request's body. `None`: it is not validated.
    ///
    /// # Errors
    /// The operation does not accept its media type or its encoding.
    pub fn body_check(&self, request: &Received) -> Result<Option<BodyCheck>, Rejection> {
        Ok(self.body.select(self.index, request.headers())?)
    }
}

impl Call<'_> {
    /// The other operations that the request may be meant for. They have the same security requirements.
    pub fn twins(&self) -> Vec<Self> {
        let operations = self.operation.twins.iter().map(|index| &self.contract.operations[*index]);
        operations
            .map(|operation| Self { operation, path_parameters: self.path_parameters.clone(), ..*self })
            .collect()
    }

    /// `is_supplied` tells the headers that the gateway sets.
    ///
    /// # Errors
    /// The invalid and missing parameters.
    pub fn check_parameters(
        &self,
        request: &Received,
        tolerated: &[Tolerance],
        is_supplied: impl Fn(&str) -> bool,
    ) -> Result<(), Rejection> {
        let parameters =
            self.operation.parameters.iter().filter(|rule| !rule.header().is_some_and(&is_supplied));
        let errors = parameters.flat_map(|parameter| {
            tolerance::errors(tolerated, || parameter.check(request, &self.path_parameters, self.contract))
        });
        ContractViolation::of(errors)
    }

    /// Validates a value that the gateway sends in the header `name`.
    ///
    /// # Errors
    /// The operation declares the header, and the value is invalid.
    pub fn check_header(
        &self,
        request: &Received,
        tolerated: &[Tolerance],
        name: &str,
        value: &str,
    ) -> Result<(), Rejection> {
        let parameters = self.operation.parameters.iter().filter(|rule| rule.header() == Some(name));
        let errors = parameters.flat_map(|parameter| {
            tolerance::errors(tolerated, || parameter.check_value(request, value, self.contract))
        });
        ContractViolation::of(errors)
    }

    /// # Errors
    /// The body is required. A form without fields counts as one.
    pub fn check_absent_body(&self, request: &Received) -> Result<(), Rejection> {
        let Some(error) = self.operation.body.absence() else { return Ok(()) };
        match self.operation.body_check(request) {
            Ok(Some(check)) => check.run(self.contract, b"", 0, &[]),
            _ => ContractViolation::of([error]),
        }
    }
}
