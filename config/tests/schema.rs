//! The JSON Schemas in `config/schema/` and the key tables in `docs/reference/` match the declarations, and
//! every example is valid against its schema.
//!
//! `WRITE_SCHEMAS=1 cargo test -p quorumgate-config schema::` regenerates the schemas and the tables.

use std::fs;
use std::path::{Path, PathBuf};

use quorumgate_config::reference::{self, KeyReference};
use quorumgate_config::schema;
use serde_json::Value;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Compares a generated file with `expected`, after overwriting it if `WRITE_SCHEMAS` is set.
fn assert_up_to_date(path: &Path, expected: &str) {
    if std::env::var_os("WRITE_SCHEMAS").is_some() {
        fs::write(path, expected).unwrap();
    }
    let found = fs::read_to_string(path).unwrap();
    assert!(found == expected, "{} is out of date; see the top of this file", path.display());
}

#[test]
fn the_schemas_match_the_declarations() {
    for (name, schema) in [("gateway", schema::gateway()), ("node", schema::node())] {
        let expected = serde_json::to_string_pretty(&schema).unwrap() + "\n";
        assert_up_to_date(&root().join(format!("schema/{name}.schema.json")), &expected);
    }
}

const BEGIN: &str = "<!-- keys: ";
const END: &str = "<!-- end of keys -->";

/// The reference page of each kind of file, and the keys that it lists.
fn pages() -> [(&'static str, PathBuf, Vec<KeyReference>); 2] {
    [("gateway", reference::gateway()), ("node", reference::node())]
        .map(|(file, keys)| (file, root().join(format!("../docs/reference/{file}-configuration.md")), keys))
}

/// The value types that `docs/reference/configuration-files.md` defines, by their description in diagnostics.
const VALUE_TYPES: [(&str, &str); 13] = [
    ("one value or a list", "list"),
    ("`true` or `false`", "boolean"),
    (
        r"a path such as /orders: visible ASCII without `?`, `#`, `\`, empty or dot segments; `%20` for a space",
        "URL path",
    ),
    ("a percentage such as 10%, 0.5% or 100%, with at most four decimal places", "percentage"),
    ("the name of a header, such as x-version", "header name"),
    ("a string of 1 to 1024 bytes without control characters", "string"),
    ("an address with a port, such as 127.0.0.1:8101 or [::1]:8101", "address"),
    ("path, relative to this file", "file"),
    ("a network such as 10.0.0.0/8, or an address", "network"),
    ("the name of a claim: 1 to 256 bytes without control characters", "claim"),
    ("a URL such as https://id.example/keys", "URL"),
    ("a media type, such as text/plain or application/json", "media type"),
    (" names: section", " sections"),
];

/// The keys below `parent`, with their paths relative to it.
fn nested<'a>(keys: &'a [KeyReference], parent: &str) -> Vec<[&'a str; 4]> {
    let relative = |key: &'a KeyReference| {
        let path = key.path.strip_prefix(parent).filter(|rest| rest.starts_with(['.', '[']))?;
        Some([path, &key.value, &key.default, key.about])
    };
    keys.iter().filter_map(relative).collect()
}

/// Replaces the keys of a section that occurs twice, such as `cors`, with a reference to the occurrence that
/// has one of the `tables`, or else to the first.
fn without_repeated_sections(mut keys: Vec<KeyReference>, tables: &[&str]) -> Vec<KeyReference> {
    let mut index = 0;
    while let Some(key) = keys.get(index) {
        let own = nested(&keys, &key.path);
        let mut originals = keys.iter().filter(|it| tables.contains(&it.path.as_str())).chain(&keys[..index]);
        let first = originals.find(|other| own.len() > 1 && nested(&keys, &other.path) == own);
        if let Some(first) = first.filter(|first| first.path != key.path) {
            let value = format!("like `{}`", first.path);
            let parent = key.path.clone();
            keys[index].value = value;
            keys.retain(|key| nested(std::slice::from_ref(key), &parent).is_empty());
        }
        index += 1;
    }
    keys
}

/// A table of the keys below `path`, without those that a more specific table of `all_paths` lists.
fn table(keys: &[KeyReference], path: &str, all_paths: &[&str]) -> String {
    let is_below = |key: &KeyReference, path: &str| match path {
        "" => true,
        _ => key.path.strip_prefix(path).is_some_and(|rest| rest.starts_with('.')),
    };
    let is_elsewhere =
        |key: &KeyReference| all_paths.iter().any(|other| other.len() > path.len() && is_below(key, other));
    let mut rows = String::new();
    for key in keys.iter().filter(|key| is_below(key, path) && !is_elsewhere(key)) {
        let name = key.path.strip_prefix(path).unwrap_or_default().trim_start_matches('.');
        let value =
            VALUE_TYPES.iter().fold(key.value.clone(), |value, (rule, name)| value.replace(rule, name));
        rows.push_str(&format!("| `{name}` | {value} | {} | {} |\n", key.default, key.about));
    }
    assert!(!rows.is_empty(), "no key is below {path:?}");
    format!("| Key | Value | Default | Description |\n|---|---|---|---|\n{rows}")
}

#[test]
fn the_reference_tables_match_the_declarations() {
    for (file, page_path, keys) in pages() {
        // given a page, and the paths that have a table on it
        let page = fs::read_to_string(&page_path).unwrap();
        let begin = format!("{BEGIN}{file}");
        let paths = page.lines().filter_map(|line| line.strip_prefix(&begin)?.strip_suffix("-->"));
        let paths: Vec<&str> = paths.map(str::trim).collect();
        assert!(paths.contains(&""), "{file}: no table lists the remaining keys");
        // when the tables are regenerated
        let keys = without_repeated_sections(keys, &paths);
        let mut parts = page.split(&begin);
        let mut expected = parts.next().unwrap_or_default().to_owned();
        for (part, path) in parts.zip(&paths) {
            let (_, rest) = part.split_once(END).expect("each table has an end marker");
            let marker = part.lines().next().unwrap_or_default();
            expected.push_str(&format!("{begin}{marker}\n\n{}\n{END}{rest}", table(&keys, path, &paths)));
        }
        // then the page is unchanged
        assert_up_to_date(&page_path, &expected);
    }
}

#[test]
fn links_within_a_page_have_a_heading() {
    let anchor = |heading: &str| -> String {
        let kept = heading.trim().to_lowercase().replace(' ', "-");
        kept.chars().filter(|c| c.is_alphanumeric() || *c == '-' || *c == '_').collect()
    };
    for (file, page_path, _) in pages() {
        let page = fs::read_to_string(page_path).unwrap();
        let headings = page.lines().filter(|line| line.starts_with('#'));
        let anchors: Vec<String> = headings.map(|line| anchor(line.trim_start_matches('#'))).collect();
        let links = page.split("](#").skip(1).filter_map(|rest| rest.split(')').next());
        let broken: Vec<&str> = links.filter(|link| !anchors.iter().any(|anchor| anchor == link)).collect();
        assert!(broken.is_empty(), "{file}: no heading for {broken:?}");
    }
}

#[test]
fn every_example_fits_its_schema() {
    let gateway = schema::gateway();
    let node = schema::node();
    let examples = [
        ("single.yaml", &node),
        ("three/node-1.yaml", &node),
        ("three/node-2.yaml", &node),
        ("three/node-3.yaml", &node),
        ("three/gateway.yaml", &gateway),
        ("routing.yaml", &gateway),
    ];
    for (name, schema) in examples {
        let text = fs::read_to_string(root().join("examples").join(name)).unwrap();
        let document: Value = serde_saphyr::from_str(&text).unwrap();
        let validator = jsonschema::validator_for(schema).unwrap();
        let errors: Vec<String> = validator
            .iter_errors(&document)
            .map(|error| format!("{}: {error}", error.instance_path()))
            .collect();
        assert!(errors.is_empty(), "{name}: {errors:?}");
    }
}

#[test]
fn the_schema_rejects_unknown_keys_and_wrong_action_counts() {
    let validator = jsonschema::validator_for(&schema::gateway()).unwrap();
    let typo = serde_json::json!({"upstreams": {}, "routes": [], "quotes": {}});
    assert!(!validator.is_valid(&typo));
    // and a route has exactly one action
    let route = |action: serde_json::Value| {
        let mut route = serde_json::json!({"name": "r", "match": {"path": "/r"}, "access": "public"});
        let route_map = route.as_object_mut().unwrap();
        let action = action.as_object().unwrap().clone();
        route_map.extend(action);
        validator.is_valid(&serde_json::json!({"upstreams": {}, "routes": [route]}))
    };
    assert!(route(serde_json::json!({"respond": {"status": 200}})));
    assert!(!route(serde_json::json!({})));
    assert!(!route(serde_json::json!({"respond": {"status": 200}, "upstream": "u"})));
}
