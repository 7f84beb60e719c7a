//! Edits single values in the YAML source of a gateway configuration, preserving comments and layout.

use std::borrow::Cow;
use std::collections::BTreeMap;

use crate::diagnostic::Position;
use crate::gateway::{self, GatewayConfiguration};
use crate::ids::UpstreamName;
use crate::quota::billing_defaults::written_quota;
use crate::upstream::Endpoint;
use crate::yaml::{self, Value};

/// Sets the `drained` list of an upstream. Endpoints are URLs, such as `http://10.0.0.1:8080`.
///
/// Returns `None` if the edit might change anything else in the source.
pub fn drain(text: &str, upstream: &UpstreamName, drained: &[String]) -> Option<String> {
    let tree = yaml::read_all(text).ok()?;
    let Value::Map(entries) = &tree.get("upstreams")?.get(upstream.as_str())?.value else { return None };

    // Replace an existing `drained` up to the next key, or else insert it before the first key.
    let index = entries.iter().position(|(key, _)| key.text == "drained");
    let begin = offset(text, entries.get(index.unwrap_or(0))?.0.position)?;
    let end = match index {
        Some(index) => offset(text, entries.get(index + 1)?.0.position)?,
        None => begin,
    };
    // After a merge key or an overlay, the next key may be anywhere in the source.
    if text.get(begin..end)?.contains('#') {
        return None;
    }

    let separator = separator_before(text, begin);
    let added = match drained {
        [] => String::new(),
        drained => format!("drained: {drained:?}{separator}"),
    };
    let edited = format!("{}{added}{}", &text[..begin], &text[end..]);

    let mut expected = gateway::parse(text).ok()?.value;
    let endpoints: Vec<Endpoint> =
        drained.iter().map(|url| Endpoint::parse(url).ok()).collect::<Option<_>>()?;
    expected.upstreams.iter_mut().find(|other| other.name == *upstream)?.drained = endpoints;
    let changes_only_drained = gateway::parse(&edited).ok()?.value == expected;
    changes_only_drained.then_some(edited)
}

/// Adds the keys for which `text` relies on a billing default, with the values that `configuration` has. The
/// result means the same to every release.
///
/// Borrows `text` if it lacks no such key. Returns `None` if the keys cannot be added, as to an anchor that
/// quotas with different values share.
pub fn spell_out_billing<'t>(text: &'t str, configuration: &GatewayConfiguration) -> Option<Cow<'t, str>> {
    let unwritten = configuration.unwritten_billing_keys(text);
    if unwritten.is_empty() {
        return Some(Cow::Borrowed(text));
    }

    // By offset, because each use of an anchor leads to the same bytes.
    let tree = yaml::read_all(text).ok()?;
    let mut insertions = BTreeMap::new();
    for (index, key) in unwritten {
        let quota = &configuration.quotas[index];
        let Value::Map(entries) = &written_quota(&tree, &quota.name)?.value else { return None };
        insertions.insert((offset(text, entries.first()?.0.position)?, key.name()), key.value(quota));
    }

    let mut edited = String::new();
    let mut copied = 0;
    for ((begin, key), value) in insertions {
        edited += &format!("{}{key}: {value}{}", &text[copied..begin], separator_before(text, begin));
        copied = begin;
    }
    edited += &text[copied..];

    let parsed = gateway::parse(&edited).ok()?.value;
    configuration.has_billing_settings_of(&parsed).then_some(Cow::Owned(edited))
}

/// What must follow an entry that is inserted before the key at the offset `begin`.
fn separator_before(text: &str, begin: usize) -> String {
    let line_start = text[..begin].rfind('\n').map_or(0, |at| at + 1);
    let indent = &text[line_start..begin];
    let is_flow_mapping = !indent.trim().is_empty() || text[..begin].trim_end().ends_with('{');
    if is_flow_mapping { ", ".to_owned() } else { format!("\n{indent}") }
}

/// The byte offset of `position`.
fn offset(text: &str, position: Position) -> Option<usize> {
    let line = usize::try_from(position.line).ok()?.checked_sub(1)?;
    let column = usize::try_from(position.column).ok()?.checked_sub(1)?;
    let begin = match line {
        0 => 0,
        line => text.match_indices('\n').nth(line - 1)?.0 + 1,
    };
    let (inside, _) = text[begin..].char_indices().nth(column)?;
    Some(begin + inside)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# Größe
upstreams:
  shop:
    # Two of them.
    endpoints: [\"http://a:1\", \"http://b:1\"]
  one: {endpoints: [\"http://a:1\", \"http://c:1\"], connect_timeout: 2s}
routes: []
";

    #[test]
    fn draining_and_undraining_preserve_the_rest_of_the_source() {
        for (name, endpoint, line) in [
            ("shop", "http://b:1", "    drained: [\"http://b:1\"]\n    endpoints"),
            ("one", "http://c:1", "  one: {drained: [\"http://c:1\"], endpoints"),
        ] {
            let name = UpstreamName::parse(name).expect("a name");
            let drained = drain(TEXT, &name, &[endpoint.to_owned()]).expect("it is plain");
            assert!(drained.contains(line), "{drained}");
            assert_eq!(drain(&drained, &name, &[]).as_deref(), Some(TEXT));
        }
    }

    #[test]
    fn an_edit_with_side_effects_is_refused() {
        let name = UpstreamName::parse("shop").expect("a name");
        let shared =
            "upstreams: {shop: &it {endpoints: [\"http://a:1\", \"http://b:1\"]}, other: *it}\nroutes: []\n";
        let last = "upstreams: {shop: {endpoints: [\"http://a:1\", \"http://b:1\"], \
            drained: \"http://a:1\"}}\n\
            routes: []\n";
        for text in [shared, last] {
            assert_eq!(drain(text, &name, &["http://b:1".to_owned()]), None, "{text}");
        }
    }
}
