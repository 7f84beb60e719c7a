//! Turns strings with the variables of nginx into header values.

use serde_json::{Value, json};

/// The variables that depend on the request, each with its name in a header template.
const OF_REQUEST: [(&str, &str); 10] = [
    ("scheme", "scheme"),
    ("pass_access_scheme", "scheme"),
    ("host", "host"),
    ("http_host", "host"),
    ("best_http_host", "host"),
    ("server_name", "host"),
    ("request_uri", "request_uri"),
    ("remote_addr", "client_address"),
    ("req_id", "request_id"),
    ("request_id", "request_id"),
];

#[derive(Debug, PartialEq, thiserror::Error)]
#[error("the variable `${0:.64}`")]
pub(super) struct UnknownVariable(String);

/// A string whose variables all have an equivalent.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct NginxString(Vec<Piece>);

#[derive(Clone, Debug, PartialEq)]
enum Piece {
    Literal(String),
    Placeholder(&'static str),
    /// `$1` to `$9`.
    Group(u32),
    Namespace,
    ServiceName,
    ServicePort,
}

/// The variables that are fixed for one path of an Ingress.
#[derive(Clone)]
pub(super) struct PathVariables {
    pub namespace: String,
    pub service_name: String,
    pub service_port: String,
    /// The number of captures in the path's expression.
    pub group_count: u32,
}

impl NginxString {
    pub fn parse(text: &str) -> Result<Self, UnknownVariable> {
        let mut parts = text.split('$');
        let mut pieces = vec![Piece::Literal(parts.next().unwrap_or_default().to_owned())];
        for part in parts {
            let (name, rest) = split_name(part);
            pieces.push(Piece::of_variable(name).ok_or_else(|| UnknownVariable(name.to_owned()))?);
            pieces.push(Piece::Literal(rest.to_owned()));
        }
        Ok(Self(pieces))
    }

    pub fn uses_groups(&self) -> bool {
        self.0.iter().any(|piece| matches!(piece, Piece::Group(_)))
    }

    /// Appends another value of the same header.
    pub fn append(&mut self, other: Self) {
        if !self.0.is_empty() {
            self.0.push(Piece::Literal(", ".to_owned()));
        }
        self.0.extend(other.0);
    }

    /// A literal or a template, in the syntax of the configuration.
    pub fn header_value(&self, path: &PathVariables) -> Value {
        let is_template = self.0.iter().any(|piece| match piece {
            Piece::Placeholder(_) => true,
            Piece::Group(number) => *number <= path.group_count,
            _ => false,
        });
        let texts = self.0.iter().map(|piece| match piece {
            Piece::Literal(text) if is_template => text.replace('{', "{{").replace('}', "}}"),
            Piece::Literal(text) => text.clone(),
            Piece::Placeholder(name) => format!("{{{name}}}"),
            // In nginx, a group that does not exist is empty.
            Piece::Group(number) if *number > path.group_count => String::new(),
            Piece::Group(number) => format!("{{g{number}}}"),
            Piece::Namespace => path.namespace.clone(),
            Piece::ServiceName => path.service_name.clone(),
            Piece::ServicePort => path.service_port.clone(),
        });

        let text: String = texts.collect();
        if is_template { json!({"template": text.trim()}) } else { json!(text.trim()) }
    }
}

impl Piece {
    fn of_variable(name: &str) -> Option<Self> {
        if let Ok(number @ 1..=9) = name.parse::<u32>() {
            return Some(Self::Group(number));
        }
        match name.to_ascii_lowercase().as_str() {
            "namespace" => Some(Self::Namespace),
            "service_name" => Some(Self::ServiceName),
            "service_port" => Some(Self::ServicePort),
            name => {
                let (_, placeholder) = OF_REQUEST.into_iter().find(|(known, _)| *known == name)?;
                Some(Self::Placeholder(placeholder))
            }
        }
    }
}

/// Splits what follows a `$` into the variable's name and the rest.
fn split_name(text: &str) -> (&str, &str) {
    if let Some(braced) = text.strip_prefix('{').and_then(|inner| inner.split_once('}')) {
        return braced;
    }
    if text.starts_with(|first: char| first.is_ascii_digit()) {
        return text.split_at(1);
    }
    text.split_at(text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len()))
}
