//! The description of one admin API operation: its method, its path, and the types of its query, body and response.

use std::marker::PhantomData;

use bytes::Bytes;
use http::{Method, StatusCode};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Call;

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
    /// The path under which the operation was first released, if that differs.
    pub alias: Option<&'static str>,
    /// One sentence.
    pub summary: &'static str,
    /// The status of a successful response.
    pub status: StatusCode,
    pub(super) query: fn(&mut SchemaGenerator) -> Option<Schema>,
    pub(super) body: fn(&mut SchemaGenerator) -> Vec<(&'static str, Schema)>,
    pub(super) response: fn(&mut SchemaGenerator) -> Vec<(&'static str, Schema)>,
}

impl<Q: Query, B: Payload, R: Payload> Operation<Q, B, R> {
    /// A `GET` operation.
    pub const fn get(id: &'static str, path: &'static str, summary: &'static str) -> Self {
        Self::new(&Method::GET, id, path, summary)
    }

    /// A `POST` operation.
    pub const fn post(id: &'static str, path: &'static str, summary: &'static str) -> Self {
        Self::new(&Method::POST, id, path, summary)
    }

    /// A `PUT` operation.
    pub const fn put(id: &'static str, path: &'static str, summary: &'static str) -> Self {
        Self::new(&Method::PUT, id, path, summary)
    }

    /// A `PATCH` operation.
    pub const fn patch(id: &'static str, path: &'static str, summary: &'static str) -> Self {
        Self::new(&Method::PATCH, id, path, summary)
    }

    /// A `DELETE` operation.
    pub const fn delete(id: &'static str, path: &'static str, summary: &'static str) -> Self {
        Self::new(&Method::DELETE, id, path, summary)
    }

    const fn new(
        method: &'static Method,
        id: &'static str,
        path: &'static str,
        summary: &'static str,
    ) -> Self {
        let description = Description {
            id,
            method,
            path,
            alias: None,
            summary,
            status: StatusCode::OK,
            query: Q::schema,
            body: B::content,
            response: R::content,
        };
        Self { description, types: PhantomData }
    }

    /// Also serves the operation under the path that it was released with. Clients call that one, because every release has it.
    pub const fn alias(mut self, path: &'static str) -> Self {
        self.description.alias = Some(path);
        self
    }

    /// Sets the status of a successful response, which is 200 by default.
    pub const fn status(mut self, status: StatusCode) -> Self {
        self.description.status = status;
        self
    }

    /// Erases the types.
    pub const fn description(&self) -> Description {
        self.description
    }

    /// Whether `path` is this operation's path or its alias. Only for paths without a parameter.
    pub fn has_path(&self, path: &str) -> bool {
        path == self.description.path || Some(path) == self.description.alias
    }

    /// Builds a call with a query and a body.
    pub fn with(&self, query: &Q, body: &B) -> Call<R> {
        let Description { method, path, alias, .. } = self.description;
        Call::new(method.clone(), alias.unwrap_or(path), query.encode(), body.media_type(), body.encode())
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
