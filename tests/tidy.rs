//! One library, one room: reads the sources and says where a library is named outside the place that owns it.

use std::fs;
use std::path::{Path, PathBuf};

/// A library and the places (path prefixes) that may name it.
const ROOMS: &[(&str, &[&str])] = &[
    ("openraft", &["cluster/src/raft"]),
    ("bincode", &["cluster/src/peer/codec"]),
    ("jsonwebtoken", &["src/auth"]),
    ("axum", &["src/admin"]),
    ("hdrhistogram", &["src/telemetry"]),
    (
        "rcgen",
        &[
            "src/command/pki.rs",
            "src/client/tls",
            "src/upstream/pool/tls",
            "src/stream/wall_clock",
            "src/auth/jwt/jwks",
            "cluster/src/tls",
            "cluster/src/peer",
        ],
    ),
    ("rustls", &["cluster/src/tls", "src/client/tls", "src/upstream/pool/tls", "src/stream/wall_clock"]),
    (
        "tokio_rustls",
        &["src/client/tls", "src/upstream/pool/tls", "src/stream/wall_clock", "cluster/src/tls"],
    ),
    (
        "x509_parser",
        &[
            "cluster/src/tls",
            "src/client/tls",
            "src/upstream/pool/tls",
            "src/stream/wall_clock",
            "src/auth/jwt/jwks",
        ],
    ),
    ("regex_syntax", &["config/src/pattern.rs"]),
    ("serde_saphyr", &["config/src", "simulation/src/plan/schema.rs"]),
];

/// These panic when nobody reads any more: commands use `say!` and `note!` of `src/command/print.rs`. Tests may print.
const PRINTS: &[(&str, &[&str])] = &[
    ("println!", &["src/quota/lease_client/tests", "cluster/src/state/floods.rs"]),
    ("print!", &[]),
    ("eprintln!", &[]),
    ("eprint!", &[]),
];

#[test]
fn every_library_is_named_in_its_own_room_alone() {
    let found = outside(ROOMS);
    assert!(found.is_empty(), "named outside its room:\n{}", found.join("\n"));
}

#[test]
fn whatever_a_command_prints_survives_a_reader_that_goes() {
    let found = outside(PRINTS);
    assert!(found.is_empty(), "use `say!` or `note!`:\n{}", found.join("\n"));
}

/// Lines that name a word outside the places that may.
fn outside(words: &[(&str, &[&str])]) -> Vec<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut found = Vec::new();
    for folder in ["src", "config/src", "cluster/src", "simulation/src"] {
        for file in sources(&root.join(folder)) {
            let text = fs::read_to_string(&file).expect("a source file is readable");
            let path = file.strip_prefix(root).expect("it is below the root").to_string_lossy().into_owned();
            for (library, rooms) in words {
                let named = text.lines().enumerate().filter(|(_, line)| names(line, library));
                if !rooms.iter().any(|room| path.starts_with(room)) {
                    found.extend(
                        named.map(|(number, line)| format!("{path}:{}: {}", number + 1, line.trim())),
                    );
                }
            }
        }
    }
    found
}

#[test]
fn every_page_that_the_sources_name_is_there() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut missing = Vec::new();
    for folder in ["src", "config/src", "config/tests", "cluster/src", "cluster/tests", "simulation/src"] {
        for file in sources(&root.join(folder)) {
            let text = fs::read_to_string(&file).expect("a source file is readable");
            let part = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
            let pages = text.split(|c| !part(c)).map(|word| word.trim_end_matches('.'));
            for page in pages.filter(|word| word.ends_with(".md")) {
                // Some are named as seen from their crate.
                if !root.join(page.trim_start_matches("../")).is_file() {
                    missing.push(format!("{}: {page}", file.display()));
                }
            }
        }
    }
    assert!(missing.is_empty(), "named, and not in the repository:\n{}", missing.join("\n"));
}

#[test]
fn every_file_of_tests_belongs_to_a_test_program() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (modules, manifest) = (include_str!("main.rs"), include_str!("../Cargo.toml"));
    for file in sources(&root.join("tests")).iter().filter(|file| file.parent() == Some(&root.join("tests")))
    {
        let name = file.file_stem().expect("it has a name").to_string_lossy();
        let is_named =
            modules.contains(&format!("mod {name};")) || manifest.contains(&format!("name = \"{name}\""));
        assert!(is_named || name == "main", "tests/{name}.rs never runs: add `mod {name};` to tests/main.rs");
    }
}

#[test]
fn arrows_between_rooms_never_turn_round() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let forbidden: [(&str, &[&str]); 2] = [
        ("config/src", &["cluster", "quorumgate", "tokio"]),
        ("cluster/src/state", &["tokio", "ractor", "SystemTime", "HashMap", "f64", "f32"]),
    ];
    let mut found = Vec::new();
    for (folder, words) in forbidden {
        for file in sources(&root.join(folder)) {
            let text = fs::read_to_string(&file).expect("a source file is readable");
            for (number, line) in text.lines().enumerate() {
                if words.iter().any(|word| names(line, &format!("{word}::"))) {
                    found.push(format!("{}:{}: {}", file.display(), number + 1, line.trim()));
                }
            }
        }
    }
    assert!(found.is_empty(), "these rooms may not touch that:\n{}", found.join("\n"));
}

/// The gateway's rooms from the ground up: each imports none that stands behind it here.
const FLOORS: [&str; 17] = [
    "stream",
    "auth",
    "quota",
    "refusal",
    "message",
    "router",
    "telemetry",
    "evidence",
    "upstream",
    "provider",
    "response",
    "journey",
    "client",
    "admin",
    "node",
    "command",
    "main",
];

#[test]
fn a_room_of_the_gateway_imports_none_that_stands_above_it() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let floor = |room: &str| FLOORS.iter().position(|it| *it == room);
    let mut found = Vec::new();
    for file in sources(&root) {
        let path = file.strip_prefix(&root).expect("it is below the root").to_string_lossy().into_owned();
        let room = path.split(['/', '.']).next().unwrap_or_default();
        let (Some(here), false) = (floor(room), path.contains("tests")) else { continue };
        let text = fs::read_to_string(&file).expect("a source file is readable");
        // Tests may look down on their own room from above.
        let code = text.split("#[cfg(test)]").next().unwrap_or_default();
        for (number, line) in code.lines().enumerate() {
            let code = line.split("//").next().unwrap_or_default();
            let named = code.split("crate::").skip(1).flat_map(|rest| {
                let end = rest.find([';', '(']).unwrap_or(rest.len());
                let names = if rest.starts_with('{') {
                    &rest[1..end]
                } else {
                    rest.split("::").next().unwrap_or(rest)
                };
                names
                    .split([',', '}', ':', ';', ' ', '(', ')'])
                    .filter(|name| !name.is_empty())
                    .collect::<Vec<_>>()
            });
            let above = named.filter(|name| floor(name).is_some_and(|there| there > here));
            found.extend(above.map(|name| format!("src/{path}:{}: {room} imports {name}", number + 1)));
        }
    }
    assert!(found.is_empty(), "these rooms import from above:\n{}", found.join("\n"));
}

/// Whether a line of code, not of comment, names `word` as a whole.
fn names(line: &str, word: &str) -> bool {
    let code = line.split("//").next().unwrap_or("");
    code.match_indices(word).any(|(start, _)| {
        let part = |c: char| c.is_alphanumeric() || c == '_';
        let before = code[..start].chars().next_back();
        let after = code[start + word.len()..].chars().next();
        !before.is_some_and(part) && (word.ends_with(':') || !after.is_some_and(part))
    })
}

fn sources(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).expect("a source folder is readable") {
        let path = entry.expect("an entry is readable").path();
        if path.is_dir() {
            files.extend(sources(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    files
}
