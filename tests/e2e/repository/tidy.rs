//! Structural rules, checked on the source text: module layering, and where each library may be used.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The order of the modules within a crate, lowest first. `*` stands for all other modules. The manifests
/// order the crates.
const LAYERS: &[(&str, &[&str])] = &[
    (
        "cluster/state",
        &[
            "times", "codec", "secret", "*", "clock", "calendar", "lease", "view", "leader", "replica",
            "holder",
        ],
    ),
    ("src/io", &["*", "stream", "proxy_protocol", "os", "outbound"]),
    ("src/message", &["rejection", "*"]),
    ("src/openapi", &["*", "contract"]),
    ("src/proxy", &["*", "steps", "upstream", "response", "pipeline", "client"]),
    ("src/kubernetes", &["kind", "hosts", "spec", "*", "gateway", "route", "ingress", "translator"]),
    ("src/control", &["*", "provider", "revisions", "metrics", "monitor"]),
];

/// The libraries that only a part of a crate may use, and the path prefixes of those parts.
const LIBRARIES: &[(&str, &[&str])] = &[
    ("openraft", &["cluster/src/raft"]),
    ("bincode", &["cluster/state/codec"]),
    (
        "jsonschema",
        &["src/openapi/contract", "src/admin/routes/reference.rs", "simulation/src/plan/schema.rs"],
    ),
    ("kube::", &["src/controller"]),
    ("k8s_openapi", &["src/controller"]),
    ("cel::", &["src/expression/"]),
    ("axum", &["src/admin/"]),
    ("instant_acme", &["src/control/acme"]),
    ("prometheus_client", &["src/control/metrics"]),
    (
        "rcgen",
        &[
            "src/command/pki.rs",
            "src/kubernetes/tests",
            "src/kubernetes/ingress/tests",
            "simulation/src/simulated_cluster/ca.rs",
            "src/auth/tls",
            "src/io/stream/tls_client",
            "src/auth/jwt/jwks",
            "cluster/src/peer",
        ],
    ),
    ("rustls", &["cluster/src/tls", "src/auth/tls", "src/io/stream/tls_client", "src/io/stream/wall_clock"]),
    ("tokio_rustls", &["cluster/src/tls", "src/auth/tls", "src/io/stream/tls_client"]),
    ("x509_parser", &["cluster/src/tls", "src/auth/tls", "src/io/stream/tls_client", "src/auth/jwt/jwks"]),
    ("regex_syntax", &["config/src/request_parts/pattern"]),
];

/// These macros panic on a closed pipe, so only tests may use them.
const PRINT_MACROS: &[(&str, &[&str])] = &[
    ("println!", &["src/quota/lease_client/tests", "cluster/state/holder/tests", "cluster/state/tests"]),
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
    assert!(found.is_empty(), "use the macros of src/io/print.rs:\n{}", found.join("\n"));
}

#[test]
fn every_test_file_belongs_to_a_test_binary() {
    for package in [".", "config", "cluster", "simulation"].map(|folder| root().join(folder)) {
        let manifest = fs::read_to_string(package.join("Cargo.toml")).expect("a readable file");
        let tests = package.join("tests");
        let other_targets = ["bench", "fuzz", "loom", "unified_features"].map(|folder| tests.join(folder));
        for file in files(&tests, "rs") {
            if other_targets.iter().any(|folder| file.starts_with(folder)) {
                continue;
            }

            let name = file.file_stem().expect("a file name").to_string_lossy();
            let folder = file.parent().expect("a folder");
            let path = file.strip_prefix(&package).expect("a path below the package");
            let is_binary = manifest.contains(&format!("path = \"{}\"", path.display()))
                || (folder == tests && manifest.contains(&format!("name = \"{name}\"")));

            let declaration = format!("mod {name};");
            let is_module = [folder.join("main.rs"), folder.with_extension("rs")]
                .iter()
                .filter_map(|parent| fs::read_to_string(parent).ok())
                .any(|text| text.lines().any(|line| without_comment(line).contains(&declaration)));
            assert!(
                is_binary || is_module,
                "{} never runs: add `{declaration}` to its parent module",
                file.display()
            );
        }
    }
}

#[test]
fn replicated_state_stays_deterministic() {
    // These modules of the crate run on one node, and their results are not replicated.
    let local = ["calendar", "clock", "holder", "leader", "perfect_bucket"];
    let mut found = Vec::new();
    for (path, text) in sources("cluster/state") {
        if !local.contains(&module_of("cluster/state", &path)) {
            let words = ["SystemTime", "HashMap", "HashSet", "f64", "f32"];
            found.extend(words.iter().flat_map(|word| uses(&path, production(&path, &text), word)));
        }
    }
    assert!(found.is_empty(), "not allowed there:\n{}", found.join("\n"));
}

const MIGRATION: &str = "cluster/state/migration";

#[test]
fn only_the_migration_compares_an_old_protocol() {
    let mut found = Vec::new();
    for (path, text) in CRATES.iter().flat_map(|folder| sources(folder)) {
        if !path.starts_with(MIGRATION) {
            let lines = production(&path, &text).lines().filter(|line| compares_old_protocol(line));
            found.extend(lines.map(|line| format!("{path}: {}", line.trim())));
        }
    }
    assert!(found.is_empty(), "a node serves only from `PROTOCOL_MIN` on:\n{}", found.join("\n"));
}

#[test]
fn comparisons_with_old_protocols_are_found() {
    for line in [
        "if view.protocol >= 4 {",
        "let is_old = 10 > state.protocol();",
        "protocol_max == 3",
        "self.protocol().min(9)",
        "matches!(protocol, 2..=8)",
        "if (2..9).contains(&entry.protocol) {",
    ] {
        assert!(compares_old_protocol(line), "{line}");
    }
    for line in
        ["protocol < PROTOCOL_MIN", "protocol >= 12", "count > 3 && protocol > max", "// protocol > 4"]
    {
        assert!(!compares_old_protocol(line), "{line}");
    }
}

/// Each branch keeps an old rule in the middle of today's code. Give new behaviour a new command or field
/// instead, so that old log entries keep their meaning.
#[test]
fn old_rules_do_not_spread() {
    const BRANCHES: usize = 48;

    let mut found = Vec::new();
    for (path, text) in sources("cluster/state") {
        if !path.starts_with(MIGRATION) {
            let code: String = production(&path, &text).lines().map(without_comment).collect();
            let code = code.replace(' ', "").replace("()", "");
            found.extend(code.matches("old_rules.before_").map(|_| path.clone()));
        }
    }
    assert_eq!(found.len(), BRANCHES, "the number may only fall: {found:#?}");
}

/// Whether a line compares a protocol with a number below 11.
fn compares_old_protocol(line: &str) -> bool {
    let code = without_comment(line).replace("()", "").replace(' ', "");
    let is_old = |word: &str| word.parse().is_ok_and(|number: u16| number < 11);
    let is_protocol = |word: &str| word.contains("protocol") && !word.contains("proxy");

    let operators = ["<=", ">=", "==", "!=", "<", ">", ".min(", ".max(", ".contains(&"];
    let is_pattern = code.contains("matches!(");
    operators.into_iter().chain(is_pattern.then_some(",")).any(|operator| {
        code.match_indices(operator).any(|(start, _)| {
            let is_separator = |character: char| !is_in_name(character) && character != '.';
            let left = code[..start].trim_end_matches(')').rsplit(is_separator).next().unwrap_or_default();
            let right = code[start + operator.len()..].split(is_separator).next().unwrap_or_default();
            let compares = |protocol: &str, other: &str| {
                protocol.rsplit('.').next().is_some_and(is_protocol) && other.split("..").any(is_old)
            };
            compares(left, right) || compares(right, left)
        })
    })
}

/// `testing` modules are always compiled, because a feature would compile each crate once with and once
/// without it.
#[test]
fn only_tests_use_the_testing_modules() {
    let all = CRATES.iter().flat_map(|folder| sources(folder));
    let found: Vec<_> =
        all.flat_map(|(path, text)| uses(&path, production(&path, &text), "testing::")).collect();
    assert!(found.is_empty(), "used outside tests:\n{}", found.join("\n"));
}

#[test]
fn every_command_selects_the_same_features_of_each_library() {
    let libraries = |selection: &[&str]| -> BTreeSet<String> {
        let tree = Command::new(env!("CARGO"))
            .args(["tree", "--frozen", "--prefix", "none", "--format", "{p} [{f}]"])
            .args(selection)
            .current_dir(root())
            .output()
            .expect("cargo runs");
        assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
        let lines = String::from_utf8(tree.stdout).expect("text").replace(" (*)", "");
        lines
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with("quorumgate"))
            .map(str::to_owned)
            .collect()
    };
    let shared = libraries(&["--package", "quorumgate-unified-features"]);
    let workspace = libraries(&["--workspace"]);
    let different: Vec<_> = shared.difference(&workspace).collect();
    assert!(different.is_empty(), "tests/unified_features/Cargo.toml lacks a feature of: {different:#?}");
    let different: Vec<_> = libraries(&["--edges", "no-dev"]).difference(&workspace).cloned().collect();
    assert!(different.is_empty(), "`cargo run` and `cargo test --workspace` differ in: {different:#?}");
}

#[test]
fn modules_with_children_use_one_layout() {
    let all = CRATES.iter().flat_map(|folder| sources(folder));
    let found: Vec<String> = all.map(|(path, _)| path).filter(|path| path.ends_with("/mod.rs")).collect();
    assert!(found.is_empty(), "use `name.rs` next to `name/`: {found:#?}");
}

#[test]
fn modules_import_only_lower_layers() {
    let mut found = Vec::new();
    for (folder, order) in LAYERS {
        let position = |module: &str| order.iter().position(|it| *it == module);
        let layer = |module: &str| position(module).or(position("*"));
        for module in order.iter().filter(|module| **module != "*") {
            assert!(root().join(format!("{folder}/{module}.rs")).exists(), "{folder} has no module {module}");
        }
        for (path, text) in sources(folder) {
            let own = layer(module_of(folder, &path));
            let higher = imports(production(&path, &text)).into_iter().filter(|import| layer(import) > own);
            found.extend(higher.map(|import| format!("{path} imports {import}")));
        }
    }
    assert!(found.is_empty(), "imports from a higher layer:\n{}", found.join("\n"));
}

#[test]
fn imports_are_found_in_paths_and_in_nested_lists() {
    let text = "use crate::{a,\n    b::{x, y}};\nfn f() { crate::c::g() } // crate::d\n#[cfg(test)]\n\
                mod tests { use crate::e; }";
    assert_eq!(imports(production("a.rs", text)), ["a", "b", "c"]);
}

/// The top-level module of the crate in `folder` to which a file belongs.
fn module_of<'p>(folder: &str, path: &'p str) -> &'p str {
    path[folder.len() + 1..].split(['/', '.']).next().expect("a path below the folder")
}

/// The part of a file that is not a test.
fn production<'t>(path: &str, text: &'t str) -> &'t str {
    let is_test = ["test", "fixture", "fuzz"].iter().any(|word| path.contains(word));
    let test_modules = ["#[cfg(test)]\nmod tests {", "#[cfg(test)]\npub(super) mod testing {"];
    let end = test_modules.iter().filter_map(|start| text.find(start)).min();
    if is_test { "" } else { &text[..end.unwrap_or(text.len())] }
}

/// The top-level modules that `text` refers to through `crate::`, outside comments.
fn imports(text: &str) -> Vec<String> {
    let code: String = text.lines().map(without_comment).collect();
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

const CRATES: [&str; 6] =
    ["src", "config/src", "cluster/world", "cluster/state", "cluster/src", "simulation/src"];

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
