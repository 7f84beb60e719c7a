//! Finds the schemas that each value of a `discriminator` selects.

use std::collections::{BTreeMap, BTreeSet};

use config::contract::escape;
use serde_json::{Value, json};

use super::assertions::is_annotation;
use crate::{Api, Findings, Located, elements, members, strings};

const COMPONENTS: &str = "/components/schemas/";

/// The components that extend a schema with `allOf`, by the pointer of that schema.
#[derive(Debug)]
pub(super) struct Subtypes<'d>(BTreeMap<String, Vec<Located<'d>>>);

impl<'d> Subtypes<'d> {
    pub fn new(api: &Api<'d>) -> Self {
        let mut all: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (name, value) in members(&api.document["components"]["schemas"])
            .filter(|(_, schema)| schema.get("allOf").is_some())
        {
            let bases = api.flatten([value], &["allOf"]).into_iter().filter_map(|part| api.target(part));
            for base in bases.filter(|base| base.value.get("discriminator").is_some()) {
                let subtype = Located { value, pointer: format!("{COMPONENTS}{}", escape(name)) };
                all.entry(base.pointer).or_default().push(subtype);
            }
        }
        Self(all)
    }

    fn of(&self, base: &Located<'d>) -> &[Located<'d>] {
        self.0.get(&base.pointer).map_or(&[], Vec::as_slice)
    }

    /// Whether the discriminator of `base` can select `schema`, which in turn extends `base`.
    pub fn selects(&self, api: &Api<'d>, base: &Located<'d>, schema: &Located<'d>) -> bool {
        let is_branch = |keyword| {
            api.flatten(elements(&base.value[keyword]), &[])
                .iter()
                .any(|part| std::ptr::eq(*part, schema.value))
        };
        self.of(base).iter().any(|subtype| subtype.pointer == schema.pointer)
            && union_keyword(base.value).is_none_or(is_branch)
    }
}

/// The keyword among whose branches the discriminator of `schema` selects. `None`: it selects among subtypes.
pub(super) fn union_keyword(schema: &Value) -> Option<&'static str> {
    ["oneOf", "anyOf"].into_iter().find(|keyword| !elements(&schema[keyword]).is_empty())
}

pub(super) struct Discriminator<'d> {
    pub property: &'d str,
    /// A value with this tag must match one of the schemas.
    pub tagged: BTreeMap<String, Vec<Located<'d>>>,
    /// The same for any other tag.
    pub untagged: Vec<Located<'d>>,
    /// The `defaultMapping` of OpenAPI 3.2.
    pub default: Option<Located<'d>>,
    pub branches: Vec<Located<'d>>,
}

impl<'d> Discriminator<'d> {
    /// `None` if the discriminator of `at` has no property, or a mapping to a schema that does not exist.
    pub fn read(api: &Api<'d>, subtypes: &Subtypes<'d>, at: &Located<'d>) -> Option<Self> {
        let declared = &at.value["discriminator"];
        let property = declared["propertyName"].as_str().or(declared.as_str())?;
        let keyword = union_keyword(at.value);
        let branches = match keyword {
            Some(keyword) => Findings::default().items(at.get(keyword)),
            None => subtypes.of(at).iter().chain([at]).cloned().collect(),
        };

        let definition = |branch: &Located<'d>| api.target(branch.value).unwrap_or_else(|| branch.clone());
        let by_pointer: BTreeMap<_, _> =
            branches.iter().map(|branch| (definition(branch).pointer, branch)).collect();
        let mapped = |target: &Value| {
            let name = format!("#{COMPONENTS}{}", target.as_str()?);
            let found =
                api.target(&json!({"$ref": target})).or_else(|| api.target(&json!({"$ref": name})))?;
            Some(by_pointer.get(&found.pointer).map_or(found, |branch| (*branch).clone()))
        };
        let mut tagged: BTreeMap<String, Vec<Located<'d>>> = members(&declared["mapping"])
            .map(|(tag, target)| Some((tag.to_owned(), vec![mapped(target)?])))
            .collect::<Option<_>>()?;
        let explicit: BTreeSet<String> =
            tagged.values().flatten().map(|branch| branch.pointer.clone()).collect();

        // A tag selects by the mapping, or else by the name of a schema, or else by the constants of a
        // branch.
        let mut untagged = Vec::new();
        let mut by_constant: BTreeMap<String, Vec<_>> = BTreeMap::new();
        for branch in &branches {
            let constants = constants(api, branch.value, property);
            let defined = definition(branch);
            match (implicit_tag(&defined), &constants) {
                _ if explicit.contains(&branch.pointer) => {}
                (Some(name), _) if constants.as_ref().is_none_or(|all| all.contains(name)) => {
                    tagged.entry(name.to_owned()).or_insert_with(|| vec![branch.clone()]);
                }
                (_, None) => untagged.push(branch.clone()),
                _ => {}
            }
            for tag in constants.into_iter().flatten() {
                by_constant.entry(tag).or_default().push(branch.clone());
            }
        }
        for (tag, schemas) in by_constant {
            tagged.entry(tag).or_insert_with(|| [schemas, untagged.clone()].concat());
        }

        // Without a mapping, a service may name its subtypes otherwise than the document does.
        if keyword.is_none() && explicit.is_empty() {
            untagged = vec![at.clone()];
        }
        let default = mapped(&declared["defaultMapping"]);
        untagged.extend(default.clone());
        Some(Self { property, tagged, untagged, default, branches })
    }
}

/// The tag that selects a schema without a mapping: its alias, or else its name as a component.
fn implicit_tag<'s>(schema: &'s Located<'_>) -> Option<&'s str> {
    // A nested union has the tags of its own branches.
    if union_keyword(schema.value).is_some() {
        return None;
    }

    let alias = ["x-discriminator-value", "x-ms-discriminator-value"]
        .iter()
        .find_map(|key| schema.value[key].as_str());
    alias.or(schema.pointer.strip_prefix(COMPONENTS).filter(|name| !name.contains('/')))
}

/// Whether two branches are open objects with only optional properties, so that nothing but the tag
/// distinguishes them.
pub(super) fn are_ambiguous<'d>(api: &Api<'d>, branches: &[Located<'d>]) -> bool {
    let is_open = |branch: &&Located<'d>| {
        api.flatten([branch.value], &["allOf"]).into_iter().flat_map(members).all(|(keyword, value)| {
            match keyword {
                "$ref" | "allOf" | "properties" => true,
                "type" => value == "object",
                _ => is_annotation(keyword, value),
            }
        })
    };
    branches.iter().filter(is_open).count() > 1
}

/// The JSON values that a tag stands for. The keys of a mapping are strings, even if the property is a number
/// or a boolean.
pub(super) fn values(tag: &str) -> impl Iterator<Item = Value> + use<> {
    let scalar = tag
        .to_ascii_lowercase()
        .parse::<Value>()
        .ok()
        .filter(|value| value.is_number() || value.is_boolean());
    [Value::from(tag)].into_iter().chain(scalar)
}

/// The tags to which `enum` and `const` limit a property.
fn constants<'d>(api: &Api<'d>, schema: &'d Value, property: &str) -> Option<BTreeSet<String>> {
    let declared =
        api.flatten([schema], &["allOf"]).into_iter().filter_map(|part| part["properties"].get(property));
    let tag = |value: &Value| strings(value).next().map_or_else(|| value.to_string(), str::to_owned);
    let lists = api.flatten(declared, &["allOf"]).into_iter().filter_map(|part| {
        part.get("const").map(std::slice::from_ref).or_else(|| part.get("enum").map(elements))
    });
    lists.map(|list| list.iter().map(tag).collect::<BTreeSet<_>>()).reduce(|all, next| &all & &next)
}
