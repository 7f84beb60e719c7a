//! Finds what the published document must not have: everything with `x-internal`, each mention of it, and what only it uses.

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
    let mut removed = Vec::new();
    let mut pointers = Search::run(&Api::read(document, &mut Findings::default()));
    // Children go before their parents, and later items before earlier ones.
    pointers.sort_by(|a, b| (b.len(), b).cmp(&(a.len(), a)));
    pointers.dedup();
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
    let candidates = reachable(document, removed.iter().collect());
    let mut roots: Vec<&Value> =
        members(document).filter(|(key, _)| *key != "components").map(|(_, it)| it).collect();
    for (section, all) in members(&document["components"]) {
        let others =
            members(all).filter(|(name, _)| !candidates.contains(&[section.to_owned(), (*name).to_owned()]));
        roots.extend(others.map(|(_, component)| component));
    }
    for [section, name] in candidates.difference(&reachable(document, roots)) {
        document.get_mut("components").and_then(|it| it.get_mut(section)).and_then(|all| remove(all, name));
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
        while let Some(example) = search.examples.pop() {
            for (key, child) in example.children() {
                match search.internal_properties.contains(key) {
                    true => search.found.push(child.pointer),
                    false => search.examples.push(child),
                }
            }
        }
        let ids: BTreeSet<&str> =
            search.internal_operations.iter().filter_map(|it| it["operationId"].as_str()).collect();
        for link in std::mem::take(&mut search.links) {
            let target = api.follow(link.value);
            if strings(&target["operationId"]).any(|id| ids.contains(id))
                || search.refers_to_internal(&target["operationRef"])
            {
                search.found.push(link.pointer);
            }
        }
        search.found
    }

    /// `slot` is `None` outside the objects that can contain references. `hidden` has the internal properties of the schemas that `at`
    /// is combined with.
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
                    self.select(Some(child), |_, it| members(it).any(|(name, _)| is_marked(&schemes[name])));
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
                        operations_of(&child).into_iter().map(|(_, it)| it.value).chain([child.value]),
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
        let dependent =
            at.get("dependentRequired").into_iter().flat_map(|it| it.children()).map(|(_, list)| Some(list));
        for owner in ["required", "properties", "dependentRequired", "dependentSchemas"]
            .map(|it| at.get(it))
            .into_iter()
            .chain(dependent)
        {
            self.select(owner, |key, value| hidden.contains(value.as_str().unwrap_or(key)));
        }
        for (_, target) in
            at.get("discriminator").and_then(|it| it.get("mapping")).into_iter().flat_map(|it| it.children())
        {
            if self.refers_to_internal(target.value) {
                self.found.push(target.pointer);
            }
        }
    }

    fn hidden_properties(&self, schema: &'d Value) -> BTreeSet<&'d str> {
        let mut hidden = BTreeSet::new();
        for part in self.api.flatten([schema], &["allOf"]) {
            let is_hidden =
                |it| is_marked(part) || self.is_internal(it, Some(One(Kind::Schema)), &mut { VISITS_MAX });
            hidden.extend(members(&part["properties"]).filter(|(_, it)| is_hidden(it)).map(|(name, _)| name));
        }
        hidden
    }

    /// Whether `value` is marked, or has no content apart from what is.
    fn is_internal(&self, value: &'d Value, slot: Option<Slot>, visits: &mut usize) -> bool {
        if let (Value::Array(schemas), Some(Many(Kind::Schema))) = (value, slot) {
            return !schemas.is_empty()
                && schemas.iter().all(|it| self.is_internal(it, Some(One(Kind::Schema)), visits));
        }
        if !value.is_object() || *visits == 0 {
            return false;
        }
        *visits -= 1;
        if is_marked(value) || self.refers_to_internal(&value["$ref"]) {
            return true;
        }
        if self.api.target(value).is_some_and(|target| self.is_internal(target.value, slot, visits)) {
            return true;
        }
        let mut are_internal = |parts: Vec<&'d Value>, kind| {
            !parts.is_empty() && parts.into_iter().all(|part| self.is_internal(part, Some(One(kind)), visits))
        };
        match slot {
            Some(One(Kind::Schema)) if value.get("properties").is_none() => {
                let branches = ["allOf", "anyOf", "oneOf"].into_iter().flat_map(|it| elements(&value[it]));
                are_internal(
                    branches.filter(|it| it["type"] != "null").chain(value.get("items")).collect(),
                    Kind::Schema,
                )
            }
            Some(One(Kind::Component("parameters" | "headers"))) => {
                are_internal(vec![&value["schema"]], Kind::Schema)
            }
            Some(One(Kind::PathItem)) => {
                let operations = operations_of(&Located { value, pointer: String::new() });
                are_internal(operations.into_iter().map(|(_, it)| it.value).collect(), Kind::Operation)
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
                .any(|it| !it.is_empty() && document.pointer(it).is_some_and(is_marked)),
            None => is_marked(&document["components"]["schemas"][reference]),
        }
    }

    /// Selects some members or items of `owner`. OpenAPI 3.0 allows no empty `required`.
    fn select(&mut self, owner: Option<Located<'d>>, is_internal: impl Fn(&str, &Value) -> bool) {
        let Some(owner) = owner else { return };
        let (internal, public): (Vec<_>, Vec<_>) =
            owner.children().into_iter().partition(|(key, it)| is_internal(key, it.value));
        if public.is_empty() && !internal.is_empty() && owner.pointer.ends_with("/required") {
            self.found.push(owner.pointer);
        }
        self.found.extend(internal.into_iter().map(|(_, it)| it.pointer));
    }

    /// Finds the tags that are marked, or that only internal operations have.
    fn tags(&mut self, root: &Located<'d>) {
        let mut hidden: BTreeSet<&str> =
            self.internal_operations.iter().copied().flat_map(|it| strings(&it["tags"])).collect();
        let operations = std::mem::take(&mut self.public_operations);
        for tag in operations.iter().flat_map(|it| strings(&it.value["tags"])) {
            hidden.remove(tag);
        }
        hidden.extend(
            elements(&root.value["tags"])
                .iter()
                .filter(|it| is_marked(it))
                .filter_map(|it| it["name"].as_str()),
        );
        let groups = Findings::default().items(root.get("x-tagGroups"));
        for owner in operations.iter().chain(&groups).chain([root]) {
            self.select(owner.get("tags"), |_, tag| {
                strings(tag.get("name").unwrap_or(tag)).any(|name| hidden.contains(name))
            });
        }
    }
}
