//! The values that read the response.
//!
//! The request is gone when its response arrives, so the parts that these values name are copied before.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;

use expression::{Evaluator, Field, Inputs, Json, Pair, Reads};
use http::{HeaderMap, StatusCode};
use message::rejection::{ExpressionRejection, Rejection};
use message::variables::TemplateValues;

use super::attributes::joined;
use super::{NamedProgram, RouteExpressions};

/// What the response values of a route read from one request and its caller.
#[derive(Default)]
pub struct RetainedRequest {
    fields: BTreeMap<Field, String>,
    address: Option<IpAddr>,
    params: BTreeMap<String, String>,
    headers: BTreeMap<String, Vec<u8>>,
    query: Vec<(String, Option<String>)>,
    cookies: Vec<(String, Option<String>)>,
    is_authenticated: bool,
    scopes: Vec<Box<str>>,
    claims: BTreeMap<String, serde_json::Value>,
}

/// Leaves out the content, which may be personal data.
impl fmt::Debug for RetainedRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RetainedRequest")
    }
}

impl RetainedRequest {
    fn add(&mut self, inputs: &dyn Inputs, reads: &Reads) {
        let owned = |(name, value): Pair<'_>| (name.into_owned(), value.map(Cow::into_owned));

        self.fields.extend(reads.fields.iter().filter_map(|it| Some((*it, inputs.text(*it)?.into()))));
        self.params.extend(reads.params.keys().filter_map(|it| Some((it.clone(), inputs.param(it)?.into()))));
        self.headers
            .extend(reads.headers.iter().filter_map(|it| Some((it.clone(), inputs.header(it)?.into()))));
        self.claims
            .extend(reads.claims.iter().filter_map(|it| Some((it.clone(), inputs.claim(it)?.clone()))));
        if reads.query {
            self.query = inputs.query().into_iter().map(owned).collect();
        }
        if reads.cookies {
            self.cookies = inputs.cookies().into_iter().map(owned).collect();
        }
        if reads.scopes {
            self.scopes = inputs.scopes().to_vec();
        }
        self.address = inputs.address();
        self.is_authenticated = inputs.is_authenticated();
    }
}

impl RouteExpressions {
    /// `None` if no value reads the response.
    pub fn retain_for_response(&self, inputs: &dyn Inputs) -> Option<RetainedRequest> {
        let mut retained: Option<RetainedRequest> = None;
        for value in &self.response_values {
            retained.get_or_insert_default().add(inputs, value.program.reads());
        }
        retained
    }

    /// # Errors
    /// A value fails.
    pub fn response_values(
        &self,
        request: &RetainedRequest,
        status: StatusCode,
        headers: &HeaderMap,
    ) -> Result<TemplateValues, Rejection> {
        let inputs = ResponseInputs { request, status, headers };
        let mut evaluator = Evaluator::new(&inputs);

        let mut results = TemplateValues::new();
        for NamedProgram { name, program } in &self.response_values {
            let result = evaluator.value(program).map_err(|error| ExpressionRejection::ResponseValue {
                name: name.to_string(),
                error: error.into(),
                depends_on_client: depends_on_client(program.reads()),
            })?;
            results.extend(result.map(|scalar| (name.to_string(), scalar.to_string())));
        }
        Ok(results)
    }
}

/// Whether a client can choose one of the inputs, and so make the value fail.
fn depends_on_client(reads: &Reads) -> bool {
    reads.path || reads.query || reads.cookies || !reads.params.is_empty() || !reads.headers.is_empty()
}

struct ResponseInputs<'r> {
    request: &'r RetainedRequest,
    status: StatusCode,
    headers: &'r HeaderMap,
}

fn borrowed(pairs: &[(String, Option<String>)]) -> Vec<Pair<'_>> {
    pairs.iter().map(|(name, value)| (name.into(), value.as_ref().map(Cow::from))).collect()
}

impl Inputs for ResponseInputs<'_> {
    fn text(&self, field: Field) -> Option<Cow<'_, str>> {
        self.request.fields.get(&field).map(Cow::from)
    }

    fn address(&self) -> Option<IpAddr> {
        self.request.address
    }

    fn param(&self, name: &str) -> Option<Cow<'_, str>> {
        self.request.params.get(name).map(Cow::from)
    }

    fn header(&self, name: &str) -> Option<Cow<'_, [u8]>> {
        self.request.headers.get(name).map(Cow::from)
    }

    fn query(&self) -> Vec<Pair<'_>> {
        borrowed(&self.request.query)
    }

    fn cookies(&self) -> Vec<Pair<'_>> {
        borrowed(&self.request.cookies)
    }

    fn json(&self) -> Option<&Json> {
        None
    }

    fn is_authenticated(&self) -> bool {
        self.request.is_authenticated
    }

    fn scopes(&self) -> &[Box<str>] {
        &self.request.scopes
    }

    fn claim(&self, name: &str) -> Option<&serde_json::Value> {
        self.request.claims.get(name)
    }

    fn response_status(&self) -> Option<u16> {
        Some(self.status.as_u16())
    }

    /// A value that is not UTF-8 is read as Latin-1, in which some servers write file names.
    fn response_header(&self, name: &str) -> Option<Cow<'_, [u8]>> {
        let value = joined(self.headers, name)?;
        if str::from_utf8(&value).is_ok() {
            return Some(value);
        }
        Some(String::from_iter(value.iter().copied().map(char::from)).into_bytes().into())
    }
}
