//! The description of one admin API operation: its method, path and types, and the rules that the server
//! enforces for it.
//!
//! The role is a required argument. The other rules have strict defaults: no dry run, a body of at most 64
//! KiB, audited, and closed to teams and to the Kubernetes controller.

use std::marker::PhantomData;

use bytes::Bytes;
use http::{Method, StatusCode};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::operators::Role;
use super::{Call, Names, OnLookalike};

pub(super) const JSON: &str = "application/json";
pub(super) const YAML: &str = "application/yaml";

/// An operation with the query `Q`, the request body `B` and the response `R`.
#[derive(Debug)]
pub struct Operation<Q, B, R> {
    description: Description,
    types: PhantomData<fn(Q, B) -> R>,
}

/// An [`Operation`] with its types erased.
#[derive(Clone, Copy, Debug)]
pub struct Description {
    /// The OpenAPI `operationId`.
    pub id: &'static str,
    /// The HTTP method.
    pub method: &'static Method,
    /// The documented path, with at most one `{parameter}`.
    pub path: &'static str,
    /// One sentence.
    pub summary: &'static str,
    /// The status of a successful response.
    pub status: StatusCode,
    /// The lowest role that may call the operation.
    pub role: Role,
    pub is_open_to_teams: bool,
    pub is_open_to_controller: bool,
    pub is_overwritten_by_controller: bool,
    pub runs_on_non_voters: bool,
    pub has_dry_run: bool,
    /// Whether the handler reads the request body.
    pub has_body: bool,
    pub body_bytes_max: usize,
    pub body_content: BodyContent,
    /// The fields of the body that may hold the secret of an API key. A secret elsewhere is rejected.
    pub secret_fields: &'static [&'static str],
    pub names: Option<Names>,
    pub on_lookalike: OnLookalike,
    /// Whether a new tenant is expected, so that only one that resembles another gets a warning.
    pub adds_tenants: bool,
    /// The sentence that follows the warning about an unknown name.
    pub if_misspelled: Option<&'static str>,
    pub audit: AuditRule,
    pub audited_errors: AuditedErrors,
    /// Whether the handler starts on a blocking thread, in the lane for reports.
    pub is_offloaded: bool,
    pub(super) query: fn(&mut SchemaGenerator) -> Option<Schema>,
    pub(super) body: fn(&mut SchemaGenerator) -> Vec<(&'static str, Schema)>,
    pub(super) response: fn(&mut SchemaGenerator) -> Vec<(&'static str, Schema)>,
}

impl Description {
    pub const DEFAULT_BODY_BYTES_MAX: usize = 64 << 10;
}

/// Which writes the audit trail records. It always records those that access control rejects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditRule {
    Always,
    /// For the controller's frequent copies of changes that Kubernetes has audited.
    ExceptController,
    /// For operations that change no replicated state.
    Never,
}

/// Which 4xx responses of a handler mark the request's audit entry as rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditedErrors {
    /// 400, 403 and 422, which a handler returns before it proposes anything.
    Invalid,
    /// Also conflicts and unknown names, so that a client that repeats them displaces no change that was
    /// made.
    All,
    /// Like `All`, with the error message instead of the status. Only for messages that cannot quote a
    /// secret.
    AllWithDetail,
}

/// What access control and the audit trail read from a request body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyContent {
    /// A JSON object. The fields that name the target are recorded.
    Object,
    /// An object whose `certificate` is a name, and is also recorded.
    Operator,
    /// An object whose `key` is the key of a quota, and is also recorded.
    Adjustment,
    /// An object that requires the role owner if it covers the tokens of operators.
    Revocation,
    /// Tenant records as YAML or JSON. Their IDs are recorded.
    Tenants,
    /// A list of API keys. Their names are recorded.
    Keys,
    /// A gateway configuration. Only the revision history records it.
    Configuration,
}

impl<Q: Query, B: Payload, R: Payload> Operation<Q, B, R> {
    /// A `GET` operation.
    pub const fn get(id: &'static str, path: &'static str, summary: &'static str, role: Role) -> Self {
        let mut operation = Self::new(&Method::GET, id, path, summary, role);
        operation.description.is_offloaded = true;
        operation.on_non_voters()
    }

    /// A `POST` operation.
    pub const fn post(id: &'static str, path: &'static str, summary: &'static str, role: Role) -> Self {
        Self::new(&Method::POST, id, path, summary, role)
    }

    /// A `PUT` operation.
    pub const fn put(id: &'static str, path: &'static str, summary: &'static str, role: Role) -> Self {
        Self::new(&Method::PUT, id, path, summary, role)
    }

    /// A `PATCH` operation.
    pub const fn patch(id: &'static str, path: &'static str, summary: &'static str, role: Role) -> Self {
        Self::new(&Method::PATCH, id, path, summary, role)
    }

    /// A `DELETE` operation.
    pub const fn delete(id: &'static str, path: &'static str, summary: &'static str, role: Role) -> Self {
        Self::new(&Method::DELETE, id, path, summary, role)
    }

    const fn new(
        method: &'static Method,
        id: &'static str,
        path: &'static str,
        summary: &'static str,
        role: Role,
    ) -> Self {
        let description = Description {
            id,
            method,
            path,
            summary,
            status: StatusCode::OK,
            role,
            // The operator of a team may do whatever a viewer may.
            is_open_to_teams: matches!(role, Role::Viewer),
            is_open_to_controller: false,
            is_overwritten_by_controller: false,
            runs_on_non_voters: false,
            has_dry_run: false,
            has_body: !B::IS_EMPTY,
            body_bytes_max: Description::DEFAULT_BODY_BYTES_MAX,
            body_content: BodyContent::Object,
            secret_fields: &[],
            names: None,
            on_lookalike: OnLookalike::Warn,
            adds_tenants: false,
            if_misspelled: None,
            audit: AuditRule::Always,
            audited_errors: AuditedErrors::Invalid,
            is_offloaded: false,
            query: Q::schema,
            body: B::content,
            response: R::content,
        };
        Self { description, types: PhantomData }
    }

    /// Sets the status of a successful response, which is 200 by default.
    pub const fn status(mut self, status: StatusCode) -> Self {
        self.description.status = status;
        self
    }

    /// Lets the operators of teams call the operation. Its handler must confine them to their team.
    pub const fn open_to_teams(mut self) -> Self {
        self.description.is_open_to_teams = true;
        self
    }

    /// Lets the Kubernetes controller call the operation.
    pub const fn open_to_controller(mut self) -> Self {
        self.description.is_open_to_controller = true;
        self
    }

    /// Rejects operators where the Kubernetes controller runs, because it would overwrite their change.
    pub const fn overwritten_by_controller(mut self) -> Self {
        self.description.is_overwritten_by_controller = true;
        self
    }

    /// Lets non-voters serve the operation. By default, they only serve reads.
    pub const fn on_non_voters(mut self) -> Self {
        self.description.runs_on_non_voters = true;
        self
    }

    /// Passes `?dry_run=true` to the handler, which must then change nothing.
    pub const fn with_dry_run(mut self) -> Self {
        self.description.has_dry_run = true;
        self
    }

    pub const fn body_limit(mut self, bytes: usize) -> Self {
        self.description.body_bytes_max = bytes;
        self
    }

    pub const fn body_content(mut self, content: BodyContent) -> Self {
        self.description.body_content = content;
        self
    }

    /// Lets these fields of the body hold the secret of an API key. The handler must not store it.
    pub const fn secret_fields(mut self, fields: &'static [&'static str]) -> Self {
        self.description.secret_fields = fields;
        self
    }

    /// Makes the server look up the request's names, and warn of unknown ones. The response needs the fields
    /// `warnings` and, except for an import, `matched`.
    pub const fn names(mut self, names: Names) -> Self {
        self.description.names = Some(names);
        self
    }

    pub const fn on_lookalike(mut self, action: OnLookalike) -> Self {
        self.description.on_lookalike = action;
        self
    }

    /// For an operation that is a usual way to add a tenant.
    pub const fn adds_tenants(mut self) -> Self {
        self.description.adds_tenants = true;
        self
    }

    /// Explains how to undo the operation, in the warning about an unknown name.
    pub const fn if_misspelled(mut self, advice: &'static str) -> Self {
        self.description.if_misspelled = Some(advice);
        self
    }

    pub const fn audit(mut self, audit: AuditRule) -> Self {
        self.description.audit = audit;
        self
    }

    pub const fn audit_errors(mut self, errors: AuditedErrors) -> Self {
        self.description.audited_errors = errors;
        self
    }

    /// For a read that must not wait for other reports, or whose handler offloads its own work.
    pub const fn without_offload(mut self) -> Self {
        self.description.is_offloaded = false;
        self
    }

    /// Erases the types.
    pub const fn description(&self) -> Description {
        self.description
    }

    /// Builds a call with a query and a body.
    pub fn with(&self, query: &Q, body: &B) -> Call<R> {
        let Description { method, path, .. } = self.description;
        Call::new(method.clone(), path, query.encode(), body.media_type(), body.encode())
    }
}

impl<R: Payload> Operation<NoQuery, EmptyBody, R> {
    /// Builds a call.
    pub fn call(&self) -> Call<R> {
        self.with(&NoQuery, &EmptyBody)
    }
}

impl<Q: Query, R: Payload> Operation<Q, EmptyBody, R> {
    /// Builds a call with a query.
    pub fn with_query(&self, query: &Q) -> Call<R> {
        self.with(query, &EmptyBody)
    }
}

impl<B: Payload, R: Payload> Operation<NoQuery, B, R> {
    /// Builds a call with a body.
    pub fn with_body(&self, body: &B) -> Call<R> {
        self.with(&NoQuery, body)
    }
}

/// Query parameters: a flat struct, or [`NoQuery`].
pub trait Query {
    /// The query string, without `?`. A field that is `None` is omitted.
    fn encode(&self) -> String;
    /// An object with one property per parameter.
    fn schema(generator: &mut SchemaGenerator) -> Option<Schema>;
}

impl<T: Serialize + JsonSchema> Query for T {
    fn encode(&self) -> String {
        serde_urlencoded::to_string(self).expect("a query is a flat struct").replace('+', "%20")
    }

    fn schema(generator: &mut SchemaGenerator) -> Option<Schema> {
        Some(generator.subschema_for::<T>())
    }
}

/// The query of an operation without parameters.
#[derive(Clone, Copy, Debug)]
pub struct NoQuery;

impl Query for NoQuery {
    fn encode(&self) -> String {
        String::new()
    }

    fn schema(_: &mut SchemaGenerator) -> Option<Schema> {
        None
    }
}

/// A request or response body. Every type with serde and schemars derives is one, as JSON.
pub trait Payload: Sized {
    /// Whether this is [`EmptyBody`].
    const IS_EMPTY: bool = false;

    /// The `Content-Type` of [`Self::encode`].
    fn media_type(&self) -> &'static str;
    /// Serializes the body.
    fn encode(&self) -> Bytes;
    /// Parses the body.
    ///
    /// # Errors
    /// If `body` does not have this type.
    fn decode(body: &[u8]) -> Result<Self, serde_json::Error>;
    /// The schema for each media type.
    fn content(generator: &mut SchemaGenerator) -> Vec<(&'static str, Schema)>;
}

impl<T: Serialize + DeserializeOwned + JsonSchema> Payload for T {
    fn media_type(&self) -> &'static str {
        JSON
    }

    fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("API types serialize to JSON").into()
    }

    fn decode(body: &[u8]) -> Result<Self, serde_json::Error> {
        config::json::from_utf8(body)
    }

    fn content(generator: &mut SchemaGenerator) -> Vec<(&'static str, Schema)> {
        vec![(JSON, generator.subschema_for::<T>())]
    }
}

/// An empty body.
#[derive(Clone, Copy, Debug)]
pub struct EmptyBody;

impl Payload for EmptyBody {
    const IS_EMPTY: bool = true;

    fn media_type(&self) -> &'static str {
        JSON
    }

    fn encode(&self) -> Bytes {
        Bytes::new()
    }

    fn decode(_: &[u8]) -> Result<Self, serde_json::Error> {
        Ok(Self)
    }

    fn content(_: &mut SchemaGenerator) -> Vec<(&'static str, Schema)> {
        Vec::new()
    }
}

/// A `text/plain` body.
#[derive(Clone, Debug)]
pub struct PlainText(pub String);

impl Payload for PlainText {
    fn media_type(&self) -> &'static str {
        "text/plain"
    }

    fn encode(&self) -> Bytes {
        self.0.clone().into()
    }

    fn decode(body: &[u8]) -> Result<Self, serde_json::Error> {
        Ok(Self(String::from_utf8_lossy(body).into_owned()))
    }

    fn content(generator: &mut SchemaGenerator) -> Vec<(&'static str, Schema)> {
        vec![("text/plain", generator.subschema_for::<String>())]
    }
}
