//! Checks operators, which the parser represents as calls.

use std::net::IpAddr;

use cel::IdedExpr;
use cel::common::ast::{CallExpr, operators};

use super::attributes::{Key, Selection};
use super::{Checked, Checker};
use crate::functions::Function;
use crate::operators::{Arithmetic, OPERATORS, Operator};
use crate::tree::{Access, Attribute, Node};
use crate::types::Type;
use crate::value::Value;
use crate::{CompileError, Field};

impl Checker<'_> {
    pub(super) fn operator_or_call(&mut self, syntax: &IdedExpr, call: &CallExpr) -> Checked {
        let name = call.func_name.as_str();
        let binary = OPERATORS.iter().find(|(symbol, _)| operators::find_operator(symbol) == Some(name));

        match (name, call.args.as_slice(), binary) {
            (operators::LOGICAL_NOT, [operand], _) => {
                Ok((Node::Not(self.expect(operand, &Type::Bool)?.into()), Type::Bool))
            }
            (operators::LOGICAL_AND | operators::LOGICAL_OR, [left, right], _) => {
                let left = self.expect(left, &Type::Bool)?.into();
                let right = self.expect(right, &Type::Bool)?.into();
                Ok((Node::Logical { decisive: name == operators::LOGICAL_OR, left, right }, Type::Bool))
            }
            (operators::CONDITIONAL, [condition, then, otherwise], _) => {
                let condition = self.expect(condition, &Type::Bool)?.into();
                let (then, then_type) = self.check(then)?;
                let (otherwise, otherwise_type) = self.check(otherwise)?;
                let Some(result) = then_type.common(&otherwise_type) else {
                    return Err(self.mismatch(syntax, "? :", &then_type, &otherwise_type));
                };
                Ok((Node::Conditional { condition, then: then.into(), otherwise: otherwise.into() }, result))
            }
            (operators::NEGATE, [operand], _) => match self.required(operand)? {
                (node, found @ (Type::Int | Type::Double | Type::Dyn)) => {
                    Ok((self.apply(syntax, Function::Negate, "-", vec![node])?, found))
                }
                (_, found) => Err(self.error(syntax, format!("found {found}, expected int or double"))),
            },
            (operators::IN, [key, container], _) if self.namespace(container).is_some() => {
                let access = Access::Presence;
                self.selection(Selection { syntax: key, container, key: Key::of(key), access })
            }
            (_, [left, right], Some(&(symbol, operator))) => {
                let (left, left_type) = self.required(left)?;
                let (right, right_type) = self.required(right)?;
                let Some(result) = result_type(operator, &left_type, &right_type) else {
                    return Err(self.mismatch(syntax, symbol, &left_type, &right_type));
                };

                if matches!(operator, Operator::Equal | Operator::NotEqual | Operator::In) {
                    self.compared(syntax, &left, &right)?;
                    self.compared(syntax, &right, &left)?;
                }
                Ok((Node::Binary { operator, symbol, left: left.into(), right: right.into() }, result))
            }
            _ => self.call(syntax, call),
        }
    }

    /// Checks the constants that an attribute is compared with. With one that it can never equal, `!=` would
    /// admit every request.
    fn compared(&mut self, syntax: &IdedExpr, operand: &Node, other: &Node) -> Result<(), CompileError> {
        let (attribute, label, constants) = match (operand, other) {
            (Node::Fallback { optional, .. }, _) => return self.compared(syntax, optional, other),
            (Node::Attribute { attribute, label, .. }, Node::Constant(value)) => (attribute, label, value),
            _ => return Ok(()),
        };

        let constants =
            if let Value::List(list) = constants { list } else { std::slice::from_ref(constants) };
        for constant in constants {
            let text = match constant {
                Value::String(text) if !text.is_empty() => &**text,
                _ => continue,
            };
            if let Some(help) = correction(attribute, text) {
                return Err(self.error(syntax, format!("`{label}` cannot be {text:?}")).with_help(help));
            }
            if matches!(attribute, Attribute::Text(Field::Plan)) {
                self.reads.plans.insert(text.to_owned());
            }
        }
        Ok(())
    }

    pub(super) fn mismatch(&self, syntax: &IdedExpr, name: &str, left: &Type, right: &Type) -> CompileError {
        let help = match (left, right) {
            (_, Type::String) if name == "in" => "search a string with `.contains(...)`",
            (Type::Null, _) | (_, Type::Null) => {
                "a missing value is not `null`; test for it with `has(...)`, or return `optional.none()`"
            }
            _ if left.is_optional() != right.is_optional() => "use `optional.of(...)` or `.orValue(...)`",
            _ => "convert one side with `int(...)`, `double(...)` or `string(...)`",
        };
        self.error(syntax, format!("`{name}` cannot be applied to {left} and {right}")).with_help(help)
    }
}

/// What to write instead of `text`. `None`: the attribute can have that value.
fn correction(attribute: &Attribute, text: &str) -> Option<String> {
    let canonical = match attribute {
        Attribute::Text(Field::Method) => text.to_ascii_uppercase(),
        Attribute::Text(Field::Scheme) => text.to_ascii_lowercase(),
        Attribute::Text(Field::Host) => match text.split_once(':') {
            Some((host, port)) if port.parse::<u16>().is_ok() => host.to_ascii_lowercase(),
            _ => text.to_ascii_lowercase(),
        },
        Attribute::Text(Field::Path) if !text.starts_with(['/', '*']) => format!("/{text}"),
        Attribute::Address => match text.parse::<IpAddr>() {
            Ok(address) => address.to_canonical().to_string(),
            Err(_) => {
                return Some("for a network, write `cidr('10.0.0.0/8').containsIP(request.address)`".into());
            }
        },
        _ => return None,
    };
    (canonical != text).then(|| format!("write `'{canonical}'`"))
}

/// `None`: the operator would always fail, or always have the same result.
fn result_type(operator: Operator, left: &Type, right: &Type) -> Option<Type> {
    let known = if *left == Type::Dyn { right } else { left };
    match operator {
        Operator::Equal | Operator::NotEqual => left.may_equal(right).then_some(Type::Bool),
        Operator::In => left.may_equal(right.element()?).then_some(Type::Bool),
        Operator::Order(_) => {
            let is_ordered =
                known.may_be_number() || matches!(known, Type::String | Type::Bytes | Type::Bool);
            (is_ordered && left.may_equal(right)).then_some(Type::Bool)
        }
        Operator::Arithmetic(operation) => {
            let common = left.common(right)?;
            match (operation, known) {
                (Arithmetic::Add, Type::List(_)) => Some(common),
                (Arithmetic::Add, Type::String | Type::Bytes) => Some(known.clone()),
                (Arithmetic::Remainder, Type::Double) => None,
                _ => known.may_be_number().then(|| known.clone()),
            }
        }
    }
}
