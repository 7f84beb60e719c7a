//! A checked expression, in which all names are resolved. A `label` names its node in errors.

use crate::Field;
use crate::functions::Function;
use crate::operators::Operator;
use crate::value::Value;

#[derive(Debug)]
pub(crate) enum Node {
    Constant(Value<'static>),
    /// The variable of an enclosing loop or `optMap`, counted from the outermost.
    Variable(usize),
    Attribute {
        attribute: Attribute,
        access: Access,
        label: Box<str>,
    },
    Element {
        container: Box<Node>,
        key: Box<Node>,
        access: Access,
        label: Box<str>,
    },
    /// `value()` or `hasValue()`.
    Unwrap {
        optional: Box<Node>,
        access: Access,
        label: Box<str>,
    },
    /// `or` or `orValue`.
    Fallback {
        optional: Box<Node>,
        fallback: Box<Node>,
    },
    /// `optMap` or `optFlatMap`.
    MapOptional {
        optional: Box<Node>,
        body: Box<Node>,
    },
    Not(Box<Node>),
    /// `||` if one `true` operand decides the result, and `&&` if one `false` operand does.
    Logical {
        decisive: bool,
        left: Box<Node>,
        right: Box<Node>,
    },
    Conditional {
        condition: Box<Node>,
        then: Box<Node>,
        otherwise: Box<Node>,
    },
    Binary {
        operator: Operator,
        symbol: &'static str,
        left: Box<Node>,
        right: Box<Node>,
    },
    Call {
        function: Function,
        name: Box<str>,
        arguments: Box<[Node]>,
    },
    Loop {
        kind: LoopKind,
        range: Box<Node>,
        condition: Box<Node>,
        label: Box<str>,
    },
}

#[derive(Clone, Debug)]
pub(crate) enum Attribute {
    Text(Field),
    Address,
    Param(Box<str>),
    Header(Box<str>),
    Query,
    Cookies,
    AllCookies(Box<str>),
    Json,
    Authenticated,
    Scopes,
    Claim(Box<str>),
    ResponseStatus,
    ResponseHeader(Box<str>),
}

/// How something that may be absent is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// `a.b`
    Required,
    /// `a.?b`
    Optional,
    /// `has(a.b)`
    Presence,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoopKind {
    All,
    Exists,
    ExistsOne,
    Filter,
}
