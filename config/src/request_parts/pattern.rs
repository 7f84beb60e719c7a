//! Regular expressions in match conditions. Each is anchored at both ends, and bounded in length and compiled
//! size.
//!
//! A stored configuration holds them as strings, and deserializing it does not compile them: replicated state
//! must not depend on a library version. They are validated when YAML is parsed, when a node receives a
//! configuration from an operator, and when a node is about to use them.

mod examples;
mod interned;

use std::fmt;
use std::sync::Arc;

use regex::{Regex, RegexBuilder};
use regex_syntax::hir::{Capture, Class, ClassUnicode, ClassUnicodeRange, Hir, HirKind};
use serde::{Deserialize, Serialize};

use self::interned::{Interned, intern};
use crate::diagnostic::Expected;

/// An anchored regular expression. Equality compares the source.
#[derive(Clone, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub struct Pattern(Arc<Interned>);

impl Pattern {
    /// Maximum length of the source.
    pub const LEN_BYTES_MAX: usize = 512;
    /// Maximum compiled size. Each thread's DFA cache may use as much again.
    const SIZE_BYTES_MAX: usize = 256 << 10;
    /// Maximum expressions per configuration, all of which are compiled at once.
    pub const ALL_MAX: usize = 1_000;

    /// # Errors
    /// If the expression is too long, malformed, or too large when compiled.
    pub fn parse(text: &str) -> Result<Self, Expected> {
        let pattern = Self(intern(text));
        pattern.validate()?;
        Ok(pattern)
    }

    /// Compiles the expression, unless it is already compiled.
    ///
    /// # Errors
    /// As [`Pattern::parse`].
    pub fn validate(&self) -> Result<(), Expected> {
        if self.0.regex.get().is_some_and(Option::is_some) {
            return Ok(());
        }
        let regex = Self::compiled(&self.0.text)?;
        self.0.regex.get_or_init(|| Some(regex));
        Ok(())
    }

    fn compiled(text: &str) -> Result<Regex, Expected> {
        let wanted = format!("a regular expression of 1 to {} bytes", Self::LEN_BYTES_MAX);
        if !(1..=Self::LEN_BYTES_MAX).contains(&text.len()) {
            return Err(Expected { expected: wanted, help: None });
        }

        let describe = |error: regex::Error| match error {
            regex::Error::CompiledTooBig(_) => Expected {
                expected: format!(
                    "a regular expression of at most {} KiB when compiled",
                    Self::SIZE_BYTES_MAX >> 10
                ),
                help: Some(
                    "use smaller repetition counts, or write `[0-9]` for `\\d` and `[0-9A-Za-z_]` for `\\w`"
                        .to_owned(),
                ),
            },
            // The last line has the reason; the lines before it draw the position.
            other => {
                let help = other.to_string().lines().last().map(|line| line.trim().to_owned());
                Expected { expected: wanted.clone(), help }
            }
        };

        // Compile it alone first, so that an unbalanced bracket cannot escape the anchored group.
        compile(text).map_err(describe)?;
        compile(&format!(r"\A(?:{text})\z")).map_err(describe)
    }

    pub fn as_str(&self) -> &str {
        &self.0.text
    }

    /// Whether the whole value matches. An invalid expression matches everything: its route then rejects the
    /// requests, which must not fall through to another route.
    pub fn is_match(&self, value: &str) -> bool {
        self.regex().is_none_or(|regex| regex.is_match(value))
    }

    /// Like [`Pattern::is_match`], but literal ASCII letters match in either case. Classes keep their
    /// meaning: with `(?i)`, an expression that looks for `[A-Z]` would match almost everything.
    pub fn is_match_ignoring_case(&self, value: &str) -> bool {
        let caseless = self.0.caseless.get_or_init(|| {
            let hir = with_caseless_literals(&regex_syntax::parse(&self.0.text).ok()?);
            compile(&format!(r"\A(?:{hir})\z")).ok()
        });
        match caseless {
            Some(regex) => regex.is_match(value),
            None => self.is_match(value),
        }
    }

    fn regex(&self) -> Option<&Regex> {
        self.0.regex.get_or_init(|| Self::compiled(&self.0.text).ok()).as_ref()
    }

    pub(crate) fn group_names(&self) -> impl Iterator<Item = &str> {
        self.regex().into_iter().flat_map(Regex::capture_names).flatten()
    }

    /// The named groups that take part in matching `value`, and what they capture.
    pub fn captures<'a>(&'a self, value: &'a str) -> Vec<(&'a str, &'a str)> {
        let Some(found) = self.regex().and_then(|regex| regex.captures(value)) else { return Vec::new() };
        self.group_names().filter_map(|name| Some((name, found.name(name)?.as_str()))).collect()
    }

    /// Some values that match, the most readable first. There may be none, even if the expression can match.
    pub fn examples(&self) -> &[String] {
        self.0.examples.get_or_init(|| {
            let candidates = regex_syntax::parse(&self.0.text).map(|hir| examples::of(&hir));
            candidates.unwrap_or_default().into_iter().filter(|value| self.is_match(value)).collect()
        })
    }

    /// The literal prefix of every matching value, and whether that prefix is the whole value.
    pub fn beginning(&self) -> (String, bool) {
        let mut text = String::new();
        let whole = regex_syntax::parse(&self.0.text).is_ok_and(|hir| literal(&hir, &mut text));
        (text, whole)
    }
}

fn compile(text: &str) -> Result<Regex, regex::Error> {
    let size = Pattern::SIZE_BYTES_MAX;
    RegexBuilder::new(text).size_limit(size).dfa_size_limit(size).build()
}

fn with_caseless_literals(hir: &Hir) -> Hir {
    let either_case = |letter: char| {
        let cases = [letter.to_ascii_lowercase(), letter.to_ascii_uppercase()];
        Hir::class(Class::Unicode(ClassUnicode::new(cases.map(|it| ClassUnicodeRange::new(it, it)))))
    };
    match hir.kind() {
        HirKind::Literal(bytes) => {
            Hir::concat(String::from_utf8_lossy(&bytes.0).chars().map(either_case).collect())
        }
        HirKind::Capture(capture) => with_caseless_literals(&capture.sub),
        HirKind::Repetition(repetition) => {
            // The group keeps `(a+)?` from being printed as `a+?`.
            let sub = Box::new(with_caseless_literals(&repetition.sub));
            Hir::repetition(repetition.with(Hir::capture(Capture { index: 1, name: None, sub })))
        }
        HirKind::Concat(parts) => Hir::concat(parts.iter().map(with_caseless_literals).collect()),
        HirKind::Alternation(choices) => {
            Hir::alternation(choices.iter().map(with_caseless_literals).collect())
        }
        HirKind::Empty | HirKind::Look(_) | HirKind::Class(_) => hir.clone(),
    }
}

/// Appends the literal prefix of `hir`. Returns whether `hir` is entirely literal.
fn literal(hir: &Hir, text: &mut String) -> bool {
    match hir.kind() {
        HirKind::Empty | HirKind::Look(_) => true,
        HirKind::Literal(bytes) => {
            let Ok(part) = std::str::from_utf8(&bytes.0) else { return false };
            text.push_str(part);
            true
        }
        HirKind::Capture(capture) => literal(&capture.sub, text),
        HirKind::Concat(parts) => parts.iter().all(|part| literal(part, text)),
        HirKind::Alternation(choices) => {
            let shared = choices.iter().map(literal_prefix).reduce(|one, other| common_prefix(&one, &other));
            text.push_str(&shared.unwrap_or_default());
            false
        }
        HirKind::Class(_) | HirKind::Repetition(_) => false,
    }
}

fn literal_prefix(hir: &Hir) -> String {
    let mut prefix = String::new();
    literal(hir, &mut prefix);
    prefix
}

fn common_prefix(one: &str, other: &str) -> String {
    let same = one.chars().zip(other.chars()).take_while(|(a, b)| a == b);
    same.map(|(same, _)| same).collect()
}

impl From<String> for Pattern {
    fn from(text: String) -> Self {
        Self(intern(&text))
    }
}

impl From<Pattern> for String {
    fn from(pattern: Pattern) -> String {
        pattern.0.text.as_ref().to_owned()
    }
}

impl fmt::Debug for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pattern({:?})", self.0.text)
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        self.0.text == other.0.text
    }
}

impl Eq for Pattern {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_the_whole_value() {
        let pattern = Pattern::parse("a|b+").expect("valid");
        for (value, fits) in [("a", true), ("bbb", true), ("ab", false), ("xa", false), ("a\n", false)] {
            assert_eq!(pattern.is_match(value), fits, "{value:?}");
        }
    }

    #[test]
    fn a_pattern_cannot_leave_its_anchors_and_is_bounded() {
        for bad in ["", "a)|(?:b", "(", "(?x)a # b", r"\w{500}", "[a-z]{1000}{1000}", &"a".repeat(513)] {
            assert!(Pattern::parse(bad).is_err(), "{bad}");
        }
        let help = Pattern::parse("a(").expect_err("unclosed").help.expect("the reason");
        assert!(help.contains("unclosed group"), "{help}");
    }

    #[test]
    fn the_literal_prefix_is_extracted() {
        let beginning = |text| Pattern::parse(text).expect("valid").beginning();
        assert_eq!(beginning("/v[0-9]+/.*"), ("/v".to_owned(), false));
        assert_eq!(beginning("/a/b"), ("/a/b".to_owned(), true));
        assert_eq!(beginning("/(a)/(b|c)"), ("/a/".to_owned(), false));
        assert_eq!(beginning("/a|/b"), ("/".to_owned(), false));
        assert_eq!(beginning("/a/b|/a/c.*|/a/"), ("/a/".to_owned(), false));
        assert_eq!(beginning("/a|b").0, "");
        assert_eq!(beginning("/?a").0, "");
        assert_eq!(beginning("/(?i)a/b"), ("/".to_owned(), false));
    }

    #[test]
    fn examples_take_each_branch_and_start_with_a_readable_one() {
        let examples = |text| Pattern::parse(text).expect("valid").examples().to_vec();
        assert_eq!(examples(r"/(?i)users/\d+/[^/]*")[0], "/users/1/x");
        let all = examples("(ab|cd)e?");
        assert!(["abe", "cde", "ab"].iter().all(|value| all.iter().any(|it| it == value)), "{all:?}");
        assert_eq!(examples("a$b"), [""; 0]);
    }
}
