//! Derives the OpenAPI document from the types of the operations.

mod tagged_unions;

use std::collections::BTreeMap;

use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Description, ProblemDetails, schema};

const DESCRIPTION: &str = "The loopback listener needs no token. The response to a change is sent once the \
    change is active on every node; `unconfirmed` lists the nodes that did not acknowledge it.";

/// An OpenAPI 3.1 document.
#[derive(Debug, Serialize)]
pub struct OpenApi {
    openapi: &'static str,
    info: Info,
    servers: [Server; 1],
    security: [BTreeMap<&'static str, [&'static str; 0]>; 1],
    /// Operations by path and lower-case method.
    pub paths: BTreeMap<&'static str, BTreeMap<String, OperationObject>>,
    pub components: Components,
}

#[derive(Debug, Serialize)]
struct Info {
    title: &'static str,
    version: &'static str,
    description: &'static str,
    license: License,
}

#[derive(Debug, Serialize)]
struct License {
    name: &'static str,
    identifier: &'static str,
}

#[derive(Debug, Serialize)]
struct Server {
    url: &'static str,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Components {
    security_schemes: BTreeMap<&'static str, SecurityScheme>,
    /// Response types by name.
    pub schemas: serde_json::Map<String, Value>,
}

#[derive(Debug, Serialize)]
struct SecurityScheme {
    r#type: &'static str,
    scheme: &'static str,
}

/// One operation of the document.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct OperationObject {
    operation_id: &'static str,
    summary: &'static str,
    /// The required role.
    pub description: String,
    /// Path and query parameters.
    pub parameters: Vec<Parameter>,
    /// The request body, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_body: Option<RequestBody>,
    /// By status code, and `default` for errors.
    pub responses: BTreeMap<String, Response>,
}

/// A path or query parameter.
#[derive(Debug, Serialize)]
pub struct Parameter {
    pub name: String,
    /// `path` or `query`.
    #[serde(rename = "in")]
    pub location: &'static str,
    /// Whether every request must have it.
    pub required: bool,
    /// Its type, constraints and description.
    pub schema: Schema,
    #[serde(skip_serializing_if = "Option::is_none")]
    description: Option<String>,
}

#[derive(Debug, Serialize)]
pub struct RequestBody {
    required: bool,
    /// By media type.
    pub content: BTreeMap<&'static str, MediaType>,
}

/// One response of an operation.
#[derive(Debug, Serialize)]
pub struct Response {
    description: &'static str,
    /// By media type.
    pub content: BTreeMap<&'static str, MediaType>,
}

/// A body in one media type.
#[derive(Debug, Serialize)]
pub struct MediaType {
    pub schema: Schema,
}

/// The keywords of an object's schema that decide which parameters exist, and whether a body may be omitted.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ObjectSchema {
    properties: BTreeMap<String, PropertySchema>,
    required: Vec<String>,
    min_properties: u32,
    r#type: Option<Types>,
}

#[derive(Serialize, Deserialize)]
struct PropertySchema {
    #[serde(skip_serializing)]
    description: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    r#type: Option<Types>,
    #[serde(skip_serializing_if = "Option::is_none")]
    default: Option<Value>,
    #[serde(flatten)]
    constraints: serde_json::Map<String, Value>,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Types {
    One(String),
    Several(Vec<String>),
}

impl ObjectSchema {
    fn of(schema: &Schema) -> Self {
        Self::deserialize(schema.as_value()).unwrap_or_default()
    }

    fn accepts_empty_body(&self) -> bool {
        matches!(self.r#type, Some(Types::One(_))) && self.required.is_empty() && self.min_properties == 0
    }
}

impl OpenApi {
    pub fn new(operations: impl IntoIterator<Item = Description>) -> Self {
        let settings = SchemaSettings::draft2020_12()
            .with(|settings| settings.definitions_path = "/components/schemas".into());
        let mut requests =
            settings.clone().with(|settings| settings.inline_subschemas = true).into_generator();
        // Defaults only serve clients that decode the response of another version.
        let without_defaults = RecursiveTransform(|schema: &mut Schema| drop(schema.remove("default")));
        let mut responses = settings.for_serialize().with_transform(without_defaults).into_generator();

        let mut paths: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        for operation in operations {
            let method = operation.method.as_str().to_lowercase();
            let object = describe(&operation, &mut requests, &mut responses);
            paths.entry(operation.path).or_default().insert(method, object);
        }

        let license = License { name: "Apache-2.0", identifier: "Apache-2.0" };
        Self {
            openapi: "3.1.0",
            info: Info { title: "quorumgate: admin API", version: "1", description: DESCRIPTION, license },
            servers: [Server { url: "https://localhost:9443" }],
            security: [BTreeMap::from([("token", [])])],
            paths,
            components: Components {
                security_schemes: BTreeMap::from([(
                    "token",
                    SecurityScheme { r#type: "http", scheme: "bearer" },
                )]),
                schemas: tagged_unions::merge_all(responses.take_definitions(true)),
            },
        }
    }
}

fn describe(
    operation: &Description,
    requests: &mut SchemaGenerator,
    responses: &mut SchemaGenerator,
) -> OperationObject {
    let mut parameters = Vec::from_iter(path_parameter(operation.path, requests));
    parameters.extend((operation.query)(requests).iter().flat_map(query_parameters));

    let body = (operation.body)(requests);
    let is_required = body.iter().any(|(_, schema)| !ObjectSchema::of(schema).accepts_empty_body());
    let request_body = if body.is_empty() {
        None
    } else {
        Some(RequestBody { required: is_required, content: content(body) })
    };

    let success = Response { description: "Success.", content: content((operation.response)(responses)) };
    let error = Response {
        description: "The request failed. After a 504, the change may still have been made.",
        content: content(vec![("application/problem+json", responses.subschema_for::<ProblemDetails>())]),
    };

    OperationObject {
        operation_id: operation.id,
        summary: operation.summary,
        description: format!("Requires the role `{}`.", operation.role),
        parameters,
        request_body,
        responses: BTreeMap::from([
            (operation.status.as_str().to_owned(), success),
            ("default".to_owned(), error),
        ]),
    }
}

fn content(schemas: Vec<(&'static str, Schema)>) -> BTreeMap<&'static str, MediaType> {
    schemas.into_iter().map(|(media_type, schema)| (media_type, MediaType { schema })).collect()
}

fn path_parameter(path: &str, generator: &mut SchemaGenerator) -> Option<Parameter> {
    let name = path.split('/').find_map(|part| part.strip_prefix('{')?.strip_suffix('}'))?;
    let schema = match name {
        "id" => generator.subschema_for::<schema::Tenant>(),
        "request" => generator.subschema_for::<schema::RequestId>(),
        _ => generator.subschema_for::<schema::Name>(),
    };
    let description = path_parameter_description(path).map(str::to_owned);
    Some(Parameter { name: name.to_owned(), location: "path", required: true, schema, description })
}

fn path_parameter_description(path: &str) -> Option<&'static str> {
    let (collection, _) = path.split_once("/{")?;
    match collection {
        "/v1/certificates" => Some("The name of the certificate."),
        "/v1/contracts" => Some("The name of the contract."),
        "/v1/keys" => Some("The name of the API key."),
        "/v1/operators" => Some("The name of the operator."),
        "/v1/quotas" => Some("The name of the quota."),
        "/v1/requests" => Some("The request ID, from the `x-request-id` header."),
        "/v1/routes" => Some("The name of the route."),
        "/v1/tenants" => Some("The tenant ID."),
        "/v1/upstreams" => Some("The name of the upstream."),
        _ => None,
    }
}

fn query_parameters(query: &Schema) -> Vec<Parameter> {
    let ObjectSchema { properties, required, .. } = ObjectSchema::of(query);
    let parameter = |(name, mut property): (String, PropertySchema)| {
        // A query has no null: an optional parameter is omitted.
        if let Some(Types::Several(types)) = &property.r#type {
            property.r#type = types.iter().find(|name| *name != "null").cloned().map(Types::One);
        }
        let schema = serde_json::to_value(&property).ok().and_then(|value| Schema::try_from(value).ok());
        Parameter {
            required: required.contains(&name),
            name,
            location: "query",
            schema: schema.unwrap_or_else(|| json_schema!({})),
            description: property.description,
        }
    };
    properties.into_iter().map(parameter).collect()
}
