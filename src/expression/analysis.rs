//! Questions about a checked expression, for lints. They concern its tree, so no way of writing the same
//! expression changes the result.
//!
//! ```text
//! callers       the result for a kind of caller, whatever the request
//! visitor_keys  how far an anonymous caller decides the result
//! ```

mod callers;
mod visitor_keys;

pub use self::callers::CallerKind;
pub use self::visitor_keys::VisitorKey;
use crate::budget::Budget;
use crate::functions::Function;
use crate::operators::Operator;
use crate::tree::{Access, Attribute, LoopKind, Node};
use crate::value::Value;
use crate::{Expression, Field};

/// In which form a result contains the request's path, or a part of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PathUse {
    InOneCase,
    AsSent,
}

impl Expression {
    /// Its string constants, including those in lists and the keys of maps.
    pub fn strings(&self) -> Vec<&str> {
        self.root.strings()
    }

    /// The regular expressions of its calls of `matches`.
    pub fn patterns(&self) -> Vec<&str> {
        let mut patterns = Vec::new();
        for node in self.root.nodes() {
            if let Node::Call { function: Function::Matches { source, .. }, .. } = node {
                patterns.push(&**source);
            }
        }
        patterns
    }

    /// Whether it has `orValue` with this string.
    pub fn has_default(&self, default: &str) -> bool {
        self.root
            .any(|node| matches!(node, Node::Fallback { fallback, .. } if fallback.constant_text() == Some(default)))
    }

    /// Whether it has `… in caller.scopes`.
    pub fn tests_scope_with_in(&self) -> bool {
        self.root.any(|node| matches!(node.searched_with_in(), Some(Attribute::Scopes)))
    }

    /// The first claim in `… in caller.claims.NAME`.
    pub fn claim_used_as_list(&self) -> Option<&str> {
        self.root.nodes().into_iter().find_map(|node| match node.searched_with_in()? {
            Attribute::Claim(name) => Some(&**name),
            _ => None,
        })
    }

    pub fn names_cookie(&self, name: &str) -> bool {
        self.root.any(|node| {
            matches!(node.looks_up(name), Some(Attribute::Cookies))
                || matches!(node.attribute(), Some(Attribute::AllCookies(own)) if **own == *name)
        })
    }

    /// For a parameter of the query.
    pub fn names_parameter(&self, name: &str) -> bool {
        self.root.any(|node| matches!(node.looks_up(name), Some(Attribute::Query)))
    }

    /// For a top-level member of the body.
    pub fn names_member(&self, name: &str) -> bool {
        self.root.any(|node| matches!(node.looks_up(name), Some(Attribute::Json)))
    }

    /// Whether it takes a value of a repeated cookie by its position.
    pub fn selects_one_of_all_cookies(&self) -> bool {
        let is_all_cookies = |node: &Node| matches!(node.attribute(), Some(Attribute::AllCookies(_)));
        self.root.any(|node| matches!(node, Node::Element { container, .. } if container.any(is_all_cookies)))
    }

    /// `None` if the path at most selects one of several results, in a condition or as the key of a lookup.
    pub fn path_in_result(&self) -> Option<PathUse> {
        path_use(&self.root, &mut Vec::new())
    }

    /// Whether a request can get the result `wanted` because a header does not match, as with `!=` in a rule.
    /// `None` stands for any result of a value.
    pub fn favors_mismatch_of_header(&self, name: &str, wanted: Option<bool>) -> bool {
        let mut comparisons = self.root.comparisons(wanted).into_iter();
        comparisons
            .any(|(node, wanted)| node.reads_header(name) && (wanted.is_none() || node.on_match() != wanted))
    }

    /// Like [`Self::favors_mismatch_of_header`], for a comparison of `caller.plan` with this plan.
    pub fn favors_mismatch_of_plan(&self, plan: &str, wanted: Option<bool>) -> bool {
        let is_plan = |node: &Node| matches!(node.attribute(), Some(Attribute::Text(Field::Plan)));
        self.root.comparisons(wanted).into_iter().any(|(node, wanted)| {
            node.any(is_plan)
                && node.strings().contains(&plan)
                && (wanted.is_none() || node.on_match() != wanted)
        })
    }

    /// Whether it compares a header with something other than a constant.
    pub fn compares_header_with_input(&self, name: &str) -> bool {
        let is_input = |node: &Node| node.attribute().is_some() && !node.reads_header(name);
        let mut comparisons = self.root.comparisons(None).into_iter();
        comparisons.any(|(node, _)| node.reads_header(name) && node.any(is_input))
    }

    /// Whether a request can get the result `wanted` because `indexOf` or `lastIndexOf` does not find a word in
    /// its path. Unlike comparisons, these functions do not try other letter cases.
    pub fn favors_failed_path_search(&self, wanted: bool) -> bool {
        self.root.comparisons(Some(wanted)).into_iter().any(|(node, wanted)| {
            result_of_failed_path_search(node).is_some_and(|result| wanted.is_none_or(|it| it == result))
        })
    }
}

/// For `request.path.indexOf('/admin') != 0` and the like: the result if the search returns -1.
fn result_of_failed_path_search(comparison: &Node) -> Option<bool> {
    let is_search = |node: &Node| {
        let Node::Call { name, arguments, .. } = node else { return false };
        let [path, word, ..] = &**arguments else { return false };
        matches!(&**name, "indexOf" | "lastIndexOf")
            && path_use(path, &mut Vec::new()) == Some(PathUse::AsSent)
            && word.constant_text().is_some_and(|word| word.contains(char::is_alphabetic))
    };
    let operand = |node: &Node| match node {
        Node::Constant(value) => Some(value.clone()),
        _ => is_search(node).then_some(Value::Int(-1)),
    };

    let Node::Binary { operator, left, right, .. } = comparison else { return None };
    if !is_search(left) && !is_search(right) {
        return None;
    }
    match operator.apply(&operand(left)?, &operand(right)?, &mut Budget::new(0)) {
        Ok(Value::Bool(result)) => Some(result),
        _ => None,
    }
}

/// `variables` has the use of each enclosing `optMap`.
fn path_use(node: &Node, variables: &mut Vec<Option<PathUse>>) -> Option<PathUse> {
    match node {
        Node::Attribute { attribute: Attribute::Text(Field::Path), .. } => Some(PathUse::AsSent),
        Node::Variable(index) => variables.get(*index).copied().flatten(),
        Node::Element { container: inner, .. }
        | Node::Unwrap { optional: inner, .. }
        | Node::Loop { kind: LoopKind::Filter, range: inner, .. } => path_use(inner, variables),
        Node::Fallback { optional: one, fallback: other }
        | Node::Conditional { then: one, otherwise: other, .. }
        | Node::Binary { operator: Operator::Arithmetic(_), left: one, right: other, .. } => {
            path_use(one, variables).max(path_use(other, variables))
        }
        Node::MapOptional { optional, body } => {
            let variable = path_use(optional, variables);
            variables.push(variable);
            let found = path_use(body, variables);
            variables.pop();
            found
        }
        Node::Call { name, arguments, .. } if node.on_match().is_none() => {
            let found = arguments.iter().filter_map(|argument| path_use(argument, variables)).max()?;
            match &**name {
                "lowerAscii" | "upperAscii" => Some(PathUse::InOneCase),
                "size" | "indexOf" | "lastIndexOf" => None,
                _ => Some(found),
            }
        }
        _ => None,
    }
}

fn text<'v>(value: &'v Value<'_>) -> Option<&'v str> {
    match value {
        Value::String(text) => Some(&**text),
        _ => None,
    }
}

impl Node {
    fn children(&self) -> Vec<&Self> {
        match self {
            Self::Constant(_) | Self::Variable(_) | Self::Attribute { .. } => Vec::new(),
            Self::Unwrap { optional: only, .. } | Self::Not(only) => vec![only],
            Self::Element { container: first, key: second, .. }
            | Self::Fallback { optional: first, fallback: second }
            | Self::MapOptional { optional: first, body: second }
            | Self::Logical { left: first, right: second, .. }
            | Self::Binary { left: first, right: second, .. }
            | Self::Loop { range: first, condition: second, .. } => vec![first, second],
            Self::Conditional { condition, then, otherwise } => vec![condition, then, otherwise],
            Self::Call { arguments, .. } => arguments.iter().collect(),
        }
    }

    /// This node and all below it.
    fn nodes(&self) -> Vec<&Self> {
        std::iter::once(self).chain(self.children().into_iter().flat_map(Self::nodes)).collect()
    }

    fn strings(&self) -> Vec<&str> {
        let mut strings = Vec::new();
        for node in self.nodes() {
            match node {
                Self::Constant(Value::List(entries)) => strings.extend(entries.iter().filter_map(text)),
                Self::Constant(Value::Map(entries)) => {
                    strings.extend(entries.iter().filter_map(|it| text(&it.0)))
                }
                _ => strings.extend(node.constant_text()),
            }
        }
        strings
    }

    fn any(&self, is_wanted: impl Fn(&Self) -> bool) -> bool {
        self.nodes().into_iter().any(is_wanted)
    }

    /// The operands of the logical operators, each with the result that helps this node to be `wanted`. `None`:
    /// either result may.
    fn comparisons(&self, wanted: Option<bool>) -> Vec<(&Self, Option<bool>)> {
        match self {
            Self::Not(operand) => operand.comparisons(wanted.map(|wanted| !wanted)),
            Self::Logical { left, right, .. } => {
                [left.comparisons(wanted), right.comparisons(wanted)].concat()
            }
            Self::Conditional { condition, then, otherwise } => {
                [condition.comparisons(None), then.comparisons(wanted), otherwise.comparisons(wanted)]
                    .concat()
            }
            Self::Loop { kind: LoopKind::All | LoopKind::Exists, range, condition, .. }
                if matches!(**range, Self::Constant(_)) =>
            {
                condition.comparisons(wanted)
            }
            _ => vec![(self, wanted)],
        }
    }

    /// The result of a comparison that finds what it looks for. `None`: the node is no comparison.
    fn on_match(&self) -> Option<bool> {
        match self {
            Self::Binary { operator: Operator::NotEqual, .. } => Some(false),
            Self::Binary { operator: Operator::Equal | Operator::In, .. }
            | Self::Attribute { access: Access::Presence, .. }
            | Self::Unwrap { access: Access::Presence, .. }
            | Self::Call { function: Function::Matches { .. }, .. } => Some(true),
            Self::Call { name, .. } if matches!(&**name, "startsWith" | "endsWith" | "contains") => {
                Some(true)
            }
            _ => None,
        }
    }

    fn attribute(&self) -> Option<&Attribute> {
        match self {
            Self::Attribute { attribute, .. } => Some(attribute),
            _ => None,
        }
    }

    fn constant_text(&self) -> Option<&str> {
        match self {
            Self::Constant(value) => text(value),
            _ => None,
        }
    }

    fn reads_header(&self, name: &str) -> bool {
        self.any(|node| matches!(node.attribute(), Some(Attribute::Header(own)) if **own == *name))
    }

    fn searched_with_in(&self) -> Option<&Attribute> {
        match self {
            Self::Binary { operator: Operator::In, right, .. } => right.attribute(),
            _ => None,
        }
    }

    /// The attribute in `attribute.name` or `'name' in attribute`.
    fn looks_up(&self, name: &str) -> Option<&Attribute> {
        match self {
            Self::Element { container, key, .. }
            | Self::Binary { operator: Operator::In, left: key, right: container, .. }
                if key.constant_text() == Some(name) =>
            {
                container.attribute()
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests;
