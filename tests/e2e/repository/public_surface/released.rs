//! The lists in `tests/data/released/RELEASE/PART.txt`: one name per line.
//!
//! `RECORD_RELEASE=NAME cargo test --workspace public_surface` records the lists of a new release. Recorded
//! files never change, which `.ci/run` checks in the history. Record several times and keep the names that
//! every run has: an alert on a busy machine adds fields that later runs would miss.

use std::collections::BTreeSet;
use std::path::Path;

const FOLDER: &str = "tests/data/released";

/// The name of the release that is being recorded.
pub fn recording() -> Option<String> {
    std::env::var("RECORD_RELEASE").ok()
}

/// The names that any release has in `part` and `found` lacks.
pub fn missing(root: &Path, part: &str, found: &BTreeSet<String>) -> BTreeSet<String> {
    let releases = std::fs::read_dir(root.join(FOLDER)).expect("there are releases");
    let files = releases.map(|release| release.expect("readable").path().join(format!("{part}.txt")));
    let lists: Vec<String> = files.filter_map(|file| std::fs::read_to_string(file).ok()).collect();
    assert!(!lists.is_empty(), "no release has a list of {part}");
    lists
        .iter()
        .flat_map(|list| list.lines())
        .filter(|name| !found.contains(*name))
        .map(str::to_owned)
        .collect()
}

/// Checks that `found` has all names that were released in `part`, or records it as a new release.
pub fn assert_kept(root: &Path, part: &str, found: &BTreeSet<String>) {
    if let Some(release) = recording() {
        let folder = root.join(FOLDER).join(release);
        std::fs::create_dir_all(&folder).expect("created");
        let lines: String = found.iter().map(|name| format!("{name}\n")).collect();
        return std::fs::write(folder.join(format!("{part}.txt")), lines).expect("written");
    }
    let missing = missing(root, part, found);
    assert!(missing.is_empty(), "released {part} are gone; keep them, at least as aliases: {missing:#?}");
}
