//! Derives how far an anonymous caller decides a value that is part of a quota's key.
//!
//! With `caller.?tenant.orValue(request.headers['x-account'])`, a visitor can send a customer's name. With
//! `caller.?tenant.orValue('visitor:' + request.headers['x-account'])`, it can only open buckets of its own.

use super::CallerKind;
use super::callers::Inferred;
use crate::operators::Operator;
use crate::tree::{Attribute, Node};
use crate::value::Value;
use crate::{Expression, Field};

/// What a key, or a part of one, is for an anonymous caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VisitorKey {
    /// It has text that the visitor sends, so the visitor can open new buckets.
    pub is_chosen: bool,
    /// It has something that sets it apart from the customers' keys, whatever the visitor sends.
    pub is_distinct: bool,
}

impl VisitorKey {
    /// The same for visitors and customers.
    pub const SHARED: Self = Self { is_chosen: false, is_distinct: false };
    pub const CHOSEN: Self = Self { is_chosen: true, is_distinct: false };
    pub const DISTINCT: Self = Self { is_chosen: false, is_distinct: true };

    /// A key that has both parts.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            is_chosen: self.is_chosen || other.is_chosen,
            is_distinct: self.is_distinct || other.is_distinct,
        }
    }

    /// A key that is either of the two.
    fn or(self, other: Self) -> Self {
        Self {
            is_chosen: self.is_chosen || other.is_chosen,
            is_distinct: self.is_distinct && other.is_distinct,
        }
    }

    pub fn can_be_a_customers(self) -> bool {
        self.is_chosen && !self.is_distinct
    }
}

impl Expression {
    /// `is_replaced` is true for a header of which the expression never reads the client's own value.
    pub fn visitor_key(&self, is_replaced: &dyn Fn(&str) -> bool) -> VisitorKey {
        key_of(&self.root, None, is_replaced)
    }
}

/// `of_customers` is the branch that customers take instead of the one with `node`.
fn key_of(node: &Node, of_customers: Option<&Node>, is_replaced: &dyn Fn(&str) -> bool) -> VisitorKey {
    let infer = |node: &Node| CallerKind::Anonymous.infer(node);
    let in_result = |node: &Node| key_of(node, of_customers, is_replaced);

    match infer(node) {
        Inferred::Is(Value::String(text)) if text.is_empty() => return VisitorKey::SHARED,
        Inferred::Is(_) if node.any(is_identity) => return VisitorKey::DISTINCT,
        Inferred::Fails => return VisitorKey::DISTINCT,
        _ => {}
    }

    match node {
        Node::Constant(_) => match node.constant_text().zip(of_customers) {
            Some((text, other)) if !other.strings().contains(&text) => VisitorKey::DISTINCT,
            _ => VisitorKey::SHARED,
        },
        Node::Attribute { attribute, .. } => key_of_attribute(attribute, is_replaced),
        Node::Fallback { optional, fallback } => match infer(optional) {
            Inferred::Is(Value::Absent) if optional.any(is_identity) => {
                key_of(fallback, Some(optional), is_replaced)
            }
            _ => in_result(optional).or(in_result(fallback)),
        },
        Node::Conditional { condition, then, otherwise } => match infer(condition) {
            Inferred::Is(Value::Bool(true)) => key_of(then, Some(otherwise), is_replaced),
            Inferred::Is(Value::Bool(false)) => key_of(otherwise, Some(then), is_replaced),
            _ => in_result(then).or(in_result(otherwise)),
        },
        Node::Binary { operator: Operator::Arithmetic(_), left, right, .. } => {
            in_result(left).and(in_result(right))
        }
        // Later operands, such as the separator of `split`, are not part of the result.
        _ => {
            let mut operands = node.children().into_iter();
            let first = operands.next().map_or(VisitorKey::SHARED, in_result);
            operands.map(|operand| key_of(operand, None, is_replaced)).fold(first, VisitorKey::and)
        }
    }
}

/// A customer may lack a plan or scopes too, so those do not set it apart from a visitor.
fn is_identity(node: &Node) -> bool {
    matches!(
        node.attribute(),
        Some(
            Attribute::Authenticated
                | Attribute::Claim(_)
                | Attribute::Text(Field::Tenant | Field::Client | Field::Issuer)
        )
    )
}

fn key_of_attribute(attribute: &Attribute, is_replaced: &dyn Fn(&str) -> bool) -> VisitorKey {
    match attribute {
        Attribute::Address => VisitorKey::DISTINCT,
        Attribute::Header(name) if is_replaced(name) => VisitorKey::DISTINCT,
        Attribute::Text(Field::Id | Field::Host | Field::Path)
        | Attribute::Param(_)
        | Attribute::Header(_)
        | Attribute::Query
        | Attribute::Cookies
        | Attribute::AllCookies(_)
        | Attribute::Json => VisitorKey::CHOSEN,
        Attribute::Text(_)
        | Attribute::Authenticated
        | Attribute::Scopes
        | Attribute::Claim(_)
        | Attribute::ResponseStatus
        | Attribute::ResponseHeader(_) => VisitorKey::SHARED,
    }
}
