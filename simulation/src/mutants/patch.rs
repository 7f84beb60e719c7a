//! A mutant patch: a unified diff, with a header that describes the bug.
//!
//! ```text
//! # name: the file's name
//! # mistake: what the changed code does, in one sentence
//! # rule: the rule that it breaks, and where it is written
//! # noticed by: exact, agreement                     the invariants that should detect it; `test` if a test
//!                                                    is run
//! # search: random                                   with generated plans, seed by seed
//! # search: random held-slots                        likewise, with this workload instead of `rate-limits`
//! # search: plan simulation/mutants/plans/some.yaml  with this plan, seed by seed
//! # search: test cargo test …                        this test must fail, and pass without the mutant
//! diff --git …
//! ```
//!
//! All patches are compiled together, so each guards its change with the condition `MUTATED`, as in
//! `if MUTATED { wrong } else { right }`. While that is false, the code must behave exactly as the product.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::error::{HeaderError, MutantError};
use crate::error::FileError;
use crate::run::process::ACTIVE_MUTANT;
use crate::setup::Workload;

/// The folder of the patches, from the repository's root.
pub const FOLDER: &str = "simulation/mutants";
/// In a patch, the condition that is true while its mutant is active.
pub const GUARD: &str = "MUTATED";

/// How to search for a mutant's effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Search {
    /// With generated plans.
    Random(Workload),
    /// With this plan, a path from the repository's root.
    Plan(PathBuf),
    /// With a command that runs tests.
    Test(String),
}

impl Search {
    pub fn name(&self) -> &'static str {
        match self {
            Self::Random(_) => "random",
            Self::Plan(_) => "plan",
            Self::Test(_) => "test",
        }
    }

    fn parse(text: &str) -> Result<Self, HeaderError> {
        let invalid = || HeaderError::Search { search: text.to_owned() };
        match text.split_once(' ') {
            None if text == "random" => Ok(Self::Random(Workload::RateLimits)),
            Some(("random", name)) => {
                let workload = Workload::WORDS.into_iter().find(|(word, _)| *word == name);
                workload.map(|(_, workload)| Self::Random(workload)).ok_or_else(invalid)
            }
            Some(("plan", file)) => Ok(Self::Plan(file.into())),
            // `--no-run` is appended to the command, and must not come after a bare `--`.
            Some(("test", command)) if command.contains("cargo test ") && !command.contains(" -- ") => {
                Ok(Self::Test(command.to_owned()))
            }
            _ => Err(invalid()),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mutant {
    /// The file name without its extension.
    pub name: String,
    pub mistake: String,
    /// The invariants that should detect it.
    pub noticed_by: Vec<String>,
    pub search: Search,
    /// The whole file; `git apply` ignores what is above the diff.
    pub text: String,
}

pub const FIELDS: [&str; 5] = ["name", "mistake", "rule", "noticed by", "search"];

impl Mutant {
    /// Reads the file `name`.patch.
    ///
    /// # Errors
    /// If its header is invalid, or its diff has no guard.
    pub fn parse(name: &str, text: &str) -> Result<Self, HeaderError> {
        let (head, diff) = text.split_once("\ndiff --git ").ok_or(HeaderError::NoDiff)?;
        if !diff.lines().any(|line| line.starts_with('+') && line.contains(GUARD)) {
            return Err(HeaderError::NoGuard);
        }

        let mut fields = BTreeMap::new();
        for line in head.lines() {
            let field = line.strip_prefix("# ").and_then(|line| line.split_once(": "));
            let (field, value) = field.ok_or_else(|| HeaderError::Syntax { line: line.to_owned() })?;
            if !FIELDS.contains(&field) || fields.insert(field, value.trim()).is_some() {
                return Err(HeaderError::UnexpectedField { field: field.to_owned() });
            }
        }

        let field = |field: &'static str| {
            let value = fields.get(field).copied().filter(|value| !value.is_empty());
            value.ok_or(HeaderError::MissingField { field })
        };
        if field("name")? != name {
            return Err(HeaderError::Name { found: field("name")?.to_owned(), file: name.to_owned() });
        }
        // The rule is required, but only people read it.
        field("rule")?;

        Ok(Self {
            name: name.to_owned(),
            mistake: field("mistake")?.to_owned(),
            noticed_by: field("noticed by")?
                .split(',')
                .map(|invariant| invariant.trim().to_owned())
                .collect(),
            search: Search::parse(field("search")?)?,
            text: text.to_owned(),
        })
    }

    /// The patch to apply, in which each [`GUARD`] is a cached check of the environment.
    pub fn expanded(&self) -> String {
        // The check is one line, so the hunks keep their lengths. Unlike a bare block, a call is a valid
        // operand at the start of a statement.
        let name = &self.name;
        let check = format!(
            "std::convert::identity({{ \
             static IS_ACTIVE: std::sync::LazyLock<bool> = std::sync::LazyLock::new(|| \
             std::env::var({ACTIVE_MUTANT:?}).is_ok_and(|active| active == {name:?})); \
             *IS_ACTIVE }})"
        );
        self.text.replace(GUARD, &check)
    }
}

/// All patches of a folder, by name.
///
/// # Errors
/// If a file is unreadable or has an invalid header.
pub fn all(folder: &Path) -> Result<Vec<Mutant>, MutantError> {
    let mut mutants = Vec::new();
    for entry in fs::read_dir(folder).map_err(FileError::at(folder))? {
        let path = entry.map_err(FileError::at(folder))?.path();
        let Some(name) = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".patch")) else {
            continue;
        };
        let text = fs::read_to_string(&path).map_err(FileError::at(&path))?;
        mutants.push(
            Mutant::parse(name, &text)
                .map_err(|source| MutantError::Header { path: path.clone(), source })?,
        );
    }
    mutants.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(mutants)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::plan::Plan;
    use crate::{faults, invariant};

    fn root() -> &'static Path {
        Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the workspace is above")
    }

    fn all_mutants() -> Vec<Mutant> {
        all(&root().join(FOLDER)).unwrap_or_else(|why| panic!("{why}"))
    }

    /// Whether the package of `cargo test -p PACKAGE --lib TEST` has that test. A filter that matches no test
    /// would succeed with any mutant.
    fn test_exists(command: &str) -> bool {
        let after = |option: &str| command.split(' ').skip_while(|word| *word != option).nth(1);
        let package = after("-p").expect("the command names a package");
        let sources = match package.trim_start_matches("quorumgate-") {
            "cluster" => "cluster/src".to_owned(),
            "state" => "cluster/state".to_owned(),
            name => format!("src/{name}"),
        };

        let definition = format!("fn {}()", after("--lib").expect("the command names a test"));
        let mut grep = Command::new("grep");
        grep.arg("-rqF").arg(definition).arg(root().join(sources));
        grep.status().expect("grep is installed").success()
    }

    #[test]
    fn every_patch_has_a_valid_header() {
        let mutants = all_mutants();
        let plan = Plan::draw(0, None, 30_000, &faults::NAMES);
        let mut invariants: Vec<&str> =
            invariant::all(&plan).iter().flat_map(|invariant| invariant.names()).collect();
        invariants.extend(["runs", "test"]);

        for mutant in &mutants {
            let Mutant { name, noticed_by, search, .. } = mutant;
            for by in noticed_by {
                assert!(
                    invariants.contains(&by.as_str()),
                    "{name}: found {by:?}, expected one of {invariants:?}"
                );
            }

            assert_eq!(matches!(search, Search::Test(_)), noticed_by == &["test"], "{name}");
            match search {
                Search::Random(_) => {}
                Search::Plan(file) => {
                    Plan::read(&root().join(file)).unwrap_or_else(|why| panic!("{name}: {why}"));
                }
                Search::Test(command) => {
                    assert!(test_exists(command), "{name}: `{command}` matches no test");
                }
            }
        }
        assert!(!mutants.is_empty());
    }

    #[test]
    fn all_patches_apply_together() {
        // Within one file, git checks each diff against the result of the earlier ones.
        let patches: String = all_mutants().iter().map(Mutant::expanded).collect();
        let file = tempfile::NamedTempFile::new().expect("the disk has room");
        fs::write(file.path(), patches).expect("the disk has room");

        let applied =
            Command::new("git").current_dir(root()).args(["apply", "--check"]).arg(file.path()).output();
        let applied = applied.expect("git is installed");

        let errors = String::from_utf8_lossy(&applied.stderr);
        assert!(applied.status.success(), "regenerate the patches with {FOLDER}/refresh.py:\n{errors}");
    }

    #[test]
    fn an_invalid_header_is_rejected() {
        let good = "# name: a\n# mistake: b\n# rule: c\n# noticed by: exact, calm\n# search: random\n\
                    diff --git a/x b/x\n+MUTATED\n";
        let mutant = Mutant::parse("a", good).expect("nothing is wrong with it");
        assert_eq!(
            (mutant.noticed_by, mutant.search),
            (vec!["exact".to_owned(), "calm".to_owned()], Search::Random(Workload::RateLimits))
        );
        let refused = |from: &str, to: &str| Mutant::parse("a", &good.replace(from, to)).is_err();
        assert!(
            refused("# rule: c\n", "") && refused("# rule: c", "# rule: ") && refused("# rule: c", "rule: c")
        );
        assert!(refused("# rule", "# name") && refused("# rule", "# role") && refused("name: a", "name: b"));
        assert!(refused("random", "luck") && refused("random", "test cargo test -- --nocapture"));
        assert!(refused("random", "random luck") && !refused("random", "random overruns"));
        assert!(refused("diff --git", "index"));
        assert!(refused("+MUTATED", "+true"));
    }
}
