//! Finds the names in an expression that the nodes of an older protocol cannot compile.
//!
//! It scans the text, because the result must not depend on the version of the CEL library.

use std::borrow::Cow;
use std::sync::LazyLock;

use regex::Regex;

const VARIABLES: [&str; 4] = ["response.status", "response.headers", "request.all_cookies", "request.id"];

pub(super) fn since_header_rules(source: &str) -> Option<&'static str> {
    let code = without_strings_and_comments(source);
    VARIABLES.into_iter().find(|name| reads(&code, name)).or(code.contains(".join(").then_some("join"))
}

fn reads(code: &str, variable: &str) -> bool {
    // A member of the body or of a claim may have the same name, as in `request.json.response.status`.
    let is_in_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '?');
    let root = variable.split('.').next().unwrap_or(variable);
    let mut before = code.match_indices(variable).map(|(start, _)| &code[..start]);
    before.any(|before| !before.ends_with(is_in_name) && !is_bound(root, before))
}

/// Whether `code` ends inside a macro whose variable is `name`, as `list.all(response, ` does.
fn is_bound(name: &str, code: &str) -> bool {
    let mut open = Vec::new();
    for (index, char) in code.char_indices() {
        match char {
            '(' => open.push(&code[index + 1..]),
            ')' => drop(open.pop()),
            _ => {}
        }
    }
    open.iter().any(|arguments| arguments.split_once(',').is_some_and(|(first, _)| first.trim() == name))
}

fn without_strings_and_comments(source: &str) -> Cow<'_, str> {
    static TEXT: LazyLock<Regex> = LazyLock::new(|| {
        // Raw strings have no escapes. Triple quotes must be tried before single ones.
        let forms = [
            r#"\b[bB]?[rR](?:""".*?"""|'''.*?'''|"[^"]*"|'[^']*')"#,
            r#""""(?:\\.|[^\\])*?""""#,
            r"'''(?:\\.|[^\\])*?'''",
            r#""(?:\\.|[^\\"])*""#,
            r"'(?:\\.|[^\\'])*'",
            r"//[^\n]*",
        ];
        Regex::new(&format!("(?s){}", forms.join("|"))).expect("a valid pattern")
    });
    TEXT.replace_all(source, " ")
}
