//! A `location` block that has only `deny all` or `return`, and so forwards nothing.

use std::cmp::Reverse;

use super::directive::Directive;
use super::{SnippetError, location_regex};
use crate::ingress::direct_response::DirectResponse;
use crate::ingress::regex_path::string_prefix;
use crate::rule::{PathMatch, literal_beginning};

/// Per snippet. An expression counts once for each of its outer alternatives.
pub(in crate::ingress) const LOCATIONS_MAX: usize = 64;

/// The usual entries of nginx's `mime.types`, which also apply to the body of a `return`.
const CONTENT_TYPES: [(&str, &str); 5] = [
    (".txt", "text/plain"),
    (".json", "application/json"),
    (".xml", "text/xml"),
    (".js", "application/javascript"),
    (".css", "text/css"),
];

#[derive(Clone, PartialEq)]
pub(in crate::ingress) struct Location {
    /// Such as `location ^~ /admin`.
    pub id: String,
    pub selector: Selector,
    pub response: DirectResponse,
}

#[derive(Clone, PartialEq)]
pub(in crate::ingress) enum Selector {
    Exact(String),
    /// Also matches within a segment. `skips_regexes` is the modifier `^~`.
    Prefix {
        path: String,
        skips_regexes: bool,
    },
    /// In the syntax of a route.
    Regex {
        expression: String,
        group_count: u32,
    },
}

impl Location {
    /// `arguments` are the words between `location` and the block.
    pub(super) fn parse(arguments: &[&str], block: &[Vec<String>]) -> Result<Vec<Self>, SnippetError> {
        let (modifier, text) = match *arguments {
            [modifier, text] => (modifier, text),
            // The space after a modifier is optional.
            [word] => {
                let modifier = ["=", "^~", "~*", "~"].into_iter().find(|it| word.starts_with(it));
                word.split_at(modifier.map_or(0, str::len))
            }
            _ => return Err(SnippetError::Arguments("location".to_owned())),
        };
        let response = response_of(block)?;

        let selectors = match modifier {
            "=" => vec![Selector::Exact(literal(text)?)],
            "" | "^~" => vec![Selector::Prefix { path: literal(text)?, skips_regexes: modifier == "^~" }],
            "~" | "~*" => location_regex::translate(text, modifier == "~*", response.uses_groups())?,
            _ => return Err(SnippetError::Arguments("location".to_owned())),
        };

        let id = format!("location {}", arguments.join(" "));
        let locations = selectors.into_iter().enumerate().map(|(index, selector)| Self {
            id: if index == 0 { id.clone() } else { format!("{id}, alternative {}", index + 1) },
            selector,
            response: response.clone(),
        });
        Ok(locations.collect())
    }

    pub fn path_match(&self) -> PathMatch {
        match &self.selector {
            Selector::Exact(path) => PathMatch::Exact(path.clone()),
            Selector::Prefix { path, .. } if path == "/" => PathMatch::default(),
            Selector::Prefix { path, .. } => PathMatch::Regex(string_prefix(path)),
            Selector::Regex { expression, .. } => PathMatch::Regex(expression.clone()),
        }
    }

    /// What every matching path begins with, in lower case.
    pub fn beginning(&self) -> String {
        match &self.selector {
            Selector::Exact(path) | Selector::Prefix { path, .. } => path.to_ascii_lowercase(),
            Selector::Regex { expression, .. } => {
                format!("/{}", literal_beginning(expression).to_ascii_lowercase())
            }
        }
    }

    /// The type that the extension of its path gives a body.
    pub fn content_type(&self) -> Option<&'static str> {
        let text = self.id.trim_end_matches('$');
        CONTENT_TYPES.into_iter().find_map(|(extension, name)| text.ends_with(extension).then_some(name))
    }

    /// Whether it responds with an error, and so is meant to hide its paths.
    pub fn is_blocking(&self) -> bool {
        self.response.is_denial()
    }

    /// Whether an authentication request would take its response for an approval.
    pub fn is_success(&self) -> bool {
        matches!(self.response, DirectResponse::Fixed { status: ..300, .. })
    }

    /// `^~` skips the expressions only where it is the longest prefix.
    pub fn precedes_regexes(&self, all: &[Self]) -> bool {
        let Selector::Prefix { path, skips_regexes: true } = &self.selector else { return false };
        !all.iter().any(|other| {
            matches!(&other.selector, Selector::Prefix { path: longer, .. }
                if longer != path && longer.starts_with(path))
        })
    }
}

/// Orders locations so that the first match is the one that nginx selects.
pub(super) fn by_precedence(locations: &[Location]) -> Vec<Location> {
    let mut ordered = locations.to_vec();
    ordered.sort_by_cached_key(|location| match &location.selector {
        Selector::Exact(_) => (0, Reverse(0)),
        Selector::Prefix { .. } if location.precedes_regexes(locations) => (1, Reverse(0)),
        Selector::Regex { .. } => (2, Reverse(0)),
        Selector::Prefix { path, .. } => (3, Reverse(path.len())),
    });
    ordered
}

/// nginx evaluates `return` before `deny`, whatever their order.
fn response_of(block: &[Vec<String>]) -> Result<DirectResponse, SnippetError> {
    if block.is_empty() {
        return Err(SnippetError::EmptyLocation);
    }

    let mut first = None;
    for statement in block {
        let words: Vec<&str> = statement.iter().map(String::as_str).collect();
        match words.as_slice() {
            ["deny", "all"] => {}
            ["deny", ..] => return Err(SnippetError::Arguments("deny".to_owned())),
            ["return", ..] | [] => {
                if let Directive::Return(response) = Directive::parse(&words)? {
                    first.get_or_insert(response);
                }
            }
            [name, ..] => return Err(SnippetError::InLocation((*name).to_owned())),
        }
    }
    Ok(first.unwrap_or(DirectResponse::Fixed { status: 403, body: String::new() }))
}

/// A route would read `%` as an escape, and never sees what follows a `;`.
fn literal(path: &str) -> Result<String, SnippetError> {
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"%;\\".contains(&byte);
    if path.starts_with('/') && path.bytes().all(is_plain) {
        Ok(path.to_owned())
    } else {
        Err(SnippetError::LocationPath(path.to_owned()))
    }
}
