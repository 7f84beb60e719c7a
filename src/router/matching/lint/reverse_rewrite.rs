//! Runs a rewrite template backwards: from `/admin.php` and `/{page}.php` to the request path `/pages/admin`.

use std::collections::BTreeMap;

use config::path::{Path, PathPattern, Segment};
use config::template::Part;

use super::subject::Subject;

/// The values of captures, by name.
type Values<'a> = BTreeMap<&'a str, &'a str>;

/// Paths that the route's `template` may rewrite to `target`. The caller verifies each with the real rewrite.
pub(super) fn request_paths(subject: &Subject<'_>, template: &[Part], target: &str) -> Vec<String> {
    let mut paths = Vec::new();
    for is_greedy in [false, true] {
        let Some(values) = capture_values(template, target, is_greedy) else { continue };
        match &subject.route.matches.path {
            Path::Regex(regex) => {
                paths.extend(subject.paths.iter().map(|example| fill_groups(regex, example, &values)));
            }
            path => paths.push(fill_segments(path, &values)),
        }
    }
    paths.dedup();
    paths
}

/// Splits `target` at the template's literals: at the first occurrence of each, or with `is_greedy` at the
/// last.
fn capture_values<'a>(template: &'a [Part], target: &'a str, is_greedy: bool) -> Option<Values<'a>> {
    let mut values = Values::new();
    let mut rest = target;
    for (index, part) in template.iter().enumerate() {
        match part {
            Part::Literal(text) => rest = rest.strip_prefix(text.as_str())?,
            Part::Placeholder { name, .. } => {
                let len = match &template[index + 1..] {
                    [] => rest.len(),
                    [Part::Literal(last)] => rest.strip_suffix(last.as_str())?.len(),
                    [Part::Literal(next), ..] if is_greedy => rest.rfind(next.as_str())?,
                    [Part::Literal(next), ..] => rest.find(next.as_str())?,
                    [Part::Placeholder { .. }, ..] => rest.find(['/', '.']).unwrap_or(rest.len()),
                };
                values.insert(name.as_str(), &rest[..len]);
                rest = &rest[len..];
            }
        }
    }

    // A target that the template spells out in full is deliberate.
    values.values().any(|value| !matches!(*value, "" | "/")).then_some(values)
}

fn fill_segments(path: &Path, values: &Values<'_>) -> String {
    let mut filled = String::new();
    for segment in path.segments() {
        filled.push('/');
        filled.push_str(match segment {
            Segment::Literal(text) => text,
            Segment::Capture(name) | Segment::Rest(name) => values.get(name).copied().unwrap_or("x"),
        });
    }
    filled
}

/// Replaces what the named groups capture in `example`.
fn fill_groups(regex: &PathPattern, example: &str, values: &Values<'_>) -> String {
    let mut filled = String::new();
    let mut end = 0;
    for (name, captured) in regex.pattern().captures(example) {
        // A capture is a slice of the example. A nested or unmatched group is outside of the remaining range.
        let start = captured.as_ptr().addr().wrapping_sub(example.as_ptr().addr());
        if let Some(value) = values.get(name)
            && let Some(before) = example.get(end..start)
        {
            filled.push_str(before);
            filled.push_str(value);
            end = start + captured.len();
        }
    }
    filled + &example[end..]
}
