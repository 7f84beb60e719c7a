//! Kong's paths and `strip_path`.
//!
//! Kong compares characters where we compare segments: its `/admin` also matches `/admin.php`, and its
//! `/admin/` does not match `/admin`. Its regular expressions are anchored only at the start.

use percent_encoding::percent_decode_str;
use regex::escape;
use serde_json::{Value, json};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum KongPath<'a> {
    Prefix(&'a str),
    Regex(&'a str),
}

/// How the upstream's path is built.
#[derive(Default)]
pub(super) struct Forwarding {
    /// The service's path, without a trailing slash.
    pub base: String,
    pub had_trailing_slash: bool,
    pub strips: bool,
}

/// The `match.path` of one route, with the key and value in its `rewrite`.
pub(super) struct Form {
    pub path: Value,
    pub rewrite: Option<(&'static str, String)>,
}

impl<'a> KongPath<'a> {
    pub fn parse(text: &'a str, is_legacy: bool) -> Self {
        let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_~/%".contains(&byte));
        match text.strip_prefix('~') {
            Some(regex) => Self::Regex(regex.trim_start_matches('^')),
            None if is_legacy && !is_plain => Self::Regex(text),
            None => Self::Prefix(text),
        }
    }

    /// A prefix of every path that an expression of Kong's router can match.
    pub fn of_expression(expression: &'a str) -> Self {
        if expression.contains(['|', '!', '\\']) {
            return Self::Prefix("/");
        }

        let prefix = expression.split("&&").find_map(|term| {
            let comparison = term.trim_matches([' ', '\n', '(', ')']).strip_prefix("http.path")?.trim_start();
            let operand = comparison.strip_prefix("==").or(comparison.strip_prefix("^="))?;
            operand.trim().strip_prefix('"')?.strip_suffix('"')
        });
        Self::Prefix(prefix.unwrap_or("/"))
    }

    /// Plain characters with which every matching path starts.
    pub fn literal_prefix(self) -> &'a str {
        let (Self::Prefix(text) | Self::Regex(text)) = self;
        let end = text.find(|c: char| !c.is_ascii_alphanumeric() && !"/-_".contains(c)).unwrap_or(text.len());
        let is_last_optional = text[end..].starts_with(['?', '*', '{']);
        let prefix = &text[..end.saturating_sub(is_last_optional.into())];
        let prefix = prefix.find("//").map_or(prefix, |at| &prefix[..=at]);
        if prefix.starts_with('/') && !self.has_alternatives() { prefix } else { "/" }
    }

    /// Whether [`Self::forms`] would match other paths than Kong. Our expressions see the decoded path
    /// without its parameters.
    pub fn is_inexpressible(self) -> bool {
        match self {
            Self::Prefix(text) => {
                text.contains(';') || text.contains("//") || text.to_ascii_uppercase().contains("%2F")
            }
            Self::Regex(text) => {
                self.has_alternatives()
                    || text.contains(';')
                    || text.as_bytes().windows(2).any(|pair| pair[0] == b'%' && pair[1].is_ascii_hexdigit())
            }
        }
    }

    /// Whether there is a `|` outside of all groups. Kong does not anchor what follows it.
    fn has_alternatives(self) -> bool {
        let Self::Regex(text) = self else { return false };
        let mut depth = 0;
        let mut is_in_class = false;
        let mut bytes = text.bytes();
        while let Some(byte) = bytes.next() {
            match byte {
                b'\\' => _ = bytes.next(),
                b'[' | b']' => is_in_class = byte == b'[',
                _ if is_in_class => {}
                b'(' => depth += 1,
                b')' => depth -= 1,
                b'|' if depth == 0 => return true,
                _ => {}
            }
        }
        false
    }

    /// Whether it may match a path that continues the last segment of `prefix`.
    pub fn may_continue(self, prefix: &str) -> bool {
        let own = if let Self::Prefix(text) = self { text } else { self.literal_prefix() };
        prefix.starts_with(own) || own.strip_prefix(prefix).is_some_and(|rest| !rest.starts_with('/'))
    }

    /// The routes that together match this path. An earlier one takes precedence.
    ///
    /// - `with_partial_segments`: whether `/admin` must also match `/admin.php`.
    pub fn forms(self, forwarding: &Forwarding, with_partial_segments: bool) -> Vec<Form> {
        match self {
            Self::Prefix(prefix) => forwarding.prefix_forms(prefix, with_partial_segments),
            Self::Regex(regex) => forwarding.regex_forms(regex),
        }
    }
}

/// A regular expression that matches the decoded `path`.
fn literal(path: &str) -> String {
    escape(&percent_decode_str(path).decode_utf8_lossy()).replace("\\-", "-")
}

fn or_root(path: &str) -> String {
    if path.is_empty() { "/".to_owned() } else { path.to_owned() }
}

impl Forwarding {
    fn prefix_forms(&self, prefix: &str, with_partial_segments: bool) -> Vec<Form> {
        let is_root = prefix == "/";
        if is_root && self.base.is_empty() {
            return vec![Form { path: json!("/"), rewrite: None }];
        }
        if !is_root && prefix.ends_with('/') {
            return vec![self.form(&literal(prefix), ".*")];
        }

        let kept = if self.strips { "" } else { prefix.trim_end_matches('/') };
        let new_prefix = format!("{}{kept}", self.base);
        let rewrite = if new_prefix == prefix { None } else { Some(("prefix", or_root(&new_prefix))) };

        let mut forms = vec![Form { path: json!(prefix), rewrite }];
        if !is_root && with_partial_segments {
            forms.push(self.form(&literal(prefix), "[^/].*"));
        }
        if is_root && !self.had_trailing_slash {
            forms.push(self.base_form(json!({"exact": "/"})));
        }
        forms
    }

    fn regex_forms(&self, regex: &str) -> Vec<Form> {
        let base = &self.base;
        let is_anchored = regex.ends_with('$') && !regex.ends_with("\\$");
        match (is_anchored, self.strips) {
            (true, true) if regex.ends_with("/$") => {
                vec![Form { path: json!({"regex": regex}), rewrite: Some(("path", format!("{base}/"))) }]
            }
            (true, true) => vec![self.base_form(json!({"regex": regex}))],
            (true, false) => vec![self.form(regex, "")],
            (false, false) => vec![self.form(regex, ".*")],
            (false, true) if base.is_empty() || regex.ends_with('/') => vec![self.form(regex, ".*")],
            // Without a remainder, Kong adds no slash to the service's path.
            (false, true) => vec![
                self.base_form(json!({"regex": format!("{regex}$")})),
                self.form(&format!("{regex}/?"), ".*"),
            ],
        }
    }

    /// Forwards whatever `path` matches to the service's path.
    fn base_form(&self, path: Value) -> Form {
        Form { path, rewrite: Some(("path", or_root(&self.base))) }
    }

    /// `matched` is the expression for what Kong strips, and `rest` for what follows.
    fn form(&self, matched: &str, rest: &str) -> Form {
        let regex = match matched.strip_prefix('/') {
            _ if self.strips => format!("{matched}(?<remainder>{rest})"),
            Some(matched) if !self.base.is_empty() => format!("/(?<remainder>{matched}{rest})"),
            _ => format!("{matched}{rest}"),
        };
        let rewrite = (self.strips || !self.base.is_empty())
            .then(|| ("template", format!("{}/{{remainder}}", self.base)));
        Form { path: json!({"regex": regex}), rewrite }
    }
}
