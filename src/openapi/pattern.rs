//! The regular expressions of schemas. Authors write them for JavaScript, Python or Java, and the validator
//! runs them in linear time.

use std::collections::{BTreeMap, HashSet};

use jsonschema_regex::{RepeatedClass, to_standard_regex};
use regex::Regex;
use regex_automata::hybrid::dfa::DFA;
use regex_automata::nfa::thompson;
use regex_automata::{Anchored, Input, MatchKind};

const PATTERN_BYTES_MAX: usize = 64 << 10;
/// Bounds the comparison of two patterns.
const STATES_MAX: usize = 10_000;
const AUTOMATON_BYTES_MAX: usize = 1 << 20;
/// Replaces `\b`, with which the validator would end the word `café` before the `é`.
const WORD_BOUNDARY: &str = r"(?:\b{start}|\b{end})";

/// A pattern that the validator can run.
#[derive(Debug)]
pub(super) enum Matcher {
    /// Such as `^.{1,65535}$`, which is too large as a [`Regex`].
    Repetition(RepeatedClass),
    General(Regex),
}

impl Matcher {
    pub fn new(pattern: &str) -> Option<Self> {
        if pattern.len() > PATTERN_BYTES_MAX || has_surrogate(pattern) {
            return None;
        }

        let translated = to_standard_regex(pattern).ok()?;
        let repetition = RepeatedClass::from_translated(&translated).map(Self::Repetition);
        repetition.or_else(|| Regex::new(&translated).ok().map(Self::General))
    }

    pub fn is_match(&self, text: &str) -> bool {
        match self {
            Self::Repetition(class) => class.is_match(text),
            Self::General(regex) => regex.is_match(text),
        }
    }
}

/// Whether the pattern describes UTF-16 code units, as in `[\uD800-\uDBFF]`. Those would match no character.
fn has_surrogate(pattern: &str) -> bool {
    let is_surrogate = |digits: &str| matches!(u16::from_str_radix(digits, 16), Ok(0xD800..=0xDFFF));
    pattern.replace(r"\\", "").split(r"\u").skip(1).any(|rest| rest.get(..4).is_some_and(is_surrogate))
}

/// Rewrites the syntax of other engines that the validator would reject or misread.
pub(super) fn normalize(pattern: &str) -> String {
    let mut normal = String::new();
    let mut rest = pattern;
    let mut is_in_class = false;
    let mut class_start = 0;
    let mut previous = "";

    while !rest.is_empty() {
        let (token, after) = rest.split_at(token_len(rest, is_in_class));
        let escaped = token.strip_prefix('\\');
        match token {
            "[^]" => normal += r"[\s\S]",
            "[]" => normal += r"[^\s\S]",
            "[" if !is_in_class => {
                is_in_class = true;
                class_start = normal.len();
                normal += token;
            }
            "]" if is_in_class && matches!(&normal[class_start..], "[" | "[^") => normal += r"\]",
            "]" if is_in_class => {
                is_in_class = false;
                normal += token;
            }
            "-" if is_in_class && (starts_with_class(previous) || starts_with_class(after)) => {
                normal += r"\-"
            }
            "{" | "}" | "]" if !is_in_class => normal.extend(["\\", token]),
            r"\b" if !is_in_class => normal += WORD_BOUNDARY,
            r"\A" if !is_in_class => normal += "^",
            r"\Z" | r"\z" if !is_in_class => normal += "$",
            _ if token.starts_with("{,") => normal.extend(["{0", &token[1..]]),
            // In Rust, `\<` and `\>` are word boundaries, and only ASCII can be escaped.
            _ if escaped.is_some_and(|text| matches!(text, "<" | ">") || !text.is_ascii()) => {
                normal += &token[1..]
            }
            _ => match posix_class(token) {
                Some(ranges) if is_in_class => normal += ranges,
                Some(ranges) => normal.extend(["[", ranges, "]"]),
                None => normal += token,
            },
        }

        previous = token;
        rest = after;
    }
    normal
}

/// A [normalized](normalize) pattern for a message, without the syntax that only Rust knows.
pub(super) fn for_message(pattern: &str) -> String {
    pattern.replace(WORD_BOUNDARY, r"\b")
}

/// Splits a [normalized](normalize) pattern at the slashes outside its groups and classes. `None`: a match
/// may lack one of them.
pub(super) fn split_at_slashes(pattern: &str) -> Option<Vec<&str>> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut at = 0;
    let mut depth = 0_usize;
    let mut is_in_class = false;
    while at < pattern.len() {
        let end = at + token_len(&pattern[at..], is_in_class);
        match &pattern[at..end] {
            token if is_in_class => is_in_class = token != "]",
            "[" => is_in_class = true,
            // A flag such as `(?i)` also applies to the later parts.
            "(" if pattern[end..].starts_with("?i") => return None,
            "(" => depth += 1,
            ")" => depth = depth.checked_sub(1)?,
            "|" if depth == 0 => return None,
            "/" | r"\/" if depth == 0 => {
                if pattern[end..].starts_with(['?', '*', '+', '{']) {
                    return None;
                }
                parts.push(&pattern[start..at]);
                start = end;
            }
            _ => {}
        }
        at = end;
    }

    parts.push(&pattern[start..]);
    Some(parts)
}

/// The length of the escape, quantifier, special class or character at the start of `rest`.
fn token_len(rest: &str, is_in_class: bool) -> usize {
    let through = |end: u8| rest.bytes().take(64).position(|byte| byte == end).map(|at| at + 1);
    let is_quantifier = |len: &usize| {
        let digits = rest[1..len - 1].replacen(',', "", 1).replace(' ', "");
        !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())
    };
    let characters = |count| rest.chars().take(count).map(char::len_utf8).sum();

    match rest.as_bytes() {
        [b'\\', b'p' | b'P' | b'x' | b'u', b'{', ..] => through(b'}').unwrap_or(2),
        [b'\\', ..] => characters(2),
        [b'[', b':', ..] if is_in_class => {
            through(b']').filter(|len| posix_class(&rest[..*len]).is_some()).unwrap_or(1)
        }
        _ if is_in_class => characters(1),
        [b'{', ..] => through(b'}').filter(is_quantifier).unwrap_or(1),
        // In Python, `[^]a]` is one class. In JavaScript, `[^]` is any character.
        [b'[', b'^', b']', ..] if !closes_class(&rest[3..]) => 3,
        [b'[', b']', ..] if !closes_class(&rest[2..]) => 2,
        _ => characters(1),
    }
}

fn closes_class(rest: &str) -> bool {
    rest.matches(['[', ']']).next() == Some("]")
}

fn starts_with_class(text: &str) -> bool {
    matches!(text.as_bytes(), [b'\\', b'd' | b'D' | b's' | b'S' | b'w' | b'W' | b'p' | b'P', ..])
}

/// The characters of `[:alnum:]`, or of Java's `\p{Alnum}`.
fn posix_class(token: &str) -> Option<&'static str> {
    Some(match token {
        "[:alnum:]" | r"\p{Alnum}" => "0-9A-Za-z",
        "[:digit:]" | r"\p{Digit}" => "0-9",
        "[:xdigit:]" | r"\p{XDigit}" => "0-9A-Fa-f",
        "[:graph:]" | r"\p{Graph}" => "!-~",
        "[:print:]" | r"\p{Print}" => " -~",
        "[:punct:]" | r"\p{Punct}" => r"!-/:-@\[-`{-~",
        "[:blank:]" | r"\p{Blank}" => r" \t",
        "[:alpha:]" => "A-Za-z",
        "[:lower:]" => "a-z",
        "[:upper:]" => "A-Z",
        "[:space:]" => r"\s",
        _ => return None,
    })
}

/// Whether a string matches `first`, and has the result `matches_second` for `second`. `None`: the patterns
/// are too complex.
pub(super) fn has_witness(first: &str, second: &str, matches_second: bool) -> Option<bool> {
    let automaton = |pattern| {
        DFA::builder()
            .configure(DFA::config().match_kind(MatchKind::All).minimum_cache_clear_count(Some(0)))
            .thompson(thompson::Config::new().nfa_size_limit(Some(AUTOMATON_BYTES_MAX)))
            .build(&format!("(?s:.*)(?:{})(?s:.*)$", to_standard_regex(pattern).ok()?))
            .ok()
    };
    let first = automaton(first)?;
    let second = automaton(second)?;
    let mut first_cache = first.create_cache();
    let mut second_cache = second.create_cache();

    // One byte stands for all that both automata treat alike.
    let classes = |byte| (first.byte_classes().get(byte), second.byte_classes().get(byte));
    let alphabet: BTreeMap<_, u8> = (0..=u8::MAX).map(|byte| (classes(byte), byte)).collect();

    // Searches the pairs of states that the same string can reach.
    let input = Input::new("").anchored(Anchored::Yes);
    let mut pending = vec![(
        first.start_state_forward(&mut first_cache, &input).ok()?,
        second.start_state_forward(&mut second_cache, &input).ok()?,
    )];
    let mut seen = HashSet::new();
    while let Some((left, right)) = pending.pop() {
        if seen.len() > STATES_MAX {
            return None;
        }
        if first.next_eoi_state(&mut first_cache, left).ok()?.is_match()
            && second.next_eoi_state(&mut second_cache, right).ok()?.is_match() == matches_second
        {
            return Some(true);
        }

        for byte in alphabet.values() {
            let left = first.next_state(&mut first_cache, left, *byte).ok()?;
            let right = second.next_state(&mut second_cache, right, *byte).ok()?;
            if !left.is_dead() && seen.insert((left, right)) {
                pending.push((left, right));
            }
        }
    }
    Some(false)
}
