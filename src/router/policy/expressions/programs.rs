//! Compiles each distinct expression once, however many routes and revisions have it.
//!
//! An expression takes about a millisecond to compile, and 10,000 routes may inherit it. So a program does
//! not depend on its route, and the process shares it for as long as anything uses it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use config::cost::Cost;
use config::expressions::{ExpressionKey, ExpressionSource};
use config::gateway::GatewayConfiguration;
use config::reader::nearest;
use config::route::Route;
use expression::{CompileError, Expression, Purpose};
use parking_lot::Mutex;

use super::timing::unavailable_input;

type ProgramId = (ExpressionSource, Purpose);
type Compiled = Result<Arc<Expression>, CompileError>;

static IN_USE: Mutex<BTreeMap<ProgramId, Weak<Expression>>> = Mutex::new(BTreeMap::new());

/// An expression that a route cannot use.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{key}, at byte {}: {error}{}",
    error.offset + 1,
    error.help.as_ref().map_or_default(|help| format!(" (help: {help})"))
)]
pub struct InvalidExpression {
    /// Its path below the route, such as `require.own-org`.
    pub key: String,
    pub error: CompileError,
}

/// The results of compiling some expressions.
#[derive(Debug)]
pub struct Programs(BTreeMap<ProgramId, Compiled>);

impl Programs {
    pub fn compile<'a>(expressions: impl Iterator<Item = (ExpressionKey<'a>, &'a ExpressionSource)>) -> Self {
        let mut programs = BTreeMap::new();
        for (key, source) in expressions {
            programs.entry(id_of(key, source)).or_insert_with_key(compile_shared);
        }
        Self(programs)
    }

    /// # Errors
    /// The expression is invalid on any route.
    pub fn get(
        &self,
        key: ExpressionKey<'_>,
        source: &ExpressionSource,
    ) -> Result<Arc<Expression>, InvalidExpression> {
        let id = id_of(key, source);
        let compiled = self.0.get(&id).cloned().unwrap_or_else(|| compile_shared(&id));
        compiled.map_err(|error| InvalidExpression { key: key.to_string(), error })
    }

    pub fn sources(&self) -> impl Iterator<Item = &ExpressionSource> {
        self.0.keys().map(|(source, _)| source)
    }

    /// The claims that identities must keep, with repetitions.
    pub fn claims(&self) -> impl Iterator<Item = &str> {
        self.valid().flat_map(|program| &program.reads().claims).map(String::as_str)
    }

    /// The expressions that have compiled.
    pub fn valid(&self) -> impl Iterator<Item = &Expression> {
        self.0.values().flatten().map(Arc::as_ref)
    }

    /// The string constants of all expressions.
    pub fn strings(&self) -> BTreeSet<String> {
        self.valid().flat_map(Expression::strings).map(str::to_owned).collect()
    }

    /// The expressions of `route_defaults` that are invalid, even if no route inherits them.
    pub(crate) fn errors_in_defaults(&self, document: &GatewayConfiguration) -> Vec<InvalidExpression> {
        let defaults = document.route_defaults.iter().flat_map(|defaults| defaults.expressions());
        defaults.filter_map(|(key, source)| self.get(key, source).err()).collect()
    }

    /// The expressions of `route` that are invalid, or that do not fit the route.
    pub(super) fn errors_in(&self, document: &GatewayConfiguration, route: &Route) -> Vec<InvalidExpression> {
        let mut errors = Vec::new();
        for (key, source) in route.expressions() {
            let program = match self.get(key, source) {
                Ok(program) => program,
                Err(invalid) => {
                    errors.push(invalid);
                    continue;
                }
            };

            let error = match key {
                // A default value may read a capture that only the routes which use it have.
                ExpressionKey::Value(name) if !document.values_used_by(route).contains(name) => None,
                ExpressionKey::Value(name) => unknown_capture(&program, route)
                    .or_else(|| unavailable_input(document, route, name, program.reads()))
                    .or_else(|| if is_cost(route, name) { unusable_cost(&program) } else { None }),
                _ => unknown_capture(&program, route),
            };
            errors.extend(error.map(|error| InvalidExpression { key: key.to_string(), error }));
        }
        errors
    }
}

fn id_of(key: ExpressionKey<'_>, source: &ExpressionSource) -> ProgramId {
    let purpose = match key {
        ExpressionKey::Rule(_) | ExpressionKey::When(_) => Purpose::Condition,
        ExpressionKey::Value(_) => Purpose::Value,
    };
    (source.clone(), purpose)
}

fn compile_shared(id: &ProgramId) -> Compiled {
    let known = IN_USE.lock().get(id).and_then(Weak::upgrade);
    if let Some(program) = known {
        return Ok(program);
    }

    let (source, purpose) = id;
    let program = Arc::new(Expression::compile(source.as_str(), *purpose)?);

    let mut in_use = IN_USE.lock();
    in_use.retain(|_, program| program.strong_count() > 0);
    in_use.insert(id.clone(), Arc::downgrade(&program));
    Ok(program)
}

fn is_cost(route: &Route, name: &str) -> bool {
    route.charges.iter().any(|charge| matches!(&charge.cost, Cost::Computed(cost) if cost.value == name))
}

fn unknown_capture(program: &Expression, route: &Route) -> Option<CompileError> {
    let captures = route.matches.path.capture_names();
    let (name, offset) =
        program.reads().params.iter().find(|(name, _)| !captures.contains(&name.as_str()))?;
    let help = nearest(name, captures).unwrap_or_else(|| {
        format!("capture it in `match.path` as {{{name}}}, or write `request.query.{name}` for the query")
    });
    let message = format!("the route's path has no capture `{name}`");
    Some(CompileError { offset: *offset, message, help: Some(help) })
}

fn unusable_cost(program: &Expression) -> Option<CompileError> {
    let (message, help) = if !program.may_be_number() {
        ("this value is a cost, so it must be a number", "convert it with `int(…)` or `double(…)`")
    } else if program.is_optional() {
        ("this value is a cost, so it cannot be optional", "give it a default with `.orValue(1)`")
    } else {
        return None;
    };
    Some(CompileError { offset: 0, message: message.to_owned(), help: Some(help.to_owned()) })
}
