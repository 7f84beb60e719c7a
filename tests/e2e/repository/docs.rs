//! Checks the manual: links and anchors resolve, the index lists every page, and cited files exist.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use super::tidy::{files, root};

fn pages() -> Vec<PathBuf> {
    let readmes = ["README.md", "cluster/README.md", "config/README.md", "simulation/README.md"];
    let mut pages = files("docs", "md");
    pages.extend(readmes.map(|readme| root().join(readme)));
    pages
}

/// The page without its code blocks.
fn prose(page: &Path) -> String {
    let text = fs::read_to_string(page).expect("a readable page");
    text.split("```").step_by(2).collect()
}

fn links(page: &Path) -> Vec<String> {
    let text = prose(page);
    let targets = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    targets.filter(|target| !target.contains("://")).map(str::to_owned).collect()
}

/// The anchors that GitHub derives from the headings.
fn anchors(page: &Path) -> BTreeSet<String> {
    let anchor = |heading: &str| {
        let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
    };
    prose(page).lines().filter(|line| line.starts_with('#')).map(anchor).collect()
}

#[test]
fn every_link_resolves() {
    let mut broken = Vec::new();
    for page in pages() {
        for link in links(&page) {
            let (file, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            if !target.exists() || (!anchor.is_empty() && !anchors(&target).contains(anchor)) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn the_index_links_to_every_page() {
    let docs = root().join("docs");
    let index = docs.join("SUMMARY.md");
    let linked: Vec<PathBuf> = links(&index).iter().map(|link| docs.join(link)).collect();

    let mut unlisted = files("docs", "md");
    unlisted.retain(|page| !linked.contains(page) && *page != index);
    assert!(unlisted.is_empty(), "add these to docs/SUMMARY.md: {unlisted:#?}");
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    let is_in_path = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
    text.split(move |c| !is_in_path(c)).map(|word| word.trim_end_matches('.').trim_start_matches("../"))
}

#[test]
fn every_source_file_that_the_manual_cites_exists() {
    let mut missing = Vec::new();
    for page in pages() {
        let text = prose(&page);
        let cited = words(&text).filter(|word| word.ends_with(".rs") && word.contains('/'));
        let absent = cited.filter(|path| !root().join(path).is_file());
        missing.extend(absent.map(|path| format!("{}: {path}", page.display())));
    }
    assert!(missing.is_empty(), "cited, but missing:\n{}", missing.join("\n"));
}

#[test]
fn every_page_that_the_code_cites_exists() {
    let mut missing = Vec::new();
    for file in ["src", "config/src", "cluster", "simulation/src"].iter().flat_map(|it| files(it, "rs")) {
        let text = fs::read_to_string(&file).expect("a readable source file");
        let cited = words(&text).filter(|word| word.ends_with(".md") && word.starts_with("docs/"));
        let absent = cited.filter(|page| !root().join(page).is_file());
        missing.extend(absent.map(|page| format!("{}: {page}", file.display())));
    }
    assert!(missing.is_empty(), "cited, but missing:\n{}", missing.join("\n"));
}
