//! Which kind of OpenAPI object is under which key.

use serde_json::Value;

use self::Slot::{Many, One};
use super::Located;
use super::model::METHODS;
use super::schemas::{LISTS, MAPS, SUBSCHEMAS};

/// The objects of OpenAPI that can be or contain a reference. Elsewhere, as in an example, `$ref` is data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Document,
    Components,
    PathItem,
    Operation,
    Callback,
    MediaType,
    Schema,
    /// One with `schema`, `content` or `headers`, or without any references, by its section of `components`.
    Component(&'static str),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Slot {
    One(Kind),
    /// A list or a map.
    Many(Kind),
}

impl Kind {
    pub fn section(self) -> Option<&'static str> {
        match self {
            Self::Schema => Some("schemas"),
            Self::Callback => Some("callbacks"),
            Self::Component(section) => Some(section),
            _ => None,
        }
    }

    fn child(self, key: &str) -> Option<Slot> {
        const SECTIONS: [&str; 7] =
            ["parameters", "responses", "requestBodies", "headers", "examples", "links", "securitySchemes"];
        Some(match (self, key) {
            (Self::Schema, "$defs" | "definitions" | "dependencies") => Many(self),
            (Self::Schema, key) if LISTS.contains(&key) || MAPS.contains(&key) => Many(self),
            (Self::Schema, key) if SUBSCHEMAS.contains(&key) || key == "additionalItems" => One(self),
            (Self::Schema, _) => return None,
            (Self::PathItem, "additionalOperations") => Many(Self::Operation),
            (Self::Callback, _) => One(Self::PathItem),
            (Self::Document, "components") => One(Self::Components),
            (Self::Document, "paths" | "webhooks") | (Self::Components, "pathItems") => Many(Self::PathItem),
            (Self::PathItem, key) if METHODS.contains(&key) => One(Self::Operation),
            (Self::Components, "schemas") => Many(Self::Schema),
            (_, "schema" | "itemSchema") => One(Self::Schema),
            (_, "content") | (Self::Components, "mediaTypes") => Many(Self::MediaType),
            (_, "callbacks") => Many(Self::Callback),
            (_, "requestBody") if self == Self::Operation => One(Self::Component("requestBodies")),
            (Self::Component("links"), _) => return None,
            (_, key) => Many(Self::Component(SECTIONS.into_iter().find(|section| *section == key)?)),
        })
    }
}

impl Slot {
    /// What the member or item `value` under `key` is.
    pub fn child(self, key: &str, value: &Value) -> Option<Self> {
        match self {
            One(Kind::Schema) if key == "items" && value.is_array() => Some(Many(Kind::Schema)),
            One(kind) => kind.child(key),
            Many(kind) => Some(One(kind)),
        }
    }
}

/// The operations of a path item, each with its method.
pub(super) fn operations_of<'d>(item: &Located<'d>) -> Vec<(&'d str, Located<'d>)> {
    let additional = item.get("additionalOperations").into_iter().flat_map(|it| it.children());
    METHODS.into_iter().filter_map(|method| Some((method, item.get(method)?))).chain(additional).collect()
}
