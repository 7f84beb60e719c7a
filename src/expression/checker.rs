//! Resolves the names of a parsed expression and checks its types, so that a typo is an error of the
//! configuration instead of a rule that is always true or always false.

mod attributes;
mod calls;
mod operators;

use cel::IdedExpr;
use cel::common::ast::{EntryExpr, Expr, ListExpr, LiteralValue, MapExpr, SourceInfo};

use self::attributes::{Selection, label};
use crate::budget::Budget;
use crate::functions::{Function, type_named};
use crate::parser::{self, DEPTH_MAX};
use crate::tree::Node;
use crate::types::Type;
use crate::value::Value;
use crate::{CompileError, Expression, Reads, pattern};

const TYPE_NAMES: [&str; 10] =
    ["bool", "bytes", "double", "int", "list", "map", "null_type", "string", "type", "uint"];

pub(crate) fn check(source: &str) -> Result<Expression, CompileError> {
    let (syntax, positions) = parser::parse(source)?;
    let mut checker = Checker {
        source,
        positions,
        variables: Vec::new(),
        depth: 0,
        reads: Reads::default(),
        budget: Budget::new(0),
        free_pattern_bytes: pattern::SIZE_BYTES_MAX,
        free_caseless_bytes: pattern::SIZE_BYTES_MAX,
        address_parsers: Vec::new(),
    };
    let (root, result) = checker.check(&syntax)?;
    Ok(Expression { root, result, reads: checker.reads })
}

type Checked = Result<(Node, Type), CompileError>;

struct Checker<'s> {
    source: &'s str,
    positions: SourceInfo,
    /// The variables of the enclosing loops, the outermost first.
    variables: Vec<(String, Type)>,
    depth: u16,
    reads: Reads,
    /// For calls whose arguments are constants.
    budget: Budget,
    free_pattern_bytes: usize,
    /// For the copies of patterns that ignore letter case.
    free_caseless_bytes: usize,
    /// The calls of `cidr` and `ip` on a variable: its index, and the function's name.
    address_parsers: Vec<(usize, String)>,
}

impl Checker<'_> {
    fn check(&mut self, syntax: &IdedExpr) -> Checked {
        if self.depth == DEPTH_MAX {
            return Err(parser::too_deep(self.offset(syntax)));
        }

        self.depth += 1;
        let checked = match (Selection::of(syntax), &syntax.expr) {
            (Some(selection), _) => self.selection(selection),
            (None, Expr::Literal(value)) => Ok(literal(value)),
            (None, Expr::Ident(name)) => self.identifier(syntax, name),
            (None, Expr::List(list)) => self.list(syntax, list),
            (None, Expr::Map(map)) => self.map(syntax, map),
            (None, Expr::Call(call)) => self.operator_or_call(syntax, call),
            (None, _) => Err(self.error(syntax, "protobuf messages are not supported")),
        };
        self.depth -= 1;
        checked
    }

    /// Checks an expression that must not be an optional. Two empty optionals would be equal, so a rule that
    /// compares a cookie with a header would admit a request that has neither.
    fn required(&mut self, syntax: &IdedExpr) -> Checked {
        let (node, found) = self.check(syntax)?;
        if found.is_optional() {
            return Err(self
                .error(syntax, format!("found {found}, expected a value that is not optional"))
                .with_help(
                    "remove the `?`, so that a missing value fails, or add a default with `.orValue(...)`",
                ));
        }
        Ok((node, found))
    }

    /// Checks an optional, and returns the type of its value.
    fn optional(&mut self, syntax: &IdedExpr) -> Checked {
        match self.check(syntax)? {
            (node, Type::Optional(value)) => Ok((node, *value)),
            (_, found) => Err(self.error(syntax, format!("found {found}, expected an optional")).with_help(
                "select with a question mark, as in `request.query.?page` or `request.headers[?'x-id']`",
            )),
        }
    }

    fn expect(&mut self, syntax: &IdedExpr, expected: &Type) -> Result<Node, CompileError> {
        let (node, found) = self.required(syntax)?;
        if !expected.accepts(&found) {
            return Err(self.error(syntax, format!("found {found}, expected {expected}")));
        }
        Ok(node)
    }

    fn variable(&self, name: &str) -> Option<usize> {
        self.variables.iter().rposition(|(known, _)| known == name)
    }

    fn identifier(&self, syntax: &IdedExpr, name: &str) -> Checked {
        if let Some(index) = self.variable(name) {
            return Ok((Node::Variable(index), self.variables[index].1.clone()));
        }
        if let Some(namespace) = self.namespace(syntax) {
            return Err(self.incomplete(syntax, namespace));
        }

        let error = self.error(syntax, format!("unknown variable `{name}`"));
        if self.source[..error.offset].ends_with('-') {
            return Err(
                error.with_help("put a name with a hyphen in brackets: `request.headers['x-api-key']`")
            );
        }
        if matches!(name, "jwt" | "claims" | "token") {
            return Err(error.with_help("a claim is read as in `caller.claims.sub`"));
        }
        if TYPE_NAMES.contains(&name) {
            return Ok((Node::Constant(type_named(name)), Type::Name));
        }

        let variables = self.variables.iter().map(|(name, _)| name.as_str());
        Err(error
            .with_help(format!(
                "the variables are `request`, `caller` and `response`, and a string needs quotes: `'{name}'`"
            ))
            .with_suggestion(
                name,
                variables.chain(["request", "caller", "response", "true", "false", "null"]),
            ))
    }

    fn list(&mut self, syntax: &IdedExpr, list: &ListExpr) -> Checked {
        let mut nodes = Vec::new();
        let mut types = Vec::new();
        for (index, element) in list.elements.iter().enumerate() {
            let is_optional = list.optional_indices.contains(&index);
            let (node, found) = if is_optional { self.optional(element)? } else { self.required(element)? };
            nodes.push(node);
            types.push(found);
        }
        Ok((self.apply(syntax, Function::List, "[...]", nodes)?, Type::list(Type::of_all(types))))
    }

    fn map(&mut self, syntax: &IdedExpr, map: &MapExpr) -> Checked {
        let mut nodes = Vec::new();
        let mut key_types = Vec::new();
        let mut value_types = Vec::new();
        for entry in &map.entries {
            let EntryExpr::MapEntry(entry) = &entry.expr else {
                return Err(self.error(syntax, "protobuf messages are not supported"));
            };
            let (key, key_type) = self.required(&entry.key)?;
            if !matches!(key_type, Type::Dyn | Type::String | Type::Int | Type::Uint | Type::Bool) {
                return Err(
                    self.error(&entry.key, format!("found {key_type}, expected string, int, uint or bool"))
                );
            }
            let (value, value_type) =
                if entry.optional { self.optional(&entry.value)? } else { self.required(&entry.value)? };

            nodes.extend([key, value]);
            key_types.push(key_type);
            value_types.push(value_type);
        }

        let result = Type::map(Type::of_all(key_types), Type::of_all(value_types));
        Ok((self.apply(syntax, Function::Map, "{...}", nodes)?, result))
    }

    /// Evaluates the call now if its arguments are constants. So `cidr('10.0.0.0/88')` is an error here.
    fn apply(
        &mut self,
        syntax: &IdedExpr,
        function: Function,
        name: &str,
        arguments: Vec<Node>,
    ) -> Result<Node, CompileError> {
        let constants = arguments.iter().map(|argument| match argument {
            Node::Constant(value) => Some(value.clone()),
            _ => None,
        });
        let Some(constants) = constants.collect::<Option<Vec<_>>>() else {
            return Ok(Node::Call { function, name: name.into(), arguments: arguments.into() });
        };

        match function.call(name, &constants, &mut self.budget) {
            Ok(value) => Ok(Node::Constant(value)),
            Err(reason) => Err(self.error(syntax, format!("`{name}` {reason}"))),
        }
    }

    /// Where the name or the operator of an expression is. The parser records the `.` or `(` next to a name.
    fn offset(&self, syntax: &IdedExpr) -> usize {
        let recorded = self.positions.offset_for(syntax.id).map_or(0, |(start, _)| start as usize);
        let (before, rest) = self.source.split_at(self.source.floor_char_boundary(recorded));
        match &syntax.expr {
            Expr::Call(call) if rest.starts_with('(') => {
                before.rfind(&call.func_name).unwrap_or(before.len())
            }
            Expr::Call(_) | Expr::Select(_) if rest.starts_with('.') => {
                self.source.len() - rest.trim_start_matches(['.', '?']).len()
            }
            _ => before.len(),
        }
    }

    fn error(&self, syntax: &IdedExpr, message: impl Into<String>) -> CompileError {
        CompileError::new(self.offset(syntax), message)
    }
}

fn literal(value: &LiteralValue) -> (Node, Type) {
    let found = match value {
        LiteralValue::Boolean(_) => Type::Bool,
        LiteralValue::Bytes(_) => Type::Bytes,
        LiteralValue::Double(_) => Type::Double,
        LiteralValue::Int(_) => Type::Int,
        LiteralValue::Null => Type::Null,
        LiteralValue::String(_) => Type::String,
        LiteralValue::UInt(_) => Type::Uint,
    };
    (Node::Constant(Value::from_library(&*value.to_val())), found)
}

fn string_literal(syntax: &IdedExpr) -> Option<&str> {
    match &syntax.expr {
        Expr::Literal(LiteralValue::String(text)) => Some(text.inner()),
        _ => None,
    }
}
