//! The path of a route: a prefix, an exact path, a template or a regular expression.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::LazyLock;

use regex::{Captures, Regex};
use serde::{Deserialize, Serialize};

use crate::declare::choice;
use crate::diagnostic::Expected;
use crate::kind::text;
use crate::path_normalization::{check_codes, decoded};
use crate::pattern::Pattern;
use crate::section::Choice;

choice! {
    /// Which paths a route matches.
    #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
    #[serde(try_from = "Form", into = "Form")]
    pub enum Path {
        /// Matches only this path. `/orders` and `/orders/` are different paths.
        Exact(String) = "exact": text(parse_exact).like("^/"),
        /// Matches this path and everything below it, by whole segments. The short form is `path: /orders`.
        /// A trailing `/` is ignored.
        Prefix(String) = "prefix": text(parse_prefix).like("^/"),
        /// A template such as `/users/{user}/orders`. `{name}` matches any non-empty segment; a final
        /// `{rest*}` matches one or more segments.
        Template(Template) = "template": text(Template::parse).like("^/"),
        /// A regular expression that the whole path must match, such as `/v[0-9]+/.*`. It begins with a
        /// literal `/`.
        Regex(PathPattern) = "regex": text(PathPattern::parse).like("^/"),
    }
}

/// Such as `/users/{user}/orders/{order}`, or `/files/{rest*}`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Template(String);

/// A regular expression for paths. Begins with a literal `/`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PathPattern {
    /// As written in the configuration.
    text: String,
    /// The expression, adapted to normalized paths.
    pattern: Pattern,
    /// The whole segments that every matching path starts with, such as `/a/b`. May be empty.
    literal: String,
}

/// One segment of a route's path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Segment<'a> {
    /// Matches itself, however it is percent-encoded. Empty only for the end of a path with a trailing `/`.
    Literal(&'a str),
    /// Captures any one segment under this name.
    Capture(&'a str),
    /// Captures one or more segments, to the end of the path. Always last in its template.
    Rest(&'a str),
}

impl Path {
    /// Maximum length as written.
    pub const LEN_BYTES_MAX: usize = 1024;

    /// The path as written, without its kind.
    pub fn text(&self) -> &str {
        match self {
            Self::Prefix(text) | Self::Exact(text) => text,
            Self::Template(template) => template.as_str(),
            Self::Regex(regex) => &regex.text,
        }
    }

    /// The YAML key of the path's kind.
    pub fn kind(&self) -> &'static str {
        self.key()
    }

    /// The path's segments. For a regular expression, those that every matching path starts with.
    pub fn segments(&self) -> impl Iterator<Item = Segment<'_>> {
        let (text, captures) = match self {
            Self::Prefix(text) | Self::Exact(text) => (text.as_str(), false),
            Self::Template(template) => (template.as_str(), true),
            Self::Regex(regex) => (regex.literal.as_str(), false),
        };
        let end = self.has_trailing_slash().then_some("");
        let segments = text.split('/').filter(|segment| !segment.is_empty()).chain(end);
        segments.map(move |segment| if captures { Segment::read(segment) } else { Segment::Literal(segment) })
    }

    /// The names of a template's captures, or of a regular expression's groups.
    pub fn capture_names(&self) -> Vec<&str> {
        match self {
            Self::Regex(regex) => regex.pattern.group_names().collect(),
            _ => self.segments().filter_map(Segment::name).collect(),
        }
    }

    /// Whether it is an exact path or a template that ends in `/`, other than the root.
    fn has_trailing_slash(&self) -> bool {
        matches!(self, Self::Exact(_) | Self::Template(_)) && has_trailing_slash(self.text())
    }

    /// The normalized path without capture names. Paths with equal shapes match the same requests.
    pub(crate) fn shape(&self) -> (&'static str, String) {
        let text = match self {
            Self::Template(template) => {
                let nameless = |segment| match segment {
                    Segment::Literal(literal) => format!("/{}", decoded(literal)),
                    Segment::Capture(_) => "/{}".to_owned(),
                    Segment::Rest(_) => "/{*}".to_owned(),
                };
                template.segments().map(nameless).collect()
            }
            Self::Prefix(text) | Self::Exact(text) => decoded(text).into_owned(),
            Self::Regex(regex) => regex.pattern.as_str().to_owned(),
        };
        (self.kind(), text)
    }
}

/// `/orders` for a prefix, `exact /orders` and the like for others.
impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Prefix(text) => f.write_str(text),
            other => write!(f, "{} {}", other.kind(), other.text()),
        }
    }
}

/// The template syntax.
impl fmt::Display for Segment<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Literal(text) => f.write_str(text),
            Self::Capture(name) => write!(f, "{{{name}}}"),
            Self::Rest(name) => write!(f, "{{{name}*}}"),
        }
    }
}

impl<'a> Segment<'a> {
    pub(crate) fn name(self) -> Option<&'a str> {
        match self {
            Self::Literal(_) => None,
            Self::Capture(name) | Self::Rest(name) => Some(name),
        }
    }

    /// Parses a template segment without validating capture names.
    fn read(text: &'a str) -> Self {
        match text.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')) {
            None => Self::Literal(text),
            Some(name) => name.strip_suffix('*').map_or(Self::Capture(name), Self::Rest),
        }
    }
}

impl Template {
    /// Parses a match template.
    ///
    /// # Errors
    /// A description of valid templates.
    pub fn parse(text: &str) -> Result<Self, Expected> {
        const RULE: &str = "a path whose captures are whole segments, such as /users/{user}/orders/{order}";
        let error = |help: &str| Err(Expected::from(RULE).with_help(help));
        let Some(inner) = text.strip_prefix('/') else { return error("begin it with `/`") };

        let mut names = BTreeSet::new();
        let mut segments = inner.split('/').peekable();
        while let Some(text) = segments.next() {
            match Segment::read(text) {
                Segment::Literal(literal) if literal.starts_with(':') => {
                    return error("write a capture as {name}");
                }
                Segment::Literal("*" | "**") => return error("write {rest*} for one or more last segments"),
                Segment::Literal(literal) if literal.contains(['{', '}']) => {
                    return error("a capture is a whole segment; use `regex` to match part of one");
                }
                Segment::Literal(_) => {}
                Segment::Rest(_) if segments.peek() == Some(&"") => {
                    return error("remove the trailing `/`; {rest*} includes it");
                }
                Segment::Rest(_) if segments.peek().is_some() => {
                    return error("only the last segment may be {rest*}");
                }
                Segment::Capture(name) | Segment::Rest(name) => {
                    if !is_capture_name(name) {
                        return error(
                            "a capture name consists of `a-z`, `0-9` and `_`, and starts with a letter",
                        );
                    }
                    if !names.insert(name) {
                        return error("give each capture a unique name");
                    }
                }
            }
        }

        if !is_plain(text) {
            return Err(RULE.into());
        }
        if names.is_empty() {
            return error("write `exact` for a path without captures");
        }
        Ok(Self(text.to_owned()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Never empty.
    pub fn segments(&self) -> impl Iterator<Item = Segment<'_>> {
        self.0.split('/').skip(1).map(Segment::read)
    }
}

impl PathPattern {
    /// # Errors
    /// A description of valid expressions.
    pub fn parse(text: &str) -> Result<Self, Expected> {
        let begin = || {
            let help = if text.starts_with('~') {
                TILDE_HELP
            } else {
                "it matches the whole path, so it needs no `^`; \
                 put flags and alternatives after the first `/`"
            };
            let wanted = "a regular expression that begins with a literal `/`, such as /v[0-9]+/.*";
            Expected { expected: wanted.to_owned(), help: Some(help.to_owned()) }
        };
        if !text.starts_with('/') {
            return Err(begin());
        }
        let pattern = Self::of(Pattern::parse(text)?);
        pattern.pattern.validate()?;
        if pattern.pattern.beginning().0.starts_with('/') { Ok(pattern) } else { Err(begin()) }
    }

    /// Does not validate the expression.
    fn of(written: Pattern) -> Self {
        let text = written.as_str().to_owned();
        let pattern = match decoded_pattern(&text) {
            same if same == text => written,
            other => Pattern::from(other.into_owned()),
        };
        let (beginning, whole) = pattern.beginning();
        // The literal after the last `/` may be only the start of a segment.
        let end = if whole { beginning.len() } else { beginning.rfind('/').unwrap_or(0) };
        let literal = if beginning.starts_with('/') { &beginning[..end] } else { "" };
        Self { literal: literal.to_owned(), text, pattern }
    }

    /// The expression, adapted to normalized paths.
    pub fn pattern(&self) -> &Pattern {
        &self.pattern
    }

    /// Whether the expression matches the whole normalized `path`.
    pub fn is_match(&self, path: &str) -> bool {
        self.pattern.is_match(path)
    }
}

/// Decodes the percent-escapes in a regular expression, so that it matches normalized paths.
fn decoded_pattern(text: &str) -> Cow<'_, str> {
    // Matches either a backslash escape, to keep it intact, or a run of percent-escapes with the hex digits
    // after it, which could form another escape once the last is decoded.
    static CODES: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"\\[^%]|((?:\\?%[0-9A-Fa-f]{2})+[0-9A-Fa-f]{0,2})").expect("a valid expression")
    });
    CODES.replace_all(text, |found: &Captures<'_>| match found.get(1) {
        None => found[0].to_owned(),
        Some(codes) => regex::escape(&decoded(&codes.as_str().replace('\\', ""))),
    })
}

/// Whether `path` is visible ASCII without delimiters or ambiguous segments. Anything else must be
/// percent-encoded.
pub(crate) fn is_plain(path: &str) -> bool {
    let plain = |b: u8| b.is_ascii_graphic() && !matches!(b, b'?' | b'#' | b'\\');
    let inner = if has_trailing_slash(path) { &path[..path.len() - 1] } else { path };
    let segments = inner.split('/').skip(1).all(|segment| !matches!(segment, "" | "." | ".."));
    segments
        && path.len() <= Path::LEN_BYTES_MAX
        && path.bytes().all(plain)
        && check_codes(path).is_ok_and(|it| it.are_ordinary())
}

/// Whether `path` ends in `/` and is not the root.
fn has_trailing_slash(path: &str) -> bool {
    path.len() > 1 && path.ends_with('/')
}

/// Drops a trailing `/`, so that a route for `/admin/` also protects `/admin`.
pub(crate) fn parse_prefix(path: &str) -> Result<String, Expected> {
    let mut prefix = parse_plain(path, "a prefix already matches everything below it")?;
    if has_trailing_slash(&prefix) {
        prefix.pop();
    }
    Ok(prefix)
}

pub(crate) fn parse_exact(path: &str) -> Result<String, Expected> {
    parse_plain(path, "use `prefix`, `template` or `regex` to match several paths")
}

const PATH_RULE: &str =
    "a path such as /orders: visible ASCII without `?`, `#`, `\\`, empty or dot segments; `%20` for a space";

/// For a regular expression in the syntax of Kong or nginx, where it need not match the whole path.
const TILDE_HELP: &str = "write `{regex: …}` without the `~` or `^`; it must match the whole path, \
    so append `.*` unless it ends in `$`";

fn is_capture_name(name: &str) -> bool {
    let is_allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_';
    let starts_with_letter = name.as_bytes().first().is_some_and(u8::is_ascii_lowercase);
    starts_with_letter && name.len() <= 64 && name.bytes().all(is_allowed)
}

fn parse_plain(path: &str, why: &str) -> Result<String, Expected> {
    let error = |help: &str| Err(Expected::from(PATH_RULE).with_help(help));
    let Some(rest) = path.strip_prefix('/') else {
        let help = match path.as_bytes() {
            [b'~', ..] | [b'^', b'/', ..] => TILDE_HELP,
            [b'=', ..] => "write `{exact: …}` without the `=`",
            _ if path.contains("://") => "remove the scheme and the host, which have their own keys",
            _ => "begin it with `/`",
        };
        return error(help);
    };
    if rest.is_empty() {
        return Ok(path.to_owned());
    }

    if rest.contains('*') {
        let before = path.trim_end_matches('*');
        if before.ends_with('/') && !before.contains('*') {
            return error(&format!("remove the `*`; {why}"));
        }
        return error("a plain path has no wildcards; use `template` or `regex`");
    }
    if rest.contains(['{', '}']) {
        return error(
            "a path with captures belongs in `match.path.template`, \
             `rewrite.template` or `redirect.template`",
        );
    }

    if is_plain(path) { Ok(path.to_owned()) } else { Err(PATH_RULE.into()) }
}

/// The canonical JSON of a path: a plain string for a prefix, otherwise an object.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Form {
    Prefix(String),
    Kind(Kind),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    Exact(String),
    Template(String),
    Regex(String),
}

/// An invalid path in canonical JSON.
#[derive(Debug, thiserror::Error)]
#[error("found an invalid path, expected {rule}")]
pub struct InvalidPath {
    pub(crate) rule: Expected,
}

impl TryFrom<Form> for Path {
    type Error = InvalidPath;
    fn try_from(form: Form) -> Result<Self, InvalidPath> {
        let path = match form {
            Form::Prefix(text) => Ok(Self::Prefix(text)),
            Form::Kind(Kind::Exact(text)) => parse_exact(&text).map(Self::Exact),
            Form::Kind(Kind::Template(text)) => Template::parse(&text).map(Self::Template),
            Form::Kind(Kind::Regex(text)) => Ok(Self::Regex(PathPattern::of(Pattern::from(text)))),
        };
        path.map_err(|rule| InvalidPath { rule })
    }
}

impl From<Path> for Form {
    fn from(path: Path) -> Form {
        let text = path.text().to_owned();
        match path {
            Path::Prefix(_) => Form::Prefix(text),
            Path::Exact(_) => Form::Kind(Kind::Exact(text)),
            Path::Template(_) => Form::Kind(Kind::Template(text)),
            Path::Regex(_) => Form::Kind(Kind::Regex(text)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn template_captures_are_whole_segments() {
        let template = Template::parse("/users/{user}/{rest*}").expect("valid");
        let segments: Vec<Segment<'_>> = template.segments().collect();
        assert_eq!(segments, [Segment::Literal("users"), Segment::Capture("user"), Segment::Rest("rest")]);
        let bad = [
            ("users/{a}", "begin it"),
            ("/{a*}/", "trailing `/`"),
            ("/:a", "{name}"),
            ("/a/*", "{rest*}"),
            ("/a-{b}", "whole segment"),
            ("/{a*}/b", "only the last"),
            ("/{A}", "a capture name"),
            ("/{}", "a capture name"),
            ("/{a}/{a}", "unique name"),
            ("/a", "`exact`"),
        ];
        for (text, help) in bad {
            let actual = Template::parse(text).expect_err(text).help.expect(text);
            assert!(actual.contains(help), "{text}: {actual}");
        }
        for text in ["/", "//{a}", "/../{a}", "/%2/{a}", "/%2e%2e/{a}", "/ä/{a}"] {
            assert!(Template::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn percent_escapes_in_a_pattern_match_the_normalized_path() {
        for (text, path, fits) in [
            ("/caf%C3%A9+/%41", "/caféé/A", true),
            ("/caf%c3%a9", "/café", true),
            ("/a%2Bb", "/a+b", true),
            ("/a%2Bb", "/aab", false),
            ("/a%2fb", "/a%2Fb", true),
            ("/a%252Fb", "/a%2Fb", false),
            ("/a%252Fb", "/a%252Fb", true),
            ("/100%25", "/100%", true),
            (r"/\%41[%20%2D]\.", "/A-.", true),
            ("/[^/]+", "/a%2Fb", true),
        ] {
            let pattern = PathPattern::parse(text).expect(text);
            assert_eq!((pattern.is_match(path), pattern.text.as_str()), (fits, text), "{text} {path}");
        }
        assert_eq!(PathPattern::parse("/%61/b%20c/.*").expect("valid").literal, "/a/b c");
    }

    #[test]
    fn literal_segments_are_extracted_from_a_pattern() {
        let literal = |text| PathPattern::parse(text).expect(text).literal;
        assert_eq!(literal("/v[0-9]+/.*"), "");
        assert_eq!(literal("/a/b/.*"), "/a/b");
        assert_eq!(literal("/a/b(/.*)?"), "/a");
        assert_eq!(literal("/a/b"), "/a/b");
        for bad in ["^/a", "a", "/?a", "/*", "/a|b", "(?i)/a"] {
            let help = PathPattern::parse(bad).expect_err(bad).help.expect(bad);
            assert!(help.contains("whole path"), "{bad}: {help}");
        }
    }

    #[test]
    fn a_trailing_slash_is_kept_except_in_a_prefix() {
        assert_eq!(parse_prefix("/a/b/").ok().as_deref(), Some("/a/b"));
        assert_eq!(parse_prefix("/").ok().as_deref(), Some("/"));
        assert_eq!(parse_exact("/a/").ok().as_deref(), Some("/a/"));
        let shape = |text| Path::Template(Template::parse(text).expect(text)).shape();
        assert_ne!(shape("/{a}/"), shape("/{a}"));
        for bad in ["//", "/a//", "/a/../", "/./"] {
            assert!(parse_prefix(bad).is_err() && parse_exact(bad).is_err(), "{bad}");
        }
        assert!(Template::parse("/{a}//").is_err());
    }
}
