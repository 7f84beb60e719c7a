//! The regular expressions of `matches`.
//!
//! Each is compiled to a complete DFA, which takes one table look-up per byte. A lazy DFA can take a thousand
//! times as long on a chosen input, depending on what it has cached, so its cost could not be charged.

use std::error::Error;

use regex_automata::Input;
use regex_automata::dfa::{Automaton, StartKind, dense};
use regex_automata::nfa::thompson::{self, WhichCaptures};

use crate::budget::Budget;
use crate::error::{CompileError, Reason};

const LEN_BYTES_MAX: usize = 512;
/// For all patterns of an expression. A route's regular expression may use as much, with its cache.
pub(crate) const SIZE_BYTES_MAX: usize = 512 << 10;
const UNITS_PER_BYTE: usize = 3;

#[derive(Debug)]
pub(crate) struct Pattern(dense::DFA<Vec<u32>>);

impl Pattern {
    /// Subtracts the compiled size from `free_bytes`. Errors are reported at `offset`.
    pub(crate) fn compile(source: &str, offset: usize, free_bytes: &mut usize) -> Result<Self, CompileError> {
        if source.len() > LEN_BYTES_MAX {
            let message = format!("the regular expression is longer than {LEN_BYTES_MAX} bytes");
            return Err(CompileError::new(offset, message));
        }
        let too_large = || {
            let limit = SIZE_BYTES_MAX >> 10;
            CompileError::new(offset, format!("the regular expressions exceed {limit} KiB when compiled"))
                .with_help("replace counts such as `{1,500}` with `+` or `*`; `size(...)` can test a length")
        };

        // In UTF-8 mode, the search would start again after each empty match inside a character.
        let config = thompson::Config::new()
            .utf8(false)
            .which_captures(WhichCaptures::None)
            .nfa_size_limit(Some(SIZE_BYTES_MAX / 2));
        let nfa = thompson::Compiler::new().configure(config).build(&with_ascii_classes(source));
        let nfa = nfa.map_err(|error| match error.source() {
            // The last line has the reason; the lines before it draw the position.
            Some(syntax) => CompileError::new(offset, "invalid regular expression").with_help(
                syntax.to_string().lines().last().unwrap_or_default().trim_start_matches("error: "),
            ),
            None => too_large(),
        })?;

        let config = dense::Config::new()
            .start_kind(StartKind::Unanchored)
            .accelerate(false)
            .dfa_size_limit(Some(*free_bytes))
            .determinize_size_limit(Some(*free_bytes));
        let dfa = dense::Builder::new().configure(config).build_from_nfa(&nfa).map_err(|_| too_large())?;
        *free_bytes = free_bytes.saturating_sub(dfa.memory_usage());
        Ok(Self(dfa))
    }

    /// Whether any part of `text` matches.
    pub(crate) fn is_match(&self, text: &str, budget: &mut Budget) -> Result<bool, Reason> {
        budget.charge(text.len() * UNITS_PER_BYTE)?;
        let found = self.0.try_search_fwd(&Input::new(text).earliest(true));
        Ok(found.map_err(|_| Reason::InvalidArgument)?.is_some())
    }
}

/// CEL has the syntax of RE2, in which `\d`, `\s`, `\w` and `\b` know only ASCII, and `\<` is a literal.
fn with_ascii_classes(source: &str) -> String {
    let mut translated = String::new();
    let mut characters = source.chars();
    while let Some(character) = characters.next() {
        if character != '\\' {
            translated.push(character);
            continue;
        }
        match characters.next() {
            Some('d') => translated.push_str("[0-9]"),
            Some('D') => translated.push_str("[^0-9]"),
            Some('s') => translated.push_str(r"[\t\n\f\r\x20]"),
            Some('S') => translated.push_str(r"[^\t\n\f\r\x20]"),
            Some('w') => translated.push_str("[0-9A-Za-z_]"),
            Some('W') => translated.push_str("[^0-9A-Za-z_]"),
            Some('b') => translated.push_str(r"(?-u:\b)"),
            Some('B') => translated.push_str(r"(?-u:\B)"),
            Some(bracket @ ('<' | '>')) => translated.push(bracket),
            other => translated.extend(std::iter::once('\\').chain(other)),
        }
    }
    translated
}
