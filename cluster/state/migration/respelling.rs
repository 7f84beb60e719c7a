//! Gives the YAML of a stored revision the current names of its keys.
//!
//! Releases up to 0.6.0 accepted a second name for 13 keys, such as `last_good_for` for `stale_if_error`, and
//! stored the YAML as it was written. That text is part of the state's digest, so it is respelled when it is
//! read, and never in the state. Only the keys themselves are replaced, which keeps comments and layout.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use config::encoding;
use config::yaml::{self, Node, Value};

use crate::revisions::RevisionNote;

/// A step of a path: each item of a list. A single value counts as a list of one.
const EACH_ITEM: &str = "[]";
/// A step of a path: each value of a map whose keys the operator chose.
const EACH_NAME: &str = "*";

struct RenamedKey {
    /// The path of the section that has the key, in current names.
    section: &'static [&'static str],
    old: &'static str,
    current: &'static str,
}

const fn renamed(section: &'static [&'static str], old: &'static str, current: &'static str) -> RenamedKey {
    RenamedKey { section, old, current }
}

/// By path, so that a name that the operator chose, such as a header `permission`, is never taken for a key.
const RENAMED_KEYS: [RenamedKey; 15] = [
    renamed(&["routes", EACH_ITEM], "permission", "forward_auth"),
    renamed(&["routes", EACH_ITEM], "last_good_for", "stale_if_error"),
    renamed(&["routes", EACH_ITEM], "objectives", "slo"),
    renamed(&["routes", EACH_ITEM, "slo", "latency"], "within", "threshold"),
    renamed(&["routes", EACH_ITEM, "slo", "latency"], "share", "target"),
    renamed(&["routes", EACH_ITEM, "access"], "tell_upstream", "identity_headers"),
    renamed(&["routes", EACH_ITEM, "partition"], "otherwise", "default"),
    renamed(&["routes", EACH_ITEM, "mirror"], "share", "percentage"),
    renamed(&["route_defaults", "slo", "latency"], "within", "threshold"),
    renamed(&["route_defaults", "slo", "latency"], "share", "target"),
    renamed(&["flags", EACH_NAME], "share", "percentage"),
    renamed(&["upstreams", EACH_NAME], "retries_share", "retry_budget"),
    renamed(&["upstreams", EACH_NAME], "resolve_every", "dns_refresh_interval"),
    renamed(&["upstreams", EACH_NAME, "endpoints", EACH_ITEM], "standby", "backup"),
    renamed(&["issuers", EACH_NAME, "introspection"], "stale_for", "stale_if_error"),
];

/// Bounds the work for one text. A key needs one pass for each overlay or merge (`<<`) that overrides it.
const PASSES_MAX: usize = 32;

impl RevisionNote {
    /// The stored YAML, with the current name of each key.
    ///
    /// The result need not describe the revision's configuration: a single anchor can be both a section and a
    /// map of header names. A caller that shows or stores the result must compare the two.
    pub fn yaml(&self) -> Option<Cow<'_, str>> {
        self.text.as_deref().map(respell)
    }
}

/// Borrows `text` if it has no old name, or is not valid YAML.
fn respell(text: &str) -> Cow<'_, str> {
    // Releases up to 0.6.0 stored a request's byte order mark.
    let mut text = encoding::as_text(text.as_bytes()).unwrap_or_default();

    // The parsed tree lacks a key that another of the same name overrides, until that one has been renamed.
    // The keys below `objectives` are also found only once it is called `slo`.
    for _ in 0..PASSES_MAX {
        let Some(respelled) = replace_visible_keys(&text) else { break };
        text = Cow::Owned(respelled);
    }
    text
}

/// Replaces the old names that the parsed tree has. `None` if there are none.
fn replace_visible_keys(text: &str) -> Option<String> {
    // Most files need not be parsed.
    if !RENAMED_KEYS.iter().any(|key| text.contains(key.old)) {
        return None;
    }
    let tree = yaml::read_all(text).ok()?;

    // By offset, because each use of an anchor leads to the same bytes.
    let mut replacements = BTreeMap::new();
    for key in &RENAMED_KEYS {
        visit_sections(&tree, key.section, &mut |entries| {
            for (name, _) in entries.iter().filter(|(name, _)| name.text == key.old) {
                if let Some(offset) = offset_of_name(text, &name.span, key.old) {
                    replacements.insert(offset, key);
                }
            }
        });
    }
    if replacements.is_empty() {
        return None;
    }

    let mut respelled = String::new();
    let mut copied = 0;
    for (offset, key) in replacements {
        respelled.extend([&text[copied..offset], key.current]);
        copied = offset + key.old.len();
    }
    Some(respelled + &text[copied..])
}

/// Calls `visitor` with the entries of each map at `path`.
fn visit_sections(node: &Node, path: &[&str], visitor: &mut impl FnMut(&[(yaml::Key, Node)])) {
    match (path, &node.value) {
        ([], Value::Map(entries)) => visitor(entries),
        ([EACH_ITEM, rest @ ..], Value::List(items)) => {
            for item in items {
                visit_sections(item, rest, visitor);
            }
        }
        ([EACH_ITEM, rest @ ..], _) => visit_sections(node, rest, visitor),
        ([step, rest @ ..], Value::Map(entries)) => {
            for (_, value) in entries.iter().filter(|(key, _)| *step == EACH_NAME || key.text == *step) {
                visit_sections(value, rest, visitor);
            }
        }
        _ => {}
    }
}

/// Where `name` begins in the key at `span`, which may have quotes. `None` if it is spelled with escapes.
fn offset_of_name(source: &str, span: &Range<u32>, name: &str) -> Option<usize> {
    let start = span.start as usize;
    let written = source.get(start..span.end as usize)?;
    Some(start + written.find(name)?)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use config::gateway::{self, quotas_with_written_deduct};
    use config::yaml::overlay;

    use super::*;

    /// Every renamed key, as `«current|old»`. Some names that the operator chose look like keys.
    const EVERY_KEY: &str = r#"# Größe: forward_auth and permission in a comment.
upstreams:
  shop:
    endpoints:
      - "http://a:1"
      - url: "http://b:1"
        «backup|standby»: true # standby: in another zone
    «retry_budget|retries_share»: 30%   # retries_share: 20% was too low
    # resolve_every: 1s
    "«dns_refresh_interval|resolve_every»": 9s
  permission: {endpoints: [{url: "http://c:1", '«backup|standby»': false}]}
issuers:
  main:
    issuer: main
    audiences: web
    introspection:
      url: "https://id.example/i"
      client_id: web
      client_secret: {file: s}
      «stale_if_error|stale_for»: 1m # stale_for
flags: {share: {«percentage|share»: 5%}} # share
route_defaults:
  slo: {latency: {«threshold|within»: 1s, «target|share»: 90%}} # within
---
routes:
  - name: a
    match: {path: /a, headers: {permission: objectives, objectives: x, share: z}}
    partition:
      by: tenant
      upstreams: {otherwise: shop}
      «default|otherwise»: shop # otherwise
    access:
      issuers: main
      «identity_headers|tell_upstream»: {permission: tenant} # tell_upstream
    «forward_auth|permission»: # permission
      upstream: permission
      path: /check
    mirror: {upstream: permission, «percentage|share»: 1%} # share
    «stale_if_error|last_good_for»: 10m # last_good_for
    flags: share
    «slo|objectives»: # objectives
      latency:
        «threshold|within»: 200ms # within
        «target|share»: 99% # share
"#;

    const UPSTREAMS: &str = "upstreams: {u: {endpoints: 'http://a'}}\n";
    const ROUTE: &str = "upstream: u, access: public";

    /// The text with the current names, and the text with the old ones.
    fn spellings(template: &str) -> [String; 2] {
        [0, 1].map(|choice| {
            let parts = template.split(['«', '»']).map(|part| match part.split_once('|') {
                Some(names) => <[&str; 2]>::from(names)[choice],
                None => part,
            });
            parts.collect()
        })
    }

    #[track_caller]
    fn assert_respelled(template: &str) {
        let [current, old] = spellings(template);

        assert_eq!(respell(&old), current);
        assert_matches!(respell(&current), Cow::Borrowed(_));
        if let Err(errors) = gateway::parse(&current) {
            panic!("{errors:#?}");
        }
    }

    #[test]
    fn every_key_gets_its_current_name_and_nothing_else_changes() {
        for key in &RENAMED_KEYS {
            assert!(EVERY_KEY.contains(&format!("«{}|{}»", key.current, key.old)), "{}", key.old);
        }
        assert_respelled(EVERY_KEY);
    }

    #[test]
    fn line_endings_are_kept_and_a_byte_order_mark_is_removed() {
        assert_respelled(&EVERY_KEY.replace('\n', "\r\n"));
        let [current, old] = spellings(EVERY_KEY);
        assert_eq!(respell(&format!("\u{feff}{old}")), current);
    }

    #[test]
    fn each_old_name_is_an_unknown_key_unless_it_is_respelled() {
        for (start, _) in EVERY_KEY.match_indices('«') {
            // given a text in which only this key has its old name
            let end = start + EVERY_KEY[start..].find('»').expect("a closing mark");
            let (_, old) = EVERY_KEY[start..end].split_once('|').expect("two names");
            let [before, _] = spellings(&EVERY_KEY[..start]);
            let [after, _] = spellings(&EVERY_KEY[end..]);
            let text = format!("{before}{old}{after}");

            let errors = gateway::parse(&text).expect_err(old);
            assert!(errors.iter().any(|error| error.to_string().contains(old)), "{errors:#?}");
            assert_eq!(respell(&text), spellings(EVERY_KEY)[0]);
        }
    }

    #[test]
    fn the_canonical_json_keeps_the_old_names_and_generated_yaml_has_the_current_ones() {
        let configuration = gateway::parse(&spellings(EVERY_KEY)[0]).expect("it is valid").value;

        let json = configuration.to_canonical_json();
        for key in &RENAMED_KEYS {
            // `standby` is stored as `is_standby`.
            assert!(json.contains(&format!("{}\":", key.old)), "{}: {json}", key.old);
        }
        let generated = config::export::to_yaml(&configuration);
        assert_eq!(gateway::parse(&generated).expect(&generated).value, configuration);
    }

    #[test]
    fn json_is_respelled() {
        assert_respelled(
            r#"{"upstreams":{"u":{"endpoints":"http://a","«retry_budget|retries_share»":"5%"}},"routes":[]}"#,
        );
    }

    #[test]
    fn a_key_after_a_tag_on_its_line_is_found() {
        assert_respelled(
            "routes: []\nflags: {f: {tenants: [!str 1, 0x0123456789abcdef01], «percentage|share»: 5%}}",
        );
    }

    #[test]
    fn a_repeated_key_is_respelled_at_its_anchor() {
        assert_respelled(&format!(
            "x-slo: &slo {{latency: {{«threshold|within»: 1s, «target|share»: 99%}}}}\n\
             x-common: &common {{{ROUTE}, «stale_if_error|last_good_for»: 1m}}\n\
             x-unused: {{permission: 1}}\n\
             {UPSTREAMS}\
             routes:\n\
             - {{name: a, match: {{path: /a}}, <<: *common, «slo|objectives»: *slo}}\n\
             - {{name: b, match: {{path: /b}}, <<: [*common], «slo|objectives»: *slo}}\n"
        ));
    }

    #[test]
    fn a_merged_key_stays_overridden() {
        assert_respelled(&format!(
            "x-first: &first {{{ROUTE}, «stale_if_error|last_good_for»: 1m}}\n\
             x-second: &second {{<<: *first, «stale_if_error|last_good_for»: 2m}}\n\
             {UPSTREAMS}\
             routes: [{{name: a, match: {{path: /a}}, <<: *second, «stale_if_error|last_good_for»: 3m}}]\n"
        ));
    }

    #[test]
    fn an_overlay_still_changes_and_removes_the_keys_of_its_base() {
        let mut source = format!(
            "x-route: &route {{{ROUTE}, «stale_if_error|last_good_for»: 1m}}\n\
             {UPSTREAMS}\
             routes:\n\
             - {{name: a, match: {{path: /a}}, <<: *route}}\n\
             - {{name: b, match: {{path: /b}}, <<: *route,\n   \
                 «slo|objectives»: {{latency: {{«threshold|within»: 1s, «target|share»: 99%}}}}}}\n"
        );
        overlay::append(&mut source, "a.yaml", "routes: [{name: a, «stale_if_error|last_good_for»: null}]");
        let change = "routes: [{name: b, «slo|objectives»: {latency: {«target|share»: 95%}}}]";
        overlay::append(&mut source, "b.yaml", change);

        assert_respelled(&source);
    }

    #[test]
    fn text_that_is_not_valid_yaml_is_unchanged() {
        for text in ["", "routes: [{permission: ", "permission"] {
            assert_matches!(respell(text), Cow::Borrowed(_), "{text}");
        }
    }

    #[test]
    fn a_written_deduct_is_found_without_respelling() {
        let quotas = "quotas: {credit: {key: tenant, limit: 0, period: never, on_crash: deduct}}\n";
        let [_, old] = spellings(&format!("{quotas}{EVERY_KEY}"));

        assert_eq!(quotas_with_written_deduct(&old), ["credit"]);
    }
}
