//! Checks selections: the fields of `request`, `caller` and `response`, and the elements of lists and maps.

use cel::IdedExpr;
use cel::common::ast::{Expr, LiteralValue, operators};

use super::{Checked, Checker, string_literal};
use crate::tree::{Access, Attribute, Node};
use crate::types::Type;
use crate::value::Value;
use crate::{CompileError, Field};

const REQUEST_FIELDS: &[&str] = &[
    "id",
    "method",
    "scheme",
    "host",
    "path",
    "params",
    "query",
    "headers",
    "cookies",
    "all_cookies",
    "address",
    "json",
];
const RESPONSE_FIELDS: &[&str] = &["status", "headers"];
const CALLER_FIELDS: &[&str] = &["authenticated", "tenant", "client", "plan", "issuer", "scopes", "claims"];

/// A group of attributes that is not a value itself. Its members are named in the source, because the names
/// decide which claims are kept, and whether an expression must wait for authentication.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Namespace {
    Request,
    Caller,
    Params,
    Headers,
    AllCookies,
    Claims,
    Response,
    ResponseHeaders,
}

/// `a.b` or `a[b]`, with or without a `?`.
#[derive(Clone, Copy)]
pub(super) struct Selection<'e> {
    pub(super) syntax: &'e IdedExpr,
    pub(super) container: &'e IdedExpr,
    pub(super) key: Key<'e>,
    pub(super) access: Access,
}

#[derive(Clone, Copy)]
pub(super) enum Key<'e> {
    Name(&'e str),
    Computed(&'e IdedExpr),
}

impl<'e> Key<'e> {
    pub(super) fn of(syntax: &'e IdedExpr) -> Self {
        string_literal(syntax).map_or(Self::Computed(syntax), Self::Name)
    }
}

impl<'e> Selection<'e> {
    pub(super) fn of(syntax: &'e IdedExpr) -> Option<Self> {
        match &syntax.expr {
            Expr::Select(select) => {
                let key = Key::Name(&select.field);
                Some(Self { syntax, container: &select.operand, key, access: Access::Required })
            }
            Expr::Call(call) => {
                let access = match call.func_name.as_str() {
                    operators::INDEX => Access::Required,
                    operators::OPT_INDEX | operators::OPT_SELECT => Access::Optional,
                    _ => return None,
                };
                let [container, key] = call.args.as_slice() else { return None };
                Some(Self { syntax, container, key: Key::of(key), access })
            }
            _ => None,
        }
    }

    fn label(self) -> Box<str> {
        let container = label(self.container);
        let is_identifier =
            |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        match self.key {
            Key::Name(name) if is_identifier(name) => format!("{container}.{name}").into(),
            Key::Name(name) => format!("{container}['{}']", name.escape_debug()).into(),
            Key::Computed(key) => format!("{container}[{}]", label(key)).into(),
        }
    }
}

/// A short form of an expression for errors, such as `request.json.items[0]`.
pub(super) fn label(syntax: &IdedExpr) -> Box<str> {
    match (Selection::of(syntax), &syntax.expr) {
        (Some(selection), _) => selection.label(),
        (None, Expr::Ident(name)) => name.as_str().into(),
        (None, Expr::Literal(LiteralValue::Int(index))) => index.inner().to_string().into(),
        (None, Expr::Call(call)) if call.target.is_some() => format!("{}(...)", call.func_name).into(),
        (None, _) => "(...)".into(),
    }
}

impl Checker<'_> {
    pub(super) fn namespace(&self, syntax: &IdedExpr) -> Option<Namespace> {
        if let Expr::Ident(name) = &syntax.expr {
            return match (name.as_str(), self.variable(name)) {
                ("request", None) => Some(Namespace::Request),
                ("caller", None) => Some(Namespace::Caller),
                ("response", None) => Some(Namespace::Response),
                _ => None,
            };
        }

        let selection = Selection::of(syntax)?;
        nested(self.namespace(selection.container)?, selection.key)
    }

    /// The error for a namespace that is used as a value, or with a computed name.
    pub(super) fn incomplete(&self, syntax: &IdedExpr, namespace: Namespace) -> CompileError {
        let (name, example) = match namespace {
            Namespace::Request => ("request", ".path"),
            Namespace::Caller => ("caller", ".tenant"),
            Namespace::Params => ("request.params", ".id"),
            Namespace::Headers => ("request.headers", "['user-agent']"),
            Namespace::AllCookies => ("request.all_cookies", ".locale[?0]"),
            Namespace::Claims => ("caller.claims", ".email"),
            Namespace::Response => ("response", ".status"),
            Namespace::ResponseHeaders => ("response.headers", "['content-type']"),
        };
        self.error(syntax, format!("`{name}` must be followed by a constant name"))
            .with_help(format!("for example, write `{name}{example}`"))
    }

    pub(super) fn selection(&mut self, selection: Selection<'_>) -> Checked {
        let Some(namespace) = self.namespace(selection.container) else { return self.element(selection) };
        if let Some(nested) = nested(namespace, selection.key) {
            return Err(self.incomplete(selection.syntax, nested));
        }
        let Key::Name(name) = selection.key else { return Err(self.incomplete(selection.syntax, namespace)) };

        if namespace == Namespace::AllCookies && selection.access == Access::Presence {
            let help = format!("write `size({}) > 0`", selection.label());
            return Err(self.error(selection.syntax, "this list is always present").with_help(help));
        }

        let (attribute, found) = self.attribute(selection.syntax, namespace, name)?;
        self.record(namespace, &attribute, self.offset(selection.syntax));

        let is_in_optional =
            Selection::of(selection.container).is_some_and(|it| it.access == Access::Optional);
        let (access, result) = accessed(selection.access, is_in_optional, found);
        Ok((Node::Attribute { attribute, access, label: selection.label() }, result))
    }

    fn element(&mut self, selection: Selection<'_>) -> Checked {
        let (container, container_type) = self.check(selection.container)?;
        let (key, key_type) = match selection.key {
            Key::Name(name) => (Node::Constant(Value::copy_of(name)), Type::String),
            Key::Computed(key) => self.required(key)?,
        };

        let found = match (container_type.unwrapped(), selection.key) {
            (Type::Dyn, _) => Type::Dyn,
            (Type::List(element), _) if key_type.may_be_number() => (**element).clone(),
            (Type::Map(key, value), _) if key.may_equal(&key_type) => (**value).clone(),
            (other, Key::Name(name)) => {
                return Err(self.error(selection.syntax, format!("{other} has no field `{name}`")));
            }
            (other, Key::Computed(key)) => {
                return Err(self.error(key, format!("{other} cannot be indexed by {key_type}")));
            }
        };

        let (access, result) = accessed(selection.access, container_type.is_optional(), found);
        let label = selection.label();
        Ok((Node::Element { container: container.into(), key: key.into(), access, label }, result))
    }

    fn attribute(
        &self,
        syntax: &IdedExpr,
        namespace: Namespace,
        name: &str,
    ) -> Result<(Attribute, Type), CompileError> {
        let text = |field| Ok((Attribute::Text(field), Type::String));
        let unknown = |known: &[&str]| {
            let help = match (namespace, name) {
                (Namespace::Request, "body") => "a JSON body is `request.json`".to_owned(),
                (_, "ip" | "client_ip" | "remote_addr") => "the client is at `request.address`".to_owned(),
                (_, "auth" | "jwt" | "token") => "a claim is read as in `caller.claims.sub`".to_owned(),
                (Namespace::Caller, _) => {
                    format!("the fields are `{}`; a claim is `caller.claims.{name}`", known.join("`, `"))
                }
                _ => format!("the fields are `{}`", known.join("`, `")),
            };
            let error = self.error(syntax, format!("unknown field `{name}`"));
            Err(error.with_help(help).with_suggestion(name, known.iter().copied()))
        };

        match (namespace, name) {
            (Namespace::Request, "id") => text(Field::Id),
            (Namespace::Request, "method") => text(Field::Method),
            (Namespace::Request, "scheme") => text(Field::Scheme),
            (Namespace::Request, "host") => text(Field::Host),
            (Namespace::Request, "path") => text(Field::Path),
            (Namespace::Request, "address") => Ok((Attribute::Address, Type::String)),
            (Namespace::Request, "query") => Ok((Attribute::Query, Type::map(Type::String, Type::String))),
            (Namespace::Request, "cookies") => {
                Ok((Attribute::Cookies, Type::map(Type::String, Type::String)))
            }
            (Namespace::Request, "json") => Ok((Attribute::Json, Type::Dyn)),
            (Namespace::Request, _) => unknown(REQUEST_FIELDS),
            (Namespace::Caller, "authenticated") => Ok((Attribute::Authenticated, Type::Bool)),
            (Namespace::Caller, "tenant") => text(Field::Tenant),
            (Namespace::Caller, "client") => text(Field::Client),
            (Namespace::Caller, "plan") => text(Field::Plan),
            (Namespace::Caller, "issuer") => text(Field::Issuer),
            (Namespace::Caller, "scopes") => Ok((Attribute::Scopes, Type::list(Type::String))),
            (Namespace::Caller, _) => unknown(CALLER_FIELDS),
            (Namespace::Params, _) => Ok((Attribute::Param(name.into()), Type::String)),
            (Namespace::Headers, _) => Ok((Attribute::Header(self.header_name(syntax, name)?), Type::String)),
            (Namespace::AllCookies, _) => Ok((Attribute::AllCookies(name.into()), Type::list(Type::String))),
            (Namespace::Response, "status") => Ok((Attribute::ResponseStatus, Type::Int)),
            (Namespace::Response, _) => unknown(RESPONSE_FIELDS),
            (Namespace::ResponseHeaders, "set-cookie") => Err(self
                .error(syntax, "`set-cookie` cannot be read, because its values cannot be joined")
                .with_help("change the upstream's cookies with `rewrite_cookies`")),
            (Namespace::ResponseHeaders, _) => {
                Ok((Attribute::ResponseHeader(self.header_name(syntax, name)?), Type::String))
            }
            (Namespace::Claims, _) => Ok((Attribute::Claim(name.into()), Type::Dyn)),
        }
    }

    fn header_name(&self, syntax: &IdedExpr, name: &str) -> Result<Box<str>, CompileError> {
        let is_in_token = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
        if name.is_empty() || !name.bytes().all(is_in_token) {
            return Err(self.error(syntax, format!("`{}` is not a header name", name.escape_debug())));
        }
        if name.bytes().any(|byte| byte.is_ascii_uppercase()) {
            let help = format!("write `{}`", name.to_ascii_lowercase());
            return Err(self.error(syntax, "header names must be in lower case").with_help(help));
        }
        Ok(name.into())
    }

    fn record(&mut self, namespace: Namespace, attribute: &Attribute, offset: usize) {
        let reads = &mut self.reads;
        reads.caller |= matches!(namespace, Namespace::Caller | Namespace::Claims);
        if let Attribute::Text(field) = attribute {
            reads.fields.insert(*field);
        }
        match attribute {
            Attribute::Text(Field::Plan) => reads.plan = true,
            Attribute::Text(Field::Client) => reads.client = true,
            Attribute::Text(Field::Issuer) => reads.issuer = true,
            Attribute::Text(Field::Method) => reads.method = true,
            Attribute::Text(Field::Path) => reads.path = true,
            Attribute::Address => reads.address = true,
            Attribute::Scopes => reads.scopes = true,
            Attribute::Param(name) => {
                reads.params.entry(name.to_string()).or_insert(offset);
            }
            Attribute::Query => reads.query = true,
            Attribute::Cookies => reads.cookies = true,
            Attribute::AllCookies(_) => {
                reads.cookies = true;
                reads.all_cookies = true;
            }
            Attribute::Json => reads.json = true,
            Attribute::ResponseStatus | Attribute::ResponseHeader(_) => reads.response = true,
            Attribute::Header(name) => reads.headers.extend([name.to_string()]),
            Attribute::Claim(name) => reads.claims.extend([name.to_string()]),
            Attribute::Text(_) | Attribute::Authenticated => {}
        }
    }
}

fn nested(parent: Namespace, key: Key<'_>) -> Option<Namespace> {
    match (parent, key) {
        (Namespace::Request, Key::Name("params")) => Some(Namespace::Params),
        (Namespace::Request, Key::Name("headers")) => Some(Namespace::Headers),
        (Namespace::Request, Key::Name("all_cookies")) => Some(Namespace::AllCookies),
        (Namespace::Caller, Key::Name("claims")) => Some(Namespace::Claims),
        (Namespace::Response, Key::Name("headers")) => Some(Namespace::ResponseHeaders),
        _ => None,
    }
}

/// The effective access and its result. After one `?`, the rest of a chain is optional too.
fn accessed(written: Access, is_in_optional: bool, found: Type) -> (Access, Type) {
    match written {
        Access::Presence => (Access::Presence, Type::Bool),
        Access::Required if !is_in_optional => (Access::Required, found),
        Access::Required | Access::Optional => (Access::Optional, Type::optional(found)),
    }
}
