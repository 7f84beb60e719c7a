//! Structural rules, checked on the source text: module layering, and where each library may be used.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// The modules of the gateway crate, lowest first. A module may import only those before it.
const LAYERS: &[&str] = &[
    "bounded_read",
    "fair_semaphore",
    "restart_budget",
    "unusable",
    "api",
    "stream",
    "world",
    "outbound",
    "auth",
    "provider",
    "quota",
    "meter",
    "refusal",
    "message",
    "contract",
    "router",
    "settlement",
    "telemetry",
    "steps",
    "revisions",
    "upstream",
    "response",
    "pipeline",
    "client",
    "metrics",
    "monitor",
    "admin",
    "node",
    "command",
];

/// Each library, and the path prefixes that may use it.
const LIBRARIES: &[(&str, &[&str])] = &[
    ("openraft", &["cluster/src/raft"]),
    ("bincode", &["cluster/src/peer/codec"]),
    ("jsonwebtoken", &["src/auth"]),
    ("jsonschema", &["src/contract", "simulation/src/plan/schema.rs"]),
    ("axum", &["src/admin"]),
    ("hdrhistogram", &["src/telemetry"]),
    ("prometheus_client", &["src/metrics"]),
    (
        "rcgen",
        &[
            "src/command/pki.rs",
            "src/client/tls",
            "src/stream/tls_client",
            "src/auth/jwt/jwks",
            "cluster/src/peer",
        ],
    ),
    ("rustls", &["cluster/src/tls", "src/client/tls", "src/stream/tls_client", "src/stream/wall_clock"]),
    ("tokio_rustls", &["cluster/src/tls", "src/client/tls", "src/stream/tls_client"]),
    ("x509_parser", &["cluster/src/tls", "src/client/tls", "src/stream/tls_client", "src/auth/jwt/jwks"]),
    ("regex_syntax", &["config/src/pattern.rs"]),
    ("serde_saphyr", &["config/src", "simulation/src/plan/schema.rs"]),
];

/// These macros panic on a closed pipe, so only tests may use them.
const PRINT_MACROS: &[(&str, &[&str])] = &[
    (
        "println!",
        &["src/quota/lease_client/tests", "src/quota/lease_client/closed_loop", "cluster/src/holder/tests"],
    ),
    ("print!", &[]),
    ("eprintln!", &[]),
    ("eprint!", &[]),
];

#[test]
fn libraries_are_used_only_in_their_own_modules() {
    let found = used_outside(LIBRARIES);
    assert!(found.is_empty(), "used outside its module:\n{}", found.join("\n"));
}

#[test]
fn commands_print_only_through_macros_that_tolerate_a_closed_pipe() {
    let found = used_outside(PRINT_MACROS);
    assert!(found.is_empty(), "use the macros of src/command/print.rs:\n{}", found.join("\n"));
}

#[test]
fn every_test_file_belongs_to_a_test_binary() {
    let modules = include_str!("main.rs");
    let manifest = include_str!("../Cargo.toml");
    for file in files("tests", "rs").iter().filter(|file| file.parent() == Some(&root().join("tests"))) {
        let name = file.file_stem().expect("a file name").to_string_lossy();
        let is_listed =
            modules.contains(&format!("mod {name};")) || manifest.contains(&format!("name = \"{name}\""));
        assert!(
            is_listed || name == "main",
            "tests/{name}.rs never runs: add `mod {name};` to tests/main.rs"
        );
    }
}

#[test]
fn configuration_and_replicated_state_stay_pure() {
    let forbidden: [(&str, &[&str]); 2] = [
        ("config/src", &["cluster", "quorumgate", "tokio"]),
        ("cluster/src/state", &["tokio", "ractor", "SystemTime", "HashMap", "f64", "f32"]),
    ];
    let mut found = Vec::new();
    for (folder, words) in forbidden {
        for (path, text) in sources(folder) {
            found.extend(words.iter().flat_map(|word| uses(&path, &text, &format!("{word}::"))));
        }
    }
    assert!(found.is_empty(), "not allowed there:\n{}", found.join("\n"));
}

#[test]
fn modules_with_children_use_one_layout() {
    let all = CRATES.iter().flat_map(|folder| sources(folder));
    let found: Vec<String> = all.map(|(path, _)| path).filter(|path| path.ends_with("/mod.rs")).collect();
    assert!(found.is_empty(), "use `name.rs` next to `name/`: {found:#?}");
}

#[test]
fn gateway_modules_import_only_lower_layers() {
    let layer = |module: &str| LAYERS.iter().position(|it| *it == module);
    let mut modules = BTreeSet::new();
    let mut found = Vec::new();
    for (path, text) in sources("src") {
        let module = path.split(['/', '.']).nth(1).expect("a path below src").to_owned();
        if ["lib", "main"].contains(&module.as_str()) || path.contains("tests") {
            continue;
        }
        let own = layer(&module).unwrap_or_else(|| panic!("add `{module}` to LAYERS"));
        let higher = imports(&text).into_iter().filter(|import| layer(import).is_some_and(|it| it > own));
        found.extend(higher.map(|import| format!("{path} imports {import}")));
        modules.insert(module);
    }
    assert!(found.is_empty(), "imports from a higher layer:\n{}", found.join("\n"));
    assert_eq!(modules.len(), LAYERS.len(), "LAYERS lists a module that does not exist");
}

#[test]
fn imports_are_found_in_paths_and_in_nested_lists() {
    let text = "use crate::{a,\n    b::{x, y}};\nfn f() { crate::c::g() } // crate::d\n#[cfg(test)]\nmod tests { use crate::e; }";
    assert_eq!(imports(text), ["a", "b", "c"]);
}

/// The top-level modules that `text` refers to through `crate::`, outside comments and its test module.
fn imports(text: &str) -> Vec<String> {
    let production = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let code: String = production.lines().map(without_comment).collect();
    let first_word =
        |text: &str| text.trim_start().chars().take_while(|c| is_in_name(*c)).collect::<String>();
    let mut found = Vec::new();
    for rest in code.split("crate::").skip(1) {
        if !rest.starts_with('{') {
            found.push(first_word(rest));
            continue;
        }
        let mut depth = 0;
        for (index, character) in rest.char_indices() {
            depth += i32::from(character == '{') - i32::from(character == '}');
            match (depth, character) {
                (0, _) => break,
                (1, '{' | ',') => found.push(first_word(&rest[index + 1..])),
                _ => {}
            }
        }
    }
    found
}

const CRATES: [&str; 4] = ["src", "config/src", "cluster/src", "simulation/src"];

/// The lines that use one of the words outside its allowed path prefixes.
fn used_outside(rules: &[(&str, &[&str])]) -> Vec<String> {
    let mut found = Vec::new();
    for (path, text) in CRATES.iter().flat_map(|folder| sources(folder)) {
        for (word, allowed) in rules {
            if !allowed.iter().any(|prefix| path.starts_with(prefix)) {
                found.extend(uses(&path, &text, word));
            }
        }
    }
    found
}

/// The lines that contain `word` as a whole word, outside comments.
fn uses(path: &str, text: &str, word: &str) -> Vec<String> {
    let contains_word = |code: &str| {
        code.match_indices(word).any(|(start, _)| {
            let continues = code[start + word.len()..].starts_with(is_in_name) && !word.ends_with(':');
            !code[..start].ends_with(is_in_name) && !continues
        })
    };
    let lines = text.lines().enumerate().filter(|(_, line)| contains_word(without_comment(line)));
    lines.map(|(index, line)| format!("{path}:{}: {}", index + 1, line.trim())).collect()
}

fn without_comment(line: &str) -> &str {
    line.split("//").next().unwrap_or_default()
}

fn is_in_name(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

/// The relative path and the text of each Rust file below `folder`.
fn sources(folder: &str) -> Vec<(String, String)> {
    let read = |file: PathBuf| {
        let path = file.strip_prefix(root()).expect("a path below the root").to_string_lossy().into_owned();
        (path, fs::read_to_string(&file).expect("a readable source file"))
    };
    files(folder, "rs").into_iter().map(read).collect()
}

pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// All files with this extension below `folder`, which is relative to the repository's root.
pub fn files(folder: impl AsRef<Path>, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(root().join(folder)).expect("a readable folder") {
        let path = entry.expect("a readable entry").path();
        if path.is_dir() {
            found.extend(files(&path, extension));
        } else if path.extension().is_some_and(|it| it == extension) {
            found.push(path);
        }
    }
    found
}
