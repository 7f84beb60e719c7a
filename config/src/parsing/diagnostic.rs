//! Diagnostics for configuration files. Each has a position, and says what was found and what was expected.

pub(crate) mod limits;

use std::fmt;

use self::limits::truncate;
use crate::ids::{BadName, RouteName};
use crate::units::BadUnit;
use crate::yaml::overlay;
use crate::{lookalike, yaml};

pub use self::limits::DIAGNOSTICS_MAX;

/// The longest string that a diagnostic quotes, in characters.
const FOUND_CHARS_MAX: usize = 2048;

/// Line and column in characters, from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub line: u64,
    pub column: u64,
}

impl Position {
    /// The start of a file.
    pub const START: Self = Self { line: 1, column: 1 };
    /// For values that came from no file, such as a configuration sent by another node.
    pub(crate) const NONE: Self = Self { line: 0, column: 0 };
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The file is rejected.
    Error,
    /// The setting leaks data or admits too much. A new configuration is rejected unless a comment
    /// [suppresses](crate::suppression) the finding. A stored one still parses and serves.
    Unsafe,
    /// The file is accepted, but may not do what its author expects.
    Warning,
}

/// An error or a warning.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnostic {
    pub severity: Severity,
    /// Line, from 1; 0 if there is no file (see [`crate::gateway::GatewayConfiguration::check`]).
    pub line: u64,
    /// Column in characters, from 1; 0 as above.
    pub column: u64,
    /// The path of the value, for instance `routes[2].upstream`. Empty: the file as a whole.
    pub path: String,
    /// What the file contains. If `wanted` is empty, a complete sentence.
    pub found: String,
    /// What was expected instead.
    pub expected: String,
    /// How to correct it, if that is not obvious.
    pub help: Option<String>,
}

impl Diagnostic {
    /// An error without help.
    pub fn error(
        position: Position,
        path: impl Into<String>,
        found: impl Into<String>,
        wanted: impl Into<String>,
    ) -> Self {
        let found: String = found.into();
        Self {
            severity: Severity::Error,
            line: position.line,
            column: position.column,
            path: path.into(),
            found: truncate(&found, FOUND_CHARS_MAX).into_owned(),
            expected: wanted.into(),
            help: None,
        }
    }

    /// The path, the message and the help on one line, for input that is not a file.
    pub fn summary(&self) -> String {
        self.message() + &self.help.as_ref().map_or_default(|help| format!(" (help: {help})"))
    }

    /// The path and the message on one line.
    pub fn message(&self) -> String {
        let Self { path, found, expected, .. } = self;
        let separator = if path.is_empty() { "" } else { ": " };
        if expected.is_empty() {
            return format!("{path}{separator}{found}");
        }
        format!("{path}{separator}found {found}, expected {expected}")
    }

    /// A warning about the value at `path`. See [`locate`] for its position.
    pub fn warning_at(path: impl Into<String>, sentence: impl Into<String>, help: impl Into<String>) -> Self {
        Self::warning(Position::NONE, path, sentence, help)
    }

    /// Like [`Diagnostic::warning_at`], for an [unsafe](Severity::Unsafe) setting. `help` shows the safe form.
    pub fn unsafe_at(path: impl Into<String>, sentence: impl Into<String>, help: impl Into<String>) -> Self {
        Self { severity: Severity::Unsafe, ..Self::warning_at(path, sentence, help) }
    }

    /// A warning, worded as a complete sentence.
    pub(crate) fn warning(
        position: Position,
        path: impl Into<String>,
        sentence: impl Into<String>,
        help: impl Into<String>,
    ) -> Self {
        Self {
            severity: Severity::Warning,
            help: Some(help.into()),
            ..Self::error(position, path, sentence, "")
        }
    }
}

/// A parse error: a description of the valid input.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{expected}")]
pub struct Expected {
    /// A noun phrase that completes "expected …".
    pub expected: String,
    /// How to correct it, if that is not obvious.
    pub help: Option<String>,
}

impl Expected {
    pub(crate) fn with_help(self, help: impl Into<String>) -> Self {
        Self { help: Some(help.into()), ..self }
    }
}

impl From<BadName> for Expected {
    fn from(bad: BadName) -> Self {
        let lower = bad.found.to_ascii_lowercase();
        let help =
            RouteName::parse(&lower).is_ok().then(|| format!("names are in lower case: write {lower}"));
        Self { help, ..bad.expected.into() }
    }
}

impl From<BadUnit> for Expected {
    fn from(bad: BadUnit) -> Self {
        Self { help: bad.help.map(str::to_owned), ..bad.expected.into() }
    }
}

impl From<&str> for Expected {
    fn from(wanted: &str) -> Self {
        Self { expected: wanted.to_owned(), help: None }
    }
}

/// A valid value and the warnings about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checked<T> {
    pub value: T,
    /// In file order. Includes the [unsafe](Severity::Unsafe) settings.
    pub warnings: Vec<Diagnostic>,
}

/// The result of parsing a file: the value, or its errors in file order.
///
/// Beyond [`DIAGNOSTICS_MAX`] errors or warnings, only some are collected. Warnings are dropped if there are
/// errors, because the missing values could make them wrong.
pub type Parsed<T> = Result<Checked<T>, Vec<Diagnostic>>;

/// Returns the value with its warnings, unless there are errors. `value` is `None` only if an error explains
/// why.
///
/// # Errors
/// The errors, in file order.
pub fn conclude<T>(mut diagnostics: Vec<Diagnostic>, value: Option<T>) -> Parsed<T> {
    diagnostics.sort_by_key(|diagnostic| (diagnostic.line, diagnostic.column));
    let (errors, warnings): (Vec<_>, Vec<_>) =
        diagnostics.into_iter().partition(|diagnostic| diagnostic.severity == Severity::Error);
    match value {
        Some(value) if errors.is_empty() => Ok(Checked { value, warnings }),
        _ => {
            debug_assert!(!errors.is_empty(), "an incomplete value has at least one error");
            Err(errors)
        }
    }
}

impl fmt::Display for Severity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Error | Self::Unsafe => "error",
            Self::Warning => "warning",
        })
    }
}

/// `error: routes[2].upstream: found "ordrs", expected the name of an upstream`, on one line, without
/// position or help.
impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.severity, self.message())
    }
}

/// Gives each diagnostic without a position that of the key at its path in `text`.
pub fn locate(text: &str, mut diagnostics: Vec<Diagnostic>) -> Vec<Diagnostic> {
    let has_no_position = |diagnostic: &Diagnostic| diagnostic.line == Position::NONE.line;
    if diagnostics.iter().any(has_no_position)
        && let Ok(tree) = yaml::read_all(text)
    {
        for diagnostic in diagnostics.iter_mut().filter(|diagnostic| has_no_position(diagnostic)) {
            let position = yaml::find(&tree, &diagnostic.path).key;
            diagnostic.line = position.line;
            diagnostic.column = position.column;
        }
    }
    diagnostics
}

/// Renders a message about the value at `path`, in the style of [`render`].
///
/// `path` is as in [`Diagnostic::path`]. If `text` has no such value, the message points to the section that
/// would contain it.
pub fn render_at(file_name: &str, text: &str, severity: Severity, path: &str, message: &str) -> String {
    render_all_at(file_name, text, severity, [(path, message)])
}

/// As [`render_at`] for several pairs of path and message. Parses `text` once, and shows at most
/// [`DIAGNOSTICS_MAX`].
pub fn render_all_at<'a>(
    file_name: &str,
    text: &str,
    severity: Severity,
    messages: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> String {
    let mut messages = messages.into_iter().peekable();
    let tree = messages.peek().and_then(|_| yaml::read_all(text).ok());
    let source = Source::new(file_name, text);
    let mut out = String::new();
    for (path, message) in messages.by_ref().take(DIAGNOSTICS_MAX) {
        let position = tree.as_ref().map_or(Position::NONE, |tree| yaml::find(tree, path).value);
        out.push_str(&source.annotate(position, &format!("{severity}: {path}: {message}")));
    }
    if messages.next().is_some() {
        out.push_str(&too_many(file_name, severity));
    }
    out
}

fn too_many(file_name: &str, severity: Severity) -> String {
    format!("{file_name}: more than {DIAGNOSTICS_MAX} {severity}s; the rest are not shown\n")
}

/// A source file, indexed by line.
struct Source<'a> {
    name: &'a str,
    lines: Vec<&'a str>,
    /// The files of a source that was concatenated from a directory or from overlays.
    files: Vec<SourceFile<'a>>,
}

struct SourceFile<'a> {
    /// The line of its separator, after which its own lines are counted.
    start: u64,
    /// The file or directory that the command was given.
    origin: &'a str,
    /// Its path within that directory, from the separator `--- # NAME`.
    relative: Option<&'a str>,
}

impl<'a> Source<'a> {
    fn new(name: &'a str, text: &'a str) -> Self {
        let lines: Vec<&str> = text.lines().collect();
        let mut files = Vec::new();
        let mut origin = name;
        for (number, line) in (1..).zip(&lines) {
            if let Some(name) = overlay::name_in(line) {
                origin = name;
                files.push(SourceFile { start: number + 1, origin, relative: None });
            } else if let Some(relative) = line.strip_prefix("--- # ") {
                files.push(SourceFile { start: number, origin, relative: Some(relative) });
            }
        }
        Self { name, lines, files }
    }

    /// A note about a pasted character in the line of an error, or where a syntax error often starts: in the
    /// line before or in the first.
    fn lookalike(&self, line: u64) -> Option<String> {
        let index = usize::try_from(line).ok()?.checked_sub(1)?;
        let note = |index: usize, which: &str| {
            Some(format!("{which} {}", lookalike::in_line(self.lines.get(index)?)?))
        };
        note(index, "this line")
            .or_else(|| note(index.checked_sub(1)?, "the previous line"))
            .or_else(|| note(0, "the first line"))
    }

    /// `file:line:column: message`, and the source line with a caret.
    fn annotate(&self, position: Position, message: &str) -> String {
        if position.line == 0 {
            return format!("{}: {message}\n", self.name);
        }
        let files_before = &self.files[..self.files.partition_point(|file| file.start <= position.line)];
        let (name, line) = match files_before.last() {
            Some(SourceFile { start, origin, relative }) => {
                let relative = relative.map(|path| format!("/{}", truncate(path, FOUND_CHARS_MAX)));
                (
                    format!("{}{}", truncate(origin, FOUND_CHARS_MAX), relative.unwrap_or_default()),
                    position.line - start,
                )
            }
            None => (self.name.to_owned(), position.line),
        };
        let source = usize::try_from(position.line - 1).ok().and_then(|index| self.lines.get(index));
        let shown = source.map_or_default(|source| excerpt(line, position.column, source));
        format!("{name}:{line}:{}: {message}\n{shown}", position.column)
    }
}

/// Longest part of a source line that is shown, in characters.
const EXCERPT_CHARS_MAX: usize = 100;

/// Renders diagnostics as compilers do: `file:line:column:`, the message, the line of `text` with a caret,
/// and the help. Shows at most [`DIAGNOSTICS_MAX`].
pub fn render(file_name: &str, text: &str, diagnostics: &[Diagnostic]) -> String {
    let source = Source::new(file_name, text);
    let mut out = String::new();
    for diagnostic in diagnostics.iter().take(DIAGNOSTICS_MAX) {
        let position = Position { line: diagnostic.line, column: diagnostic.column };
        out.push_str(&source.annotate(position, &diagnostic.to_string()));
        if let Some(help) = &diagnostic.help {
            out.push_str(&format!("  help: {help}\n"));
        }
        if diagnostic.severity == Severity::Error
            && let Some(note) = source.lookalike(diagnostic.line)
        {
            out.push_str(&format!("  note: {note}\n"));
        }
    }

    if let Some(next) = diagnostics.get(DIAGNOSTICS_MAX) {
        out.push_str(&too_many(file_name, next.severity));
    }
    out
}

/// As [`render`], for the body of a request. A body of one line gets no positions, because a program has
/// generated it, for example from the flags of a command.
pub fn render_body(name: &str, body: &str, diagnostics: &[Diagnostic]) -> String {
    if body.lines().nth(1).is_some() || diagnostics.len() > DIAGNOSTICS_MAX {
        return render(name, body, diagnostics);
    }
    diagnostics.iter().map(Diagnostic::summary).collect::<Vec<_>>().join("\n")
}

/// The source line and a caret under `column`. A long line is cut so that the caret stays in view.
fn excerpt(line: u64, column: u64, source: &str) -> String {
    let before = usize::try_from(column.saturating_sub(1)).unwrap_or(usize::MAX);
    let skipped = if before < EXCERPT_CHARS_MAX { 0 } else { before - EXCERPT_CHARS_MAX / 2 };
    // A tab or control character would misalign the caret or move the terminal's cursor.
    let plain = |c: char| if c.is_control() { ' ' } else { c };
    let shown: String = source.chars().skip(skipped).take(EXCERPT_CHARS_MAX).map(plain).collect();
    let caret = " ".repeat((before - skipped).min(EXCERPT_CHARS_MAX));
    format!("{line:>5} | {}\n      | {caret}^\n", shown.trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_diagnostic_is_rendered_with_its_line_a_caret_and_help() {
        // given a file with an error in its second line
        let text = "routes:\n  - upstream: ordrs\n";
        let diagnostic = Diagnostic {
            severity: Severity::Error,
            line: 2,
            column: 15,
            path: "routes[0].upstream".into(),
            found: "\"ordrs\"".into(),
            expected: "the name of an upstream".into(),
            help: Some("did you mean `orders`?".into()),
        };
        // when it is rendered
        let shown = render("gateway.yaml", text, &[diagnostic]);
        // then position, source, caret and help are there
        let expected = r#"gateway.yaml:2:15: error: routes[0].upstream: found "ordrs", expected the name of an upstream
    2 |   - upstream: ordrs
      |               ^
  help: did you mean `orders`?
"#;
        assert_eq!(shown, expected);
    }

    #[test]
    fn a_message_points_to_the_value_at_its_path() {
        let text = "issuers:\n  dev:\n    keys:\n      - {algorithm: HS256}\n";
        let rendered = |path| render_at("gateway.yaml", text, Severity::Error, path, "no");
        assert_eq!(
            rendered("issuers.dev.keys[0]"),
            "gateway.yaml:4:9: error: issuers.dev.keys[0]: no\n    \
             4 |       - {algorithm: HS256}\n      \
             |         ^\n"
        );
        assert!(
            rendered("issuers.dev.leeway").starts_with("gateway.yaml:3:5: "),
            "{}",
            rendered("issuers.dev.leeway")
        );
    }

    #[test]
    fn a_position_outside_of_the_text_does_not_panic() {
        let diagnostic = |line, column| Diagnostic {
            severity: Severity::Warning,
            line,
            column,
            path: String::new(),
            found: "x".into(),
            expected: "y".into(),
            help: None,
        };
        for (line, column) in [(0, 0), (1, 0), (1, u64::MAX), (u64::MAX, 1)] {
            let shown = render("f", "a", &[diagnostic(line, column)]);
            assert!(shown.contains("warning: found x, expected y"), "{shown}");
        }
    }
}
