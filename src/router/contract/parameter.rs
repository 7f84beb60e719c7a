//! Reads a parameter from a request according to its `style`, and converts its strings to the types that its schema declares.

use std::borrow::Cow;
use std::collections::BTreeMap;

use config::openapi::{
    Api, Findings, Location, Operation, Parameter, Schemas, Style, elements, members, strings,
};
use percent_encoding::percent_decode_str;
use serde_json::{Number, Value};

use super::instance::{self, Instance, Member};
use super::schemas::{SchemaId, SchemaSet};
use crate::message::named_values;
use crate::message::received::Received;
use crate::rejection::InputError;

const COMBINATORS: [&str; 3] = ["allOf", "anyOf", "oneOf"];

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
    types: Types,
    item_types: Types,
    property_types: BTreeMap<String, Types>,
    other_property_types: Types,
}

/// The types that a schema names anywhere in its branches.
#[derive(Clone, Copy, Default)]
struct Types {
    null: bool,
    boolean: bool,
    number: bool,
    /// Without it, a number must be written as an integer. An upstream would not parse `1e3` as one.
    fraction: bool,
    string: bool,
    array: bool,
    object: bool,
}

impl Types {
    const STRING: Self = Self {
        null: false,
        boolean: false,
        number: false,
        fraction: false,
        string: true,
        array: false,
        object: false,
    };

    fn of<'d>(api: &Api<'d>, schemas: impl IntoIterator<Item = &'d Value>) -> Self {
        let parts = api.flatten(schemas, &COMBINATORS);
        let has = |name: &str, is_example: fn(&Value) -> bool| {
            parts.iter().any(|part| {
                strings(&part["type"]).any(|it| it == name)
                    || elements(&part["enum"]).iter().chain(part.get("const")).any(is_example)
            })
        };
        let types = Self {
            null: has("null", Value::is_null),
            boolean: has("boolean", Value::is_boolean),
            number: has("number", Value::is_number) || has("integer", Value::is_number),
            fraction: has("number", Value::is_f64),
            string: has("string", Value::is_string),
            array: has("array", Value::is_array) || parts.iter().any(|part| part.get("items").is_some()),
            object: has("object", Value::is_object)
                || parts.iter().any(|part| part.get("properties").is_some()),
        };
        let is_any = !types.has_scalar() && !types.is_composite();
        let null = types.null || parts.iter().any(|part| part["nullable"] == true);
        Self {
            null,
            boolean: types.boolean || is_any,
            number: types.number || is_any,
            fraction: types.fraction || is_any,
            string: types.string || is_any,
            ..types
        }
    }

    fn has_scalar(self) -> bool {
        self.boolean || self.number || self.string
    }

    fn is_composite(self) -> bool {
        self.array || self.object
    }

    /// Without `prefers_typed`, a value that may be a string is one.
    fn convert(self, text: &str, prefers_typed: bool) -> Instance<'_> {
        let types = if self.string && !prefers_typed { Self::STRING } else { self };
        let is_number = types.number && (types.fraction || !text.contains(['.', 'e', 'E']));
        let number = || text.parse::<i64>().map(Number::from).ok().or_else(|| text.parse().ok());
        match text {
            "null" if types.null => Instance::Null,
            "true" | "false" if types.boolean => Instance::Bool(text == "true"),
            _ => is_number
                .then(number)
                .flatten()
                .map_or(Instance::String(Cow::Borrowed(text)), Instance::Number),
        }
    }
}

impl ParameterRule {
    pub fn compile<'d>(
        api: &Api<'d>,
        operation: &Operation<'d>,
        parameter: &Parameter<'d>,
        schemas: &mut Schemas<'_, 'd>,
        findings: &mut Findings,
    ) -> Self {
        let schema = parameter.schema.as_ref();
        let parts = api.flatten(schema.map(|schema| schema.value), &COMBINATORS);
        let below = |keyword: &'static str| parts.iter().filter_map(move |part| part.get(keyword));
        let mut properties: BTreeMap<&str, Vec<&Value>> = BTreeMap::new();
        below("properties")
            .flat_map(members)
            .for_each(|(name, it)| properties.entry(name).or_default().push(it));
        let mut rule = Self {
            name: parameter.name.clone(),
            location: parameter.location,
            position: operation.position(&parameter.name).unwrap_or_default(),
            is_required: parameter.is_required,
            allows_empty: parameter.allows_empty,
            style: parameter.style,
            explode: parameter.explode,
            schema: None,
            types: Types::of(api, parts.iter().copied()),
            item_types: Types::of(api, below("items").chain(below("prefixItems").flat_map(elements))),
            property_types: properties
                .into_iter()
                .map(|(name, all)| (name.to_owned(), Types::of(api, all)))
                .collect(),
            other_property_types: Types::of(api, below("additionalProperties")),
        };
        let others = [&rule.item_types, &rule.other_property_types];
        let is_nested = rule.property_types.values().chain(others).any(|types| types.is_composite())
            || (rule.style == Style::DeepObject && rule.types.array);
        if rule.is_spread()
            && rule.style != Style::DeepObject
            && (rule.property_types.is_empty() || rule.location == Location::Cookie)
        {
            findings.warning(
                &parameter.pointer,
                "An exploded object in a cookie, or without `properties`, is not validated.",
            );
            rule.is_required = false;
        } else if is_nested && rule.style != Style::Json {
            findings.warning(
                &parameter.pointer,
                "The value of a parameter with nested arrays or objects is not validated.",
            );
        } else {
            rule.schema = schema.map(|schema| SchemaId(schemas.add(schema)));
        }
        rule
    }

    /// Its name, if it is a header.
    pub fn header(&self) -> Option<&str> {
        (self.location == Location::Header).then_some(&self.name)
    }

    /// Whether each property of its value has a name of its own in the request.
    fn is_spread(&self) -> bool {
        self.style == Style::DeepObject
            || (matches!(self.style, Style::Form(_)) && self.explode && self.types.object)
    }

    /// Empty if the parameter is valid.
    pub fn check(
        &self,
        request: &Received,
        path_parameters: &[String],
        schemas: &SchemaSet,
    ) -> Vec<InputError> {
        let mut errors = match self.texts(request, path_parameters) {
            Some(texts) => self.errors(&texts, &self.spread(request), schemas),
            None => vec![InputError::new("", "has an invalid percent-encoding, or is not UTF-8")],
        };
        errors.iter_mut().for_each(|error| error.set_parameter(self.location, &self.name));
        errors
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
                let latin1 = |bytes: &[u8]| bytes.iter().copied().map(char::from).collect::<Cow<'_, str>>();
                let values =
                    request.headers().get_all(self.name.as_str()).into_iter().map(|value| value.as_bytes());
                Some(
                    values
                        .map(|bytes| str::from_utf8(bytes).map_or_else(|_| latin1(bytes), Cow::Borrowed))
                        .collect(),
                )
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

    /// The properties that the query has as parameters of their own.
    fn spread(&self, request: &Received) -> Vec<(String, String)> {
        let Some(query) = request.query().filter(|_| self.is_spread()) else { return Vec::new() };
        let property = |(key, value): (String, String)| match self.style {
            Style::DeepObject => {
                Some((key.strip_prefix(&self.name)?.strip_prefix('[')?.strip_suffix(']')?.to_owned(), value))
            }
            _ => self.property_types.contains_key(&key).then_some((key, value)),
        };
        serde_urlencoded::from_str::<Vec<_>>(query)
            .unwrap_or_default()
            .into_iter()
            .filter_map(property)
            .collect()
    }

    /// A value is valid if any of its readings is. Otherwise the errors are those of the first.
    fn errors(
        &self,
        texts: &[Cow<'_, str>],
        spread: &[(String, String)],
        schemas: &SchemaSet,
    ) -> Vec<InputError> {
        if texts.is_empty() && spread.is_empty() {
            return self.is_required.then(|| InputError::new("", "is required")).into_iter().collect();
        }
        let Some(schema) = self.schema.as_ref().filter(|_| !(self.allows_empty && texts == [""])) else {
            return Vec::new();
        };
        if let (Style::Json, [text]) = (self.style, texts) {
            return instance::parse(text.as_bytes(), usize::MAX)
                .map_or_else(|it| vec![it], |it| schemas.errors(schema, it));
        }
        let readings = [true, false].into_iter().flat_map(|prefers_typed| {
            let scalar = self
                .scalar(texts)
                .filter(|_| spread.is_empty())
                .map(|it| self.types.convert(it, prefers_typed));
            [scalar, self.array(texts, prefers_typed), self.object(texts, spread, prefers_typed)]
        });
        let mut first = None;
        for errors in readings.flatten().map(|reading| schemas.errors(schema, reading)) {
            if errors.is_empty() {
                return errors;
            }
            first.get_or_insert(errors);
        }
        first.unwrap_or_else(|| {
            vec![InputError::new("", "is repeated, or is not serialized in its declared style")]
        })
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

    fn scalar<'t>(&self, texts: &'t [Cow<'_, str>]) -> Option<&'t str> {
        let [text] = texts else { return None };
        self.unwrap(text).filter(|text| self.types.has_scalar() || (self.types.null && *text == "null"))
    }

    /// The items of an array, or the keys and values of an object.
    fn split<'t>(&self, texts: &'t [Cow<'_, str>]) -> Option<Vec<&'t str>> {
        let list = |text: &'t str, delimiter: char| text.split(delimiter).filter(move |_| !text.is_empty());
        Some(match (self.style, self.explode, texts) {
            (Style::Form(_), true, [_, ..]) => texts.iter().map(AsRef::as_ref).collect(),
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

    fn array<'t>(&self, texts: &'t [Cow<'_, str>], prefers_typed: bool) -> Option<Instance<'t>> {
        let item = |text: &'t str| match (self.style, self.explode) {
            (Style::Matrix, true) => text.strip_prefix(&self.name)?.strip_prefix('='),
            _ => Some(text),
        };
        let items = self.types.array.then(|| self.split(texts))??.into_iter();
        items
            .map(|text| Some(self.item_types.convert(item(text)?, prefers_typed)))
            .collect::<Option<_>>()
            .map(Instance::Array)
    }

    fn object<'t>(
        &self,
        texts: &'t [Cow<'_, str>],
        spread: &'t [(String, String)],
        prefers_typed: bool,
    ) -> Option<Instance<'t>> {
        let member = |(key, text): (&'t str, &'t str)| -> Member<'t> {
            let types = self.property_types.get(key).unwrap_or(&self.other_property_types);
            (Cow::Borrowed(key), types.convert(text, prefers_typed))
        };
        let pairs: Option<Vec<(&str, &str)>> = match (self.types.object, self.is_spread(), self.explode) {
            (false, ..) => None,
            (_, true, _) => {
                (!spread.is_empty()).then(|| spread.iter().map(|(key, text)| (&**key, &**text)).collect())
            }
            (_, _, true) => self.split(texts)?.into_iter().map(|pair| pair.split_once('=')).collect(),
            (_, _, false) => {
                self.split(texts)?.chunks(2).map(|pair| Some((pair[0], *pair.get(1)?))).collect()
            }
        };
        Instance::object(pairs?.into_iter().map(member).collect()).ok()
    }
}
