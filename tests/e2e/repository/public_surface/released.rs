//! The lists in `tests/data/released/RELEASE/PART.txt`: one name per line.
//!
//! `RECORD_RELEASE=NAME cargo test --workspace public_surface` records the lists of a new release. Record
//! several times and keep the names that every run has: an alert on a busy machine adds fields that later runs
//! would miss. Then set [`PREVIOUS`], delete the lists of the release before, and empty `removed.txt`.

use std::collections::BTreeSet;
use std::path::Path;

const FOLDER: &str = "tests/data/released";
/// The commit of the previous release.
const PREVIOUS: &str = "023b0637";
const REMOVED: &str = include_str!("removed.txt");

/// The name of the release that is being recorded.
pub fn recording() -> Option<String> {
    std::env::var("RECORD_RELEASE").ok()
}

/// What replaces a released name, which is usually that name itself. `None` if nothing does.
fn successor(released: &str) -> Option<String> {
    let mut name = released.to_owned();
    for line in REMOVED.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (old, new) = match line.split_once(" -> ") {
            Some((old, new)) => (old, Some(new)),
            None => (line, None),
        };
        if let Some(rest) = name.strip_prefix(old)
            && (rest.is_empty() || rest.starts_with([' ', '.', '[', '/', '?']))
        {
            name = format!("{}{rest}", new?);
        }
    }
    Some(name)
}

/// The names that the previous release has in `part` and `found` lacks.
pub fn missing(root: &Path, part: &str, found: &BTreeSet<String>) -> BTreeSet<String> {
    let file = root.join(FOLDER).join(PREVIOUS).join(format!("{part}.txt"));
    let list = std::fs::read_to_string(file).expect("the previous release has this list");
    list.lines().filter_map(successor).filter(|name| !found.contains(name)).collect()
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
    assert!(
        missing.is_empty(),
        "released {part} are gone; keep them, or list them in removed.txt and the changelog: {missing:#?}"
    );
}
