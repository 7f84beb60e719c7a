//! Checks calls of functions and macros.

use std::cmp::Ordering;

use cel::IdedExpr;
use cel::common::ast::{CallExpr, Expr};
use cel::common::decls::OverloadDecl;

use super::{Checked, Checker, Selection, label, string_literal};
use crate::CompileError;
use crate::budget::Budget;
use crate::functions::{self, Cost, Function, LIBRARY_FUNCTIONS, Returns};
use crate::pattern::Pattern;
use crate::tree::{Access, LoopKind, Node};
use crate::types::Type;
use crate::value::Value;

/// The functions and macros that do not come from the library, and how each is called.
const USAGES: &[(&str, &str)] = &[
    ("has", "has(map.field)"),
    ("all", "list.all(x, condition)"),
    ("exists", "list.exists(x, condition)"),
    ("exists_one", "list.exists_one(x, condition)"),
    ("filter", "list.filter(x, condition)"),
    ("size", "size(value)"),
    ("matches", "string.matches('pattern')"),
    ("join", "list.join(separator)"),
    ("type", "type(value)"),
    ("dyn", "dyn(value)"),
    ("math.greatest", "math.greatest(number, ...)"),
    ("math.least", "math.least(number, ...)"),
    ("optional.none", "optional.none()"),
    ("optional.of", "optional.of(value)"),
    ("optional.ofNonZeroValue", "optional.ofNonZeroValue(value)"),
    ("hasValue", "map.?field.hasValue()"),
    ("value", "map.?field.value()"),
    ("or", "map.?field.or(optional)"),
    ("orValue", "map.?field.orValue(default)"),
    ("optMap", "map.?field.optMap(x, value)"),
    ("optFlatMap", "map.?field.optFlatMap(x, optional)"),
];

/// The prefixes of function names such as `math.abs`.
const PREFIXES: [&str; 3] = ["ip", "math", "optional"];

impl Checker<'_> {
    pub(super) fn call(&mut self, syntax: &IdedExpr, call: &CallExpr) -> Checked {
        let mut name = call.func_name.clone();
        let mut target = call.target.as_deref();
        if let Some(IdedExpr { expr: Expr::Ident(prefix), .. }) = target
            && PREFIXES.contains(&prefix.as_str())
            && self.variable(prefix).is_none()
        {
            name = format!("{prefix}.{name}");
            target = None;
        }

        let name = name.as_str();
        match (name, target, call.args.as_slice()) {
            ("has", None, [field]) => match Selection::of(field) {
                Some(selection) => self.selection(Selection { access: Access::Presence, ..selection }),
                None => Err(self.unknown_function(syntax, name)),
            },
            ("all", Some(range), [x, body]) => self.for_each(LoopKind::All, name, range, x, body),
            ("exists", Some(range), [x, body]) => self.for_each(LoopKind::Exists, name, range, x, body),
            ("exists_one", Some(range), [x, body]) => {
                self.for_each(LoopKind::ExistsOne, name, range, x, body)
            }
            ("filter", Some(range), [x, body]) => self.for_each(LoopKind::Filter, name, range, x, body),
            ("size", Some(value), []) | ("size", None, [value]) => self.size(syntax, value),
            ("matches", Some(text), [pattern]) | ("matches", None, [text, pattern]) => {
                self.matches(text, pattern)
            }
            ("join", Some(list), separator @ ([] | [_])) => self.join(syntax, list, separator.first()),
            ("dyn", None, [value]) => Ok((self.required(value)?.0, Type::Dyn)),
            ("type", None, [value]) => {
                let (value, _) = self.required(value)?;
                Ok((self.apply(syntax, Function::TypeOf, name, vec![value])?, Type::Name))
            }
            ("math.greatest", None, numbers) => self.extreme(syntax, name, Ordering::Greater, numbers),
            ("math.least", None, numbers) => self.extreme(syntax, name, Ordering::Less, numbers),
            ("optional.none", None, []) => Ok((Node::Constant(Value::Absent), Type::optional(Type::Dyn))),
            ("optional.of", None, [value]) => {
                self.required(value).map(|(node, it)| (node, Type::optional(it)))
            }
            ("optional.ofNonZeroValue", None, [value]) => {
                let (value, found) = self.required(value)?;
                Ok((self.apply(syntax, Function::NonZero, name, vec![value])?, Type::optional(found)))
            }
            ("hasValue" | "value" | "or" | "orValue" | "optMap" | "optFlatMap", Some(target), arguments) => {
                self.optional_method(syntax, name, target, arguments)
            }
            (_, _, arguments) => self.library_function(syntax, name, target, arguments),
        }
    }

    /// Checks a body in which `variable` has the type `bound`.
    fn with_variable<T>(
        &mut self,
        variable: &IdedExpr,
        bound: Type,
        check: impl FnOnce(&mut Self) -> Result<T, CompileError>,
    ) -> Result<T, CompileError> {
        let Expr::Ident(name) = &variable.expr else {
            return Err(self.error(variable, "the first argument must be the name of a variable"));
        };
        self.variables.push((name.clone(), bound));
        let checked = check(self);
        self.variables.pop();
        checked
    }

    fn for_each(
        &mut self,
        kind: LoopKind,
        name: &str,
        range: &IdedExpr,
        variable: &IdedExpr,
        condition: &IdedExpr,
    ) -> Checked {
        let (node, found) = self.required(range)?;
        let Some(element) = found.element() else {
            return Err(self.error(range, format!("found {found}, expected a list or a map")));
        };
        let known_parsers = self.address_parsers.len();
        let condition =
            self.with_variable(variable, element.clone(), |this| this.expect(condition, &Type::Bool))?;
        if let Node::Constant(Value::List(entries)) = &node {
            self.record_invalid_addresses(entries, known_parsers);
        }

        let result = if kind == LoopKind::Filter { Type::list(element.clone()) } else { Type::Bool };
        let label = format!("{}.{name}", label(range)).into();
        Ok((Node::Loop { kind, range: node.into(), condition: condition.into(), label }, result))
    }

    /// Tries the calls of `cidr` and `ip` in a loop's body, which start at `first_parser`, on its entries.
    fn record_invalid_addresses(&mut self, entries: &[Value<'static>], first_parser: usize) {
        let function = Function::Library { is_member: false, cost: Cost::PerByte(1) };
        let variable = self.variables.len();

        for (_, name) in self.address_parsers[first_parser..].iter().filter(|(index, _)| *index == variable) {
            for entry in entries {
                if let Value::String(text) = entry
                    && function.call(name, std::slice::from_ref(entry), &mut Budget::new(0)).is_err()
                {
                    self.reads.invalid_addresses.insert(String::from(&**text));
                }
            }
        }
    }

    fn size(&mut self, syntax: &IdedExpr, value: &IdedExpr) -> Checked {
        let (node, found) = self.required(value)?;
        if found.element().is_none() && !matches!(found, Type::String | Type::Bytes) {
            return Err(self.error(value, format!("found {found}, expected a string, a list or a map")));
        }
        Ok((self.apply(syntax, Function::Size, "size", vec![node])?, Type::Int))
    }

    fn matches(&mut self, text: &IdedExpr, pattern: &IdedExpr) -> Checked {
        let node = self.expect(text, &Type::String)?;
        let Some(source) = string_literal(pattern) else {
            return Err(self
                .error(pattern, "the regular expression must be a string literal")
                .with_help("compare with a computed string by `startsWith`, `endsWith` or `contains`"));
        };

        let pattern = Pattern::compile(source, self.offset(pattern), &mut self.free_pattern_bytes)?;
        let may_test_path = self.reads.path || !self.reads.params.is_empty();
        let caseless =
            if may_test_path { Pattern::caseless(source, &mut self.free_caseless_bytes) } else { None };
        let function = Function::Matches { source: source.into(), pattern, caseless };
        Ok((self.apply(text, function, "matches", vec![node])?, Type::Bool))
    }

    fn join(&mut self, syntax: &IdedExpr, list: &IdedExpr, separator: Option<&IdedExpr>) -> Checked {
        let list = self.expect(list, &Type::list(Type::String))?;
        let separator = match separator {
            Some(separator) => self.expect(separator, &Type::String)?,
            None => Node::Constant("".into()),
        };
        Ok((self.apply(syntax, Function::Join, "join", vec![list, separator])?, Type::String))
    }

    /// Takes several numbers, or one list of them.
    fn extreme(&mut self, syntax: &IdedExpr, name: &str, wanted: Ordering, numbers: &[IdedExpr]) -> Checked {
        let (mut nodes, mut types) = self.arguments(numbers.iter())?;
        match types.as_slice() {
            [Type::List(element)] => types = vec![(**element).clone()],
            [_] => {}
            _ => nodes = vec![self.apply(syntax, Function::List, name, nodes)?],
        }
        if let Some(found) = types.iter().find(|it| !it.may_be_number()) {
            return Err(self.error(syntax, format!("found {found}, expected a number")));
        }
        Ok((self.apply(syntax, Function::Extreme(wanted), name, nodes)?, Type::of_all(types)))
    }

    fn optional_method(
        &mut self,
        syntax: &IdedExpr,
        name: &str,
        target: &IdedExpr,
        arguments: &[IdedExpr],
    ) -> Checked {
        let (optional, found) = self.optional(target)?;
        let optional = Box::new(optional);
        let label = label(target);
        let check_argument =
            if matches!(name, "or" | "optFlatMap") { Self::optional } else { Self::required };

        match (name, arguments) {
            ("hasValue", []) => Ok((Node::Unwrap { optional, access: Access::Presence, label }, Type::Bool)),
            ("value", []) => Ok((Node::Unwrap { optional, access: Access::Required, label }, found)),
            ("or" | "orValue", [fallback]) => {
                let (fallback, other) = check_argument(self, fallback)?;
                let common =
                    found.common(&other).ok_or_else(|| self.mismatch(syntax, name, &found, &other))?;
                let result = if name == "or" { Type::optional(common) } else { common };
                Ok((Node::Fallback { optional, fallback: fallback.into() }, result))
            }
            ("optMap" | "optFlatMap", [variable, body]) => {
                let (body, result) =
                    self.with_variable(variable, found, |this| check_argument(this, body))?;
                Ok((Node::MapOptional { optional, body: body.into() }, Type::optional(result)))
            }
            _ => Err(self.unknown_function(syntax, name)),
        }
    }

    fn arguments<'e>(
        &mut self,
        arguments: impl Iterator<Item = &'e IdedExpr>,
    ) -> Result<(Vec<Node>, Vec<Type>), CompileError> {
        arguments.map(|argument| self.required(argument)).collect()
    }

    fn library_function(
        &mut self,
        syntax: &IdedExpr,
        name: &str,
        target: Option<&IdedExpr>,
        arguments: &[IdedExpr],
    ) -> Checked {
        let allowed = LIBRARY_FUNCTIONS.iter().find(|(names, ..)| names.contains(&name));
        let (Some((_, returns, cost)), Some(declaration)) = (allowed, functions::declaration(name)) else {
            return Err(self.unknown_function(syntax, name));
        };

        let is_member = target.is_some();
        let (nodes, types) = self.arguments(target.into_iter().chain(arguments))?;
        if !declaration.overloads().any(|overload| accepts(overload, is_member, &types)) {
            let found = signature(name, is_member, types.iter().map(Type::to_string));
            let expected = declaration.overloads().map(|overload| {
                signature(
                    name,
                    overload.is_member_function(),
                    overload.arg_types().map(|it| it.name().to_owned()),
                )
            });
            let expected = expected.collect::<Vec<_>>().join(" or ");
            return Err(self.error(syntax, format!("found {found}, expected {expected}")));
        }

        if let ("cidr" | "ip", [Node::Variable(index)]) = (name, nodes.as_slice())
            && !is_member
        {
            self.address_parsers.push((*index, name.to_owned()));
        }

        let result = match returns {
            Returns::Always(result) => result.clone(),
            Returns::FirstArgument => types[0].clone(),
            Returns::Strings => Type::list(Type::String),
        };
        Ok((self.apply(syntax, Function::Library { is_member, cost: *cost }, name, nodes)?, result))
    }

    fn unknown_function(&self, syntax: &IdedExpr, name: &str) -> CompileError {
        if let Some((_, usage)) = USAGES.iter().find(|(known, _)| *known == name) {
            return self
                .error(syntax, format!("invalid call of `{name}`"))
                .with_help(format!("write `{usage}`"));
        }

        let unsupported = self.error(syntax, format!("`{name}` is not supported"));
        let unknown = self.error(syntax, format!("unknown function `{name}`"));
        match name {
            "map" => unsupported.with_help("test the elements with `all`, `exists` or `filter`"),
            "bind" => unsupported.with_help("repeat the expression"),
            "replace" | "format" | "quote" => {
                unsupported.with_help("build the string with `+`, `split`, `join` and `substring`")
            }
            "timestamp" | "duration" | "now" => unsupported.with_help("expressions have no clock"),
            "lower" | "toLower" | "toLowerCase" => unknown.with_help("did you mean `lowerAscii`?"),
            "len" | "length" => unknown.with_help("did you mean `size`?"),
            "min" | "max" | "math.min" | "math.max" => {
                unknown.with_help("use `math.least` or `math.greatest`")
            }
            _ => {
                let library = LIBRARY_FUNCTIONS.iter().flat_map(|(names, ..)| names.iter().copied());
                unknown.with_suggestion(name, library.chain(USAGES.iter().map(|(name, _)| *name)))
            }
        }
    }
}

fn accepts(overload: &OverloadDecl, is_member: bool, types: &[Type]) -> bool {
    let mut pairs = overload.arg_types().zip(types);
    overload.is_member_function() == is_member
        && overload.arg_types().len() == types.len()
        && pairs.all(|(declared, found)| *found == Type::Dyn || found.to_string() == declared.name())
}

/// For example, `string.startsWith(string)`.
fn signature(name: &str, is_member: bool, mut types: impl Iterator<Item = String>) -> String {
    let target = if is_member { types.next().unwrap_or_default() + "." } else { String::new() };
    format!("`{target}{name}({})`", types.collect::<Vec<_>>().join(", "))
}
