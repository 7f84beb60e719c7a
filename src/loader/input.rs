//! Reads a configuration from a file, a directory of YAML and JSON files, or standard input, with its
//! overlays.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use config::diagnostic::DIAGNOSTICS_MAX;
use config::yaml;
use gateway_io::bounded_read;
use openapi::{Bundle, Findings};

/// The deepest nesting of directories.
const DEPTH_MAX: usize = 8;
const FILES_MAX: usize = 1_000;
/// Directory entries that are visited. Symbolic links that form cycles multiply them at each level.
const ENTRIES_MAX: usize = 100_000;

/// Its message starts with the path.
#[derive(Debug, thiserror::Error)]
pub enum InputError {
    #[error("{}: {source}", .path.display())]
    Io { path: PathBuf, source: io::Error },
    #[error(
        "{}: the directory has {count} .yaml or .json files, but must have 1 to {FILES_MAX}",
        .path.display()
    )]
    FileCount { path: PathBuf, count: usize },
}

/// YAML and its origin.
#[derive(Debug)]
pub struct Input {
    /// The name in diagnostics.
    pub name: String,
    /// The base directory for relative paths in the text.
    pub folder: PathBuf,
    /// For a directory: one YAML document per file, each preceded by a comment with the file name.
    pub text: String,
    /// One line for each skipped file that may have been meant as part of the configuration.
    pub warnings: String,
}

impl Input {
    /// Reads `path`, and appends its overlays. Their relative paths have the same base directory.
    pub fn load_with(path: &Path, overlays: &[PathBuf]) -> Result<Self, InputError> {
        let mut input = Self::load(path)?;
        for path in overlays {
            let overlay = Self::load(path)?;
            yaml::overlay::append(&mut input.text, &overlay.name, &overlay.text);
            input.warnings += &overlay.warnings;
            if input.text.len() > bounded_read::BYTES_MAX {
                return Err(InputError::Io { path: path.clone(), source: bounded_read::too_large() });
            }
        }
        Ok(input)
    }

    /// Reads `path`, or standard input for `-`.
    pub fn load(path: &Path) -> Result<Self, InputError> {
        let name = path.display().to_string();
        if name == "-" {
            let text = bounded_read::stdin().map_err(|error| io_error(path, error))?;
            return Ok(Self {
                name: "standard-input".to_owned(),
                folder: PathBuf::new(),
                text,
                warnings: String::new(),
            });
        }
        if path.is_dir() {
            return Self::load_directory(name, path);
        }

        let text = bounded_read::string(path).map_err(|error| io_error(path, error))?;
        let folder = path.parent().unwrap_or(Path::new("")).to_owned();
        Ok(Self { name, folder, text, warnings: String::new() })
    }

    /// As [`Self::load`], for a list of tenants or API keys, which can be much larger than a configuration.
    pub fn load_list(path: &Path) -> Result<Self, InputError> {
        if path.is_dir() {
            return Self::load(path);
        }

        let (name, file) = match path.display().to_string() {
            name if name == "-" => ("standard-input".to_owned(), None),
            name => (name, Some(path)),
        };
        let text = bounded_read::list(file).map_err(|error| io_error(path, error))?;
        Ok(Self { name, folder: PathBuf::new(), text, warnings: String::new() })
    }

    /// Joins the configuration files below `path` in the order of their paths, as one YAML document each.
    fn load_directory(name: String, path: &Path) -> Result<Self, InputError> {
        let mut listing = Listing::default();
        listing.visit(path, DEPTH_MAX).map_err(|error| io_error(path, error))?;
        let Listing { mut files, mut skipped, .. } = listing;
        let contracts = contract_files(&files);
        files.retain(|file| !contracts.contains(file));
        if files.is_empty() || files.len() > FILES_MAX {
            return Err(InputError::FileCount { path: path.to_owned(), count: files.len() });
        }
        files.sort();

        let mut text = String::new();
        for file in files {
            let content = bounded_read::string(&file);
            if has_extension(&file, &["json"]) && content.as_deref().is_ok_and(|json| !has_sections(json)) {
                skipped.push((file, "it has no section of a gateway configuration"));
                continue;
            }
            let content = content.map_err(|error| io_error(&file, error))?;
            let relative = file.trim_prefix(path).display();
            text += &format!("--- # {relative}\n{}\n", content.trim_end());
            if text.len() > bounded_read::BYTES_MAX {
                return Err(io_error(path, bounded_read::too_large()));
            }
        }

        Ok(Self { name, folder: path.to_owned(), text, warnings: skip_warnings(skipped) })
    }
}

/// The YAML and JSON files of a directory tree, sorted, and a warning for each file that was skipped.
pub fn list_files(path: &Path) -> Result<(Vec<PathBuf>, String), InputError> {
    let mut listing = Listing::default();
    listing.visit(path, DEPTH_MAX).map_err(|source| InputError::Io { path: path.to_owned(), source })?;
    let Listing { mut files, skipped, .. } = listing;
    if files.is_empty() || files.len() > FILES_MAX {
        return Err(InputError::FileCount { path: path.to_owned(), count: files.len() });
    }
    files.sort();
    Ok((files, skip_warnings(skipped)))
}

fn skip_warnings(mut skipped: Vec<(PathBuf, &str)>) -> String {
    skipped.sort();
    let warning =
        |(path, why): &(PathBuf, &str)| format!("{}: warning: skipped, because {why}\n", path.display());
    skipped.iter().take(DIAGNOSTICS_MAX).map(warning).collect()
}

/// The files of a directory tree, except hidden ones.
#[derive(Default)]
struct Listing {
    files: Vec<PathBuf>,
    /// Each with the reason.
    skipped: Vec<(PathBuf, &'static str)>,
    entries: usize,
}

impl Listing {
    fn visit(&mut self, folder: &Path, depth: usize) -> io::Result<()> {
        for entry in std::fs::read_dir(folder)? {
            self.entries += 1;
            if self.entries > ENTRIES_MAX {
                return Err(io::Error::other(format!(
                    "the directory has more than {ENTRIES_MAX} entries, or a cycle of symbolic links"
                )));
            }

            let entry = entry?;
            let name = entry.file_name().to_string_lossy().to_ascii_lowercase();
            let path = entry.path();
            if name.starts_with('.') || name.ends_with(".schema.json") {
                continue;
            }

            if path.is_dir() {
                match depth.checked_sub(1) {
                    Some(depth) => self.visit(&path, depth)?,
                    None => self.skipped.push((path, "it is nested too deeply")),
                }
            } else if has_extension(&path, &["yaml", "yml", "json"]) {
                if self.files.len() <= FILES_MAX {
                    self.files.push(path);
                }
            } else if [".yaml", ".yml", ".json", ".toml", ".conf"].iter().any(|part| name.contains(part)) {
                self.skipped.push((path, "its name does not end in .yaml, .yml or .json"));
            }
        }
        Ok(())
    }
}

fn io_error(path: &Path, source: io::Error) -> InputError {
    InputError::Io { path: path.to_owned(), source }
}

fn has_extension(path: &Path, extensions: &[&str]) -> bool {
    path.extension().is_some_and(|found| extensions.iter().any(|it| found.eq_ignore_ascii_case(it)))
}

/// Tells a part of the configuration from other JSON files, such as key sets. A part with a syntax error
/// counts, so that it is reported.
fn has_sections(json: &str) -> bool {
    let sections = config::gateway::section_names();
    match yaml::read(json) {
        Ok(tree) if !json.trim_start().starts_with("//") => {
            sections.iter().any(|name| tree.get(name).is_some())
        }
        _ => sections.iter().any(|name| json.contains(&format!("\"{name}\""))),
    }
}

/// Those of `files` that are OpenAPI documents, or that one of them refers to.
fn contract_files(files: &[PathBuf]) -> BTreeSet<PathBuf> {
    let is_document = |text: String| {
        let has_key = |key: &str| {
            text.lines().any(|line| line.strip_prefix(key).is_some_and(|rest| rest.starts_with(':')))
                || text.contains(&format!("\"{key}\""))
                    && config::json::object(text.as_bytes()).is_some_and(|object| object.contains_key(key))
        };
        has_key("openapi") || has_key("swagger")
    };
    let documents = files.iter().filter(|file| bounded_read::string(file).is_ok_and(is_document));
    let bundles = documents
        .filter_map(|it| Bundle::read(it, &|path| bounded_read::string(path), &mut Findings::default()).ok());
    let used: BTreeSet<PathBuf> = bundles
        .flat_map(|bundle| Vec::from_iter(bundle.files().filter_map(|file| file.canonicalize().ok())))
        .collect();
    files.iter().filter(|file| file.canonicalize().is_ok_and(|file| used.contains(&file))).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_size_limit_applies_to_a_file_and_to_a_whole_directory() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let create = |name: &str, len: usize| {
            let path = folder.path().join(name);
            std::fs::write(&path, "#".repeat(len)).expect("a writable folder");
            path
        };
        let large = create("large.txt", bounded_read::BYTES_MAX + 1);
        create("a.yaml", bounded_read::BYTES_MAX / 2);
        assert!(Input::load(folder.path()).is_ok());
        create("b.yaml", bounded_read::BYTES_MAX / 2);
        for path in [large.as_path(), folder.path()] {
            let expected = format!("{}: the input exceeds the size limit of 16 MiB", path.display());
            assert_eq!(Input::load(path).err().map(|error| error.to_string()), Some(expected));
        }
    }

    #[test]
    fn a_directory_with_cycles_of_symbolic_links_is_rejected() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        for name in ["a", "b", "c", "d"] {
            std::os::unix::fs::symlink(".", folder.path().join(name)).expect("a link");
        }
        let error = Input::load(folder.path()).expect_err("too many entries").to_string();
        assert!(error.contains("cycle of symbolic links"), "{error}");
    }

    #[test]
    fn no_part_of_a_directory_is_skipped_silently() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let write = |name: &str, text: &str| std::fs::write(folder.path().join(name), text).expect("written");
        let route = |name: &str| {
            format!(
                r#"{{"routes": [{{"name": "{name}", "match": {{"path": "/{name}"}}, "upstream": "u", "access": "public"}}]}}"#
            )
        };
        write("a.json", &format!("\u{feff}{}", route("a")));
        write("b.YML", &route("b"));
        write("c.yaml.txt", &route("c"));
        write("keys.json", r#"{"keys": []}"#);
        write("upstreams.yaml", "---\rupstreams:\r  u: {endpoints: \"http://127.0.0.1:1\"}\r");
        let input = Input::load(folder.path()).expect("readable");
        let document = config::gateway::parse(&input.text).expect("valid").value;
        assert_eq!(document.routes.iter().map(|it| it.name.as_str()).collect::<Vec<_>>(), ["a", "b"]);
        assert_eq!(input.warnings.lines().count(), 2, "{}", input.warnings);
        assert!(
            input.warnings.contains("c.yaml.txt: warning") && input.warnings.contains("keys.json: warning")
        );
        // and a truncated part is an error
        write("a.json", &route("a")[..30]);
        assert!(config::gateway::parse(&Input::load(folder.path()).expect("readable").text).is_err());
    }

    #[test]
    fn a_directory_is_merged_and_each_error_names_its_file() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let write = |name: &str, text: &str| std::fs::write(folder.path().join(name), text).expect("written");
        std::fs::create_dir(folder.path().join("routes")).expect("created");
        write("upstreams.yaml", "upstreams: {a: {endpoints: \"http://127.0.0.1:1\"}}\n");
        write(
            "routes/open.yml",
            "# Ours.\nroutes:\n- {name: open, match: {path: /o}, upstream: a, access: public}\n",
        );
        write("routes/b.yaml", "routes:\n- {name: b, match: {path: /b}, upstream: a, access: public}\n");
        write(".hidden.yaml", "{");
        write("notes.txt", "{");
        let read = || Input::load(folder.path()).expect("readable");
        let document = config::gateway::parse(&read().text).expect("valid").value;
        assert_eq!(document.routes.iter().map(|it| it.name.as_str()).collect::<Vec<_>>(), ["b", "open"]);
        write(
            "routes/open.yml",
            "# Ours.\nroutes:\n- {name: open, match: {path: /o}, upstream: b, access: public}\n",
        );
        let text = read().text;
        let report =
            config::diagnostic::render("gateway", &text, &config::gateway::parse(&text).expect_err("no b"));
        assert!(report.starts_with("gateway/routes/open.yml:3:"), "{report}");
    }
}
