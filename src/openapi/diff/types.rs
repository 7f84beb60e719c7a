//! Sets of JSON types, as bits in the order of [`TYPES`].

use serde_json::Value;

use crate::schemas::{TYPES, UNCHECKED};
use crate::strings;

pub(super) type Types = u8;

pub(super) const ARRAY: Types = 1;
pub(super) const BOOLEAN: Types = 2;
pub(super) const INTEGER: Types = 4;
pub(super) const NULL: Types = 8;
/// The numbers that are not integers.
pub(super) const FRACTION: Types = 16;
pub(super) const OBJECT: Types = 32;
pub(super) const STRING: Types = 64;
pub(super) const NUMBER: Types = INTEGER | FRACTION;
pub(super) const SCALAR: Types = BOOLEAN | NULL | NUMBER | STRING;
pub(super) const ANY: Types = SCALAR | ARRAY | OBJECT;

/// Of the value of `type`.
pub(super) fn declared(names: &Value) -> Types {
    let bits = strings(names).filter_map(|name| TYPES.iter().position(|it| *it == name));
    bits.fold(0, |all, bit| all | if 1 << bit == FRACTION { NUMBER } else { 1 << bit })
}

pub(super) fn of(value: &Value) -> Types {
    match value {
        Value::Null => NULL,
        Value::Bool(_) => BOOLEAN,
        Value::Number(number) if number.as_f64().is_some_and(|it| it.fract() == 0.0) => INTEGER,
        Value::Number(_) => FRACTION,
        Value::String(_) => STRING,
        Value::Array(_) => ARRAY,
        Value::Object(_) => OBJECT,
    }
}

/// The types of which a keyword can reject some values, but not others. Unions and inclusions count as none.
pub(super) fn constrained_by(keyword: &str, value: &Value) -> Types {
    match keyword {
        "type" | "default" | "$ref" | "allOf" | "anyOf" | "oneOf" | UNCHECKED => 0,
        "format" if value == "int32" || value == "int64" => NUMBER,
        "format" | "pattern" | "minLength" | "maxLength" => STRING,
        "minimum" | "maximum" | "exclusiveMinimum" | "exclusiveMaximum" | "multipleOf" => NUMBER,
        "required" | "properties" | "propertyNames" | "dependentRequired" | "dependentSchemas" => OBJECT,
        "items" | "contains" | "minContains" | "maxContains" => ARRAY,
        _ if keyword.ends_with("Properties") => OBJECT,
        _ if keyword.ends_with("Items") => ARRAY,
        _ => ANY,
    }
}

pub(super) fn each(types: Types) -> impl Iterator<Item = Types> {
    (0..TYPES.len()).map(|bit| 1 << bit).filter(move |single| types & single != 0)
}

pub(super) fn names(types: Types) -> String {
    let shown = if types & FRACTION == 0 { types } else { types & !INTEGER };
    match types {
        ANY => "any".to_owned(),
        0 => "none".to_owned(),
        _ => Vec::from_iter(each(shown).map(|single| TYPES[single.trailing_zeros() as usize])).join(" or "),
    }
}
