//! Evaluates checked expressions for one request.
//!
//! ```text
//! readings     evaluates an expression again for each way in which the upstream may read the request
//! comparisons  compares values as a lenient upstream does
//! field_names  finds the other spelling of a protobuf field
//! scopes       finds the scopes with which a rule would hold
//! ```

mod comparisons;
mod field_names;
mod readings;
mod scopes;

use std::borrow::Cow;
use std::fmt;

use self::readings::Readings;
pub use self::readings::ValueResults;
use self::scopes::ScopeSearch;
use crate::budget::{Budget, CALL, COMPARED_BYTES, ITERATIONS_MAX, STEP};
use crate::error::{EvaluationError, Failure, Reason};
use crate::operators::Operator;
use crate::tree::{Access, Attribute, LoopKind, Node};
use crate::value::{EqualRepeats, Value, whole_number};
use crate::{Expression, Field, Inputs, Json, Pair};

pub(crate) const VALUE_BYTES_MAX: usize = 16 << 10;

/// The result of an expression with [`Purpose::Value`](crate::Purpose::Value).
#[derive(Clone, Debug, PartialEq)]
pub enum Scalar {
    /// At most 16 KiB, of any characters.
    String(String),
    Int(i64),
    /// Finite. A whole number up to 2^53 is an `Int` instead.
    Double(f64),
}

impl fmt::Display for Scalar {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::String(text) => text.fmt(f),
            Self::Int(number) => number.fmt(f),
            Self::Double(number) => number.fmt(f),
        }
    }
}

/// All expressions that one evaluator evaluates share one work limit.
pub struct Evaluator<'a> {
    inputs: &'a dyn Inputs,
    budget: Budget,
    iterations: usize,
    variables: Vec<Variable<'a>>,
    query: Option<Value<'a>>,
    cookies: Option<Value<'a>>,
    /// `None`: not requested yet. [`Value::Absent`]: no cookie is encoded.
    decoded_cookies: Option<Value<'a>>,
    all_cookies: Option<Vec<Pair<'a>>>,
    readings: Readings<'a>,
    /// Set only within [`Evaluator::scopes_to_meet`].
    scope_search: Option<Box<ScopeSearch>>,
}

struct Variable<'a> {
    value: Value<'a>,
    is_from_path: bool,
}

impl<'a> Evaluator<'a> {
    pub fn new(inputs: &'a dyn Inputs) -> Self {
        let budget = Budget::new(inputs.json().map_or(0, |json| json.body_bytes));
        Self {
            inputs,
            budget,
            iterations: 0,
            variables: Vec::new(),
            query: None,
            cookies: None,
            decoded_cookies: None,
            all_cookies: None,
            readings: Readings::default(),
            scope_search: None,
        }
    }

    /// The result for the request as it was sent. See also [`Evaluator::holds`] and [`Evaluator::may_hold`].
    ///
    /// # Errors
    /// If an input is missing, ambiguous or of the wrong type, or if a limit is exceeded.
    pub fn condition(&mut self, expression: &'a Expression) -> Result<bool, EvaluationError> {
        self.begin(expression);
        Ok(self.test(&expression.root)?)
    }

    /// `None`: the result is an optional that is empty or `null`.
    ///
    /// # Errors
    /// As [`Evaluator::condition`], or if the result is not a [`Scalar`].
    pub fn value(&mut self, expression: &'a Expression) -> Result<Option<Scalar>, EvaluationError> {
        self.begin(expression);
        self.scalar(expression)
    }

    fn scalar(&mut self, expression: &'a Expression) -> Result<Option<Scalar>, EvaluationError> {
        let scalar = match self.evaluate(&expression.root)? {
            Value::Absent | Value::Null if expression.is_optional() => return Ok(None),
            Value::String(text) if text.len() > VALUE_BYTES_MAX => Err(Reason::TooLong),
            Value::String(text) => Ok(Scalar::String(String::from(&*text))),
            Value::Int(number) => Ok(Scalar::Int(number)),
            // A double would merge neighbouring 64-bit IDs into one quota key.
            Value::Uint(number) => {
                Ok(i64::try_from(number).map_or_else(|_| Scalar::String(number.to_string()), Scalar::Int))
            }
            Value::Double(number) if number.is_finite() => {
                Ok(whole_number(number).map_or(Scalar::Double(number), Scalar::Int))
            }
            _ => Err(Reason::NotScalar),
        };
        Ok(Some(scalar.map_err(Failure::from)?))
    }

    pub(crate) fn evaluate(&mut self, node: &'a Node) -> Result<Value<'a>, Failure<'a>> {
        self.budget.charge(STEP)?;

        match node {
            // Borrowed, so that the workers do not contend for a reference count.
            Node::Constant(Value::String(text)) => Ok(Value::from(&**text)),
            Node::Constant(value) => Ok(value.clone()),
            Node::Variable(index) => {
                let Variable { value, is_from_path } = &self.variables[*index];
                self.readings.marks.path += u32::from(*is_from_path);
                Ok(value.clone())
            }
            Node::Attribute { attribute, access, label } => accessed(self.read(attribute), *access, label),
            Node::Element { container, key, access, label } => {
                let container = self.evaluate(container)?;
                if container.is_absent() {
                    return accessed(Ok(Value::Absent), *access, label);
                }

                let marks = self.readings.marks;
                let key = self.evaluate(key)?;
                let key = self.respelled(&container, key).map_err(|reason| reason.of(label))?;
                let element = accessed(container.get(&key, &mut self.budget), *access, label)?;
                self.reconsider(node, marks, &[key, container], element)
            }
            Node::Unwrap { optional, access, label } => {
                accessed(Ok(self.evaluate(optional)?), *access, label)
            }
            Node::Fallback { optional, fallback } => match self.evaluate(optional)? {
                Value::Absent => self.evaluate(fallback),
                value => Ok(value),
            },
            Node::MapOptional { optional, body } => match self.evaluate_variable(optional)? {
                Variable { value: Value::Absent, .. } => Ok(Value::Absent),
                variable => self.with_variable(variable, |this| this.evaluate(body)),
            },
            Node::Not(operand) => Ok(Value::Bool(!self.test(operand)?)),
            Node::Logical { decisive, left, right } => {
                decide(*decisive, [left, right].into_iter().map(|operand| self.test(operand)))
            }
            Node::Conditional { condition, then, otherwise } => {
                let branch = if self.test(condition)? { then } else { otherwise };
                self.evaluate(branch)
            }
            Node::Binary { operator, symbol, left, right } => {
                let marks = self.readings.marks;
                let mut left = self.evaluate(left)?;
                let right_value = self.evaluate(right)?;
                if matches!(operator, Operator::In) {
                    self.note_scope_test(&left, right);
                    left = self.respelled(&right_value, left).map_err(|reason| reason.of(symbol))?;
                }

                let result = operator.apply(&left, &right_value, &mut self.budget);
                self.reconsider(
                    node,
                    marks,
                    &[left, right_value],
                    result.map_err(|reason| reason.of(symbol))?,
                )
            }
            Node::Call { function, name, arguments } => {
                let marks = self.readings.marks;
                let arguments = arguments
                    .iter()
                    .map(|argument| self.evaluate(argument))
                    .collect::<Result<Vec<_>, _>>()?;
                let result =
                    function.call(name, &arguments, &mut self.budget).map_err(|reason| reason.of(name))?;
                self.reconsider(node, marks, &arguments, result)
            }
            Node::Loop { kind, range, condition, label } => {
                let marks = self.readings.marks;
                let result = self.run_loop(*kind, range, condition, label)?;
                self.reconsider(node, marks, &[], result)
            }
        }
    }

    fn test(&mut self, node: &'a Node) -> Result<bool, Failure<'a>> {
        match self.evaluate(node)? {
            Value::Bool(result) => Ok(result),
            _ => Err(Reason::NotBoolean.into()),
        }
    }

    fn evaluate_variable(&mut self, node: &'a Node) -> Result<Variable<'a>, Failure<'a>> {
        let path_reads = self.readings.marks.path;
        let value = self.evaluate(node)?;
        Ok(Variable { value, is_from_path: self.readings.marks.path != path_reads })
    }

    fn with_variable<T>(&mut self, variable: Variable<'a>, evaluate: impl FnOnce(&mut Self) -> T) -> T {
        self.variables.push(variable);
        let result = evaluate(self);
        self.variables.pop();
        result
    }

    fn run_loop(
        &mut self,
        kind: LoopKind,
        range: &'a Node,
        condition: &'a Node,
        label: &'a str,
    ) -> Result<Value<'a>, Failure<'a>> {
        let Variable { value: range, is_from_path } = self.evaluate_variable(range)?;
        let elements = range.elements(&mut self.budget).map_err(|reason| reason.of(label))?;
        if matches!(kind, LoopKind::All | LoopKind::Exists) {
            return decide(
                kind == LoopKind::Exists,
                elements.map(|value| self.iterate(Variable { value, is_from_path }, condition)),
            );
        }

        self.budget.charge(CALL)?;
        let mut matching = Vec::new();
        for element in elements {
            if self.iterate(Variable { value: element.clone(), is_from_path }, condition)? {
                matching.push(element);
            }
        }
        Ok(if kind == LoopKind::Filter {
            Value::List(matching.into())
        } else {
            Value::Bool(matching.len() == 1)
        })
    }

    fn iterate(&mut self, element: Variable<'a>, condition: &'a Node) -> Result<bool, Failure<'a>> {
        self.iterations += 1;
        if self.iterations > ITERATIONS_MAX {
            return Err(Reason::TooManyIterations.into());
        }
        self.budget.charge(STEP)?;
        self.with_variable(element, |this| this.test(condition))
    }

    fn read(&mut self, attribute: &Attribute) -> Result<Value<'a>, Reason> {
        let inputs = self.inputs;
        let budget = &mut self.budget;

        match attribute {
            Attribute::Text(Field::Path) => text(self.readings.path(inputs), budget),
            Attribute::Text(Field::Method) => text(self.readings.method(inputs), budget),
            Attribute::Text(field) => text(inputs.text(*field), budget),
            Attribute::Param(name) => text(self.readings.param(inputs, name), budget),
            Attribute::Header(name) => header(self.readings.header(inputs, name), budget),
            // `ip(...)` rejects the IPv4-mapped addresses of a dual-stack listener.
            Attribute::Address => {
                budget.charge(CALL)?;
                text(inputs.address().map(|address| address.to_canonical().to_string().into()), budget)
            }
            Attribute::Query => cached(&mut self.query, || {
                Value::entries_of(inputs.query(), EqualRepeats::Unreadable, budget).map(Value::Query)
            }),
            Attribute::Cookies => {
                let mut map =
                    |pairs| Value::entries_of(pairs, EqualRepeats::OneValue, budget).map(Value::Map);
                let as_sent = cached(&mut self.cookies, || map(inputs.cookies()))?;
                let decoded = cached(&mut self.decoded_cookies, || {
                    inputs.decoded_cookies().map_or(Ok(Value::Absent), map)
                })?;
                Ok(self.readings.cookies(as_sent, decoded))
            }
            Attribute::AllCookies(name) => {
                values_of(self.all_cookies.get_or_insert_with(|| inputs.cookies()), name, budget)
            }
            Attribute::ResponseStatus => {
                Ok(inputs.response_status().map_or(Value::Absent, |status| Value::Int(status.into())))
            }
            Attribute::ResponseHeader(name) => header(inputs.response_header(name), budget),
            Attribute::Json => Ok(inputs.json().map_or(Value::Absent, Json::root)),
            Attribute::Authenticated => Ok(Value::Bool(inputs.is_authenticated())),
            Attribute::Scopes => {
                budget.charge(CALL + STEP * inputs.scopes().len())?;
                let granted = inputs.scopes().iter().map(|scope| Value::from(&**scope));
                let assumed = self.scope_search.as_deref().map_or(&[][..], |search| &search.assumed);
                Ok(Value::List(granted.chain(assumed.iter().map(|scope| Value::copy_of(scope))).collect()))
            }
            Attribute::Claim(name) => {
                budget.charge(STEP)?;
                let Some(claim) = inputs.claim(name) else { return Ok(Value::Absent) };
                self.readings.marks.other += u32::from(claim.is_array() || claim.is_object());
                Value::from_claim(claim, budget)
            }
        }
    }
}

fn accessed<'a>(
    found: Result<Value<'a>, Reason>,
    access: Access,
    label: &'a str,
) -> Result<Value<'a>, Failure<'a>> {
    match (found, access) {
        (Err(reason), _) => Err(reason.of(label)),
        (Ok(Value::Absent), Access::Required) => Err(Reason::Missing.of(label)),
        (Ok(value), Access::Presence) => Ok(Value::Bool(!value.is_absent())),
        (Ok(value), _) => Ok(value),
    }
}

/// One decisive operand decides the result, even if another fails: no value of that one would change it.
fn decide<'a>(
    decisive: bool,
    operands: impl Iterator<Item = Result<bool, Failure<'a>>>,
) -> Result<Value<'a>, Failure<'a>> {
    let mut first_failure = None;
    for operand in operands {
        match operand {
            Ok(result) if result == decisive => return Ok(Value::Bool(decisive)),
            Ok(_) => {}
            Err(failure) if failure.reason.is_fatal() => return Err(failure),
            Err(failure) => first_failure = first_failure.or(Some(failure)),
        }
    }
    first_failure.map_or(Ok(Value::Bool(!decisive)), Err)
}

/// Charges for the text, because the inputs may have decoded or copied it.
fn text<'a>(text: Option<Cow<'a, str>>, budget: &mut Budget) -> Result<Value<'a>, Reason> {
    budget.charge(CALL + 4 * text.as_deref().map_or(0, str::len))?;
    Ok(text.map_or(Value::Absent, Value::from))
}

fn header<'a>(bytes: Option<Cow<'a, [u8]>>, budget: &mut Budget) -> Result<Value<'a>, Reason> {
    budget.charge(CALL + 8 * bytes.as_deref().map_or(0, <[u8]>::len))?;
    let value = match bytes {
        None => Ok(Value::Absent),
        Some(Cow::Borrowed(bytes)) => str::from_utf8(bytes).map(Value::from),
        Some(Cow::Owned(bytes)) => str::from_utf8(&bytes).map(Value::copy_of),
    };
    value.map_err(|_| Reason::Unreadable)
}

/// The readable values of one name, in their order.
fn values_of<'a>(pairs: &[Pair<'a>], wanted: &str, budget: &mut Budget) -> Result<Value<'a>, Reason> {
    budget.charge(CALL + pairs.len() * (STEP / 4 + wanted.len() / COMPARED_BYTES))?;
    let values = pairs.iter().filter(|(name, _)| name == wanted).filter_map(|(_, value)| value.clone());
    values.map(|value| text(Some(value), budget)).collect::<Result<_, _>>().map(Value::List)
}

fn cached<'a>(
    cache: &mut Option<Value<'a>>,
    read: impl FnOnce() -> Result<Value<'a>, Reason>,
) -> Result<Value<'a>, Reason> {
    match cache {
        Some(value) => Ok(value.clone()),
        None => Ok(cache.insert(read()?).clone()),
    }
}
