//! The order in which an author wrote the keys of a document. A [`Value`] sorts its keys, so the order is
//! kept beside it.

use std::collections::BTreeMap;
use std::fmt;

use config::yaml::{self, Node};
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde::{Serialize, Serializer};
use serde_json::Value;

use super::unescape;

#[derive(Clone, Debug, Default)]
pub(super) struct KeyOrder {
    /// Each with its position.
    members: BTreeMap<String, (usize, KeyOrder)>,
    items: Vec<KeyOrder>,
}

impl KeyOrder {
    /// Of JSON or YAML.
    pub fn read(text: &str) -> Self {
        serde_json::from_str(text)
            .or_else(|_| yaml::read_with_extensions(text).map(Self::of_yaml))
            .unwrap_or_default()
    }

    fn of_yaml(node: Node) -> Self {
        let mut order = Self::default();
        match node.value {
            yaml::Value::List(items) => order.items.extend(items.into_iter().map(Self::of_yaml)),
            yaml::Value::Map(entries) => {
                entries.into_iter().for_each(|(key, node)| *order.member(key.text) = Self::of_yaml(node))
            }
            _ => {}
        }
        order
    }

    fn member(&mut self, key: String) -> &mut Self {
        let position = self.members.len();
        &mut self.members.entry(key).or_insert((position, Self::default())).1
    }

    /// The order within the value at `pointer`. Missing keys are appended.
    pub fn at(&mut self, pointer: &str) -> &mut Self {
        pointer.split('/').skip(1).fold(self, |order, segment| match segment.parse::<usize>() {
            Ok(index) if index < order.items.len() => &mut order.items[index],
            _ => order.member(unescape(segment)),
        })
    }

    /// Returns whether there was such a key.
    pub fn rename(&mut self, from: &str, to: &str) -> bool {
        self.members.remove(from).is_some_and(|member| self.members.insert(to.to_owned(), member).is_none())
    }

    pub fn remove_item(&mut self, index: usize) {
        if index < self.items.len() {
            self.items.remove(index);
        }
    }

    /// `value` as compact JSON. Keys that this order lacks come last.
    pub fn write(&self, value: &Value) -> String {
        serde_json::to_string(&Ordered(value, Some(self))).expect("a JSON value is serializable")
    }
}

struct Ordered<'a>(&'a Value, Option<&'a KeyOrder>);

impl Serialize for Ordered<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match *self {
            Self(Value::Array(items), Some(order)) => serializer.collect_seq(
                items.iter().enumerate().map(|(index, item)| Self(item, order.items.get(index))),
            ),
            Self(Value::Object(map), Some(order)) => {
                let mut members =
                    Vec::from_iter(map.iter().map(|(key, value)| (key, value, order.members.get(key))));
                members.sort_by_key(|(.., known)| known.map_or(usize::MAX, |(position, _)| *position));
                serializer.collect_map(
                    members.into_iter().map(|(key, value, known)| (key, Self(value, known.map(|it| &it.1)))),
                )
            }
            Self(value, _) => value.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for KeyOrder {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Self::default())
    }
}

impl<'de> Visitor<'de> for KeyOrder {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some((key, order)) = map.next_entry()? {
            *self.member(key) = order;
        }
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut items: A) -> Result<Self, A::Error> {
        while let Some(order) = items.next_element()? {
            self.items.push(order);
        }
        Ok(self)
    }

    fn visit_unit<E>(self) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_bool<E>(self, _: bool) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_i64<E>(self, _: i64) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_u64<E>(self, _: u64) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_f64<E>(self, _: f64) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_str<E>(self, _: &str) -> Result<Self, E> {
        Ok(self)
    }
}
