//! Expands environment variables in a node file: `${NAME}`, `${NAME:-default}`, and `$${` for a literal `${`.
//!
//! Expansion follows YAML parsing. A variable therefore cannot change the file's structure, comments are not
//! expanded, and diagnostics keep their positions.

use crate::diagnostic::limits::push_bounded;
use crate::diagnostic::{Diagnostic, Position};
use crate::yaml::{FILE_BYTES_MAX, Node, Value};

/// Returns the value of an environment variable.
pub type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// A copy of `tree` with the variables in its keys and values expanded.
pub(super) fn expand(tree: &Node, environment: Environment<'_>) -> Result<Node, Vec<Diagnostic>> {
    let mut expander = Expander { environment, bytes_left: FILE_BYTES_MAX, errors: Vec::new() };
    let mut tree = tree.clone();
    expander.node(&mut tree);
    if expander.errors.is_empty() { Ok(tree) } else { Err(expander.errors) }
}

enum ExpandError {
    Malformed,
    Unset { name: String },
    TooLarge,
}

impl ExpandError {
    /// Quotes only the name: the rest of the value may be a secret.
    fn at(self, position: Position) -> Diagnostic {
        let error = |found: &str, expected: &str, help: &str| Diagnostic {
            help: Some(help.to_owned()),
            ..Diagnostic::error(position, "", found, expected)
        };
        match self {
            Self::Malformed => error(
                "a malformed variable",
                "`${NAME}` or `${NAME:-default}`",
                "write `$${` for a literal `${`",
            ),
            Self::Unset { name } => error(
                &format!("the unset variable {name}"),
                "a variable that is set",
                "set it in the environment of this process, or write `${NAME:-default}`",
            ),
            Self::TooLarge => {
                let expected = format!("at most {FILE_BYTES_MAX} bytes in total");
                Diagnostic::error(position, "", "variables that are too large", expected)
            }
        }
    }
}

struct Expander<'a> {
    environment: Environment<'a>,
    /// How many more bytes variables may insert.
    bytes_left: usize,
    errors: Vec<Diagnostic>,
}

impl Expander<'_> {
    fn node(&mut self, node: &mut Node) {
        match &mut node.value {
            Value::Text(text) => self.replace(text, node.position),
            Value::List(items) => items.iter_mut().for_each(|item| self.node(item)),
            Value::Map(entries) => {
                for (key, value) in entries {
                    self.replace(&mut key.text, key.position);
                    self.node(value);
                }
            }
            _ => {}
        }
    }

    fn replace(&mut self, text: &mut String, position: Position) {
        match self.expanded(text) {
            Ok(expanded) => *text = expanded,
            Err(error) => {
                push_bounded(&mut self.errors, error.at(position));
            }
        }
    }

    fn expanded(&mut self, mut text: &str) -> Result<String, ExpandError> {
        let mut expanded = String::new();
        while let Some((before, after)) = text.split_once("${") {
            if let Some(before) = before.strip_suffix('$') {
                expanded.extend([before, "${"]);
                text = after;
                continue;
            }
            let (reference, after) = after.split_once('}').ok_or(ExpandError::Malformed)?;
            let value = self.value(reference)?;
            self.bytes_left = self.bytes_left.checked_sub(value.len()).ok_or(ExpandError::TooLarge)?;
            expanded.extend([before, &value]);
            text = after;
        }
        Ok(expanded + text)
    }

    /// Evaluates `NAME` or `NAME:-default`. As in a shell, the default also replaces an empty value.
    fn value(&self, reference: &str) -> Result<String, ExpandError> {
        let (name, default) =
            reference.split_once(":-").map_or((reference, None), |(name, default)| (name, Some(default)));
        let is_name = name.starts_with(|first: char| !first.is_ascii_digit())
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
        if !is_name || reference.contains("${") {
            return Err(ExpandError::Malformed);
        }
        let value = (self.environment)(name).filter(|value| default.is_none() || !value.is_empty());
        value
            .or_else(|| default.map(str::to_owned))
            .ok_or_else(|| ExpandError::Unset { name: name.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use crate::diagnostic::Parsed;
    use crate::node::{NodeFile, parse_in};

    fn parse(rest: &str) -> Parsed<NodeFile> {
        let text = format!(
            "name: ${{POD}} # ${{UNSET}}\n\
             data: d\n\
             http: {{listen: '127.0.0.1:1', workers: '${{CORES}}'}}\n\
             cluster:\n  \
             listen: 127.0.0.1:2\n  \
             plaintext: true\n  \
             peers: {{'${{POD}}': 'localhost:2', b: 'localhost:3'}}\n\
             {rest}"
        );
        let variables = [("POD", "a"), ("CORES", "2"), ("EMPTY", ""), ("YAML", "{x: ${POD}}")];
        let environment = |name: &str| variables.iter().find(|it| it.0 == name).map(|it| it.1.to_owned());
        parse_in(&text, Path::new("/"), &environment)
    }

    #[test]
    fn variables_are_expanded_once_in_keys_and_values() {
        for (written, zone) in [
            ("${POD}-${CORES}.x", "a-2.x"),
            ("${UNSET:-eu}${EMPTY:--1}${POD:-b}${EMPTY}", "eu-1a"),
            ("$${POD}", "${POD}"),
            ("${YAML}", "{x: ${POD}}"),
        ] {
            let checked = parse(&format!("zone: {written}")).expect(written);
            assert_eq!(checked.warnings, []);
            let file = checked.value;
            assert_eq!(file.zone.as_deref(), Some(zone));
            assert_eq!((file.name.as_str(), file.http.workers, file.cluster.peers.len()), ("a", Some(2), 1));
        }
    }

    #[test]
    fn an_unset_or_malformed_variable_is_an_error_at_its_position() {
        for (written, found) in [
            ("${UNSET}", "the unset variable UNSET"),
            ("${POD", "a malformed variable"),
            ("${}", "a malformed variable"),
            ("${POD:?}", "a malformed variable"),
            ("${UNSET:-${POD}}", "a malformed variable"),
        ] {
            let errors = parse(&format!("zone: {written}")).expect_err(written);
            assert_eq!((errors.len(), errors[0].line, errors[0].found.as_str()), (1, 8, found));
        }
    }

    #[test]
    fn bootstrap_must_name_this_node_or_a_peer() {
        assert!(parse("  bootstrap: ${POD}").is_ok());
        assert!(parse("  bootstrap: b").is_ok());
        assert_eq!(parse("  bootstrap: c").expect_err("unknown")[0].path, "cluster.bootstrap");
    }
}
