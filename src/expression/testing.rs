//! Inputs and results in JSON, for tests and for comparisons with other implementations of CEL.

use std::borrow::Cow;
use std::net::IpAddr;

use cel::common::types::{CelBytes, CelType};
use serde_json::json;

use crate::budget::Budget;
use crate::value::Value;
use crate::{EvaluationError, Evaluator, Field, Inputs, Json, Pair, checker};

/// Inputs from an object with the members `request`, `caller` and `response`. A repeated query parameter or cookie is a
/// list.
pub struct Sample {
    variables: serde_json::Value,
    scopes: Vec<Box<str>>,
    pub body: Option<Json>,
}

impl Sample {
    pub fn new(variables: serde_json::Value) -> Self {
        let scopes = serde_json::from_value(variables["caller"]["scopes"].clone()).unwrap_or_default();
        let body = variables["request"].get("json").map(|body| body.to_string());
        let body = body.map(|body| Json::parse(body.as_bytes()).expect("valid JSON"));
        Self { variables, scopes, body }
    }

    /// Evaluates an expression of any type. Returns an object with the member `value`, `error` or `invalid`.
    pub fn outcome(&self, source: &str) -> serde_json::Value {
        let expression = match checker::check(source) {
            Ok(expression) => expression,
            Err(error) => return json!({"invalid": error.message}),
        };
        match Evaluator::new(self).evaluate(&expression.root) {
            Ok(value) => json!({"value": tagged(&value)}),
            Err(failure) => json!({"error": EvaluationError::from(failure).to_string()}),
        }
    }

    fn pairs(&self, field: &str) -> Vec<Pair<'_>> {
        let mut pairs = Vec::new();
        for (name, value) in self.variables["request"][field].as_object().into_iter().flatten() {
            let values = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
            pairs.extend(values.iter().map(|value| (name.into(), value.as_str().map(Cow::from))));
        }
        pairs
    }
}

/// The name of the value's type, and its content.
fn tagged(value: &Value<'_>) -> serde_json::Value {
    let budget = &mut Budget::new(usize::MAX);

    match value {
        Value::Absent => json!(["absent", null]),
        Value::Null => json!(["null", null]),
        Value::Bool(value) => json!(["bool", value]),
        Value::Int(value) => json!(["int", value]),
        Value::Uint(value) => json!(["uint", value]),
        Value::Double(value) => json!(["double", value.to_string()]),
        Value::String(text) => json!(["string", **text]),
        Value::List(_) | Value::Array(_) => {
            let elements = value.elements(budget).expect("a list");
            json!(["list", elements.map(|element| tagged(&element)).collect::<Vec<_>>()])
        }
        Value::Map(_) | Value::Query(_) | Value::Object(_) => {
            let keys = value.elements(budget).expect("unique keys");
            let entries = keys.map(|key| [tagged(&key), tagged(&value.get(&key, budget).expect("a value"))]);
            json!(["map", entries.collect::<Vec<_>>()])
        }
        Value::Opaque(value) => match (value.downcast_ref::<CelBytes>(), value.downcast_ref::<CelType>()) {
            (Some(bytes), _) => json!(["bytes", bytes.inner()]),
            (_, Some(found)) => json!(["type", found.name()]),
            _ => json!([value.get_type().name(), format!("{value:?}")]),
        },
    }
}

impl Inputs for Sample {
    fn text(&self, field: Field) -> Option<Cow<'_, str>> {
        let (variable, name) = match field {
            Field::Id => ("request", "id"),
            Field::Method => ("request", "method"),
            Field::Scheme => ("request", "scheme"),
            Field::Host => ("request", "host"),
            Field::Path => ("request", "path"),
            Field::Tenant => ("caller", "tenant"),
            Field::Client => ("caller", "client"),
            Field::Plan => ("caller", "plan"),
            Field::Issuer => ("caller", "issuer"),
        };
        self.variables[variable][name].as_str().map(Cow::from)
    }

    fn address(&self) -> Option<IpAddr> {
        self.variables["request"]["address"].as_str()?.parse().ok()
    }

    fn param(&self, name: &str) -> Option<Cow<'_, str>> {
        self.variables["request"]["params"][name].as_str().map(Cow::from)
    }

    fn header(&self, name: &str) -> Option<Cow<'_, [u8]>> {
        self.variables["request"]["headers"][name].as_str().map(|value| value.as_bytes().into())
    }

    fn query(&self) -> Vec<Pair<'_>> {
        self.pairs("query")
    }

    fn cookies(&self) -> Vec<Pair<'_>> {
        self.pairs("cookies")
    }

    fn json(&self) -> Option<&Json> {
        self.body.as_ref()
    }

    fn is_authenticated(&self) -> bool {
        self.variables["caller"]["authenticated"] == true
    }

    fn scopes(&self) -> &[Box<str>] {
        &self.scopes
    }

    fn claim(&self, name: &str) -> Option<&serde_json::Value> {
        self.variables["caller"]["claims"].get(name)
    }

    fn response_status(&self) -> Option<u16> {
        self.variables["response"]["status"].as_u64()?.try_into().ok()
    }

    fn response_header(&self, name: &str) -> Option<Cow<'_, [u8]>> {
        self.variables["response"]["headers"][name].as_str().map(|value| value.as_bytes().into())
    }
}
