//! Rewrites the expression of a `location`, which may match anywhere in a path, into those of routes, which
//! begin with a literal `/` and match the whole path.
//!
//! A form is accepted only if the result matches the same paths. The route's parser validates the rest.

use super::SnippetError;
use super::location::Selector;
use crate::ingress::regex_path::RegexPath;

const QUANTIFIERS: [char; 4] = ['?', '*', '+', '{'];

/// One selector for each outer alternative. `keeps_groups`: the groups must keep their numbers.
pub(super) fn translate(
    text: &str,
    ignores_case: bool,
    keeps_groups: bool,
) -> Result<Vec<Selector>, SnippetError> {
    let unsupported = || SnippetError::LocationPath(text.to_owned());
    let (pattern, ignores_case) = text.strip_prefix("(?i)").map_or((text, ignores_case), |rest| (rest, true));

    // The flags of one alternative would also apply to the later ones.
    let has_flags = pattern.split("(?").skip(1).any(|rest| rest.starts_with(['i', 'm', 's', 'x', '-']));
    if has_flags || !has_same_meaning(pattern) {
        return Err(unsupported());
    }

    let alternatives: Vec<String> = split(pattern, '|').into_iter().flat_map(expand_first_group).collect();
    if keeps_groups && alternatives != [pattern] {
        return Err(unsupported());
    }

    let mut selectors = Vec::new();
    for alternative in alternatives {
        let rooted = rooted(&alternative).ok_or_else(unsupported)?;
        let RegexPath { mut expression, group_count } =
            RegexPath::new(&rooted, false).map_err(|_| unsupported())?;
        if !ignores_case {
            expression = expression.replacen("(?is)", "", 1);
        }
        selectors.push(Selector::Regex { expression, group_count });
    }
    Ok(selectors)
}

/// A route sees a path without its `;` parameters, and with backslashes and control characters still
/// encoded. `\<` and `\>` are word boundaries only in a route.
fn has_same_meaning(pattern: &str) -> bool {
    let is_same_escape = |rest: &str| {
        rest.starts_with(|c: char| "dwsSb".contains(c) || (c.is_ascii_punctuation() && !"<>".contains(c)))
    };
    pattern.bytes().all(|byte| matches!(byte, b' '..=b'~') && !b"%;".contains(&byte))
        && pattern.split('\\').skip(1).all(is_same_escape)
}

/// An equivalent that matches at the start of a path, and begins with `/`.
fn rooted(alternative: &str) -> Option<String> {
    let (is_anchored, rest) = alternative.strip_prefix('^').map_or((false, alternative), |rest| (true, rest));
    let after = |start: &str| rest.strip_prefix(start).filter(|tail| !tail.starts_with(QUANTIFIERS));

    if let Some(tail) = after(".*").or_else(|| after(".*?")) {
        return if matches!(tail, "" | "$") { Some("/".to_owned()) } else { rooted(tail) };
    }
    if let Some(tail) = after(".+") {
        return Some(format!("/.*{tail}"));
    }
    if let Some(tail) = after("/").or_else(|| after(r"\/")) {
        return Some(if is_anchored { format!("/{tail}") } else { format!("/(?:.*/)?{tail}") });
    }
    if is_anchored {
        return after("/+").map(|tail| format!("/+{tail}"));
    }

    // It cannot match the first slash if it begins with another character.
    let tail = rest.strip_prefix(r"\.").or_else(|| rest.strip_prefix(char::is_alphanumeric))?;
    (!tail.starts_with(QUANTIFIERS)).then(|| format!("/.*{rest}"))
}

/// Turns `^(/a|/b)$` into `^/a$` and `^/b$`.
fn expand_first_group(alternative: &str) -> Vec<String> {
    let (anchor, rest) = alternative.split_at(usize::from(alternative.starts_with('^')));
    let Some(inside) = rest.strip_prefix("(?:").or_else(|| rest.strip_prefix('(')) else {
        return vec![alternative.to_owned()];
    };

    let group = split(inside, ')')[0];
    match inside[group.len()..].strip_prefix(')') {
        Some(tail) if !tail.starts_with(QUANTIFIERS) => {
            split(group, '|').into_iter().map(|choice| format!("{anchor}{choice}{tail}")).collect()
        }
        _ => vec![alternative.to_owned()],
    }
}

/// Splits at each `separator` that is outside all groups and classes.
fn split(pattern: &str, separator: char) -> Vec<&str> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut depth = 0;
    let mut is_in_class = false;
    let mut chars = pattern.char_indices();
    while let Some((index, c)) = chars.next() {
        match c {
            '\\' => _ = chars.next(),
            '[' | ']' => is_in_class = c == '[',
            _ if is_in_class => {}
            _ if c == separator && depth == 0 => {
                parts.push(&pattern[start..index]);
                start = index + 1;
            }
            '(' => depth += 1,
            ')' => depth -= 1,
            _ => {}
        }
    }
    parts.push(&pattern[start..]);
    parts
}
