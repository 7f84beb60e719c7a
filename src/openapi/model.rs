//! The operations of a bundled document, with their references resolved and their defaults filled in.

mod body;
mod multi_segment;
mod resource_name;
mod security;
mod template;

use config::contract::Location;
use config::reader::nearest;
use config::yaml::quote;
use serde_json::Value;

pub use self::body::Body;
pub use self::resource_name::ResourceName;
pub use self::security::{Credential, Requirement, Scheme};
use self::template::{PATH_BYTES_MAX, is_template};
use super::{Findings, Located, decode, elements, members};

pub(super) const METHODS: [&str; 9] =
    ["get", "put", "post", "delete", "options", "head", "patch", "trace", "query"];
const PATH_KEYS: &str = "summary description servers parameters";
const OPERATION_KEYS: &str = "tags summary description externalDocs operationId parameters requestBody \
    responses callbacks deprecated security servers";
/// The longest chain of references.
const HOPS_MAX: usize = 32;
/// The most schemas that [`Api::flatten`] returns.
const PARTS_MAX: usize = 256;
const ID_BYTES_MAX: usize = 256;

#[derive(Debug)]
pub struct Api<'d> {
    pub document: &'d Value,
    /// Whether the schemas are those of OpenAPI 3.0, and not JSON Schema 2020-12.
    pub(super) is_3_0: bool,
    pub operations: Vec<Operation<'d>>,
}

#[derive(Debug)]
pub struct Operation<'d> {
    /// The `operationId`, or else the method and the path.
    pub id: String,
    /// In upper case.
    pub method: String,
    /// Its key in `paths`, without the base path.
    pub path: &'d str,
    /// One for each path parameter, in order. `None`: an ordinary parameter.
    pub resource_names: Vec<Option<ResourceName>>,
    /// Which `{}` of [`Self::template_shape`] spans segments.
    pub multi_segment: Option<usize>,
    pub parameters: Vec<Parameter<'d>>,
    pub body: Body<'d>,
    /// A caller must meet one of them. Never empty.
    pub security: Vec<Requirement>,
    pub at: Located<'d>,
}

#[derive(Debug)]
pub struct Parameter<'d> {
    /// In lower case for a header.
    pub name: String,
    pub location: Location,
    pub is_required: bool,
    pub allows_empty: bool,
    pub style: Style,
    pub explode: bool,
    /// `x-multi-segment`, which GitHub's document uses.
    is_multi_segment: bool,
    pub schema: Option<Located<'d>>,
    pub pointer: String,
}

/// How a parameter is serialized.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    Simple,
    Label,
    Matrix,
    /// `form`, `spaceDelimited` or `pipeDelimited`, with the delimiter.
    Form(char),
    DeepObject,
    /// `content` with a JSON media type.
    Json,
}

impl Style {
    /// `None`: the location has no such style.
    fn of(location: Location, name: Option<&str>) -> Option<Self> {
        Some(match (location, name) {
            (Location::Path | Location::Header, None | Some("simple")) => Self::Simple,
            (Location::Path, Some("label")) => Self::Label,
            (Location::Path, Some("matrix")) => Self::Matrix,
            (Location::Query | Location::Cookie, None | Some("form"))
            | (Location::Cookie, Some("cookie")) => Self::Form(','),
            (Location::Query, Some("spaceDelimited")) => Self::Form(' '),
            (Location::Query, Some("pipeDelimited")) => Self::Form('|'),
            (Location::Query, Some("deepObject")) => Self::DeepObject,
            _ => return None,
        })
    }
}

impl<'d> Api<'d> {
    /// Reads the valid operations, and reports the rest.
    pub fn read(document: &'d Value, findings: &mut Findings) -> Self {
        let root = Located { value: document, pointer: String::new() };
        let version = document["openapi"].to_string();
        let version: Vec<&str> = version.trim_matches('"').split('.').take(2).collect();
        let mut api = Self { document, is_3_0: version == ["3", "0"], operations: Vec::new() };
        if !matches!(version[..], ["3", "0" | "1" | "2"]) {
            match root.get("openapi").or_else(|| root.get("swagger")) {
                Some(version) => findings.expected(&version, "Swagger 2.0, or OpenAPI 3.0, 3.1 or 3.2"),
                None => findings.error("", "found no key `openapi`, expected an OpenAPI document"),
            }
            return api;
        }

        for (path, item) in findings.entries(root.get("paths")) {
            if path.starts_with("x-") {
                continue;
            }
            if !is_template(path) {
                let expected = format!("a path of up to {PATH_BYTES_MAX} bytes, such as /orders/{{id}}");
                findings.error(&item.pointer, format!("found {}, expected {expected}", quote(path)));
                continue;
            }
            api.add_path_item(&root, path, &item, findings);
        }

        if api.operations.is_empty() {
            findings.warning("/paths", "The document has no operations, so no request matches it.");
        }
        api
    }

    fn add_path_item(
        &mut self,
        root: &Located<'d>,
        path: &'d str,
        item: &Located<'d>,
        findings: &mut Findings,
    ) {
        if item.value.is_null() {
            return;
        }

        for (key, at) in findings.entries(Some(item.clone())) {
            if METHODS.contains(&key) {
                let operation = self.operation(root, path, item, key, at, findings);
                self.operations.push(operation);
            } else if key == "additionalOperations" {
                for (method, at) in findings.entries(Some(at)) {
                    let operation = self.operation(root, path, item, method, at, findings);
                    self.operations.push(operation);
                }
            } else if !key.starts_with("x-") && !PATH_KEYS.split(' ').any(|known| known == key) {
                findings.tolerated(
                    &at.pointer,
                    unknown_key(key, METHODS.into_iter().chain(PATH_KEYS.split(' '))),
                );
            }
        }
    }

    fn operation(
        &self,
        root: &Located<'d>,
        path: &'d str,
        item: &Located<'d>,
        method: &str,
        at: Located<'d>,
        findings: &mut Findings,
    ) -> Operation<'d> {
        for (key, value) in findings.entries(Some(at.clone())) {
            if !key.starts_with("x-") && !OPERATION_KEYS.split(' ').any(|known| known == key) {
                findings.warning(&value.pointer, unknown_key(key, OPERATION_KEYS.split(' ')));
            }
        }
        if let Some(servers) = at.get("servers").or_else(|| item.get("servers")) {
            findings.warning(&servers.pointer, "The `servers` of paths and operations are ignored.");
        }

        let method = method.to_ascii_uppercase();
        let mut id = format!("{method} {path}");
        if let Some(own) = at.get("operationId") {
            match own.value.as_str().filter(|id| id.len() <= ID_BYTES_MAX && !id.contains(char::is_control)) {
                Some("") => {}
                Some(own) => own.clone_into(&mut id),
                None => findings.expected(&own, &format!("a string of up to {ID_BYTES_MAX} bytes")),
            }
        }

        // The operation's parameters come first, because they override those of its path.
        let mut parameters: Vec<Parameter<'d>> = Vec::new();
        for declared in
            [findings.items(at.get("parameters")), findings.items(item.get("parameters"))].concat()
        {
            let Some(new) = self.parameter(declared, findings) else { continue };
            if new.location == Location::Path && template::position(path, &new.name).is_none() {
                findings.warning(&new.pointer, "A path parameter that is not part of its path is ignored.");
            } else if !parameters
                .iter()
                .any(|known| (known.location, &known.name) == (new.location, &new.name))
            {
                parameters.push(new);
            }
        }

        let body = at.get("requestBody").and_then(|body| self.resolve(body, findings));
        let body = body.map_or_default(|body| Body::read(&body, findings));
        let security = findings.items(at.get("security").or_else(|| root.get("security")));
        let mut security: Vec<_> =
            security.into_iter().map(|listed| self.requirement(listed, findings)).collect();
        if security.is_empty() {
            security.push(Requirement::default());
        }

        let mut operation = Operation {
            id,
            method,
            path,
            resource_names: Vec::new(),
            multi_segment: None,
            parameters,
            body,
            security,
            at,
        };
        self.find_multi_segment(&mut operation, &item.pointer, findings);
        operation
    }

    fn parameter(&self, at: Located<'d>, findings: &mut Findings) -> Option<Parameter<'d>> {
        let at = self.resolve(at, findings)?;
        let location = Location::ALL.into_iter().find(|location| at.value["in"] == location.as_str());
        let Some((name, location)) = at.value["name"].as_str().zip(location) else {
            let message = "A parameter is validated only if it has a `name`, and `in` is path, query, \
                header or cookie.";
            findings.tolerated(&at.pointer, message);
            return None;
        };

        let name = if location == Location::Header { name.to_ascii_lowercase() } else { name.to_owned() };
        if location == Location::Header
            && matches!(name.as_str(), "accept" | "content-type" | "authorization")
        {
            return None;
        }

        let Some(mut style) = Style::of(location, at.value["style"].as_str()) else {
            let message = format!(
                "A {} parameter with the style {} is not validated.",
                location.as_str(),
                at.value["style"]
            );
            findings.tolerated(&at.pointer, message);
            return None;
        };
        let explode = flag(at.get("explode"), findings).unwrap_or(style == Style::Form(','));

        let mut schema = at.get("schema");
        for (media_type, content) in findings.entries(at.get("content")) {
            if Body::is_json(&Body::essence(media_type)) {
                style = Style::Json;
                schema = Body::schema(&content);
            }
        }
        if schema.is_none() {
            findings.warning(
                &at.pointer,
                "The value of a parameter without `schema` or JSON `content` is not validated.",
            );
        }

        Some(Parameter {
            name,
            location,
            is_required: flag(at.get("required"), findings).unwrap_or(false) || location == Location::Path,
            allows_empty: flag(at.get("allowEmptyValue"), findings).unwrap_or(false),
            style,
            explode,
            is_multi_segment: location == Location::Path && at.value["x-multi-segment"] == true,
            schema,
            pointer: at.pointer,
        })
    }

    /// What the `$ref` of `value` points to.
    pub(super) fn target(&self, value: &Value) -> Option<Located<'d>> {
        let pointer = decode(value.get("$ref")?.as_str()?.strip_prefix('#')?).into_owned();
        Some(Located { value: self.document.pointer(&pointer)?, pointer })
    }

    /// The end of a chain of references. Reports a chain without one.
    pub(super) fn resolve(&self, start: Located<'d>, findings: &mut Findings) -> Option<Located<'d>> {
        let chain = std::iter::successors(Some(start.clone()), |at| self.target(at.value));
        let end = chain.take(HOPS_MAX).find(|at| at.value.get("$ref").is_none());
        if end.is_none() {
            let message =
                format!("the reference is cyclic, or does not reach a definition in {HOPS_MAX} steps");
            findings.error(&format!("{}/$ref", start.pointer), message);
        }
        end
    }

    /// As [`Self::resolve`], with `Null` for a chain without an end.
    pub(super) fn follow(&self, value: &'d Value) -> &'d Value {
        let end = self.resolve(Located { value, pointer: String::new() }, &mut Findings::default());
        end.map_or(&Value::Null, |end| end.value)
    }

    /// `schemas`, and all that they include through `$ref` and through the lists of `keywords`, such as
    /// `allOf`.
    pub fn flatten(&self, schemas: impl IntoIterator<Item = &'d Value>, keywords: &[&str]) -> Vec<&'d Value> {
        let mut parts: Vec<&Value> = schemas.into_iter().collect();
        let mut visited = 0;
        while let Some(part) = parts.get(visited).copied() {
            visited += 1;
            let listed = keywords.iter().flat_map(|keyword| elements(&part[keyword]));
            for next in self.target(part).map(|target| target.value).into_iter().chain(listed) {
                if parts.len() < PARTS_MAX && !parts.iter().any(|known| std::ptr::eq(*known, next)) {
                    parts.push(next);
                }
            }
        }
        parts
    }

    /// Whether a schema, or one that it extends, sets a keyword such as `readOnly`.
    pub(super) fn is_marked(&self, schema: &'d Value, keyword: &str) -> bool {
        self.flatten([schema], &["allOf"]).iter().any(|part| part[keyword] == true)
    }

    /// The URLs of `servers` with the defaults of their variables, each split into origin and path. A
    /// relative URL has no origin.
    pub fn servers(&self) -> Vec<(String, String)> {
        let split = |server: &Value| {
            let mut url = server["url"].as_str()?.to_owned();
            for (name, variable) in members(&server["variables"]) {
                let default = variable["default"]
                    .as_str()
                    .map_or_else(|| variable["default"].to_string(), str::to_owned);
                url = url.replace(&format!("{{{name}}}"), &default);
            }
            let host = url.find("//").map_or(0, |slashes| slashes + 2);
            let path = url[host..].find('/').map_or(url.len(), |slash| host + slash);
            let (origin, path) = url.split_at(path);
            Some((origin.to_owned(), path.trim_end_matches('/').to_owned()))
        };
        elements(&self.document["servers"]).iter().filter_map(split).collect()
    }

    /// The path of the first server, without a trailing slash.
    pub fn base(&self) -> String {
        self.servers().into_iter().next().unwrap_or_default().1
    }
}

/// An optional boolean, which may be quoted.
fn flag(at: Option<Located<'_>>, findings: &mut Findings) -> Option<bool> {
    let at = at?;
    let flag = at.value.as_bool().or_else(|| at.value.as_str()?.parse().ok());
    if flag.is_none() {
        findings.tolerated(&at.pointer, "A flag that is neither true nor false is ignored.");
    }
    flag
}

fn unknown_key<'k>(key: &str, known: impl Iterator<Item = &'k str>) -> String {
    let help = nearest(key, known).map_or_default(|help| format!("; {help}"));
    format!("found the unknown key {}{help}", quote(key))
}
