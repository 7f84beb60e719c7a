//! The binary operators that evaluate both operands.

use std::cmp::Ordering;

use crate::budget::{Budget, CALL, COMPARED_BYTES, STEP};
use crate::error::Reason;
use crate::value::Value;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Operator {
    Equal,
    NotEqual,
    In,
    /// `<`, `<=`, `>` or `>=`, as a test of the operands' order.
    Order(fn(Ordering) -> bool),
    Arithmetic(Arithmetic),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Arithmetic {
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
}

pub(crate) const OPERATORS: [(&str, Operator); 12] = [
    ("==", Operator::Equal),
    ("!=", Operator::NotEqual),
    ("in", Operator::In),
    ("<", Operator::Order(Ordering::is_lt)),
    ("<=", Operator::Order(Ordering::is_le)),
    (">", Operator::Order(Ordering::is_gt)),
    (">=", Operator::Order(Ordering::is_ge)),
    ("+", Operator::Arithmetic(Arithmetic::Add)),
    ("-", Operator::Arithmetic(Arithmetic::Subtract)),
    ("*", Operator::Arithmetic(Arithmetic::Multiply)),
    ("/", Operator::Arithmetic(Arithmetic::Divide)),
    ("%", Operator::Arithmetic(Arithmetic::Remainder)),
];

impl Operator {
    pub(crate) fn apply<'a>(
        self,
        left: &Value<'a>,
        right: &Value<'a>,
        budget: &mut Budget,
    ) -> Result<Value<'a>, Reason> {
        Ok(Value::Bool(match self {
            Self::Equal => equals(left, right, budget)?,
            Self::NotEqual => !equals(left, right, budget)?,
            Self::In => contains(right, left, budget)?,
            Self::Order(test) => compare(left, right, budget)?.is_some_and(test),
            Self::Arithmetic(operation) => return operation.apply(left, right, budget),
        }))
    }
}

impl Arithmetic {
    fn apply<'a>(
        self,
        left: &Value<'a>,
        right: &Value<'a>,
        budget: &mut Budget,
    ) -> Result<Value<'a>, Reason> {
        // A concatenated string is copied up to three times.
        budget.charge(CALL + 3 * (left.len_bytes() + right.len_bytes()))?;

        if self == Self::Add && left.is_list() && right.is_list() {
            let left = left.elements(budget)?;
            let right = right.elements(budget)?;
            budget.charge(2 * STEP * (left.len() + right.len()))?;
            return Ok(Value::List(left.chain(right).collect()));
        }

        let left = left.to_library()?;
        let right = right.to_library()?;
        let result = match self {
            Self::Add => left.as_adder().map(|left| left.add(&*right)),
            Self::Subtract => left.as_subtractor().map(|left| left.sub(&*right)),
            Self::Multiply => left.as_multiplier().map(|left| left.mul(&*right)),
            Self::Divide => left.as_divider().map(|left| left.div(&*right)),
            Self::Remainder => left.as_modder().map(|left| left.modulo(&*right)),
        };
        Ok(Value::from_library(&*result.ok_or(Reason::WrongType)??))
    }
}

/// Numbers are compared by value. Other values of different types are unequal.
fn equals<'a>(left: &Value<'a>, right: &Value<'a>, budget: &mut Budget) -> Result<bool, Reason> {
    budget.charge(STEP + left.len_bytes().min(right.len_bytes()) / COMPARED_BYTES)?;
    match (left, right) {
        (Value::String(left), Value::String(right)) => Ok(**left == **right),
        (Value::Bool(left), Value::Bool(right)) => Ok(left == right),
        (Value::Null, Value::Null) => Ok(true),
        (Value::Opaque(left), Value::Opaque(right)) => Ok(left.equals(&**right)),
        _ if left.is_number() && right.is_number() => {
            Ok(compare(left, right, budget)? == Some(Ordering::Equal))
        }
        _ if (left.is_list() && right.is_list()) || (left.is_map() && right.is_map()) => {
            have_equal_elements(left, right, budget)
        }
        _ => Ok(false),
    }
}

fn have_equal_elements<'a>(left: &Value<'a>, right: &Value<'a>, budget: &mut Budget) -> Result<bool, Reason> {
    budget.charge(STEP)?;
    let left_elements = left.elements(budget)?;
    let right_elements = right.elements(budget)?;
    if left_elements.len() != right_elements.len() {
        return Ok(false);
    }

    for (element, other) in left_elements.zip(right_elements) {
        budget.charge(STEP)?;
        let is_equal = if left.is_map() {
            equals(&left.get(&element, budget)?, &right.get(&element, budget)?, budget)?
        } else {
            equals(&element, &other, budget)?
        };
        if !is_equal {
            return Ok(false);
        }
    }
    Ok(true)
}

fn contains<'a>(container: &Value<'a>, wanted: &Value<'a>, budget: &mut Budget) -> Result<bool, Reason> {
    if container.is_map() {
        return Ok(!container.get(wanted, budget)?.is_absent());
    }

    for element in container.elements(budget)? {
        if equals(&element, wanted, budget)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// `None`: one of the numbers is NaN.
pub(crate) fn compare(
    left: &Value<'_>,
    right: &Value<'_>,
    budget: &mut Budget,
) -> Result<Option<Ordering>, Reason> {
    match (left, right) {
        (Value::Int(left), Value::Int(right)) => Ok(Some(left.cmp(right))),
        (Value::Double(left), Value::Double(right)) => Ok(left.partial_cmp(right)),
        (Value::Double(nan), other) | (other, Value::Double(nan)) if nan.is_nan() && other.is_number() => {
            Ok(None)
        }
        _ => {
            budget.charge(CALL + 2 * (left.len_bytes() + right.len_bytes()))?;
            let left = left.to_library()?;
            Ok(Some(left.as_comparer().ok_or(Reason::WrongType)?.compare(&*right.to_library()?)?))
        }
    }
}
