//! Reads a document and the local files that it refers to, and merges them into one JSON value.
//!
//! What a reference to another file points to becomes a component. Where OpenAPI has no component of that
//! kind, it replaces the reference. Nothing is ever fetched. In the result, every reference is a JSON
//! pointer, and Swagger 2.0 has become OpenAPI 3.0.

mod identifiers;
mod swagger;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Component, Path, PathBuf};

use config::contract::{Contract, escape};
use config::diagnostic::{Diagnostic, Position, Severity, render};
use config::yaml::{self, Node, quote};
use serde_json::{Map, Value};

use self::identifiers::Identifiers;
use super::key_order::KeyOrder;
use super::structure::Kind;
use super::structure::Slot::{self, One};
use super::{Finding, Findings, ancestors, decode, elements, members, remove};

const FILES_MAX: usize = 10_000;
/// Bounds the nesting of objects, and the length of a chain of references that are replaced.
const DEPTH_MAX: usize = 48;
/// Bounds the values that references copy.
const COPIED_VALUES_MAX: usize = 2_000_000;

/// A self-contained document, and the files that it was read from.
#[derive(Debug, Default)]
pub struct Bundle {
    /// `Null` if the first file cannot be parsed.
    pub document: Value,
    files: Vec<File>,
    /// For each copied value, by its pointer in `document`: its file, and its pointer there.
    origins: BTreeMap<String, (usize, String)>,
}

#[derive(Debug)]
struct File {
    path: PathBuf,
    text: String,
    syntax_error: Option<Diagnostic>,
}

impl File {
    fn render(&self, diagnostics: &[Diagnostic]) -> String {
        render(&self.path.display().to_string(), &self.text, diagnostics)
    }

    /// Each finding comes with its pointer in this file.
    fn render_findings(&self, severity: Severity, findings: &[(String, &Finding)]) -> String {
        let tree = yaml::read_with_extensions(&self.text).ok();
        let diagnostic = |(pointer, finding): &(String, &Finding)| {
            let position = tree.as_ref().map_or(Position::START, |tree| position(tree, pointer));
            let message = match finding.repeats {
                0 => finding.message.clone(),
                repeats => format!("{} ({} places)", finding.message, repeats + 1),
            };
            Diagnostic { severity, ..Diagnostic::error(position, "", message, "") }
        };

        let mut diagnostics: Vec<Diagnostic> = findings.iter().map(diagnostic).collect();
        diagnostics.sort_by_key(|diagnostic| (diagnostic.line, diagnostic.column));
        self.render(&diagnostics)
    }
}

impl Bundle {
    /// Reads the document at `path`, in YAML or JSON. `read` returns the contents of a file.
    ///
    /// # Errors
    /// If `path` itself cannot be read. All other errors are added to `findings`.
    pub fn read(
        path: &Path,
        read: &dyn Fn(&Path) -> io::Result<String>,
        findings: &mut Findings,
    ) -> io::Result<Self> {
        let mut bundler = Bundler {
            bundle: Self::default(),
            read,
            findings,
            values: Vec::new(),
            identifiers: Vec::new(),
            is_swagger: false,
            indexes: BTreeMap::new(),
            references: BTreeMap::new(),
            names: BTreeSet::new(),
            pending: Vec::new(),
            copied_values: 0,
            read_bytes: 0,
        };
        bundler.load(path.to_owned())?;
        let Some(mut document) = bundler.values[0].clone() else {
            bundler.findings.error("", "the document cannot be parsed");
            return Ok(bundler.bundle);
        };

        bundler.is_swagger = swagger::is_swagger(&document);
        if bundler.is_swagger {
            // The definitions become components. Parameters and responses are copied to where they are used.
            let definitions = remove(&mut document, "definitions");
            remove(&mut document, "parameters");
            remove(&mut document, "responses");
            for (name, _) in members(&definitions.unwrap_or_default()) {
                bundler.import(Kind::Schema, 0, format!("/definitions/{}", escape(name)));
            }
        }

        bundler.walk(&mut document, One(Kind::Document), 0, "", 0);
        while let Some(Import { kind, section, name, file, fragment }) = bundler.pending.pop() {
            let pointer = format!("/components/{section}/{name}");
            let Some(mut value) = bundler.copy(file, fragment, &pointer) else { continue };
            bundler.walk(&mut value, One(kind), file, &pointer, 0);
            *entry(entry(entry(&mut document, "components"), section), &name) = value;
        }

        let mut bundle = bundler.bundle;
        if bundler.is_swagger {
            let moves =
                swagger::convert(&mut document).into_iter().map(|(new, old)| (new, bundle.origin(&old)));
            let mut origins = BTreeMap::from_iter(moves);
            bundle.origins.append(&mut origins);
        }
        Ok(Self { document, ..bundle })
    }

    /// The document as JSON, with its keys in the order of the files.
    pub fn ordered_json(&self) -> String {
        let mut files: Vec<KeyOrder> = self.files.iter().map(|file| KeyOrder::read(&file.text)).collect();
        let mut order = files.first().cloned().unwrap_or_default();
        if order.rename("swagger", "openapi") {
            *order.at("/components/schemas") = std::mem::take(order.at("/definitions"));
        }
        for (pointer, (file, source)) in &self.origins {
            *order.at(pointer) = files[*file].at(source).clone();
        }
        order.write(&self.document)
    }

    pub fn files(&self) -> impl Iterator<Item = &Path> {
        self.files.iter().map(|file| file.path.as_path())
    }

    /// Renders findings with file, line and column. Syntax errors take their place, because they may be the
    /// cause.
    pub fn render(&self, severity: Severity, findings: &[Finding]) -> String {
        if self.files.iter().any(|file| file.syntax_error.is_some()) {
            return self.files.iter().map(|file| file.render(file.syntax_error.as_slice())).collect();
        }

        let mut by_file: BTreeMap<usize, Vec<(String, &Finding)>> = BTreeMap::new();
        for finding in findings {
            let (file, pointer) = self.origin(&finding.pointer);
            by_file.entry(file).or_default().push((pointer, finding));
        }
        by_file
            .into_iter()
            .map(|(index, findings)| self.files[index].render_findings(severity, &findings))
            .collect()
    }

    fn origin(&self, pointer: &str) -> (usize, String) {
        let copied = ancestors(pointer).find_map(|ancestor| {
            let (file, start) = self.origins.get(ancestor)?;
            Some((*file, format!("{start}{}", &pointer[ancestor.len()..])))
        });
        copied.unwrap_or((0, pointer.to_owned()))
    }
}

/// The position of the value at `pointer`, or of its closest ancestor. For a list or a map, that of its key.
fn position(tree: &Node, pointer: &str) -> Position {
    let mut node = tree;
    let mut position = tree.position;
    for segment in pointer.split('/').skip(1) {
        let Some((key_position, next)) = child_node(node, segment) else { break };
        node = next;
        let is_collection = matches!(node.value, yaml::Value::Map(_) | yaml::Value::List(_));
        position = if is_collection { key_position } else { node.position };
    }
    position
}

/// The member or item that a segment of a pointer names, with the position at which its entry starts.
fn child_node<'n>(node: &'n Node, segment: &str) -> Option<(Position, &'n Node)> {
    match &node.value {
        yaml::Value::Map(entries) => {
            let (key, member) = entries.iter().find(|(key, _)| escape(&key.text) == segment)?;
            Some((key.position, member))
        }
        yaml::Value::List(items) => {
            let item = items.get(segment.parse::<usize>().ok()?)?;
            Some((item.position, item))
        }
        _ => None,
    }
}

/// The member `key` of `object`, which is created if necessary.
pub(super) fn entry<'v>(object: &'v mut Value, key: &str) -> &'v mut Value {
    if !object.is_object() {
        *object = Value::Object(Map::new());
    }
    &mut object[key]
}

/// The JSON parser is several times faster, and only the YAML parser knows positions.
fn parse(text: &str) -> Result<Value, Diagnostic> {
    config::json::parse(text.as_bytes()).or_else(|_| to_json(yaml::read_with_extensions(text)?))
}

fn to_json(node: Node) -> Result<Value, Diagnostic> {
    Ok(match node.value {
        yaml::Value::Null => Value::Null,
        yaml::Value::Bool(value) => value.into(),
        yaml::Value::Integer(value) => {
            serde_json::Number::from_i128(value).map_or_else(|| (value as f64).into(), Value::Number)
        }
        yaml::Value::Float(value) => value.into(),
        yaml::Value::Text(text) => text.into(),
        yaml::Value::List(items) => Value::Array(items.into_iter().map(to_json).collect::<Result<_, _>>()?),
        yaml::Value::Map(entries) => {
            let mut map = Map::new();
            for (key, node) in entries {
                if map.contains_key(&key.text) {
                    let found = format!("a duplicate {}", quote(&key.text));
                    return Err(Diagnostic::error(key.position, "", found, "each key once"));
                }
                map.insert(key.text, to_json(node)?);
            }
            Value::Object(map)
        }
    })
}

/// A value that is yet to be copied into `components`.
struct Import {
    kind: Kind,
    section: &'static str,
    name: String,
    file: usize,
    fragment: String,
}

struct Bundler<'a> {
    bundle: Bundle,
    read: &'a dyn Fn(&Path) -> io::Result<String>,
    findings: &'a mut Findings,
    /// The contents of each file. `None`: it has a syntax error.
    values: Vec<Option<Value>>,
    identifiers: Vec<Identifiers>,
    is_swagger: bool,
    /// By normalized path.
    indexes: BTreeMap<PathBuf, usize>,
    /// The new reference to each imported value.
    references: BTreeMap<(usize, String), String>,
    /// The names of imported components.
    names: BTreeSet<String>,
    pending: Vec<Import>,
    copied_values: usize,
    read_bytes: usize,
}

impl Bundler<'_> {
    fn load(&mut self, path: PathBuf) -> io::Result<usize> {
        let path = normalize(&path);
        if let Some(index) = self.indexes.get(&path) {
            return Ok(*index);
        }
        if self.values.len() >= FILES_MAX || self.read_bytes > 2 * Contract::BYTES_MAX {
            let mebibytes = (2 * Contract::BYTES_MAX) >> 20;
            return Err(io::Error::other(format!(
                "a contract may have {FILES_MAX} files with {mebibytes} MiB in total"
            )));
        }

        let text = (self.read)(&path)?;
        self.read_bytes += text.len();
        let parsed = parse(&text);
        self.identifiers.push(parsed.as_ref().map_or_default(|value| Identifiers::of(value, &text)));
        self.indexes.insert(path.clone(), self.values.len());
        self.bundle.files.push(File { path, text, syntax_error: parsed.as_ref().err().cloned() });
        self.values.push(parsed.ok());
        Ok(self.values.len() - 1)
    }

    /// Rewrites the references in `value`, which comes from `file` and is at `pointer` in the bundle.
    fn walk(&mut self, value: &mut Value, slot: Slot, file: usize, pointer: &str, depth: usize) {
        if depth > DEPTH_MAX {
            let expected = format!("at most {DEPTH_MAX} levels");
            return self
                .findings
                .error(pointer, format!("found cyclic references or deep nesting, expected {expected}"));
        }

        let is_schema = matches!(slot, One(Kind::Schema));
        if let Some(reference) = value.get("$ref").and_then(Value::as_str)
            && let Some((target, fragment)) =
                self.resolve(file, reference, &format!("{pointer}/$ref"), is_schema)
        {
            match slot {
                One(kind) if is_schema || (kind.section().is_some() && !self.is_swagger) => {
                    value["$ref"] = self.import(kind, target, fragment).into()
                }
                // There is no component for the target, so a copy replaces the reference. The keys beside
                // `$ref` override those of the copy.
                _ => {
                    let Some(mut copy) = self.copy(target, fragment, pointer) else { return };
                    self.walk(&mut copy, slot, target, pointer, depth + 1);
                    if let (Value::Object(own), Value::Object(mut copy)) = (&mut *value, copy) {
                        own.remove("$ref");
                        let mut siblings = Value::Object(std::mem::take(own));
                        self.walk(&mut siblings, slot, file, pointer, depth + 1);
                        copy.extend(siblings.as_object_mut().map_or_default(std::mem::take));
                        *own = copy;
                    }
                    return;
                }
            }
        }

        if is_schema && self.is_swagger {
            swagger::convert_schema(value);
        }
        if is_schema && let Some(Value::Object(discriminator)) = value.get_mut("discriminator") {
            self.import_mappings(discriminator, file, pointer);
        }

        let children: Vec<(String, &mut Value)> = match value {
            Value::Object(map) => map.iter_mut().map(|(key, child)| (escape(key), child)).collect(),
            Value::Array(items) => {
                items.iter_mut().enumerate().map(|(index, item)| (index.to_string(), item)).collect()
            }
            _ => return,
        };
        for (key, child) in children {
            if let Some(slot) = slot.child(&key, child) {
                self.walk(child, slot, file, &format!("{pointer}/{key}"), depth + 1);
            }
        }
    }

    /// Rewrites the references among the targets of a discriminator. The other targets are names of schemas.
    fn import_mappings(&mut self, discriminator: &mut Map<String, Value>, file: usize, pointer: &str) {
        let targets = discriminator.iter_mut().flat_map(|(key, value)| match (key.as_str(), value) {
            ("mapping", Value::Object(mapping)) => mapping.values_mut().collect(),
            ("defaultMapping", target) => vec![target],
            _ => Vec::new(),
        });

        for target in targets {
            let Some(reference) = target.as_str() else { continue };
            let is_reference =
                ["#", "/", ".yaml", ".yml", ".json"].iter().any(|part| reference.contains(part));
            let is_bundled = file == 0 && reference.starts_with("#/components/");
            if !is_reference || is_bundled {
                continue;
            }

            if let Some((file, fragment)) = self.resolve(file, reference, pointer, true) {
                *target = self.import(Kind::Schema, file, fragment).into();
            }
        }
    }

    /// The file and the pointer that the reference at `at` names. If there are none, that is a warning for a
    /// schema, and otherwise an error. A file that cannot be read is always an error.
    fn resolve(
        &mut self,
        from: usize,
        reference: &str,
        at: &str,
        is_schema: bool,
    ) -> Option<(usize, String)> {
        let (path, fragment) = reference.split_once('#').unwrap_or((reference, ""));
        let fragment = decode(fragment).into_owned();
        let identified = self.identifiers[from].resolve(&self.bundle.origin(at).1, path, &fragment);
        if let Some(pointer) = identified.filter(|pointer| self.defines(from, pointer)) {
            return Some((from, pointer));
        }

        let expected = if path.contains(':') || path.starts_with('/') {
            "a relative path to a local file. References are never fetched"
        } else {
            let folder = self.bundle.files[from].path.parent().unwrap_or(Path::new(""));
            let loaded = if path.is_empty() { Ok(from) } else { self.load(folder.join(&*decode(path))) };
            let file = match loaded {
                Ok(file) => file,
                Err(error) => {
                    // Early Swagger tools refer to a schema by its bare name.
                    if is_schema && let Some(pointer) = self.schema_named(from, reference) {
                        return Some((from, pointer));
                    }
                    self.findings.error(at, format!("cannot read {path:?}: {error}"));
                    return None;
                }
            };

            let pointer = self.identifiers[file].resolve("", "", &fragment).unwrap_or(fragment);
            if self.defines(file, &pointer) {
                return Some((file, pointer));
            }
            if self.values[file].is_none() {
                self.findings.error(at, format!("{path:?} cannot be parsed"));
            }
            "a JSON pointer to an existing definition"
        };

        if is_schema {
            self.findings.dangling(at, &reference.into());
        } else {
            self.findings.error(at, format!("found the reference {reference:?}, expected {expected}"));
        }
        None
    }

    /// The pointer of the schema that `file` defines under `name`.
    fn schema_named(&self, file: usize, name: &str) -> Option<String> {
        let pointers =
            ["/definitions", "/components/schemas"].map(|section| format!("{section}/{}", escape(name)));
        pointers.into_iter().find(|pointer| self.defines(file, pointer))
    }

    fn defines(&self, file: usize, pointer: &str) -> bool {
        let target = self.values[file].as_ref().and_then(|value| value.pointer(pointer));
        matches!(target, Some(Value::Object(_) | Value::Array(_) | Value::Bool(_)))
    }

    /// The reference to a value within the bundle.
    fn import(&mut self, kind: Kind, file: usize, fragment: String) -> String {
        if file == 0
            && (fragment.starts_with("/components/") || (fragment.starts_with("/paths/") && !self.is_swagger))
        {
            return format!("#{}", fragment.replace('%', "%25").replace('{', "%7B").replace('}', "%7D"));
        }
        if let Some(known) = self.references.get(&(file, fragment.clone())) {
            return known.clone();
        }

        let section = kind.section().unwrap_or("schemas");
        let stem = self.bundle.files[file].path.file_stem().unwrap_or_default().to_string_lossy();
        let wanted = fragment.rsplit('/').next().filter(|last| !last.is_empty()).unwrap_or(&stem);
        let mut name = wanted.replace(|c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c), "_");
        let own = self.values[0].as_ref().map_or(&Value::Null, |root| &root["components"][section]);
        while own.get(&name).is_some() || self.names.contains(&name) {
            name += &format!("_{}", self.names.len());
        }

        self.names.insert(name.clone());
        let reference = format!("#/components/{section}/{name}");
        self.references.insert((file, fragment.clone()), reference.clone());
        self.pending.push(Import { kind, section, name, file, fragment });
        reference
    }

    /// A copy of a resolved value, for the place `pointer`.
    fn copy(&mut self, file: usize, fragment: String, pointer: &str) -> Option<Value> {
        fn count(value: &Value) -> usize {
            1 + members(value).map(|(_, value)| value).chain(elements(value)).map(count).sum::<usize>()
                + value.as_str().map_or(0, |text| text.len() / 32)
        }
        if self.copied_values > COPIED_VALUES_MAX {
            self.findings.error("", format!("references expand to more than {COPIED_VALUES_MAX} values"));
            return None;
        }

        let value = self.values[file].as_ref()?.pointer(&fragment)?;
        self.copied_values += count(value);
        let copy = value.clone();
        self.bundle.origins.insert(pointer.to_owned(), (file, fragment));
        Some(copy)
    }
}

/// Removes `.` and `..` as in a URL, so that each file has one name.
fn normalize(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for component in path.components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir if normal.file_name().is_some() => drop(normal.pop()),
            component => normal.push(component),
        }
    }
    normal
}
