//! Collects diagnostics about values that are already parsed. Positions are looked up by path, if there is a
//! source file.

use std::collections::BTreeSet;

use crate::diagnostic::limits::{is_full, push_bounded};
use crate::diagnostic::{Diagnostic, Position, Severity};
use crate::reader::nearest;
use crate::yaml::{Found, Node, find, quote};

/// The path of a value, as a linked list on the stack.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ValuePath<'a> {
    before: Option<&'a ValuePath<'a>>,
    step: Step<'a>,
}

#[derive(Clone, Copy, Debug)]
enum Step<'a> {
    Key(&'a str),
    /// An index into the parsed list, which lacks the invalid items.
    Index(usize),
}

impl<'a> ValuePath<'a> {
    /// A top-level section.
    pub fn section(key: &'a str) -> Self {
        Self { before: None, step: Step::Key(key) }
    }

    pub fn key(&'a self, key: &'a str) -> Self {
        Self { before: Some(self), step: Step::Key(key) }
    }

    pub fn index(&'a self, index: usize) -> Self {
        Self { before: Some(self), step: Step::Index(index) }
    }

    /// The path in the format of [`Diagnostic::path`].
    pub fn show(&self) -> String {
        self.text(&BTreeSet::new())
    }

    fn text(&self, left_out: &BTreeSet<(String, usize)>) -> String {
        let before = self.before.map_or_default(|path| path.text(left_out));
        match self.step {
            Step::Key(key) if before.is_empty() => key.to_owned(),
            Step::Key(key) => format!("{before}.{key}"),
            Step::Index(index) => {
                let missing = left_out.range((before.clone(), 0)..=(before.clone(), usize::MAX));
                let in_file =
                    missing.fold(index, |index, (_, missing)| index + usize::from(*missing <= index));
                format!("{before}[{in_file}]")
            }
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Findings<'a> {
    /// Without positions yet: a lookup searches the tree, so it is done only for the diagnostics that are
    /// kept.
    diagnostics: Vec<Diagnostic>,
    /// For each of `diagnostics`, whether it points to the key or to the value.
    anchors: Vec<fn(Found) -> Position>,
    /// The source file. Without one, diagnostics have no position.
    tree: Option<&'a Node>,
    /// See [`crate::reader::Diagnostics::left_out`].
    left_out: BTreeSet<(String, usize)>,
    /// The keys in use that declare a protocol version, with that version.
    pub versioned_keys: BTreeSet<(&'static str, u16)>,
}

impl<'a> Findings<'a> {
    /// For values that were read from `tree`.
    pub fn in_file(tree: &'a Node, left_out: BTreeSet<(String, usize)>) -> Self {
        Self { tree: Some(tree), left_out, ..Self::default() }
    }

    pub fn has_file(&self) -> bool {
        self.tree.is_some()
    }

    /// The diagnostics, with their positions.
    pub fn finish(mut self) -> Vec<Diagnostic> {
        if let Some(tree) = self.tree {
            for (diagnostic, anchor) in self.diagnostics.iter_mut().zip(self.anchors) {
                let position = anchor(find(tree, &diagnostic.path));
                diagnostic.line = position.line;
                diagnostic.column = position.column;
            }
        }
        self.diagnostics
    }

    /// Adds an error about a value; the caller may add help to it.
    pub fn error(
        &mut self,
        path: &ValuePath<'_>,
        found: impl Into<String>,
        wanted: impl Into<String>,
    ) -> &mut Diagnostic {
        self.add(path, |found| found.value, found.into(), wanted.into())
    }

    /// Adds a warning about a key, worded as a complete sentence.
    pub fn key_warning(&mut self, path: &ValuePath<'_>, sentence: String) {
        self.add(path, |found| found.key, sentence, String::new()).severity = Severity::Warning;
    }

    /// Like [`Findings::key_warning`], with help.
    pub fn warning(&mut self, path: &ValuePath<'_>, sentence: impl Into<String>, help: &str) {
        let diagnostic = self.key_error(path, sentence, "");
        diagnostic.severity = Severity::Warning;
        diagnostic.help = Some(help.to_owned());
    }

    /// Like [`Findings::warning`], for an [unsafe](Severity::Unsafe) setting. `help` shows the safe form.
    pub fn unsafe_setting(&mut self, path: &ValuePath<'_>, sentence: impl Into<String>, help: &str) {
        let diagnostic = self.key_error(path, sentence, "");
        diagnostic.severity = Severity::Unsafe;
        diagnostic.help = Some(help.to_owned());
    }

    /// Adds an error about a key.
    pub fn key_error(
        &mut self,
        path: &ValuePath<'_>,
        found: impl Into<String>,
        wanted: impl Into<String>,
    ) -> &mut Diagnostic {
        self.add(path, |found| found.key, found.into(), wanted.into())
    }

    fn add(
        &mut self,
        path: &ValuePath<'_>,
        anchor: fn(Found) -> Position,
        found: String,
        wanted: String,
    ) -> &mut Diagnostic {
        let path = path.text(&self.left_out);
        push_bounded(&mut self.diagnostics, Diagnostic::error(Position::NONE, path, found, wanted));
        let last = self.diagnostics.len() - 1;
        self.anchors.truncate(last);
        self.anchors.push(anchor);
        &mut self.diagnostics[last]
    }

    /// Adds an error about a reference to something undefined. `what` is a phrase such as `an upstream`.
    pub fn unknown<'k>(
        &mut self,
        path: &ValuePath<'_>,
        name: &str,
        what: &str,
        known: impl Iterator<Item = &'k str>,
    ) -> &mut Diagnostic {
        let help = self.suggestion(name, known);
        let diagnostic = self.error(path, quote(name), format!("the name of {what}"));
        diagnostic.help = help;
        diagnostic
    }

    /// Like [`Findings::unknown`], for a name that is a map key.
    pub fn unknown_key<'k>(
        &mut self,
        path: &ValuePath<'_>,
        name: &str,
        what: &str,
        known: impl Iterator<Item = &'k str>,
    ) -> &mut Diagnostic {
        let help = self.suggestion(name, known);
        let diagnostic = self.key_error(path, quote(name), format!("the name of {what}"));
        diagnostic.help = help;
        diagnostic
    }

    /// Compares `name` with every known one, unless the error will not be shown.
    fn suggestion<'k>(&self, name: &str, known: impl Iterator<Item = &'k str>) -> Option<String> {
        if is_full(&self.diagnostics) { None } else { nearest(name, known) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn indexes_count_invalid_items_too() {
        // given a list whose items 0 and 2 are invalid
        let left_out = [("a.b".to_owned(), 0), ("a.b".to_owned(), 2), ("a".to_owned(), 1)].into();
        let list = ValuePath::section("a");
        let list = list.key("b");
        // when, then the valid items keep their indexes in the file
        let texts: Vec<String> = (0..3).map(|index| list.index(index).text(&left_out)).collect();
        assert_eq!(texts, ["a.b[1]", "a.b[3]", "a.b[4]"]);
    }
}
