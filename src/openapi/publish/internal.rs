//! Finds what the published document must not have: everything with `x-internal`, each mention of it, and
//! what only it uses.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::key_order::KeyOrder;
use crate::schemas::IN_PLACE;
use crate::structure::Slot::{self, Many, One};
use crate::structure::{Kind, operations_of};
use crate::{Api, Findings, Located, ancestors, decode, elements, members, remove, strings, unescape};

/// Bounds the search for a mark through references and wrappers.
const VISITS_MAX: usize = 64;

pub(super) fn remove_internal(document: &mut Value, order: &mut KeyOrder) {
    let mut pointers = Search::run(&Api::read(document, &mut Findings::default()));
    // Children go before their parents, and later items before earlier ones.
    pointers.sort_by(|a, b| (b.len(), b).cmp(&(a.len(), a)));
    pointers.dedup();

    let mut removed = Vec::new();
    for (parent, key) in pointers.iter().filter_map(|pointer| pointer.rsplit_once('/')) {
        match (document.pointer_mut(parent), key.parse::<usize>()) {
            (Some(Value::Array(items)), Ok(index)) if index < items.len() => {
                order.at(parent).remove_item(index);
                removed.push(items.remove(index));
            }
            (Some(object), _) => removed.extend(remove(object, &unescape(key))),
            (None, _) => {}
        }
    }

    remove_orphaned_components(document, &removed);
}

/// Removes the components that only the `removed` values used.
fn remove_orphaned_components(document: &mut Value, removed: &[Value]) {
    let candidates = reachable(document, removed.iter().collect());
    let mut roots: Vec<&Value> =
        members(document).filter(|(key, _)| *key != "components").map(|(_, value)| value).collect();
    for (section, all) in members(&document["components"]) {
        let others =
            members(all).filter(|(name, _)| !candidates.contains(&[section.to_owned(), (*name).to_owned()]));
        roots.extend(others.map(|(_, component)| component));
    }

    for [section, name] in candidates.difference(&reachable(document, roots)) {
        if let Some(all) = document.get_mut("components").and_then(|components| components.get_mut(section)) {
            remove(all, name);
        }
    }
}

/// The section and the name of each component that `pending` refers to, directly or not.
fn reachable<'d>(document: &'d Value, mut pending: Vec<&'d Value>) -> BTreeSet<[String; 2]> {
    let mut found = BTreeSet::new();
    while let Some(value) = pending.pop() {
        pending.extend(members(value).map(|(_, value)| value).chain(elements(value)));
        let Some(reference) = value.as_str().and_then(|text| text.strip_prefix("#/components/")) else {
            continue;
        };
        if let [section, name, ..] = decode(reference).split('/').collect::<Vec<_>>()[..]
            && found.insert([section.to_owned(), name.to_owned()])
        {
            pending.push(&document["components"][section][name]);
        }
    }
    found
}

fn is_marked(value: &Value) -> bool {
    // An object under this key is a header or a property with that name.
    !matches!(value["x-internal"], Value::Null | Value::Bool(false) | Value::Object(_))
}

struct Search<'a, 'd> {
    api: &'a Api<'d>,
    /// The pointers of the values to remove.
    found: Vec<String>,
    internal_properties: BTreeSet<&'d str>,
    internal_operations: Vec<&'d Value>,
    public_operations: Vec<Located<'d>>,
    examples: Vec<Located<'d>>,
    links: Vec<Located<'d>>,
}

impl<'a, 'd> Search<'a, 'd> {
    fn run(api: &'a Api<'d>) -> Vec<String> {
        let mut search = Self {
            api,
            found: Vec::new(),
            internal_properties: BTreeSet::new(),
            internal_operations: Vec::new(),
            public_operations: Vec::new(),
            examples: Vec::new(),
            links: Vec::new(),
        };

        let root = Located { value: api.document, pointer: String::new() };
        search.visit(&root, Some(One(Kind::Document)), &BTreeSet::new());
        search.tags(&root);
        search.properties_in_examples();
        search.links_to_internal_operations();
        search.found
    }

    fn properties_in_examples(&mut self) {
        while let Some(example) = self.examples.pop() {
            for (key, child) in example.children() {
                if self.internal_properties.contains(key) {
                    self.found.push(child.pointer);
                } else {
                    self.examples.push(child);
                }
            }
        }
    }

    fn links_to_internal_operations(&mut self) {
        let ids: BTreeSet<&str> = self
            .internal_operations
            .iter()
            .filter_map(|operation| operation["operationId"].as_str())
            .collect();
        for link in std::mem::take(&mut self.links) {
            let target = self.api.follow(link.value);
            if strings(&target["operationId"]).any(|id| ids.contains(id))
                || self.refers_to_internal(&target["operationRef"])
            {
                self.found.push(link.pointer);
            }
        }
    }

    /// `slot` is `None` outside the objects that can contain references. `hidden` has the internal properties
    /// of the schemas that `at` is combined with.
    fn visit(&mut self, at: &Located<'d>, slot: Option<Slot>, hidden: &BTreeSet<&'d str>) {
        let mut hidden = hidden.clone();
        match slot {
            Some(One(Kind::Schema)) => self.schema(at, &mut hidden),
            Some(One(Kind::MediaType)) => {
                let names = self.hidden_properties(&at.value["schema"]);
                self.select(at.get("encoding"), |name, _| names.contains(name));
            }
            Some(One(Kind::Operation)) => self.public_operations.push(at.clone()),
            Some(One(Kind::Component("links"))) => self.links.push(at.clone()),
            _ => {}
        }

        for (key, child) in at.children() {
            let inner = slot.and_then(|slot| slot.child(key, child.value));
            match (slot, key) {
                // References are relative to the bundle, so an `$id` would redirect them.
                (Some(One(Kind::Schema)), "$id")
                | (Some(One(Kind::PathItem | Kind::Operation)), "servers") => {
                    self.found.push(child.pointer);
                }
                (Some(One(Kind::Document | Kind::Operation)), "security") => {
                    let schemes = &self.api.document["components"]["securitySchemes"];
                    self.select(Some(child), |_, requirement| {
                        members(requirement).any(|(name, _)| is_marked(&schemes[name]))
                    });
                }
                (Some(One(Kind::Document)), "info") => {}
                (Some(One(_)), "example" | "examples" | "default" | "value" | "dataValue")
                    if inner.is_none() =>
                {
                    self.examples.push(child);
                }
                _ if !child.value.is_object() && !child.value.is_array() => {}
                _ if self.is_internal(child.value, inner, &mut { VISITS_MAX }) => {
                    self.internal_operations.extend(
                        operations_of(&child).into_iter().map(|(_, at)| at.value).chain([child.value]),
                    );
                    self.found.push(child.pointer);
                }
                _ if IN_PLACE.contains(&key) || matches!(slot, Some(Many(_))) => {
                    self.visit(&child, inner, &hidden)
                }
                _ => self.visit(&child, inner, &BTreeSet::new()),
            }
        }
    }

    /// Finds the mentions of internal properties and subtypes.
    fn schema(&mut self, at: &Located<'d>, hidden: &mut BTreeSet<&'d str>) {
        if at.value.get("$ref").is_none() || at.value.get("required").is_some() {
            hidden.extend(self.hidden_properties(at.value));
            self.internal_properties.extend(hidden.iter());
        }

        let owners =
            ["required", "properties", "dependentRequired", "dependentSchemas"].map(|key| at.get(key));
        let dependent = at
            .get("dependentRequired")
            .into_iter()
            .flat_map(|map| map.children())
            .map(|(_, list)| Some(list));
        for owner in owners.into_iter().chain(dependent) {
            self.select(owner, |key, value| hidden.contains(value.as_str().unwrap_or(key)));
        }

        let mapping = at.get("discriminator").and_then(|discriminator| discriminator.get("mapping"));
        for (_, target) in mapping.into_iter().flat_map(|mapping| mapping.children()) {
            if self.refers_to_internal(target.value) {
                self.found.push(target.pointer);
            }
        }
    }

    fn hidden_properties(&self, schema: &'d Value) -> BTreeSet<&'d str> {
        let mut hidden = BTreeSet::new();
        for part in self.api.flatten([schema], &["allOf"]) {
            let is_hidden = |property| {
                is_marked(part) || self.is_internal(property, Some(One(Kind::Schema)), &mut { VISITS_MAX })
            };
            hidden.extend(
                members(&part["properties"])
                    .filter(|(_, property)| is_hidden(property))
                    .map(|(name, _)| name),
            );
        }
        hidden
    }

    /// Whether `value` is marked, or has no content apart from what is.
    fn is_internal(&self, value: &'d Value, slot: Option<Slot>, visits_left: &mut usize) -> bool {
        if let (Value::Array(schemas), Some(Many(Kind::Schema))) = (value, slot) {
            return !schemas.is_empty()
                && schemas
                    .iter()
                    .all(|schema| self.is_internal(schema, Some(One(Kind::Schema)), visits_left));
        }
        if !value.is_object() || *visits_left == 0 {
            return false;
        }
        *visits_left -= 1;

        if is_marked(value) || self.refers_to_internal(&value["$ref"]) {
            return true;
        }
        if self.api.target(value).is_some_and(|target| self.is_internal(target.value, slot, visits_left)) {
            return true;
        }

        let mut are_internal = |parts: Vec<&'d Value>, kind| {
            !parts.is_empty()
                && parts.into_iter().all(|part| self.is_internal(part, Some(One(kind)), visits_left))
        };
        match slot {
            Some(One(Kind::Schema)) if value.get("properties").is_none() => {
                let branches = ["allOf", "anyOf", "oneOf"].into_iter().flat_map(|key| elements(&value[key]));
                are_internal(
                    branches.filter(|branch| branch["type"] != "null").chain(value.get("items")).collect(),
                    Kind::Schema,
                )
            }
            Some(One(Kind::Component("parameters" | "headers"))) => {
                are_internal(vec![&value["schema"]], Kind::Schema)
            }
            Some(One(Kind::PathItem)) => {
                let operations = operations_of(&Located { value, pointer: String::new() });
                are_internal(operations.into_iter().map(|(_, at)| at.value).collect(), Kind::Operation)
            }
            _ => false,
        }
    }

    /// `reference` can also be the name of a schema.
    fn refers_to_internal(&self, reference: &Value) -> bool {
        let Some(reference) = reference.as_str() else { return false };
        let document = self.api.document;
        match reference.strip_prefix('#') {
            Some(pointer) => ancestors(&decode(pointer))
                .any(|ancestor| !ancestor.is_empty() && document.pointer(ancestor).is_some_and(is_marked)),
            None => is_marked(&document["components"]["schemas"][reference]),
        }
    }

    /// Selects some members or items of `owner`. OpenAPI 3.0 allows no empty `required`.
    fn select(&mut self, owner: Option<Located<'d>>, is_internal: impl Fn(&str, &Value) -> bool) {
        let Some(owner) = owner else { return };
        let (internal, public): (Vec<_>, Vec<_>) =
            owner.children().into_iter().partition(|(key, child)| is_internal(key, child.value));
        if public.is_empty() && !internal.is_empty() && owner.pointer.ends_with("/required") {
            self.found.push(owner.pointer);
        }
        self.found.extend(internal.into_iter().map(|(_, child)| child.pointer));
    }

    /// Finds the tags that are marked, or that only internal operations have.
    fn tags(&mut self, root: &Located<'d>) {
        let mut hidden: BTreeSet<&str> = self
            .internal_operations
            .iter()
            .copied()
            .flat_map(|operation| strings(&operation["tags"]))
            .collect();
        let operations = std::mem::take(&mut self.public_operations);
        for tag in operations.iter().flat_map(|operation| strings(&operation.value["tags"])) {
            hidden.remove(tag);
        }
        hidden.extend(
            elements(&root.value["tags"])
                .iter()
                .filter(|tag| is_marked(tag))
                .filter_map(|tag| tag["name"].as_str()),
        );

        let groups = Findings::default().items(root.get("x-tagGroups"));
        for owner in operations.iter().chain(&groups).chain([root]) {
            self.select(owner.get("tags"), |_, tag| {
                strings(tag.get("name").unwrap_or(tag)).any(|name| hidden.contains(name))
            });
        }
    }
}
