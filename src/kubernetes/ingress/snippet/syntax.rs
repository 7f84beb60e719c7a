//! Splits a snippet into statements and their words, as nginx does.

use std::iter::Peekable;
use std::str::Chars;

use super::SnippetError;

pub(super) struct Statement {
    pub words: Vec<String>,
    /// The words of each statement between its braces.
    pub block: Option<Vec<Vec<String>>>,
}

/// Any block other than an outermost `location` is an error.
pub(super) fn statements(text: &str) -> Result<Vec<Statement>, SnippetError> {
    let mut statements = Vec::new();
    let mut open: Option<Statement> = None;
    let mut words: Vec<String> = Vec::new();
    let mut chars = text.chars().peekable();
    while let Some(first) = chars.next() {
        match first {
            '#' => while chars.next_if(|next| *next != '\n').is_some() {},
            ';' => match &mut open {
                Some(location) => location.block.get_or_insert_default().push(std::mem::take(&mut words)),
                None => statements.push(Statement { words: std::mem::take(&mut words), block: None }),
            },
            '{' if open.is_none() && words.first().is_some_and(|name| name == "location") => {
                open = Some(Statement { words: std::mem::take(&mut words), block: Some(Vec::new()) });
            }
            '{' => return Err(SnippetError::Block),
            '}' if words.is_empty() => statements.push(open.take().ok_or(SnippetError::Syntax)?),
            '}' => return Err(SnippetError::Syntax),
            _ if first.is_ascii_whitespace() => {}
            '"' | '\'' => words.push(quoted_word(first, &mut chars)?),
            _ => words.push(bare_word(first, &mut chars)),
        }
    }
    if words.is_empty() && open.is_none() { Ok(statements) } else { Err(SnippetError::Syntax) }
}

fn quoted_word(quote: char, chars: &mut Peekable<Chars<'_>>) -> Result<String, SnippetError> {
    let mut word = String::new();
    while let Some(next) = chars.next() {
        if next == quote {
            let is_separated = chars.peek().is_some_and(|after| ends_word(*after) || *after == ')');
            return if is_separated { Ok(word) } else { Err(SnippetError::Syntax) };
        }
        push_unescaped(next, chars, &mut word);
    }
    Err(SnippetError::Syntax)
}

fn bare_word(first: char, chars: &mut Peekable<Chars<'_>>) -> String {
    let mut word = String::new();
    push_unescaped(first, chars, &mut word);
    // `${host}` opens no block.
    while let Some(next) = chars.next_if(|next| !ends_word(*next) || (*next == '{' && word.ends_with('$'))) {
        push_unescaped(next, chars, &mut word);
    }
    word
}

fn ends_word(next: char) -> bool {
    next.is_ascii_whitespace() || matches!(next, ';' | '{')
}

fn push_unescaped(current: char, chars: &mut Peekable<Chars<'_>>, word: &mut String) {
    if current != '\\' {
        word.push(current);
        return;
    }
    match chars.next() {
        Some('n') => word.push('\n'),
        Some('r') => word.push('\r'),
        Some('t') => word.push('\t'),
        Some(escaped @ ('"' | '\'' | '\\')) => word.push(escaped),
        other => {
            word.push('\\');
            word.extend(other);
        }
    }
}
