//! The conditions of a rule, and their precedence.

use std::collections::BTreeMap;

use config::path_normalization::decoded;
use serde_json::{Map, Value, json};

use crate::spec::route::{GrpcMethod, MatchType};

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum PathMatch {
    Exact(String),
    Prefix(String),
    /// Must match the whole path.
    Regex(String),
    Grpc(GrpcMethod),
}

impl Default for PathMatch {
    fn default() -> Self {
        Self::Prefix("/".to_owned())
    }
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct RuleMatch {
    pub path: PathMatch,
    pub method: Option<String>,
    /// Conditions in the syntax of the configuration, by lower-case name.
    pub headers: BTreeMap<String, Value>,
    pub query: BTreeMap<String, Value>,
    /// Further keys of `match`.
    pub settings: Map<String, Value>,
}

/// The criteria of the Gateway API, in order. The greater value wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Precedence {
    is_exact: bool,
    /// The API leaves this open. Below prefixes, an expression could never match beside a route for `/`.
    is_regex: bool,
    path_length: usize,
    grpc_method_length: usize,
    has_method: bool,
    headers: usize,
    query: usize,
    /// A widened match must come before an open route with the same conditions.
    pub is_widened: bool,
}

impl Precedence {
    pub(crate) fn widened(self) -> Self {
        Self { is_widened: true, ..self }
    }
}

impl RuleMatch {
    pub(crate) fn to_value(&self) -> Value {
        let mut value = json!(self.settings);
        value["path"] = self.path.to_value();
        if let Some(method) = &self.method {
            value["methods"] = json!([method]);
        }
        for (key, conditions) in [("headers", &self.headers), ("query", &self.query)] {
            if !conditions.is_empty() {
                value[key] = json!(conditions);
            }
        }
        value
    }

    /// A narrower match with the same precedence.
    pub(crate) fn with_setting(&self, key: &str, value: Value) -> Self {
        let mut narrower = self.clone();
        narrower.settings.insert(key.to_owned(), value);
        narrower
    }

    pub(crate) fn precedence(&self) -> Precedence {
        let (path_length, grpc_method_length) = match &self.path {
            PathMatch::Exact(_) => (0, 0),
            PathMatch::Prefix(path) => (decoded(path.trim_matches('/')).len(), 0),
            PathMatch::Regex(expression) => (expression.len(), 0),
            PathMatch::Grpc(call) => (call.service.len(), call.method.len()),
        };
        Precedence {
            is_exact: matches!(self.path, PathMatch::Exact(_)),
            is_regex: matches!(self.path, PathMatch::Regex(_)),
            path_length,
            grpc_method_length,
            has_method: self.method.is_some(),
            headers: self.headers.len(),
            query: self.query.len(),
            is_widened: false,
        }
    }

    /// The gateway rejects the requests for such a path.
    pub(crate) fn has_semicolon(&self) -> bool {
        matches!(&self.path, PathMatch::Exact(path) | PathMatch::Prefix(path) if decoded(path).contains(';'))
    }

    /// Ever wider matches that cover this one, for when it cannot be expressed. None of them covers a whole
    /// host, where other namespaces may have routes.
    pub(crate) fn widened(&self) -> Vec<Self> {
        let mut literal = self.clone();
        literal.headers.retain(|name, condition| name != "host" && condition.is_string());
        literal.query.retain(|_, condition| condition.is_string());
        let path_only = Self { path: self.path.clone(), settings: self.settings.clone(), ..Self::default() };
        let prefix = Some(self.path.literal_prefix()).filter(|prefix| prefix != "/").map(PathMatch::Prefix);
        let start =
            prefix.or_else(|| self.path.literal_start()).map(|path| Self { path, ..path_only.clone() });
        let mut widened = Vec::from_iter([literal, path_only].into_iter().chain(start));
        widened
            .retain(|it| it.path != PathMatch::default() || !it.headers.is_empty() || !it.query.is_empty());
        widened
    }
}

impl PathMatch {
    fn to_value(&self) -> Value {
        match self {
            Self::Exact(path) => json!({"exact": escape_path(path)}),
            Self::Prefix(path) => {
                escape_path(path.strip_suffix('/').filter(|rest| !rest.is_empty()).unwrap_or(path)).into()
            }
            Self::Regex(expression) => json!({"regex": rooted(unanchored(expression))}),
            Self::Grpc(GrpcMethod { r#type: MatchType::RegularExpression, service, method }) => {
                let [service, method] =
                    [service, method].map(|part| if part.is_empty() { "[^/]+" } else { unanchored(part) });
                json!({"regex": format!("/(?:{service})/(?:{method})")})
            }
            Self::Grpc(call) => match (call.service.trim_start_matches('.'), call.method.as_str()) {
                (service, "") => format!("/{service}").into(),
                ("", method) => json!({"template": format!("/{{service}}/{method}")}),
                (service, method) => json!({"exact": format!("/{service}/{method}")}),
            },
        }
    }

    /// An expression for all paths that begin like this expression: `/(?is)admin.*` for `(?i)/admin(?!x)`.
    fn literal_start(&self) -> Option<Self> {
        let Self::Regex(expression) = self else { return None };
        let expression = rooted(unanchored(expression));
        let start = literal_beginning(&expression);
        (!start.is_empty()).then(|| Self::Regex(format!("/(?is){start}.*")))
    }

    /// Whole segments that each matching path begins with. The expression need not be valid.
    fn literal_prefix(&self) -> String {
        let text = match self {
            Self::Exact(path) | Self::Prefix(path) => path,
            Self::Regex(expression) if !has_outer_alternative(expression) => unanchored(expression),
            Self::Regex(_) | Self::Grpc(_) => "",
        };
        let is_literal = |segment: &&str| {
            !segment.is_empty()
                && segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_~".contains(&byte))
        };
        let segments: Vec<&str> = text.strip_prefix('/').unwrap_or_default().split('/').collect();
        let mut count = segments.iter().copied().take_while(is_literal).count();
        // In `/a/?b`, the slash is optional.
        if segments.get(count).is_some_and(|next| next.starts_with(['?', '*', '{'])) {
            count = count.saturating_sub(1);
        }
        format!("/{}", segments[..count].join("/"))
    }
}

/// What follows the first `/` in each path that an expression matches, in any case: `v` for `/v[0-9]/.*`.
pub(crate) fn literal_beginning(expression: &str) -> &str {
    let rest = ["/(?is)", "/(?i)", "/"].iter().find_map(|start| expression.strip_prefix(start));
    let Some(text) = rest else { return "" };
    if has_outer_alternative(expression) {
        return "";
    }

    let len = text.bytes().take_while(|byte| byte.is_ascii_alphanumeric() || b"/-_~".contains(byte)).count();
    // In `/ab?`, the `b` is optional.
    let optional = usize::from(text[len..].starts_with(['?', '*', '{']));
    &text[..len.saturating_sub(optional)]
}

/// Whether a `|` may be outside all groups.
fn has_outer_alternative(expression: &str) -> bool {
    let mut depth = 0;
    let mut is_uncertain = false;
    expression.chars().any(|character| {
        is_uncertain |= matches!(character, '\\' | '[');
        depth += i32::from(character == '(') - i32::from(character == ')');
        character == '|' && (depth <= 0 || is_uncertain)
    })
}

fn unanchored(expression: &str) -> &str {
    let rest = expression.trim_prefix('^');
    rest.strip_suffix('$').filter(|rest| !rest.ends_with('\\')).unwrap_or(rest)
}

/// Rewrites the usual beginnings of an expression into the literal `/` that the gateway requires.
fn rooted(expression: &str) -> String {
    let beginnings =
        [(r"\/", "/"), ("(?i)/", "/(?i)"), ("(?i)^/", "/(?i)"), (".*/", "/(?:.*/)?"), (r".*\.", r"/.*\.")];
    let rewritten = beginnings.iter().find_map(|(old, new)| {
        let rest = expression.strip_prefix(old).filter(|rest| !rest.starts_with(['?', '*', '+', '{']))?;
        Some(format!("{new}{rest}"))
    });
    rewritten.unwrap_or_else(|| if expression == ".*" { "/.*" } else { expression }.to_owned())
}

/// Encodes the characters that are literal in Kubernetes, but not in the configuration.
pub(crate) fn escape_path(path: &str) -> String {
    path.replace('*', "%2A").replace('{', "%7B").replace('}', "%7D")
}
