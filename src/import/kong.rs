//! Converts Kong's declarative configuration, as decK writes it.
//!
//! Each Kong route becomes a `Draft`, to which its service and plugins add their settings. Whatever cannot be
//! added is recorded as a blocker, and a route with a blocker responds with 503. It keeps its match, so that
//! its requests do not reach a more open route.

mod access;
mod anonymous;
mod consumers;
mod entities;
mod forwarding_headers;
mod limits;
mod matching;
mod paths;
mod plugins;
mod routes;
mod transformers;
mod upstreams;

use std::collections::BTreeMap;

use serde_json::{Value, json};

pub use self::consumers::ImportedKey;
use self::consumers::{Consumer, scope_of};
use self::entities::Entities;
use crate::names::UniqueNames;
use crate::source::{Item, Result};
use crate::{Imported, Note, SourceFile, output};

const DEFAULT_WORKSPACE: &str = "default";

/// Returns the configuration, and the API keys, which the cluster stores separately. A file that names its
/// workspace is [isolated](import_isolated).
///
/// # Errors
/// If a value has the wrong type, or refers to an entity that is not in the file.
pub fn import(file: &SourceFile) -> Result<(Imported, Vec<ImportedKey>)> {
    if file.root().get("_workspace").is_set() { import_isolated(file) } else { convert(file, None) }
}

/// Like [`import`], but the keys get a scope that names the file's workspace, and the routes require it. Kong
/// accepts a key only in its own workspace, whereas a cluster has one set of keys.
///
/// # Errors
/// See [`import`].
pub fn import_isolated(file: &SourceFile) -> Result<(Imported, Vec<ImportedKey>)> {
    let workspace = file.root().get("_workspace").text()?.unwrap_or(DEFAULT_WORKSPACE);
    // No scope of an ACL group has a `!` in the middle.
    convert(file, Some(format!("workspace!{}", scope_of(workspace))))
}

fn convert(file: &SourceFile, workspace_scope: Option<String>) -> Result<(Imported, Vec<ImportedKey>)> {
    let root = file.root();
    let mut warnings = Vec::new();
    let entities = Entities::read(&root, &mut warnings)?;
    let mut converter = Converter {
        entities: &entities,
        workspace_scope,
        consumers: Vec::new(),
        document: json!({}),
        names: BTreeMap::new(),
        assigned: BTreeMap::new(),
        warnings,
    };
    converter.read_consumers()?;
    converter.convert_routes()?;
    let keys = converter.consumers.into_iter().flat_map(Consumer::into_keys).collect();
    Ok((output::finish(&root, &converter.document, converter.warnings)?, keys))
}

struct Converter<'a> {
    entities: &'a Entities<'a>,
    /// The scope that every key has, and that every route with key-auth requires.
    workspace_scope: Option<String>,
    /// In the order of `entities.consumers`.
    consumers: Vec<Consumer<'a>>,
    document: Value,
    /// By section.
    names: BTreeMap<&'static str, UniqueNames>,
    /// By section, number of the source entity, and wanted name.
    assigned: BTreeMap<(&'static str, usize, String), String>,
    warnings: Vec<Note>,
}

/// The settings of a Kong route, apart from its paths.
#[derive(Default)]
struct Draft {
    route: Value,
    blockers: Vec<Note>,
}

impl Converter<'_> {
    fn warn(&mut self, item: &Item<'_>, message: impl Into<String>) {
        self.warnings.push(item.note(message));
    }

    fn name(&mut self, section: &'static str, wanted: &str) -> String {
        self.names.entry(section).or_default().take(wanted)
    }

    /// Adds an entry to a section, once for each `entity` and `wanted` name. Returns its name, or why it is
    /// invalid.
    fn define(
        &mut self,
        section: &'static str,
        entity: usize,
        wanted: &str,
        source: &Item<'_>,
        entry: Value,
    ) -> Result<String> {
        let identity = (section, entity, wanted.to_owned());
        if let Some(name) = self.assigned.get(&identity) {
            return Ok(name.clone());
        }
        output::validate(source, json!({section: {UniqueNames::default().take(wanted): entry}}))?;
        let name = self.name(section, wanted);
        self.document[section][&name] = entry;
        self.assigned.insert(identity, name.clone());
        Ok(name)
    }
}

impl Draft {
    fn block(&mut self, item: &Item<'_>, reason: impl Into<String>) {
        self.blockers.push(item.note(reason));
    }

    /// Any setting of `item` other than the `known` ones closes the route.
    fn block_others(&mut self, item: &Item<'_>, known: &str) -> Result<()> {
        self.blockers.extend(item.unconverted(&format!("{known} {}", entities::METADATA))?);
        Ok(())
    }

    fn or_block<T>(&mut self, result: Result<T>) -> Option<T> {
        result.map_err(|reason| self.blockers.push(reason)).ok()
    }
}
