//! The operations for tools: Prometheus metrics and the OpenAPI document.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::operators::Role;
use super::{EmptyBody, NoQuery, Operation, PlainText};

pub const GET_METRICS: Operation<NoQuery, EmptyBody, PlainText> = Operation::get(
    "getMetrics",
    "/metrics",
    "Get this node's metrics in the Prometheus text format.",
    Role::Viewer,
);

pub const GET_OPENAPI: Operation<NoQuery, EmptyBody, OpenApiDocument> =
    Operation::get("getOpenApi", "/v1/openapi.json", "Get the OpenAPI document of this API.", Role::Viewer);

/// An OpenAPI 3.1 document.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct OpenApiDocument {
    /// The version of the OpenAPI specification.
    pub openapi: String,
    /// Operations by path.
    pub paths: BTreeMap<String, serde_json::Value>,
}
