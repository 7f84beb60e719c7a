//! Status conditions, and how they are merged with those that an object has.

use std::fmt::Display;

use serde_json::{Value, json};
use world::UnixMs;

use crate::input::Observed;
use crate::object::Object;
use crate::output::bounded_message;

pub(crate) const ACCEPTED: &str = "Accepted";
pub(crate) const PROGRAMMED: &str = "Programmed";
pub(crate) const RESOLVED_REFS: &str = "ResolvedRefs";
pub(crate) const CONFLICTED: &str = "Conflicted";
pub(crate) const PARTIALLY_INVALID: &str = "PartiallyInvalid";
/// These are absent instead of false.
const PROBLEM_TYPES: [&str; 2] = [CONFLICTED, PARTIALLY_INVALID];
/// The limit of the CRDs.
const CONDITIONS_MAX: usize = 8;

/// The reason and message of a condition or an event.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Cause {
    pub reason: &'static str,
    pub message: String,
}

impl Cause {
    pub(crate) fn new(reason: &'static str, message: impl Display) -> Self {
        Self { reason, message: bounded_message(message) }
    }

    pub(crate) fn unsupported(message: impl Display) -> Self {
        Self::new("UnsupportedValue", message)
    }

    /// Names the part of the object that the cause is about.
    pub(crate) fn within(&self, part: impl Display) -> Self {
        Self::new(self.reason, format_args!("{part}: {}", self.message))
    }
}

pub(crate) struct StatusCondition<'a> {
    pub r#type: &'a str,
    pub status: bool,
    pub cause: Cause,
}

impl StatusCondition<'_> {
    /// A condition that is true unless there is a problem.
    pub(crate) fn unless(r#type: &'static str, problem: Option<&Cause>) -> Self {
        Self {
            r#type,
            status: problem.is_none(),
            cause: problem.cloned().unwrap_or_else(|| Cause::new(r#type, "")),
        }
    }
}

/// The items of a list in a status, which may be absent.
pub(crate) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// The new `conditions` for `current`, a part of the object's status. Keeps the order, the conditions of
/// other controllers, and the time of each condition whose status stays.
pub(crate) fn merge(
    object: &Object,
    current: &Value,
    conditions: Vec<StatusCondition<'_>>,
    observed: &Observed,
) -> Value {
    let current = items(&current["conditions"]);
    let own_types: Vec<&str> = conditions.iter().map(|own| own.r#type).chain(PROBLEM_TYPES).collect();
    let foreign = current.iter().filter(|old| own_types.iter().all(|own| old["type"] != *own)).cloned();

    let rendered = conditions.into_iter().map(|condition| {
        let old = current.iter().find(|old| old["type"] == condition.r#type).unwrap_or(&Value::Null);
        render(condition, old, object, observed)
    });

    let mut merged: Vec<Value> = rendered.chain(foreign).take(CONDITIONS_MAX).collect();
    merged.sort_by_key(|new| current.iter().position(|old| old["type"] == new["type"]).unwrap_or(usize::MAX));
    merged.into()
}

/// `old` is the object's current condition of the same type, or null.
fn render(mut condition: StatusCondition<'_>, old: &Value, object: &Object, observed: &Observed) -> Value {
    // While a revision is pending, only a generation that was already programmed counts as programmed.
    let generation = object.metadata.generation;
    if let Some(why) = &observed.pending
        && condition.r#type == PROGRAMMED
        && condition.status
        && (old["status"] != "True" || old["observedGeneration"] != generation)
    {
        condition = StatusCondition::unless(PROGRAMMED, Some(&Cause::new("Pending", why)));
    }

    let status = if condition.status { "True" } else { "False" };
    let since = match old["lastTransitionTime"].as_str() {
        Some(since) if old["status"] == status => since.to_owned(),
        _ => api::rfc3339(UnixMs(observed.now.0 / 1_000 * 1_000)),
    };

    json!({
        "type": condition.r#type,
        "status": status,
        "reason": condition.cause.reason,
        "message": condition.cause.message,
        "observedGeneration": generation,
        "lastTransitionTime": since,
    })
}

/// The object's status with these fields replaced.
pub(crate) fn status_with<const N: usize>(object: &Object, fields: [(&str, Value); N]) -> Value {
    let current = object.status.as_object().into_iter().flatten();
    let others = current.filter(|(name, _)| fields.iter().all(|(own, _)| own != name));
    let mut status: serde_json::Map<_, _> =
        others.map(|(name, value)| (name.clone(), value.clone())).collect();
    status.extend(fields.map(|(name, value)| (name.to_owned(), value)));
    status.into()
}
