//! The media types that an operation accepts, and the validation of a body against the one that its
//! `Content-Type` selects.

use config::contract::Tolerance;
use http::{HeaderMap, header};
use message::content_coding::is_encoded;
use message::rejection::{ContractViolation, InputError, Rejection};
use smallvec::SmallVec;

use super::form::{Encodings, Form, only};
use super::schemas::SchemaId;
use super::shapes::{ShapeId, Shapes, Type};
use super::{CompiledContract, any_valid, instance, tolerance};
use crate::{Api, Body, Findings, Located, Schemas, members};

const URLENCODED: &str = "application/x-www-form-urlencoded";
const MULTIPART: &str = "multipart/form-data";
/// Enough for `{}` with whitespace.
const UNEXPECTED_BYTES_MAX: u64 = 16;

pub(super) struct BodyRule {
    is_required: bool,
    content: Vec<MediaRule>,
}

struct MediaRule {
    /// A normalized media type or range.
    name: String,
    /// `None`: the body is not validated.
    schema: Option<SchemaId>,
    /// `None`: a form is not validated.
    form: Option<FormRule>,
}

struct FormRule {
    shape: ShapeId,
    encodings: Encodings,
    has_files: bool,
}

/// How the body of one request is validated. It borrows nothing, so it can run on another thread.
pub struct BodyCheck {
    operation: usize,
    /// The indexes of the closest media types. The body must be valid for one of them.
    media_types: SmallVec<usize, 2>,
    syntax: Syntax,
}

enum Syntax {
    /// The operation takes no body.
    Unexpected,
    Json,
    Urlencoded {
        is_latin1: bool,
    },
    Multipart {
        boundary: String,
        has_files: bool,
    },
}

impl BodyRule {
    pub fn compile<'d>(
        api: &Api<'d>,
        body: &Body<'d>,
        schemas: &mut Schemas<'_, 'd>,
        shapes: &mut Shapes,
        findings: &mut Findings,
    ) -> Self {
        let content = body
            .content
            .iter()
            .map(|(name, at)| MediaRule::compile(api, name, at, schemas, shapes, findings));
        Self { is_required: body.is_required, content: content.collect() }
    }

    /// The error of a request without a body.
    pub fn absence(&self) -> Option<InputError> {
        self.is_required.then(|| InputError::new("", "is required"))
    }

    /// `operation` is the index of this rule's operation. `None`: the body is not validated.
    pub fn select(
        &self,
        operation: usize,
        headers: &HeaderMap,
    ) -> Result<Option<BodyCheck>, ContractViolation> {
        if self.content.is_empty() {
            return Ok(Some(BodyCheck {
                operation,
                media_types: SmallVec::new(),
                syntax: Syntax::Unexpected,
            }));
        }

        let unsupported = || ContractViolation::MediaType {
            accepted: self.content.iter().map(|rule| rule.name.clone()).collect(),
        };
        let mut values = headers.get_all(header::CONTENT_TYPE).iter();
        let content_type = match (values.next(), values.next()) {
            (Some(value), None) => value.to_str().map_err(|_| unsupported())?,
            // Servers that tolerate its absence assume JSON.
            (None, _) if self.content.iter().any(|rule| rule.name == "*/*") => "application/json",
            _ => return Err(unsupported()),
        };
        let sent = Body::normalize(content_type);
        let media_types = self.closest(&sent).ok_or_else(unsupported)?;

        let parameter = |name: &'static str| {
            Body::parameters(content_type)
                .filter(move |(key, _)| key.eq_ignore_ascii_case(name))
                .map(|(_, value)| value)
        };
        let has_charset = |names: [&str; 2]| {
            parameter("charset").all(|charset| names.iter().any(|name| charset.eq_ignore_ascii_case(name)))
        };
        let is_utf8 = has_charset(["utf-8", "utf8"]);

        let rules = || media_types.iter().map(|index| &self.content[*index]);
        let is_form = rules().all(|rule| rule.form.is_some());
        let syntax = match sent.split(';').next() {
            Some(URLENCODED) if is_form => Syntax::Urlencoded { is_latin1: !is_utf8 },
            Some(MULTIPART) if is_form => Syntax::Multipart {
                boundary: only(parameter("boundary")).unwrap_or_default().to_owned(),
                has_files: rules().flat_map(|rule| &rule.form).any(|form| form.has_files),
            },
            _ if Body::is_json(&sent) && rules().all(|rule| rule.schema.is_some()) => Syntax::Json,
            _ => return Ok(None),
        };

        // The upstream would decode other characters than those that were validated.
        let is_readable =
            is_utf8 || (!matches!(syntax, Syntax::Json) && has_charset(["iso-8859-1", "us-ascii"]));
        if !is_readable || is_encoded(headers) {
            return Err(ContractViolation::Encoding);
        }
        Ok(Some(BodyCheck { operation, media_types, syntax }))
    }

    fn closest(&self, sent: &str) -> Option<SmallVec<usize, 2>> {
        if let Some(exact) = self.content.iter().position(|rule| rule.name == sent) {
            return Some(SmallVec::from([exact]));
        }
        let specificity = |index: usize| Body::specificity(&self.content[index].name, sent);
        let highest = (0..self.content.len()).filter_map(specificity).max()?;
        Some((0..self.content.len()).filter(|index| specificity(*index) == Some(highest)).collect())
    }
}

impl MediaRule {
    fn compile<'d>(
        api: &Api<'d>,
        name: &str,
        at: &Located<'d>,
        schemas: &mut Schemas<'_, 'd>,
        shapes: &mut Shapes,
        findings: &mut Findings,
    ) -> Self {
        let is_file = |schema: &Located<'d>| {
            api.flatten([schema.value], &[]).iter().any(|part| part["format"] == "binary")
        };
        let covers = |media_type| Body::specificity(name, media_type).is_some();

        let schema = Body::schema(at).filter(|schema| !is_file(schema));
        let form = match &schema {
            Some(schema) if covers(URLENCODED) || covers(MULTIPART) => {
                FormRule::compile(shapes.add(api, schema.value), shapes, at)
            }
            _ => None,
        };
        let is_readable = Body::is_json(name) || covers("application/json") || form.is_some();
        let schema = if is_readable { schema } else { None };

        let mut warn = |what| findings.warning(&at.pointer, format!("Bodies of type {name} {what}."));
        match &schema {
            None if Body::is_json(name) => warn("without a schema are not validated"),
            None => warn("are not validated"),
            Some(_) if name.ends_with('*') => warn("are validated only if they are JSON or forms"),
            Some(_) if covers(MULTIPART) && form.as_ref().is_some_and(|form| form.has_files) => {
                warn(
                    "that can contain files are forwarded without validation if they exceed \
                     `contract.body_bytes_max`. To reject them, set the route's `body_bytes_max` to the \
                     same size",
                );
            }
            Some(_) => {}
        }

        Self { name: name.to_owned(), schema: schema.map(|schema| SchemaId(schemas.add(&schema))), form }
    }
}

impl FormRule {
    /// `None`: the schema is not that of an object, or a field is an object in another notation than JSON.
    fn compile(id: ShapeId, shapes: &Shapes, media_type: &Located<'_>) -> Option<Self> {
        let shape = shapes.get(id);
        let has_other_notation = members(&media_type.value["encoding"]).any(|(name, encoding)| {
            let field = shape.property(name);
            encoding["contentType"].as_str().is_some_and(|media_type| !media_type.contains("json"))
                && (field.has(Type::Object) || field.item().has(Type::Object))
        });
        let may_be_object = shape.has(Type::Object) || shape.is_untyped();
        if !may_be_object || has_other_notation {
            return None;
        }

        let encodings = Body::encodings(media_type).into_iter().map(|(name, style)| (name.to_owned(), style));
        Some(Self {
            shape: id,
            encodings: encodings.collect(),
            has_files: !shape.has_properties() || shape.has_file(3),
        })
    }
}

impl BodyCheck {
    /// How much of the body to read, on a route with this limit.
    pub fn bytes_max(&self, limit: u64) -> u64 {
        if matches!(self.syntax, Syntax::Unexpected) { UNEXPECTED_BYTES_MAX } else { limit }
    }

    /// The result for a body that could not be buffered, for the reason `rejection`. A large upload is
    /// streamed without validation.
    ///
    /// # Errors
    /// Any other body.
    pub fn unbuffered(&self, rejection: Rejection) -> Result<(), Rejection> {
        match (&self.syntax, rejection) {
            (Syntax::Multipart { has_files: true, .. }, Rejection::BodyTooLarge { .. }) => Ok(()),
            (Syntax::Unexpected, _) => Err(ContractViolation::UnexpectedBody.into()),
            (_, rejection) => Err(rejection),
        }
    }

    /// `contract` is the one that the check came from. `values_max` bounds the memory for parsed JSON.
    ///
    /// # Errors
    /// The body is malformed, or is not valid under its schema.
    pub fn run(
        &self,
        contract: &CompiledContract,
        body: &[u8],
        values_max: usize,
        tolerated: &[Tolerance],
    ) -> Result<(), Rejection> {
        let rule = &contract.operations[self.operation].body;
        // A form without fields is an empty body.
        if body.is_empty() && !(rule.is_required && matches!(self.syntax, Syntax::Urlencoded { .. })) {
            return ContractViolation::of(rule.absence());
        }
        if matches!(self.syntax, Syntax::Unexpected) {
            let is_empty_object = body.iter().filter(|byte| !byte.is_ascii_whitespace()).eq(b"{}");
            return match is_empty_object {
                true if tolerated.contains(&Tolerance::UnexpectedBody) => Ok(()),
                true => Err(ContractViolation::UnexpectedEmptyObject.into()),
                false => Err(ContractViolation::UnexpectedBody.into()),
            };
        }

        let errors = |index: &usize| {
            self.errors(contract, &rule.content[*index], body, values_max).unwrap_or_else(|error| vec![error])
        };
        let validate = || any_valid(self.media_types.iter().map(errors)).unwrap_or_default();
        ContractViolation::of(tolerance::errors(tolerated, validate))
    }

    /// The outer error is one of syntax.
    fn errors(
        &self,
        contract: &CompiledContract,
        rule: &MediaRule,
        body: &[u8],
        values_max: usize,
    ) -> Result<Vec<InputError>, InputError> {
        let Some(schema) = &rule.schema else { return Ok(Vec::new()) };
        let rule = match &rule.form {
            Some(form) if !matches!(self.syntax, Syntax::Json) => form,
            _ => return Ok(contract.schemas.errors(schema, instance::parse(body, values_max)?)),
        };

        let shape = contract.shapes.get(rule.shape);
        let form = Form::new(&shape, &rule.encodings);
        let fields = match &self.syntax {
            Syntax::Multipart { boundary, .. } => form.read_multipart(body, boundary)?,
            syntax => form.read_urlencoded(body, matches!(syntax, Syntax::Urlencoded { is_latin1: true }))?,
        };
        Ok(fields.errors(&shape, Some(values_max), |instance| contract.schemas.errors(schema, instance)))
    }
}
