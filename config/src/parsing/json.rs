//! Strict JSON: a repeated member is an error at any depth.
//!
//! RFC 8259 lets a parser use any of several members of the same name. Parsers that use different ones see
//! different tokens and contracts, so such JSON is rejected here.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// # Errors
/// `text` is not JSON, or repeats a member.
pub fn parse(text: &[u8]) -> serde_json::Result<Value> {
    serde_json::from_slice(text).map(|Strict(value)| value)
}

/// Parses `text` as one JSON object. None: it is not JSON, not an object, or repeats a member.
pub fn object(text: &[u8]) -> Option<Map<String, Value>> {
    match parse(text) {
        Ok(Value::Object(members)) => Some(members),
        Ok(_) | Err(_) => None,
    }
}

/// Like `serde_json::from_slice`, and not strict. serde compiles a type's deserializer once for bytes and
/// once for strings, so the control plane reads its many large types only from strings.
pub fn from_utf8<'j, T: Deserialize<'j>>(json: &'j [u8]) -> serde_json::Result<T> {
    serde_json::from_str(str::from_utf8(json).map_err(serde_json::Error::custom)?)
}

/// A value without repeated members.
struct Strict(Value);

impl<'de> Deserialize<'de> for Strict {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(StrictVisitor).map(Self)
    }
}

struct StrictVisitor;

impl<'de> Visitor<'de> for StrictVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON without repeated members")
    }
    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }
    fn visit_bool<E: Error>(self, found: bool) -> Result<Value, E> {
        Ok(Value::Bool(found))
    }
    fn visit_i64<E: Error>(self, found: i64) -> Result<Value, E> {
        Ok(Value::from(found))
    }
    fn visit_u64<E: Error>(self, found: u64) -> Result<Value, E> {
        Ok(Value::from(found))
    }
    fn visit_f64<E: Error>(self, found: f64) -> Result<Value, E> {
        Ok(Value::from(found))
    }
    fn visit_str<E: Error>(self, found: &str) -> Result<Value, E> {
        Ok(Value::from(found))
    }
    fn visit_string<E: Error>(self, found: String) -> Result<Value, E> {
        Ok(Value::String(found))
    }
    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut list = Vec::new();
        while let Some(Strict(item)) = items.next_element()? {
            list.push(item);
        }
        Ok(Value::Array(list))
    }
    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Value, A::Error> {
        let mut map = Map::new();
        while let Some((name, Strict(value))) = members.next_entry::<String, Strict>()? {
            if map.insert(name, value).is_some() {
                return Err(A::Error::custom("a member occurs twice"));
            }
        }
        Ok(Value::Object(map))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_is_read_as_it_is() {
        let read = object(br#"{"a": [1, -2, 0.5, null, true, "x"], "b": {"a": 1}}"#).expect("JSON");
        assert_eq!(
            Value::Object(read),
            serde_json::json!({"a": [1, -2, 0.5, null, true, "x"], "b": {"a": 1}})
        );
    }

    #[test]
    fn a_member_that_occurs_twice_is_rejected_at_any_depth_and_however_it_is_written() {
        for text in [
            r#"{"a":1,"a":1}"#,
            r#"{"b":{"a":1,"a":2}}"#,
            r#"{"b":[{"a":1,"a":2}]}"#,
            r#"{"a":1,"\u0061":2}"#,
        ] {
            assert_eq!(object(text.as_bytes()), None, "{text}");
        }
    }

    #[test]
    fn what_is_not_one_object_is_rejected() {
        for text in ["", "1", "[]", "null", "{", "{} {}", "{\"a\":1e999}", "\u{feff}{}", "{\"a\":NaN}"] {
            assert_eq!(object(text.as_bytes()), None, "{text}");
        }
        assert_eq!(object(b"{\"a\":\"\xff\"}"), None);
    }
}
