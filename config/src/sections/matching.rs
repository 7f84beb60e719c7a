//! Route match conditions.

use std::collections::BTreeMap;
use std::fmt;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::action::Scheme;
use crate::declare::{choice, section};
use crate::diagnostic::Expected;
use crate::host::{parse_host, parse_network};
use crate::http::{parse_cookie_name, parse_header_name, parse_method, parse_parameter_name};
use crate::identity::parse_claim_name;
use crate::ids::ListenerName;
use crate::kind::{Boolean, Kind, List, Map, Words, map, name, short_or, text, texts};
use crate::path::{Path, parse_prefix};
use crate::pattern::Pattern;
use crate::section::{Partial, Section, one_key};
use crate::yaml::quote;

section! {
    /// The conditions of a route. A request must meet all of them.
    stored pub struct Match {
        /// The path, without the query. A plain string is a prefix, which matches that path and everything
        /// below it.
        path: Path =
            short_or(text(|text| parse_prefix(text).map(Path::Prefix)).like("^/"), one_key()).required(),
        /// One of these methods. `GET` also matches HEAD.
        methods: Vec<String> =
            any_of(text(parse_method), "at least one method").or_empty("all").always_stored(),
        /// One of these hosts, without a port. `*.example.com` matches subdomains at any depth.
        hosts: Vec<String> =
            any_of(text(parse_host), "at least one host").or_empty("all").always_stored(),
        /// Whether `*` in `hosts` matches exactly one label, as in an Ingress.
        single_label_wildcards: bool = Boolean.or("false"),
        /// Conditions on headers, by lower-case name.
        headers: BTreeMap<String, Condition> =
            conditions(parse_condition_name, "at least one header").or_empty("any"),
        /// Conditions on query parameters, after percent-decoding.
        query: BTreeMap<String, Condition> =
            conditions(parse_parameter_name, "at least one parameter").or_empty("any"),
        /// Conditions on cookies, without decoding.
        cookies: BTreeMap<String, Condition> =
            conditions(parse_cookie_name, "at least one cookie").or_empty("any"),
        /// The scheme of the client's request, as a trusted proxy reports it if there is one.
        scheme: Option<Scheme> =
            Words(&[("http", Scheme::Http), ("https", Scheme::Https)]).optional("both"),
        /// One of these listeners: `http`, `https`, `quota-service`, or a name from either file's
        /// `listeners`.
        listeners: Vec<ListenerName> =
            any_of(name(ListenerName::parse), "at least one listener").or_empty("all"),
        /// The client's address must be in one of these networks. Other clients fall through to the next
        /// matching route; use `ip_restriction` to reject them.
        sources: Vec<IpNet> =
            any_of(text(parse_network), "at least one network").or_empty("all"),
        /// Token claims, each with its allowed values. Requires an authenticated route. A request with an
        /// invalid token or other values falls through to the next matching route.
        claims: BTreeMap<String, Vec<String>> =
            claims().or_empty("any"),
    }
}

/// Maximum items per list.
const ALTERNATIVES_MAX: usize = 64;
/// Maximum names per map.
const CONDITIONS_MAX: usize = 16;
/// The longest value in a condition.
const VALUE_BYTES_MAX: usize = 4_096;
/// The longest value of a claim.
const CLAIM_VALUE_BYTES_MAX: usize = 512;
/// Help for an empty list or map.
const LEAVE_OUT: &str = "omit `KEY` to match everything";

fn any_of<K: Kind>(item: K, wanted: &'static str) -> List<K> {
    texts(item, ALTERNATIVES_MAX).at_least(1, wanted).help(LEAVE_OUT)
}

/// Names, each with a condition.
fn conditions(
    name: fn(&str) -> Result<String, Expected>,
    wanted: &'static str,
) -> Map<String, Expected, impl Kind<Value = Condition>> {
    map(name, condition(), CONDITIONS_MAX).not_empty(wanted, LEAVE_OUT)
}

/// Claims, each with its allowed values.
pub(crate) fn claims() -> Map<String, Expected, List<impl Kind<Value = String>>> {
    let one_of = texts(text(|text| parse_text(text, CLAIM_VALUE_BYTES_MAX)), ALTERNATIVES_MAX)
        .at_least(1, "at least one value");
    map(parse_claim_name, one_of, CONDITIONS_MAX).not_empty("at least one claim", LEAVE_OUT)
}

/// A string, `{regex: …}` or `{present: …}`.
fn condition() -> impl Kind<Value = Condition> {
    short_or(text(|text| parse_text(text, VALUE_BYTES_MAX).map(Condition::Equal)), one_key())
        .wanted("a string, `{regex: …}` or `{present: …}`")
        .named("condition")
}

impl Match {
    /// All regular expressions.
    pub fn patterns(&self) -> impl Iterator<Item = &Pattern> {
        let path = match &self.path {
            Path::Regex(path) => Some(path.pattern()),
            Path::Prefix(_) | Path::Exact(_) | Path::Template(_) => None,
        };
        let conditions = self.headers.values().chain(self.query.values()).chain(self.cookies.values());
        path.into_iter().chain(conditions.filter_map(Condition::pattern))
    }

    /// Whether the route matches requests of this listener.
    pub fn has_listener(&self, name: &str) -> bool {
        self.listeners.is_empty() || self.listeners.iter().any(|listener| listener.as_str() == name)
    }

    /// Whether the route matches on every listener on which `other` does.
    pub fn has_listeners_of(&self, other: &Self) -> bool {
        self.listeners.is_empty()
            || (!other.listeners.is_empty()
                && other.listeners.iter().all(|name| self.listeners.contains(name)))
    }

    /// Matches every request with this path.
    pub fn of(path: Path) -> Self {
        type PartialMatch = Partial<Match>;
        let partial = PartialMatch { path: Some(path), ..PartialMatch::default() };
        Self::complete(partial).expect("all other keys have a default")
    }
}

choice! {
    /// A condition on a header, query parameter or cookie, which may have several values or none.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(from = "Form", into = "Form")]
    pub enum Condition {
        /// One value equals this string.
        Equal(String),
        /// One value matches this regular expression as a whole.
        Regex(Pattern) = "regex": text(Pattern::parse),
        /// Whether there must be a value (`true`), or none (`false`).
        Present(bool) = "present": Boolean,
    }
}

impl Condition {
    fn pattern(&self) -> Option<&Pattern> {
        match self {
            Self::Regex(pattern) => Some(pattern),
            Self::Equal(_) | Self::Present(_) => None,
        }
    }
}

/// The configuration syntax.
impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Equal(text) => f.write_str(&quote(text)),
            Self::Regex(pattern) => write!(f, "{{regex: {}}}", quote(pattern.as_str())),
            Self::Present(present) => write!(f, "{{present: {present}}}"),
        }
    }
}

/// The canonical form of a condition.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Form {
    Equal(String),
    Kind(KindForm),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum KindForm {
    Regex(Pattern),
    Present(bool),
}

impl From<Form> for Condition {
    fn from(form: Form) -> Self {
        match form {
            Form::Equal(text) => Self::Equal(text),
            Form::Kind(KindForm::Regex(pattern)) => Self::Regex(pattern),
            Form::Kind(KindForm::Present(present)) => Self::Present(present),
        }
    }
}

impl From<Condition> for Form {
    fn from(condition: Condition) -> Self {
        match condition {
            Condition::Equal(text) => Self::Equal(text),
            Condition::Regex(pattern) => Self::Kind(KindForm::Regex(pattern)),
            Condition::Present(present) => Self::Kind(KindForm::Present(present)),
        }
    }
}

/// The host is matched with `hosts`, which covers both `Host` and `:authority`.
fn parse_condition_name(name: &str) -> Result<String, Expected> {
    if name.eq_ignore_ascii_case("host") {
        return Err(Expected::from("a header other than `host`").with_help("use `hosts` to match the host"));
    }
    parse_header_name(name)
}

/// A string that a value or a claim must equal.
fn parse_text(text: &str, bytes_max: usize) -> Result<String, Expected> {
    if text.trim() != text {
        return Err(Expected::from("a string without leading or trailing whitespace")
            .with_help("use `regex` to match whitespace"));
    }
    if text.len() > bytes_max || text.chars().any(char::is_control) {
        let wanted = format!(
            "a string of at most {bytes_max} bytes without control characters; use `regex` for other values"
        );
        return Err(wanted.as_str().into());
    }
    Ok(text.to_owned())
}
