//! Reads a parameter from a request according to its `style`, and validates it.

use std::borrow::Cow;

use config::contract::Location;
use message::received::Received;
use message::rejection::InputError;
use message::{named_values, readings};
use percent_encoding::percent_decode_str;
use serde_json::Value;

use super::fields::{Content, Field, split_key, subscripts};
use super::schemas::SchemaId;
use super::shapes::{Shape, ShapeId, Shapes, Type};
use super::{CompiledContract, any_valid, instance};
use crate::{Api, Findings, Operation, Parameter, Schemas, Style};

/// The names in all keys of one parameter.
const NAMES_MAX: usize = 4_096;

pub(super) struct ParameterRule {
    name: String,
    location: Location,
    /// Among the parameters of the path.
    position: usize,
    is_required: bool,
    allows_empty: bool,
    style: Style,
    explode: bool,
    /// `None`: only its presence is checked.
    schema: Option<SchemaId>,
    shape: ShapeId,
    /// Whether each property of its value has a name of its own in the query.
    is_spread: bool,
    /// Whether its values can also arrive as `name[]` or `name[0]`.
    takes_brackets: bool,
}

fn utf8_or_latin1(bytes: &[u8]) -> Cow<'_, str> {
    match str::from_utf8(bytes) {
        Ok(text) => Cow::Borrowed(text),
        Err(_) => bytes.iter().copied().map(char::from).collect(),
    }
}

/// Whether `key` is `name[]`, or has an index as in `name[0]`.
fn is_item_key(key: &str, name: &str) -> bool {
    let index = key.strip_prefix(name).and_then(|rest| rest.strip_prefix('[')?.strip_suffix(']'));
    index.is_some_and(|index| index.bytes().all(|byte| byte.is_ascii_digit()))
}

/// Whether an item or a property of `shape` is itself an array or an object.
fn is_nested(shape: &Shape<'_>, is_exploded_object: bool) -> bool {
    shape.parts().iter().any(|part| {
        if is_exploded_object {
            // A property can be repeated, as an array of scalars is.
            part.has(Type::Object) || part.item().is_composite()
        } else {
            part.is_composite()
        }
    })
}

impl ParameterRule {
    pub(super) fn is_method_override(&self) -> bool {
        match self.location {
            Location::Header => {
                self.name.parse::<http::HeaderName>().is_ok_and(|name| readings::is_override_header(&name))
            }
            Location::Query => readings::is_override_parameter(&self.name),
            _ => false,
        }
    }

    pub fn compile<'d>(
        api: &Api<'d>,
        operation: &Operation<'d>,
        parameter: &Parameter<'d>,
        schemas: &mut Schemas<'_, 'd>,
        shapes: &mut Shapes,
        findings: &mut Findings,
    ) -> Self {
        let schema = parameter.schema.as_ref();
        let id = shapes.add(api, schema.map_or(&Value::Null, |schema| schema.value));
        let shape = shapes.get(id);
        let is_exploded_object =
            matches!(parameter.style, Style::Form(_)) && parameter.explode && shape.has(Type::Object);

        let mut rule = Self {
            name: parameter.name.clone(),
            location: parameter.location,
            position: operation.position(&parameter.name).unwrap_or_default(),
            is_required: parameter.is_required,
            allows_empty: parameter.allows_empty,
            style: parameter.style,
            explode: parameter.explode,
            schema: None,
            shape: id,
            is_spread: is_exploded_object || parameter.style == Style::DeepObject,
            takes_brackets: parameter.location == Location::Query
                && matches!(parameter.style, Style::Form(_))
                && !is_exploded_object
                && !operation.parameters.iter().any(|other| is_item_key(&other.name, &parameter.name)),
        };

        if is_exploded_object && (!shape.has_properties() || rule.location == Location::Cookie) {
            findings.warning(
                &parameter.pointer,
                "An exploded object in a cookie, or without `properties`, is not validated.",
            );
            rule.is_required = false;
        } else if !matches!(rule.style, Style::Json | Style::DeepObject)
            && is_nested(&shape, is_exploded_object)
        {
            findings.warning(
                &parameter.pointer,
                "A parameter with nested arrays or objects is validated only with `style: deepObject` or \
                 JSON `content`.",
            );
            // Clients choose their own keys, such as `filter[0][name]`.
            rule.is_required &= rule.location != Location::Query;
        } else {
            rule.schema = schema.map(|schema| SchemaId(schemas.add(schema)));
        }
        rule
    }

    pub fn is_in_path(&self) -> bool {
        self.location == Location::Path
    }

    /// Its name, if it is a header.
    pub fn header(&self) -> Option<&str> {
        (self.location == Location::Header).then_some(&self.name)
    }

    /// Empty if the parameter is valid.
    pub fn check(
        &self,
        request: &Received,
        path_parameters: &[String],
        contract: &CompiledContract,
    ) -> Vec<InputError> {
        let mut errors = match self.texts(request, path_parameters) {
            Some(texts) => self.errors(request, &texts, contract).unwrap_or_else(|error| vec![error]),
            None => vec![InputError::new("", "has an invalid percent-encoding, or is not UTF-8")],
        };
        if errors.is_empty() && self.takes_brackets {
            errors = self.bracket_errors(request, contract).unwrap_or_default();
        }
        errors.iter_mut().for_each(|error| error.set_parameter(self.location, &self.name));
        errors
    }

    /// Like [`Self::check`], for a value that the gateway sends in this header.
    pub fn check_value(
        &self,
        request: &Received,
        value: &str,
        contract: &CompiledContract,
    ) -> Vec<InputError> {
        let mut errors =
            self.errors(request, &[Cow::Borrowed(value)], contract).unwrap_or_else(|error| vec![error]);
        errors.iter_mut().for_each(|error| error.set_parameter(self.location, &self.name));
        errors
    }

    /// Validates the value as servers read it that take `ids[]=1` for an item of `ids`. Other servers ignore
    /// that key, so it cannot supply a required parameter.
    fn bracket_errors(&self, request: &Received, contract: &CompiledContract) -> Option<Vec<InputError>> {
        let schema = self.schema.as_ref()?;
        let query = request.query().filter(|query| query.contains(['[', '%']))?;
        let mut pairs: Vec<(String, String)> = serde_urlencoded::from_str(query).ok()?;
        if !pairs.iter().any(|(key, _)| is_item_key(key, &self.name)) {
            return None;
        }

        pairs.retain(|(key, _)| *key == self.name || is_item_key(key, &self.name));
        let texts = Vec::from_iter(pairs.into_iter().map(|(_, value)| Cow::Owned(value)));
        let shape = contract.shapes.get(self.shape);
        if texts.len() > 1 && shape.has(Type::Array) {
            return Some(
                Field::list(texts).errors(&shape, None, |value| contract.schemas.errors(schema, value)),
            );
        }
        Some(self.errors(request, &texts, contract).unwrap_or_else(|error| vec![error]))
    }

    /// The decoded value of each occurrence.
    fn texts<'r>(
        &'r self,
        request: &'r Received,
        path_parameters: &'r [String],
    ) -> Option<Vec<Cow<'r, str>>> {
        match self.location {
            Location::Path => Some(path_parameters.get(self.position).map(Cow::from).into_iter().collect()),
            Location::Query => named_values::parameters(request.query(), &self.name).collect(),
            Location::Header => {
                let values = request.headers().get_all(self.name.as_str()).into_iter();
                Some(values.map(|value| utf8_or_latin1(value.as_bytes())).collect())
            }
            Location::Cookie => {
                let decode = |text: Cow<'_, str>| {
                    Some(percent_decode_str(text.trim_matches('"')).decode_utf8().ok()?.into_owned().into())
                };
                named_values::cookies(request.headers(), &self.name)
                    .map(|text| text.and_then(decode))
                    .collect()
            }
        }
    }

    /// The parts of the value that the query has as parameters of their own.
    fn spread(&self, request: &Received, shape: &Shape<'_>) -> Result<Field<'static>, InputError> {
        let mut field = Field::default();
        if !self.is_spread {
            return Ok(field);
        }
        let Some(query) = request.query() else { return Ok(field) };

        let mut names_left = NAMES_MAX;
        for (key, value) in serde_urlencoded::from_str::<Vec<(String, String)>>(query).unwrap_or_default() {
            let value = Content::Text(value.into());
            if let Some(rest) = key.strip_prefix(&self.name).filter(|rest| rest.starts_with('[')) {
                field.insert(subscripts(rest), value, &mut names_left)?;
            } else if let (Style::Form(_), (name, rest)) = (self.style, split_key(shape, &key))
                && shape.declares(name)
            {
                field.insert(std::iter::once(name).chain(subscripts(rest)), value, &mut names_left)?;
            }
        }
        Ok(field)
    }

    /// A value is valid if any of its readings is. The outer error is one of syntax.
    fn errors(
        &self,
        request: &Received,
        texts: &[Cow<'_, str>],
        contract: &CompiledContract,
    ) -> Result<Vec<InputError>, InputError> {
        let shape = contract.shapes.get(self.shape);
        let spread = self.spread(request, &shape)?;

        // An exploded object without any properties leaves no trace in the query.
        let may_be_empty = self.is_required && self.is_spread && self.style != Style::DeepObject;
        if texts.is_empty() && spread.is_empty() && !may_be_empty {
            return if self.is_required { Err(InputError::new("", "is required")) } else { Ok(Vec::new()) };
        }
        if self.allows_empty && texts == [""] && spread.is_empty() {
            return Ok(Vec::new());
        }
        let Some(schema) = &self.schema else { return Ok(Vec::new()) };
        if let (Style::Json, [text]) = (self.style, texts) {
            return Ok(contract.schemas.errors(schema, instance::parse(text.as_bytes(), usize::MAX)?));
        }

        let validate =
            |field: Field<'_>| field.errors(&shape, None, |value| contract.schemas.errors(schema, value));
        let malformed = || InputError::new("", "is repeated, or is not serialized in its declared style");
        if texts.is_empty() || !spread.is_empty() {
            let is_ambiguous = !texts.is_empty() && self.style == Style::DeepObject;
            return if is_ambiguous { Err(malformed()) } else { Ok(validate(spread)) };
        }

        // The readings are a scalar, and then an array and an object for each way to split the value.
        let scalar = self.scalar(texts, &shape).map(Field::scalar);
        let lists = if shape.is_composite() {
            let items =
                self.split(texts).map(|items| items.into_iter().map(Cow::Borrowed).collect::<Vec<_>>());
            [items, self.split_before_decoding(request)]
        } else {
            [None, None]
        };
        let composites = lists.into_iter().flatten().flat_map(|items| {
            let object = if shape.has(Type::Object) && !self.is_spread { self.object(&items) } else { None };
            let array = if shape.has(Type::Array) { self.array(items) } else { None };
            array.into_iter().chain(object)
        });
        any_valid(scalar.into_iter().map(validate).chain(composites.map(validate))).ok_or_else(malformed)
    }

    /// A value without the prefix of its style.
    fn unwrap<'t>(&self, text: &'t str) -> Option<&'t str> {
        match self.style {
            Style::Label => text.strip_prefix('.'),
            Style::Matrix => {
                let rest = text.strip_prefix(';')?.strip_prefix(&self.name)?;
                rest.strip_prefix('=').or(rest.is_empty().then_some(""))
            }
            _ => Some(text),
        }
    }

    fn scalar<'t>(&self, texts: &'t [Cow<'_, str>], shape: &Shape<'_>) -> Option<&'t str> {
        let [text] = texts else { return None };
        self.unwrap(text).filter(|text| {
            shape.has_scalar() || shape.is_untyped() || (shape.has(Type::Null) && *text == "null")
        })
    }

    /// The items of an array, or the keys and values of an object.
    fn split<'t>(&self, texts: &'t [Cow<'_, str>]) -> Option<Vec<&'t str>> {
        let list = |text: &'t str, delimiter: char| text.split(delimiter).filter(move |_| !text.is_empty());
        Some(match (self.style, self.explode, texts) {
            (Style::Form(_), true, _) | (Style::DeepObject, ..) => texts.iter().map(AsRef::as_ref).collect(),
            (Style::Simple, ..) if self.location == Location::Header => {
                texts.iter().flat_map(|text| list(text, ',')).map(str::trim).collect()
            }
            (Style::Form(delimiter), false, [text]) => list(text, delimiter).collect(),
            (Style::Label, true, [text]) => list(self.unwrap(text)?, '.').collect(),
            (Style::Matrix, true, [text]) => list(text.strip_prefix(';')?, ';').collect(),
            (Style::Simple | Style::Label | Style::Matrix, _, [text]) => {
                list(self.unwrap(text)?, ',').collect()
            }
            _ => return None,
        })
    }

    /// The specification reads `a%2Cb,c` as two items. [`Self::split`] finds three, because many clients
    /// encode the delimiters too.
    fn split_before_decoding<'t>(&self, request: &'t Received) -> Option<Vec<Cow<'t, str>>> {
        if (self.location, self.style, self.explode) != (Location::Query, Style::Form(','), false) {
            return None;
        }

        let pairs = request.query()?.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        let (_, value) = super::form::only(
            pairs.filter(|pair| named_values::decode(pair.0).is_some_and(|name| name == self.name)),
        )?;
        if !value.contains('%') {
            return None;
        }
        value.split(',').map(named_values::decode).collect()
    }

    fn array<'t>(&self, items: Vec<Cow<'t, str>>) -> Option<Field<'t>> {
        if (self.style, self.explode) != (Style::Matrix, true) {
            return Some(Field::list(items));
        }
        let values = items.iter().map(|item| Some(self.unwrap(&format!(";{item}"))?.to_owned().into()));
        values.collect::<Option<Vec<Cow<'t, str>>>>().map(Field::list)
    }

    fn object<'t>(&self, items: &[Cow<'t, str>]) -> Option<Field<'t>> {
        let mut field = Field::default();
        let mut names_left = NAMES_MAX;
        let mut items = items.iter().map(|item| &**item);
        while let Some(item) = items.next() {
            let (name, value) = match self.explode {
                true => item.split_once('=').or((self.style == Style::Matrix).then_some((item, "")))?,
                false => (item, items.next()?),
            };
            field.insert([name], Content::Text(value.to_owned().into()), &mut names_left).ok()?;
        }
        Some(field)
    }
}
