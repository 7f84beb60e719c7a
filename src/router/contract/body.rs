//! The media types that an operation accepts, and which of them are validated.

use std::collections::BTreeMap;

use config::openapi::{Api, Body, Findings, Located, Schemas};
use http::{HeaderMap, header};

use super::schemas::SchemaId;
use crate::rejection::{ContractViolation, InputError};

pub(super) struct BodyRule {
    is_required: bool,
    /// By media type or range, with the schema for JSON.
    content: BTreeMap<String, Option<SchemaId>>,
}

impl BodyRule {
    pub fn compile<'d>(
        api: &Api<'d>,
        body: &Body<'d>,
        schemas: &mut Schemas<'_, 'd>,
        findings: &mut Findings,
    ) -> Self {
        let is_file =
            |schema: &Located<'d>| api.flatten([schema.value], &[]).iter().any(|it| it["format"] == "binary");
        let compile = |(media_type, at): (&String, &Located<'d>)| {
            let is_json = Body::is_json(media_type);
            let may_be_json = is_json || matches!(media_type.as_str(), "*/*" | "application/*");
            let schema = Body::schema(at).filter(|schema| may_be_json && !is_file(schema));
            match &schema {
                Some(_) if is_json => {}
                Some(_) => findings.warning(
                    &at.pointer,
                    format!("Bodies of type {media_type} are validated only if they are JSON."),
                ),
                None if is_json => {
                    findings.warning(&at.pointer, "JSON bodies without a schema are not validated.")
                }
                None => {
                    findings.warning(&at.pointer, format!("Bodies of type {media_type} are not validated."))
                }
            }
            (media_type.clone(), schema.map(|schema| SchemaId(schemas.add(&schema))))
        };
        Self { is_required: body.is_required, content: body.content.iter().map(compile).collect() }
    }

    /// The error of a request without a body.
    pub fn absence(&self) -> Option<InputError> {
        self.is_required.then(|| InputError::new("", "is required"))
    }

    pub fn schema(&self, headers: &HeaderMap) -> Result<Option<&SchemaId>, ContractViolation> {
        let unsupported = || match self.content.is_empty() {
            true => ContractViolation::UnexpectedBody,
            false => ContractViolation::MediaType { accepted: self.content.keys().cloned().collect() },
        };
        let mut values = headers.get_all(header::CONTENT_TYPE).iter();
        let content_type = match (values.next(), values.next()) {
            (Some(value), None) => value.to_str().map_err(|_| unsupported())?,
            // Servers that tolerate its absence assume JSON.
            (None, _) if self.content.contains_key("*/*") => "application/json",
            _ => return Err(unsupported()),
        };
        let essence = Body::essence(content_type);
        let range = || self.content.get(&format!("{}/*", essence.split_once('/')?.0));
        let schema = self.content.get(&essence).or_else(range).or_else(|| self.content.get("*/*"));
        let schema = schema.ok_or_else(unsupported)?.as_ref().filter(|_| Body::is_json(&essence));
        // The upstream would decode other characters than those that were validated.
        let mut parameters = content_type.split(';').filter_map(|parameter| parameter.split_once('='));
        let is_other_charset = |(name, value): (&str, &str)| {
            let is = |charset| value.trim().trim_matches('"').eq_ignore_ascii_case(charset);
            name.trim().eq_ignore_ascii_case("charset") && !is("utf-8") && !is("utf8")
        };
        if schema.is_some() && (quota::meter::is_encoded(headers) || parameters.any(is_other_charset)) {
            return Err(ContractViolation::Encoding);
        }
        Ok(schema)
    }
}
