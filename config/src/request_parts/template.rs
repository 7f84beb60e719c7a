//! Strings with `{name}` placeholders, which each request fills in: rewrite targets and header values.

use serde::{Deserialize, Serialize};

use crate::diagnostic::Expected;
use crate::http::parse_header_value;
use crate::path::{Path, is_plain};

/// A request can make each placeholder as long as its path, so repetition is bounded.
const REPETITIONS_MAX: usize = 4;

/// A piece of a template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Part {
    Literal(String),
    /// `{name}`, or `{name*}` with `is_rest`.
    Placeholder {
        name: String,
        is_rest: bool,
    },
}

impl Part {
    /// `None` for a literal.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Literal(_) => None,
            Self::Placeholder { name, .. } => Some(name),
        }
    }
}

/// Splits a template, in which `{{` and `}}` stand for braces. An error is the help for the diagnostic.
fn parts(text: &str) -> Result<Vec<Part>, &'static str> {
    let mut parts = Vec::new();
    let mut rest = text;
    while !rest.is_empty() {
        let (part, len) = if rest.starts_with("{{") || rest.starts_with("}}") {
            (Part::Literal(rest[..1].to_owned()), 2)
        } else if let Some(inner) = rest.strip_prefix('{') {
            let (inner, _) = inner.split_once('}').ok_or("a `{` is not closed")?;
            let part = placeholder(inner)?;
            if parts.iter().filter(|known| **known == part).count() == REPETITIONS_MAX {
                return Err("use each name at most four times");
            }
            (part, inner.len() + 2)
        } else {
            match rest.find(['{', '}']).unwrap_or(rest.len()) {
                0 => return Err("a `}` has no `{` before it"),
                len => (Part::Literal(rest[..len].to_owned()), len),
            }
        };
        parts.push(part);
        rest = &rest[len..];
    }
    Ok(parts)
}

fn placeholder(text: &str) -> Result<Part, &'static str> {
    let name = text.trim_suffix('*');
    if name.starts_with(|c: char| c.is_ascii_digit()) {
        return Err("name the group, as in `(?<id>[0-9]+)`, and write {id}");
    }
    if name.is_empty() || !name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_') {
        return Err("a name in braces consists of letters, digits and `_`");
    }
    Ok(Part::Placeholder { name: name.to_owned(), is_rest: name != text })
}

/// The target of a rewrite or redirect, such as `/item.php?id={id}`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TargetTemplate {
    text: String,
    path: Vec<Part>,
    query: Vec<Part>,
}

impl TargetTemplate {
    /// # Errors
    /// A description of valid templates.
    pub fn parse(text: &str) -> Result<Self, Expected> {
        let expected = "a path with captures or a query, such as /people/{user} or /item.php?id={id}";
        Self::read(text).map_err(|help| Expected::from(expected).with_help(help))
    }

    fn read(text: &str) -> Result<Self, &'static str> {
        let (path, query) = text.split_once('?').unwrap_or((text, ""));
        if !path.starts_with('/') {
            return Err("begin it with `/`");
        }
        if text.len() > Path::LEN_BYTES_MAX {
            return Err("it is longer than 1024 bytes");
        }
        if text.ends_with('?') {
            return Err("remove the trailing `?`; the request's query is always appended");
        }

        let is_foreign_capture = |segment: &str| segment.starts_with(':') || matches!(segment, "*" | "**");
        if text.contains("{{") || path.split('/').any(is_foreign_capture) {
            return Err("write a capture as {name}");
        }

        let is_escape = |text: &str| text.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
        let is_plain_query = query.bytes().all(|b| b.is_ascii_graphic() && b != b'#')
            && query.split('%').skip(1).all(is_escape);
        if !(path == "/" || is_plain(path)) || !is_plain_query {
            return Err(
                "percent-encode spaces, `%`, `#` and non-ASCII characters, and remove empty and dot segments",
            );
        }

        if !text.contains(['{', '?']) {
            return Err("write `path` for a path without captures");
        }
        Ok(Self { text: text.to_owned(), path: parts(path)?, query: parts(query)? })
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Begins with a literal that begins with `/`.
    pub fn path(&self) -> &[Part] {
        &self.path
    }

    /// What follows the `?`. May be empty.
    pub fn query(&self) -> &[Part] {
        &self.query
    }

    /// The names of its placeholders.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.path.iter().chain(&self.query).filter_map(Part::name)
    }

    /// Replaces each placeholder for which `encoded` returns a percent-encoded string.
    pub fn with_literals(&self, encoded: impl Fn(&str) -> Option<String>) -> Self {
        let replace =
            |part: &Part| part.name().and_then(&encoded).map_or_else(|| part.clone(), Part::Literal);
        Self {
            text: self.text.clone(),
            path: self.path.iter().map(replace).collect(),
            query: self.query.iter().map(replace).collect(),
        }
    }
}

/// A header value such as `{scheme}://{host}`. Its placeholders are [`Variable`]s, captures and values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct HeaderTemplate {
    text: String,
    parts: Vec<Part>,
}

impl HeaderTemplate {
    const PLACEHOLDERS_MAX: usize = 16;

    /// # Errors
    /// A description of valid templates.
    pub fn parse(text: &str) -> Result<Self, Expected> {
        let expected = || Expected::from("a header value with 1 to 16 variables, such as {scheme}://{host}");
        let text = parse_header_value(text)?;
        let parts = parts(&text).map_err(|help| expected().with_help(help))?;
        let template = Self { text, parts };
        let count = template.names().count();
        if (1..=Self::PLACEHOLDERS_MAX).contains(&count) { Ok(template) } else { Err(expected()) }
    }

    pub fn parts(&self) -> &[Part] {
        &self.parts
    }

    /// The names of its placeholders.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.parts.iter().filter_map(Part::name)
    }

    /// Whether it depends on nothing but the request ID.
    pub fn is_request_id(&self) -> bool {
        self.names().all(|name| Variable::named(name) == Some(Variable::RequestId))
    }
}

impl TryFrom<String> for HeaderTemplate {
    type Error = Expected;
    fn try_from(text: String) -> Result<Self, Expected> {
        Self::parse(&text)
    }
}

impl From<HeaderTemplate> for String {
    fn from(template: HeaderTemplate) -> String {
        template.text
    }
}

/// A property of a request that a [`HeaderTemplate`] can use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Variable {
    ClientAddress,
    Scheme,
    Host,
    Path,
    RequestUri,
    RequestId,
    Route,
    ClientCertificate(CertificateField),
}

/// What a [`Variable`] shows of the client's verified certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateField {
    Pem,
    Subject,
    Issuer,
    /// Whether there is one.
    Verify,
}

impl Variable {
    pub(crate) const ALL: [(&str, Self); 11] = [
        ("client_address", Self::ClientAddress),
        ("scheme", Self::Scheme),
        ("host", Self::Host),
        ("path", Self::Path),
        ("request_uri", Self::RequestUri),
        ("request_id", Self::RequestId),
        ("route", Self::Route),
        ("client_certificate", Self::ClientCertificate(CertificateField::Pem)),
        ("client_certificate_subject", Self::ClientCertificate(CertificateField::Subject)),
        ("client_certificate_issuer", Self::ClientCertificate(CertificateField::Issuer)),
        ("client_certificate_verify", Self::ClientCertificate(CertificateField::Verify)),
    ];

    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|(known, _)| *known == name).map(|(_, variable)| variable)
    }
}
