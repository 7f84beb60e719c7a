//! Compares values as a lenient upstream does: without regard to letter case or a trailing slash.
//!
//! A claim that is a list equals each of its entries, as in a route's `match.claims`.

use std::borrow::Cow;

use crate::Leniency;
use crate::budget::{Budget, CALL, STEP};
use crate::error::Reason;
use crate::functions::Function;
use crate::operators::Operator;
use crate::pattern::Pattern;
use crate::tree::{Access, LoopKind, Node};
use crate::value::Value;

/// A node that looks for something in the request.
#[derive(Clone, Copy)]
pub(super) enum Comparison<'a> {
    Equal,
    NotEqual,
    In,
    /// `{'/paid': 10}[?request.path]`. Its operands are the key and the map.
    Lookup,
    StartsWith,
    EndsWith,
    Contains,
    /// The pattern, and its copy that ignores letter case.
    Matches(&'a Pattern, Option<&'a Pattern>),
    Exists,
    All,
}

impl<'a> Comparison<'a> {
    pub(super) fn of(node: &'a Node, operands: &[Value<'a>]) -> Option<Self> {
        Some(match node {
            Node::Binary { operator: Operator::Equal, .. } => Self::Equal,
            Node::Binary { operator: Operator::NotEqual, .. } => Self::NotEqual,
            Node::Binary { operator: Operator::In, .. } => Self::In,
            Node::Element { access: Access::Optional, .. } if matches!(operands, [_, Value::Map(_)]) => {
                Self::Lookup
            }
            Node::Call { function: Function::Matches { pattern, caseless, .. }, .. } => {
                Self::Matches(pattern, caseless.as_ref())
            }
            Node::Call { name, .. } => match &**name {
                "startsWith" => Self::StartsWith,
                "endsWith" => Self::EndsWith,
                "contains" => Self::Contains,
                _ => return None,
            },
            Node::Loop { kind: LoopKind::Exists, .. } => Self::Exists,
            Node::Loop { kind: LoopKind::All, .. } => Self::All,
            _ => return None,
        })
    }

    /// Whether `result` means that the node has found what it looks for.
    pub(super) fn is_match(self, result: &Value<'_>) -> bool {
        match self {
            Self::Lookup => !result.is_absent(),
            Self::NotEqual | Self::All => matches!(result, Value::Bool(false)),
            _ => matches!(result, Value::Bool(true)),
        }
    }

    /// The node's result if operands that do not match exactly do so with `leniency`.
    pub(super) fn find_leniently(
        self,
        operands: &[Value<'a>],
        leniency: Leniency,
        budget: &mut Budget,
    ) -> Result<Option<Value<'a>>, Reason> {
        let mut matcher = Matcher { leniency, budget };

        let is_match = match (self, operands) {
            (Self::Equal | Self::NotEqual, [left, right]) => matcher.equals(left, right)?,
            (Self::In, [wanted, container]) => matcher.find(wanted, container)?.is_some(),
            (Self::Lookup, [key, map]) => {
                return matcher.find(key, map)?.map(|key| map.get(&key, matcher.budget)).transpose();
            }
            _ if leniency == Leniency::default() => false,
            (Self::Matches(pattern, caseless), [Value::String(text)]) => {
                matcher.matches(text, pattern, caseless)?
            }
            (_, [Value::String(text), Value::String(part)]) => {
                let text = matcher.folded(text)?;
                let part = matcher.folded(part)?;
                match self {
                    Self::StartsWith => text.starts_with(&*part),
                    Self::EndsWith => text.ends_with(&*part) || matcher.trimmed(&text).ends_with(&*part),
                    _ => text.contains(&*part),
                }
            }
            _ => false,
        };
        Ok(is_match.then_some(Value::Bool(!matches!(self, Self::NotEqual))))
    }
}

struct Matcher<'b> {
    leniency: Leniency,
    budget: &'b mut Budget,
}

impl Matcher<'_> {
    fn equals(&mut self, left: &Value<'_>, right: &Value<'_>) -> Result<bool, Reason> {
        self.budget.charge(STEP)?;
        match (left, right) {
            (Value::String(left), Value::String(right)) => {
                let left = self.folded(left)?;
                let right = self.folded(right)?;
                Ok(self.trimmed(&left) == self.trimmed(&right))
            }
            (list @ Value::List(_), text @ Value::String(_))
            | (text @ Value::String(_), list @ Value::List(_)) => Ok(self.find(text, list)?.is_some()),
            _ => Ok(false),
        }
    }

    /// The first entry of a list, or key of a map, that equals `wanted`.
    fn find<'a>(&mut self, wanted: &Value<'_>, container: &Value<'a>) -> Result<Option<Value<'a>>, Reason> {
        for entry in container.elements(self.budget)? {
            if self.equals(wanted, &entry)? {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }

    fn matches(&mut self, text: &str, pattern: &Pattern, caseless: Option<&Pattern>) -> Result<bool, Reason> {
        let trimmed = self.trimmed(text);
        if trimmed.len() < text.len() && pattern.is_match(trimmed, self.budget)? {
            return Ok(true);
        }

        let folded = self.folded(text)?;
        let pattern = match caseless {
            Some(caseless) if self.leniency.ignores_case => caseless,
            _ if folded == text => return Ok(false),
            _ => pattern,
        };
        let trimmed = self.trimmed(&folded);
        Ok(pattern.is_match(&folded, self.budget)?
            || (trimmed.len() < folded.len() && pattern.is_match(trimmed, self.budget)?))
    }

    /// Also charges for comparing the result.
    fn folded<'t>(&mut self, text: &'t str) -> Result<Cow<'t, str>, Reason> {
        self.budget.charge(2 * text.len())?;
        if !self.leniency.ignores_case
            || !text.bytes().any(|byte| byte.is_ascii_uppercase() || !byte.is_ascii())
        {
            return Ok(Cow::Borrowed(text));
        }

        let units_per_byte = if text.is_ascii() { 2 } else { 16 };
        self.budget.charge(CALL + units_per_byte * text.len())?;
        Ok(Cow::Owned(text.to_lowercase()))
    }

    fn trimmed<'t>(&self, text: &'t str) -> &'t str {
        if self.leniency.ignores_trailing_slash { text.trim_end_matches('/') } else { text }
    }
}
