//! Evaluates an expression as far as the kind of its caller decides it. All else is unknown.

use crate::budget::Budget;
use crate::operators::Operator;
use crate::tree::{Access, Attribute, LoopKind, Node};
use crate::value::Value;
use crate::{Expression, Field};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallerKind {
    /// It has no credential.
    Anonymous,
    /// It has an API key, a password or a certificate, and so has no claims.
    WithoutToken,
    /// It has any credential, and a tenant.
    Customer,
}

impl Expression {
    /// Whether a condition can be true for such a caller.
    pub fn may_hold_for(&self, caller: CallerKind) -> bool {
        !matches!(
            caller.infer(&self.root),
            Inferred::Fails | Inferred::Is(Value::Bool(false)) | Inferred::IsOrFails(false)
        )
    }

    /// Whether it reads something that such a caller lacks, and therefore fails unless it is false.
    pub fn fails_for(&self, caller: CallerKind) -> bool {
        matches!(caller.infer(&self.root), Inferred::Fails | Inferred::IsOrFails(false))
    }
}

/// What is known of a node's result.
pub(super) enum Inferred {
    Unknown,
    /// Unknown, but not an empty optional.
    Present,
    Is(Value<'static>),
    IsOrFails(bool),
    Fails,
}

impl CallerKind {
    pub(super) fn infer(self, node: &Node) -> Inferred {
        match node {
            Node::Constant(value) => Inferred::Is(value.clone()),
            Node::Variable(_) => Inferred::Unknown,
            Node::Attribute { attribute, access, .. } => self.attribute(attribute).accessed(*access),
            Node::Unwrap { optional, access, .. } => self.infer(optional).accessed(*access),
            Node::Element { container, key, access, .. } => match (self.infer(container), self.infer(key)) {
                (absent @ Inferred::Is(Value::Absent), _) => absent.accessed(*access),
                (Inferred::Fails, _) | (_, Inferred::Fails) => Inferred::Fails,
                _ => Inferred::Unknown,
            },
            Node::Fallback { optional, fallback } => match self.infer(optional) {
                Inferred::Is(Value::Absent) => self.infer(fallback),
                other => other,
            },
            Node::MapOptional { optional, .. } => match self.infer(optional) {
                kept @ (Inferred::Is(Value::Absent) | Inferred::Fails) => kept,
                _ => Inferred::Unknown,
            },
            Node::Not(operand) => match self.infer(operand) {
                Inferred::Is(Value::Bool(result)) => Inferred::Is(Value::Bool(!result)),
                Inferred::IsOrFails(result) => Inferred::IsOrFails(!result),
                other => other,
            },
            Node::Logical { decisive, left, right } => {
                logical(*decisive, self.infer(left), self.infer(right))
            }
            Node::Conditional { condition, then, otherwise } => match self.infer(condition) {
                Inferred::Is(Value::Bool(result)) => self.infer(if result { then } else { otherwise }),
                Inferred::Fails => Inferred::Fails,
                _ => Inferred::Unknown,
            },
            Node::Binary { operator, left, right, .. } => {
                binary(*operator, self.infer(left), self.infer(right))
            }
            Node::Call { function, name, arguments } => {
                let results: Vec<Inferred> = arguments.iter().map(|argument| self.infer(argument)).collect();
                if results.iter().any(|result| matches!(result, Inferred::Fails)) {
                    return Inferred::Fails;
                }
                let values: Option<Vec<_>> = results.into_iter().map(Inferred::into_value).collect();
                let result = values.and_then(|values| function.call(name, &values, &mut Budget::new(0)).ok());
                result.map_or(Inferred::Unknown, Inferred::Is)
            }
            Node::Loop { kind, range, condition, .. } => match (self.infer(range), self.infer(condition)) {
                (Inferred::Is(Value::List(entries)), _)
                    if entries.is_empty() && *kind != LoopKind::Filter =>
                {
                    Inferred::Is(Value::Bool(*kind == LoopKind::All))
                }
                (Inferred::Fails, _) | (Inferred::Is(_), Inferred::Fails) => Inferred::Fails,
                _ => Inferred::Unknown,
            },
        }
    }

    fn attribute(self, attribute: &Attribute) -> Inferred {
        match (self, attribute) {
            (_, Attribute::Authenticated) => Inferred::Is(Value::Bool(self != Self::Anonymous)),
            (Self::Anonymous, Attribute::Scopes) => Inferred::Is(Value::List(Vec::new().into())),
            (
                Self::Anonymous,
                Attribute::Text(Field::Tenant | Field::Client | Field::Plan | Field::Issuer),
            )
            | (Self::Anonymous | Self::WithoutToken, Attribute::Claim(_)) => Inferred::Is(Value::Absent),
            (Self::Customer, Attribute::Text(Field::Tenant | Field::Client)) => Inferred::Present,
            _ => Inferred::Unknown,
        }
    }
}

impl Inferred {
    fn accessed(self, access: Access) -> Self {
        match (self, access) {
            (Self::Is(Value::Absent), Access::Required) => Self::Fails,
            (Self::Is(value), Access::Presence) => Self::Is(Value::Bool(!value.is_absent())),
            (Self::Present, Access::Presence) => Self::Is(Value::Bool(true)),
            (other, _) => other,
        }
    }

    fn into_value(self) -> Option<Value<'static>> {
        match self {
            Self::Is(value) => Some(value),
            _ => None,
        }
    }
}

/// As in an evaluation, one decisive operand decides even if the other fails.
fn logical(decisive: bool, left: Inferred, right: Inferred) -> Inferred {
    use Inferred::{Fails, Is, IsOrFails, Unknown};

    match (left, right) {
        (Is(Value::Bool(one)), _) | (_, Is(Value::Bool(one))) if one == decisive => Is(Value::Bool(decisive)),
        (Is(_), other) | (other, Is(_)) => other,
        (IsOrFails(one), _) | (_, IsOrFails(one)) if one == decisive => IsOrFails(decisive),
        (Fails, Fails | IsOrFails(_)) | (IsOrFails(_), Fails) => Fails,
        (Fails, _) | (_, Fails) => IsOrFails(decisive),
        (IsOrFails(both), IsOrFails(_)) => IsOrFails(both),
        _ => Unknown,
    }
}

fn binary(operator: Operator, left: Inferred, right: Inferred) -> Inferred {
    match (left, right) {
        (Inferred::Fails, _) | (_, Inferred::Fails) => Inferred::Fails,
        (Inferred::Is(left), Inferred::Is(right)) => {
            operator.apply(&left, &right, &mut Budget::new(0)).map_or(Inferred::Unknown, Inferred::Is)
        }
        (_, Inferred::Is(Value::List(entries))) if entries.is_empty() && matches!(operator, Operator::In) => {
            Inferred::Is(Value::Bool(false))
        }
        _ => Inferred::Unknown,
    }
}
