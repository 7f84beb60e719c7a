//! The regular expressions and rewrite targets of ingress-nginx.
//!
//! There, an expression ignores case and matches the start of the path, and a target replaces the whole path
//! and refers to groups by number. A route's expression matches the whole path, and its groups have names.

const SPECIAL: &str = r"\.+*?()|[]{}^$";

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum RegexPathError {
    #[error("it has a `|` outside parentheses; write /(a|b), or one path for each alternative")]
    Alternation,
    #[error("`rewrite-target` must be a path or a URL, with no variables but $1 to $9 after the first `/`")]
    Target,
}

/// The part of an expression before its first operator.
pub(super) fn literal_prefix(path: &str) -> &str {
    path.split(|c| SPECIAL.contains(c)).next().unwrap_or(path)
}

/// Whether an expression names nothing after its literal prefix, as in `/app(/|$)(.*)`.
pub(super) fn is_prefix_like(path: &str) -> bool {
    !path[literal_prefix(path).len()..].contains(char::is_alphanumeric)
}

/// Whether a path looks like an expression. A dot alone does not count, because file names have one.
pub(super) fn has_operators(path: &str) -> bool {
    path.contains(|c| c != '.' && SPECIAL.contains(c))
}

/// The expression that a path was meant to be, if it is certainly a pattern: `/admin/*`, `/users/:id`,
/// `/users/{id}` or `/admin(/|$)(.*)`. `None` for a name such as `/$metadata` or `/c++`.
pub(super) fn intended_expression(path: &str) -> Option<String> {
    let is_pattern = path.contains(['*', '|', '[', '{']) || path.contains("/:") || path.contains(".+");
    if !is_pattern && !path.ends_with('$') {
        return None;
    }

    let convert = |segment: &str| {
        if segment.starts_with(':') || (segment.starts_with('{') && segment.ends_with('}')) {
            "[^/]+".to_owned()
        } else if segment.starts_with('*') {
            format!(".*{}", segment.trim_start_matches('*'))
        } else {
            segment.to_owned()
        }
    };
    Some(path.split('/').map(convert).collect::<Vec<_>>().join("/"))
}

/// An expression for all paths that begin with `path`, even within a segment.
pub(super) fn string_prefix(path: &str) -> String {
    let escape = |c| SPECIAL.contains(c).then_some('\\').into_iter().chain([c]);
    path.chars().flat_map(escape).chain("(?s).*".chars()).collect()
}

pub(super) struct RegexPath {
    /// In the syntax of a route. Group 1 is named `g1`.
    pub expression: String,
    pub group_count: u32,
}

impl RegexPath {
    /// The route's parser validates the result.
    pub fn new(path: &str, is_exact: bool) -> Result<Self, RegexPathError> {
        // Every request has the first slash, so `/?(.*)` needs no quantifier.
        let (start, rest) = match path.split_at_checked(2) {
            Some(("/?", rest)) => ("", rest),
            Some(("/*" | "/+", rest)) => ("/*", rest),
            _ => ("", path.trim_prefix('/')),
        };

        // Copies the expression, and names its capture groups `g1`, `g2` and so on.
        let mut expression = format!("/(?is){start}");
        let mut group_count = 0;
        let mut depth = 0;
        let mut is_in_class = false;
        let mut chars = rest.chars();
        while let Some(c) = chars.next() {
            expression.push(c);
            match c {
                '\\' => expression.extend(chars.next()),
                '[' | ']' => is_in_class = c == '[',
                _ if is_in_class => {}
                '|' if depth == 0 => return Err(RegexPathError::Alternation),
                ')' => depth -= 1,
                '(' => {
                    depth += 1;
                    if let Some(body) = capture_body(chars.as_str()) {
                        group_count += 1;
                        expression.push_str(&format!("?<g{group_count}>"));
                        chars = body.chars();
                    }
                }
                _ => {}
            }
        }

        if !is_exact {
            expression.push_str(".*");
        }
        Ok(Self { expression, group_count })
    }

    /// The key of a route's `rewrite` for a `rewrite-target`, and its value.
    pub fn rewrite(&self, target: &str) -> Result<(&'static str, String), RegexPathError> {
        if !target.starts_with('/') || target.contains(['{', '}']) {
            return Err(RegexPathError::Target);
        }
        let mut template = String::new();
        let mut chars = target.chars();
        while let Some(c) = chars.next() {
            if c != '$' {
                template.push(c);
                continue;
            }
            match chars.next().and_then(|digit| digit.to_digit(10)) {
                None | Some(0) => return Err(RegexPathError::Target),
                // In nginx, a group that does not exist is empty.
                Some(group) if group > self.group_count => {}
                Some(group) => template.push_str(&format!("{{g{group}}}")),
            }
        }
        Ok((if template.contains(['{', '?']) { "template" } else { "path" }, template))
    }
}

/// If the group that `rest` continues is a capture, returns `rest` without the group's name.
fn capture_body(rest: &str) -> Option<&str> {
    let Some(options) = rest.strip_prefix('?') else { return Some(rest) };
    let named = options.strip_prefix("P<").or_else(|| options.strip_prefix('<'))?;
    named.trim_start_matches(|c: char| c.is_ascii_alphanumeric() || c == '_').strip_prefix('>')
}
